//! Spawns, signals and reaps one broker process. Signals are sent through a pidfd, so they can never reach
//! another process that has reused the PID.

use std::fmt;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::sync::watch;

/// The state of a broker process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProcessState {
    /// Not started, or stopped on purpose.
    Stopped,
    /// The process is running.
    Running {
        /// The process ID.
        pid: u32,
    },
    /// The process exited or was terminated by a signal.
    Exited {
        /// Human-readable exit status, for example "signal: 9 (SIGKILL)".
        status_text: String,
        /// The exit code, or `None` if a signal terminated the process.
        code: Option<i32>,
    },
}

impl fmt::Display for ProcessState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stopped => f.write_str("stopped"),
            Self::Running { pid } => write!(f, "running (pid {pid})"),
            Self::Exited { status_text, .. } => write!(f, "exited ({status_text})"),
        }
    }
}

/// A spawned broker process. Dropping it kills the process.
#[derive(Debug)]
pub(super) struct BrokerProcess {
    pid: u32,
    pidfd: Arc<OwnedFd>,
    exit_status: watch::Receiver<Option<ExitStatus>>,
}

impl BrokerProcess {
    /// Spawns `command` with its standard output and standard error appended to the file at `log`.
    ///
    /// # Errors
    /// Returns the I/O error if the log cannot be opened or the process cannot be spawned.
    #[expect(
        clippy::disallowed_types,
        reason = "redirecting a child's output requires an OS file descriptor"
    )]
    pub(super) fn spawn(command: &mut Command, log: &Path) -> std::io::Result<Self> {
        let out = std::fs::File::options().create(true).append(true).open(log)?;
        let err = out.try_clone()?;
        let mut child = command.stdin(Stdio::null()).stdout(out).stderr(err).spawn()?;
        let pid = child.id();
        let child_pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let child_pid = child_pid.ok_or_else(|| std::io::Error::other("child process has an invalid PID"))?;
        let pidfd = Arc::new(pidfd_open(child_pid, PidfdFlags::empty())?);
        let (sender, exit_status) = watch::channel(None);
        // `wait` blocks for the lifetime of the child, so it runs on a dedicated thread instead of the
        // runtime's blocking pool.
        std::thread::Builder::new().name(format!("reap-{pid}")).spawn(move || {
            let status = child.wait();
            if let Ok(status) = status {
                sender.send_replace(Some(status));
            }
        })?;
        Ok(Self { pid, pidfd, exit_status })
    }

    /// Sends a signal. Does nothing if the process has already exited.
    pub(super) fn signal(&self, signal: Signal) {
        if self.exit_status.borrow().is_none() {
            // This can only fail if the process has just exited, which the caller will observe anyway.
            let _ = pidfd_send_signal(&self.pidfd, signal);
        }
    }

    /// Sends SIGTERM once, because a second signal would end the graceful shutdown. Kills the process if it has not
    /// exited within `grace`. Returns true if it stopped gracefully.
    pub(super) async fn stop(self, grace: Duration) -> bool {
        self.signal(Signal::TERM);
        let graceful = self.wait_for_exit(grace).await;
        if !graceful {
            self.signal(Signal::KILL);
            self.wait_for_exit(grace).await;
        }
        graceful
    }

    /// Waits for the process to exit. Returns false if it is still running after `timeout`.
    pub(super) async fn wait_for_exit(&self, timeout: Duration) -> bool {
        let mut exit_status = self.exit_status.clone();
        let wait = exit_status.wait_for(Option::is_some);
        matches!(tokio::time::timeout(timeout, wait).await, Ok(Ok(_)))
    }

    /// Returns the current state of the process.
    pub(super) fn state(&self) -> ProcessState {
        match *self.exit_status.borrow() {
            None => ProcessState::Running { pid: self.pid },
            Some(status) => ProcessState::Exited { status_text: status.to_string(), code: status.code() },
        }
    }
}

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

    fn spawn_sleep(dir: &Path) -> BrokerProcess {
        BrokerProcess::spawn(Command::new("sleep").arg("600"), &dir.join("log")).unwrap()
    }

    #[tokio::test]
    async fn killed_process_is_reaped_and_reports_its_signal() {
        let dir = tempfile::tempdir().unwrap();
        let process = spawn_sleep(dir.path());
        assert!(matches!(process.state(), ProcessState::Running { .. }));
        process.signal(Signal::KILL);
        assert!(process.wait_for_exit(EXIT_TIMEOUT).await);
        let ProcessState::Exited { status_text, code } = process.state() else {
            panic!("process has not exited")
        };
        assert!(status_text.contains('9'), "{status_text}");
        assert_eq!(code, None);
    }

    #[tokio::test]
    async fn output_is_appended_to_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        for word in ["one", "two"] {
            let process = BrokerProcess::spawn(Command::new("echo").arg(word), &log).unwrap();
            assert!(process.wait_for_exit(EXIT_TIMEOUT).await);
        }
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "one\ntwo\n");
    }

    #[tokio::test]
    async fn wait_for_exit_times_out_while_process_runs() {
        let dir = tempfile::tempdir().unwrap();
        let process = spawn_sleep(dir.path());
        assert!(!process.wait_for_exit(Duration::from_millis(30)).await);
    }
}
