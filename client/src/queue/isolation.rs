//! The worker's side of crash isolation: at the broker's request, it stops receiving until it holds no record, and
//! then asks for a crash suspect.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use wire::worker_status::is_id_char;

use crate::shared_client_state::ClientCore;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
const MAX_HOST_LEN: usize = 64;

pub(super) static PROCESS_WORKERS: WorkerCounter = WorkerCounter::new();

/// Detects workers that share a process, because neither can then run a job alone.
pub(super) struct WorkerCounter {
    running: AtomicUsize,
    has_warned: AtomicBool,
}

impl WorkerCounter {
    const fn new() -> Self {
        Self { running: AtomicUsize::new(0), has_warned: AtomicBool::new(false) }
    }

    /// Counts a worker, and returns true if the warning is due.
    pub(super) fn add(&self) -> bool {
        self.running.fetch_add(1, Ordering::Relaxed) > 0 && !self.has_warned.swap(true, Ordering::Relaxed)
    }

    pub(super) fn remove(&self) {
        self.running.fetch_sub(1, Ordering::Relaxed);
    }
}

pub(super) struct Isolation {
    /// The index of the queue that has the suspects.
    pub(super) queue: usize,
    /// When the worker resumes receiving, or `None` while it asks for a suspect.
    pub(super) deadline: Option<Instant>,
    next_report: Instant,
}

impl Isolation {
    pub(super) fn new(queue: usize, duration: Duration, now: Instant) -> Self {
        Self { queue, deadline: Some(now + duration), next_report: now }
    }

    /// Returns true once per interval, when the worker must tell all its queues that it is isolating.
    pub(super) fn take_due_report(&mut self, now: Instant) -> bool {
        let is_due = now >= self.next_report;
        if is_due {
            self.next_report = now + REPORT_INTERVAL;
        }
        is_due
    }
}

/// Returns an ID by which an operator can find the worker's process. With a seed, the ID is reproducible instead.
pub(super) fn new_worker_id(core: &ClientCore) -> Arc<str> {
    let suffix = core.random.next() >> 32;
    if core.config.random_seed.is_some() {
        return format!("{suffix:08x}").into();
    }
    let host = std::env::var("HOSTNAME").unwrap_or_else(|_| core.config.client_id.clone());
    let host: String = host.chars().filter(|character| is_id_char(*character)).take(MAX_HOST_LEN).collect();
    format!("{host}-{}-{suffix:08x}", std::process::id()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_concurrent_workers_cause_a_warning_and_only_one() {
        let counter = WorkerCounter::new();
        assert!(!counter.add());
        counter.remove();
        assert_eq!([counter.add(), counter.add(), counter.add()], [false, true, false]);
    }
}
