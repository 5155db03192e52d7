//! The simulated machines and their network.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Result, anyhow};
use engine::runtime::set_raft_seed;

use super::broker_machine::{BrokerPhase, SharedMachineContext, SimBrokerMachine};
use super::plan::SimPlan;
use super::probe_event_monitor::ProbeEventMonitor;
use super::sim_cluster::SimCluster;
use super::trace::{SimClock, Trace};

/// Latency range of a healthy link, in simulated time. The minimum is one millisecond: machines run
/// sequentially within a tick, so a lower latency could deliver a packet before it was sent.
pub(super) const LATENCY_MIN: Duration = Duration::from_millis(1);
pub(super) const LATENCY_MAX: Duration = Duration::from_millis(5);

/// Maximum number of unread TCP segments per connection. It is large because held packets arrive all at once,
/// and exceeding the limit would abort the run.
const MAX_TCP_SEGMENTS: usize = 1 << 16;

/// The way in which a machine crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CrashKind {
    /// The process is killed. The page cache survives.
    Kill,
    /// The machine loses power. Unsynced data may be lost or torn.
    PowerLoss,
}

/// The complete simulated environment. No host runs between two steps, which is when faults are injected.
pub(super) struct World {
    /// The network and its hosts.
    pub(super) sim: turmoil::Sim<'static>,
    /// The broker machines, ordered by broker ID starting at 1.
    pub(super) machines: Vec<Arc<SimBrokerMachine>>,
    /// The machines of the cloned cluster, if there is one.
    pub(super) clones: Vec<Arc<SimBrokerMachine>>,
    /// The machines of the standby cluster, if there is one.
    pub(super) standbys: Vec<Arc<SimBrokerMachine>>,
    /// Host names of the client machines.
    pub(super) clients: Vec<String>,
    /// The plan generated from the seed.
    pub(super) plan: Arc<SimPlan>,
    /// The simulated clock.
    pub(super) clock: SimClock,
    /// The event trace of the run.
    pub(super) trace: Trace,
    /// The monitor that receives the events of all brokers.
    pub(super) monitor: ProbeEventMonitor,
}

impl World {
    /// Creates machines with empty disks, whose brokers start at the first step.
    pub(super) fn new(plan: SimPlan, keep_trace: bool) -> Self {
        set_raft_seed(plan.derive_seed(0x0AF7, 0));
        let plan = Arc::new(plan);
        let sim = turmoil::Builder::new()
            // Turmoil panics if a host reuses the port of a connection that its peer still considers open. With
            // 100 brokers, the clients use up the default range.
            .ephemeral_ports(10_000..=65_535)
            .epoch(SystemTime::UNIX_EPOCH)
            .simulation_duration(Duration::MAX)
            .tick_duration(plan.tick)
            .min_message_latency(LATENCY_MIN)
            .max_message_latency(LATENCY_MAX)
            .rng_seed(plan.derive_seed(0x7EA, 0))
            .tcp_capacity(MAX_TCP_SEGMENTS)
            .enable_random_order()
            .build();
        let clock = SimClock::default();
        let trace = Trace::new(clock.clone(), keep_trace);
        let monitor = ProbeEventMonitor::new(SimCluster::Original, clock.clone(), trace.clone());
        let context = SharedMachineContext {
            plan: plan.clone(),
            clock: clock.clone(),
            trace: trace.clone(),
            monitor: monitor.clone(),
        };
        let machines: Vec<_> = (1..=plan.nodes)
            .map(|id| SimBrokerMachine::new(SimCluster::Original, id, context.clone()))
            .collect();
        let mut world = Self {
            sim,
            machines,
            clones: Vec::new(),
            standbys: Vec::new(),
            clients: Vec::new(),
            plan,
            clock,
            trace,
            monitor,
        };
        for machine in world.machines.clone() {
            world.add_machine(machine);
        }
        world
    }

    fn add_machine(&mut self, machine: Arc<SimBrokerMachine>) {
        let name = machine.name.clone();
        self.sim.host(name.as_str(), move || machine.clone().run_host());
    }

