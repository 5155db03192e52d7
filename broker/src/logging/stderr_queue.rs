//! Writes to standard error from one thread, so that a reader that stops reading blocks no other thread.

use std::collections::VecDeque;
use std::io::{self, Write as _};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use disk::locked;

/// Events that do not fit are dropped. This holds the burst of a failover of tens of thousands of partitions.
const MAX_QUEUED_BYTES: usize = 8 << 20;
/// Backoff before a failed write is repeated.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// The longest time for which an exit or a panic waits for the reader.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The events that have not been written yet.
#[derive(Default)]
pub(super) struct StderrQueue {
    state: Mutex<QueueState>,
    changed: Condvar,
}

#[derive(Default)]
struct QueueState {
    events: VecDeque<Box<str>>,
    /// Includes the event that is being written.
    bytes: usize,
    /// The events that were dropped since that was last logged.
    dropped: u64,
    /// The error of the latest write.
    error: Option<String>,
    /// An event was waiting at the latest check, and none has been written since.
    is_stalled: bool,
    is_closed: bool,
}

impl StderrQueue {
    pub(super) fn push(&self, event: &str) {
        let mut state = locked(&self.state);
        if state.is_closed || state.bytes + event.len() > MAX_QUEUED_BYTES {
            state.dropped += 1;
        } else {
            self.append(&mut state, event);
        }
    }

    /// Adds an event, even to a full queue, and drops all later ones.
    pub(super) fn close_with(&self, event: &str) {
        let mut state = locked(&self.state);
        state.is_closed = true;
        self.append(&mut state, event);
    }

    fn append(&self, state: &mut QueueState, event: &str) {
        state.bytes += event.len();
        state.events.push_back(event.into());
        self.changed.notify_all();
    }

    /// Waits until all events are written, a write fails or [`FLUSH_TIMEOUT`] has passed.
    pub(super) fn flush(&self) {
        let is_pending = |state: &mut QueueState| state.bytes > 0 && state.error.is_none();
        drop(self.changed.wait_timeout_while(locked(&self.state), FLUSH_TIMEOUT, is_pending));
    }

    /// Fails if the log has made no progress since the previous call, or is dropping events. Otherwise returns the
    /// number of dropped events that no call has returned yet.
    pub(super) fn check(&self) -> Result<u64, String> {
        let state = &mut *locked(&self.state);
        let was_stalled = std::mem::replace(&mut state.is_stalled, state.bytes > 0);
        match &state.error {
            Some(error) => Err(error.clone()),
            None if was_stalled || state.dropped > 0 && state.bytes > MAX_QUEUED_BYTES / 2 => {
                Err(format!("standard error is blocked, and {} events were dropped", state.dropped))
            }
            None => Ok(std::mem::take(&mut state.dropped)),
        }
    }

    /// Writes the events. Never returns.
    pub(super) fn run_writer(&self) {
        loop {
            let state = self.changed.wait_while(locked(&self.state), |state| state.events.is_empty());
            let event = state.unwrap_or_else(PoisonError::into_inner).events.pop_front().unwrap_or_default();
            while let Err(error) = io::stderr().write_all(event.as_bytes()) {
                locked(&self.state).error = Some(error.to_string());
                self.changed.notify_all();
                std::thread::sleep(RETRY_BACKOFF);
            }
            let mut state = locked(&self.state);
            state.bytes -= event.len();
            (state.error, state.is_stalled) = (None, false);
            self.changed.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_counts_its_dropped_events_but_takes_the_last_line() {
        let (queue, event) = (StderrQueue::default(), "x".repeat(MAX_QUEUED_BYTES / 4));
        (0..7).for_each(|_| queue.push(&event));
        assert_eq!(queue.check(), Err("standard error is blocked, and 3 events were dropped".to_owned()));
        queue.close_with("last");
        assert_eq!(locked(&queue.state).bytes, MAX_QUEUED_BYTES + 4);
    }
}
