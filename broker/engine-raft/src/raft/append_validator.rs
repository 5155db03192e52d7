//! Checks a leader's appends and snapshots before they reach openraft, which assumes that no replica ever loses
//! durable data.

use std::sync::Arc;

use mutant::Mutant;
use raft_store::{LogPosition, RaftGroupLogStore, RaftLogSummary, Vote};
use wire::ids::RaftGroupId;

use super::fenced_replicas::FencedReplicas;
use super::openraft_config::TypeConfig;
use super::peer::state::SharedPeerContext;
use super::safety_violation_check::{find_entry_violation, find_second_leader};
use super::snapshot_transfer::SnapshotExchange;
use super::transport::raft_message_codec::{AppendRequestBody, SnapshotOffer};

/// Rejects fenced leaders, and leaders whose log conflicts with locally committed entries.
#[derive(Clone)]
pub struct AppendValidator {
    pub(crate) fenced: FencedReplicas,
    pub log: RaftGroupLogStore<TypeConfig>,
    pub(crate) peers: Arc<SharedPeerContext>,
    /// True for a partition on a broker without fsync. A power failure then explains a lost or conflicting entry, and
    /// only this replica has to recover.
    pub(crate) may_lose_entries: bool,
    pub(crate) replica: Arc<dyn SnapshotExchange>,
}

impl AppendValidator {
    /// Returns the rejection reason if the append must not be accepted.
    pub(crate) fn check_append(&self, append: &AppendRequestBody) -> Result<(), String> {
        self.check(&append.vote, |local| {
            let mut ids = append.prev_log_id.iter().chain(append.entries.iter().map(|entry| &entry.log_id));
            ids.find_map(|id| find_entry_violation(local, id)).or_else(|| {
                let position = self.log.find_different_entry(&append.entries)?;
                Some(format!("the leader has different content in entry {position}"))
            })
        })
    }

    /// Returns the rejection reason if the offered snapshot must not be installed. `find_divergence` compares the
    /// snapshot's content with the local log, which is committed up to the given position.
    pub(crate) fn check_snapshot(
        &self,
        offer: &SnapshotOffer,
        find_divergence: impl FnOnce(LogPosition) -> Option<String>,
    ) -> Result<(), String> {
        self.check(&offer.vote, |local| {
            find_entry_violation(local, offer.meta.last_log_id.as_ref()?)
                .or_else(|| find_divergence(local.committed?))
        })
    }

    /// Validates a request from the leader that was elected with `vote`.
    fn check(
        &self,
        vote: &Vote,
        find_violation: impl FnOnce(&RaftLogSummary) -> Option<String>,
    ) -> Result<(), String> {
        self.fenced.check(vote.leader_id.voted_for)?;
        self.peers.conflicts.ensure_none_local()?;
        let local = self.log.summary();
        // A deposed leader may lack committed entries. openraft rejects it with the newer vote.
        if local.vote.is_some_and(|local| local.leader_id.term > vote.leader_id.term)
            || mutant::is_active(Mutant::ConflictIgnored)
        {
            return Ok(());
        }
        if let Some(reason) = find_second_leader(&local, vote).or_else(|| find_violation(&local)) {
            if self.may_lose_entries {
                self.replica.mark_diverged(&reason);
            } else {
                self.peers.conflicts.report_local(self.log.group(), &reason);
            }
            return Err(reason);
        }
        // After a crash, entries beyond the stored commit index may have been acknowledged. A new leader may
        // replace them only after the metadata group, which usually shares a conflict, has found none.
        let may_truncate =
            local.last > local.committed && local.last.is_some_and(|last| last.term < vote.leader_id.term);
        if may_truncate && self.log.group() != RaftGroupId::METADATA.0 && self.peers.delays_truncation() {
            return Err("the broker has not rejoined its cluster yet".to_owned());
        }
        Ok(())
    }
}
