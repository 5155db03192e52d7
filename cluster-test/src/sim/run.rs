//! Runs one seed through all phases and checks the results.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use verify::check::{Expectations, Verdict, check};
use verify::history::{Event, EventKind, History, Recorder};
use verify::workload::FinalReads;
use wire::error_code::ErrorCode;

use super::beginning::Beginning;
use super::clients::{Clients, REPLICAS};
use super::load::MACHINES;
use super::logs;
use super::machine::{Machine, Phase};
use super::nemesis::Nemesis;
use super::operator::Operator;
use super::options::{SeedReport, SimConfig};
use super::plan::Plan;
use super::stage::Stage;
use super::trace::Trace;
use super::world::World;
use crate::harness::cpu_seconds;

/// Timeout for a new cluster to bootstrap, in simulated time.
const FORM_WITHIN: Duration = Duration::from_secs(30);
/// Every partition must accept writes again within this simulated time after the faults are healed.
const WRITABLE_WITHIN: Duration = Duration::from_secs(10);
/// Every client must make progress within this simulated time after the faults are healed.
const LIVE_WITHIN: Duration = Duration::from_secs(15);
/// Timeout for the clients to stop, including the wait for pending sends, in simulated time.
const END_WITHIN: Duration = Duration::from_secs(60);
/// Timeout for the final read, in simulated time. It is longer than each timeout used within the final read.
const LOOK_WITHIN: Duration = Duration::from_secs(400);
/// Without other faults, reassignments must never stall a partition for this long, in simulated time.
const MOVES_UNSEEN: Duration = Duration::from_secs(10);

/// Maximum number of findings printed per anomaly type. The rest are only counted.
const TOLD_MAX: usize = 3;

/// The complete result of running one seed.
#[derive(Debug)]
pub struct Outcome {
    /// The summary of the run.
    pub report: SeedReport,
    /// The event trace. It contains lines only if they were kept.
    pub trace: Trace,
    /// The history of client operations and injected faults.
    pub history: Vec<Event>,
}

/// Runs one seed. Call this only once per process, because thread-local state outlives a run and would leak
/// into the next one.
///
/// # Errors
/// Fails if the test harness itself fails. Findings are returned in the report.
pub fn run_seed(seed: u64, config: &SimConfig) -> Result<Outcome> {
    let mut run = Run::new(seed, config)?;
    run.all(config)?;
    run.finish()
}

struct Run {
    world: World,
    stage: Arc<Stage>,
    nemesis: Nemesis,
    recorder: Recorder,
    report: SeedReport,
}

impl Run {
    fn new(seed: u64, config: &SimConfig) -> Result<Self> {
        let mut world = World::new(Plan::draw(seed, config), config.keep_trace);
        if let Some(level) = &config.logs {
            logs::install(level, &world.trace)?;
        }
        let clock = world.clock.clone();
        let recorder = Recorder::memory(Arc::new(move || clock.now_ns()));
        let (stage, operator) = (Arc::new(Stage::default()), Arc::new(Operator::default()));
        let nemesis = Nemesis::new(&world, recorder.clone(), operator.clone());
        let clients = Clients {
            plan: world.plan.clone(),
            clock: world.clock.clone(),
            trace: world.trace.clone(),
            stage: stage.clone(),
            operator,
            recorder: recorder.clone(),
        };
        for machine in 0..MACHINES {
            let clients = clients.clone();
            world.add_clients(&format!("clients-{machine}"), move || clients.clone().run(machine));
        }
        let report = SeedReport { seed, nodes: world.plan.nodes, ..SeedReport::default() };
        Ok(Self { world, stage, nemesis, recorder, report })
    }

    fn all(&mut self, config: &SimConfig) -> Result<()> {
        let stage = self.stage.clone();
        let trouble = self.world.plan.founding.trouble;
        while self.world.elapsed() < trouble && !self.is_broken() {
            self.nemesis.trouble_founders(&mut self.world);
            self.world.step()?;
        }
        if !trouble.is_zero() {
            self.nemesis.heal(&mut self.world);
        }
        if !self.until(FORM_WITHIN, || stage.ready.is_cancelled())? {
            self.fails(format!("the cluster did not bootstrap within {FORM_WITHIN:?}"));
            return Ok(());
        }
        let end = self.world.elapsed() + config.secs;
        let (mut before, mut looked) = (stage.progress(), self.world.elapsed());
        while self.world.elapsed() < end && !self.is_broken() {
            self.nemesis.poll(&mut self.world);
            self.world.step()?;
            if self.world.plan.faults.is_orders_only() && self.world.elapsed() >= looked + MOVES_UNSEEN {
                let now = stage.progress();
                for partition in now.idle_partitions(&before) {
                    self.fails(format!("{partition}: stalled by a reassignment for {MOVES_UNSEEN:?}"));
                }
                (before, looked) = (now, self.world.elapsed());
            }
        }
        if self.is_broken() {
            return Ok(());
        }
        self.nemesis.heal(&mut self.world);
        self.live()?;
        if self.is_broken() {
            return Ok(());
        }
        stage.stop.cancel();
        if !self.until(END_WITHIN, || stage.ended.load(Ordering::Relaxed) == MACHINES)? {
            self.fails("the clients did not stop in time".to_owned());
            return Ok(());
        }
        stage.last_look.cancel();
        if !self.until(LOOK_WITHIN, || stage.final_reads().is_some())? {
            self.fails("the final read did not finish in time".to_owned());
        }
        Ok(())
    }

