//! The input of the controller's decisions.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;
use wire::ids::{BrokerId, ReplicaId, TopicId};

use crate::metadata::image::{MetadataGroupMember, MetadataImage};
use crate::raft::PeerLiveness;

/// The cluster state as observed by the metadata leader.
#[derive(Debug)]
pub(crate) struct ObservedClusterState<'a> {
    pub(crate) image: &'a MetadataImage,
    /// This broker, which is always considered alive.
    pub(crate) me: BrokerId,
    /// Each peer's liveness, and the incarnation in its latest handshake.
    pub(crate) peers: BTreeMap<BrokerId, (PeerLiveness, Option<Uuid>)>,
    /// The feature level that each live broker announced in its handshake, including this broker.
    pub(crate) levels: BTreeMap<BrokerId, u32>,
    /// Brokers that report low disk space.
    pub(crate) low_on_disk: BTreeSet<BrokerId>,
    /// Brokers that report that they currently reject writes.
    pub(crate) rejecting_writes: BTreeSet<BrokerId>,
    /// See [`Peers::is_impaired`](crate::raft::Peers::is_impaired).
    pub(crate) impaired: BTreeSet<BrokerId>,
    /// Whether this broker has been the leader long enough, and reaches enough voters, for its failure detection to be
    /// reliable.
    pub(crate) is_failure_detection_reliable: bool,
    /// The last index of the metadata log, and the last index that each member is known to have replicated.
    pub(crate) last_index: u64,
    pub(crate) matched: BTreeMap<ReplicaId, u64>,
    /// Whether a membership change is in progress.
    pub(crate) membership_changing: bool,
    /// The new voter set, if the group is in joint consensus.
    pub(crate) joint_voters: Option<BTreeSet<u64>>,
    /// Brokers that have been dead long enough to be replaced as voters.
    pub(crate) long_dead: BTreeSet<BrokerId>,
    /// The target number of voters, if there are enough brokers.
    pub(crate) target_voters: usize,
    /// The timestamp for the planned commands, as Unix time in milliseconds.
    pub(crate) now_ms: i64,
    /// The time used to decide when deleted topics are purged, or `None` while none may expire.
    pub(crate) retention_time_ms: Option<i64>,
    /// Deleted topics that are not purged, even if their retention has expired or their disk space is needed.
    pub(crate) kept_topics: BTreeSet<TopicId>,
    pub(crate) delete_retention_ms: i64,
}

/// Returns true if the member is its broker's currently registered metadata replica, or if the broker is not
/// registered.
pub(super) fn is_current(image: &MetadataImage, member: MetadataGroupMember) -> bool {
    image.broker(member.broker).is_none_or(|broker| broker.metadata_replica == member.replica)
}
