//! The steps and the checks of the liveness phase.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use disk::locked;
use tokio_util::sync::CancellationToken;

use super::clients::{CLIENT_COUNT, LivenessClients};
use super::fault::LastingFault;
use super::latency_log::LatencyLog;
use super::leadership_snapshot::LeadershipSnapshot;
use super::nemesis::LastingFaultNemesis;
use crate::sim::client_machine_tasks::client_config;
use crate::sim::nemesis::Nemesis;
use crate::sim::sim_cluster::SimCluster;
use crate::sim::world::{CrashKind, World};

/// The time that a cluster gets to adapt to a permanent fault. An intermittent fault is active half of the time, so
/// it gets twice as long.
const ADAPTATION_PERIOD: Duration = Duration::from_secs(10);
const BASELINE_PERIOD: Duration = Duration::from_secs(5);
const MEASURED_PERIOD: Duration = Duration::from_secs(20);
/// The time in which the clients are measured while the brokers catch up.
const RECOVERY_PERIOD: Duration = Duration::from_secs(15);
/// The percentages of operations that must be on time. During the recovery, leaderships move back.
const FAULT_PERCENT: u128 = 95;
const RECOVERY_PERCENT: u128 = 80;
/// With this size, the producer writes at least 187 MiB during a fault. That is almost three times the largest
/// buffer, which is the queue of the WAL writer, and six times the WAL's budget and the append window of a link.
const FAULT_RECORD_BYTES: usize = 256 << 10;
const NORMAL_RECORD_BYTES: usize = 16 << 10;
const WORKER: u32 = 300_000;

/// Runs the phase on a healthy cluster with one of `faults`. The error describes the finding.
pub(in crate::sim) fn run_liveness_phase(
    world: &mut World,
    nemesis: &mut Nemesis,
    faults: &[LastingFault],
) -> Result<()> {
    let clients = Arc::new(LivenessClients {
        config: client_config(&world.plan, &world.clock, SimCluster::Original, WORKER),
        brokers: world.plan.nodes,
        trace: world.trace.clone(),
        record_bytes: NORMAL_RECORD_BYTES.into(),
        forwards_lookups: false.into(),
        latencies: Mutex::default(),
        stop: CancellationToken::new(),
    });
    let mut phase = LivenessPhase { world, nemesis, clients, client_result: Arc::default(), fault: None };
    let baseline = phase.start().context("before the lasting fault")?;
    let fault = LastingFaultNemesis::new(phase.world, faults);
    let description = fault.to_string();
    phase.world.trace.record(format_args!("liveness: {description}"));
    let result = if fault.fault.hits_all_brokers() {
        phase.check_stability(fault)
    } else {
        phase.check_rate_and_latency(fault, &baseline)
    };
    phase.heal();
    result.and(phase.stop_clients()).context(description)
}

struct LivenessPhase<'a> {
    world: &'a mut World,
    /// Restarts brokers that exit.
    nemesis: &'a mut Nemesis,
    clients: Arc<LivenessClients>,
    client_result: Arc<Mutex<Option<Result<()>>>>,
    /// The current fault and its start.
    fault: Option<(LastingFaultNemesis, Duration)>,
}

