//! Configures the memory allocator of a broker, and reads its statistics.

use std::time::Duration;

use engine::runtime::{Env, TaskInterval, memory_limit};

use super::reexec::reexec;

/// Environment variable and value that set how long the allocator keeps freed memory before returning it to
/// the OS, in milliseconds. With the default of one second, a loaded broker keeps releasing and reacquiring
/// the same memory, which costs an eighth of its throughput.
const PURGE_DELAY_ENV: (&str, &str) = ("MIMALLOC_PURGE_DELAY", "10000");
const MEMORY_RELEASE_INTERVAL: Duration = Duration::from_secs(20);
/// Below this memory limit, the allocator returns freed memory at once, although that costs CPU time. With a delay,
/// it builds mostly empty pages from memory that is still resident, and the process slowly grows far beyond its data.
const LOW_MEMORY_BYTES: u64 = 1 << 30;

/// Returns the anonymous memory beyond the blocks that are in use, so it does not include a leak. The allocator
/// updates its count in steps of a few MiB.
pub(super) fn overhead_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let anonymous_kib: u64 = status.split_once("RssAnon:")?.1.split_whitespace().next()?.parse().ok()?;
    let statistics: serde_json::Value = serde_json::from_str(mimalloc::stats_json()?.as_str()).ok()?;
    Some((anonymous_kib << 10).saturating_sub(statistics.pointer("/allocated/current")?.as_u64()?))
}

/// The allocator returns memory to the system only when it frees further blocks, so a broker would keep its peak for as
/// long as it is idle.
pub(super) fn release_free_memory_periodically(env: &Env) {
    env.tasks.every(
        "releasing free memory",
        TaskInterval::new(MEMORY_RELEASE_INTERVAL),
        env.io.clone(),
        |io| {
            Box::pin(async {
                io.run(|| mimalloc::collect(true)).await;
                Ok(())
            })
        },
    );
}

pub(super) fn has_low_memory() -> bool {
    memory_limit().bytes < LOW_MEMORY_BYTES
}

/// Sets the allocator's purge delay, unless the user has set one. The allocator reads its settings from the
/// environment before `main`, so the process has to re-execute itself.
pub(super) fn set_purge_delay() {
    let (name, delay) = PURGE_DELAY_ENV;
    if std::env::var_os(name).is_none() {
        let delay = if has_low_memory() { "0" } else { delay };
        let error = reexec(Some((name, delay)));
        tracing::debug!(%error, "failed to set the allocator's purge delay; using its default");
    }
}

/// Disables transparent huge pages, which double an idle broker's memory use because a few live bytes can pin
/// 2 MiB. Record I/O goes through the page cache, which does not benefit from them. Memory allocated before
/// this call keeps its huge pages, so call this before [`set_purge_delay`], whose re-executed
/// process inherits the setting.
pub(super) fn disable_huge_pages() {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "failed to disable transparent huge pages");
    }
}
