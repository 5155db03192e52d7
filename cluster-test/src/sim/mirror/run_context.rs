//! The state that the operator, the clients and the nemesis share during a run with a mirror.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use client::ClientConfig;
use tokio_util::sync::CancellationToken;
use verify::history::HistoryRecorder;

use super::final_logs::FinalLog;
use super::plan::{MirrorPlan, SwitchoverStep};
use super::write_ledger::WriteLedger;
use crate::sim::client_machine_tasks::client_config;
use crate::sim::delivery_ledger::DeliveryLedger;
use crate::sim::plan::SimPlan;
use crate::sim::schema_ledger::SchemaLedger;
use crate::sim::sim_cluster::SimCluster;
use crate::sim::trace::{SimClock, Trace};

/// The name of the mirror in either cluster.
pub(super) const MIRROR_NAME: &str = "m";

/// A switchover that the operator has started.
#[derive(Debug)]
pub(super) struct SwitchoverProgress {
    /// The offset that the resuming group last committed in partition 0 of the history topic.
    pub(super) committed_offset: u64,
    /// The steps that have been observed.
    pub(super) reached: BTreeSet<SwitchoverStep>,
}

/// The mutable part of a [`MirrorRunContext`].
#[derive(Debug)]
pub(super) struct MirrorRunState {
    /// The target of the newest mirror.
    pub(super) target: SimCluster,
    pub(super) switchover: Option<SwitchoverProgress>,
    /// True while the nemesis may inject faults at random times.
    pub(super) allows_random_faults: bool,
    /// True while the scenario requires the link between the clusters to be cut.
    pub(super) requires_cut_link: bool,
    pub(super) ledger: WriteLedger,
    pub(super) deliveries: DeliveryLedger,
    /// The cluster whose queue is a copy, and must not deliver records.
    pub(super) paused_queue: Option<SimCluster>,
    pub(super) schemas: SchemaLedger,
    /// Violations that were found during the run. The first one ends it.
    pub(super) violations: Vec<String>,
    /// The final logs, or the step of the operator that did not complete.
    pub(super) result: Option<Result<Vec<FinalLog>, String>>,
}

/// The plans, recorders and shared state of one run.
#[derive(Debug)]
pub(super) struct MirrorRunContext {
    pub(super) sim_plan: Arc<SimPlan>,
    pub(super) plan: MirrorPlan,
    pub(super) clock: SimClock,
    pub(super) trace: Trace,
    pub(super) recorder: HistoryRecorder,
    /// Cancelled to stop the clients of both clusters.
    pub(super) stop: CancellationToken,
    state: Mutex<MirrorRunState>,
}

impl MirrorRunContext {
    pub(super) fn new(sim_plan: Arc<SimPlan>, plan: MirrorPlan, clock: SimClock, trace: Trace) -> Self {
        let recorder_clock = clock.clone();
        let recorder = HistoryRecorder::memory(Arc::new(move || recorder_clock.now_ns()));
        let state = Mutex::new(MirrorRunState {
            target: SimCluster::Standby,
            switchover: None,
            allows_random_faults: false,
            requires_cut_link: false,
            ledger: WriteLedger::default(),
            deliveries: DeliveryLedger::default(),
            paused_queue: Some(SimCluster::Standby),
            schemas: SchemaLedger::default(),
            violations: Vec::new(),
            result: None,
        });
        Self { sim_plan, plan, clock, trace, recorder, stop: CancellationToken::new(), state }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, MirrorRunState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn client_config(&self, cluster: SimCluster, worker: u32) -> ClientConfig {
        client_config(&self.sim_plan, &self.clock, cluster, worker)
    }

    /// Reports a violation of the named invariant if its check failed.
    pub(super) fn report_failure(&self, invariant: &str, checked: anyhow::Result<()>) {
        if let Err(error) = checked {
            self.report_violation(format!("{invariant}: {error:#}"));
        }
    }

    pub(super) fn report_violation(&self, violation: String) {
        self.state().violations.push(violation);
    }
}