    /// Adds the machines of a cloned cluster. `populate_disk` is called to fill each machine's disk. The
    /// brokers start shortly afterwards.
    pub(super) fn add_cloned_cluster(&mut self, mut populate_disk: impl FnMut(&SimBrokerMachine)) {
        let (plan, clock, trace) = (self.plan.clone(), self.clock.clone(), self.trace.clone());
        // The invariants apply to a single cluster, so the clone gets its own monitor.
        let monitor =
            ProbeEventMonitor::new(SimCluster::Cloned, clock.clone(), Trace::new(clock.clone(), false));
        let context = SharedMachineContext { plan, clock, trace, monitor };
        for id in 1..=self.plan.nodes {
            let machine = SimBrokerMachine::new(SimCluster::Cloned, id, context.clone());
            populate_disk(&machine);
            self.clones.push(machine.clone());
            self.add_machine(machine);
        }
    }

    /// Adds the machines of an independent cluster with the same settings, and returns its monitor.
    pub(super) fn add_standby_cluster(&mut self) -> ProbeEventMonitor {
        let (plan, clock, trace) = (self.plan.clone(), self.clock.clone(), self.trace.clone());
        let monitor = ProbeEventMonitor::new(SimCluster::Standby, clock.clone(), trace.clone());
        let context = SharedMachineContext { plan, clock, trace, monitor };
        for id in 1..=self.plan.nodes {
            let machine = SimBrokerMachine::new(SimCluster::Standby, id, context.clone());
            self.standbys.push(machine.clone());
            self.add_machine(machine);
        }
        context.monitor
    }

    /// Returns the machines of a cluster.
    pub(super) fn cluster(&self, cluster: SimCluster) -> &[Arc<SimBrokerMachine>] {
        match cluster {
            SimCluster::Original => &self.machines,
            SimCluster::Cloned => &self.clones,
            SimCluster::Standby => &self.standbys,
        }
    }

    /// Adds a client machine that runs `host_main`.
    pub(super) fn add_client_machine<F>(&mut self, name: &str, host_main: impl Fn() -> F + 'static)
    where
        F: Future<Output = turmoil::Result> + 'static,
    {
        self.clients.push(name.to_owned());
        self.sim.host(name, host_main);
    }

    /// Runs every machine for one tick.
    ///
    /// # Errors
    /// Fails if a machine's main function fails or panics, which indicates a bug in the test harness.
    pub(super) fn step(&mut self) -> Result<()> {
        self.sim.step().map_err(|error| anyhow!("simulation step failed: {error}"))?;
        self.clock.set(self.sim.elapsed());
        Ok(())
    }

    /// Returns the elapsed simulated time.
    pub(super) fn elapsed(&self) -> Duration {
        self.sim.elapsed()
    }

    /// Returns the machine of the broker with this ID.
    pub(super) fn machine(&self, id: u32) -> Arc<SimBrokerMachine> {
        let index = usize::try_from(id.clamp(1, self.plan.nodes) - 1).unwrap_or(0);
        self.machines[index].clone()
    }

    /// Crashes a machine immediately.
    pub(super) fn crash(&mut self, machine: &SimBrokerMachine, kind: CrashKind) {
        self.trace.record(format_args!("{} crashed: {kind:?}", machine.name));
        // Power off the disk first, so that nothing can write to it while the process is dropped.
        machine.disk.power_off();
        machine.has_process.store(false, std::sync::atomic::Ordering::Relaxed);
        let (sim, name) = (&mut self.sim, machine.name.as_str());
        self.clock.with_frozen(|| sim.crash(name));
        match kind {
            CrashKind::Kill => machine.disk.kill(),
            CrashKind::PowerLoss => machine.disk.crash(),
        }
        machine.state().phase = BrokerPhase::Down;
    }

    /// Starts a broker that is down or has exited.
    pub(super) fn start(&mut self, machine: &SimBrokerMachine) {
        if machine.phase() != BrokerPhase::Down {
            self.crash(machine, CrashKind::Kill);
        }
        let (sim, name) = (&mut self.sim, machine.name.as_str());
        self.clock.with_frozen(|| sim.bounce(name));
        machine.state().phase = BrokerPhase::Starting;
    }
}
