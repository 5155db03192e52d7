//! Checks the data directory: its ownership, file system, free space and fsync latency.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use broker::config::BrokerConfig;
use disk::{Disk, DiskError, FreeSpaceReserve, OpenOptions};
use raft_store::{NodeIdentity, data_dir_layout};
use rustix::fs::{Access, access};
use tokio::time::Instant;

use super::finding::{Finding, NamedFinding, format_bytes, ok, problem, warning};
use super::running_broker::DataDirLockHolder;

const DIRECTORY_CHECK: &str = "data directory";
/// Warn when free space falls below this percentage of the disk.
const LOW_SPACE_PERCENT: u64 = 15;
/// The fsync benchmark ends after this many writes or after `BENCHMARK_DURATION`, whichever comes first. It
/// barely affects a running broker, which syncs just as often itself.
const BENCHMARK_WRITES: usize = 200;
const BENCHMARK_DURATION: Duration = Duration::from_secs(1);
/// Size of one benchmark write, which matches a vote or a small record batch in the write-ahead log.
const WRITE_BYTES: usize = 4096;
/// The benchmark is skipped if less space than this is free. It needs only a small fraction of it.
const BENCHMARK_MIN_FREE_BYTES: u64 = 64 << 20;
/// Highest acceptable median fsync latency. An SSD takes 0.1 to 2 ms, and a spinning disk about 10 ms.
const MAX_MEDIAN_LATENCY: Duration = Duration::from_millis(8);
/// Highest acceptable 99th percentile fsync latency.
const MAX_P99_LATENCY: Duration = Duration::from_millis(100);
/// No device can persist a write faster than this, so a lower latency suggests that fsync is ignored.
const MIN_PLAUSIBLE_LATENCY: Duration = Duration::from_micros(5);

pub(super) fn check(
    config: &BrokerConfig,
    disk: &dyn Disk,
    running: Option<&DataDirLockHolder>,
) -> Vec<NamedFinding> {
    let root = &config.storage.data_dir;
    let Some(dir) = nearest_existing_dir(root) else {
        let message = format!("{} cannot be found", root.display());
        return vec![(
            DIRECTORY_CHECK,
            problem(message, "set storage.data_dir to a directory on this machine"),
        )];
    };
    let mut findings = vec![(DIRECTORY_CHECK, check_directory(config, disk, &dir, running))];
    let quarantine = data_dir_layout::quarantine_dir(root);
    if is_writable(&dir) && disk.list(&quarantine).is_ok_and(|files| !files.is_empty()) {
        let message =
            format!("crash recovery has moved corrupt or outdated files to {}", quarantine.display());
        let advice =
            "the broker does not need these files; delete them once you are sure that no data is missing";
        findings.push((DIRECTORY_CHECK, warning(message, advice)));
    }
    findings.push(("file system", check_file_system(disk, &dir)));
    findings.push(("disk room", check_free_space(config, disk, &dir)));
    if is_writable(&dir) {
        findings.push(("disk speed", check_sync_latency(disk, &dir)));
    }
    findings
}

/// Returns the data directory, or its closest existing ancestor if it does not exist yet.
fn nearest_existing_dir(root: &Path) -> Option<PathBuf> {
    let root = std::path::absolute(root).ok()?;
    root.ancestors().find(|ancestor| ancestor.is_dir()).map(Path::to_path_buf)
}

fn is_writable(dir: &Path) -> bool {
    access(dir, Access::WRITE_OK | Access::EXEC_OK).is_ok()
}

fn check_directory(
    config: &BrokerConfig,
    disk: &dyn Disk,
    dir: &Path,
    running: Option<&DataDirLockHolder>,
) -> Finding {
    let (root, id) = (&config.storage.data_dir, config.node.id);
    let path = root.display();
    if !is_writable(dir) {
        let message = format!("{} is not writable by this user", dir.display());
        let advice = format!("make the broker's user the owner of the directory: chown -R altair: {path}");
        return problem(message, advice);
    }
    if root.exists() && !root.is_dir() {
        return problem(format!("{path} is not a directory"), "set storage.data_dir to another path");
    }
    if !root.exists() {
        return ok(format!("{path} does not exist yet; the broker will create it"));
    }
    if disk.exists(&data_dir_layout::conflict_marker(root)) {
        return problem(
            format!("{path} has acknowledged writes that the cluster has lost, so the broker will not start"),
            "keep the directory, and see \"Resolve a conflict\" in docs/recovery.md",
        );
    }
    match NodeIdentity::load(disk, root) {
        Ok(Some(identity)) if identity.broker_id != id => problem(
            format!("{path} belongs to broker {}, but node.id is {id}", identity.broker_id),
            "correct node.id or storage.data_dir: a broker must keep the same ID and data directory",
        ),
        Ok(Some(identity)) => {
            let user =
                other_owner_uid(root).map(|user| format!(", owned by user {user}")).unwrap_or_default();
            let process_note =
                running.map(|running| format!("; the broker is running with PID {}", running.pid));
            let process_note = process_note.unwrap_or_default();
            ok(format!("{path} belongs to broker {id}, format {}{user}{process_note}", identity.format))
        }
        Ok(None) if disk.list(&data_dir_layout::wal_dir(root)).is_ok_and(|files| !files.is_empty()) => {
            problem(
                format!("{path} has a write-ahead log but no meta.properties, which identifies the broker"),
                "restore meta.properties, or empty the directory if other brokers hold replicas of all of \
                 this broker's data",
            )
        }
        Ok(None) => ok(format!("{path} has no data yet")),
        Err(error) => {
            let message = format!("{path}: {}", engine::runtime::format_error_chain(&error));
            problem(message, "see docs/recovery.md for how to replace a disk")
        }
    }
}

