//! A model of every replica's Raft log, built from WAL events. It tracks which entries are readable and which
//! would survive a power failure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use engine::runtime::InternalBrokerEvent;
use raft_store::{CheckpointedReplica, GroupReplicaId, LogPosition, RecoveredEntry, Vote, WalEvent};

use super::ObservedEvent;

/// The voters of a membership: one set, or several during joint consensus.
pub(super) type JointVoterSets = Vec<BTreeSet<u64>>;

/// An entry in one replica's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogEntry {
    pub(super) term: u64,
    pub(super) digest: u32,
    /// When the entry was appended to this replica's log.
    pub(super) appended_at: Duration,
    /// Sequence number of the append among all operations on this log.
    sequence: u64,
}

/// A log entry that has been synced to disk.
#[derive(Debug, Clone, Copy)]
pub(super) struct DurableEntry {
    pub(super) entry: LogEntry,
    /// The WAL file that contains the most recent copy of the entry.
    pub(super) file: u64,
    /// Approximate sequence number of the broker's disk write that made the entry durable.
    pub(super) write_number: u64,
}

/// A truncation that may not be durable yet.
#[derive(Debug)]
struct PendingTruncation {
    sequence: u64,
    from: u64,
    entries: BTreeMap<u64, LogEntry>,
}

/// The model of one replica's Raft log.
#[derive(Debug, Default)]
pub(super) struct ReplicaLogModel {
    pub(super) broker: u32,
    /// Readable entries, keyed by index. They are not necessarily durable.
    pub(super) memory: BTreeMap<u64, LogEntry>,
    /// Durable entries, keyed by index. They are kept until no checkpoint needs them.
    pub(super) disk: BTreeMap<u64, DurableEntry>,
    truncations: VecDeque<PendingTruncation>,
    last_sequence: u64,
    pub(super) purged: Option<LogPosition>,
    /// The last vote that this replica sent to its peers or persisted.
    pub(super) binding_vote: Option<Vote>,
    pub(super) vote: Option<Vote>,
    /// Last entry reported as committed since the last start.
    pub(super) committed: Option<LogPosition>,
    pub(super) committed_durable: Option<LogPosition>,
    /// Last entry flushed to the replica's own files, according to the newest durable checkpoint.
    pub(super) flushed: Option<LogPosition>,
    /// Last entry of the last snapshot installed from a peer.
    installed: Option<LogPosition>,
    pub(super) damaged: bool,
    /// True once deletion has started. The log may then be missing after a crash.
    pub(super) deleting: bool,
    pub(super) deleted: bool,
    /// True if the log was lost because its disk was wiped.
    pub(super) lost: bool,
}

impl ReplicaLogModel {
    /// Returns true if this replica has the entry on disk: in its log, in a snapshot, or in its own files
    /// according to a checkpoint.
    pub(super) fn has_on_disk(&self, position: LogPosition) -> bool {
        let covered_up_to = self.purged.max(self.installed).max(self.flushed);
        let covered = covered_up_to.is_some_and(|up_to| up_to.index >= position.index);
        covered || self.disk.get(&position.index).is_some_and(|durable| durable.entry.term == position.term)
    }

    /// Returns true if the entry is readable on this replica or was purged.
    pub(super) fn contains(&self, position: LogPosition) -> bool {
        self.purged.is_some_and(|purged| purged.index >= position.index)
            || self.memory.get(&position.index).is_some_and(|entry| entry.term == position.term)
    }

    /// Position of the last entry, or of the last purged one.
    pub(super) fn last_position(&self) -> Option<LogPosition> {
        let last = self.memory.last_key_value();
        last.map(|(index, entry)| LogPosition { term: entry.term, index: *index }).or(self.purged)
    }

    /// Returns true if this index was removed by a truncation that may not be durable yet.
    pub(super) fn is_being_truncated(&self, index: u64) -> bool {
        self.truncations.iter().any(|truncation| truncation.from <= index)
    }

