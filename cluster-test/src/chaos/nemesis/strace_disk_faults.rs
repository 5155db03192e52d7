//! Makes the disk syncs of a running broker fail or slow down, or its reads fail, using the fault injection of
//! `strace`. A preloaded library would miss the reads that bypass the C library.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

/// Maximum time for `strace` to attach to every thread.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for `strace` to detach from every thread.
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The system calls that sync data to disk.
const SYNC_SYSCALLS: &str = "fdatasync,fsync,sync_file_range";
/// The system calls that read data files. Sockets use others.
const READ_SYSCALLS: &str = "pread64,preadv,preadv2";

/// The fault that is injected into system calls while a broker is traced.
#[derive(Debug, Clone, Copy)]
pub(super) enum DiskFault {
    /// Syncs fail with EIO.
    FailSyncs,
    /// Syncs are delayed by this many milliseconds.
    DelaySyncs(u32),
    /// Reads fail with EIO.
    FailReads,
}

/// A running `strace` process. Dropping it kills the process.
#[derive(Debug)]
pub(super) struct StraceProcess {
    child: Child,
    /// The output of `strace`, with one line per system call.
    trace_file: tempfile::NamedTempFile,
}

impl StraceProcess {
    /// Attaches to all threads of process `pid` and waits until each is traced.
    pub(super) async fn attach(pid: u32, fault: DiskFault) -> Result<Self> {
        let (syscalls, effect) = match fault {
            DiskFault::FailSyncs => (SYNC_SYSCALLS, "error=EIO".to_owned()),
            DiskFault::FailReads => (READ_SYSCALLS, "error=EIO".to_owned()),
            DiskFault::DelaySyncs(ms) => (SYNC_SYSCALLS, format!("delay_enter={}", u64::from(ms) * 1_000)),
        };
        let trace_file =
            tempfile::NamedTempFile::new().context("failed to create the output file for strace")?;
        let child = Command::new("strace")
            .args([
                "-f",
                "-qq",
                "-o",
                &trace_file.path().to_string_lossy(),
                "-e",
                &format!("trace={syscalls}"),
            ])
            .args(["-e", &format!("inject={syscalls}:{effect}"), "-p", &pid.to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("failed to start strace")?;
        let mut tracer = Self { child, trace_file };
        let deadline = Instant::now() + ATTACH_TIMEOUT;
        while !is_fully_traced(pid)? {
            if let Some(status) = tracer.child.try_wait()? {
                bail!("strace exited before it attached: {status}");
            }
            ensure!(Instant::now() < deadline, "strace did not attach to process {pid} in time");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(tracer)
    }

    /// Returns whether `strace` has injected a fault into at least one system call.
    pub(super) fn has_injected(&self) -> bool {
        // An unreadable file is treated as empty.
        std::fs::read_to_string(self.trace_file.path()).is_ok_and(|trace| trace.contains("(INJECTED)"))
    }

    /// Detaches from the broker.
    pub(super) async fn detach(mut self) -> Result<()> {
        // On SIGTERM, `strace` detaches cleanly from each thread. With SIGKILL, a system call that it has
        // modified would fail.
        let pid = Pid::from_child(&self.child);
        // `strace` may already have exited together with the broker.
        let _ = kill_process(pid, Signal::TERM);
        let deadline = Instant::now() + DETACH_TIMEOUT;
        while self.child.try_wait()?.is_none() {
            ensure!(Instant::now() < deadline, "strace did not detach in time");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

impl Drop for StraceProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns whether every thread of a process is being traced.
fn is_fully_traced(pid: u32) -> Result<bool> {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task"))
        .with_context(|| format!("process {pid} has exited"))?;
    Ok(tasks.flatten().all(|task| has_tracer(&task.path())))
}

fn has_tracer(task: &Path) -> bool {
    // Ignore a thread that has just exited.
    let Ok(status) = std::fs::read_to_string(task.join("status")) else { return true };
    let tracer = status.lines().find_map(|line| line.strip_prefix("TracerPid:"));
    tracer.is_some_and(|pid| pid.trim() != "0")
}
