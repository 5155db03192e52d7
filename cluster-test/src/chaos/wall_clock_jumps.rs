//! Wall clock jumps. Brokers run under `libfaketime`, and each reads its clock offset from a file of its own.
//!
//! Only the wall clock is changed. The monotonic clock, which all timers and leases use, is unaffected.
//! Correctness must not depend on the wall clock.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// Paths at which Debian and related distributions install `libfaketime`.
const LIBFAKETIME_PATHS: &[&str] = &[
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib64/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
];
/// How long a broker may cache its clock offset, in seconds.
const CACHE_SECONDS: &str = "1";

/// Checks that this machine can change the clock of a single broker. The error says what is missing.
pub(super) fn check_supported() -> Result<(), String> {
    find_libfaketime()
        .map(|_| ())
        .ok_or_else(|| "libfaketime is not installed (package libfaketime)".to_owned())
}

fn find_libfaketime() -> Option<&'static str> {
    LIBFAKETIME_PATHS.iter().copied().find(|path| Path::new(path).is_file())
}

/// The adjustable wall clock of one broker.
#[derive(Debug, Clone)]
pub(super) struct AdjustableWallClock {
    file: PathBuf,
}

impl AdjustableWallClock {
    /// Creates a clock with offset 0. The offset is stored in a file in `dir`, which must exist.
    pub(super) fn create(dir: &Path, broker: u32) -> Result<Self> {
        let clock = Self { file: dir.join(format!("clock-{broker}")) };
        clock.set_offset(0)?;
        Ok(clock)
    }

    /// Returns the environment variables that make a process use this clock. Empty if `libfaketime` is not
    /// installed.
    pub(super) fn environment(&self) -> BTreeMap<String, String> {
        let Some(library) = find_libfaketime() else { return BTreeMap::new() };
        let file = self.file.to_string_lossy().into_owned();
        let pairs = [
            ("LD_PRELOAD", library.to_owned()),
            ("FAKETIME_TIMESTAMP_FILE", file),
            ("FAKETIME_CACHE_DURATION", CACHE_SECONDS.to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ];
        pairs.map(|(name, value)| (name.to_owned(), value)).into()
    }

    /// Sets the clock offset in seconds. The broker picks it up within a second or two.
    pub(super) fn set_offset(&self, seconds: i64) -> Result<()> {
        // Write a temporary file and rename it, so that a broker never reads a partial file.
        let temp_path = self.file.with_extension("new");
        std::fs::write(&temp_path, format!("{seconds:+}\n"))
            .with_context(|| format!("failed to write {}", temp_path.display()))?;
        std::fs::rename(&temp_path, &self.file)
            .with_context(|| format!("failed to write {}", self.file.display()))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Returns the Unix time in seconds as seen by a process with this environment.
    fn unix_time_with_env(environment: &BTreeMap<String, String>) -> i64 {
        let output = Command::new("date").arg("+%s").envs(environment).output().unwrap();
        String::from_utf8_lossy(&output.stdout).trim().parse().unwrap()
    }

    #[test]
    fn child_process_sees_the_clock_offset() {
        if let Err(missing) = check_supported() {
            test_support::skip(missing);
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let clock = AdjustableWallClock::create(dir.path(), 1).unwrap();
        let real_time = unix_time_with_env(&BTreeMap::new());
        assert!((unix_time_with_env(&clock.environment()) - real_time).abs() < 60);
        clock.set_offset(7_200).unwrap();
        assert!((unix_time_with_env(&clock.environment()) - real_time - 7_200).abs() < 60);
        clock.set_offset(-3_600).unwrap();
        assert!((unix_time_with_env(&clock.environment()) - real_time + 3_600).abs() < 60);
    }
}
