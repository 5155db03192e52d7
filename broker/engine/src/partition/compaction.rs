//! Log compaction: how the leader schedules rounds, and the background task that runs them on this broker.
//!
//! The leader requests a round with a Raft entry that contains the target offsets. Each replica later
//! compacts its own segments independently and ends up with the same records. When all replicas have
//! finished, the leader records that in a second entry. This starts the retention period of the tombstones
//! below the target, and a later round removes them.
//!
//! **Invariant:** a tombstone is removed only below the offset that every replica has compacted. Otherwise a
//! consumer could read an old value from a slow replica, continue on a fast one, and never see the deletion.

use std::sync::Arc;
use std::time::Duration;

use partition_log::{Bounds, LogError, Step};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::ids::Offset;

use super::command::Command;
use super::compaction_state::{CompactionState, Rounds};
use super::copy_pace::CopyPace;
use super::replica::Replica;
use super::shared::Shared;
use super::storage_gate::DiskRoom;
use crate::metadata::cleanup::Cleanup;
use crate::runtime::causes;

/// Maximum wait for a notification before checking for work. Also the backoff after a failed round.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// Minimum partition size used for the dirty ratio, so that a few new records do not cause a small partition
/// to be rewritten.
const SMALL_BYTES: u64 = 16 << 20;
/// A small partition, which reaches its dirty ratio only when `MIN_EFFECTIVE_BYTES` is ignored, is compacted
/// once its oldest dirty record is this old.
const SMALL_DELAY_MS: u64 = 15_000;
/// Minimum interval between such rounds on a small partition.
const SMALL_INTERVAL: Duration = Duration::from_secs(60);
/// An unflushed byte count large enough to force the replica into the next flush.
const DUE: usize = 1 << 40;
/// Timeout for one proposal.
const PROPOSE_WITHIN: Duration = Duration::from_secs(5);

/// Compaction status of one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CompactionStatus {
    /// The replicated compaction target, and the progress that this replica has persisted.
    pub state: CompactionState,
    /// Bytes appended beyond the target of the last requested round.
    pub dirty_bytes: u64,
    /// Statistics of the rounds run since the replica was opened.
    pub rounds: Rounds,
}

/// The records that a round could compact now, and that no earlier round has covered.
#[derive(Debug, Clone, Copy)]
struct Backlog {
    bytes: u64,
    /// Bytes that the round would read, including the part that is already compacted.
    total_bytes: u64,
    /// Age of the oldest of these records.
    age_ms: u64,
    /// Time since this replica finished a round; `None` if it has not since it was opened.
    since_last_round: Option<Duration>,
}

impl Backlog {
    fn is_due(self, dirty_ratio: f64, max_lag_ms: Option<u64>) -> bool {
        let has_waited = self.age_ms >= SMALL_DELAY_MS
            && self.since_last_round.is_none_or(|elapsed| elapsed >= SMALL_INTERVAL);
        let total_bytes = if has_waited { self.total_bytes } else { self.total_bytes.max(SMALL_BYTES) };
        let is_overdue = max_lag_ms.is_some_and(|max_lag_ms| self.age_ms >= max_lag_ms);
        self.bytes > 0 && (is_overdue || share(self.bytes, total_bytes) >= dirty_ratio)
    }
}

impl Replica {
    /// Returns the compaction status of this replica.
    #[must_use]
    pub fn compaction(&self) -> CompactionStatus {
        let log = &self.core().log;
        let on_disk = log.durable().map_or_else(Bounds::default, |manifest| manifest.compaction.done);
        let inner = log.lock();
        let state = CompactionState { done: on_disk, ..inner.compaction };
        CompactionStatus { state, dirty_bytes: inner.log.bytes_from(state.wanted.upto), rounds: inner.rounds }
    }

    /// Returns the topic's cleanup policy.
    #[must_use]
    pub fn cleanup(&self) -> Cleanup {
        **self.core().cleanup.load()
    }