    /// Waits until every partition accepts writes and every client makes progress.
    fn live(&mut self) -> Result<()> {
        let (stage, before) = (self.stage.clone(), self.stage.progress());
        let healed = self.world.elapsed();
        let unwritten = || stage.progress().idle_partitions(&before);
        if !self.until(WRITABLE_WITHIN, || unwritten().is_empty())? {
            let partitions = unwritten().join(" ");
            self.fails(format!(
                "{partitions}: no write was acknowledged within {WRITABLE_WITHIN:?} after healing"
            ));
        }
        let left = LIVE_WITHIN.saturating_sub(self.world.elapsed() - healed);
        if !self.until(left, || stage.progress().idle_workers(&before).is_empty())? {
            for worker in stage.progress().idle_workers(&before) {
                self.fails(format!(
                    "worker made no progress within {LIVE_WITHIN:?} after healing: {worker:?}"
                ));
            }
        }
        self.copy_lives()
    }

    /// If the cluster was cloned, waits until the clone has elected leaders for the metadata group and for
    /// all partitions of the workload topic.
    fn copy_lives(&mut self) -> Result<()> {
        let copies = self.world.copies.clone();
        let partitions = usize::try_from(self.world.plan.load.partitions).unwrap_or(usize::MAX);
        let serves = |copy: &Arc<Machine>| {
            copy.phase() == Phase::Running && copy.around.watch.groups_led() > partitions
        };
        if !self.until(LIVE_WITHIN, || copies.iter().all(serves))? {
            self.fails(format!("the cloned cluster did not become available within {LIVE_WITHIN:?}"));
        }
        Ok(())
    }

    /// Steps the simulation until `condition` holds or an invariant is violated. Returns false on timeout.
    fn until(&mut self, within: Duration, holds: impl Fn() -> bool) -> Result<bool> {
        let end = self.world.elapsed() + within;
        while !holds() {
            if self.world.elapsed() >= end {
                return Ok(false);
            }
            if self.is_broken() {
                // The seed has already failed, so there is nothing to wait for.
                return Ok(true);
            }
            self.nemesis.tend(&mut self.world);
            self.world.step()?;
        }
        Ok(true)
    }

    /// Returns true once an invariant has been violated.
    fn is_broken(&self) -> bool {
        self.world.watch.broken().is_some()
    }

    fn fails(&mut self, what: String) {
        self.world.trace.note(format_args!("liveness failure: {what}"));
        self.report.liveness_failures.push(what);
    }

    /// Checks that every replica was read up to the end offset confirmed by a quorum.
    fn judge_final_reads(&mut self) -> Option<FinalReads> {
        match self.stage.final_reads()? {
            Ok(reads) => {
                for trouble in &reads.troubles {
                    self.fails(format!("final read: {trouble}"));
                }
                Some(reads)
            }
            Err(error) => {
                self.fails(format!("final read: {error}"));
                None
            }
        }
    }

    fn finish(mut self) -> Result<Outcome> {
        let broken = self.world.watch.broken();
        let read = if broken.is_some() { None } else { self.judge_final_reads() };
        let Self { world, stage, nemesis, recorder, mut report } = self;
        recorder.finish()?;
        let history = recorder.take_events();
        for event in &history {
            world.trace.note_at(event.t, serde_json::to_string(event)?);
        }
        report.violations = nemesis.violations.clone();
        report.violations.extend(broken.clone());
        // A missing final read is already a liveness failure; the rest of the history is still checked.
        let replicas = if read.is_some() { REPLICAS } else { 0 };
        let retention = world.plan.beginning == Beginning::InsideBatch;
        let expectations = Expectations { replicas, retention, ..Expectations::default() };
        let joined = History::from_events(vec![(format!("seed-{}", report.seed), history.clone())])?;
        // The history of an aborted run is incomplete, so it is not checked.
        if broken.is_none() {
            report.violations.extend(told(&check(&joined, &expectations)));
            // If records were deleted, consumers may legitimately request offsets below the log start offset.
            report.violations.extend(out_of_range(&history).filter(|_| !retention));
        }
        for violation in &report.violations {
            world.trace.note(format_args!("violation: {violation}"));
        }
        report.acked = stage.progress().acked();
        report.faults = nemesis.installed();
        report.hash = format!("{:016x}", world.trace.hash());
        report.events = world.trace.events();
        report.sim_ms = u64::try_from(world.elapsed().as_millis()).unwrap_or(u64::MAX);
        report.cpu_ms = u64::try_from(Duration::from_secs_f64(cpu_seconds("self")?).as_millis())?;
        Ok(Outcome { report, trace: world.trace, history })
    }
}

/// Formats the first few findings of each anomaly type, followed by a count of the remaining ones.
fn told(verdict: &Verdict) -> Vec<String> {
    let mut told = Vec::new();
    for (anomaly, count) in &verdict.counts {
        let of_it = verdict.findings.iter().filter(|finding| finding.anomaly == *anomaly);
        told.extend(of_it.take(TOLD_MAX).map(ToString::to_string));
        let more = count.saturating_sub(TOLD_MAX as u64);
        if more > 0 {
            told.push(format!("{anomaly}: {more} more"));
        }
    }
    told
}

/// Reports the first out-of-range error in the history. If no records are ever deleted, such an error is
/// always wrong, because no consumer requests an offset beyond what has already been read.
fn out_of_range(history: &[Event]) -> Option<String> {
    let lie = history.iter().find(|event| match &event.kind {
        EventKind::Fail { err, .. } => *err == ErrorCode::OffsetOutOfRange.name(),
        _ => false,
    })?;
    let at = Duration::from_nanos(lie.t);
    Some(format!(
        "false-out-of-range: worker {} got an out-of-range error at {at:?} for an offset that exists",
        lie.w
    ))
}
