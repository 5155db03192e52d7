//! The choices of the operator, and the messages that a restore returns while it runs.

use encryption::RootKeys;

/// Options for a restore from remote storage.
#[derive(Debug, Clone, Default)]
pub struct TieredRestoreOptions {
    /// The ID of the cluster that wrote the objects. It is needed only if the choice is ambiguous.
    pub source_cluster: Option<String>,
    /// Root keys of that cluster's brokers.
    pub root_keys: Option<RootKeys>,
    /// Topic names or IDs. Empty means all topics that were not deleted.
    pub topics: Vec<String>,
    /// A new name for the topic. Valid only if a single topic is restored.
    pub rename: Option<String>,
    /// Number of replicas per partition. `None` keeps the original value.
    pub replication_factor: Option<u32>,
    /// Report damage and continue, instead of failing.
    pub skip_damaged: bool,
    /// From a partition's first quarantined segment on, use those instead of the partition's own segments.
    pub prefer_quarantined: bool,
    /// Report what would be restored without changing anything.
    pub dry_run: bool,
}

/// A message for the operator. It is delivered at once, because a resumed restore may not repeat it.
#[derive(Debug, Clone)]
pub enum RestoreFinding {
    /// Something that should be in remote storage is missing or unusable.
    Damage(String),
    /// Something was left out or changed on purpose.
    Notice(String),
}
