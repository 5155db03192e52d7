//! Operation and fault counts of a history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;

use crate::history::{AckLevel, CallOutcome, CallWithOutcome, FaultOutcome, History, Op, Response};

/// Call counts by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct CallCounts {
    /// Calls that succeeded.
    pub ok: u64,
    /// Calls that definitely had no effect.
    pub failed: u64,
    /// Calls with an unknown outcome.
    pub unknown: u64,
}

impl CallCounts {
    fn add(&mut self, outcome: &CallOutcome) {
        match outcome {
            CallOutcome::Ok(_) => self.ok += 1,
            CallOutcome::Fail(_) => self.failed += 1,
            CallOutcome::Info(_) => self.unknown += 1,
        }
    }
}

/// Counts of the records sent at one `acks` level.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct SendOutcomeCounts {
    /// Records passed to a producer.
    pub sent: u64,
    /// Records that were acknowledged.
    pub acked: u64,
    /// Records that were definitely not written.
    pub failed: u64,
    /// Records with an unknown outcome.
    pub unknown: u64,
}

/// Counts of sent records, by `acks` level.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct SendCountsByAcks {
    /// `acks=all`.
    pub all: SendOutcomeCounts,
    /// `acks=leader`.
    pub leader: SendOutcomeCounts,
    /// `acks=none`.
    pub none: SendOutcomeCounts,
}

impl SendCountsByAcks {
    /// Returns the number of acknowledged records across all `acks` levels.
    #[must_use]
    pub const fn acked(&self) -> u64 {
        self.all.acked + self.leader.acked + self.none.acked
    }

    const fn level_mut(&mut self, acks: AckLevel) -> &mut SendOutcomeCounts {
        match acks {
            AckLevel::All => &mut self.all,
            AckLevel::Leader => &mut self.leader,
            AckLevel::None => &mut self.none,
        }
    }
}

/// Counts of read operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct ReadOperationCounts {
    /// Consumer polls.
    pub polls: CallCounts,
    /// Records returned by polls.
    pub records: u64,
    /// Consumer seeks.
    pub seeks: u64,
    /// Final reads of replicas. Each attempt of a retried read is counted.
    pub final_reads: CallCounts,
    /// Records returned by final reads, counted once per replica.
    pub final_records: u64,
}

/// Counts of consumer group operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct GroupOperationCounts {
    /// Partition assignments to members.
    pub assigned: u64,
    /// Offset commits.
    pub commits: CallCounts,
    /// Groups that consumed all records.
    pub drained: u64,
}

/// Counts of queue operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct QueueOperationCounts {
    /// Records delivered to workers, including redeliveries.
    pub received: u64,
    /// Settlements, each covering one record or a range of records.
    pub settled: CallCounts,
    /// Dead letters.
    pub letters: u64,
    /// Queues that were fully drained.
    pub emptied: u64,
    /// Sends of delayed records.
    pub delayed: CallCounts,
}

impl QueueOperationCounts {
    /// Returns true if the history has no operations on queues or delayed records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn add(&mut self, call: &CallWithOutcome) {
        match (&call.op, &call.outcome) {
            (Op::Receive(_), CallOutcome::Ok(Response::Receive(response))) => {
                self.received += response.parts.iter().map(|part| part.recs.len() as u64).sum::<u64>();
            }
            (Op::Settle(_), outcome) => self.settled.add(outcome),
            (Op::Delay(_), outcome) => self.delayed.add(outcome),
            (Op::Empty(_), CallOutcome::Ok(_)) => self.emptied += 1,
            (Op::Letters(_), CallOutcome::Ok(Response::Letters(response))) => {
                self.letters += response.letters.len() as u64;
            }
            _ => {}
        }
    }
}

/// Counts of the faults of one type, by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct FaultCounts {
    /// Faults that took effect.
    pub installed: u64,
    /// Faults that were skipped because there was no target.
    pub skipped: u64,
    /// Faults that may or may not have taken effect.
    pub indeterminate: u64,
}

/// Counts of all client operations and injected faults in a history.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct HistoryCounts {
    /// Records passed to producers, by `acks` level.
    pub sends: SendCountsByAcks,
    /// Polls, seeks and final reads.
    pub reads: ReadOperationCounts,
    /// Queries for offsets.
    pub list_offsets: CallCounts,
    /// Queries for metadata.
    pub metadata: CallCounts,
    /// Consumer group operations.
    pub groups: GroupOperationCounts,
    /// Queue operations. Omitted from the JSON if there were none.
    #[serde(skip_serializing_if = "QueueOperationCounts::is_empty")]
    pub queues: QueueOperationCounts,
    /// Faults by kind.
    pub faults: BTreeMap<String, FaultCounts>,
    #[serde(skip)]
    topic_partitions: BTreeSet<(Arc<str>, u32)>,
}

impl HistoryCounts {
    pub(super) fn from_history(history: &History) -> Self {
        let mut counts = Self::default();
        for call in &history.calls {
            counts.add(call);
        }
        for fault in &history.faults {
            let kind_counts = counts.faults.entry(fault.fault.kind.clone()).or_default();
            match fault.fault.outcome {
                FaultOutcome::Installed => kind_counts.installed += 1,
                FaultOutcome::Skipped => kind_counts.skipped += 1,
                FaultOutcome::Indeterminate => kind_counts.indeterminate += 1,
            }
        }
        counts
    }

    pub(super) fn topics(&self) -> usize {
        self.topic_partitions.iter().map(|(topic, _)| topic).collect::<BTreeSet<_>>().len()
    }

    pub(super) fn partitions(&self) -> usize {
        self.topic_partitions.len()
    }

    fn add(&mut self, call: &CallWithOutcome) {
        match &call.op {
            Op::Send(send) => {
                self.add_partition(&send.topic, send.part);
                let records = send.vals.len() as u64;
                let level_counts = self.sends.level_mut(send.acks);
                level_counts.sent += records;
                match call.outcome {
                    CallOutcome::Ok(_) => level_counts.acked += records,
                    CallOutcome::Fail(_) => level_counts.failed += records,
                    CallOutcome::Info(_) => level_counts.unknown += records,
                }
            }
            Op::Poll(_) => {
                self.reads.polls.add(&call.outcome);
                if let CallOutcome::Ok(Response::Poll(response)) = &call.outcome {
                    for part in &response.parts {
                        self.add_partition(&part.topic, part.part);
                        self.reads.records += part.recs.len() as u64;
                    }
                }
            }
            Op::Seek(_) => self.reads.seeks += 1,
            Op::ListOffsets(_) => self.list_offsets.add(&call.outcome),
            Op::Metadata(_) => self.metadata.add(&call.outcome),
            Op::FinalRead(read) => {
                self.add_partition(&read.topic, read.part);
                self.reads.final_reads.add(&call.outcome);
                if let CallOutcome::Ok(Response::FinalRead(response)) = &call.outcome {
                    self.reads.final_records += response.recs.len() as u64;
                }
            }
            Op::Assign(_) => self.groups.assigned += 1,
            Op::Commit(_) => self.groups.commits.add(&call.outcome),
            Op::Drain(_) => self.groups.drained += u64::from(matches!(call.outcome, CallOutcome::Ok(_))),
            Op::Release(_) | Op::Committed(_) | Op::OpenQueue(_) | Op::Arrive(_) => {}
            Op::Receive(_) | Op::Settle(_) | Op::Empty(_) | Op::Letters(_) | Op::Delay(_) => {
                self.queues.add(call);
            }
        }
    }

    fn add_partition(&mut self, topic: &Arc<str>, part: u32) {
        self.topic_partitions.insert((Arc::clone(topic), part));
    }
}
