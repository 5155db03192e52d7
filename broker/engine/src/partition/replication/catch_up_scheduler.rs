//! Decides which of a broker's lagging replicas copy segments, and measures their progress.
//!
//! A replica that has caught up returns to Raft replication, and no longer falls further behind. Only a few therefore
//! copy at a time, those with the least to copy first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use tokio::sync::Notify;
use tokio::time::Instant;
use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

/// The number of replicas that copy at a time. One source gets only some of these turns, so that a leader that stops
/// responding does not hold up the copies from the others.
const MAX_ACTIVE_COPIES: usize = 4;
const MAX_ACTIVE_COPIES_PER_SOURCE: usize = 2;
/// A replica's catch-up has ended once its leader has offered no snapshot for this long.
const CATCH_UP_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// A failed copy counts as pending for this long. Its leader retries about once per second.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// The period over which the rate is measured. It includes one range even at the lowest rate limit.
const RATE_WINDOW: Duration = Duration::from_secs(20);
/// A lag counts as growing after this many follow-up copies in a row that have not reduced it by a tenth.
const MAX_GROWING_COPIES: u32 = 3;
/// Failures belong to one series while they are at most this far apart, which exceeds the timeout of a range.
const MAX_FAILURE_INTERVAL: Duration = Duration::from_secs(40);
/// A series of failures is reported once it has this many, and has lasted this long.
const MIN_REPORTED_FAILURES: u32 = 3;
const MIN_REPORTED_FAILURE_TIME: Duration = Duration::from_secs(20);

/// How far the replicas of a broker are from having copied what their leaders have offered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatchUpProgress {
    /// The number of replicas that are copying, waiting for their turn, or about to retry.
    pub replicas: u64,
    /// The bytes that they lack. Records that are written after a leader's offer count from its next offer.
    pub remaining_bytes: u64,
    /// The recent rate of all copies.
    pub bytes_per_second: u64,
    /// Why the lag does not shrink, if it does not.
    pub stall: Option<(RaftGroupId, CatchUpStall)>,
}

/// Why a replica does not catch up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CatchUpStall {
    /// Its attempts keep failing without progress, most recently with this error.
    Failing(String),
    /// Its partition gets records at least as fast as the broker copies them.
    Outpaced,
}

/// The copies of all replicas of a broker.
#[derive(Debug, Default)]
pub(crate) struct CatchUpScheduler {
    state: Mutex<SchedulerState>,
}

#[derive(Debug, Default)]
struct SchedulerState {
    /// The copies from each source that have ranges left. A copy is notified when it gets a turn.
    queues: BTreeMap<BrokerId, BTreeMap<CopyPriority, Arc<Notify>>>,
    /// The copies that may pull ranges.
    active: BTreeSet<CopyPriority>,
    replicas: BTreeMap<(RaftGroupId, ReplicaId), ReplicaCatchUp>,
    /// The time and size of each range within the rate window.
    copied: VecDeque<(Instant, u64)>,
    /// When the first of the current copies began.
    busy_since: Option<Instant>,
    last_id: u64,
}

/// The lowest value goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct CopyPriority {
    kind: CopyKind,
    bytes: u64,
    id: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CopyKind {
    FollowUp,
    First,
    /// A follow-up of a replica that does not catch up. It must not keep the others from doing so.
    Outpaced,
}

#[derive(Debug)]
struct FailureSeries {
    times: RangeInclusive<Instant>,
    count: u32,
    last_error: String,
}

/// The state of one replica across its consecutive copies.
#[derive(Debug)]
struct ReplicaCatchUp {
    remaining_bytes: u64,
    /// When the last copy ended; `None` while one is registered.
    idle_since: Option<Instant>,
    /// A follow-up of at most this size shows that the lag shrinks. `None` until the first copy is complete.
    progress_threshold_bytes: Option<u64>,
    growing_copies: u32,
    /// The failures since the last progress.
    failure: Option<FailureSeries>,
}

