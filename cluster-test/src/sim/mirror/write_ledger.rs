//! The ledger of all writes to either cluster, with their outcomes.

use std::collections::BTreeMap;

use verify::history::{CallOutcome, History, Op, Response, value};

use super::plan::HISTORY_TOPIC;
use crate::sim::sim_cluster::SimCluster;

/// The worker number in the IDs of the writes that are not in the history.
const LEDGER_WORKER: u32 = 1_000;

/// A record without its offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordContent {
    pub(super) key: Option<u8>,
    /// The ID of the write, or `None` for a tombstone.
    pub(super) value: Option<u64>,
}

/// The outcome of a write, as far as its client knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    /// The write definitely failed, or the commit of its transaction was never sent.
    NotCommitted,
    Unknown,
    /// Transactions are acknowledged without an offset.
    Acknowledged {
        at_ns: u64,
        offset: Option<u64>,
    },
}

/// A write of one record to one partition, or atomically to several partitions.
#[derive(Debug, Clone)]
pub(super) struct LedgerWrite {
    pub(super) cluster: SimCluster,
    pub(super) topic: &'static str,
    pub(super) partitions: Vec<u32>,
    pub(super) content: RecordContent,
    pub(super) invoked_ns: u64,
    pub(super) outcome: WriteOutcome,
}

impl LedgerWrite {
    /// Returns the time of the acknowledgement, if there was one.
    pub(super) fn acknowledged_ns(&self) -> Option<u64> {
        match self.outcome {
            WriteOutcome::Acknowledged { at_ns, .. } => Some(at_ns),
            WriteOutcome::NotCommitted | WriteOutcome::Unknown => None,
        }
    }
}

/// The start of a period in which the writes move to one cluster.
#[derive(Debug, Clone, Copy)]
pub(super) struct WriterPeriod {
    pub(super) start_ns: u64,
    /// Once this cluster has acknowledged a write, the other one must reject writes. `None` after a failover.
    pub(super) cluster: Option<SimCluster>,
}

/// All writes of a run.
#[derive(Debug, Default)]
pub(super) struct WriteLedger {
    /// The writes by ID.
    pub(super) writes: BTreeMap<u64, LedgerWrite>,
    /// In chronological order.
    pub(super) periods: Vec<WriterPeriod>,
}

impl WriteLedger {
    /// Returns the ID for the next write, which must be inserted before this is called again.
    pub(super) fn next_id(&self) -> u64 {
        value(LEDGER_WORKER, self.writes.len() as u64)
    }

    pub(super) fn set_outcome(&mut self, id: u64, outcome: WriteOutcome) {
        self.writes.entry(id).and_modify(|write| write.outcome = outcome);
    }

    /// Adds the sends of a history. `cluster_of` maps a worker number to its cluster.
    pub(super) fn import(&mut self, history: &History, cluster_of: impl Fn(u32) -> SimCluster) {
        for call in &history.calls {
            let Op::Send(send) = &call.op else { continue };
            for (index, id) in send.vals.iter().enumerate() {
                let outcome = match (&call.outcome, call.completed) {
                    (CallOutcome::Ok(Response::Send(receipt)), Some(at)) => {
                        WriteOutcome::Acknowledged { at_ns: at.t, offset: receipt.off.get(index).copied() }
                    }
                    (CallOutcome::Fail(_), _) => WriteOutcome::NotCommitted,
                    _ => WriteOutcome::Unknown,
                };
                let write = LedgerWrite {
                    cluster: cluster_of(call.worker),
                    topic: HISTORY_TOPIC,
                    partitions: vec![send.part],
                    content: RecordContent { key: None, value: Some(*id) },
                    invoked_ns: call.invoked.t,
                    outcome,
                };
                self.writes.insert(*id, write);
            }
        }
    }
}
