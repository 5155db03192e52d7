//! Slows down the brokers' clocks about as much as callgrind slows down their code. Heartbeats, periodic tasks and
//! batching then have the same share in the cost of a record as at full speed.

use std::os::unix::fs::FileExt as _;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rustix::time::{ClockId, clock_gettime};

/// One second of the brokers' time takes this many seconds.
pub(super) const SLOWDOWN: u32 = 40;

/// The preloaded library of `slow_clock.c` and `hidden_vdso.c`, and the file that starts it.
pub(super) struct SlowClock {
    library: tempfile::TempPath,
    start_file: tempfile::NamedTempFile,
}

impl SlowClock {
    pub(super) fn build() -> Result<Self> {
        let (library, start_file) =
            (tempfile::NamedTempFile::new()?.into_temp_path(), tempfile::NamedTempFile::new()?);
        start_file.as_file().write_all_at(&0_i64.to_ne_bytes(), 0)?;
        let mut command = Command::new("cc");
        command.args(["-shared", "-fPIC", "-O2", "-std=gnu11", "-D_GNU_SOURCE", "-o"]).arg(&library);
        command.arg(format!("-DSLOWDOWN={SLOWDOWN}")).arg(format!("-DSTART_FILE={:?}", start_file.path()));
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/src/bin/perf/counts/slow_clock.c"));
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/src/bin/perf/counts/hidden_vdso.c"));
        ensure!(command.status().context("failed to run cc")?.success(), "failed to build slow_clock.c");
        Ok(Self { library, start_file })
    }

    /// Returns the command that precedes a broker's own.
    pub(super) fn command(&self) -> Vec<String> {
        vec!["env".to_owned(), format!("LD_PRELOAD={}", self.library.display())]
    }

    /// Slows down the clocks from now on. Until then they run normally, so that a cluster starts quickly.
    pub(super) fn start(&self) -> Result<()> {
        let now = clock_gettime(ClockId::Monotonic);
        Ok(self
            .start_file
            .as_file()
            .write_all_at(&(now.tv_sec * 1_000_000_000 + now.tv_nsec).to_ne_bytes(), 0)?)
    }
}
