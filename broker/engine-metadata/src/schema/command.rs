//! The commands of the schema registry, and their replies.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::settings::{ConfigFlags, RegistrySettings};
use super::stored_schema::StoredSchema;

/// A change to the registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SchemaCommand {
    /// Adds a version to a subject.
    Register(RegisterVersion),
    /// Deletes versions of a subject.
    Delete(DeleteVersions),
    /// Changes settings.
    Configure(SettingsChange),
    /// Keeps the registry from assigning this id or a lower one, because another registry has assigned them.
    ReserveIds(u32),
    /// Changes settings and sets flags. Only used once the cluster's feature level supports it.
    ConfigureWithFlags(SettingsChange, ConfigFlags),
}

/// Adds a version to a subject, unless the subject has it already.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterVersion {
    /// The subject.
    pub subject: String,
    /// The schema.
    pub schema: Arc<StoredSchema>,
    /// The version of the metadata image against which the schema was parsed and checked.
    pub checked_at: u64,
    /// Where the version comes from.
    pub origin: VersionOrigin,
}

/// The source of a new version, which determines its id and number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionOrigin {
    /// A registration through the subject's mode. Only the import mode accepts an id, and requires one.
    Client {
        /// The id that the schema must have.
        id: Option<u32>,
        /// The number that the version must have.
        version: Option<u32>,
    },
    /// A copy from a backup or another registry, which does not need the import mode.
    Copy {
        /// The schema id.
        id: u32,
        /// The version number.
        version: u32,
        /// Whether the version is soft-deleted.
        deleted: bool,
    },
}

/// Selects one version of a subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersionSelector {
    /// The version with the highest number.
    Latest,
    /// The version with this number.
    Number(u32),
}

impl fmt::Display for VersionSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("latest"),
            Self::Number(number) => number.fmt(f),
        }
    }
}

/// Deletes a subject or one of its versions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteVersions {
    /// The subject.
    pub subject: String,
    /// The version, or `None` for all versions.
    pub version: Option<VersionSelector>,
    /// False soft-deletes live versions. True removes versions that are already soft-deleted.
    pub permanent: bool,
}

/// A change to the settings of a subject or of the registry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsChange {
    /// The subject, or `None` for the global settings.
    pub subject: Option<String>,
    /// The settings to set.
    pub set: RegistrySettings,
    /// Removes the compatibility level, the policy and the flags first.
    pub reset_compatibility: bool,
    /// Removes the mode first.
    pub reset_mode: bool,
    /// Allows the import mode although there are live versions.
    pub force: bool,
}

/// The result of a [`SchemaCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SchemaReply {
    /// The subject has the schema.
    Registered {
        /// The schema id.
        id: u32,
        /// The version number.
        version: u32,
    },
    /// Nothing was registered, because the subject, a reference or the global settings changed after
    /// [`RegisterVersion::checked_at`]. The proposer must check again.
    Stale,
    /// The versions with these numbers were deleted.
    Deleted(Vec<u32>),
    /// The settings were changed.
    Configured,
}
