//! Checks the data directory: its ownership, file system, free space and fsync latency.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use broker::config::BrokerConfig;
use disk::{Disk, DiskError, OpenOptions, Reserve};
use raft_store::{NodeIdentity, layout};
use rustix::fs::{Access, access};
use tokio::time::Instant;

use super::finding::{Checked, Finding, bytes, ok, problem, warning};
use super::running::Running;

const DIRECTORY: &str = "data directory";
/// Warn when free space falls below this percentage of the disk.
const ROOM_PERCENT: u64 = 15;
/// The fsync benchmark ends after this many writes or after `BENCHMARK_DURATION`, whichever comes first. It
/// barely affects a running broker, which syncs just as often itself.
const WRITES_MAX: usize = 200;
const MEASURED_WITHIN: Duration = Duration::from_secs(1);
/// Size of one benchmark write, which matches a vote or a small record batch in the write-ahead log.
const WRITE_BYTES: usize = 4096;
/// The benchmark is skipped if less space than this is free. It needs only a small fraction of it.
const MEASURED_ABOVE: u64 = 64 << 20;
/// Highest acceptable median fsync latency. An SSD takes 0.1 to 2 ms, and a spinning disk about 10 ms.
const MEDIAN_MAX: Duration = Duration::from_millis(8);
/// Highest acceptable 99th percentile fsync latency.
const SLOWEST_MAX: Duration = Duration::from_millis(100);
/// No device can persist a write faster than this, so a lower latency suggests that fsync is ignored.
const TOO_FAST: Duration = Duration::from_micros(5);

pub(super) fn look(config: &BrokerConfig, disk: &dyn Disk, running: Option<&Running>) -> Vec<Checked> {
    let root = &config.storage.data_dir;
    let Some(place) = nearest(root) else {
        let seen = format!("{} cannot be found", root.display());
        return vec![(DIRECTORY, problem(seen, "set storage.data_dir to a directory on this machine"))];
    };
    let mut found = vec![(DIRECTORY, directory(config, disk, (&place, running)))];
    let aside = layout::quarantine_dir(root);
    if may_write(&place) && disk.list(&aside).is_ok_and(|files| !files.is_empty()) {
        let seen = format!("recovery has quarantined files in {}", aside.display());
        let advice =
            "the broker does not need these files; delete them once you are sure that no data is missing";
        found.push((DIRECTORY, warning(seen, advice)));
    }
    found.push(("file system", file_system(disk, &place)));
    found.push(("disk room", room(config, disk, &place)));
    if may_write(&place) {
        found.push(("disk speed", speed(disk, &place)));
    }
    found
}

/// Returns the data directory, or its closest existing ancestor if it does not exist yet.
fn nearest(root: &Path) -> Option<PathBuf> {
    let root = std::path::absolute(root).ok()?;
    root.ancestors().find(|above| above.is_dir()).map(Path::to_path_buf)
}

fn may_write(place: &Path) -> bool {
    access(place, Access::WRITE_OK | Access::EXEC_OK).is_ok()
}

fn directory(config: &BrokerConfig, disk: &dyn Disk, (place, running): (&Path, Option<&Running>)) -> Finding {
    let (root, id) = (&config.storage.data_dir, config.node.id);
    let shown = root.display();
    if !may_write(place) {
        let seen = format!("{} is not writable by this user", place.display());
        return problem(seen, format!("make the broker's user its owner: chown -R altair: {shown}"));
    }
    if root.exists() && !root.is_dir() {
        return problem(format!("{shown} is not a directory"), "set storage.data_dir to another path");
    }
    if !root.exists() {
        return ok(format!("{shown} does not exist yet; the broker will create it"));
    }
    match NodeIdentity::load(disk, root) {
        Ok(Some(found)) if found.broker_id != id => problem(
            format!("{shown} belongs to broker {}, but node.id is {id}", found.broker_id),
            "correct node.id or storage.data_dir: a broker must keep the same ID and data directory",
        ),
        Ok(Some(found)) => {
            let user = owner(root).map(|user| format!(", owned by user {user}")).unwrap_or_default();
            let runs = running.map(|running| format!("; the broker is running with PID {}", running.pid));
            let runs = runs.unwrap_or_default();
            ok(format!("{shown} belongs to broker {id}, format {}{user}{runs}", found.format))
        }
        Ok(None) if disk.list(&layout::wal_dir(root)).is_ok_and(|files| !files.is_empty()) => problem(
            format!("{shown} has a write-ahead log but no meta.properties, which identifies the broker"),
            "restore that file, or empty the directory if other brokers hold replicas of all its data",
        ),
        Ok(None) => ok(format!("{shown} has no data yet")),
        Err(error) => {
            let seen = format!("{shown}: {}", engine::runtime::causes(&error));
            problem(seen, "see docs/operations.md for how to replace a disk")
        }
    }
}