/// Returns the UID of the directory's owner if it differs from this process's user.
fn other_owner_uid(root: &Path) -> Option<u32> {
    let owner = std::fs::metadata(root).ok()?.uid();
    (owner != rustix::process::geteuid().as_raw()).then_some(owner)
}

fn check_file_system(disk: &dyn Disk, dir: &Path) -> Finding {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let (fs_type, mount_point) = find_mount(&mounts, dir).unwrap_or(("unknown file system", "/"));
    let message = format!("{fs_type}, mounted at {mount_point}");
    match fs_type {
        "tmpfs" | "ramfs" => warning(
            format!("{message}: data is held in memory and is lost when the machine restarts"),
            "set storage.data_dir to a directory on a disk",
        ),
        "overlay" => warning(
            format!("{message}: data is lost when the container is removed"),
            "mount a volume at storage.data_dir",
        ),
        _ => match disk.filesystem_warning(dir) {
            Some(peculiarity) => warning(
                format!("{message}: {peculiarity}"),
                "use ext4 or xfs, which are the safest choices for a broker",
            ),
            None => ok(message),
        },
    }
}

/// Returns the file system type and mount point for `path`, given the contents of `/proc/self/mountinfo`. A
/// line looks like `36 35 98:0 /root /mnt opts - ext4 /dev/sda opts`; see proc(5).
fn find_mount<'m>(mounts: &'m str, path: &Path) -> Option<(&'m str, &'m str)> {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_path_buf());
    let parsed = mounts.lines().filter_map(|line| {
        let mount_point = line.split(' ').nth(4)?;
        Some((line.split_once(" - ")?.1.split(' ').next()?, mount_point))
    });
    // If several mounts share a mount point, the last one is the visible one.
    parsed
        .filter(|(_, mount_point)| path.starts_with(mount_point))
        .max_by_key(|(_, mount_point)| mount_point.len())
}

fn check_free_space(config: &BrokerConfig, disk: &dyn Disk, dir: &Path) -> Finding {
    let space = match disk.space(dir) {
        Ok(space) => space,
        Err(error) => return warning(engine::runtime::format_error_chain(&error), ""),
    };
    let storage = &config.storage;
    let reserve = FreeSpaceReserve {
        bytes: storage.reject_free_bytes,
        percent: u64::from(storage.reject_free_percent),
    };
    let reserved = reserve.bytes_for(space.total);
    let message = format!("{} of {} are free", format_bytes(space.free), format_bytes(space.total));
    let advice = if config.remote_storage.url.is_empty() {
        "use a larger disk or reduce retention: altair-cli topic update TOPIC --retention 1d"
    } else {
        "use a larger disk, look for stalled uploads with altair-cli explain, or reduce local_retention_ms"
    };
    if space.free < reserved {
        let message = format!(
            "{message}, less than the required minimum of {}: the broker rejects writes",
            format_bytes(reserved)
        );
        problem(message, advice)
    } else if space.free < reserved.saturating_mul(2) || space.free < space.total / 100 * LOW_SPACE_PERCENT {
        let message = format!("{message}; the broker rejects writes below {}", format_bytes(reserved));
        warning(message, advice)
    } else {
        ok(format!("{message}; {} are reserved", format_bytes(reserved)))
    }
}

fn check_sync_latency(disk: &dyn Disk, dir: &Path) -> Finding {
    if disk.space(dir).is_ok_and(|space| space.free < BENCHMARK_MIN_FREE_BYTES) {
        return warning("not measured: not enough free space", "");
    }
    match measure_sync_latency(disk, dir) {
        Ok(latencies) => classify_latencies(latencies),
        Err(error) => problem(
            format!("failed to write and sync a test file: {}", engine::runtime::format_error_chain(&error)),
            "check the kernel log (dmesg): the disk may be failing",
        ),
    }
}

