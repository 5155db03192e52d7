//! Checks the kernel version, memory limit, open file limit and clock synchronization.

use std::time::Duration;

use broker::config::BrokerConfig;
use disk::{KernelClock, kernel_clock};
use engine::runtime::{memory_limit, open_files_wanted};
use raft_store::layout;
use rustix::process::{Resource, getrlimit};

use super::finding::{Checked, Finding, bytes, ok, problem, warning};
use super::running::Running;

/// The first kernel version in which a read can test whether its data is in the page cache. On older kernels,
/// every read needs a blocking thread.
const KERNEL: (u32, u32) = (4, 14);
/// Recommended minimum memory. An idle broker needs a tenth of this, and one with a thousand busy partitions
/// needs all of it.
const MEMORY_MIN: u64 = 512 << 20;
/// Recommended open file limit, which is enough for a few thousand partitions and connections.
const FILES: u64 = 65_536;
/// Largest clock error that passes without a warning. It is far below one minute, the skew between brokers at
/// which time-based retention stops.
const OFF_MAX: Duration = Duration::from_secs(1);

pub(super) fn look(config: &BrokerConfig, running: Option<&Running>) -> Vec<Checked> {
    let release = rustix::system::uname().release().to_string_lossy().into_owned();
    vec![
        ("kernel", kernel(&release)),
        ("memory", memory()),
        ("open files", files(config, running)),
        ("clock", clock(kernel_clock())),
    ]
}

fn kernel(release: &str) -> Finding {
    let seen = format!("Linux {release}");
    let mut numbers = release.split(|sign: char| !sign.is_ascii_digit()).map_while(|part| part.parse().ok());
    match (numbers.next(), numbers.next()) {
        (Some(major), Some(minor)) if (major, minor) < KERNEL => {
            let (major, minor) = KERNEL;
            warning(
                seen,
                format!(
                    "upgrade to {major}.{minor} or newer: on older kernels, lagging consumers slow down other \
                 clients"
                ),
            )
        }
        _ => ok(seen),
    }
}

fn memory() -> Finding {
    let limit = memory_limit();
    let seen = match &limit.set_by {
        Some(file) => format!("limited to {} by {}", bytes(limit.bytes), file.display()),
        None => format!("{} on this machine", bytes(limit.bytes)),
    };
    if limit.bytes >= MEMORY_MIN {
        return ok(seen);
    }
    warning(
        seen,
        format!("provide at least {}: the kernel kills a broker that runs out of memory", bytes(MEMORY_MIN)),
    )
}

fn files(config: &BrokerConfig, running: Option<&Running>) -> Finding {
    let replicas = replicas(config);
    // A broker raises its soft limit to the hard limit at startup.
    let (limit, whose) = match running.and_then(|running| running.open_files_max()) {
        Some(limit) => (limit, "the running broker"),
        None => {
            (getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX), "processes started from this shell")
        }
    };
    let seen = match limit {
        u64::MAX => format!("no limit for {whose}"),
        limit => format!("at most {limit} for {whose}"),
    };
    let advice = "raise the limit with LimitNOFILE= in systemd, --ulimit nofile= in Docker, or ulimit -n";
    if limit < open_files_wanted(replicas) {
        problem(format!("{seen}, too few for {replicas} replicas"), advice)
    } else if limit < FILES {
        warning(format!("{seen}; each partition needs two file descriptors and each connection one"), advice)
    } else {
        ok(seen)
    }
}

/// Counts the replicas in the data directory.
fn replicas(config: &BrokerConfig) -> usize {
    let shards = std::fs::read_dir(layout::groups_dir(&config.storage.data_dir));
    let replicas =
        shards.into_iter().flatten().flatten().filter_map(|shard| std::fs::read_dir(shard.path()).ok());
    let names = replicas.flatten().flatten().map(|replica| replica.file_name());
    names.filter(|name| layout::parse_group_name(&name.to_string_lossy()).is_some()).count()
}

fn clock(told: std::io::Result<KernelClock>) -> Finding {
    let advice = "run chrony, systemd-timesyncd or ntpd: time-based retention stops when broker clocks differ \
             by a minute";
    match told {
        Ok(KernelClock { in_step: false, .. }) => {
            warning("not synchronized, according to the kernel", advice)
        }
        Ok(KernelClock { off_max, .. }) => {
            let seen = format!(
                "synchronized, with a maximum error of {} ms according to the kernel",
                off_max.as_millis()
            );
            if off_max > OFF_MAX { warning(seen, advice) } else { ok(seen) }
        }
        Err(error) => warning(
            format!("cannot read the clock status from the kernel: {error}"),
            "check clock synchronization on the host",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::finding::State;
    use super::*;

    #[test]
    fn kernels_are_compared_by_their_numbers() {
        let state = |release| kernel(release).state;
        assert_eq!(
            (state("6.1.0-18-amd64"), state("4.14.0"), state("5.4.0")),
            (State::Ok, State::Ok, State::Ok)
        );
        assert_eq!((state("4.9.2"), state("3.10.0-1160.el7.x86_64")), (State::Warning, State::Warning));
        assert_eq!(state("of my own"), State::Ok);
    }

    #[test]
    fn a_clock_that_nothing_keeps_in_step_is_named() {
        let state =
            |in_step, ms| clock(Ok(KernelClock { in_step, off_max: Duration::from_millis(ms) })).state;
        assert_eq!(
            (state(true, 20), state(true, 5_000), state(false, 0)),
            (State::Ok, State::Warning, State::Warning)
        );
        assert_eq!(clock(Err(std::io::ErrorKind::PermissionDenied.into())).state, State::Warning);
    }
}