/// Returns the UID of the directory's owner if it differs from this process's user.
fn owner(root: &Path) -> Option<u32> {
    let owner = std::fs::metadata(root).ok()?.uid();
    (owner != rustix::process::geteuid().as_raw()).then_some(owner)
}

fn file_system(disk: &dyn Disk, place: &Path) -> Finding {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let (kind, mounted) = mount_of(&mounts, place).unwrap_or(("unknown file system", "/"));
    let seen = format!("{kind}, mounted at {mounted}");
    match kind {
        "tmpfs" | "ramfs" => warning(
            format!("{seen}: data is held in memory and is lost when the machine restarts"),
            "set storage.data_dir to a directory on a disk",
        ),
        "overlay" => warning(
            format!("{seen}: data is lost when the container is removed"),
            "mount a volume at storage.data_dir",
        ),
        _ => match disk.peculiarity(place) {
            Some(peculiarity) => warning(
                format!("{seen}: {peculiarity}"),
                "use ext4 or xfs, which are the safest choices for a broker",
            ),
            None => ok(seen),
        },
    }
}

/// Returns the file system type and mount point for `path`, given the contents of `/proc/self/mountinfo`. A
/// line looks like `36 35 98:0 /root /mnt opts - ext4 /dev/sda opts`; see proc(5).
fn mount_of<'m>(mounts: &'m str, path: &Path) -> Option<(&'m str, &'m str)> {
    let path = path.canonicalize().unwrap_or_else(|_| path.to_path_buf());
    let parsed = mounts.lines().filter_map(|line| {
        let place = line.split(' ').nth(4)?;
        Some((line.split_once(" - ")?.1.split(' ').next()?, place))
    });
    // If several mounts share a mount point, the last one is the visible one.
    parsed.filter(|(_, place)| path.starts_with(place)).max_by_key(|(_, place)| place.len())
}

fn room(config: &BrokerConfig, disk: &dyn Disk, place: &Path) -> Finding {
    let space = match disk.space(place) {
        Ok(space) => space,
        Err(error) => return warning(engine::runtime::causes(&error), ""),
    };
    let storage = &config.storage;
    let reserve =
        Reserve { bytes: storage.reject_free_bytes, percent: u64::from(storage.reject_free_percent) };
    let kept = reserve.on(space.total);
    let seen = format!("{} of {} are free", bytes(space.free), bytes(space.total));
    let advice = "use a larger disk or reduce retention: altair-cli topic update TOPIC --retention 1d";
    if space.free < kept {
        let seen = format!("{seen}, less than the reserve of {}: the broker rejects writes", bytes(kept));
        problem(seen, advice)
    } else if space.free < kept.saturating_mul(2) || space.free < space.total / 100 * ROOM_PERCENT {
        let seen = format!("{seen}; the broker rejects writes below {}", bytes(kept));
        warning(seen, advice)
    } else {
        ok(format!("{seen}; {} are reserved", bytes(kept)))
    }
}

fn speed(disk: &dyn Disk, place: &Path) -> Finding {
    if disk.space(place).is_ok_and(|space| space.free < MEASURED_ABOVE) {
        return warning("not measured: not enough free space", "");
    }
    match measure(disk, place) {
        Ok(times) => judge(times),
        Err(error) => problem(
            format!("failed to write and sync a test file: {}", engine::runtime::causes(&error)),
            "check the kernel log (dmesg): the disk may be failing",
        ),
    }
}

/// Measures the latency of small, sequential writes that are each followed by an fsync, like those of the
/// write-ahead log.
fn measure(disk: &dyn Disk, place: &Path) -> Result<Vec<Duration>, DiskError> {
    let path = place.join(format!("doctor-{}.tmp", std::process::id()));
    let file = disk.open(&path, OpenOptions { create_new: true, write: true, ..OpenOptions::default() })?;
    // Unlink the file immediately, so that it disappears however this process exits.
    disk.remove(&path)?;
    let length = u64::try_from(WRITES_MAX * WRITE_BYTES).unwrap_or(u64::MAX);
    file.zero(0, length)?;
    file.sync_data()?;
    let (block, began, mut times) = ([7; WRITE_BYTES], Instant::now(), Vec::new());
    for offset in (0..length).step_by(WRITE_BYTES) {
        let from = Instant::now();
        file.write_at(&block, offset)?;
        file.sync_data()?;
        times.push(from.elapsed());
        if began.elapsed() > MEASURED_WITHIN {
            break;
        }
    }
    Ok(times)
}

