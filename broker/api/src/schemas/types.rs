//! The request and result types of the schema registry.

use engine::schema::{
    ConfigFlags, ID_MAX, RegistrySettings, SchemaErrorKind, SchemaFormat, SchemaReference, SchemaRegistry,
    StoredSchema, SubjectVersion, VersionSelector,
};
use schema_formats::{MAX_SUBJECT_BYTES, declare_map_entries_last};
use uuid::Uuid;
use wire::api_error::ApiError;

use crate::schemas::stored_schemas::{decompress, stored};

/// Names that Confluent's registry reserves.
const RESERVED_SUBJECTS: [&str; 2] = ["__GLOBAL", "__EMPTY"];

/// A schema as a client sends it.
#[derive(Debug, Clone, Default)]
pub struct SchemaDefinition {
    /// The language of the text.
    pub format: SchemaFormat,
    /// The text. A Protobuf schema can also be a base64 `FileDescriptorProto`.
    pub text: String,
    /// The direct references. Version 0 means the subject's latest version.
    pub references: Vec<SchemaReference>,
    /// How the sender numbers Protobuf messages.
    pub numbering: MessageNumbering,
}

impl SchemaDefinition {
    /// Returns the text of a registered schema in a spelling for which [`MessageNumbering::Text`] and
    /// [`MessageNumbering::Compiled`] agree. Older clients and mirrors assume the latter.
    pub fn unambiguous_text(&self) -> String {
        let protobuf = (self.format == SchemaFormat::Protobuf).then_some(self.text.as_str());
        protobuf.and_then(declare_map_entries_last).unwrap_or_else(|| self.text.clone())
    }
}

/// The types that the message indexes of a Protobuf record count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum MessageNumbering {
    /// The messages that the text declares.
    #[default]
    Text,
    /// Also the entry types that a compiler generates for maps.
    Compiled,
    /// No entry type, even if the text declares it. Confluent's Java serializer does this with `normalize.schemas`.
    Normalized,
}

impl MessageNumbering {
    /// Converts the field `text_indexes` of the gRPC API.
    pub fn from_text_indexes(text_indexes: bool) -> Self {
        if text_indexes { Self::Text } else { Self::Compiled }
    }
}

/// A request to add a version to a subject.
#[derive(Debug, Clone, Default)]
pub struct RegisterSchemaRequest {
    /// The subject.
    pub subject: String,
    /// The schema.
    pub definition: SchemaDefinition,
    /// The id that the schema must have. The import mode requires it, and other modes reject it.
    pub id: Option<u32>,
    /// The number that the version must have.
    pub version: Option<u32>,
}

/// A version from a backup or another registry.
#[derive(Debug, Clone, Default)]
pub struct ImportedVersion {
    /// The subject.
    pub subject: String,
    /// The version number.
    pub version: u32,
    /// Whether the version is soft-deleted.
    pub deleted: bool,
    /// The schema id.
    pub id: u32,
    /// The GUID that the source assigned. If `None`, it is computed.
    pub guid: Option<Uuid>,
    /// The schema.
    pub definition: SchemaDefinition,
}

/// A stored schema.
#[derive(Debug, Clone)]
pub struct RegisteredSchema {
    /// The schema id.
    pub id: u32,
    /// The GUID, which records can carry in a header instead of the id.
    pub guid: Uuid,
    /// The format, text and references.
    pub definition: SchemaDefinition,
}

impl RegisteredSchema {
    pub(super) fn new(id: u32, schema: &StoredSchema) -> Result<Self, ApiError> {
        let (format, references) = (schema.format, schema.references.clone());
        let definition = SchemaDefinition {
            format,
            text: decompress(schema)?,
            references,
            numbering: MessageNumbering::Text,
        };
        Ok(Self { id, guid: schema.guid, definition })
    }
}

/// A version of a subject, with its schema.
#[derive(Debug, Clone)]
pub struct SchemaVersion {
    /// The subject.
    pub subject: String,
    /// The version number.
    pub version: u32,
    /// Whether the version is soft-deleted.
    pub deleted: bool,
    /// The schema.
    pub schema: RegisteredSchema,
}

impl SchemaVersion {
    pub(super) fn new(
        registry: &SchemaRegistry,
        subject: &str,
        (version, SubjectVersion { id, deleted }): (u32, SubjectVersion),
    ) -> Result<Self, ApiError> {
        let schema = RegisteredSchema::new(id, stored(registry, id)?)?;
        Ok(Self { subject: subject.to_owned(), version, deleted, schema })
    }
}

