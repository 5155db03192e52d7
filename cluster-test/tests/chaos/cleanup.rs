//! A chaos harness that is killed with SIGKILL leaves no process, mount or loop device behind. At most a
//! directory remains, which the next run removes.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

use super::runner::{ChaosRunner, format_output, is_fabric_unavailable};

/// Generous, so that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const BROKERS: usize = 3;

/// Selects which of the two processes of a chaos run is killed.
#[derive(Clone, Copy)]
enum HarnessProcessToKill {
    /// The launcher process, which the user starts.
    Launcher,
    /// The sandboxed child process, which runs the rounds.
    Sandboxed,
}

#[test]
fn killed_harness_leaks_nothing_on_the_netns_fabric() -> Result<()> {
    assert_no_leaks_after_kill("netns", HarnessProcessToKill::Launcher)?;
    assert_no_leaks_after_kill("netns", HarnessProcessToKill::Sandboxed)
}

#[test]
fn killed_harness_leaks_nothing_on_the_proxy_fabric() -> Result<()> {
    assert_no_leaks_after_kill("proxy", HarnessProcessToKill::Launcher)?;
    assert_no_leaks_after_kill("proxy", HarnessProcessToKill::Sandboxed)
}

fn assert_no_leaks_after_kill(fabric: &str, target: HarnessProcessToKill) -> Result<()> {
    if is_fabric_unavailable(fabric) {
        return Ok(());
    }
    let runner = ChaosRunner::acquire()?;
    // An unrelated directory next to the run directories, which the cleanup must not remove.
    let unrelated_dir = runner.dir.path().join("altair-chaos-notes");
    std::fs::create_dir(&unrelated_dir)?;
    let loop_devices_before = count_loop_devices();
    // These faults keep the loop devices of the harness in use.
    let mut run =
        runner.spawn(&format!("--fabric {fabric} --rounds 1 --secs 600 --faults power-cut,pause"))?;
    let has_brokers = |at_least| move |running: &ChaosRunPids| running.brokers.len() >= at_least;
    let running = wait_until("the cluster to start", &runner, has_brokers(BROKERS))?;
    let victim = match target {
        HarnessProcessToKill::Launcher => run.id(),
        HarnessProcessToKill::Sandboxed => {
            running.sandboxed_pid.context("the sandboxed process is not running")?
        }
    };
    kill_process(to_pid(victim)?, Signal::KILL)?;
    run.wait()?;
    wait_until("all processes to exit", &runner, |running| {
        running.brokers.is_empty() && running.sandboxed_pid.is_none()
    })?;
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    ensure!(!mounts.contains(&*runner.dir.path().to_string_lossy()), "{mounts}");
    wait_until("all loop devices to be released", &runner, |_| count_loop_devices() <= loop_devices_before)?;
    let cleaned = runner.run("--clean")?;
    ensure!(cleaned.status.success(), "{}", format_output(&cleaned));
    // Artifacts saved with `--keep` do not count as leftovers.
    let others = std::fs::read_dir(runner.dir.path())?.flatten().filter(|entry| entry.file_name() != "kept");
    let leftovers: Vec<_> = others.map(|entry| entry.path()).collect();
    ensure!(leftovers == [unrelated_dir], "{leftovers:?}");
    Ok(())
}

/// The processes that belong to this test's chaos run.
struct ChaosRunPids {
    brokers: Vec<String>,
    sandboxed_pid: Option<u32>,
}

fn wait_until(
    description: &str,
    runner: &ChaosRunner,
    condition: impl Fn(&ChaosRunPids) -> bool,
) -> Result<ChaosRunPids> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let running = find_processes(runner.dir.path())?;
        if condition(&running) {
            return Ok(running);
        }
        if Instant::now() >= deadline {
            bail!(
                "timed out waiting for {description}: brokers {:?}, sandboxed process {:?}",
                running.brokers,
                running.sandboxed_pid
            );
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Finds the processes whose command line contains the test directory.
fn find_processes(dir: &Path) -> Result<ChaosRunPids> {
    let (dir, mut running) =
        (dir.to_string_lossy(), ChaosRunPids { brokers: Vec::new(), sandboxed_pid: None });
    for entry in std::fs::read_dir("/proc")?.flatten() {
        // Skip entries that are not processes, and processes that have just exited.
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let Ok(cmdline) = std::fs::read(entry.path().join("cmdline")) else { continue };
        let cmdline = String::from_utf8_lossy(&cmdline).replace('\0', " ");
        if cmdline.contains(&*dir) && cmdline.contains(" serve --config ") {
            running.brokers.push(cmdline);
        } else if cmdline.contains(&*dir) && cmdline.contains("--inside") && !cmdline.starts_with("unshare") {
            running.sandboxed_pid = Some(pid);
        }
    }
    Ok(running)
}

/// Counts the loop devices that are backed by disk images of the harness.
fn count_loop_devices() -> usize {
    let devices = std::fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let backing_file =
        |path: &Path| std::fs::read_to_string(path.join("loop/backing_file")).unwrap_or_default();
    devices.filter(|device| backing_file(&device.path()).contains("altair-chaos-")).count()
}

fn to_pid(number: u32) -> Result<Pid> {
    Pid::from_raw(i32::try_from(number)?).context("invalid process ID")
}
