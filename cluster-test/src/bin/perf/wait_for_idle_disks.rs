//! Waits until the disks are idle. After a run they are still busy discarding deleted files, which would slow
//! down the next system under test.

use std::time::Duration;

use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(150);
/// Number of consecutive idle polls after which the disks are considered idle.
const REQUIRED_IDLE_POLLS: u32 = 3;
/// Disk activity below this number of bytes between two polls is treated as background noise.
const NOISE_THRESHOLD_BYTES: u64 = 1 << 20;
/// Maximum time to wait. Activity that lasts longer comes from another process and affects all systems
/// equally.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// Waits until the disks of this machine stop writing and discarding, for at most 30 seconds. Gives up if the
/// disk statistics cannot be read.
pub(super) async fn wait_until_idle() {
    // Starts the write-back and the discards that the file system would otherwise delay.
    rustix::fs::sync();
    let deadline = Instant::now() + MAX_WAIT;
    let (mut before, mut idle_polls) = (total_io_bytes(), 0);
    while idle_polls < REQUIRED_IDLE_POLLS && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let now = total_io_bytes();
        let (Some(from), Some(to)) = (before, now) else { return };
        idle_polls = if to.saturating_sub(from) < NOISE_THRESHOLD_BYTES { idle_polls + 1 } else { 0 };
        before = now;
    }
}

/// Returns the total number of bytes that all block devices have written and discarded.
fn total_io_bytes() -> Option<u64> {
    Some(std::fs::read_to_string("/proc/diskstats").ok()?.lines().map(device_io_bytes).sum())
}

/// Returns the bytes written and discarded according to one line of `/proc/diskstats` (see
/// admin-guide/iostats in the kernel documentation). The major number, minor number and device name are
/// followed by up to 17 fields. Field 7 counts sectors written and field 14 counts sectors discarded.
fn device_io_bytes(line: &str) -> u64 {
    const SECTOR_BYTES: u64 = 512;
    let fields: Vec<&str> = line.split_ascii_whitespace().skip(3).collect();
    let sectors = |index: usize| fields.get(index).and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
    (sectors(6) + sectors(13)) * SECTOR_BYTES
}

#[cfg(test)]
mod tests {
    use super::device_io_bytes;

    #[test]
    fn device_io_includes_written_and_discarded_sectors() {
        let line = " 254 0 vda 1 2 3 4 5 6 100 8 9 10 11 12 13 20 15 16 17";
        assert_eq!(device_io_bytes(line), 120 * 512);
        assert_eq!(
            device_io_bytes(" 254 0 vda 1 2 3 4 5 6 100 8 9 10 11"),
            100 * 512,
            "older kernels have no discard fields"
        );
        assert_eq!(device_io_bytes("garbage"), 0);
    }
}
