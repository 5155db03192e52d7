//! Checks the kernel version, memory limit, open file limit and clock synchronization.

use std::time::Duration;

use broker::config::BrokerConfig;
use disk::{KernelClockSyncStatus, kernel_clock};
use engine::runtime::{memory_limit, required_open_files};
use raft_store::data_dir_layout;
use rustix::process::{Resource, getrlimit};

use super::finding::{Finding, NamedFinding, format_bytes, ok, problem, warning};
use super::running_broker::DataDirLockHolder;

/// The first kernel version in which a read can test whether its data is in the page cache. On older kernels,
/// every read needs a blocking thread.
const MIN_KERNEL_VERSION: (u32, u32) = (4, 14);
/// Recommended minimum memory. An idle broker needs a tenth of this, and one with a thousand busy partitions
/// needs all of it.
const MEMORY_MIN: u64 = 512 << 20;
/// Recommended open file limit, which is enough for a few thousand partitions and connections.
const RECOMMENDED_OPEN_FILES: u64 = 65_536;
/// Largest clock error that passes without a warning. It is far below one minute, the skew between brokers at
/// which time-based retention stops.
const MAX_CLOCK_ERROR: Duration = Duration::from_secs(1);

pub(super) fn check(config: &BrokerConfig, running: Option<&DataDirLockHolder>) -> Vec<NamedFinding> {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    vec![
        ("kernel", check_kernel(&release)),
        ("memory", check_memory()),
        ("open files", check_open_files(config, running)),
        ("clock", check_clock(kernel_clock())),
    ]
}

fn check_kernel(release: &str) -> Finding {
    let message = format!("Linux {release}");
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse().ok());
    match (numbers.next(), numbers.next()) {
        (Some(major), Some(minor)) if (major, minor) < MIN_KERNEL_VERSION => {
            let (major, minor) = MIN_KERNEL_VERSION;
            warning(
                message,
                format!(
                    "upgrade to {major}.{minor} or newer: on older kernels, lagging consumers slow down other \
                 clients"
                ),
            )
        }
        _ => ok(message),
    }
}

fn check_memory() -> Finding {
    let limit = memory_limit();
    let message = match &limit.set_by {
        Some(file) => format!("limited to {} by {}", format_bytes(limit.bytes), file.display()),
        None => format!("{} on this machine", format_bytes(limit.bytes)),
    };
    if limit.bytes >= MEMORY_MIN {
        return ok(message);
    }
    warning(
        message,
        format!(
            "provide at least {}: the kernel kills a broker that runs out of memory",
            format_bytes(MEMORY_MIN)
        ),
    )
}

fn check_open_files(config: &BrokerConfig, running: Option<&DataDirLockHolder>) -> Finding {
    let replicas = count_replicas(config);
    // A broker raises its soft limit to the hard limit at startup.
    let (limit, subject) = match running.and_then(|running| running.open_files_max()) {
        Some(limit) => (limit, "the running broker"),
        None => {
            (getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX), "processes started from this shell")
        }
    };
    let message = match limit {
        u64::MAX => format!("no limit for {subject}"),
        limit => format!("at most {limit} for {subject}"),
    };
    let advice = "raise the limit with LimitNOFILE= in systemd, --ulimit nofile= in Docker, or ulimit -n";
    if limit < required_open_files(replicas) {
        problem(format!("{message}, too few for {replicas} replicas"), advice)
    } else if limit < RECOMMENDED_OPEN_FILES {
        warning(format!("{message}; each replica and each connection needs a file descriptor"), advice)
    } else {
        ok(message)
    }
}

/// Counts the replicas in the data directory.
fn count_replicas(config: &BrokerConfig) -> usize {
    let shards = std::fs::read_dir(data_dir_layout::groups_dir(&config.storage.data_dir));
    let replicas =
        shards.into_iter().flatten().flatten().filter_map(|shard| std::fs::read_dir(shard.path()).ok());
    let names = replicas.flatten().flatten().map(|replica| replica.file_name());
    names.filter(|name| data_dir_layout::parse_group_name(&name.to_string_lossy()).is_some()).count()
}

fn check_clock(status: std::io::Result<KernelClockSyncStatus>) -> Finding {
    let advice = "run chrony, systemd-timesyncd or ntpd: time-based retention stops when broker clocks differ \
             by a minute";
    match status {
        Ok(KernelClockSyncStatus { synchronized: false, .. }) => {
            warning("not synchronized, according to the kernel", advice)
        }
        Ok(KernelClockSyncStatus { max_error: off_max, .. }) => {
            let message = format!(
                "synchronized, with a maximum error of {} ms according to the kernel",
                off_max.as_millis()
            );
            if off_max > MAX_CLOCK_ERROR { warning(message, advice) } else { ok(message) }
        }
        Err(error) => warning(
            format!("cannot read the clock status from the kernel: {error}"),
            "check clock synchronization on the host",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::finding::Severity;
    use super::*;

    #[test]
    fn kernel_versions_are_compared_numerically() {
        let state = |release| check_kernel(release).severity;
        assert_eq!(
            (state("6.1.0-18-amd64"), state("4.14.0"), state("5.4.0")),
            (Severity::Ok, Severity::Ok, Severity::Ok)
        );
        assert_eq!((state("4.9.2"), state("3.10.0-1160.el7.x86_64")), (Severity::Warning, Severity::Warning));
        assert_eq!(state("of my own"), Severity::Ok);
    }

    #[test]
    fn unsynchronized_clock_causes_a_warning() {
        let state = |in_step, ms| {
            check_clock(Ok(KernelClockSyncStatus {
                synchronized: in_step,
                max_error: Duration::from_millis(ms),
            }))
            .severity
        };
        assert_eq!(
            (state(true, 20), state(true, 5_000), state(false, 0)),
            (Severity::Ok, Severity::Warning, Severity::Warning)
        );
        assert_eq!(check_clock(Err(std::io::ErrorKind::PermissionDenied.into())).severity, Severity::Warning);
    }
}
