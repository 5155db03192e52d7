//! Runs one seed through all phases and checks the results.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use verify::check::{CheckResult, RunAssumptions, check};
use verify::history::{History, HistoryEvent, HistoryEventPayload, HistoryRecorder};
use verify::workload::FinalReadSummary;
use wire::error_code::ErrorCode;

use super::broker_logs_to_trace;
use super::broker_machine::{BrokerPhase, DATA_DIR, SimBrokerMachine};
use super::client_machine_tasks::ClientContext;
use super::encrypted_brokers;
use super::liveness::phase::run_liveness_phase;
use super::nemesis::{Nemesis, run_damage_scenario, run_rollback_scenario};
use super::optional_workloads::{erasure, unclean_recovery};
use super::plan::{InitialPartitionState, MAX_ERASURE_DELAY_MS, SimPlan};
use super::run_phase_signals::RunPhaseSignals;
use super::run_types::{SeedReport, SimConfig};
use super::simulated_operator::SimulatedOperator;
use super::trace::Trace;
use super::workload_kind::WorkloadKind;
use super::workload_plan::{CLIENT_MACHINES, REPLICATION_FACTOR};
use super::world::World;
use crate::harness::cpu_seconds;

/// Timeout for a new cluster to bootstrap, in simulated time.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);
/// If a graceful stop takes longer, its remaining time counts toward [`WRITABLE_TIMEOUT`].
const MAX_WAIT_FOR_STOP: Duration = Duration::from_secs(5);
/// Every partition must accept writes again within this simulated time after the faults are healed.
const WRITABLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Every client must make progress within this simulated time after the faults are healed.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for the clients to stop, including the wait for pending sends, in simulated time.
const CLIENT_STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for the final read, in simulated time. It is longer than each timeout used within the final read.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(400);
/// The bucket must hold only listed objects within this simulated time after the final read.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Every broker must report a healthy cluster within this simulated time after the final read.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of brokers whose reports are checked. Each report queries all brokers.
const MAX_HEALTH_OBSERVERS: usize = 7;
/// Without other faults, reassignments must never stall a partition for this long, in simulated time.
const MAX_REASSIGNMENT_STALL: Duration = Duration::from_secs(10);

/// Maximum number of findings printed per anomaly type. The rest are only counted.
const MAX_FINDINGS_PER_ANOMALY: usize = 3;

/// The complete result of running one seed.
#[derive(Debug)]
pub struct SeedReportWithTrace {
    /// The summary of the run.
    pub report: SeedReport,
    /// The event trace. It contains lines only if they were kept.
    pub trace: Trace,
    /// The history of client operations and injected faults.
    pub history: Vec<HistoryEvent>,
}

/// Runs one seed. Call this only once per process, because thread-local state outlives a run and would leak
/// into the next one.
///
/// # Errors
/// Fails if the test harness itself fails. Findings are returned in the report.
pub fn run_seed(seed: u64, config: &SimConfig) -> Result<SeedReportWithTrace> {
    let mut run = SimRun::new(seed, config)?;
    run.run_phases(config)?;
    run.finish()
}

struct SimRun {
    world: World,
    signals: Arc<RunPhaseSignals>,
    nemesis: Nemesis,
    recorder: HistoryRecorder,
    report: SeedReport,
}

impl SimRun {
    fn new(seed: u64, config: &SimConfig) -> Result<Self> {
        let mut world = World::new(SimPlan::generate(seed, config), config.keep_trace);
        if let Some(level) = &config.log_filter {
            broker_logs_to_trace::install(level, &world.trace)?;
        }
        let clock = world.clock.clone();
        let recorder = HistoryRecorder::memory(Arc::new(move || clock.now_ns()));
        let (signals, operator) =
            (Arc::new(RunPhaseSignals::default()), Arc::new(SimulatedOperator::default()));
        let nemesis = Nemesis::new(&world, recorder.clone(), operator.clone());
        let clients = ClientContext {
            plan: world.plan.clone(),
            clock: world.clock.clone(),
            trace: world.trace.clone(),
            signals: signals.clone(),
            operator,
            recorder: recorder.clone(),
            bucket: world.monitor.bucket().clone(),
        };
        for machine in 0..CLIENT_MACHINES {
            let clients = clients.clone();
            world.add_client_machine(&format!("clients-{machine}"), move || clients.clone().run(machine));
        }
        let report = SeedReport { seed, nodes: world.plan.nodes, ..SeedReport::default() };
        Ok(Self { world, signals, nemesis, recorder, report })
    }

