//! Handles termination signals: SIGINT (Ctrl-C), SIGTERM (from `timeout`, containers and service managers)
//! and SIGHUP.
//!
//! A command that must clean up (group membership, a temporary topic, records in flight) starts listening
//! before it acquires the resource, and shuts down gracefully. All other commands keep the default signal
//! handling, which terminates them immediately.

use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::stderr_messages;

/// Signals within this window count as one, because `timeout` signals both the process and its process group.
const DEBOUNCE_WINDOW: Duration = Duration::from_millis(500);
/// Bit of SIGHUP in the masks of proc(5).
const HANGUP_BIT: u64 = 1;

/// The termination signals received since [`listen`](Self::listen) was called.
#[derive(Debug)]
pub(crate) struct TerminationSignals {
    signals: Vec<Signal>,
    last: Option<Instant>,
}

impl TerminationSignals {
    /// Installs the signal handlers. From then on, these signals no longer terminate the process.
    ///
    /// # Errors
    /// Fails if a handler cannot be installed.
    pub(crate) fn listen() -> io::Result<Self> {
        let hangup = (!is_hangup_ignored()).then(SignalKind::hangup);
        let kinds = [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup);
        Ok(Self { signals: kinds.map(signal).collect::<io::Result<_>>()?, last: None })
    }

    /// Listens only for Ctrl-C, for commands that need no cleanup and exit successfully when interrupted.
    ///
    /// # Errors
    /// Fails if the handler cannot be installed.
    pub(crate) fn listen_for_ctrl_c() -> io::Result<Self> {
        Ok(Self { signals: vec![signal(SignalKind::interrupt())?], last: None })
    }

    /// Waits for the next signal.
    ///
    /// # Cancel safety
    /// Cancel safe: a signal that arrives between two calls is received by the second.
    pub(crate) async fn next(&mut self) {
        loop {
            poll_fn(|cx| {
                let received = self.signals.iter_mut().any(|signal| signal.poll_recv(cx).is_ready());
                if received { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
            let is_new = self.last.is_none_or(|last| last.elapsed() >= DEBOUNCE_WINDOW);
            if is_new {
                self.last = Some(Instant::now());
                return;
            }
        }
    }

    /// Runs `work`, which must shut down gracefully once `stop` is cancelled. The first signal prints `note`
    /// and cancels `stop`. A second signal drops `work` and returns `None`.
    pub(crate) async fn run_interruptible<T>(
        &mut self,
        stop: &CancellationToken,
        note: &str,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut work = pin!(work);
        tokio::select! {
            biased;
            output = &mut work => return Some(output),
            () = self.next() => {}
        }
        if !note.is_empty() {
            stderr_messages::note(note);
        }
        stop.cancel();
        tokio::select! {
            biased;
            output = work => Some(output),
            () = self.next() => None,
        }
    }
}

/// Returns true if SIGHUP is ignored, as under `nohup`; installing a handler would undo that. Also returns
/// true if this cannot be determined, which leaves the signal's handling unchanged.
fn is_hangup_ignored() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    ignored
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_none_or(|mask| mask & HANGUP_BIT != 0)
}
