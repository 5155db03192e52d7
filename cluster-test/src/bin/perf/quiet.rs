//! Waits until the disks are idle. After a run they are still busy discarding deleted files, which would slow
//! down the next system under test.

use std::time::Duration;

use tokio::time::{Instant, sleep};

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Number of consecutive idle polls after which the disks are considered idle.
const QUIET_LOOKS: u32 = 3;
/// Disk activity below this number of bytes between two polls is treated as background noise.
const NOISE: u64 = 2 << 20;
/// Maximum time to wait. Activity that lasts longer comes from another process and affects all systems
/// equally.
const LONGEST: Duration = Duration::from_secs(30);

/// Waits until the disks of this machine stop writing and discarding, for at most 30 seconds. Gives up if the
/// disk statistics cannot be read.
pub(super) async fn disk() {
    let deadline = Instant::now() + LONGEST;
    let (mut before, mut quiet) = (busy_bytes(), 0);
    while quiet < QUIET_LOOKS && Instant::now() < deadline {
        sleep(LOOK_EVERY).await;
        let now = busy_bytes();
        let (Some(from), Some(to)) = (before, now) else { return };
        quiet = if to.saturating_sub(from) < NOISE { quiet + 1 } else { 0 };
        before = now;
    }
}

/// Returns the total number of bytes that all block devices have written and discarded.
fn busy_bytes() -> Option<u64> {
    Some(std::fs::read_to_string("/proc/diskstats").ok()?.lines().map(of_device).sum())
}

/// Returns the bytes written and discarded according to one line of `/proc/diskstats` (see
/// admin-guide/iostats in the kernel documentation). The major number, minor number and device name are
/// followed by up to 17 fields. Field 7 counts sectors written and field 14 counts sectors discarded.
fn of_device(line: &str) -> u64 {
    const SECTOR: u64 = 512;
    let fields: Vec<&str> = line.split_ascii_whitespace().skip(3).collect();
    let sectors = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok()).unwrap_or(0);
    (sectors(6) + sectors(13)) * SECTOR
}

#[cfg(test)]
mod tests {
    use super::of_device;

    #[test]
    fn what_a_device_wrote_and_discarded_counts() {
        let line = " 254 0 vda 1 2 3 4 5 6 100 8 9 10 11 12 13 20 15 16 17";
        assert_eq!(of_device(line), 120 * 512);
        assert_eq!(
            of_device(" 254 0 vda 1 2 3 4 5 6 100 8 9 10 11"),
            100 * 512,
            "older kernels have no discard fields"
        );
        assert_eq!(of_device("garbage"), 0);
    }
}
