//! Log compaction: how the leader schedules rounds, and the background task that runs them on this broker.
//!
//! The leader requests a round with a Raft entry that contains the target offsets. Each replica later
//! compacts its own segments independently and ends up with the same records. When all replicas have
//! finished, the leader records that in a second entry. This starts the retention period of the tombstones
//! below the target, and a later round removes them. In the schedule topic, a replica removes the records that are
//! acknowledged when its round starts, so replicas can differ in those.
//!
//! **Invariant:** a tombstone is removed only below the offset that every replica has compacted. Otherwise a
//! consumer could read an old value from a slow replica, continue on a fast one, and never see the deletion.

use std::sync::Arc;
use std::time::Duration;

use partition_log::{CompactionBounds, CompactionRound, CompactionStepOutcome, LogError};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::Offset;
use wire::topic_name::SCHEDULE;

use super::compaction_state::{CompactionState, CompactionStats};
use super::disk_guard::DiskSpaceState;
use crate::metadata::topic::cleanup_policy::{AutomaticCompactionTiming, CleanupPolicy};
use crate::partition::apply::command::Command;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::runtime::DiskWork;
use crate::runtime::format_error_chain;

/// Maximum wait for a notification before checking for work. Also the backoff after a failed round.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum partition size used for the dirty ratio, so that a few new records do not cause a small partition
/// to be rewritten.
const MIN_EFFECTIVE_BYTES: u64 = 16 << 20;
/// A small partition, which reaches its dirty ratio only when `MIN_EFFECTIVE_BYTES` is ignored, is compacted
/// once its oldest dirty record is this old.
const SMALL_LOG_DELAY_MS: u64 = 15_000;
/// Minimum interval between such rounds on a small partition.
const SMALL_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Timeout for one proposal.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Compaction status of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CompactionStatus {
    /// The replicated compaction target, and the progress that this replica has persisted.
    pub state: CompactionState,
    /// Bytes appended beyond the target of the last requested round.
    pub dirty_bytes: u64,
    /// Statistics of the rounds run since the replica was opened.
    pub stats: CompactionStats,
}

/// The records that a round could compact now, and that no earlier round has covered.
#[derive(Debug, Clone, Copy)]
struct CompactionBacklog {
    bytes: u64,
    /// Bytes that the round would read, including the part that is already compacted.
    total_bytes: u64,
    /// Age of the oldest of these records.
    age_ms: u64,
    /// Time since this replica finished a round; `None` if it has not since it was opened.
    since_last_round: Option<Duration>,
}

impl CompactionBacklog {
    fn is_due(self, dirty_ratio: f64, max_lag_ms: Option<u64>) -> bool {
        let is_delay_over = self.age_ms >= SMALL_LOG_DELAY_MS
            && self.since_last_round.is_none_or(|elapsed| elapsed >= SMALL_LOG_INTERVAL);
        let total_bytes =
            if is_delay_over { self.total_bytes } else { self.total_bytes.max(MIN_EFFECTIVE_BYTES) };
        let is_overdue = max_lag_ms.is_some_and(|max_lag_ms| self.age_ms >= max_lag_ms);
        self.bytes > 0 && (is_overdue || fraction(self.bytes, total_bytes) >= dirty_ratio)
    }
}

impl Replica {
    /// Returns the compaction status of this replica.
    #[must_use]
    pub fn compaction_status(&self) -> CompactionStatus {
        let log = &self.core().log;
        let on_disk =
            log.durable().map_or_else(CompactionBounds::default, |manifest| manifest.compaction.completed);
        let inner = log.lock();
        let state = CompactionState { completed: on_disk, ..inner.compaction };
        CompactionStatus {
            state,
            dirty_bytes: inner.log.bytes_from(state.target.end),
            stats: inner.compaction_stats,
        }
    }

