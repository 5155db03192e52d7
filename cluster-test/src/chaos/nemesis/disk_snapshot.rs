//! Copies of the brokers' data directories, from which a disk rollback restores them.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::chaos::fabric::ClusterWithFaultNetwork;
use crate::chaos::system_command;

/// A point-in-time copy of every broker's data directory.
#[derive(Debug)]
pub(super) struct DiskSnapshot(TempDir);

impl DiskSnapshot {
    /// Copies the data directories of the given brokers, which must be stopped.
    pub(super) fn capture(fabric: &ClusterWithFaultNetwork, ids: &[u32]) -> Result<Self> {
        let snapshot =
            Self(tempfile::tempdir().context("failed to create a directory for the disk snapshot")?);
        for id in ids {
            copy_dir(&fabric.data_dir(*id)?, &snapshot.broker_dir(*id))?;
        }
        Ok(snapshot)
    }

    pub(super) fn broker_dir(&self, id: u32) -> PathBuf {
        self.0.path().join(id.to_string())
    }
}

/// Copies the contents of a directory into another directory, which is created if it does not exist.
pub(super) fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to).with_context(|| format!("failed to create {}", to.display()))?;
    let contents = format!("{}/.", from.display());
    system_command::run("cp", &["-a", "--sparse=always", &contents, &to.to_string_lossy()], "").map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::super::storage_faults;
    use super::*;

    #[test]
    fn snapshot_restores_the_earlier_directory_contents() {
        let (data, snapshot_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::create_dir(data.path().join("wal")).unwrap();
        std::fs::write(data.path().join("wal/1"), "early").unwrap();
        let snapshot = DiskSnapshot(snapshot_dir);
        copy_dir(data.path(), &snapshot.broker_dir(2)).unwrap();
        std::fs::write(data.path().join("wal/1"), "late").unwrap();
        std::fs::write(data.path().join("wal/2"), "late").unwrap();
        storage_faults::clear_dir(data.path()).unwrap();
        copy_dir(&snapshot.broker_dir(2), data.path()).unwrap();
        assert_eq!(std::fs::read(data.path().join("wal/1")).unwrap(), b"early");
        assert!(!data.path().join("wal/2").exists());
    }
}
