//! Simulates power cuts. Each broker stores its data in an ext4 image on a loop device.
//!
//! A power cut has three steps, each of which is applied to all affected disks. First, the brokers are frozen
//! so that they cannot acknowledge anything, because an acknowledgement after the cut would be a false
//! positive. Next, each filesystem is shut down without flushing its journal (`EXT4_IOC_SHUTDOWN` with
//! `NOLOGFLUSH`): unsynced data is lost and any sync in progress fails. Finally, the brokers are killed and
//! the images are remounted, which replays the journal.
//!
//! The images are kept in memory. On a real disk, a power cut would take a minute instead of half a second
//! without testing anything more.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::time::Instant;

use super::system_command;

/// Maximum time for the kernel to release a filesystem after its last user was killed.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum time for the threads of a process to stop after SIGSTOP, apart from those that are blocked in a
/// sync.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Script that shuts down the filesystems at the given paths, using `EXT4_IOC_SHUTDOWN` with
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`. It is written in Python because calling `ioctl` from Rust requires
/// `unsafe`, which this workspace forbids.
const SHUTDOWN_SCRIPT: &str = "import fcntl, os, struct, sys\n\
    fds = [os.open(path, os.O_RDONLY) for path in sys.argv[1:]]\n\
    for fd in fds: fcntl.ioctl(fd, 0x8004587D, struct.pack('I', 2))\n";
/// The required executables and the packages that provide them.
const REQUIRED_TOOLS: &[(&str, &str)] =
    &[("python3", "python3"), ("mkfs.ext4", "e2fsprogs"), ("mount", "mount"), ("losetup", "mount")];

/// The mounted disk image of one broker. Dropping it thaws, unmounts and deletes the image.
#[derive(Debug)]
pub(super) struct LoopMountedDisk {
    mount_point: PathBuf,
    image: PathBuf,
    is_frozen: bool,
}

impl LoopMountedDisk {
    /// Creates a filesystem of size `bytes` in the file `image`, which should be in memory, and mounts it at
    /// the empty directory `mount_point`.
    pub(super) fn create(mount_point: &Path, image: PathBuf, bytes: u64) -> Result<Self> {
        system_command::check_installed(REQUIRED_TOOLS).map_err(anyhow::Error::msg)?;
        std::fs::create_dir_all(mount_point)
            .with_context(|| format!("failed to create {}", mount_point.display()))?;
        let disk = Self { mount_point: mount_point.to_owned(), image, is_frozen: false };
        let size = format!("{}k", bytes >> 10);
        system_command::run("mkfs.ext4", &["-q", "-F", "-m", "0", &path_to_string(&disk.image), &size], "")
            .context("failed to create the filesystem of a disk image")?;
        disk.mount()?;
        // Brokers inspect every entry of their data directory, so remove the one that the filesystem created.
        std::fs::remove_dir(mount_point.join("lost+found"))
            .context("failed to remove lost+found from the new disk image")?;
        Ok(disk)
    }

    /// Mounts the image on a new loop device. A namespace that was created in the meantime still holds the
    /// old device with the shut-down filesystem, and `-o loop` would reuse that device.
    fn mount(&self) -> Result<()> {
        let device = system_command::run("losetup", &["--find", "--show", &path_to_string(&self.image)], "")?;
        let device = device.trim();
        let mounted =
            system_command::run("mount", &["-o", "noatime", device, &path_to_string(&self.mount_point)], "");
        // Detaching is deferred while the device is mounted, so the device is removed together with the
        // mount.
        system_command::run("losetup", &["-d", device], "")?;
        mounted.context("failed to mount the disk image")?;
        Ok(())
    }

    /// Freezes or thaws the filesystem. While it is frozen, every modification blocks.
    pub(super) fn set_frozen(&mut self, is_frozen: bool) -> Result<()> {
        if self.is_frozen != is_frozen {
            let option = if is_frozen { "--freeze" } else { "--unfreeze" };
            system_command::run("fsfreeze", &[option, &path_to_string(&self.mount_point)], "")?;
            self.is_frozen = is_frozen;
        }
        Ok(())
    }

    /// Unmounts the disk as soon as no process uses it, and mounts it again.
    pub(super) async fn remount(&self) -> Result<()> {
        let deadline = Instant::now() + UNMOUNT_TIMEOUT;
        loop {
            match system_command::run("umount", &[&path_to_string(&self.mount_point)], "") {
                Ok(_) => return self.mount(),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => tokio::time::sleep(POLL_INTERVAL * 5).await,
            }
        }
    }
}

impl Drop for LoopMountedDisk {
    fn drop(&mut self) {
        let _ = self.set_frozen(false);
        // Unmount lazily, because a process that is being killed may still have a file open. The loop device
        // is removed when the last file is closed.
        let _ = system_command::run("umount", &["-l", &path_to_string(&self.mount_point)], "");
        let _ = std::fs::remove_file(&self.image);
    }
}

/// Shuts down the filesystems of these disks simultaneously, discarding unsynced data. The processes that
/// write to them must be frozen first, so that they cannot acknowledge anything: see [`wait_until_frozen`].
pub(super) fn shut_down_filesystems(disks: &[&LoopMountedDisk]) -> Result<()> {
    let paths: Vec<String> = disks.iter().map(|disk| path_to_string(&disk.mount_point)).collect();
    let mut args = vec!["-c", SHUTDOWN_SCRIPT];
    args.extend(paths.iter().map(String::as_str));
    system_command::run("python3", &args, "failed to shut down the filesystems")
        .context("shutting the filesystems down")?;
    Ok(())
}

/// Waits until a process that received SIGSTOP no longer runs: each of its threads is either stopped, or
/// blocked on disk I/O and will stop before it returns to user space.
pub(super) async fn wait_until_frozen(pid: u32) -> Result<()> {
    let deadline = Instant::now() + FREEZE_TIMEOUT;
    loop {
        let Some(running) = find_running_thread(pid) else { return Ok(()) };
        ensure!(Instant::now() < deadline, "thread {running} of process {pid} did not stop in time");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the ID of a thread of the process that is neither stopped nor blocked on disk I/O.
fn find_running_thread(pid: u32) -> Option<String> {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).ok()?;
    tasks.flatten().find_map(|task| {
        let stat = std::fs::read_to_string(task.path().join("stat")).ok()?;
        // The state follows the thread name, which is in parentheses and may contain any character.
        let state = stat.rsplit_once(") ")?.1.chars().next()?;
        (!matches!(state, 'T' | 't' | 'D' | 'Z' | 'X'))
            .then(|| task.file_name().to_string_lossy().into_owned())
    })
}

fn path_to_string(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[tokio::test]
    #[expect(clippy::disallowed_types, reason = "the test exercises the real filesystem")]
    async fn power_cut_keeps_synced_data_and_loses_unsynced_data() {
        let (dir, memory) = (tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap());
        let disk = match LoopMountedDisk::create(dir.path(), memory.path().join("image"), 64 << 20) {
            Ok(disk) => disk,
            // Mounting is not permitted on this machine.
            Err(error) => return test_support::skip(format!("{error:#}")),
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
        shut_down_filesystems(&[&disk]).unwrap();
        assert!(
            std::fs::File::create(dir.path().join("late")).is_err(),
            "a disk that was shut down must reject writes"
        );
        disk.remount().await.unwrap();
        assert_eq!(std::fs::read(dir.path().join("kept")).unwrap(), b"kept");
        assert!(!dir.path().join("lost").exists());
        // The disk accepts writes again.
        write("after", true);
    }

    #[tokio::test]
    async fn process_is_frozen_after_sigstop() {
        let mut child = std::process::Command::new("sh").args(["-c", "while :; do :; done"]).spawn().unwrap();
        // The process may initially be blocked on disk I/O while its executable is loaded.
        let started_at = Instant::now();
        while find_running_thread(child.id()).is_none() {
            assert!(
                started_at.elapsed() < Duration::from_secs(30),
                "the child process never started running"
            );
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let pid = rustix::process::Pid::from_child(&child);
        rustix::process::kill_process(pid, rustix::process::Signal::STOP).unwrap();
        wait_until_frozen(child.id()).await.unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
