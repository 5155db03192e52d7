//! Implements the injection and the reversal of each fault action.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use local_cluster::supervise::{ProcessState, http_get};
use tokio::time::Instant;

use super::disk_snapshot::DiskSnapshot;
use super::network_partition_links::broken_links;
use super::storage_faults::BitFlipFileScope;
use super::strace_disk_faults::{DiskFault, StraceProcess};
use super::{FaultSkippedError, Nemesis, UndoAction, storage_faults};
use crate::chaos::degradation::{Degradation, DutyCycle};
use crate::chaos::fabric::{ClusterWithFaultNetwork, LinkShaping, LinkState};
use crate::chaos::fault::FaultAction;
use crate::chaos::topic_layout::LeaderAndReplicaLayout;
use crate::harness::eventually;

/// Maximum time for a broker to exit after a failed sync.
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum time for a broker to observe a clock jump. Its cached offset can be up to a second old.
const CLOCK_JUMP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time for a broker to report that its disk hangs.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Minimum free disk space that a broker needs to keep running: its log must be able to grow by one file.
const MIN_FREE_BYTES: u64 = 40 << 20;

impl Nemesis {
    /// Applies `action` to the brokers in `ids`, which is either one broker or all of them, and returns
    /// details for the report. After an error other than [`FaultSkippedError`], it is unknown whether the fault
    /// took effect. `self.undo` reverts it in either case.
    pub(super) async fn apply_action(
        &mut self,
        fabric: &mut ClusterWithFaultNetwork,
        layout: &LeaderAndReplicaLayout,
        action: FaultAction,
        ids: &[u32],
    ) -> Result<String> {
        let id = ids.first().copied().unwrap_or_default();
        match action {
            FaultAction::Kill => self.kill_brokers(fabric, ids).await?,
            FaultAction::PowerCut => {
                self.down.extend(ids);
                self.undo = UndoAction::StartBrokers(ids.to_vec());
                fabric.cut_power(ids).await?;
            }
            FaultAction::RollingRestart => {
                self.undo = UndoAction::StartBrokers(ids.to_vec());
                self.rolling_restart(fabric, ids).await?;
                self.undo = UndoAction::Nothing;
            }
            FaultAction::RollBack => {
                self.kill_brokers(fabric, ids).await?;
                let snapshot = DiskSnapshot::capture(fabric, ids)?;
                self.start_brokers(fabric, ids).await?;
                self.undo = UndoAction::RollBackDisks(snapshot);
            }
            FaultAction::Pause => {
                self.undo = UndoAction::Resume(id);
                fabric.cluster.pause(id)?;
            }
            FaultAction::Unplug => {
                self.undo = UndoAction::BringInterfaceUp(id);
                fabric.set_interface_up(id, false)?;
            }
            FaultAction::SyncError => self.fail_syncs(fabric, id).await?,
            FaultAction::SlowSync(ms) => {
                self.undo =
                    UndoAction::DetachTracer(attach_tracer(fabric, id, DiskFault::DelaySyncs(ms)).await?);
                return Ok(format!("{ms} ms per sync"));
            }
            FaultAction::ReadError => self.fail_reads(fabric, id).await?,
            FaultAction::Degrade(degradation, cycle) => {
                // A fault that fails to take effect is only reverted, and not repeated.
                self.undo = UndoAction::EndDegradation(id, degradation, DutyCycle::Constant);
                degradation.set_active(fabric, id, true)?;
                self.undo = UndoAction::EndDegradation(id, degradation, cycle);
            }
            FaultAction::DiskFull(free_bytes) => {
                let ballast = storage_faults::fill_disk(&fabric.data_dir(id)?, free_bytes)
                    .map_err(|error| FaultSkippedError(format!("{error:#}")))?;
                if free_bytes < MIN_FREE_BYTES {
                    self.allowed_to_exit.insert(id);
                }
                self.undo = UndoAction::RemoveBallast(id, ballast);
                return Ok(format!("{free_bytes} bytes free"));
            }
            FaultAction::ClockJump(seconds) => {
                self.undo = UndoAction::ResetClock(id);
                fabric.clocks.get(&id).context("the broker has no adjustable clock")?.set_offset(seconds)?;
                wait_for_clock_jump(fabric, id, seconds).await?;
                return Ok(format!("by {seconds} s"));
            }
            FaultAction::BitFlip | FaultAction::BitFlipLive => {
                return self.corrupt_files(fabric, layout, id, action == FaultAction::BitFlip).await;
            }
            FaultAction::Links(partition_kind, state) => {
                let links = broken_links(partition_kind, id, self.brokers);
                self.undo = UndoAction::RestoreLinks(links.clone());
                let count = links.len();
                fabric.set_links(links, state)?;
                return Ok(format!("{} on {count} links", describe_link_state(state)));
            }
        }
        Ok(String::new())
    }

