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
/// Further workers receive records as usual, but isolate none.
const MAX_WORKERS: usize = 10_000;
/// A silent worker is remembered for this long, so that it does not count as new after each long job.
const RETENTION_MS: i64 = 3_600_000;
/// Above this number of workers, the silent ones are forgotten at once.
const MAX_RETAINED_WORKERS: usize = 1_000;
/// The memory of a worker, with an ID of ordinary length.
const WORKER_BYTES: usize = 208;
/// A worker gets this long to finish its jobs. It is not asked if one of them is already older.
const DRAIN_MS: u32 = 30_000;
/// A queue's only worker takes no further suspect after it has isolated for this long.
const TURN_MS: i64 = 5_000;
/// After its start and after an isolation, a worker runs other records for this long.
const REST_MS: i64 = 10_000;
/// The rest of a worker that seems to have nothing else to do. In this time it receives from the other brokers, and a
/// new registry gets a report from every isolating worker.
const IDLE_REST_MS: i64 = 1_500;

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
    oldest_job_ms: u64,
    isolating_since_ms: Option<i64>,
    /// True if this broker has given the worker a suspect during the current isolation.
    has_run_suspect: bool,
    working_since_ms: i64,
}

impl RegisteredWorker {
    /// True if the worker can begin an isolation.
    fn is_available(&self, has_ready_records: bool, now_ms: i64) -> bool {
        let rest_ms = if has_ready_records || self.oldest_job_ms > 0 { REST_MS } else { IDLE_REST_MS };
        self.isolating_since_ms.is_none()
            && now_ms - self.working_since_ms >= rest_ms
            && self.oldest_job_ms < u64::from(DRAIN_MS)
    }
}

/// The workers of one queue, as one broker sees them. All times are cluster time, in Unix milliseconds.
#[derive(Debug, Default)]
pub struct WorkerRegistry {
    workers: BTreeMap<Arc<str>, RegisteredWorker>,
    /// The number of waiting suspects at the last tick.
    suspect_count: usize,
    stalled_since_ms: Option<i64>,
    /// When a worker last sent a request or lost a lease, within [`WITHHOLD_MS`].
    last_active_ms: Option<i64>,
    pruned_ms: i64,
    is_short_of_memory: bool,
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
        self.last_active_ms.take_if(|active_ms| now_ms - *active_ms >= WITHHOLD_MS);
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

    /// The estimated size on the heap.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.workers.len() * WORKER_BYTES
    }

    /// While this is set, a worker without recent requests is evicted immediately.
    pub fn set_short_of_memory(&mut self, is_short: bool) {
        self.is_short_of_memory = is_short;
    }

    fn prune(&mut self, now_ms: i64) {
        if now_ms < self.pruned_ms {
            // The clock was set back.
            *self = Self::default();
        }
        if now_ms - self.pruned_ms >= WORKER_TIMEOUT_MS {
            self.pruned_ms = now_ms;
            let is_crowded = self.is_short_of_memory || self.workers.len() > MAX_RETAINED_WORKERS;
            let retention_ms = if is_crowded { 0 } else { RETENTION_MS };
            self.workers.retain(|_, worker| now_ms < worker.live_until_ms + retention_ms);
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
        let (mut has_suspects, mut has_ready_records) = (false, false);
        for dispatcher in dispatchers {
            dispatcher.set_has_isolating_workers(true, now_ms);
            dispatcher.check_isolation(status, now_ms);
            dispatcher.release_overdue_suspects(now_ms);
            has_suspects |= !is_paused && dispatcher.suspect_count() > 0;
            has_ready_records |= dispatcher.is_ready();
        }
        let step = if has_suspects { self.isolate(status, has_ready_records, now_ms) } else { None };
        step.unwrap_or(match status.state {
            WorkerState::Working => WorkerInstruction::Receive,
            WorkerState::Isolating | WorkerState::Empty => WorkerInstruction::Nothing,
        })
    }

    fn register(&mut self, status: &WorkerStatus, now_ms: i64) {
        self.prune(now_ms);
        if self.workers.len() >= MAX_WORKERS && !self.workers.contains_key(&status.id) {
            return;
        }
        let worker = self.workers.entry(status.id.clone()).or_insert_with(|| RegisteredWorker {
            first_seen_ms: now_ms,
            working_since_ms: now_ms,
            ..RegisteredWorker::default()
        });
        worker.live_until_ms = now_ms + WORKER_TIMEOUT_MS;
        worker.oldest_job_ms = status.oldest_job_ms;
        if status.state != WorkerState::Working {
            // Another broker or another queue may have begun the isolation.
            worker.isolating_since_ms.get_or_insert(now_ms);
        } else if worker.isolating_since_ms.take().is_some() {
            worker.working_since_ms = now_ms;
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
    fn isolate(
        &mut self,
        status: &WorkerStatus,
        has_ready_records: bool,
        now_ms: i64,
    ) -> Option<WorkerInstruction> {
        let count = self.live(now_ms).count();
        let others =
            self.live(now_ms).filter(|(id, worker)| **id != status.id && worker.isolating_since_ms.is_some());
        let vacancies = (count / 2).max(1).saturating_sub(others.count());
        let available =
            self.live(now_ms).filter(|(_, worker)| worker.is_available(has_ready_records, now_ms));
        let is_chosen =
            available.take(vacancies).any(|(id, _)| *id == status.id) && self.can_spare(&status.id, now_ms);
        let worker = self.workers.get_mut(&status.id)?;
        match status.state {
            WorkerState::Working if is_chosen => {
                worker.isolating_since_ms = Some(now_ms);
                Some(WorkerInstruction::Drain(DRAIN_MS))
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