fn judge(mut times: Vec<Duration>) -> Finding {
    times.sort_unstable();
    let at = |percent: usize| times.get((times.len() * percent / 100).min(times.len() - 1)).copied();
    let (Some(median), Some(slow)) = (at(50), at(99)) else {
        return warning("not measured", "");
    };
    let ms = |time: Duration| format!("{:.2} ms", time.as_secs_f64() * 1e3);
    let seen = format!("write and fsync latency: median {}, p99 {}", ms(median), ms(slow));
    if median < TOO_FAST {
        warning(
            format!("{seen}: no disk is this fast, so writes may not be durable"),
            "check that neither the disk nor the hypervisor ignores fsync",
        )
    } else if median > MEDIAN_MAX || slow > SLOWEST_MAX {
        let advice = "every acknowledgement waits for an fsync: use a dedicated SSD";
        warning(seen, advice)
    } else {
        ok(seen)
    }
}

#[cfg(test)]
mod tests {
    use disk::OsDisk;

    use super::super::finding::State;
    use super::*;

    fn config(root: &Path) -> BrokerConfig {
        let mut config = BrokerConfig::default();
        config.storage.data_dir = root.to_path_buf();
        config
    }

    #[test]
    fn a_new_directory_is_fine_and_nothing_is_left_in_it() {
        let dir = tempfile::tempdir().unwrap();
        let found = look(&config(dir.path()), &OsDisk::new(), None);
        assert!(found[0].1.seen.contains("has no data yet"), "{found:?}");
        assert!(found.iter().any(|finding| finding.0 == "disk speed"), "{found:?}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_directory_of_another_broker_or_without_its_name_is_a_problem() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, mut config) = (OsDisk::new(), config(dir.path()));
        let of = |config: &BrokerConfig| directory(config, &disk, (dir.path(), None));
        std::fs::create_dir(dir.path().join("wal")).unwrap();
        std::fs::write(dir.path().join("wal/1.wal"), "x").unwrap();
        assert!(of(&config).seen.contains("no meta.properties"), "{:?}", of(&config));
        NodeIdentity::create(2, || 7).save(&disk, dir.path()).unwrap();
        assert_eq!(of(&config).state, State::Problem);
        config.node.id = 2;
        assert_eq!(of(&config).state, State::Ok);
        std::fs::write(layout::meta_properties(dir.path()), "format=2\n").unwrap();
        assert!(of(&config).seen.contains("damaged"), "{:?}", of(&config));
    }

    #[test]
    fn a_full_disk_is_a_problem_before_the_broker_notices() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(dir.path());
        (config.storage.reject_free_bytes, config.storage.reject_free_percent) = (u64::MAX, 100);
        assert_eq!(room(&config, &OsDisk::new(), dir.path()).state, State::Problem);
        config.storage.reject_free_bytes = 0;
        assert_ne!(room(&config, &OsDisk::new(), dir.path()).state, State::Problem);
    }

    #[test]
    fn times_are_judged_by_the_half_and_by_the_slowest() {
        let times = |usual, slowest| {
            let mut times = vec![Duration::from_micros(usual); 97];
            times.extend([Duration::from_micros(slowest); 3]);
            judge(times).state
        };
        assert_eq!((times(200, 900), times(9_000, 9_000)), (State::Ok, State::Warning));
        assert_eq!((times(200, 200_000), times(1, 1)), (State::Warning, State::Warning));
    }

    #[test]
    fn a_path_is_on_the_innermost_mount() {
        let mounts =
            "22 1 254:0 / / rw shared:1 - ext4 /dev/vda rw\n36 22 98:0 / /var/lib rw - xfs /dev/sdb rw\n";
        assert_eq!(mount_of(mounts, Path::new("/var/lib/altair")), Some(("xfs", "/var/lib")));
        assert_eq!(mount_of(mounts, Path::new("/var/libs")), Some(("ext4", "/")));
    }
}
