//! The simulated machines and their network.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Result, anyhow};
use engine::runtime::set_raft_seed;

use super::machine::{Cluster, Machine, Phase, Surroundings};
use super::plan::Plan;
use super::trace::{SimClock, Trace};
use super::watch::Watch;

/// Latency of a healthy link. Unit: simulated. At least one millisecond: within a tick the machines run one
/// after the other, so a shorter latency could deliver a packet before it was sent.
const LATENCY_MIN: Duration = Duration::from_millis(1);
pub(super) const LATENCY_MAX: Duration = Duration::from_millis(5);

/// Maximum number of unread segments of a connection. Held packets arrive all at once, and exceeding the
/// limit would abort the run.
const SEGMENTS_MAX: usize = 1 << 16;

/// How a machine goes down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Crash {
    /// The process dies; the page cache survives.
    Kill,
    /// The power is cut; anything not synced may be lost or torn.
    Power,
}

/// The whole simulation. Between two steps nothing runs, so that faults can be injected.
pub(super) struct World {
    /// The network and its hosts.
    pub(super) sim: turmoil::Sim<'static>,
    /// The machines, by number from 1.
    pub(super) machines: Vec<Arc<Machine>>,
    /// The machines of a copy of the cluster, if there is one.
    pub(super) copies: Vec<Arc<Machine>>,
    /// Names of the clients' machines.
    pub(super) clients: Vec<String>,
    /// The choices of the seed.
    pub(super) plan: Arc<Plan>,
    /// Simulated time.
    pub(super) clock: SimClock,
    /// What happened.
    pub(super) trace: Trace,
    /// Events of all brokers.
    pub(super) watch: Watch,
}

impl World {
    /// Creates machines with empty disks, whose brokers start at the first step.
    pub(super) fn new(plan: Plan, keep_trace: bool) -> Self {
        set_raft_seed(plan.derive(0x0AF7, 0));
        let plan = Arc::new(plan);
        let sim = turmoil::Builder::new()
            .epoch(SystemTime::UNIX_EPOCH)
            .simulation_duration(Duration::MAX)
            .tick_duration(plan.tick)
            .min_message_latency(LATENCY_MIN)
            .max_message_latency(LATENCY_MAX)
            .rng_seed(plan.derive(0x7EA, 0))
            .tcp_capacity(SEGMENTS_MAX)
            .enable_random_order()
            .build();
        let clock = SimClock::default();
        let trace = Trace::new(clock.clone(), keep_trace);
        let watch = Watch::new(clock.clone(), trace.clone());
        let surroundings = Surroundings {
            plan: plan.clone(),
            clock: clock.clone(),
            trace: trace.clone(),
            watch: watch.clone(),
        };
        let machines: Vec<_> =
            (1..=plan.nodes).map(|id| Machine::new(Cluster::Original, id, surroundings.clone())).collect();
        let mut world =
            Self { sim, machines, copies: Vec::new(), clients: Vec::new(), plan, clock, trace, watch };
        for machine in world.machines.clone() {
            world.add_machine(machine);
        }
        world
    }

    fn add_machine(&mut self, machine: Arc<Machine>) {
        let name = machine.name.clone();
        self.sim.host(name.as_str(), move || machine.clone().live());
    }

    /// Puts up the machines of a copy of the cluster; `fill` puts onto each disk what it is to have. Their brokers start soon.
    pub(super) fn add_copies(&mut self, mut fill: impl FnMut(&Machine)) {
        let (plan, clock, trace) = (self.plan.clone(), self.clock.clone(), self.trace.clone());
        // The invariants are those of one cluster, so the copy has a listener of its own.
        let watch = Watch::new(clock.clone(), Trace::new(clock.clone(), false));
        let around = Surroundings { plan, clock, trace, watch };
        for id in 1..=self.plan.nodes {
            let machine = Machine::new(Cluster::Copy, id, around.clone());
            fill(&machine);
            self.copies.push(machine.clone());
            self.add_machine(machine);
        }
    }

    /// Adds a machine without a broker, for clients.
    pub(super) fn add_clients<F>(&mut self, name: &str, software: impl Fn() -> F + 'static)
    where
        F: Future<Output = turmoil::Result> + 'static,
    {
        self.clients.push(name.to_owned());
        self.sim.host(name, software);
    }

    /// Runs every machine for one tick.
    ///
    /// # Errors
    /// If the software of a machine failed or panicked, which is a fault of the harness.
    pub(super) fn step(&mut self) -> Result<()> {
        self.sim.step().map_err(|error| anyhow!("simulation step failed: {error}"))?;
        self.clock.set(self.sim.elapsed());
        Ok(())
    }

    /// Simulated time so far.
    pub(super) fn elapsed(&self) -> Duration {
        self.sim.elapsed()
    }

    /// The machine of a broker.
    pub(super) fn machine(&self, id: u32) -> Arc<Machine> {
        let at = usize::try_from(id.clamp(1, self.plan.nodes) - 1).unwrap_or(0);
        self.machines[at].clone()
    }

    /// Stops a machine immediately.
    pub(super) fn crash(&mut self, machine: &Machine, how: Crash) {
        self.trace.note(format_args!("{} crashed: {how:?}", machine.name));
        // The disk first, so that nothing can write to it while the process is dropped.
        machine.disk.power_off();
        let (sim, name) = (&mut self.sim, machine.name.as_str());
        self.clock.frozen(|| sim.crash(name));
        match how {
            Crash::Kill => machine.disk.kill(),
            Crash::Power => machine.disk.crash(),
        }
        machine.life().phase = Phase::Down;
    }

    /// Starts a broker that is down or has ended.
    pub(super) fn start(&mut self, machine: &Machine) {
        if machine.phase() != Phase::Down {
            self.crash(machine, Crash::Kill);
        }
        let (sim, name) = (&mut self.sim, machine.name.as_str());
        self.clock.frozen(|| sim.bounce(name));
        machine.life().phase = Phase::Starting;
    }
}
