//! Internal events of a broker for an observer, such as a simulation that checks invariants while it runs and
//! injects faults at chosen moments.
//!
//! In production nobody listens, and no events are built.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use raft_store::{GroupReplica, LogPosition, Observer, Vote, WalEvent};
use wire::ids::MemberId;

/// Something that happened in a broker. Events of one replica are reported in the order in which they
/// happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProbeEvent {
    /// An event of the write-ahead log.
    Wal(WalEvent),
    /// A replica told a candidate that it votes for it.
    Voted {
        /// The voter.
        of: GroupReplica,
        /// The vote.
        vote: Vote,
    },
    /// A replica became leader.
    Leads {
        /// The leader.
        of: GroupReplica,
        /// Its term.
        term: u64,
    },
    /// A partition's replica was opened from its own files.
    Opened {
        /// The replica.
        of: GroupReplica,
        /// Last entry that the files contain.
        applied: Option<LogPosition>,
        /// End of its partition log.
        end: u64,
    },
    /// A replica is not opened because its files lost data: it must be rebuilt from its peers.
    Unfit {
        /// The replica.
        of: GroupReplica,
        /// What is missing.
        reason: String,
    },
    /// A batch is in a replica's partition log.
    Stored {
        /// The replica.
        of: GroupReplica,
        /// Its first offset.
        base: u64,
        /// The offset after it.
        next: u64,
        /// CRC-32C of its bytes.
        digest: u32,
        /// True if it was read back from files, false if it was just appended.
        read_back: bool,
    },
    /// An entry was applied.
    Applied {
        /// The replica.
        of: GroupReplica,
        /// The entry.
        position: LogPosition,
        /// End of the partition log after it; 0 in the metadata group.
        end: u64,
    },
    /// A high watermark moved.
    Watermark {
        /// The replica.
        of: GroupReplica,
        /// Its new value.
        to: u64,
    },
    /// A replica replaces its own files with a peer's snapshot.
    Installing {
        /// The replica.
        of: GroupReplica,
        /// Last entry that the snapshot covers.
        upto: Option<LogPosition>,
    },
    /// The snapshot is in place.
    Installed {
        /// The replica.
        of: GroupReplica,
        /// Last entry that the snapshot covers.
        upto: Option<LogPosition>,
        /// End of the partition log; 0 in the metadata group.
        end: u64,
    },
    /// The metadata group found a snapshot among its files; it survives restarts without a checkpoint.
    SnapshotFound {
        /// The replica.
        of: GroupReplica,
        /// Last entry that the snapshot covers.
        upto: LogPosition,
    },
    /// A leader begins to transfer its leadership.
    TransferBegun {
        /// The leader.
        of: GroupReplica,
        /// The replica that is to lead.
        to: u64,
    },
    /// The old leader learned that the other replica leads.
    TransferDone {
        /// The old leader.
        of: GroupReplica,
        /// The new one.
        to: u64,
    },
    /// A leader knows which replicas are in sync.
    InSync {
        /// The leader.
        of: GroupReplica,
        /// Its term.
        term: u64,
        /// The replicas, including the leader.
        replicas: BTreeSet<u64>,
    },
    /// The coordinator of consumer groups heard from a member and tells it how long it may assume that it is
    /// still a member.
    Leased {
        /// The member.
        member: MemberId,
        /// Counted from now.
        lease: Duration,
        /// Last entry of the metadata log that the coordinator knew.
        index: u64,
    },
    /// A consumer group member is expelled; reported when this broker applies the entry.
    Expelled {
        /// The member.
        member: MemberId,
        /// Index of that entry in the metadata log.
        index: u64,
    },
}

type Listener = dyn Fn(&ProbeEvent) + Send + Sync;

/// The observer of a broker; none by default. Cheap to clone.
///
/// The listener is called from the broker's tasks and threads. It must not call the broker.
#[derive(Clone, Default)]
pub struct Probe(Option<Arc<Listener>>);

impl Probe {
    /// A probe that passes every event to `listener`.
    pub fn new(listener: impl Fn(&ProbeEvent) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(listener)))
    }

    /// True if somebody listens.
    #[must_use]
    pub fn listens(&self) -> bool {
        self.0.is_some()
    }

    /// Reports an event, which is built only if somebody listens.
    pub(crate) fn note(&self, event: impl FnOnce() -> ProbeEvent) {
        if let Some(listener) = &self.0 {
            listener(&event());
        }
    }

    /// An observer of the write-ahead log that reports to this probe.
    pub fn of_wal(&self) -> Observer {
        match self.0.clone() {
            Some(listener) => Observer::new(move |event| listener(&ProbeEvent::Wal(event.clone()))),
            None => Observer::default(),
        }
    }

    /// A probe that reports events of one replica.
    pub(crate) fn of_replica(&self, group: u64, replica: u64) -> ReplicaProbe {
        ReplicaProbe { probe: self.clone(), of: GroupReplica { group, replica } }
    }
}

impl fmt::Debug for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.listens() { "Probe(listening)" } else { "Probe(disabled)" })
    }
}

/// A probe that adds the replica to each event. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct ReplicaProbe {
    probe: Probe,
    of: GroupReplica,
}

impl ReplicaProbe {
    /// As [`Probe::listens`].
    pub(crate) fn listens(&self) -> bool {
        self.probe.listens()
    }

    /// As [`Probe::note`].
    pub(crate) fn note(&self, event: impl FnOnce(GroupReplica) -> ProbeEvent) {
        self.probe.note(|| event(self.of));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[test]
    fn an_event_is_made_only_for_a_listener() {
        Probe::default().of_replica(1, 2).note(|_| unreachable!("the probe has no listener"));
        let heard: Arc<Mutex<Vec<ProbeEvent>>> = Arc::default();
        let ear = heard.clone();
        let probe = Probe::new(move |event| ear.lock().unwrap().push(event.clone()));
        probe.of_replica(1, 2).note(|of| ProbeEvent::Leads { of, term: 3 });
        let of = GroupReplica { group: 1, replica: 2 };
        assert_eq!(*heard.lock().unwrap(), [ProbeEvent::Leads { of, term: 3 }]);
    }
}