    /// Returns true if this replica's compaction does not keep up with its writes. Call it every few seconds, because it
    /// measures the rounds between the calls.
    #[must_use]
    pub fn check_compaction_behind(&self) -> bool {
        let dirty_ratio = self.cleanup_policy().dirty_ratio;
        let mut inner = self.core().log.lock();
        let mut delay = inner.compaction_stats.delay;
        let CompactionState { completed, target, .. } = inner.compaction;
        let is_due_from = |offset| {
            let (new_bytes, total_bytes) =
                (inner.log.bytes_from(offset), inner.log.bytes_from(inner.log.log_start()));
            new_bytes > 0 && fraction(new_bytes, total_bytes.max(MIN_EFFECTIVE_BYTES)) >= dirty_ratio
        };
        let is_behind = delay.observe(completed, target, Instant::now(), inner.stable_offset(), is_due_from);
        inner.compaction_stats.delay = delay;
        is_behind
    }

    /// Returns the topic's cleanup policy.
    #[must_use]
    pub fn cleanup_policy(&self) -> CleanupPolicy {
        **self.core().cleanup.load()
    }

    /// Requests a compaction round over the current log. Must be called on the leader. Unless `force` is set,
    /// a round is requested only if one is due and this replica has finished the previous round.
    /// Returns true if a round was requested or, with
    /// `force`, if a running round already covers the whole log.
    ///
    /// # Errors
    /// `NotLeader` and `NotReady` are definite. After `OutcomeUnknown` the request may still take effect.
    pub async fn request_compaction(
        &self,
        force: bool,
        timing: AutomaticCompactionTiming,
    ) -> Result<bool, ApiError> {
        // A round reads only local segments. It would remove tombstones whose keys still have remote records.
        if self.has_remote_records() {
            let message = format!("partition {} still has records in remote storage", self.name());
            return Err(ApiError::new(ErrorCode::NotReady, message)
                .hint("retry in a few seconds, when turning off tiered storage has deleted them"));
        }
        let (core, cleanup) = (self.core(), self.cleanup_policy());
        // While cluster time is uncertain, nothing is removed based on age.
        let now_ms = core.groups.peers().time().for_removal().unwrap_or(i64::MIN);
        let age_ms = |since_ms: i64| u64::try_from(now_ms.saturating_sub(since_ms)).unwrap_or(0);
        let (state, target, is_due) = {
            let inner = core.log.lock();
            let state = inner.compaction;
            let tombstones_expired = age_ms(state.completed_by_all_ms) >= cleanup.delete_retention_ms;
            let tombstones =
                if tombstones_expired { state.completed_by_all } else { state.target.tombstone_end };
            let min_lag_ms = cleanup.compaction_lag_ms.max(timing.default_min_lag_ms);
            let active_lag_ms = min_lag_ms.max(timing.active_segment_lag_ms);
            let is_within_lag = |offset| {
                let is_active = inner.log.bytes_between(offset..inner.stable_offset())
                    <= inner.log.config().segment_bytes;
                let lag_ms = if is_active { active_lag_ms } else { min_lag_ms };
                lag_ms > 0
                    && inner
                        .log
                        .append_time_at(offset)
                        .is_none_or(|append_time| age_ms(append_time.last_ms) < lag_ms)
            };
            let upto = match active_lag_ms {
                0 => inner.stable_offset(),
                _ => first_matching_offset(state.target.end..inner.stable_offset(), is_within_lag),
            };
            let log_start = inner.log.log_start();
            let oldest = state.target.end.max(log_start);
            let backlog = CompactionBacklog {
                bytes: inner.log.bytes_between(oldest..upto),
                total_bytes: inner.log.bytes_between(log_start..upto),
                // A record whose append time is unknown counts as old.
                age_ms: age_ms(
                    inner.log.append_time_at(oldest).map_or(i64::MIN, |append_time| append_time.first_ms),
                ),
                since_last_round: inner.compaction_stats.last_finished.map(|last| last.elapsed()),
            };
            let is_due = backlog.is_due(cleanup.dirty_ratio, timing.max_lag_ms)
                || tombstones > state.target.tombstone_end;
            (state, CompactionBounds { end: upto, tombstone_end: tombstones }, is_due)
        };
        let is_running = state.completed != state.target;
        if target == state.target || !force && (is_running || !is_due) {
            return Ok(force && is_running);
        }
        self.propose_compaction(target, state.completed_by_all).await.map(|()| true)
    }

