//! Determines the process's memory limit: the smallest of the machine's memory and the limits of all
//! enclosing cgroups.

use std::fmt;
use std::path::{Path, PathBuf};

use super::fd_limit::FileDescriptorBudget;

/// A memory limit and its source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemoryLimit {
    /// The limit, in bytes.
    pub bytes: u64,
    /// The cgroup file that sets the limit, or `None` if the limit is the machine's memory.
    pub set_by: Option<PathBuf>,
}

impl MemoryLimit {
    /// Returns the limit divided by `divisor`, capped at `max`.
    #[must_use]
    pub fn fraction(&self, divisor: u64, max: usize) -> usize {
        usize::try_from(self.bytes / divisor).unwrap_or(usize::MAX).min(max)
    }
}

impl fmt::Display for MemoryLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.set_by {
            Some(file) => write!(f, "{}", file.display()),
            None => f.write_str("the machine's memory"),
        }
    }
}

/// Returns the lowest memory limit that currently applies to this process.
#[must_use]
pub fn memory_limit() -> MemoryLimit {
    let info = rustix::system::sysinfo();
    let machine_bytes = info.totalram.saturating_mul(u64::from(info.mem_unit));
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    lowest_limit(machine_bytes, &cgroups, Path::new("/sys/fs/cgroup"))
}

/// Memory of a replica that has processed a few thousand Raft entries, rounded up.
const REPLICA_BYTES: u64 = 1 << 20;

/// The replica limit of a broker that does not configure one. Replicas may use two thirds of its memory and their
/// share of its file descriptors; the rest is for caches, requests and connections.
#[must_use]
pub fn default_replica_limit(memory_bytes: u64, open_files: u64) -> u32 {
    let limit =
        (memory_bytes / 3 * 2 / REPLICA_BYTES).min(FileDescriptorBudget::new(open_files).replicas() as u64);
    u32::try_from(limit).unwrap_or(u32::MAX).max(1)
}

/// Returns the process's resident set size (RSS) in bytes, including mapped file pages. Returns 0 if it is
/// unavailable.
#[must_use]
pub fn memory_used() -> u64 {
    parse_rss(&std::fs::read_to_string("/proc/self/status").unwrap_or_default())
}

/// Parses the RSS, in bytes, from the contents of `/proc/self/status` (see proc(5)).
fn parse_rss(status: &str) -> u64 {
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB"));
    kib.and_then(|kib| kib.trim().parse::<u64>().ok()).unwrap_or_default() * 1024
}

/// Returns the lowest of `machine_bytes` and the cgroup limits. `cgroups` is the content of
/// `/proc/self/cgroup` (see cgroups(7)), and `root` is the cgroup mount point.
fn lowest_limit(machine_bytes: u64, cgroups: &str, root: &Path) -> MemoryLimit {
    let mut limit = MemoryLimit { bytes: machine_bytes, set_by: None };
    for line in cgroups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(cgroup)) = (fields.next(), fields.next()) else { continue };
        // cgroup v2 is mounted either at the root or, alongside v1, in the `unified` directory.
        let (mounts, file) = match controllers {
            "" => (vec![root.to_path_buf(), root.join("unified")], "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (vec![root.join("memory")], "memory.limit_in_bytes")
            }
            _ => continue,
        };
        // A container sees its own cgroup as the root and may be given a path that does not exist there, so
        // every ancestor is tried.
        for mount in mounts {
            for ancestor in Path::new(cgroup.trim_start_matches('/')).ancestors() {
                let file = mount.join(ancestor).join(file);
                // "max" does not parse as a number and means no limit.
                let bytes = std::fs::read_to_string(&file).ok().and_then(|text| text.trim().parse().ok());
                if let Some(bytes) = bytes.filter(|bytes| *bytes < limit.bytes) {
                    limit = MemoryLimit { bytes, set_by: Some(file) };
                }
            }
        }
    }
    limit
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn cgroup_root(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        root
    }

    #[test]
    fn default_replica_limit_follows_the_scarcer_resource() {
        assert_eq!(default_replica_limit(512 << 20, 1 << 20), 341);
        assert_eq!(default_replica_limit(64 << 30, 1024), 640);
        assert_eq!(default_replica_limit(0, 0), 1);
    }

    #[test]
    fn rss_is_parsed_from_proc_status() {
        assert_eq!(
            parse_rss("Name:\taltair\nVmHWM:\t  999 kB\nVmRSS:\t   25600 kB\nRssAnon:\t 1 kB\n"),
            25 << 20
        );
        assert_eq!(parse_rss("Name:\tkthread\n"), 0);
        assert!(memory_used() > 0, "the RSS of this process must be positive");
    }

    #[test]
    fn lowest_limit_among_ancestor_cgroups_applies() {
        let root = cgroup_root(&[
            ("a/memory.max", "1073741824\n"),
            ("a/b/memory.max", "max\n"),
            ("a/b/c/memory.max", "8589934592\n"),
            ("other/memory.max", "1\n"),
        ]);
        let limit = lowest_limit(24 * GIB, "0::/a/b/c\n", root.path());
        assert_eq!(limit, MemoryLimit { bytes: GIB, set_by: Some(root.path().join("a/memory.max")) });
        assert_eq!(
            lowest_limit(GIB / 2, "0::/a/b/c\n", root.path()),
            MemoryLimit { bytes: GIB / 2, set_by: None }
        );
    }

    #[test]
    fn container_limit_is_found_at_cgroup_root() {
        let root = cgroup_root(&[("memory.max", "536870912\n")]);
        for cgroups in ["0::/\n", "0::/docker/0123abcd\n", "0::/../../elsewhere\n"] {
            assert_eq!(lowest_limit(24 * GIB, cgroups, root.path()).bytes, GIB / 2, "{cgroups}");
        }
    }

    #[test]
    fn cgroup_v1_limit_is_read_and_unlimited_value_is_ignored() {
        let root = cgroup_root(&[
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/docker/x/memory.limit_in_bytes", "536870912\n"),
        ]);
        let cgroups = "12:cpu,cpuacct:/\n9:memory:/docker/x\n0::/\n";
        assert_eq!(lowest_limit(24 * GIB, cgroups, root.path()).bytes, GIB / 2);
        assert_eq!(lowest_limit(GIB, "9:memory:/\n", root.path()).bytes, GIB);
    }
}
