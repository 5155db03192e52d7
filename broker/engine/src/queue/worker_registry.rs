//! Chooses the workers that isolate crash suspects (ADR 25), among those that report their status to this broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use wire::worker_status::{WorkerState, WorkerStatus};

use super::QueueDispatcher;

/// A worker that has sent no request for this long is gone, or has no free handler.
const WORKER_TIMEOUT_MS: i64 = 5_000;
/// Suspects are withheld from other clients for this long after the last sign of a worker, which may be restarting or
/// busy with the records of another broker.
const WITHHOLD_MS: i64 = 60_000;
/// A new registry has heard from every isolating worker after this time, because they report once a second.
const DISCOVERY_MS: i64 = 1_500;
/// Further workers receive records as usual, but isolate none.
const MAX_WORKERS: usize = 10_000;
/// A worker gets at least this long to finish its jobs. It is not asked if one of them is already older.
const MIN_DRAIN_MS: i64 = 10_000;
/// A queue's only worker takes no further suspect after it has isolated for this long.
const TURN_MS: i64 = 5_000;
/// After an isolation, a worker is not asked again for as long as it lasted, and at least for this time.
const MIN_REST_MS: i64 = 1_000;

/// How the broker responds to a worker's receive request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkerInstruction {
    /// The worker gets the ready records.
    Receive,
    /// The worker gets no records, and has this many milliseconds to finish those that it holds.
    Drain(u32),
    /// The worker gets one crash suspect.
    RunSuspect,
    /// The response is empty.
    Nothing,
}

#[derive(Debug, Default)]
struct RegisteredWorker {
    first_seen_ms: i64,
    live_until_ms: i64,
    oldest_job_ms: i64,
    isolating_since_ms: Option<i64>,
    /// True if this broker has given the worker a suspect during the current isolation.
    has_run_suspect: bool,
    rests_until_ms: i64,
}

/// The workers of one queue, as one broker sees them. All times are cluster time, in Unix milliseconds.
#[derive(Debug, Default)]
pub struct WorkerRegistry {
    workers: BTreeMap<Arc<str>, RegisteredWorker>,
    /// Since when suspects have been waiting without interruption.
    suspects_since_ms: Option<i64>,
    /// The number of waiting suspects at the last tick.
    suspect_count: usize,
    stalled_since_ms: Option<i64>,
    /// When a worker last sent a request or was seen to hold a lease, within [`WITHHOLD_MS`].
    last_active_ms: Option<i64>,
    first_request_ms: Option<i64>,
    pruned_ms: i64,
}