    /// Records that every replica has completed compaction below `upto`.
    ///
    /// # Errors
    /// Same as [`Replica::request_compaction`].
    pub async fn mark_compacted_by_all(&self, upto: Offset) -> Result<(), ApiError> {
        let CompactionState { target, completed_by_all, .. } = self.core().log.lock().compaction;
        // Do not restart the retention period of earlier tombstones until a round has removed them.
        let completed_by_all = if target.tombstone_end >= completed_by_all { upto } else { completed_by_all };
        self.propose_compaction(target, completed_by_all).await
    }

    pub(super) async fn propose_compaction(
        &self,
        target: CompactionBounds,
        completed_by_all: Offset,
    ) -> Result<(), ApiError> {
        let body = Command::Compact { time_ms: self.core().now_ms(), target, completed_by_all }.encode();
        self.propose_entry(&body, Instant::now() + PROPOSE_TIMEOUT).await.map(drop)
    }
}

/// Returns `part / total` as a fraction from 0 to 1.
#[expect(clippy::cast_precision_loss, reason = "a ratio does not need full precision")]
fn fraction(part: u64, total: u64) -> f64 {
    part as f64 / total.max(1) as f64
}

/// Binary search for the first offset in `range` that satisfies `predicate`, which must also hold for all
/// later offsets. Returns the end of the range if there is none.
fn first_matching_offset(range: std::ops::Range<Offset>, predicate: impl Fn(Offset) -> bool) -> Offset {
    let (mut from, mut to) = (range.start.0, range.end.0);
    while from < to {
        let middle = from + (to - from) / 2;
        if predicate(Offset(middle)) { to = middle } else { from = middle + 1 }
    }
    Offset(to)
}

/// Runs the requested compaction rounds, one partition at a time, until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = timeout(CHECK_INTERVAL, shared.compaction_requested.notified()) => {}
        }
        let mut has_failed = false;
        for replica in shared.replicas.all_by_group() {
            let is_pending = {
                let state = replica.core().log.lock().compaction;
                state.target != state.completed
            };
            if !is_pending || shared.disk_guard.space_state() > DiskSpaceState::Ample {
                continue;
            }
            let started = Instant::now();
            let result =
                run_round(&shared, &replica, &stop).await.map_err(|error| format_error_chain(&error));
            shared.tasks.failures().record_slow(
                "compaction",
                replica.group(),
                started.elapsed() + CHECK_INTERVAL,
                &result,
            );
            if let Err(error) = result {
                tracing::warn!(partition = %replica.name(), error, "compaction failed, will retry");
                has_failed = true;
            }
        }
        if has_failed {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
            }
        }
    }
}

/// A new round, with the state that it covers. See [`CompactionStats`] for the counts.
struct StartedRound {
    round: CompactionRound,
    target: CompactionBounds,
    acked_offset_count: u64,
    schedule_requests: u64,
}

fn start_round(replica: &Replica) -> Result<StartedRound, LogError> {
    let mut inner = replica.core().log.lock();
    let target = inner.compaction.target;
    let aborted = inner.transactions.aborted().clone();
    let aborted = aborted.values().map(|txn| (txn.producer, txn.first..txn.last));
    let round = inner.log.start_compaction(target, aborted)?;
    let acked = inner.acked_schedule_offsets(target.end);
    Ok(StartedRound {
        target,
        acked_offset_count: acked.iter().map(|range| range.end - range.start).sum(),
        schedule_requests: inner.compaction_stats.schedule_requests,
        round: if **replica.core().topic_name.load() == SCHEDULE {
            round.removing_offsets(acked)
        } else {
            round
        },
    })
}

