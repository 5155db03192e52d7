//! Reports a broker's internal events to an observer, such as a simulation that checks invariants while it
//! runs and injects faults at chosen moments.
//!
//! In production there is no observer, and no events are constructed.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use partition_log::RemoteSegmentList;
use raft_store::{GroupReplicaId, LogPosition, Vote, WalEvent, WalEventObserver};
use wire::ids::MemberId;

/// An internal broker event. The events of one replica are reported in the order in which they occurred.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InternalBrokerEvent {
    /// An event of the write-ahead log.
    Wal(WalEvent),
    /// A replica granted its vote to a candidate.
    Voted {
        /// The voter.
        replica: GroupReplicaId,
        /// The vote.
        vote: Vote,
    },
    /// A replica became leader.
    BecameLeader {
        /// The leader.
        replica: GroupReplicaId,
        /// The leader's term.
        term: u64,
    },
    /// A partition replica was opened from its local files.
    Opened {
        /// The replica.
        replica: GroupReplicaId,
        /// Last entry that the files contain.
        applied: Option<LogPosition>,
        /// The end offset of the replica's partition log.
        end: u64,
    },
    /// A replica was not opened because its files have lost data. It must be rebuilt from its peers.
    DataLost {
        /// The replica.
        replica: GroupReplicaId,
        /// A description of the missing data.
        reason: String,
    },
    /// A scrub has found damage, which it may have repaired.
    DamageFound {
        /// The replica. Its IDs are 0 for a file of the broker.
        replica: GroupReplicaId,
        /// The path of the file within the data directory.
        file: String,
        /// A description of the damage.
        reason: String,
    },
    /// A batch is present in a replica's partition log.
    Stored {
        /// The replica.
        replica: GroupReplicaId,
        /// The batch's base offset.
        base: u64,
        /// The offset that follows the batch.
        next: u64,
        /// The CRC-32C of the batch's bytes.
        digest: u32,
        /// True if it was read back from files, false if it was just appended.
        read_back: bool,
    },
    /// An entry was applied.
    Applied {
        /// The replica.
        replica: GroupReplicaId,
        /// The entry.
        position: LogPosition,
        /// The end offset of the partition log after the entry, or 0 for the metadata group.
        end: u64,
    },
    /// The state of a partition that has used tiered storage, after each applied entry.
    RemoteLogApplied {
        /// The replica.
        replica: GroupReplicaId,
        /// The Raft index of the entry.
        index: u64,
        /// The log start offset.
        log_start: u64,
        /// The local start offset.
        local_start: u64,
        /// The remote segments.
        remote: Arc<RemoteSegmentList>,
    },
    /// A replica's high watermark changed.
    Watermark {
        /// The replica.
        replica: GroupReplicaId,
        /// The new high watermark.
        to: u64,
    },
    /// A replica wrote a range of a peer's segment to its disk.
    RangeDownloaded {
        /// The replica.
        replica: GroupReplicaId,
    },
    /// A replica verified a peer's segment and made it durable.
    SegmentDownloaded {
        /// The replica.
        replica: GroupReplicaId,
    },
    /// A replica started to replace its local files with a peer's snapshot.
    Installing {
        /// The replica.
        replica: GroupReplicaId,
        /// Last entry that the snapshot covers.
        last_included: Option<LogPosition>,
    },
    /// A replica finished installing a snapshot.
    Installed {
        /// The replica.
        replica: GroupReplicaId,
        /// Last entry that the snapshot covers.
        last_included: Option<LogPosition>,
        /// The end offset of the partition log, or 0 for the metadata group.
        end: u64,
    },
    /// The metadata group found a snapshot among its files; it survives restarts without a checkpoint.
    SnapshotFound {
        /// The replica.
        replica: GroupReplicaId,
        /// Last entry that the snapshot covers.
        last_included: LogPosition,
    },
    /// A leader started a leadership transfer.
    TransferStarted {
        /// The leader.
        replica: GroupReplicaId,
        /// The target of the transfer.
        to: u64,
    },
    /// The old leader observed that the target replica has become leader.
    TransferDone {
        /// The old leader.
        replica: GroupReplicaId,
        /// The new leader.
        to: u64,
    },
    /// A leader reports its in-sync replica set (ISR).
    InSync {
        /// The leader.
        replica: GroupReplicaId,
        /// The leader's term.
        term: u64,
        /// The replicas, including the leader.
        replicas: BTreeSet<u64>,
    },
    /// The group coordinator received a request from a member and granted it a lease, during which it may
    /// assume that it is still a member.
    Leased {
        /// The member.
        member: MemberId,
        /// The duration of the lease, starting now.
        lease: Duration,
        /// The index of the last metadata log entry known to the coordinator.
        index: u64,
    },
    /// A consumer group member was evicted. Reported when this broker applies the entry.
    MemberEvicted {
        /// The member.
        member: MemberId,
        /// Index of that entry in the metadata log.
        index: u64,
    },
}

