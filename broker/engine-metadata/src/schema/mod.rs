//! The schema registry, as a pure state machine inside the metadata group.
//!
//! The state machine never parses a schema, so brokers with different parsers still agree. The broker that
//! receives a registration parses it and checks its compatibility against its metadata image, and names that
//! image in the command. The command is rejected if anything that the check depended on has changed since.
//!
//! Variants and fields of the serializable types may only be appended. Their order is the storage format.

mod apply;
mod command;
mod error;
mod registry;
mod settings;
mod stored_schema;

pub use command::{
    DeleteVersions, RegisterVersion, SchemaCommand, SchemaReply, SettingsChange, VersionOrigin,
    VersionSelector,
};
pub use error::{SchemaError, SchemaErrorKind};
pub use registry::{ID_MAX, REGISTRY_BYTES_MAX, SchemaRegistry, Subject, SubjectVersion};
pub use settings::{CompatibilityLevel, CompatibilityPolicy, ConfigFlags, RegistryMode, RegistrySettings};
pub use stored_schema::{SchemaFormat, SchemaReference, StoredSchema};

#[cfg(test)]
pub(crate) mod tests;
