//! Rolls all disks back to an earlier state. No cluster can survive this fault, so it verifies that the
//! harness detects data loss.

use anyhow::Result;

use super::disk_snapshot::{DiskSnapshot, copy_dir};
use super::{Nemesis, storage_faults};
use crate::chaos::fabric::ClusterWithFaultNetwork;

impl Nemesis {
    /// Kills all brokers, replaces their data with the snapshot, and restarts them.
    pub(super) async fn roll_back_disks(
        &mut self,
        fabric: &mut ClusterWithFaultNetwork,
        snapshot: &DiskSnapshot,
    ) -> Result<String> {
        let ids: Vec<u32> = (1..=self.brokers).collect();
        self.kill_brokers(fabric, &ids).await?;
        for id in &ids {
            let data = fabric.data_dir(*id)?;
            storage_faults::clear_dir(&data)?;
            copy_dir(&snapshot.broker_dir(*id), &data)?;
        }
        self.start_brokers(fabric, &ids).await
    }
}
