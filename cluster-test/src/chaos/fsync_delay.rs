//! Delays the fsyncs of a broker with a preloaded library. Unlike `strace`, it slows down no other system call.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Result, ensure};
use tempfile::{NamedTempFile, TempPath};

use super::system_command;

/// The library `fsync_delay.c` of one broker, and the file that controls it.
#[derive(Debug)]
pub(super) struct FsyncDelay {
    library: TempPath,
    delay_file: NamedTempFile,
}

impl FsyncDelay {
    /// Compiles the library into `dir`. The delay is initially 0.
    pub(super) fn build(dir: &Path) -> Result<Self> {
        let (library, delay_file) =
            (NamedTempFile::new_in(dir)?.into_temp_path(), NamedTempFile::new_in(dir)?);
        delay_file.as_file().write_all_at(&0_u32.to_ne_bytes(), 0)?;
        let (define, output) =
            (format!("-DDELAY_FILE={:?}", delay_file.path()), library.display().to_string());
        let args = ["-shared", "-fPIC", "-O2", define.as_str(), "-o", output.as_str(), "-x", "c", "-"];
        system_command::run("cc", &args, include_str!("fsync_delay.c"))?;
        Ok(Self { library, delay_file })
    }

    /// Adds the library to those that a process with this environment preloads.
    pub(super) fn preload(&self, environment: &mut BTreeMap<String, String>) {
        let libraries = environment.entry("LD_PRELOAD".to_owned()).or_default();
        *libraries = format!("{} {libraries}", self.library.display());
    }

    /// Checks that a process has loaded the library.
    pub(super) fn check_loaded(&self, pid: u32) -> Result<()> {
        let library = self.library.canonicalize()?.display().to_string();
        let mappings = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
        ensure!(mappings.contains(&library), "delaying fsyncs requires a dynamically linked broker");
        Ok(())
    }

    /// Sets the delay, which also applies to the calls that are already waiting.
    pub(super) fn set(&self, delay_ms: u32) -> Result<()> {
        Ok(self.delay_file.as_file().write_all_at(&delay_ms.to_ne_bytes(), 0)?)
    }
}