    /// Returns true if recovery after a restart may legitimately find this entry.
    pub(super) fn may_recover(&self, recovered: &RecoveredEntry) -> bool {
        let RecoveredEntry { position: LogPosition { term, index }, digest, .. } = *recovered;
        let is_same = |entry: &LogEntry| (entry.term, entry.digest) == (term, digest);
        self.memory.get(&index).is_some_and(is_same)
            || self.disk.get(&index).is_some_and(|durable| is_same(&durable.entry))
            || self.truncations.iter().any(|truncation| truncation.entries.get(&index).is_some_and(is_same))
    }

    fn next_sequence(&mut self) -> u64 {
        self.last_sequence += 1;
        self.last_sequence
    }

    fn append(&mut self, appended_at: Duration, position: LogPosition, digest: u32) {
        let sequence = self.next_sequence();
        self.memory.insert(position.index, LogEntry { term: position.term, digest, appended_at, sequence });
    }

    fn truncate(&mut self, from: u64) {
        let (sequence, entries) = (self.next_sequence(), self.memory.split_off(&from));
        self.truncations.push_back(PendingTruncation { sequence, from, entries });
    }

    /// Marks all truncations before `sequence` as durable. This is valid because the WAL writes operations in
    /// order.
    fn mark_durable_before(&mut self, sequence: u64) {
        while self.truncations.front().is_some_and(|truncation| truncation.sequence < sequence) {
            self.finish_oldest_truncation();
        }
    }

    fn finish_oldest_truncation(&mut self) {
        if let Some(truncation) = self.truncations.pop_front() {
            self.disk.split_off(&truncation.from);
        }
    }

    fn make_durable(&mut self, position: LogPosition, durable: (u32, u64), write_number: u64) {
        let (digest, file) = durable;
        let is_same = |entry: &&LogEntry| (entry.term, entry.digest) == (position.term, digest);
        let known = self.memory.get(&position.index).filter(is_same).copied();
        // The entry may have been truncated after its write was submitted. It stays on disk until the
        // truncation is durable.
        let known = known.or_else(|| {
            self.truncations
                .iter()
                .rev()
                .find_map(|truncation| truncation.entries.get(&position.index).filter(is_same).copied())
        });
        let Some(entry) = known else { return };
        self.mark_durable_before(entry.sequence);
        self.disk.insert(position.index, DurableEntry { entry, file, write_number });
    }

    fn record_binding_vote(&mut self, vote: Vote) {
        if self.binding_vote.is_none_or(|known| known.leader_id.term <= vote.leader_id.term) {
            self.binding_vote = Some(vote);
        }
    }
}

/// The tracked state of one broker's WAL.
#[derive(Debug, Default)]
pub(super) struct BrokerWalModel {
    /// Approximate number of writes that made data durable. Writes at the same simulated time count as one.
    pub(super) writes: u64,
    last_write_at: Duration,
    /// The purged positions recorded in each retained checkpoint, oldest first. Holds at most two
    /// checkpoints.
    pub(super) checkpoints: VecDeque<BTreeMap<GroupReplicaId, Option<LogPosition>>>,
}

/// An entry that is known to be committed.
#[derive(Debug, Clone, Copy)]
pub(super) struct CommittedEntry {
    pub(super) term: u64,
    /// Current term of the replica that first reported the commit. This is the term of the leader that
    /// committed the entry, or a later one.
    pub(super) commit_term: u64,
}

/// The committed entries and memberships of one Raft group, across all of its replicas.
#[derive(Debug, Default)]
pub(super) struct RaftGroupCommittedLog {
    pub(super) committed: BTreeMap<u64, CommittedEntry>,
    /// Membership entries, keyed by index and term.
    pub(super) memberships: BTreeMap<(u64, u64), JointVoterSets>,
}

/// The model of all Raft logs in the cluster.
#[derive(Debug, Default)]
pub(super) struct ClusterRaftLogModel {
    pub(super) replicas: BTreeMap<GroupReplicaId, ReplicaLogModel>,
    pub(super) brokers: BTreeMap<u32, BrokerWalModel>,
    pub(super) groups: BTreeMap<u64, RaftGroupCommittedLog>,
    /// The groups of deleted topics.
    pub(super) deleted_groups: BTreeSet<u64>,
}

