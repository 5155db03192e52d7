//! What a replica knows about damage to its own segments and to the other replicas.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use partition_log::LogReader;
use prost::Message;
use tokio::sync::Notify;
use tokio::time::Instant;
use wire::collect_map::CollectMap;
use wire::ids::{LeaderEpoch, Offset, ReplicaId};

use super::report::{FindingState, ScrubFinding};

/// How long another replica counts as damaged after it last said so. It repeats that with every retry.
const PEER_REPORT_LIFETIME: Duration = Duration::from_secs(180);

/// A segment that has failed its check. The progress file stores it.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct DamagedSegment {
    #[prost(message, required, tag = "1")]
    pub finding: ScrubFinding,
    /// True if its batches are wrong although they are valid, so that no repair may use them.
    #[prost(bool, tag = "2")]
    pub is_altered: bool,
}

#[derive(Debug)]
pub(crate) struct ReplicaDamage {
    tables: Mutex<DamageTables>,
    repair_requested: Arc<Notify>,
}

/// Segments are identified by their base offsets.
#[derive(Debug, Default)]
struct DamageTables {
    /// When each suspect or damaged segment is checked next.
    next_checks: BTreeMap<Offset, Instant>,
    confirmed: BTreeMap<Offset, DamagedSegment>,
    damaged_peers: BTreeMap<ReplicaId, Instant>,
    remote_suspects: Vec<u64>,
    /// The replica for whose removal all segments were scheduled for a check, and the leader epoch of that time.
    leaver: Option<(ReplicaId, LeaderEpoch)>,
}

impl ReplicaDamage {
    pub(crate) fn new(repair_requested: Arc<Notify>) -> Self {
        Self { tables: Mutex::default(), repair_requested }
    }

    /// Schedules the check of a segment, unless one is scheduled.
    pub(crate) fn suspect(&self, base: Offset) {
        locked(&self.tables).next_checks.entry(base).or_insert_with(|| {
            self.repair_requested.notify_one();
            Instant::now()
        });
    }

    /// Counts a segment as damaged until its check shows otherwise.
    pub(crate) fn assume(&self, base: Offset, reason: String) {
        let finding = ScrubFinding::new(FindingState::Waiting, reason);
        self.confirm(base, DamagedSegment { finding, is_altered: false });
    }

    /// Returns the segment's previous finding.
    pub(super) fn confirm(&self, base: Offset, segment: DamagedSegment) -> Option<ScrubFinding> {
        self.suspect(base);
        locked(&self.tables).confirmed.insert(base, segment).map(|previous| previous.finding)
    }

    /// Records that a segment is intact or gone. Returns true if it was damaged.
    pub(super) fn clear(&self, base: Offset) -> bool {
        let mut tables = locked(&self.tables);
        tables.next_checks.remove(&base);
        tables.confirmed.remove(&base).is_some()
    }

    pub(super) fn postpone(&self, base: Offset, delay: Duration) {
        locked(&self.tables).next_checks.entry(base).and_modify(|due| *due = Instant::now() + delay);
    }

    /// Returns the earliest scheduled check.
    pub(super) fn next_check(&self) -> Option<(Instant, Offset)> {
        locked(&self.tables).next_checks.iter().map(|(base, due)| (*due, *base)).min()
    }

    pub(crate) fn get(&self, base: Offset) -> Option<DamagedSegment> {
        locked(&self.tables).confirmed.get(&base).cloned()
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        !locked(&self.tables).confirmed.is_empty()
    }

    pub(super) fn damaged_segments(&self) -> BTreeMap<u64, DamagedSegment> {
        locked(&self.tables).confirmed.iter().map(|(base, segment)| (base.0, segment.clone())).collect_map()
    }

    pub(crate) fn findings(&self) -> Vec<ScrubFinding> {
        locked(&self.tables).confirmed.values().map(|segment| segment.finding.clone()).collect()
    }

    /// Returns an offset in each remote object that a leader's scrub has found damaged. A later leader downloads these
    /// objects, because a listing does not show corruption.
    pub(crate) fn remote_suspects(&self) -> Vec<u64> {
        locked(&self.tables).remote_suspects.clone()
    }

    pub(super) fn set_remote_suspects(&self, offsets: Vec<u64>) {
        locked(&self.tables).remote_suspects = offsets;
    }

    pub(super) fn record_peer(&self, peer: ReplicaId, is_damaged: bool) {
        let peers = &mut locked(&self.tables).damaged_peers;
        peers.retain(|other, reported| *other != peer && reported.elapsed() < PEER_REPORT_LIFETIME);
        peers.extend(is_damaged.then(|| (peer, Instant::now())));
    }

    pub(crate) fn is_peer_damaged(&self, peer: ReplicaId) -> bool {
        locked(&self.tables)
            .damaged_peers
            .get(&peer)
            .is_some_and(|reported| reported.elapsed() < PEER_REPORT_LIFETIME)
    }

    /// Returns true once every segment has passed a check that began after the first call for `leaver`.
    pub(crate) fn is_verified_for_removal(
        &self,
        leaver: ReplicaId,
        epoch: LeaderEpoch,
        reader: &LogReader,
    ) -> bool {
        if locked(&self.tables).leaver.replace((leaver, epoch)) != Some((leaver, epoch)) {
            let segments = std::iter::successors(reader.segment_from(Offset(0)), |last| {
                reader.segment_from(last.next).filter(|next| next.base > last.base)
            });
            segments.for_each(|segment| self.suspect(segment.base));
        }
        !self.has_pending_checks()
    }

    /// Makes the next removal verify all segments again.
    pub(crate) fn forget_removal(&self) {
        locked(&self.tables).leaver = None;
    }

    /// Returns true if a segment is suspect or damaged.
    pub(crate) fn has_pending_checks(&self) -> bool {
        !locked(&self.tables).next_checks.is_empty()
    }
}
