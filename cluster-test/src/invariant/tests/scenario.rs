//! Test helpers that feed a scripted sequence of events to a single invariant. Unless a test states
//! otherwise, events belong to Raft group 1, and replica N is on broker N.

use std::time::Duration;

use engine::runtime::InternalBrokerEvent;
use raft_store::{
    CheckpointedReplica, GroupReplicaId, LeaderId, LogPosition, RecoveredEntry, Vote, WalEvent,
};

use super::log_model::ClusterRaftLogModel;
use super::{Invariant, ObservedEvent};

/// A test fixture that holds one invariant and the log model that it checks against.
pub(super) struct InvariantFixture {
    logs: ClusterRaftLogModel,
    invariant: Box<dyn Invariant>,
    boot_number: u64,
    time: Duration,
    disk_intact: bool,
}

/// One replica's entry in a checkpoint: its ID, applied position and purged position. Positions are
/// `(term, index)`.
type CheckpointEntrySpec = (u64, (u64, u64), Option<(u64, u64)>);

pub(super) fn log_position((term, index): (u64, u64)) -> LogPosition {
    LogPosition { term, index }
}

pub(super) fn vote(term: u64, voted_for: u64, committed: bool) -> Vote {
    Vote { leader_id: LeaderId { term, voted_for }, committed }
}

/// Builds the event for a recovery that finds these entries, each given as `(term, index, digest)`.
pub(super) fn recovered(
    replica: u64,
    vote: Option<Vote>,
    entries: &[(u64, u64, u32)],
) -> InternalBrokerEvent {
    let to_entry = |(term, index, digest): &(u64, u64, u32)| RecoveredEntry {
        position: log_position((*term, *index)),
        digest: *digest,
        file: InvariantFixture::WAL_FILE,
    };
    InternalBrokerEvent::Wal(WalEvent::Recovered {
        owner: InvariantFixture::replica(replica),
        vote,
        purged: None,
        committed: None,
        applied: None,
        corrupt: false,
        entries: entries.iter().map(to_entry).collect(),
    })
}

impl InvariantFixture {
    /// The WAL file that contains every entry.
    pub(super) const WAL_FILE: u64 = 4;

    pub(super) fn new(invariant: impl Invariant + 'static) -> Self {
        let invariant = Box::new(invariant);
        Self {
            logs: ClusterRaftLogModel::default(),
            invariant,
            boot_number: 1,
            time: Duration::ZERO,
            disk_intact: true,
        }
    }

    pub(super) fn replica(replica: u64) -> GroupReplicaId {
        GroupReplicaId { group: 1, replica }
    }

    pub(super) fn appended(replica: u64, position: (u64, u64), digest: u32) -> InternalBrokerEvent {
        let (group_replica, position) = (Self::replica(replica), log_position(position));
        InternalBrokerEvent::Wal(WalEvent::Appended { owner: group_replica, position, digest, voters: None })
    }

    pub(super) fn membership_appended(
        replica: u64,
        position: (u64, u64),
        voters: &[u64],
    ) -> InternalBrokerEvent {
        let (group_replica, position) = (Self::replica(replica), log_position(position));
        let voters = Some(vec![voters.iter().copied().collect()]);
        InternalBrokerEvent::Wal(WalEvent::Appended { owner: group_replica, position, digest: 1, voters })
    }

    pub(super) fn durable(replica: u64, position: (u64, u64), digest: u32) -> InternalBrokerEvent {
        let (group_replica, position) = (Self::replica(replica), log_position(position));
        InternalBrokerEvent::Wal(WalEvent::EntryDurable {
            owner: group_replica,
            position,
            digest,
            file: Self::WAL_FILE,
            relocated: false,
        })
    }

    pub(super) fn committed(replica: u64, up_to: (u64, u64)) -> InternalBrokerEvent {
        InternalBrokerEvent::Wal(WalEvent::Committed {
            owner: Self::replica(replica),
            upto: log_position(up_to),
        })
    }

    pub(super) fn applied(replica: u64, position: (u64, u64), end: u64) -> InternalBrokerEvent {
        InternalBrokerEvent::Applied {
            replica: Self::replica(replica),
            position: log_position(position),
            end,
        }
    }

    /// Builds the event for a checkpoint with these per-replica positions.
    pub(super) fn checkpoint(marks: &[CheckpointEntrySpec]) -> InternalBrokerEvent {
        let mark = |(replica, applied, purged): &CheckpointEntrySpec| CheckpointedReplica {
            owner: Self::replica(*replica),
            vote: None,
            purged: purged.map(log_position),
            applied: Some(log_position(*applied)),
        };
        InternalBrokerEvent::Wal(WalEvent::Checkpoint { id: 1, replicas: marks.iter().map(mark).collect() })
    }

    pub(super) fn restart(&mut self) {
        self.boot_number += 1;
    }

    pub(super) fn corrupt_disk(&mut self) {
        self.disk_intact = false;
    }

    pub(super) fn advance_time(&mut self, duration: Duration) {
        self.time += duration;
    }

    pub(super) fn wipe_disk(&mut self, broker: u32) {
        self.logs.on_disk_wiped(broker);
    }

    fn observe(&mut self, broker: u32, event: &InternalBrokerEvent) -> Result<(), String> {
        self.time += Duration::from_micros(1);
        let observed = ObservedEvent {
            broker,
            boot_number: self.boot_number,
            time: self.time,
            disk_intact: self.disk_intact,
            event,
        };
        let result = self.invariant.check(&self.logs, &observed);
        self.logs.apply(&observed);
        result
    }

    pub(super) fn assert_ok(&mut self, broker: u32, event: InternalBrokerEvent) {
        assert_eq!(self.observe(broker, &event), Ok(()), "{event:?}");
    }

    pub(super) fn assert_violation(&mut self, broker: u32, event: InternalBrokerEvent, reason: &str) {
        let message = self.observe(broker, &event).expect_err("the event should violate the invariant");
        assert!(message.contains(reason), "{message}");
    }
}