    /// Requests a compaction round over the current log. Must be called on the leader. Unless `force` is set,
    /// a round is requested only if one is due and this replica has finished the previous round. A round is
    /// always due once a record has waited for `max_lag_ms`. Returns true if a round was requested or, with
    /// `force`, if a running round already covers the whole log.
    ///
    /// # Errors
    /// `NotLeader` is definite. After `OutcomeUnknown` the request may still take effect.
    pub async fn compact(&self, at_once: bool, max_lag_ms: Option<u64>) -> Result<bool, ApiError> {
        let (core, cleanup) = (self.core(), self.cleanup());
        // While cluster time is uncertain, nothing is removed based on age.
        let now_ms = core.groups.peers().time().for_removal().unwrap_or(i64::MIN);
        let age_ms = |since_ms: i64| u64::try_from(now_ms.saturating_sub(since_ms)).unwrap_or(0);
        let (state, wanted, is_due) = {
            let inner = core.log.lock();
            let state = inner.compaction;
            let over = age_ms(state.everywhere_ms) >= cleanup.delete_retention_ms;
            let tombstones = if over { state.everywhere } else { state.wanted.tombstones };
            let is_young = |offset| {
                inner.log.taken(offset).is_none_or(|taken| age_ms(taken.last_ms) < cleanup.compaction_lag_ms)
            };
            let upto = match cleanup.compaction_lag_ms {
                0 => inner.stable(),
                _ => first(state.wanted.upto..inner.stable(), is_young),
            };
            let log_start = inner.log.log_start();
            let oldest = state.wanted.upto.max(log_start);
            let backlog = Backlog {
                bytes: inner.log.bytes_between(oldest..upto),
                total_bytes: inner.log.bytes_between(log_start..upto),
                // A record whose append time is unknown counts as old.
                age_ms: age_ms(inner.log.taken(oldest).map_or(i64::MIN, |taken| taken.first_ms)),
                since_last_round: inner.rounds.last.map(|last| last.elapsed()),
            };
            let is_due =
                backlog.is_due(cleanup.dirty_ratio, max_lag_ms) || tombstones > state.wanted.tombstones;
            (state, Bounds { upto, tombstones }, is_due)
        };
        let is_running = state.done != state.wanted;
        if wanted == state.wanted || !at_once && (is_running || !is_due) {
            return Ok(at_once && is_running);
        }
        self.order(wanted, state.everywhere).await.map(|()| true)
    }

    /// Records that every replica has completed compaction below `upto`.
    ///
    /// # Errors
    /// Same as [`Replica::request_compaction`].
    pub async fn compacted_everywhere(&self, upto: Offset) -> Result<(), ApiError> {
        let CompactionState { wanted, everywhere, .. } = self.core().log.lock().compaction;
        // Do not restart the retention period of earlier tombstones until a round has removed them.
        let everywhere = if wanted.tombstones >= everywhere { upto } else { everywhere };
        self.order(wanted, everywhere).await
    }

    async fn order(&self, wanted: Bounds, everywhere: Offset) -> Result<(), ApiError> {
        let body = Command::Compact { time_ms: self.core().now_ms(), wanted, everywhere }.encode();
        self.write_entry(&body, Instant::now() + PROPOSE_WITHIN).await.map(drop)
    }
}

/// Returns `part / total` as a fraction from 0 to 1.
#[expect(clippy::cast_precision_loss, reason = "a ratio does not need full precision")]
fn share(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

/// Binary search for the first offset in `range` that satisfies `predicate`, which must also hold for all
/// later offsets. Returns the end of the range if there is none.
fn first(range: std::ops::Range<Offset>, holds: impl Fn(Offset) -> bool) -> Offset {
    let (mut from, mut to) = (range.start.0, range.end.0);
    while from < to {
        let middle = from + (to - from) / 2;
        if holds(Offset(middle)) { to = middle } else { from = middle + 1 }
    }
    Offset(to)
}

/// Runs the requested compaction rounds, one partition at a time, until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<Shared>, stop: CancellationToken) {
    let pace = CopyPace::new(shared.replica.copy_bytes_per_second);
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            _ = timeout(LOOK_EVERY, shared.compact.notified()) => {}
        }
        let mut has_failed = false;
        for replica in shared.table.by_group() {
            let is_wanted = {
                let state = replica.core().log.lock().compaction;
                state.wanted != state.done
            };
            if !is_wanted || shared.gate.room() > DiskRoom::Ample {
                continue;
            }
            if let Err(error) = round(&shared, &replica, &pace, &stop).await {
                let error = causes(&error);
                tracing::warn!(partition = %replica.name(), error, "compaction failed, will retry");
                has_failed = true;
            }
        }
        if has_failed {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(LOOK_EVERY) => {}
            }
        }
    }
}