/// One attempt of a replica to copy a snapshot. Dropping it passes on its turn.
#[derive(Debug)]
pub(super) struct ScheduledCopy {
    scheduler: Arc<CatchUpScheduler>,
    replica: (RaftGroupId, ReplicaId),
    source: BrokerId,
    priority: CopyPriority,
    turn_assigned: Arc<Notify>,
}

impl CatchUpScheduler {
    /// Registers a copy of `bytes` from `source`. A replica has at most one at a time.
    pub(super) fn schedule(
        self: &Arc<Self>,
        key: (RaftGroupId, ReplicaId),
        source: BrokerId,
        bytes: u64,
    ) -> ScheduledCopy {
        let mut state = locked(&self.state);
        state.replicas.retain(|_, replica| replica.is_recent(CATCH_UP_IDLE_TIMEOUT));
        if !state.replicas.values().any(|replica| replica.is_recent(RETRY_TIMEOUT)) {
            state.busy_since = Some(Instant::now());
            state.copied.clear();
        }
        state.last_id += 1;
        let id = state.last_id;
        let replica = state.replicas.entry(key).or_insert(ReplicaCatchUp {
            remaining_bytes: 0,
            idle_since: None,
            progress_threshold_bytes: None,
            growing_copies: 0,
            failure: None,
        });
        (replica.remaining_bytes, replica.idle_since) = (bytes, None);
        let kind = match replica.progress_threshold_bytes {
            None => CopyKind::First,
            Some(_) if replica.growing_copies < MAX_GROWING_COPIES => CopyKind::FollowUp,
            Some(_) => CopyKind::Outpaced,
        };
        let priority = CopyPriority { kind, bytes, id };
        let turn_assigned = Arc::new(Notify::new());
        if bytes > 0 {
            state.queues.entry(source).or_default().insert(priority, turn_assigned.clone());
            state.assign_turns();
        }
        ScheduledCopy { scheduler: self.clone(), replica: key, source, priority, turn_assigned }
    }

    /// Returns `None` if no replica has anything to copy.
    pub(crate) fn progress(&self) -> Option<CatchUpProgress> {
        let state = locked(&self.state);
        let pending = || {
            state
                .replicas
                .iter()
                .filter(|(_, replica)| replica.remaining_bytes > 0 && replica.is_recent(RETRY_TIMEOUT))
        };
        pending().next()?;
        let window = state.busy_since?.elapsed().clamp(Duration::from_secs(1), RATE_WINDOW);
        let recent = state.copied.iter().filter(|(time, _)| time.elapsed() < RATE_WINDOW);
        let copied_bytes: u64 = recent.map(|(_, bytes)| bytes).sum();
        Some(CatchUpProgress {
            replicas: pending().count() as u64,
            remaining_bytes: pending().map(|(_, replica)| replica.remaining_bytes).sum(),
            bytes_per_second: u64::try_from(u128::from(copied_bytes) * 1000 / window.as_millis())
                .unwrap_or(u64::MAX),
            stall: pending().find_map(|((group, _), replica)| Some((*group, replica.find_stall()?))),
        })
    }
}

impl SchedulerState {
    fn assign_turns(&mut self) {
        let candidates = self
            .queues
            .values()
            .flat_map(|queue| queue.iter().take(MAX_ACTIVE_COPIES_PER_SOURCE))
            .collect_map();
        self.active.clear();
        for (priority, turn_assigned) in candidates.into_iter().take(MAX_ACTIVE_COPIES) {
            self.active.insert(*priority);
            turn_assigned.notify_one();
        }
    }
}

impl ReplicaCatchUp {
    fn is_recent(&self, timeout: Duration) -> bool {
        self.idle_since.is_none_or(|since| since.elapsed() < timeout)
    }

