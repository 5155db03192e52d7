//! The openraft type configuration and the timing profiles of Raft groups.

use std::sync::Arc;

use openraft::impls::{BoxedErrorSource, InlineBatch, OneshotResponder};
use openraft::{Config, ConfigError, RaftTypeConfig, SnapshotPolicy};
use raft_store::{CommittedLeaderId, Entry, EntryData, LeaderId, Membership, ReplicaHostBroker, Vote};

use super::type_erased_value::TypeErasedValue;
use crate::runtime::RaftRuntime;

/// openraft's type configuration. All groups share it, so that openraft is instantiated only once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = EntryData;
    type R = TypeErasedValue;
    type NodeId = u64;
    type Node = ReplicaHostBroker;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, ReplicaHostBroker>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = RaftRuntime;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: Send + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// Payload of an entry.
pub type Payload = openraft::EntryPayload<EntryData, Membership>;
/// Metadata of a snapshot.
pub type SnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, Membership>;

/// Timing and limits of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RaftTimingProfile {
    /// The metadata group. openraft's timers are enabled, so it runs elections and sends heartbeats on its
    /// own.
    Metadata,
    /// A partition group. Timers are disabled, so that thousands of idle groups cost nothing. Failure
    /// detection is per broker instead.
    Partition,
}

impl RaftTimingProfile {
    /// Returns the leader lease in milliseconds. A voter also rejects other candidates for this long after
    /// contact from its leader.
    #[must_use]
    pub const fn lease_ms(self) -> u64 {
        match self {
            Self::Metadata => 3_000,
            Self::Partition => 4_000,
        }
    }

    /// Builds the openraft configuration for this profile.
    ///
    /// # Errors
    /// Fails if openraft rejects the values. A test ensures that it does not.
    pub(crate) fn config(self) -> Result<Arc<Config>, ConfigError> {
        let shared = Config {
            cluster_name: "altair".to_owned(),
            // Maximum number of entries in a request; the log store also limits it in bytes.
            max_payload_entries: 4096,
            snapshot_policy: SnapshotPolicy::Never,
            // Disables openraft's own purging, which considers neither the checkpoint nor what a lagging
            // voter still needs.
            max_in_snapshot_log_to_keep: u64::MAX,
            api_channel_size: Some(1024),
            notification_channel_size: Some(4096),
            state_machine_channel_size: Some(1024),
            // Sizes the statistics buffers of each group, which nothing reads.
            log_stage_capacity: Some(1),
            enable_pre_vote: Some(true),
            // After a restart, a former leader must not disrupt its successor with an election.
            enable_leader_restore: Some(false),
            backoff: Some("20ms 40ms 80ms ...1s".to_owned()),
            ..Config::default()
        };
        let config = match self {
            Self::Metadata => Config {
                heartbeat_interval: 250,
                election_timeout_min: 1_500,
                election_timeout_max: self.lease_ms(),
                // A leader that lost its quorum sends nothing for as long as the others need to elect a new
                // one (CheckQuorum).
                quorum_loss_probe_interval: Some(6_000),
                ..shared
            },
            Self::Partition => Config {
                // Also used as the timeout of openraft's RPCs.
                heartbeat_interval: 1_000,
                election_timeout_min: 2_000,
                election_timeout_max: self.lease_ms(),
                enable_tick: false,
                enable_elect: false,
                // The transport passes on only the reversions that the follower has confirmed.
                allow_log_reversion: Some(true),
                ..shared
            },
        };
        config.validate().map(Arc::new)
    }
}

#[cfg(test)]
mod tests {
    use super::RaftTimingProfile;

    #[test]
    fn only_the_metadata_group_has_timers() {
        for (profile, has_timers) in
            [(RaftTimingProfile::Metadata, true), (RaftTimingProfile::Partition, false)]
        {
            let config = profile.config().unwrap();
            assert_eq!((config.enable_tick, config.enable_elect), (has_timers, has_timers));
        }
    }

    #[test]
    fn building_a_snapshot_never_purges_the_log() {
        for profile in [RaftTimingProfile::Metadata, RaftTimingProfile::Partition] {
            assert_eq!(profile.config().unwrap().max_in_snapshot_log_to_keep, u64::MAX);
        }
    }
}
