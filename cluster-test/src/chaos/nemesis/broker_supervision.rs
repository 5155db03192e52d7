//! Restarts brokers that are down, and detects brokers that exited unexpectedly.

use std::time::Duration;

use anyhow::{Context, Result};
use local_cluster::supervise::LocalClusterError;

use super::{Nemesis, storage_faults};
use crate::chaos::fabric::ClusterWithFaultNetwork;

/// Maximum time for a restarted broker to become ready. After a power cut, a whole cluster should need at
/// most half of this.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time for a broker to shut down gracefully.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

impl Nemesis {
    /// Records a finding for every broker that has exited without a fault that explains it.
    pub(in crate::chaos) fn detect_unexpected_exits(
        &mut self,
        fabric: &ClusterWithFaultNetwork,
    ) -> Result<()> {
        for id in 1..=self.brokers {
            if fabric.pid(id)?.is_none() && self.down.insert(id) && !self.allowed_to_exit.contains(&id) {
                self.findings.push(format!("broker {id} exited unexpectedly: {}", fabric.cluster.state(id)?));
            }
        }
        Ok(())
    }

    /// Starts those of the given brokers that are not running, waits until each is ready, and returns details
    /// for the report. A broker that fails to restart is a finding, unless its files were corrupted: in that
    /// case it may refuse to start, and is given an empty disk.
    pub(super) async fn start_brokers(
        &mut self,
        fabric: &mut ClusterWithFaultNetwork,
        ids: &[u32],
    ) -> Result<String> {
        for id in ids {
            fabric.start(*id)?;
        }
        let mut notes = Vec::new();
        for id in ids {
            let ready_result = fabric.cluster.wait_ready(*id, READY_TIMEOUT).await;
            self.allowed_to_exit.remove(id);
            match ready_result {
                Ok(()) => {
                    self.down.remove(id);
                }
                Err(error) if self.corrupted_broker == Some(*id) && fabric.pid(*id)?.is_none() => {
                    notes.push(self.replace_disk(fabric, *id, &error).await?);
                }
                Err(error) => self.findings.push(format!("broker {id} failed to restart: {error:#}")),
            }
        }
        Ok(notes.join("; "))
    }

    /// Wipes the disk of a broker that refuses to start with corrupted data and restarts it, as an operator
    /// would.
    async fn replace_disk(
        &mut self,
        fabric: &mut ClusterWithFaultNetwork,
        id: u32,
        start_error: &LocalClusterError,
    ) -> Result<String> {
        let message = format!("{start_error:#}");
        let reason = message.lines().last().unwrap_or_default().trim().to_owned();
        storage_faults::clear_dir(&fabric.data_dir(id)?).context("failed to wipe the corrupted disk")?;
        fabric.start(id)?;
        match fabric.cluster.wait_ready(id, READY_TIMEOUT).await {
            Ok(()) => {
                self.down.remove(&id);
            }
            Err(error) => {
                self.findings.push(format!("broker {id} failed to restart with an empty disk: {error:#}"));
            }
        }
        Ok(format!("refused to start and was given an empty disk: {reason}"))
    }

    /// Restarts a broker if it has exited, and records a finding unless it was allowed to exit.
    pub(super) async fn restart_if_exited(
        &mut self,
        fabric: &mut ClusterWithFaultNetwork,
        id: u32,
    ) -> Result<String> {
        let was_allowed_to_exit = self.allowed_to_exit.remove(&id);
        if fabric.pid(id)?.is_some() {
            return Ok(String::new());
        }
        if !was_allowed_to_exit {
            self.findings.push(format!("broker {id} exited unexpectedly: {}", fabric.cluster.state(id)?));
        }
        self.down.insert(id);
        self.start_brokers(fabric, &[id]).await?;
        Ok("the broker exited and was restarted".to_owned())
    }

    /// Restarts the brokers one at a time, waiting for each to become ready.
    pub(super) async fn rolling_restart(
        &mut self,
        fabric: &mut ClusterWithFaultNetwork,
        ids: &[u32],
    ) -> Result<()> {
        for id in ids {
            self.down.insert(*id);
            // A suspended process cannot handle SIGTERM, so resume it first.
            fabric.cluster.resume(*id)?;
            if !fabric.cluster.stop(*id, SHUTDOWN_TIMEOUT).await? {
                self.findings
                    .push(format!("broker {id} did not shut down within {SHUTDOWN_TIMEOUT:?} of SIGTERM"));
            }
            self.start_brokers(fabric, &[*id]).await?;
        }
        Ok(())
    }
}
