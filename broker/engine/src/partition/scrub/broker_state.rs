//! The state that all scrubs and repairs of a broker share.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock};

use disk::locked;
use prost::Message;
use tokio::sync::Notify;
use wire::ids::RaftGroupId;

use super::pass::ScrubPass;
use super::replica_damage::DamagedSegment;
use super::report::{ScrubFinding, ScrubTotals};
use crate::partition::apply::replica_log::ReplicaLog;

/// The number of repairs that a broker remembers, and of unresolved findings in one of its reports.
pub(super) const MAX_FINDINGS: usize = 1000;

#[derive(Default)]
pub(crate) struct BrokerScrubState {
    /// The logs whose replicas do not run until they are repaired.
    pub unopened: Mutex<BTreeMap<RaftGroupId, Arc<ReplicaLog>>>,
    pub repair_requested: Arc<Notify>,
    pub(super) stored: Mutex<StoredScrubProgress>,
    /// What the progress file holds, or `None` until it is loaded. Locked while the file is written.
    pub(super) saved: tokio::sync::Mutex<Option<StoredScrubProgress>>,
    /// Held while the files that belong to no replica are checked.
    pub(super) broker_files: tokio::sync::Mutex<()>,
    /// The unresolved findings of that check.
    pub(super) broker_damage: Mutex<Vec<ScrubFinding>>,
    /// The ID that the lock file had when the broker started.
    pub(super) lock_file_id: OnceLock<u128>,
    pub(super) background: Mutex<Option<Arc<ScrubPass>>>,
    /// The running and the most recent requested scrubs, oldest first.
    pub(super) requested: Mutex<VecDeque<RequestedScrub>>,
    pub(super) totals: Mutex<ScrubTotals>,
    /// The most recent resolved findings, each with the number of repairs before it.
    pub(super) repairs: Mutex<VecDeque<(u64, ScrubFinding)>>,
}

#[derive(Clone)]
pub(super) struct RequestedScrub {
    pub id: u64,
    pub pass: Arc<ScrubPass>,
    pub earlier_repairs: u64,
}

/// The payload of the progress file. Times are cluster time in Unix milliseconds.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct StoredScrubProgress {
    /// When the files that belong to no replica were last checked.
    #[prost(int64, tag = "1")]
    pub broker_files_ms: i64,
    /// By replica ID.
    #[prost(btree_map = "uint64, message", tag = "2")]
    pub replicas: BTreeMap<u64, ReplicaScrubProgress>,
}

/// The stored progress of one replica.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct ReplicaScrubProgress {
    /// The start of the last complete scrub, or 0.
    #[prost(int64, tag = "1")]
    pub scrubbed_ms: i64,
    /// Where an incomplete background scrub continues, or 0.
    #[prost(uint64, tag = "2")]
    pub resume_offset: u64,
    /// The start of that scrub.
    #[prost(int64, tag = "3")]
    pub resume_started_ms: i64,
    /// The segments that are not repaired yet, by base offset.
    #[prost(btree_map = "uint64, message", tag = "4")]
    pub damaged_segments: BTreeMap<u64, DamagedSegment>,
    /// An offset in each remote object that was damaged.
    #[prost(uint64, repeated, tag = "5")]
    pub remote_suspects: Vec<u64>,
}

impl BrokerScrubState {
    pub(super) fn record_repair(&self, finding: ScrubFinding) {
        let (mut totals, mut repairs) = (locked(&self.totals), locked(&self.repairs));
        if repairs.len() == MAX_FINDINGS {
            repairs.pop_front();
        }
        totals.copied_bytes += finding.copied_bytes;
        repairs.push_back((totals.repairs, finding));
        totals.repairs += 1;
    }

    pub(super) fn progress_of(&self, log: &ReplicaLog) -> ReplicaScrubProgress {
        locked(&self.stored).replicas.get(&log.env.identity.replica.0).cloned().unwrap_or_default()
    }

    pub(super) fn update_progress(&self, log: &ReplicaLog, update: impl FnOnce(&mut ReplicaScrubProgress)) {
        update(locked(&self.stored).replicas.entry(log.env.identity.replica.0).or_default());
    }
}
