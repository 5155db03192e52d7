//! Disks whose power can be cut: an ext4 image on a loop device for each broker.
//!
//! A power cut has three steps, each for all disks concerned. First the brokers are frozen, so that they
//! cannot acknowledge anything: an acknowledgement after the cut would be a false alarm. Then each filesystem
//! is shut down without a flush of its journal (`EXT4_IOC_SHUTDOWN` with `NOLOGFLUSH`): anything not synced
//! is gone, and a sync in progress fails. Then the brokers are killed and the images are mounted again, which
//! replays the journal.
//!
//! The images are in memory: on a real disk a power cut would take a minute instead of half a second, and
//! test nothing more.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::Instant;

use super::tool;

/// Time for the kernel to release a filesystem whose last process was killed.
const RELEASE: Duration = Duration::from_secs(20);
/// Time for the threads of a stopped process to stop, except those in the middle of a sync.
const FREEZE: Duration = Duration::from_secs(5);
/// Pause between two checks of a condition.
const LOOK_EVERY: Duration = Duration::from_millis(2);
/// Shuts down the filesystems at the given paths: `EXT4_IOC_SHUTDOWN` with `EXT4_GOING_FLAGS_NOLOGFLUSH`. In
/// Python, because calling `ioctl` is unsafe in Rust, which this workspace forbids.
const SHUTDOWN: &str = "import fcntl, os, struct, sys\n\
    fds = [os.open(path, os.O_RDONLY) for path in sys.argv[1:]]\n\
    for fd in fds: fcntl.ioctl(fd, 0x8004587D, struct.pack('I', 2))\n";
/// Required programs, and their packages.
const NEEDED: &[(&str, &str)] =
    &[("python3", "python3"), ("mkfs.ext4", "e2fsprogs"), ("mount", "mount"), ("losetup", "mount")];

/// One broker's disk. Dropping it unmounts and removes it.
#[derive(Debug)]
pub(super) struct ImageDisk {
    at: PathBuf,
    image: PathBuf,
}

impl ImageDisk {
    /// Creates a disk of `bytes` in the file `image`, which should be in memory, and mounts it at `at`, an empty folder.
    pub(super) fn make(at: &Path, image: PathBuf, bytes: u64) -> Result<Self> {
        tool::needs(NEEDED).map_err(anyhow::Error::msg)?;
        std::fs::create_dir_all(at).with_context(|| format!("failed to create {}", at.display()))?;
        let disk = Self { at: at.to_owned(), image };
        let size = format!("{}k", bytes >> 10);
        tool::run("mkfs.ext4", &["-q", "-F", "-m", "0", &text(&disk.image), &size], "")
            .context("failed to create the filesystem of a disk image")?;
        disk.mount()?;
        // Brokers inspect everything in their directory, and this folder belongs to the filesystem.
        std::fs::remove_dir(at.join("lost+found"))
            .context("failed to remove lost+found from the new disk image")?;
        Ok(disk)
    }

    /// Mounts the image on a device of its own. A namespace that was made meanwhile still has the old one, with the filesystem that
    /// was shut down, and `-o loop` would take that again.
    fn mount(&self) -> Result<()> {
        let device = tool::run("losetup", &["--find", "--show", &text(&self.image)], "")?;
        let device = device.trim();
        let mounted = tool::run("mount", &["-o", "noatime", device, &text(&self.at)], "");
        // Once it is mounted, the device goes when the mount does.
        tool::run("losetup", &["-d", device], "")?;
        mounted.context("failed to mount the disk image")?;
        Ok(())
    }

    /// Unmounts the disk as soon as nobody uses it any more, and mounts it again.
    pub(super) async fn come_back(&self) -> Result<()> {
        let until = Instant::now() + RELEASE;
        loop {
            match tool::run("umount", &[&text(&self.at)], "") {
                Ok(_) => return self.mount(),
                Err(error) if Instant::now() >= until => return Err(error),
                Err(_) => tokio::time::sleep(LOOK_EVERY * 5).await,
            }
        }
    }
}