    /// Kills the brokers. They are restarted when the fault ends.
    pub(super) async fn kill_brokers(
        &mut self,
        fabric: &mut ClusterWithFaultNetwork,
        ids: &[u32],
    ) -> Result<()> {
        self.down.extend(ids);
        self.undo = UndoAction::StartBrokers(ids.to_vec());
        for id in ids {
            fabric.cluster.kill(*id).await?;
        }
        Ok(())
    }

    async fn fail_syncs(&mut self, fabric: &mut ClusterWithFaultNetwork, id: u32) -> Result<()> {
        self.allowed_to_exit.insert(id);
        self.undo = UndoAction::StartBrokers(vec![id]);
        let tracer = attach_tracer(fabric, id, DiskFault::FailSyncs).await?;
        let deadline = Instant::now() + EXIT_TIMEOUT;
        let exit = loop {
            match fabric.cluster.state(id)? {
                ProcessState::Exited { status_text: exit_status, code } => break Some((exit_status, code)),
                _ if Instant::now() >= deadline => break None,
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        match exit {
            Some((_, Some(1))) => {}
            Some((exit_status, _)) => self.findings.push(format!(
                "broker {id} exited with {exit_status} after a failed sync, expected exit code 1"
            )),
            None if tracer.has_injected() => {
                self.findings
                    .push(format!("broker {id} kept running for {EXIT_TIMEOUT:?} after a failed sync"));
            }
            None => bail!("broker {id} did not sync within {EXIT_TIMEOUT:?}"),
        }
        // The broker has exited or is about to be killed, so the tracer does not need to detach cleanly.
        drop(tracer);
        self.kill_brokers(fabric, &[id]).await
    }

    /// A broker can report a frozen file system only if that blocks none of its runtime's threads.
    async fn check_hung_disk_is_reported(&mut self, fabric: &ClusterWithFaultNetwork, id: u32) -> Result<()> {
        let address = fabric.cluster.addresses(id)?.http;
        let reported = eventually("a report of the frozen disk", REPORT_TIMEOUT, || async {
            http_get(address, "/health", REPORT_TIMEOUT)
                .await
                .ok()
                .filter(|health| health.body.contains("disk-failing"))
        });
        self.findings.extend(reported.await.err().map(|error| format!("broker {id}: {error}")));
        Ok(())
    }

    async fn fail_reads(&mut self, fabric: &ClusterWithFaultNetwork, id: u32) -> Result<()> {
        self.allowed_to_exit.insert(id);
        // The broker may exit before the tracer has attached to all of its threads.
        self.undo = UndoAction::StartBrokers(vec![id]);
        self.undo = UndoAction::RestoreReads(id, attach_tracer(fabric, id, DiskFault::FailReads).await?);
        Ok(())
    }

    /// Flips bits in the files of one broker. If `stopped` is set, the broker is killed first; otherwise it
    /// keeps running.
    async fn corrupt_files(
        &mut self,
        fabric: &mut ClusterWithFaultNetwork,
        layout: &LeaderAndReplicaLayout,
        id: u32,
        stopped: bool,
    ) -> Result<String> {
        if let Some(reason) = layout.instability_reason() {
            bail!(FaultSkippedError(format!(
                "the other replicas may not have all of the broker's data: {reason}"
            )));
        }
        let id = *self.corrupted_broker.get_or_insert(id);
        let files = if stopped {
            self.kill_brokers(fabric, &[id]).await?;
            BitFlipFileScope::All
        } else {
            BitFlipFileScope::Cached
        };
        let count = self.random.range(1..4);
        let flips = storage_faults::flip_bits(&fabric.data_dir(id)?, files, count, &self.random)?;
        let descriptions: Vec<String> = flips.iter().map(ToString::to_string).collect();
        Ok(format!("broker {id}: {}", descriptions.join(", ")))
    }

    /// Reverts a fault and returns details for the report.
    pub(super) async fn revert(
        &mut self,
        fabric: &mut ClusterWithFaultNetwork,
        undo: UndoAction,
    ) -> Result<String> {
        match undo {
            UndoAction::Nothing => {}
            UndoAction::StartBrokers(ids) => return self.start_brokers(fabric, &ids).await,
            UndoAction::Resume(id) => fabric.cluster.resume(id)?,
            UndoAction::RestoreLinks(links) => fabric.set_links(links, LinkState::Healthy)?,
            UndoAction::BringInterfaceUp(id) => fabric.set_interface_up(id, true)?,
            UndoAction::DetachTracer(tracer) => tracer.detach().await?,
            UndoAction::RestoreReads(id, tracer) => {
                let effect = if tracer.has_injected() { "reads failed" } else { "the broker read no file" };
                tracer.detach().await?;
                let restart = self.restart_if_exited(fabric, id).await?;
                return Ok(if restart.is_empty() {
                    effect.to_owned()
                } else {
                    format!("{effect}; {restart}")
                });
            }
            UndoAction::EndDegradation(id, degradation, _) => {
                if degradation == Degradation::FrozenFileSystem {
                    self.check_hung_disk_is_reported(fabric, id).await?;
                }
                degradation.set_active(fabric, id, false)?;
            }
            UndoAction::RemoveBallast(id, path) => {
                std::fs::remove_file(&path)
                    .with_context(|| format!("failed to remove {}", path.display()))?;
                return self.restart_if_exited(fabric, id).await;
            }
            UndoAction::RollBackDisks(snapshot) => return self.roll_back_disks(fabric, &snapshot).await,
            UndoAction::ResetClock(id) => {
                fabric.clocks.get(&id).map_or(Ok(()), |clock| clock.set_offset(0))?
            }
        }
        Ok(String::new())
    }
}

async fn attach_tracer(fabric: &ClusterWithFaultNetwork, id: u32, fault: DiskFault) -> Result<StraceProcess> {
    StraceProcess::attach(fabric.pid(id)?.with_context(|| format!("broker {id} is not running"))?, fault)
        .await
}

/// Waits until the wall clock time that a broker reports is offset by about `seconds`.
async fn wait_for_clock_jump(fabric: &ClusterWithFaultNetwork, id: u32, seconds: i64) -> Result<()> {
    let deadline = Instant::now() + CLOCK_JUMP_TIMEOUT;
    loop {
        let offset_ms = clock_offset_ms(fabric, id).await.unwrap_or_default();
        if (offset_ms - seconds * 1_000).abs() < 10_000 {
            return Ok(());
        }
        if Instant::now() >= deadline {
            bail!(
                "broker {id} did not observe the clock jump: its clock offset is {offset_ms} ms \
                 (libfaketime has no effect on a static binary)"
            );
        }
        tokio::time::sleep(POLL_INTERVAL * 5).await;
    }
}

/// Returns the offset of a broker's wall clock from the real time, in milliseconds.
async fn clock_offset_ms(fabric: &ClusterWithFaultNetwork, id: u32) -> Option<i64> {
    let response =
        http_get(fabric.cluster.addresses(id).ok()?.http, "/health", CLOCK_JUMP_TIMEOUT).await.ok()?;
    let document: serde_json::Value = serde_json::from_str(&response.body).ok()?;
    let broker_time = humantime::parse_rfc3339(document.get("timestamp")?.as_str()?).ok()?;
    let broker_time = broker_time.duration_since(std::time::UNIX_EPOCH).ok()?.as_millis();
    Some(i64::try_from(broker_time).ok()? - client::Clock::system().now_ms())
}

fn describe_link_state(state: LinkState) -> String {
    match state {
        LinkState::Healthy => "healthy".to_owned(),
        LinkState::BlackHole => "black hole".to_owned(),
        LinkState::Reset => "reset".to_owned(),
        LinkState::Held => "held".to_owned(),
        LinkState::Shaped(LinkShaping { bytes_per_second: Some(rate), .. }) => format!("{rate} bytes/s"),
        LinkState::Shaped(shape) => {
            format!("{}±{} ms delay, {}‰ packet loss", shape.delay_ms, shape.jitter_ms, shape.loss_permille)
        }
    }
}