async fn run_round(
    shared: &PartitionManagerContext,
    replica: &Arc<Replica>,
    stop: &CancellationToken,
) -> Result<(), LogError> {
    let log = &replica.core().log;
    let Ok(_rewrite) = log.rewrite.try_lock() else { return Ok(()) };
    let reader = log.reader();
    let StartedRound { mut round, target, acked_offset_count, schedule_requests } = start_round(replica)?;
    let started = Instant::now();
    loop {
        if shared.disk_guard.space_state() > DiskSpaceState::Ample {
            // Schedule a flush: segments that were already replaced can be deleted only once this round has
            // released them.
            log.lock().record_unflushed(0);
            shared.groups.activate(replica.group());
            return Ok(());
        }
        // Hold the lock during each step, so that no flush or snapshot installation sees the files change and
        // the files are not deleted.
        let files = log.files.lock().await;
        let is_replaced = !Arc::ptr_eq(&reader, &log.reader());
        if stop.is_cancelled() || is_replaced || !shared.is_open(replica) {
            return Ok(());
        }
        let (resumed, step) = shared
            .env
            .disk_scheduler
            .run(DiskWork::Compaction, move || {
                let step = round.step();
                (round, step)
            })
            .await;
        round = resumed;
        match step {
            Ok(CompactionStepOutcome::More { bytes }) => {
                drop(files);
                shared.wait_for_copy_limit(DiskWork::Compaction, bytes as u64).await;
            }
            Ok(CompactionStepOutcome::Done { removed, retained: left, freed }) => {
                let mut inner = log.lock();
                if inner.compaction_stats.schedule_requests == schedule_requests {
                    inner.compaction.completed = target;
                }
                let freed_bytes = inner.compaction_stats.freed_bytes + freed;
                inner.compaction_stats = CompactionStats {
                    last_finished: Some(Instant::now()),
                    retained_records: left,
                    freed_bytes,
                    retained_bytes: inner.log.bytes_between(Offset(0)..target.end),
                    acked_offset_count,
                    ..inner.compaction_stats
                };
                // The leader waits until this progress is durable, so force a flush.
                inner.request_flush();
                shared.groups.activate(replica.group());
                log.update_needs_compaction(&inner);
                drop(inner);
                tracing::info!(
                    partition = %replica.name(), end_offset = %target.end, removed, freed,
                    took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX), "completed compaction round"
                );
                return Ok(());
            }
            Err(error) => {
                log.record_read_error(&error);
                if let LogError::Disk(cause) = &error
                    && !cause.is_resource_exhausted()
                    && !matches!(cause, disk::DiskError::NotFound { .. })
                {
                    log.stop_broker(&format!(
                        "failed to compact {}: {}",
                        replica.name(),
                        format_error_chain(&error)
                    ));
                }
                return Err(error);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_partition_is_delayed_and_max_lag_overrides_dirty_ratio() {
        let small = CompactionBacklog { bytes: 600, total_bytes: 1_000, age_ms: 0, since_last_round: None };
        let waited = CompactionBacklog { age_ms: SMALL_LOG_DELAY_MS, ..small };
        let after = |elapsed| CompactionBacklog { since_last_round: Some(elapsed), ..waited };
        let cases = [
            (small, 0.5, None, false),
            (
                CompactionBacklog {
                    bytes: MIN_EFFECTIVE_BYTES / 2,
                    total_bytes: MIN_EFFECTIVE_BYTES / 2,
                    ..small
                },
                0.5,
                None,
                true,
            ),
            (waited, 0.5, None, true),
            (waited, 0.7, None, false),
            (after(SMALL_LOG_INTERVAL / 2), 0.5, None, false),
            (after(SMALL_LOG_INTERVAL), 0.5, None, true),
            (after(Duration::ZERO), 1.0, Some(SMALL_LOG_DELAY_MS), true),
            (waited, 1.0, Some(SMALL_LOG_DELAY_MS + 1), false),
            (CompactionBacklog { bytes: 0, ..waited }, 0.0, Some(1), false),
        ];
        for (backlog, ratio, max_lag_ms, is_due) in cases {
            assert_eq!(backlog.is_due(ratio, max_lag_ms), is_due, "{backlog:?}, {ratio}, {max_lag_ms:?}");
        }
    }

    #[test]
    fn binary_search_finds_first_matching_offset() {
        assert_eq!(first_matching_offset(Offset(3)..Offset(90), |offset| offset.0 >= 17), Offset(17));
        assert_eq!(first_matching_offset(Offset(3)..Offset(90), |_| false), Offset(90));
        assert_eq!(first_matching_offset(Offset(3)..Offset(90), |_| true), Offset(3));
    }
}