impl Drop for ImageDisk {
    fn drop(&mut self) {
        // Lazily, because a process that is being killed may still have a file open. The loop device is
        // removed with the last one.
        let _ = tool::run("umount", &["-l", &text(&self.at)], "");
        let _ = std::fs::remove_file(&self.image);
    }
}

/// Cuts the power of all these disks at the same moment. The processes that write to them must be frozen
/// first, so that they cannot acknowledge anything: see [`frozen`].
pub(super) fn shut_down(disks: &[&ImageDisk]) -> Result<()> {
    let paths: Vec<String> = disks.iter().map(|disk| text(&disk.at)).collect();
    let mut args = vec!["-c", SHUTDOWN];
    args.extend(paths.iter().map(String::as_str));
    tool::run("python3", &args, "failed to shut down the filesystems")
        .context("shutting the filesystems down")?;
    Ok(())
}

/// Waits until a process that got SIGSTOP does not run any more: each of its threads is stopped, or waits for
/// the disk and will stop before it returns to its program.
pub(super) async fn frozen(pid: u32) -> Result<()> {
    let until = Instant::now() + FREEZE;
    loop {
        let Some(running) = running_thread(pid) else { return Ok(()) };
        ensure!(Instant::now() < until, "thread {running} of process {pid} did not stop in time");
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// A thread of a process that neither is stopped nor waits for the disk.
fn running_thread(pid: u32) -> Option<String> {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).ok()?;
    tasks.flatten().find_map(|task| {
        let stat = std::fs::read_to_string(task.path().join("stat")).ok()?;
        // The name before the state is in parentheses and may contain anything.
        let state = stat.rsplit_once(") ")?.1.chars().next()?;
        (!matches!(state, 'T' | 't' | 'D' | 'Z' | 'X'))
            .then(|| task.file_name().to_string_lossy().into_owned())
    })
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[tokio::test]
    #[expect(clippy::disallowed_types, reason = "the test exercises the real filesystem")]
    async fn what_was_synced_survives_a_cut_and_what_was_not_is_gone() {
        let (dir, memory) = (tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap());
        let disk = match ImageDisk::make(dir.path(), memory.path().join("image"), 64 << 20) {
            Ok(disk) => disk,
            // This machine does not allow mounts.
            Err(error) => return eprintln!("skipped: {error:#}"),
        };
        let write = |name: &str, sync: bool| {
            let mut file = std::fs::File::create(dir.path().join(name)).unwrap();
            file.write_all(name.as_bytes()).unwrap();
            if sync {
                file.sync_all().unwrap();
                std::fs::File::open(dir.path()).unwrap().sync_all().unwrap();
            }
        };
        write("kept", true);
        write("lost", false);
        shut_down(&[&disk]).unwrap();
        assert!(
            std::fs::File::create(dir.path().join("late")).is_err(),
            "a disk that was shut down must reject writes"
        );
        disk.come_back().await.unwrap();
        assert_eq!(std::fs::read(dir.path().join("kept")).unwrap(), b"kept");
        assert!(!dir.path().join("lost").exists());
        // The disk works again.
        write("after", true);
    }

    #[tokio::test]
    async fn a_process_counts_as_frozen_once_it_got_its_stop() {
        let mut child = std::process::Command::new("sh").args(["-c", "while :; do :; done"]).spawn().unwrap();
        // At first it may wait for the disk, to load its program.
        let begun = Instant::now();
        while running_thread(child.id()).is_none() {
            assert!(begun.elapsed() < Duration::from_secs(30), "the child process never started running");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let pid = rustix::process::Pid::from_child(&child);
        rustix::process::kill_process(pid, rustix::process::Signal::STOP).unwrap();
        frozen(child.id()).await.unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
