//! The nemesis: injects the planned faults into a cluster, reverts them, and detects brokers that exit
//! unexpectedly.
//!
//! Every fault is reported as installed, skipped (with the reason) or indeterminate (with the error). A
//! broker that exits unexpectedly is a finding, just like an anomaly in the history.

mod broker_supervision;
mod disk_rollback;
mod disk_snapshot;
mod fault_actions;
mod network_partition_links;
mod storage_faults;
mod strace_disk_faults;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use engine::runtime::Random;
use verify::history::{FaultOutcome, HistoryRecorder};

use self::disk_snapshot::DiskSnapshot;
use self::strace_disk_faults::StraceProcess;
use super::degradation::{Degradation, DutyCycle};
use super::fabric::{ClusterWithFaultNetwork, LinkEndpoint};
use super::fault::{Fault, FaultAction};
use super::report::FaultReport;
use super::topic_layout::LeaderAndReplicaLayout;

/// The action that reverts a fault.
#[derive(Debug, Default)]
enum UndoAction {
    /// The fault is already over or was never injected.
    #[default]
    Nothing,
    StartBrokers(Vec<u32>),
    Resume(u32),
    RestoreLinks(Vec<(LinkEndpoint, LinkEndpoint)>),
    BringInterfaceUp(u32),
    DetachTracer(StraceProcess),
    RestoreReads(u32, StraceProcess),
    EndDegradation(u32, Degradation, DutyCycle),
    RemoveBallast(u32, PathBuf),
    ResetClock(u32),
    RollBackDisks(DiskSnapshot),
}

/// Error for a fault that was not injected, with the reason.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct FaultSkippedError(String);

/// Injects and reverts the faults of one round.
#[derive(Debug)]
pub(super) struct Nemesis {
    brokers: u32,
    random: Random,
    recorder: HistoryRecorder,
    /// Brokers that are down because of a fault.
    down: BTreeSet<u32>,
    /// Brokers whose disk is failing or full, and which are therefore allowed to exit.
    allowed_to_exit: BTreeSet<u32>,
    /// The only broker whose files were corrupted in this round. No other broker may be corrupted, because
    /// the others hold the only intact copies.
    corrupted_broker: Option<u32>,
    /// The action that reverts the current fault.
    undo: UndoAction,
    /// Violations by brokers, such as exiting unexpectedly or failing to restart.
    pub(super) findings: Vec<String>,
}

impl Nemesis {
    /// Creates a nemesis for a cluster of `brokers` running brokers. It records every fault in the history.
    pub(super) fn new(brokers: u32, seed: u64, recorder: HistoryRecorder) -> Self {
        Self {
            brokers,
            random: Random::from_seed(seed),
            recorder,
            down: BTreeSet::new(),
            allowed_to_exit: BTreeSet::new(),
            corrupted_broker: None,
            undo: UndoAction::Nothing,
            findings: Vec::new(),
        }
    }

    /// Injects a fault. `layout` is the state of the cluster immediately before. The caller must fill in the
    /// start time and duration of the returned report.
    pub(super) async fn inject(
        &mut self,
        fabric: &mut ClusterWithFaultNetwork,
        layout: &LeaderAndReplicaLayout,
        fault: &Fault,
    ) -> FaultReport {
        self.undo = UndoAction::Nothing;
        let supported =
            fault.required_capability().map_or(Ok(()), |ability| fabric.check_capability(ability));
        let target_id = supported.and_then(|()| {
            fault.target.as_ref().map(|target_id| layout.resolve_target(target_id)).transpose()
        });
        let (target, result) = match &target_id {
            Err(reason) => (String::new(), Err(FaultSkippedError(reason.clone()).into())),
            Ok(Some(id)) => {
                (format!("broker {id}"), self.apply_action(fabric, layout, fault.action, &[*id]).await)
            }
            Ok(None) => {
                let all: Vec<u32> = (1..=self.brokers).collect();
                ("all".to_owned(), self.apply_action(fabric, layout, fault.action, &all).await)
            }
        };
        let (outcome, detail) = match result {
            Ok(detail) => (FaultOutcome::Installed, detail),
            Err(error) if error.is::<FaultSkippedError>() => (FaultOutcome::Skipped, error.to_string()),
            Err(error) => (FaultOutcome::Indeterminate, format!("{error:#}")),
        };
        let minority = match (outcome, fault.action, target_id) {
            (FaultOutcome::Installed, FaultAction::Links(partition_kind, state), Ok(Some(id))) => {
                network_partition_links::reachable_minority(partition_kind, state, id, self.brokers)
            }
            _ => BTreeSet::new(),
        };
        self.recorder.fault(fault.kind, target.as_str(), outcome, detail.as_str());
        let quorum = fault.preserves_quorum();
        FaultReport {
            kind: fault.kind,
            target,
            outcome,
            detail,
            minority,
            quorum,
            from_ms: 0,
            ms: 0,
            writes: None,
        }
    }

    /// Keeps the current fault active for `duration`. A periodic fault is switched off and on during that time.
    pub(super) async fn sustain_fault(
        &self,
        fabric: &mut ClusterWithFaultNetwork,
        duration: Duration,
    ) -> Result<()> {
        let end = tokio::time::sleep(duration);
        if let UndoAction::EndDegradation(id, degradation, cycle) = self.undo {
            return cycle.run_until(end, |is_active| degradation.set_active(fabric, id, is_active)).await;
        }
        end.await;
        Ok(())
    }

    /// Reverts the current fault and appends any details to its report.
    pub(super) async fn end_fault(
        &mut self,
        fabric: &mut ClusterWithFaultNetwork,
        report: &mut FaultReport,
    ) -> Result<()> {
        let undo = std::mem::take(&mut self.undo);
        if matches!(undo, UndoAction::Nothing) {
            return Ok(());
        }
        self.recorder.fault("lift", report.target.as_str(), FaultOutcome::Installed, report.kind);
        let note = self.revert(fabric, undo).await?;
        report.detail = format!("{} {note}", report.detail).trim().to_owned();
        Ok(())
    }

    /// Reverts all remaining faults, so that every broker is running and every link is healthy.
    pub(super) async fn heal(&mut self, fabric: &mut ClusterWithFaultNetwork) -> Result<()> {
        fabric.heal()?;
        self.detect_unexpected_exits(fabric)?;
        let down: Vec<u32> = self.down.iter().copied().collect();
        self.start_brokers(fabric, &down).await?;
        self.recorder.fault("heal", "all", FaultOutcome::Installed, "");
        Ok(())
    }
}