async fn round(
    shared: &Shared,
    replica: &Arc<Replica>,
    pace: &CopyPace,
    stop: &CancellationToken,
) -> Result<(), LogError> {
    let log = &replica.core().log;
    let reader = log.reader();
    let (wanted, mut round) = {
        let mut inner = log.lock();
        let wanted = inner.compaction.wanted;
        let aborted = inner.transactions.aborted().clone();
        let aborted = aborted.iter().map(|one| (one.producer, one.first..one.last));
        (wanted, inner.log.compaction(wanted, aborted)?)
    };
    let started = Instant::now();
    loop {
        if shared.gate.room() > DiskRoom::Ample {
            // Schedule a flush: segments that were already replaced can be deleted only once this round has
            // released them.
            log.lock().note_unflushed(0);
            return Ok(());
        }
        // Hold the lock during each step, so that no flush or snapshot installation sees the files change and
        // the files are not deleted.
        let files = log.files.lock().await;
        let is_replaced = !Arc::ptr_eq(&reader, &log.reader());
        if stop.is_cancelled() || is_replaced || !shared.is_open(replica) {
            return Ok(());
        }
        let (back, step) = shared
            .seams
            .io
            .run(move || {
                let step = round.step();
                (round, step)
            })
            .await;
        round = back;
        match step {
            Ok(Step::More { bytes }) => {
                drop(files);
                pace.take(u64::try_from(bytes).unwrap_or(u64::MAX)).await;
            }
            Ok(Step::Done { removed, left, freed }) => {
                let mut inner = log.lock();
                inner.compaction.done = wanted;
                let freed_bytes = inner.rounds.freed_bytes + freed;
                inner.rounds = Rounds { last: Some(Instant::now()), left, freed_bytes };
                // The leader waits until this progress is durable, so force a flush.
                inner.note_unflushed(DUE);
                log.note_outdated(&inner);
                drop(inner);
                tracing::info!(
                    partition = %replica.name(), upto = %wanted.upto, removed, freed,
                    took_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX), "completed compaction round"
                );
                return Ok(());
            }
            Err(error) => {
                log.damage.note(&error);
                if let LogError::Disk(cause) = &error
                    && !cause.is_shortage()
                {
                    log.stop(&format!("failed to compact {}: {}", replica.name(), causes(&error)));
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
    fn a_small_partition_only_waits_longer_and_the_max_lag_overrides_the_ratio() {
        let small = Backlog { bytes: 600, total_bytes: 1_000, age_ms: 0, since_last_round: None };
        let waited = Backlog { age_ms: SMALL_DELAY_MS, ..small };
        let after = |elapsed| Backlog { since_last_round: Some(elapsed), ..waited };
        let cases = [
            (small, 0.5, None, false),
            (Backlog { bytes: SMALL_BYTES / 2, total_bytes: SMALL_BYTES / 2, ..small }, 0.5, None, true),
            (waited, 0.5, None, true),
            (waited, 0.7, None, false),
            (after(SMALL_INTERVAL / 2), 0.5, None, false),
            (after(SMALL_INTERVAL), 0.5, None, true),
            (after(Duration::ZERO), 1.0, Some(SMALL_DELAY_MS), true),
            (waited, 1.0, Some(SMALL_DELAY_MS + 1), false),
            (Backlog { bytes: 0, ..waited }, 0.0, Some(1), false),
        ];
        for (backlog, ratio, max_lag_ms, is_due) in cases {
            assert_eq!(backlog.is_due(ratio, max_lag_ms), is_due, "{backlog:?}, {ratio}, {max_lag_ms:?}");
        }
    }

    #[test]
    fn the_first_young_record_is_found() {
        assert_eq!(first(Offset(3)..Offset(90), |offset| offset.0 >= 17), Offset(17));
        assert_eq!(first(Offset(3)..Offset(90), |_| false), Offset(90));
        assert_eq!(first(Offset(3)..Offset(90), |_| true), Offset(3));
    }
}
