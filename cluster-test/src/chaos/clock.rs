//! Wall clock jumps. Brokers run under `libfaketime`, and each reads its clock offset from a file of its own.
//!
//! Only the wall clock is changed. The monotonic clock, which all timers and leases use, is unaffected.
//! Correctness must not depend on the wall clock.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// Paths at which Debian and related distributions install `libfaketime`.
const LIBRARIES: &[&str] = &[
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib64/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
];
/// How long a broker may cache its clock offset, in seconds.
const CACHE_SECONDS: &str = "1";

/// Checks that this machine can change the clock of a single broker. The error says what is missing.
pub(super) fn check() -> Result<(), String> {
    library().map(|_| ()).ok_or_else(|| "libfaketime is not installed (package libfaketime)".to_owned())
}

fn library() -> Option<&'static str> {
    LIBRARIES.iter().copied().find(|path| Path::new(path).is_file())
}

/// The adjustable wall clock of one broker.
#[derive(Debug, Clone)]
pub(super) struct BrokerClock {
    file: PathBuf,
}

impl BrokerClock {
    /// Creates a clock with offset 0. The offset is stored in a file in `dir`, which must exist.
    pub(super) fn make(folder: &Path, broker: u32) -> Result<Self> {
        let clock = Self { file: folder.join(format!("clock-{broker}")) };
        clock.set(0)?;
        Ok(clock)
    }

    /// Returns the environment variables that make a process use this clock. Empty if `libfaketime` is not
    /// installed.
    pub(super) fn environment(&self) -> BTreeMap<String, String> {
        let Some(library) = library() else { return BTreeMap::new() };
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
    pub(super) fn set(&self, seconds: i64) -> Result<()> {
        // Write a temporary file and rename it, so that a broker never reads a partial file.
        let fresh = self.file.with_extension("new");
        std::fs::write(&fresh, format!("{seconds:+}\n"))
            .with_context(|| format!("failed to write {}", fresh.display()))?;
        std::fs::rename(&fresh, &self.file)
            .with_context(|| format!("failed to write {}", self.file.display()))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Returns the Unix time in seconds as seen by a process with this environment.
    fn seconds(environment: &BTreeMap<String, String>) -> i64 {
        let output = Command::new("date").arg("+%s").envs(environment).output().unwrap();
        String::from_utf8_lossy(&output.stdout).trim().parse().unwrap()
    }

    #[test]
    fn a_program_sees_the_clock_that_was_set() {
        if let Err(missing) = check() {
            eprintln!("skipped: {missing}");
            return;
        }
        let folder = tempfile::tempdir().unwrap();
        let clock = BrokerClock::make(folder.path(), 1).unwrap();
        let truth = seconds(&BTreeMap::new());
        assert!((seconds(&clock.environment()) - truth).abs() < 60);
        clock.set(7_200).unwrap();
        assert!((seconds(&clock.environment()) - truth - 7_200).abs() < 60);
        clock.set(-3_600).unwrap();
        assert!((seconds(&clock.environment()) - truth + 3_600).abs() < 60);
    }
}