    fn run_phases(&mut self, config: &SimConfig) -> Result<()> {
        let signals = self.signals.clone();
        let fault_duration = self.world.plan.bootstrap.fault_duration;
        while self.world.elapsed() < fault_duration && !self.has_violation() {
            self.nemesis.poll_during_bootstrap(&mut self.world);
            self.world.step()?;
        }
        if !fault_duration.is_zero() {
            self.nemesis.heal(&mut self.world);
        }
        if !self.run_until(BOOTSTRAP_TIMEOUT, || signals.ready.is_cancelled())? {
            self.fail_liveness(format!("the cluster did not bootstrap within {BOOTSTRAP_TIMEOUT:?}"));
            return Ok(());
        }
        let deadline = self.world.elapsed() + config.duration;
        let (mut before, mut checked_at) = (signals.progress(), self.world.elapsed());
        while self.world.elapsed() < deadline && !self.has_violation() {
            self.nemesis.poll(&mut self.world);
            self.world.step()?;
            if self.world.plan.faults.is_reassignments_only()
                && self.world.elapsed() >= checked_at + MAX_REASSIGNMENT_STALL
            {
                let now = signals.progress();
                for partition in now.idle_partitions(&before) {
                    self.fail_liveness(format!(
                        "{partition}: stalled by a reassignment for {MAX_REASSIGNMENT_STALL:?}"
                    ));
                }
                (before, checked_at) = (now, self.world.elapsed());
            }
        }
        if self.has_violation() {
            return Ok(());
        }
        self.heal()?;
        self.check_liveness()?;
        if self.has_violation() {
            return Ok(());
        }
        signals.stop.cancel();
        if !self.run_until(CLIENT_STOP_TIMEOUT, || {
            signals.finished_machines.load(Ordering::Relaxed) == CLIENT_MACHINES
        })? {
            self.fail_liveness("the clients did not stop in time".to_owned());
            return Ok(());
        }
        signals.start_final_read.cancel();
        if !self.run_until(FINAL_READ_TIMEOUT, || signals.final_reads().is_some())? {
            self.fail_liveness("the final read did not finish in time".to_owned());
        }
        self.check_health()?;
        self.check_erasure()?;
        if self.world.plan.remote_storage.is_some() {
            self.check_bucket()?;
        } else {
            self.run_liveness_phase(config)?;
        }
        if self.world.plan.ends_with_rollback_scenario()
            && !self.has_violation()
            && let Err(finding) = run_rollback_scenario(&mut self.world)
        {
            self.signals.report_violation(format!("rollback-scenario: {finding:#}"));
        }
        if self.world.plan.ends_with_damage_scenario()
            && !self.has_violation()
            && let Err(finding) = run_damage_scenario(&mut self.world)
        {
            self.signals.report_violation(format!("damage-scenario: {finding:#}"));
        }
        Ok(())
    }

    /// Waits for the erasure delay, after which no running broker may hold a record that the erasure workload deleted.
    fn check_erasure(&mut self) -> Result<()> {
        let has_failed = self.has_violation() || !self.report.liveness_failures.is_empty();
        if !self.world.plan.optional_workloads.contains(&WorkloadKind::Erasure) || has_failed {
            return Ok(());
        }
        self.run_until(Duration::from_millis(MAX_ERASURE_DELAY_MS), || false)?;
        for machine in self.world.machines.iter().filter(|machine| machine.phase() == BrokerPhase::Running) {
            if let Some(file) = erasure::find_deleted_record(machine)? {
                self.signals.report_violation(format!(
                    "erased: {} still holds a deleted record in {file}",
                    machine.name
                ));
            }
        }
        Ok(())
    }

    /// Runs the liveness phase if the cluster is small and has recovered from the safety phase.
    fn run_liveness_phase(&mut self, config: &SimConfig) -> Result<()> {
        let has_failed = self.has_violation() || !self.report.liveness_failures.is_empty();
        if config.liveness_faults.is_empty() || self.world.plan.is_large_cluster() || has_failed {
            return Ok(());
        }
        match run_liveness_phase(&mut self.world, &mut self.nemesis, &config.liveness_faults) {
            Ok(()) => self.check_health()?,
            Err(finding) => self.fail_liveness(format!("{finding:#}")),
        }
        Ok(())
    }