impl WorkerRegistry {
    /// Forgets the workers that are gone, and tells the queue's dispatchers whether any remain.
    pub fn tick<'a>(&mut self, dispatchers: impl Iterator<Item = &'a mut QueueDispatcher>, now_ms: i64) {
        self.prune(now_ms);
        let mut dispatchers: Vec<_> = dispatchers.collect();
        for id in dispatchers.iter_mut().flat_map(|dispatcher| dispatcher.take_expired_workers()) {
            self.last_active_ms = Some(now_ms);
            // An isolating worker may have lost only a response.
            if self.workers.get(&id).is_some_and(|worker| worker.isolating_since_ms.is_none()) {
                self.workers.remove(&id);
            }
        }
        if self.last_active_ms.is_some_and(|active_ms| now_ms - active_ms >= WITHHOLD_MS) {
            self.last_active_ms =
                dispatchers.iter().any(|dispatcher| dispatcher.has_busy_worker()).then_some(now_ms);
        }
        let previous_count = std::mem::take(&mut self.suspect_count);
        for dispatcher in dispatchers {
            dispatcher.set_has_isolating_workers(self.last_active_ms.is_some(), now_ms);
            self.suspect_count += dispatcher.suspect_count();
        }
        let since_ms = self.stalled_since_ms.filter(|_| self.suspect_count >= previous_count);
        self.stalled_since_ms = (self.suspect_count > 0).then_some(since_ms.unwrap_or(now_ms));
    }

    /// Since when suspects have been waiting and none has been delivered, as of the last tick.
    #[must_use]
    pub fn stalled_since_ms(&self) -> Option<i64> {
        self.stalled_since_ms
    }

    fn prune(&mut self, now_ms: i64) {
        if now_ms < self.pruned_ms {
            // The clock was set back.
            *self = Self::default();
        }
        if now_ms - self.pruned_ms >= WORKER_TIMEOUT_MS {
            self.pruned_ms = now_ms;
            self.workers.retain(|_, worker| now_ms < worker.live_until_ms.max(worker.rests_until_ms));
        }
    }

    fn live(&self, now_ms: i64) -> impl Iterator<Item = (&Arc<str>, &RegisteredWorker)> {
        self.workers.iter().filter(move |(_, worker)| now_ms < worker.live_until_ms)
    }

    /// Records a worker's request, and decides on the response.
    pub fn instruct<'a>(
        &mut self,
        status: &WorkerStatus,
        dispatchers: impl Iterator<Item = &'a mut QueueDispatcher>,
        is_paused: bool,
        now_ms: i64,
    ) -> WorkerInstruction {
        self.register(status, now_ms);
        self.last_active_ms = Some(now_ms);
        let mut has_suspects = false;
        for dispatcher in dispatchers {
            dispatcher.set_has_isolating_workers(true, now_ms);
            dispatcher.check_isolation(status, now_ms);
            has_suspects |= !is_paused && dispatcher.suspect_count() > 0;
        }
        self.suspects_since_ms = has_suspects.then(|| self.suspects_since_ms.unwrap_or(now_ms));
        self.isolate(status, now_ms).unwrap_or(match status.state {
            WorkerState::Working => WorkerInstruction::Receive,
            WorkerState::Isolating | WorkerState::Empty => WorkerInstruction::Nothing,
        })
    }

    fn register(&mut self, status: &WorkerStatus, now_ms: i64) {
        self.prune(now_ms);
        if self.workers.len() >= MAX_WORKERS && !self.workers.contains_key(&status.id) {
            return;
        }
        let worker = self
            .workers
            .entry(status.id.clone())
            .or_insert_with(|| RegisteredWorker { first_seen_ms: now_ms, ..RegisteredWorker::default() });
        self.first_request_ms.get_or_insert(now_ms);
        worker.live_until_ms = now_ms + WORKER_TIMEOUT_MS;
        worker.oldest_job_ms = i64::try_from(status.oldest_job_ms).unwrap_or(i64::MAX);
        if status.state != WorkerState::Working {
            // Another broker or another queue may have begun the isolation.
            worker.isolating_since_ms.get_or_insert(now_ms);
        } else if let Some(since_ms) = worker.isolating_since_ms.take() {
            worker.rests_until_ms = now_ms + (now_ms - since_ms).max(MIN_REST_MS);
            worker.has_run_suspect = false;
        }
    }

    /// True if no worker isolates, or another one is known to be working. A worker that has been silent since this one
    /// started, or since an isolation began, may have crashed.
    fn can_spare(&self, id: &str, now_ms: i64) -> bool {
        let Some(isolation_ms) = self.live(now_ms).filter_map(|(_, worker)| worker.isolating_since_ms).max()
        else {
            return true;
        };
        let since_ms = self.workers.get(id).map_or(now_ms, |worker| worker.first_seen_ms).max(isolation_ms);
        self.live(now_ms).any(|(other, worker)| {
            **other != *id
                && worker.isolating_since_ms.is_none()
                && worker.live_until_ms - WORKER_TIMEOUT_MS > since_ms
        })
    }

    /// Returns the next step of the worker's isolation, or `None` if it should not isolate a suspect now.
    fn isolate(&mut self, status: &WorkerStatus, now_ms: i64) -> Option<WorkerInstruction> {
        let drain_ms = ((now_ms - self.suspects_since_ms?) / 4).max(MIN_DRAIN_MS);
        let count = self.live(now_ms).count();
        let others =
            self.live(now_ms).filter(|(id, worker)| **id != status.id && worker.isolating_since_ms.is_some());
        let vacancies = (count / 2).max(1).saturating_sub(others.count());
        let available = self.live(now_ms).filter(|(_, worker)| {
            worker.isolating_since_ms.is_none()
                && worker.rests_until_ms <= now_ms
                && worker.oldest_job_ms < drain_ms
        });
        let is_chosen = available.take(vacancies).any(|(id, _)| *id == status.id)
            && now_ms - self.first_request_ms? >= DISCOVERY_MS
            && self.can_spare(&status.id, now_ms);
        let worker = self.workers.get_mut(&status.id)?;
        match status.state {
            WorkerState::Working if is_chosen => {
                worker.isolating_since_ms = Some(now_ms);
                Some(WorkerInstruction::Drain(u32::try_from(drain_ms).unwrap_or(u32::MAX)))
            }
            WorkerState::Empty if vacancies > 0 => {
                let is_turn_over =
                    count == 1 && worker.has_run_suspect && now_ms - worker.isolating_since_ms? >= TURN_MS;
                worker.has_run_suspect = true;
                (!is_turn_over).then_some(WorkerInstruction::RunSuspect)
            }
            _ => None,
        }
    }
}
