//! The metadata commands of mirroring.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use wire::ids::{TopicId, TopicIdPartition};

use super::definition::{CopyCheckpoint, Mirror, MirrorId, MirrorSpec};
use super::registry::{SealToken, TopicOrigin};
use crate::metadata::storage::tagged_fields::TaggedFields;
use crate::metadata::topic::create_topic::CreateTopic;

/// A change to a mirror of this cluster, or to topics that another cluster mirrors.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorCommand {
    /// Creates a mirror.
    Create {
        /// The mirror.
        mirror: Box<Mirror>,
        /// Existing topics that the mirror takes over and seals.
        failback: Vec<TopicId>,
    },
    /// Changes a mirror.
    Change(MirrorId, MirrorChange),
    /// Seals topics for a switchover, pauses their queues and aborts their open transactions.
    Seal(SealToken, Vec<TopicId>),
    /// Releases the seal of a switchover attempt, and prevents that attempt from sealing the topics later.
    Unseal(SealToken, Vec<TopicId>),
    /// Makes sealed or detached topics writable, whichever switchover sealed them.
    Release(Vec<TopicId>),
    /// Like [`Self::Create`], and sets [`Mirror::copies_users`] in the same step.
    CreateWithUsers(Box<Mirror>, Vec<TopicId>),
}

/// A change to one mirror.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorChange {
    /// Creates the copy of a topic.
    AddTopic(Box<NewCopy>),
    /// Stops copying a topic, and cancels a switchover in progress.
    StopTopic {
        /// The topic name.
        name: String,
        /// The change has no effect unless this is the mirror's current topic of that name.
        local: Option<TopicId>,
        /// Why the topic cannot be copied.
        reason: String,
    },
    /// Turns the old topic of a failback into a copy that continues at its end.
    AdoptTopic {
        /// The topic name.
        name: String,
        /// The source topic.
        origin: TopicOrigin,
    },
    /// Replaces [`Mirror::queues`].
    SetQueues(BTreeMap<String, bool>),
    /// Replaces the settings. Topics that they no longer cover are detached.
    Update(Box<MirrorSpec>),
    /// Pauses or resumes the mirror.
    SetPaused(bool),
    /// Requests new copies of these stopped topics.
    Resync(Vec<String>),
    /// Starts a switchover, unless one is in progress.
    BeginSwitchover {
        /// True if missing topics and delayed records on the source do not prevent the switchover.
        force: bool,
    },
    /// Cancels a switchover attempt.
    CancelSwitchover {
        /// The attempt.
        attempt: u64,
        /// Why it is cancelled.
        reason: String,
    },
    /// Records that the source has released the seal of a cancelled attempt.
    FinishUnseal {
        /// The attempt.
        attempt: u64,
    },
    /// Completes a switchover attempt.
    Promote {
        /// The attempt.
        attempt: u64,
        /// The topics that were copied up to their sealed ends, which must be all topics of the mirror.
        topics: Vec<TopicId>,
    },
    /// Promotes the mirror without the source.
    Failover,
    /// Deletes the mirror.
    Delete {
        /// Deletes the copies too. Must be false for a promoted mirror, and true for any other.
        delete_topics: bool,
    },
    /// Advances checkpoints. Partitions of other topics are ignored.
    Checkpoint(Vec<(TopicIdPartition, CopyCheckpoint)>),
    /// Completes the resync of a topic that the source has deleted: renames and detaches the copy, and removes
    /// the topic from the mirror. Has no effect unless a resync of this topic is pending.
    RemoveTopic(String),
    /// Replaces [`Mirror::excluded_groups`].
    ExcludeGroups(BTreeSet<String>),
    /// Sets [`Mirror::copies_users`].
    CopyUsers(bool),
}

/// The parameters of a new copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewCopy {
    /// The topic.
    pub topic: CreateTopic,
    /// The topic attributes.
    pub tagged_fields: TaggedFields,
    /// The source topic.
    pub origin: TopicOrigin,
    /// If true, an existing topic of that name is renamed and detached.
    pub replace: bool,
}

impl MirrorCommand {
    /// False for an operator's changes, which another operator may have reverted between two attempts.
    pub(crate) fn is_retry_safe(&self) -> bool {
        use MirrorChange::{BeginSwitchover, CopyUsers, Delete, ExcludeGroups, Resync, SetPaused, Update};
        !matches!(
            self,
            Self::Release(_)
                | Self::Change(
                    _,
                    Update(_)
                        | ExcludeGroups(_)
                        | CopyUsers(_)
                        | SetPaused(_)
                        | Resync(_)
                        | BeginSwitchover { .. }
                        | Delete { .. }
                )
        )
    }
}