    /// Waits until a scrub finds no remaining damage, and the brokers report the healed cluster as healthy.
    fn check_health(&mut self) -> Result<()> {
        let deadline = self.world.elapsed() + HEALTH_TIMEOUT;
        for machine in self.world.machines.clone().into_iter().take(MAX_HEALTH_OBSERVERS) {
            loop {
                machine.state().health_problems = None;
                machine.state().requested_scrub = (machine.id == 1).then(Default::default);
                machine.health_request.notify_one();
                self.run_until(HEALTH_TIMEOUT, || machine.state().health_problems.is_some())?;
                let problems = machine.state().health_problems.take();
                if self.has_violation() || problems.as_ref().is_some_and(Vec::is_empty) {
                    break;
                }
                if self.world.elapsed() >= deadline {
                    self.fail_liveness(format!(
                        "{} is not healthy after healing: {problems:?}",
                        machine.name
                    ));
                    return Ok(());
                }
                self.run_until(Duration::from_secs(1), || false)?;
            }
        }
        Ok(())
    }

    /// Waits for the removal of all unlisted objects, and checks that the run has exercised tiered storage.
    fn check_bucket(&mut self) -> Result<()> {
        let bucket = self.world.monitor.bucket().clone();
        if !self.run_until(CLEANUP_TIMEOUT, || bucket.find_unlisted_object().is_none())? {
            let name = bucket.find_unlisted_object().unwrap_or_default();
            self.signals.report_violation(format!("only-listed-objects: the bucket still holds {name}"));
        }
        let missing = bucket.state().checker.find_missing_count();
        if let Some(name) = missing.filter(|_| !self.has_violation()) {
            self.fail_liveness(format!("the tiered run had no {name}"));
        }
        if !self.has_violation()
            && let Err(error) = unclean_recovery::run_if_planned(&mut self.world)
        {
            self.signals.report_violation(format!("unclean recovery: {error:#}"));
        }
        Ok(())
    }

    /// Ends all faults. A graceful restart cannot be undone, so its broker first gets to stop, and then starts at once.
    fn heal(&mut self) -> Result<()> {
        self.nemesis.heal(&mut self.world);
        let machines = self.world.machines.clone();
        let is_any_stopping = || machines.iter().any(|machine| machine.is_stopping());
        if is_any_stopping() {
            self.run_until(MAX_WAIT_FOR_STOP, || !is_any_stopping())?;
            // Checks how the broker has exited.
            self.nemesis.poll_active_faults(&mut self.world);
            self.nemesis.heal(&mut self.world);
        }
        Ok(())
    }

    /// Waits until every partition accepts writes and every client makes progress.
    fn check_liveness(&mut self) -> Result<()> {
        let (signals, before) = (self.signals.clone(), self.signals.progress());
        let healed_at = self.world.elapsed();
        let idle_partitions = || signals.progress().idle_partitions(&before);
        if !self.run_until(WRITABLE_TIMEOUT, || idle_partitions().is_empty())? {
            let partitions = idle_partitions().join(" ");
            self.fail_liveness(format!(
                "{partitions}: no write was acknowledged within {WRITABLE_TIMEOUT:?} after healing"
            ));
        }
        let remaining = LIVENESS_TIMEOUT.saturating_sub(self.world.elapsed() - healed_at);
        if !self.run_until(remaining, || signals.progress().idle_workers(&before).is_empty())? {
            for worker in signals.progress().idle_workers(&before) {
                self.fail_liveness(format!(
                    "worker made no progress within {LIVENESS_TIMEOUT:?} after healing: {worker:?}"
                ));
            }
        }
        self.check_clone_liveness()
    }

    /// If the cluster was cloned, waits until the clone has elected leaders for the metadata group and for
    /// all partitions of the workload topic.
    fn check_clone_liveness(&mut self) -> Result<()> {
        let clones = self.world.clones.clone();
        let partitions = usize::try_from(self.world.plan.workload.partitions).unwrap_or(usize::MAX);
        let is_serving = |machine: &Arc<SimBrokerMachine>| {
            machine.phase() == BrokerPhase::Running
                && machine.context.monitor.groups_with_leader_count() > partitions
        };
        if !self.run_until(LIVENESS_TIMEOUT, || clones.iter().all(is_serving))? {
            self.fail_liveness(format!(
                "the cloned cluster did not become available within {LIVENESS_TIMEOUT:?}"
            ));
        }
        Ok(())
    }

    /// Steps the simulation until `condition` holds or an invariant is violated. Returns false on timeout.
    fn run_until(&mut self, timeout: Duration, condition: impl Fn() -> bool) -> Result<bool> {
        let deadline = self.world.elapsed() + timeout;
        while !condition() {
            if self.world.elapsed() >= deadline {
                return Ok(false);
            }
            if self.has_violation() {
                // The seed has already failed, so there is nothing to wait for.
                return Ok(true);
            }
            self.nemesis.poll_active_faults(&mut self.world);
            self.world.step()?;
        }
        Ok(true)
    }

