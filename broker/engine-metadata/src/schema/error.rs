//! The errors of the schema registry.

use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// A rejected registry request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct SchemaError {
    /// The type of the error.
    pub kind: SchemaErrorKind,
    /// A description of this occurrence.
    pub message: String,
}

macro_rules! error_kinds {
    ($($(#[$doc:meta])* $name:ident: $number:literal, $code:ident, $hint:literal;)+) => {
        /// The type of a [`SchemaError`]. Confluent's API distinguishes more cases than [`ErrorCode`] does. Each
        /// has its own hint, by which it can be recognized in an [`ApiError`].
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
        pub enum SchemaErrorKind {
            $($(#[$doc])* $name,)+
        }

        impl SchemaErrorKind {
            pub(crate) const ALL: &[Self] = &[$(Self::$name,)+];

            /// The `error_code` in Confluent's API. Its first three digits are the HTTP status.
            pub const fn confluent_code(self) -> u32 {
                match self { $(Self::$name => $number,)+ }
            }

            const fn code_and_hint(self) -> (ErrorCode, &'static str) {
                match self { $(Self::$name => (ErrorCode::$code, $hint),)+ }
            }
        }
    };
}

error_kinds! {
    /// The subject has no versions.
    UnknownSubject: 40401, UnknownSchema, "check the subject name, or register a schema under it";
    /// The subject has no such version.
    UnknownVersion: 40402, UnknownSchema, "list the versions of the subject";
    /// No readable schema has this id or text.
    UnknownSchema: 40403, UnknownSchema, "register the schema, or import the registry that assigned the \
        schema id";
    /// The subject is already soft-deleted.
    SubjectDeleted: 40404, UnknownSchema, "delete the subject permanently to remove it";
    /// The subject must be soft-deleted first.
    SubjectNotDeleted: 40405, SchemaConflict, "soft-delete the subject first";
    /// The version is already soft-deleted.
    VersionDeleted: 40406, UnknownSchema, "delete the version permanently to remove it";
    /// The version must be soft-deleted first.
    VersionNotDeleted: 40407, SchemaConflict, "soft-delete the version first";
    /// The subject has no compatibility level of its own.
    NoCompatibility: 40408, UnknownSchema, "read the global compatibility level instead";
    /// The subject has no mode of its own.
    NoMode: 40409, UnknownSchema, "read the global mode instead";
    /// The schema violates the subject's compatibility level.
    Incompatible: 40901, IncompatibleSchema, "change the schema, or the subject's compatibility level";
    /// The schema cannot be parsed, or a reference cannot be resolved.
    InvalidSchema: 42201, InvalidSchema, "correct the schema, and register the schemas that it references first";
    /// The version or id is out of range.
    InvalidVersion: 42202, InvalidRequest, "use a number from 1 to 2147483647";
    /// The compatibility level or policy is unknown.
    InvalidCompatibility: 42203, InvalidConfig, "use one of the listed compatibility settings";
    /// The mode is unknown.
    InvalidMode: 42204, InvalidConfig, "use one of the listed modes";
    /// The mode forbids the change.
    Forbidden: 42205, SchemaConflict, "check the mode of the subject and of the registry";
    /// The id or version number belongs to another schema.
    Taken: 42205, SchemaConflict, "import into a registry that has not assigned these ids and versions";
    /// Another schema references the version.
    Referenced: 42206, SchemaConflict, "delete the referencing schemas first";
    /// The subject name is invalid.
    InvalidSubject: 42208, InvalidRequest, "use 1 to 512 bytes of printable text; schema contexts are not supported";
    /// The schema is too large.
    TooLarge: 42209, InvalidSchema, "make the schema and its references smaller";
    /// The registry has reached its size limit.
    Full: 42209, SchemaConflict, "permanently delete subjects or versions that are no longer used";
}

impl SchemaErrorKind {
    /// Creates an error of this kind.
    pub fn error(self, message: impl Into<String>) -> SchemaError {
        SchemaError { kind: self, message: message.into() }
    }

    /// Returns the kind of an error that was converted from a [`SchemaError`].
    pub fn from_api_error(error: &ApiError) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.code_and_hint() == (error.code, error.hint.as_str()))
    }
}

impl From<SchemaError> for ApiError {
    fn from(error: SchemaError) -> Self {
        let (code, hint) = error.kind.code_and_hint();
        Self::new(code, error.message).hint(hint)
    }
}