/// Selects one version of a subject.
#[derive(Debug, Clone)]
pub struct VersionQuery {
    /// The subject.
    pub subject: String,
    /// The version.
    pub version: VersionSelector,
    /// Whether a soft-deleted version is found.
    pub include_deleted: bool,
    /// The form of the returned text.
    pub form: SchemaTextForm,
}

/// The form in which a schema's text is returned. A form that does not apply to the schema's format is ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SchemaTextForm {
    /// The text as it was registered.
    Stored,
    /// Protobuf as a base64 `FileDescriptorProto`.
    Serialized,
    /// Avro with the referenced types inlined.
    Resolved,
}

/// Selects versions, which are listed by subject and version number.
#[derive(Debug, Clone, Default)]
pub struct ListSchemasQuery {
    /// The prefix of the subject names.
    pub prefix: String,
    /// Whether soft-deleted versions are listed.
    pub include_deleted: bool,
    /// Lists only the latest version of each subject.
    pub latest_only: bool,
    /// The subject and version number after which the list starts.
    pub after: (String, u32),
    /// Number of versions to skip.
    pub offset: usize,
    /// Maximum number of versions.
    pub limit: Option<usize>,
    /// The page ends with the version with which it reaches this size.
    pub max_bytes: usize,
}

/// One page of versions.
#[derive(Debug, Clone, Default)]
pub struct SchemaPage {
    /// The versions.
    pub versions: Vec<SchemaVersion>,
    /// True if [`ListSchemasQuery::max_bytes`] ended the page before the last selected version.
    pub has_more: bool,
}

/// The settings of a subject or of the registry.
#[derive(Debug, Clone, Copy)]
pub struct ScopeSettings {
    /// The settings that were set explicitly.
    pub own: RegistrySettings,
    /// The settings including inherited ones. Unset fields have their defaults.
    pub effective: RegistrySettings,
    /// The flags that were set explicitly.
    pub own_flags: ConfigFlags,
    /// The flags including inherited ones.
    pub effective_flags: ConfigFlags,
    /// The id after which the registry assigns new ones.
    pub last_id: u32,
}

impl ScopeSettings {
    pub(super) fn new(registry: &SchemaRegistry, subject: Option<&str>) -> Self {
        Self {
            own: registry.own_settings(subject),
            effective: registry.effective_settings(subject),
            own_flags: registry.own_flags(subject),
            effective_flags: registry.own_flags(subject).or(registry.own_flags(None)),
            last_id: registry.last_id(),
        }
    }
}

/// A subject without its schemas.
#[derive(Debug, Clone)]
pub struct SubjectDescription {
    /// The subject's name.
    pub name: String,
    /// The versions and their numbers, in ascending order.
    pub versions: Vec<(u32, SubjectVersion)>,
    /// The format of the last of these versions.
    pub format: Option<SchemaFormat>,
    /// The subject's settings.
    pub settings: ScopeSettings,
}

/// Parses the GUID of a schema.
///
/// # Errors
/// `UnknownSchema`, because no schema has such a GUID.
pub fn parse_guid(text: &str) -> Result<Uuid, ApiError> {
    let truncated: String = text.chars().take(60).collect();
    let unknown = |_| SchemaErrorKind::UnknownSchema.error(format!("{truncated:?} is not a schema GUID"));
    Ok(text.parse().map_err(unknown)?)
}

/// Rejects a name that no subject can have.
pub(crate) fn validate_subject(name: &str) -> Result<(), ApiError> {
    // In Confluent's API, `:.context:name` is a subject in another context.
    let is_valid = (1..=MAX_SUBJECT_BYTES).contains(&name.len())
        && !name.chars().any(char::is_control)
        && !name.starts_with(":.")
        && !RESERVED_SUBJECTS.contains(&name);
    if is_valid {
        return Ok(());
    }
    let truncated: String = name.chars().take(60).collect();
    let mut message = format!("invalid subject name {truncated:?}");
    if name.len() > MAX_SUBJECT_BYTES {
        message += &format!(": it is longer than {MAX_SUBJECT_BYTES} bytes");
    }
    Err(SchemaErrorKind::InvalidSubject.error(message).into())
}

/// Rejects an id or version number that clients could not represent.
pub(super) fn validate_number(what: &str, number: u32) -> Result<(), ApiError> {
    if (1..=ID_MAX).contains(&number) {
        return Ok(());
    }
    Err(SchemaErrorKind::InvalidVersion.error(format!("invalid {what} {number}")).into())
}
