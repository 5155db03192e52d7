//! The cluster-wide state of tiered storage. Field and variant order are part of the storage format.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::ids::TopicId;

use super::secret_text::SecretText;

/// Identifies the cluster's remote storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteLocation {
    /// The brokers' `remote_storage.url`, without a trailing slash.
    pub url: String,
    /// The random part of the marker object's name. Only one broker writes that object, so all brokers that can
    /// read it share a store.
    pub marker: u64,
}

impl RemoteLocation {
    /// Returns the name of the marker object.
    pub fn marker_name(&self, cluster: Uuid) -> String {
        format!("{cluster}/marker-{:016x}", self.marker)
    }
}

/// What the metadata group stores about remote storage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteStorageState {
    /// `None` until tiered storage is first enabled for a topic.
    pub location: Option<RemoteLocation>,
    /// The keys that encrypt objects, in base64, newest first. A key is never removed.
    pub keys: Vec<SecretText>,
    /// Purged topics that may still have objects.
    pub purged_topics: BTreeSet<TopicId>,
}

/// A change to the [`RemoteStorageState`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RemoteStorageCommand {
    /// Sets the location. While a topic is tiered, only the URL can change.
    SetLocation(RemoteLocation),
    /// Adds the key that encrypts new objects.
    AddKey {
        /// The key.
        key: SecretText,
        /// The number of keys that the proposer saw. The command has no effect if one was added since.
        known_keys: u64,
    },
    /// Records that these purged topics have no objects left.
    CompletePurge(Vec<TopicId>),
}
