//! A chaos harness that is killed with SIGKILL leaves no process, mount or loop device behind. At most a
//! directory remains, which the next run removes.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;

use super::run::{Turn, missing, told};

/// Generous, so that only a hang exceeds it.
const PATIENCE: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(50);
const BROKERS: usize = 3;

/// Selects which of the two processes of a chaos run is killed.
#[derive(Clone, Copy)]
enum Who {
    /// The launcher process, which the user starts.
    Outer,
    /// The sandboxed child process, which runs the rounds.
    Inner,
}

#[test]
fn killed_in_namespaces_it_leaves_nothing() -> Result<()> {
    leaves_nothing("netns", Who::Outer)?;
    leaves_nothing("netns", Who::Inner)
}

#[test]
fn killed_behind_proxies_it_leaves_nothing() -> Result<()> {
    leaves_nothing("proxy", Who::Outer)?;
    leaves_nothing("proxy", Who::Inner)
}

fn leaves_nothing(fabric: &str, who: Who) -> Result<()> {
    if missing(fabric) {
        return Ok(());
    }
    let turn = Turn::take()?;
    // An unrelated directory next to the run directories, which the cleanup must not remove.
    let foreign = turn.dir.path().join("altair-chaos-notes");
    std::fs::create_dir(&foreign)?;
    let disks_before = loop_disks();
    // These faults keep the loop devices of the harness in use.
    let mut run = turn.start(&format!("--fabric {fabric} --rounds 1 --secs 600 --faults power-cut,pause"))?;
    let brokers = |at_least| move |found: &Found| found.brokers.len() >= at_least;
    let found = wait("the cluster to start", &turn, brokers(BROKERS))?;
    let victim = match who {
        Who::Outer => run.id(),
        Who::Inner => found.player.context("the sandboxed process is not running")?,
    };
    kill_process(pid(victim)?, Signal::KILL)?;
    run.wait()?;
    wait("all processes to exit", &turn, |found| found.brokers.is_empty() && found.player.is_none())?;
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    ensure!(!mounts.contains(&*turn.dir.path().to_string_lossy()), "{mounts}");
    wait("all loop devices to be released", &turn, |_| loop_disks() <= disks_before)?;
    let cleaned = turn.run("--clean")?;
    ensure!(cleaned.status.success(), "{}", told(&cleaned));
    // Artifacts saved with `--keep` do not count as leftovers.
    let others = std::fs::read_dir(turn.dir.path())?.flatten().filter(|entry| entry.file_name() != "kept");
    let left: Vec<_> = others.map(|entry| entry.path()).collect();
    ensure!(left == [foreign], "{left:?}");
    Ok(())
}

/// The processes that belong to this test's chaos run.
struct Found {
    brokers: Vec<String>,
    player: Option<u32>,
}

fn wait(what: &str, turn: &Turn, met: impl Fn(&Found) -> bool) -> Result<Found> {
    let until = Instant::now() + PATIENCE;
    loop {
        let found = processes(turn.dir.path())?;
        if met(&found) {
            return Ok(found);
        }
        if Instant::now() >= until {
            bail!(
                "timed out waiting for {what}: brokers {:?}, sandboxed process {:?}",
                found.brokers,
                found.player
            );
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

/// Finds the processes whose command line contains the test directory.
fn processes(dir: &Path) -> Result<Found> {
    let (dir, mut found) = (dir.to_string_lossy(), Found { brokers: Vec::new(), player: None });
    for entry in std::fs::read_dir("/proc")?.flatten() {
        // Skip entries that are not processes, and processes that have just exited.
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let Ok(line) = std::fs::read(entry.path().join("cmdline")) else { continue };
        let line = String::from_utf8_lossy(&line).replace('\0', " ");
        if line.contains(&*dir) && line.contains(" serve --config ") {
            found.brokers.push(line);
        } else if line.contains(&*dir) && line.contains("--inside") && !line.starts_with("unshare") {
            found.player = Some(pid);
        }
    }
    Ok(found)
}

/// Counts the loop devices that are backed by disk images of the harness.
fn loop_disks() -> usize {
    let devices = std::fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let image = |path: &Path| std::fs::read_to_string(path.join("loop/backing_file")).unwrap_or_default();
    devices.filter(|device| image(&device.path()).contains("altair-chaos-")).count()
}

fn pid(number: u32) -> Result<Pid> {
    Pid::from_raw(i32::try_from(number)?).context("invalid process ID")
}