/// Measures the latency of small, sequential writes that are each followed by an fsync, like those of the
/// write-ahead log.
fn measure_sync_latency(disk: &dyn Disk, dir: &Path) -> Result<Vec<Duration>, DiskError> {
    let path = dir.join(format!("doctor-{}.tmp", std::process::id()));
    let file = disk.open(&path, OpenOptions { create_new: true, write: true, ..OpenOptions::default() })?;
    // Unlink the file immediately, so that it disappears however this process exits.
    disk.remove(&path)?;
    let length = u64::try_from(BENCHMARK_WRITES * WRITE_BYTES).unwrap_or(u64::MAX);
    file.zero_range(0, length)?;
    file.sync_data()?;
    let (block, started_at, mut latencies) = ([7; WRITE_BYTES], Instant::now(), Vec::new());
    for offset in (0..length).step_by(WRITE_BYTES) {
        let write_start = Instant::now();
        file.write_at(&block, offset)?;
        file.sync_data()?;
        latencies.push(write_start.elapsed());
        if started_at.elapsed() > BENCHMARK_DURATION {
            break;
        }
    }
    Ok(latencies)
}

fn classify_latencies(mut latencies: Vec<Duration>) -> Finding {
    latencies.sort_unstable();
    let percentile =
        |percent: usize| latencies.get((latencies.len() * percent / 100).min(latencies.len() - 1)).copied();
    let (Some(median), Some(p99)) = (percentile(50), percentile(99)) else {
        return warning("not measured", "");
    };
    let ms = |time: Duration| format!("{:.2} ms", time.as_secs_f64() * 1e3);
    let message = format!("write and fsync latency: median {}, p99 {}", ms(median), ms(p99));
    if median < MIN_PLAUSIBLE_LATENCY {
        warning(
            format!("{message}: this is faster than a real disk can sync, so writes may not be durable"),
            "check that neither the disk nor the hypervisor ignores fsync",
        )
    } else if median > MAX_MEDIAN_LATENCY || p99 > MAX_P99_LATENCY {
        let advice = "every acknowledgement waits for an fsync: use a dedicated SSD";
        warning(message, advice)
    } else {
        ok(message)
    }
}

#[cfg(test)]
mod tests {
    use disk::OsDisk;

    use super::super::finding::Severity;
    use super::*;

    fn config(root: &Path) -> BrokerConfig {
        let mut config = BrokerConfig::default();
        config.storage.data_dir = root.to_path_buf();
        config
    }

    #[test]
    fn empty_directory_passes_and_stays_empty() {
        let dir = tempfile::tempdir().unwrap();
        let findings = check(&config(dir.path()), &OsDisk::new(), None);
        assert!(findings[0].1.message.contains("has no data yet"), "{findings:?}");
        assert!(findings.iter().any(|finding| finding.0 == "disk speed"), "{findings:?}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn directory_with_wrong_or_missing_identity_is_a_problem() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, mut config) = (OsDisk::new(), config(dir.path()));
        let finding_for = |config: &BrokerConfig| check_directory(config, &disk, dir.path(), None);
        std::fs::create_dir(dir.path().join("wal")).unwrap();
        std::fs::write(dir.path().join("wal/1.wal"), "x").unwrap();
        assert!(finding_for(&config).message.contains("no meta.properties"), "{:?}", finding_for(&config));
        NodeIdentity::create(2, || 7).save(&disk, dir.path()).unwrap();
        assert_eq!(finding_for(&config).severity, Severity::Problem);
        config.node.id = 2;
        assert_eq!(finding_for(&config).severity, Severity::Ok);
        std::fs::write(data_dir_layout::meta_properties(dir.path()), "format=2\n").unwrap();
        assert!(finding_for(&config).message.contains("corrupt"), "{:?}", finding_for(&config));
        std::fs::write(data_dir_layout::conflict_marker(dir.path()), "").unwrap();
        assert!(finding_for(&config).message.contains("cluster has lost"), "{:?}", finding_for(&config));
    }

    #[test]
    fn free_space_below_the_reserve_is_a_problem() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(dir.path());
        (config.storage.reject_free_bytes, config.storage.reject_free_percent) = (u64::MAX, 100);
        assert_eq!(check_free_space(&config, &OsDisk::new(), dir.path()).severity, Severity::Problem);
        config.storage.reject_free_bytes = 0;
        assert_ne!(check_free_space(&config, &OsDisk::new(), dir.path()).severity, Severity::Problem);
    }

    #[test]
    fn sync_latency_is_classified_by_median_and_p99() {
        let severity = |usual, slowest| {
            let mut latencies = vec![Duration::from_micros(usual); 97];
            latencies.extend([Duration::from_micros(slowest); 3]);
            classify_latencies(latencies).severity
        };
        assert_eq!((severity(200, 900), severity(9_000, 9_000)), (Severity::Ok, Severity::Warning));
        assert_eq!((severity(200, 200_000), severity(1, 1)), (Severity::Warning, Severity::Warning));
    }

    #[test]
    fn path_resolves_to_the_innermost_mount() {
        let mounts =
            "22 1 254:0 / / rw shared:1 - ext4 /dev/vda rw\n36 22 98:0 / /var/lib rw - xfs /dev/sdb rw\n";
        assert_eq!(find_mount(mounts, Path::new("/var/lib/altair")), Some(("xfs", "/var/lib")));
        assert_eq!(find_mount(mounts, Path::new("/var/libs")), Some(("ext4", "/")));
    }
}