impl ClusterRaftLogModel {
    /// Returns the log of a replica, if it is known.
    pub(super) fn log(&self, replica: GroupReplicaId) -> Option<&ReplicaLogModel> {
        self.replicas.get(&replica)
    }

    /// Returns the logs on one broker that have not been deleted or lost.
    pub(super) fn on_broker(&self, broker: u32) -> impl Iterator<Item = (&GroupReplicaId, &ReplicaLogModel)> {
        self.replicas.iter().filter(move |(_, log)| log.broker == broker && !log.deleted && !log.lost)
    }

    pub(super) fn on_disk_wiped(&mut self, broker: u32) {
        self.replicas.values_mut().filter(|log| log.broker == broker).for_each(|log| log.lost = true);
        self.brokers.remove(&broker);
    }

    fn log_mut(&mut self, replica: GroupReplicaId, broker: u32) -> &mut ReplicaLogModel {
        let log = self.replicas.entry(replica).or_default();
        log.broker = broker;
        log
    }

    /// Updates the model with an event.
    pub(super) fn apply(&mut self, observed: &ObservedEvent<'_>) {
        let broker = observed.broker;
        match observed.event {
            InternalBrokerEvent::Wal(event) => self.apply_wal_event(observed, event),
            InternalBrokerEvent::Voted { replica, vote } => {
                self.log_mut(*replica, broker).record_binding_vote(*vote)
            }
            InternalBrokerEvent::BecameLeader { replica, term } => {
                let leader_id = raft_store::LeaderId { term: *term, voted_for: replica.replica };
                self.log_mut(*replica, broker).record_binding_vote(Vote { leader_id, committed: true });
            }
            InternalBrokerEvent::DataLost { replica, .. } => self.log_mut(*replica, broker).damaged = true,
            InternalBrokerEvent::Installed { replica, last_included: up_to, .. } => {
                let log = self.log_mut(*replica, broker);
                log.installed = log.installed.max(*up_to);
                log.committed = log.committed.max(*up_to);
                if replica.group == 0 {
                    // Snapshots of the metadata group are recovered even without a checkpoint.
                    log.flushed = log.flushed.max(*up_to);
                }
            }
            InternalBrokerEvent::SnapshotFound { replica, last_included: up_to } => {
                let log = self.log_mut(*replica, broker);
                log.flushed = log.flushed.max(Some(*up_to));
            }
            _ => {}
        }
    }

    fn apply_wal_event(&mut self, observed: &ObservedEvent<'_>, event: &WalEvent) {
        let (broker, time) = (observed.broker, observed.time);
        match event {
            WalEvent::Recovered { .. } => self.recover(broker, event),
            WalEvent::Opened => {
                // Recovery clears `deleting`, so these deletions reached the disk before the crash.
                for log in self.replicas.values_mut().filter(|log| log.broker == broker && log.deleting) {
                    *log = ReplicaLogModel { broker, deleted: true, ..ReplicaLogModel::default() };
                }
            }
            WalEvent::FileReleased { .. } => {}
            WalEvent::Created { owner: replica } => {
                self.count_write(broker, time);
                *self.log_mut(*replica, broker) = ReplicaLogModel { broker, ..ReplicaLogModel::default() };
            }
            WalEvent::Deleting { owner: replica } => self.log_mut(*replica, broker).deleting = true,
            WalEvent::Deleted { owner: replica } => {
                let log = self.log_mut(*replica, broker);
                *log = ReplicaLogModel { broker, deleted: true, ..ReplicaLogModel::default() };
            }
            WalEvent::Vote { owner: replica, vote } => self.log_mut(*replica, broker).vote = Some(*vote),
            WalEvent::VoteDurable { owner: replica, vote } => {
                self.count_write(broker, time);
                self.log_mut(*replica, broker).record_binding_vote(*vote);
            }
            WalEvent::Appended { owner: replica, position, digest, voters } => {
                if let Some(voters) = voters {
                    let group = self.groups.entry(replica.group).or_default();
                    group.memberships.insert((position.index, position.term), voters.clone());
                }
                self.log_mut(*replica, broker).append(time, *position, *digest);
            }
            WalEvent::EntryDurable { owner: replica, position, digest, file, .. } => {
                let write_number = self.count_write(broker, time);
                self.log_mut(*replica, broker).make_durable(*position, (*digest, *file), write_number);
            }
            WalEvent::Truncated { owner: replica, from } => self.log_mut(*replica, broker).truncate(*from),
            WalEvent::TruncateDurable { owner: replica, from } => {
                self.count_write(broker, time);
                let log = self.log_mut(*replica, broker);
                if log.truncations.front().is_some_and(|truncation| truncation.from == *from) {
                    log.finish_oldest_truncation();
                }
            }
            WalEvent::Purged { owner: replica, upto: up_to } => {
                let log = self.log_mut(*replica, broker);
                log.memory = log.memory.split_off(&up_to.index.saturating_add(1));
                log.purged = log.purged.max(Some(*up_to));
            }
            WalEvent::Committed { owner: replica, upto: up_to } => self.commit(*replica, *up_to),
            WalEvent::CommittedDurable { owner: replica, upto: up_to } => {
                self.count_write(broker, time);
                self.log_mut(*replica, broker).committed_durable = Some(*up_to);
            }
            WalEvent::Checkpoint { replicas: marks, .. } => self.checkpoint(broker, marks),
        }
    }

