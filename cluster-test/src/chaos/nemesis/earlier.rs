//! Rolls all disks back to an earlier state. No cluster can survive this fault, so it verifies that the
//! harness detects data loss.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tempfile::TempDir;

use super::{Nemesis, storage};
use crate::chaos::fabric::Fabric;
use crate::chaos::tool;

/// A point-in-time copy of every broker's data directory.
#[derive(Debug)]
pub(super) struct Earlier(TempDir);

impl Earlier {
    /// Copies the data directories of the given brokers, which must be stopped.
    pub(super) fn copy(fabric: &Fabric, ids: &[u32]) -> Result<Self> {
        let earlier =
            Self(tempfile::tempdir().context("failed to create a directory for the disk snapshot")?);
        for id in ids {
            copy(&fabric.data_dir(*id)?, &earlier.of(*id))?;
        }
        Ok(earlier)
    }

    fn of(&self, id: u32) -> PathBuf {
        self.0.path().join(id.to_string())
    }
}

impl Nemesis {
    /// Kills all brokers, replaces their data with the snapshot, and restarts them.
    pub(super) async fn set_back(&mut self, fabric: &mut Fabric, earlier: &Earlier) -> Result<String> {
        let ids: Vec<u32> = (1..=self.brokers).collect();
        self.end(fabric, &ids).await?;
        for id in &ids {
            let data = fabric.data_dir(*id)?;
            storage::empty(&data)?;
            copy(&earlier.of(*id), &data)?;
        }
        self.bring_up(fabric, &ids).await
    }
}

/// Copies the contents of a directory into another directory, which is created if it does not exist.
fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to).with_context(|| format!("failed to create {}", to.display()))?;
    let contents = format!("{}/.", from.display());
    tool::run("cp", &["-a", "--sparse=always", &contents, &to.to_string_lossy()], "").map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_holds_what_the_folder_held_and_can_go_back() {
        let (data, copies) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::create_dir(data.path().join("wal")).unwrap();
        std::fs::write(data.path().join("wal/1"), "early").unwrap();
        let earlier = Earlier(copies);
        copy(data.path(), &earlier.of(2)).unwrap();
        std::fs::write(data.path().join("wal/1"), "late").unwrap();
        std::fs::write(data.path().join("wal/2"), "late").unwrap();
        storage::empty(data.path()).unwrap();
        copy(&earlier.of(2), data.path()).unwrap();
        assert_eq!(std::fs::read(data.path().join("wal/1")).unwrap(), b"early");
        assert!(!data.path().join("wal/2").exists());
    }
}