impl LivenessPhase<'_> {
    /// Restarts the brokers with the settings of this phase, starts the clients, and measures them without a fault.
    fn start(&mut self) -> Result<LatencyLog> {
        for machine in self.world.machines.clone() {
            machine.state().has_liveness_settings = true;
            self.world.start(&machine);
        }
        self.run_for(ADAPTATION_PERIOD)?;
        let (clients, client_result) = (self.clients.clone(), self.client_result.clone());
        self.world.add_client_machine("liveness-clients", move || {
            let (clients, client_result) = (clients.clone(), client_result.clone());
            async move {
                let result = Box::pin(clients.run()).await;
                *locked(&client_result) = Some(result);
                Ok(())
            }
        });
        self.run_for(BASELINE_PERIOD)?;
        self.require_progress(BASELINE_PERIOD)
    }

    /// Requires the rate and latency of `baseline` during the fault of a minority, and while that minority recovers.
    fn check_rate_and_latency(&mut self, fault: LastingFaultNemesis, baseline: &LatencyLog) -> Result<()> {
        let adaptation = ADAPTATION_PERIOD * (1 + u32::from(fault.is_intermittent));
        self.fault = Some((fault, self.world.elapsed()));
        self.clients.record_bytes.store(FAULT_RECORD_BYTES, Ordering::Relaxed);
        self.run_for(adaptation)?;
        let slow = self.run_for(MEASURED_PERIOD)?.find_slow_clients(baseline, MEASURED_PERIOD, FAULT_PERCENT);
        ensure!(slow.is_empty(), "clients were slow: {}", slow.join("; "));
        self.heal();
        let slow =
            self.run_for(RECOVERY_PERIOD)?.find_slow_clients(baseline, RECOVERY_PERIOD, RECOVERY_PERCENT);
        ensure!(slow.is_empty(), "clients were slow during the recovery: {}", slow.join("; "));
        Ok(())
    }

    /// Requires that only the balancer moves leaderships while all brokers are slow, with and without load, and that a
    /// failover works.
    fn check_stability(&mut self, fault: LastingFaultNemesis) -> Result<()> {
        self.fault = Some((fault, self.world.elapsed()));
        let before = LeadershipSnapshot::take(self.world)?;
        self.clients.forwards_lookups.store(true, Ordering::Relaxed);
        self.run_for(ADAPTATION_PERIOD)?;
        self.require_progress(MEASURED_PERIOD)?;
        self.clients.forwards_lookups.store(false, Ordering::Relaxed);
        let moved = LeadershipSnapshot::take(self.world)?.find_unplanned_changes(&before);
        ensure!(moved.is_empty(), "the leaderships of groups {moved:?} moved");

        let controller = self.world.machine(self.world.monitor.metadata_leader().unwrap_or(1));
        self.world.crash(&controller, CrashKind::Kill);
        self.run_for(BASELINE_PERIOD)?;
        let result = self.require_progress(RECOVERY_PERIOD);
        self.stop_clients()?;
        let before = LeadershipSnapshot::take(self.world)?;
        self.run_for(RECOVERY_PERIOD)?;
        let moved = LeadershipSnapshot::take(self.world)?.find_unplanned_changes(&before);
        self.world.start(&controller);
        ensure!(moved.is_empty(), "the leaderships of groups {moved:?} moved in an idle cluster");
        result.map(drop).context("after a failover")
    }

    fn heal(&mut self) {
        if let Some((fault, _)) = self.fault.take() {
            fault.heal(self.world);
            self.world.trace.record(format_args!("liveness: healed"));
        }
        self.clients.record_bytes.store(NORMAL_RECORD_BYTES, Ordering::Relaxed);
    }

    fn stop_clients(&mut self) -> Result<()> {
        self.clients.stop.cancel();
        for _ in 0..MEASURED_PERIOD.as_secs() {
            self.run_for(Duration::from_secs(1))?;
            if locked(&self.client_result).is_some() {
                return Ok(());
            }
        }
        bail!("the clients did not stop, or the consumer did not read every record")
    }

    fn require_progress(&mut self, period: Duration) -> Result<LatencyLog> {
        let latencies = self.run_for(period)?;
        let active = latencies.active_clients();
        ensure!(active.len() == CLIENT_COUNT, "only these clients made progress: {active:?}");
        Ok(latencies)
    }

    /// Steps the simulation, and returns the operations that completed meanwhile.
    fn run_for(&mut self, period: Duration) -> Result<LatencyLog> {
        let end = self.world.elapsed() + period;
        while self.world.elapsed() < end {
            if let Some((fault, start)) = &mut self.fault {
                fault.poll(self.world, self.world.elapsed() - *start);
            }
            self.nemesis.poll_active_faults(self.world);
            self.world.step()?;
        }
        if let Some(Err(error)) = &*locked(&self.client_result) {
            bail!("a client failed: {error:#}");
        }
        Ok(std::mem::take(&mut *locked(&self.clients.latencies)))
    }
}