    fn find_stall(&self) -> Option<CatchUpStall> {
        match &self.failure {
            Some(FailureSeries { times, count: MIN_REPORTED_FAILURES.., last_error })
                if *times.end() - *times.start() >= MIN_REPORTED_FAILURE_TIME
                    && times.end().elapsed() <= MAX_FAILURE_INTERVAL =>
            {
                Some(CatchUpStall::Failing(last_error.clone()))
            }
            _ => (self.growing_copies >= MAX_GROWING_COPIES).then_some(CatchUpStall::Outpaced),
        }
    }
}

impl ScheduledCopy {
    /// Returns true if the replica has only just completed a copy, and now lacks what has changed since then.
    pub(super) fn is_follow_up(&self) -> bool {
        self.priority.kind != CopyKind::First
    }

    /// Waits until this copy may pull its next range.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(super) async fn wait_for_turn(&self) {
        // A copy has more ranges than it has announced if one of its files was deleted, and has then left its queue.
        let is_waiting = || {
            let state = locked(&self.scheduler.state);
            !state.active.contains(&self.priority)
                && state.queues.get(&self.source).is_some_and(|queue| queue.contains_key(&self.priority))
        };
        while is_waiting() {
            self.turn_assigned.notified().await;
        }
    }

    /// Records that a range has been stored. The last one passes on the turn, because the rest is local work.
    pub(super) fn record_range(&self, bytes: u64) {
        let mut state = locked(&self.scheduler.state);
        while state.copied.front().is_some_and(|(time, _)| time.elapsed() >= RATE_WINDOW) {
            state.copied.pop_front();
        }
        state.copied.push_back((Instant::now(), bytes));
        let Some(replica) = state.replicas.get_mut(&self.replica) else { return };
        replica.remaining_bytes = replica.remaining_bytes.saturating_sub(bytes);
        if replica.remaining_bytes == 0 {
            self.leave_queue(&mut state);
        }
    }

    /// Records that a segment has passed its check. Ranges alone are no progress, because the check may discard them.
    pub(super) fn record_segment(&self) {
        self.update(|replica| replica.failure = None);
    }

    pub(super) fn record_failure(self, error: String) {
        self.update(|replica| {
            let earlier =
                replica.failure.take().filter(|series| series.times.end().elapsed() <= MAX_FAILURE_INTERVAL);
            let (since, count) =
                earlier.map_or((Instant::now(), 0), |series| (*series.times.start(), series.count));
            // A segment that has failed its check is copied again.
            replica.remaining_bytes = replica.remaining_bytes.max(1);
            replica.failure =
                Some(FailureSeries { times: since..=Instant::now(), count: count + 1, last_error: error });
        });
    }

    pub(super) fn record_completion(self) {
        let bytes = self.priority.bytes;
        self.update(|replica| {
            (replica.progress_threshold_bytes, replica.growing_copies) =
                match replica.progress_threshold_bytes {
                    // The first copy has a rate limit, so its follow-up can have any size.
                    None => (Some(u64::MAX), 0),
                    Some(threshold) if bytes <= threshold => (Some(bytes - bytes / 10), 0),
                    threshold => (threshold, replica.growing_copies + 1),
                };
            (replica.remaining_bytes, replica.failure) = (0, None);
        });
    }

    fn update(&self, change: impl FnOnce(&mut ReplicaCatchUp)) {
        if let Some(replica) = locked(&self.scheduler.state).replicas.get_mut(&self.replica) {
            change(replica);
        }
    }

    fn leave_queue(&self, state: &mut SchedulerState) {
        if state.queues.get_mut(&self.source).is_some_and(|queue| queue.remove(&self.priority).is_some()) {
            state.queues.retain(|_, queue| !queue.is_empty());
            state.assign_turns();
        }
    }
}

