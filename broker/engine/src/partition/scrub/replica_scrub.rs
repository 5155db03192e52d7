//! Scrubs one replica: its state files, all its segments and, on the leader, the remote segments.

use disk::locked;
use futures::future::join_all;
use partition_log::PartitionName;
use wire::ids::Offset;

use super::broker_state::MAX_FINDINGS;
use super::pass::ScrubError;
use super::peer_messages::ReplicaReadRequest;
use super::report::{FindingState, ScrubFinding};
use super::scrubber::{ReplicaScrubber, report, report_rewritten};
use crate::partition::storage::state_file;

/// What the small files of a replica count toward the rate limit.
pub(super) const REPLICA_COST_BYTES: u64 = 128 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplicaScrubKind {
    /// Continues the previous background scrub, and records its own position.
    Background,
    Requested,
    /// Verifies the remote segments also on a follower, because the leader's scrub may have ended before it led.
    RequestedWithRemoteSegments,
}

impl ReplicaScrubber<'_> {
    pub(super) async fn scrub(&self, kind: ReplicaScrubKind) -> Result<(), ScrubError> {
        let resumes = kind == ReplicaScrubKind::Background;
        let (state, end) = (&self.shared.scrub, self.reader.next_offset());
        let (mut from, started_ms) = match state.progress_of(&self.log) {
            stored if resumes && stored.resume_offset > 0 => {
                (Offset(stored.resume_offset), stored.resume_started_ms)
            }
            _ => (Offset(0), self.shared.groups.peers().time().now_ms()),
        };
        self.pass.pace(&self.shared.env.disk_scheduler, REPLICA_COST_BYTES).await?;
        self.repair_small_files().await?;
        let count = |bytes| {
            locked(&self.pass.progress).verified_bytes += bytes;
            locked(&state.totals).verified_bytes += bytes;
        };
        while let Some(segment) = self.reader.segment_from(from).filter(|_| from < end) {
            self.check_segment(segment.base, &count).await?;
            from = segment.next;
            if resumes {
                state.update_progress(&self.log, |stored| {
                    (stored.resume_offset, stored.resume_started_ms) = (from.0, started_ms)
                });
            }
        }
        // A restart would otherwise return to segments that compaction has replaced, and that were not verified.
        let replacements = self.log.lock().log.replacement_count();
        if self.log.durable().is_some_and(|durable| durable.replacements < replacements) {
            self.log.lock().request_flush();
            Box::pin(self.persist()).await?;
        }
        self.verify_remote_segments(kind).await?;
        state.update_progress(&self.log, |stored| {
            (stored.scrubbed_ms, stored.resume_offset) = (started_ms, 0)
        });
        Ok(())
    }

    async fn repair_small_files(&self) -> Result<(), ScrubError> {
        let image = self.shared.metadata.image();
        let (topic, partition) = image.group(self.log.group()).ok_or(ScrubError::Interrupted)?;
        let name = PartitionName { topic: topic.name.clone(), partition: partition.index };
        let rewritten = self
            .with_files(move |log| {
                let mut rewritten = log.reader().repair_auxiliary_files()?;
                rewritten.extend(state_file::repair(log)?);
                rewritten.extend(name.repair(&*log.env.disk, &log.env.identity.dir)?);
                Ok(rewritten)
            })
            .await?;
        report_rewritten(self.shared, Some(&self.log), &rewritten);
        if !rewritten.is_empty() {
            self.shared.wal.checkpoint(Vec::new()).await.map_err(|error| self.storage_error(&error))?;
        }
        Ok(())
    }

    async fn share_remote_suspects(&self, remote_suspects: Vec<u64>) {
        self.log.damage.set_remote_suspects(remote_suspects.clone());
        if !remote_suspects.is_empty() {
            let request = ReplicaReadRequest { remote_suspects, ..ReplicaReadRequest::default() };
            join_all(self.peers().into_iter().map(|peer| self.call(peer, request.clone()))).await;
        }
    }

    async fn verify_remote_segments(&self, kind: ReplicaScrubKind) -> Result<(), ScrubError> {
        let Some(replica) =
            self.shared.replicas.get_by_group(self.log.group()).filter(|replica| {
                replica.is_leader() || kind == ReplicaScrubKind::RequestedWithRemoteSegments
            })
        else {
            return Ok(());
        };
        let failed = |error: wire::api_error::ApiError| {
            ScrubError::Failed(format!(
                "failed to verify the remote segments of Raft group {}: {}",
                replica.group(),
                error.message.replace(&*replica.name(), "the partition")
            ))
        };
        let verified = self
            .pass
            .wait(replica.verify_remote_segments(self.pass.options.remote))
            .await?
            .map_err(failed)?;
        locked(&self.pass.progress).remote_bytes += verified.bytes_read;
        let unrepaired = verified.damaged.iter().filter(|damage| !damage.is_repaired);
        self.share_remote_suspects(
            unrepaired.map(|damage| damage.offsets.end.0 - 1).take(MAX_FINDINGS).collect(),
        )
        .await;
        for damage in verified.damaged {
            let state = if damage.is_repaired {
                FindingState::Repaired
            } else if damage.is_lost
                && self.pass.options.skip_lost.is_some_and(|span| span.covers(&damage.offsets))
            {
                Box::pin(replica.skip_remote_offsets(damage.offsets.clone())).await.map_err(failed)?;
                FindingState::Skipped
            } else {
                continue;
            };
            let finding = ScrubFinding::new(state, damage.reason);
            report(
                self.shared,
                Some(&self.log),
                ScrubFinding { offsets: vec![damage.offsets.into()], ..finding },
            );
        }
        Ok(())
    }
}