type BrokerEventCallback = dyn Fn(&InternalBrokerEvent) + Send + Sync;

/// A handle for reporting events to a broker's observer. By default there is no observer. Cheap to clone.
///
/// The listener is called from the broker's tasks and threads. It must not call the broker.
#[derive(Clone, Default)]
pub struct BrokerEventReporter(Option<Arc<BrokerEventCallback>>);

impl BrokerEventReporter {
    /// A probe that passes every event to `listener`.
    pub fn new(listener: impl Fn(&InternalBrokerEvent) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(listener)))
    }

    /// Returns true if the probe has a listener.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Reports an event. The event is constructed only if the probe has a listener.
    pub fn emit(&self, event: impl FnOnce() -> InternalBrokerEvent) {
        if let Some(listener) = &self.0 {
            listener(&event());
        }
    }

    /// Returns a WAL observer that forwards its events to this probe.
    pub fn wal_observer(&self) -> WalEventObserver {
        match self.0.clone() {
            Some(listener) => {
                WalEventObserver::new(move |event| listener(&InternalBrokerEvent::Wal(event.clone())))
            }
            None => WalEventObserver::default(),
        }
    }

    /// Returns a reporter that adds this replica's id to each event.
    pub fn for_replica(&self, group: u64, replica: u64) -> ReplicaEventReporter {
        ReplicaEventReporter { probe: self.clone(), replica: GroupReplicaId { group, replica } }
    }
}

impl fmt::Debug for BrokerEventReporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_enabled() { "Probe(listening)" } else { "Probe(disabled)" })
    }
}

/// A probe that adds the replica to each event. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ReplicaEventReporter {
    probe: BrokerEventReporter,
    replica: GroupReplicaId,
}

impl ReplicaEventReporter {
    /// See [`BrokerEventReporter::is_enabled`].
    pub fn is_enabled(&self) -> bool {
        self.probe.is_enabled()
    }

    /// Like [`BrokerEventReporter::emit`], but passes this probe's replica to `event`.
    pub fn emit(&self, event: impl FnOnce(GroupReplicaId) -> InternalBrokerEvent) {
        self.probe.emit(|| event(self.replica));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn event_is_constructed_only_if_probe_has_listener() {
        BrokerEventReporter::default().for_replica(1, 2).emit(|_| unreachable!("the probe has no listener"));
        let events: Arc<Mutex<Vec<InternalBrokerEvent>>> = Arc::default();
        let sink = events.clone();
        let probe = BrokerEventReporter::new(move |event| sink.lock().unwrap().push(event.clone()));
        probe
            .for_replica(1, 2)
            .emit(|group_replica| InternalBrokerEvent::BecameLeader { replica: group_replica, term: 3 });
        let group_replica = GroupReplicaId { group: 1, replica: 2 };
        assert_eq!(
            *events.lock().unwrap(),
            [InternalBrokerEvent::BecameLeader { replica: group_replica, term: 3 }]
        );
    }
}