impl Drop for ScheduledCopy {
    fn drop(&mut self) {
        self.update(|replica| replica.idle_since = Some(Instant::now()));
        self.leave_queue(&mut locked(&self.scheduler.state));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::time::advance;

    use super::*;

    fn has_turn(copy: &ScheduledCopy) -> bool {
        copy.wait_for_turn().now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn smallest_copies_go_first_and_no_source_gets_every_turn() {
        let scheduler = Arc::new(CatchUpScheduler::default());
        let schedule =
            |(source, bytes)| scheduler.schedule((RaftGroupId(bytes), ReplicaId(1)), BrokerId(source), bytes);
        let mut copies = Vec::from([(3, 70), (3, 60), (2, 50), (1, 30), (1, 20), (1, 10)].map(schedule));
        let turns = |copies: &[ScheduledCopy]| Vec::from_iter(copies.iter().map(has_turn));
        assert_eq!(turns(&copies), [false, true, true, false, true, true]);
        copies[2].record_range(50);
        assert_eq!(turns(&copies), [true, true, true, false, true, true]);
        drop(copies.pop());
        assert_eq!(turns(&copies), [true, true, true, true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn follow_up_goes_before_smaller_first_copies_until_the_catch_up_has_ended() {
        let scheduler = Arc::new(CatchUpScheduler::default());
        let schedule =
            |group, bytes| scheduler.schedule((RaftGroupId(group), ReplicaId(1)), BrokerId(1), bytes);
        let _small = [schedule(1, 10), schedule(2, 10)];
        schedule(3, 500).record_failure("link closed".to_owned());
        let first = schedule(3, 500);
        assert!(!first.is_follow_up() && !has_turn(&first));
        first.record_completion();
        let second = schedule(3, 900);
        assert!(second.is_follow_up() && has_turn(&second));
        drop(second);
        advance(CATCH_UP_IDLE_TIMEOUT).await;
        assert!(!schedule(3, 500).is_follow_up());
    }

    #[tokio::test(start_paused = true)]
    async fn progress_includes_waiting_and_retrying_replicas() {
        let scheduler = Arc::new(CatchUpScheduler::default());
        let [first, second] =
            [1, 2].map(|group| scheduler.schedule((RaftGroupId(group), ReplicaId(1)), BrokerId(1), 1000));
        advance(Duration::from_secs(4)).await;
        first.record_range(400);
        second.record_failure("link closed".to_owned());
        let expected =
            CatchUpProgress { replicas: 2, remaining_bytes: 1600, bytes_per_second: 100, stall: None };
        assert_eq!(scheduler.progress(), Some(expected));
        advance(RATE_WINDOW).await;
        let expected =
            CatchUpProgress { replicas: 1, remaining_bytes: 600, bytes_per_second: 0, stall: None };
        assert_eq!(scheduler.progress(), Some(expected));
        first.record_completion();
        assert_eq!(scheduler.progress(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn lasting_failures_and_growing_copies_are_stalls() {
        let scheduler = Arc::new(CatchUpScheduler::default());
        let schedule = |bytes| scheduler.schedule((RaftGroupId(1), ReplicaId(1)), BrokerId(1), bytes);
        let stall = || scheduler.progress().unwrap().stall.map(|(_, stall)| stall);
        schedule(10).record_failure("link closed".to_owned());
        let retry = schedule(10);
        advance(2 * MAX_FAILURE_INTERVAL).await;
        drop(retry);
        for _ in 0..=MIN_REPORTED_FAILURE_TIME.as_secs() {
            assert_eq!(stall(), None);
            advance(Duration::from_secs(1)).await;
            schedule(10).record_failure("disk full".to_owned());
        }
        assert_eq!(stall(), Some(CatchUpStall::Failing("disk full".to_owned())));
        schedule(10).record_completion();
        let stalls = [90, 80, 80, 90, 79, 20, 10].map(|bytes| {
            let (copy, stall) = (schedule(bytes), stall());
            copy.record_completion();
            stall
        });
        assert_eq!(stalls, [None, None, None, None, None, Some(CatchUpStall::Outpaced), None]);
    }
}