    /// Returns true once an invariant has been violated.
    fn has_violation(&self) -> bool {
        self.world.monitor.violation().is_some()
    }

    fn fail_liveness(&mut self, message: String) {
        self.world.trace.record(format_args!("liveness failure: {message}"));
        self.report.liveness_failures.push(message);
    }

    /// Checks that every replica was read up to the end offset confirmed by a quorum.
    fn check_final_reads(&mut self) -> Option<FinalReadSummary> {
        match self.signals.final_reads()? {
            Ok(reads) => {
                for problem in &reads.problems {
                    self.fail_liveness(format!("final read: {problem}"));
                }
                Some(reads)
            }
            Err(error) => {
                self.fail_liveness(format!("final read: {error}"));
                None
            }
        }
    }

    fn finish(mut self) -> Result<SeedReportWithTrace> {
        let invariant_violation = self.world.monitor.violation();
        let final_reads = if invariant_violation.is_some() { None } else { self.check_final_reads() };
        let Self { world, signals, nemesis, recorder, mut report } = self;
        recorder.finish()?;
        let history = recorder.take_events();
        for event in &history {
            world.trace.record_at(event.t, serde_json::to_string(event)?);
        }
        report.violations = nemesis.violations.clone();
        report.violations.extend(invariant_violation.clone());
        report.violations.extend(signals.violations());
        for machine in world.machines.iter().filter(|machine| machine.is_encrypted()) {
            let file = encrypted_brokers::find_plaintext(&machine.disk, DATA_DIR.as_ref());
            report.violations.extend(file.map(|file| format!("{} stores plaintext in {file}", machine.name)));
        }
        // A missing final read is already a liveness failure; the rest of the history is still checked.
        let replicas = if final_reads.is_some() { REPLICATION_FACTOR } else { 0 };
        let retention = world.plan.initial_state == InitialPartitionState::StartsMidBatch;
        let expectations = RunAssumptions { replicas, retention, ..RunAssumptions::default() };
        let merged = History::from_events(vec![(format!("seed-{}", report.seed), history.clone())])?;
        // The history of an aborted run is incomplete, so it is not checked.
        if invariant_violation.is_none() {
            report.violations.extend(format_findings(&check(&merged, &expectations)));
            // If records were deleted, consumers may legitimately request offsets below the log start offset.
            report.violations.extend(find_false_out_of_range(&history).filter(|_| !retention));
        }
        report.acked = signals.progress().acked();
        report.tiered.clone_from(&world.monitor.bucket().state().checker.counts);
        report.faults = nemesis.injected_count();
        complete_report(&world, &mut report)?;
        Ok(SeedReportWithTrace { report, trace: world.trace, history })
    }
}

/// Adds the violations to the trace, and the hash of the trace and the durations to the report.
pub(super) fn complete_report(world: &World, report: &mut SeedReport) -> Result<()> {
    for violation in &report.violations {
        world.trace.record(format_args!("violation: {violation}"));
    }
    report.hash = format!("{:016x}", world.trace.hash());
    report.events = world.trace.events();
    report.sim_ms = u64::try_from(world.elapsed().as_millis()).unwrap_or(u64::MAX);
    report.cpu_ms = u64::try_from(Duration::from_secs_f64(cpu_seconds("self")?).as_millis())?;
    Ok(())
}

/// Formats the first few findings of each anomaly type, followed by a count of the remaining ones.
pub(super) fn format_findings(verdict: &CheckResult) -> Vec<String> {
    let mut lines = Vec::new();
    for (anomaly, count) in &verdict.counts {
        let findings = verdict.findings.iter().filter(|finding| finding.anomaly == *anomaly);
        lines.extend(findings.take(MAX_FINDINGS_PER_ANOMALY).map(ToString::to_string));
        let omitted = count.saturating_sub(MAX_FINDINGS_PER_ANOMALY as u64);
        if omitted > 0 {
            lines.push(format!("{anomaly}: {omitted} more"));
        }
    }
    lines
}

/// Reports the first out-of-range error in the history. If no records are ever deleted, such an error is
/// always wrong, because no consumer requests an offset beyond what has already been read.
fn find_false_out_of_range(history: &[HistoryEvent]) -> Option<String> {
    let failure = history.iter().find(|event| match &event.kind {
        HistoryEventPayload::Fail { err, .. } => *err == ErrorCode::OffsetOutOfRange.name(),
        _ => false,
    })?;
    let time = Duration::from_nanos(failure.t);
    Some(format!(
        "false-out-of-range: worker {} got an out-of-range error at {time:?} for an offset that exists",
        failure.w
    ))
}