    fn count_write(&mut self, broker: u32, time: Duration) -> u64 {
        let broker = self.brokers.entry(broker).or_default();
        if broker.last_write_at != time {
            broker.last_write_at = time;
            broker.writes += 1;
        }
        broker.writes
    }

    fn recover(&mut self, broker: u32, event: &WalEvent) {
        let WalEvent::Recovered {
            owner: replica,
            vote,
            purged,
            committed,
            applied,
            corrupt: damaged,
            entries,
        } = event
        else {
            return;
        };
        let log = self.log_mut(*replica, broker);
        let to_log_entry = |entry: &RecoveredEntry| LogEntry {
            term: entry.position.term,
            digest: entry.digest,
            appended_at: Duration::ZERO,
            sequence: 0,
        };
        let memory: BTreeMap<u64, LogEntry> =
            entries.iter().map(|entry| (entry.position.index, to_log_entry(entry))).collect();
        let durable = |entry: &RecoveredEntry| DurableEntry {
            entry: to_log_entry(entry),
            file: entry.file,
            write_number: 0,
        };
        *log = ReplicaLogModel {
            broker,
            memory,
            disk: entries.iter().map(|entry| (entry.position.index, durable(entry))).collect(),
            purged: *purged,
            binding_vote: *vote,
            vote: *vote,
            committed: *committed,
            committed_durable: *committed,
            flushed: *applied,
            damaged: *damaged,
            ..ReplicaLogModel::default()
        };
    }

    fn commit(&mut self, replica: GroupReplicaId, up_to: LogPosition) {
        let Some(log) = self.replicas.get_mut(&replica) else { return };
        log.committed = log.committed.max(Some(up_to));
        let commit_term = log.vote.map_or(0, |vote| vote.leader_id.term);
        let group = self.groups.entry(replica.group).or_default();
        let next_index = group.committed.last_key_value().map_or(0, |(index, _)| index + 1);
        if next_index <= up_to.index {
            for (index, entry) in log.memory.range(next_index..=up_to.index) {
                group.committed.insert(*index, CommittedEntry { term: entry.term, commit_term });
            }
        }
    }

    fn checkpoint(&mut self, broker: u32, marks: &[CheckpointedReplica]) {
        for mark in marks {
            let log = self.log_mut(mark.owner, broker);
            log.flushed = log.flushed.max(mark.applied);
        }
        let checkpoints = &mut self.brokers.entry(broker).or_default().checkpoints;
        checkpoints.push_back(marks.iter().map(|mark| (mark.owner, mark.purged)).collect());
        while checkpoints.len() > 2 {
            checkpoints.pop_front();
        }
        let Some(oldest) = checkpoints.front().filter(|_| checkpoints.len() == 2).cloned() else { return };
        for (replica, purged) in oldest {
            if let (Some(log), Some(purged)) = (self.replicas.get_mut(&replica), purged) {
                log.disk = log.disk.split_off(&purged.index.saturating_add(1));
            }
        }
    }
}
