//! The settings of the registry, which each subject can override.

use serde::{Deserialize, Serialize};

/// Defines an enum whose variants have the names that Confluent's API uses. The enum's name is followed by its
/// description and error kind for a name that cannot be parsed.
macro_rules! named_enum {
    ($(#[$doc:meta])* $name:ident, $what:literal, $error:ident { $($(#[$variant_doc:meta])* $variant:ident = $text:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)+
        }

        impl $name {
            /// The name shown to users.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $text,)+ }
            }
        }

        impl std::str::FromStr for $name {
            type Err = super::error::SchemaError;

            /// Parses a name, ignoring case.
            fn from_str(name: &str) -> Result<Self, Self::Err> {
                let mut variants = [$(Self::$variant,)+].into_iter();
                variants.find(|variant| variant.name().eq_ignore_ascii_case(name)).ok_or_else(|| {
                    let (name, valid) = (name.chars().take(60).collect::<String>(), [$($text,)+].join(", "));
                    let message = format!("invalid {} {name:?}: expected one of {valid}", $what);
                    super::error::SchemaErrorKind::$error.error(message)
                })
            }
        }
    };
}

pub(super) use named_enum;

named_enum! {
    /// The earlier versions that a new version must be compatible with, and in which direction.
    CompatibilityLevel, "compatibility level", InvalidCompatibility {
        /// Any schema is accepted.
        None = "NONE",
        /// The new version can read data written with the latest version.
        #[default]
        Backward = "BACKWARD",
        /// The new version can read data written with every live version.
        BackwardTransitive = "BACKWARD_TRANSITIVE",
        /// The latest version can read data written with the new version.
        Forward = "FORWARD",
        /// Every live version can read data written with the new version.
        ForwardTransitive = "FORWARD_TRANSITIVE",
        /// Both directions, with the latest version.
        Full = "FULL",
        /// Both directions, with every live version.
        FullTransitive = "FULL_TRANSITIVE",
    }
}

impl CompatibilityLevel {
    /// True if the new version must be able to read old data.
    pub fn is_backward(self) -> bool {
        matches!(self, Self::Backward | Self::BackwardTransitive | Self::Full | Self::FullTransitive)
    }

    /// True if old versions must be able to read new data.
    pub fn is_forward(self) -> bool {
        matches!(self, Self::Forward | Self::ForwardTransitive | Self::Full | Self::FullTransitive)
    }

    /// True if the check covers every live version instead of only the latest.
    pub fn is_transitive(self) -> bool {
        matches!(self, Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive)
    }
}

named_enum! {
    /// How strictly JSON and Protobuf schemas are compared.
    CompatibilityPolicy, "compatibility policy", InvalidCompatibility {
        /// Rejects every change that could invalidate a document.
        #[default]
        Strict = "STRICT",
        /// Also allows a new optional property in an open object.
        Lenient = "LENIENT",
        /// Allows the changes that Confluent's registry allows by default.
        Confluent = "CONFLUENT",
        /// Combines `Confluent` and `Lenient`.
        ConfluentLenient = "CONFLUENT_LENIENT",
    }
}

named_enum! {
    /// The changes that a subject accepts.
    RegistryMode, "mode", InvalidMode {
        /// Registrations get their id and version from the registry.
        #[default]
        ReadWrite = "READWRITE",
        /// Only the mode can be changed.
        ReadOnly = "READONLY",
        /// Like `ReadOnly`. As the global mode, it also overrides the modes of subjects.
        ReadOnlyOverride = "READONLY_OVERRIDE",
        /// Registrations name their id, and are not checked for compatibility.
        Import = "IMPORT",
    }
}

/// The explicit settings of a subject or of the registry. `None` inherits the global value or the default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistrySettings {
    /// The compatibility level.
    pub compatibility: Option<CompatibilityLevel>,
    /// The compatibility policy.
    pub policy: Option<CompatibilityPolicy>,
    /// The mode.
    pub mode: Option<RegistryMode>,
}

impl RegistrySettings {
    /// Fills the unset fields from `fallback`.
    #[must_use]
    pub fn or(self, fallback: Self) -> Self {
        Self {
            compatibility: self.compatibility.or(fallback.compatibility),
            policy: self.policy.or(fallback.policy),
            mode: self.mode.or(fallback.mode),
        }
    }
}

/// Options of Confluent's API that configuration tools expect to read back. They have no effect: schemas are always
/// normalized, and have no metadata that reserves fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigFlags {
    /// The option `normalize`.
    pub normalize: Option<bool>,
    /// The option `validateFields`.
    pub validate_fields: Option<bool>,
}

impl ConfigFlags {
    /// Fills the unset fields from `fallback`.
    #[must_use]
    pub fn or(self, fallback: Self) -> Self {
        Self {
            normalize: self.normalize.or(fallback.normalize),
            validate_fields: self.validate_fields.or(fallback.validate_fields),
        }
    }
}
