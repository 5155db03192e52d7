//! The simulated machines and their network.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Result, anyhow};
use engine::runtime::set_raft_seed;

use super::machine::{Cluster, Machine, Phase, Surroundings};
use super::plan::Plan;
use super::trace::{SimClock, Trace};
use super::watch::Watch;

/// Latency range of a healthy link, in simulated time. The minimum is one millisecond: machines run
/// sequentially within a tick, so a lower latency could deliver a packet before it was sent.
const LATENCY_MIN: Duration = Duration::from_millis(1);
pub(super) const LATENCY_MAX: Duration = Duration::from_millis(5);

/// Maximum number of unread TCP segments per connection. It is large because held packets arrive all at once,
/// and exceeding the limit would abort the run.
const SEGMENTS_MAX: usize = 1 << 16;

/// The way in which a machine crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Crash {
    /// The process is killed. The page cache survives.
    Kill,
    /// The machine loses power. Unsynced data may be lost or torn.
    Power,
}

/// The complete simulated environment. No host runs between two steps, which is when faults are injected.
pub(super) struct World {
    /// The network and its hosts.
    pub(super) sim: turmoil::Sim<'static>,
    /// The broker machines, ordered by broker ID starting at 1.
    pub(super) machines: Vec<Arc<Machine>>,
    /// The machines of the cloned cluster, if there is one.
    pub(super) copies: Vec<Arc<Machine>>,
    /// Host names of the client machines.
    pub(super) clients: Vec<String>,
    /// The plan generated from the seed.
    pub(super) plan: Arc<Plan>,
    /// The simulated clock.
    pub(super) clock: SimClock,
    /// The event trace of the run.
    pub(super) trace: Trace,
    /// The monitor that receives the events of all brokers.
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

    /// Adds the machines of a cloned cluster. `populate_disk` is called to fill each machine's disk. The
    /// brokers start shortly afterwards.
    pub(super) fn add_copies(&mut self, mut fill: impl FnMut(&Machine)) {
        let (plan, clock, trace) = (self.plan.clone(), self.clock.clone(), self.trace.clone());
        // The invariants apply to a single cluster, so the clone gets its own monitor.
        let watch = Watch::new(clock.clone(), Trace::new(clock.clone(), false));
        let around = Surroundings { plan, clock, trace, watch };
        for id in 1..=self.plan.nodes {
            let machine = Machine::new(Cluster::Copy, id, around.clone());
            fill(&machine);
            self.copies.push(machine.clone());
            self.add_machine(machine);
        }
    }

    /// Adds a client machine that runs `host_main`.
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
    pub(super) fn machine(&self, id: u32) -> Arc<Machine> {
        let at = usize::try_from(id.clamp(1, self.plan.nodes) - 1).unwrap_or(0);
        self.machines[at].clone()
    }

    /// Crashes a machine immediately.
    pub(super) fn crash(&mut self, machine: &Machine, how: Crash) {
        self.trace.note(format_args!("{} crashed: {how:?}", machine.name));
        // Power off the disk first, so that nothing can write to it while the process is dropped.
        machine.disk.power_off();
        let (sim, name) = (&mut self.sim, machine.name.as_str());
        self.clock.frozen(|| sim.crash(name));
        match how {
            Crash::Kill => machine.disk.kill(),
            Crash::Power => machine.disk.crash(),
        }
        machine.life().phase = Phase::Down;
    }

    /// Starts a broker that is down or has exited.
    pub(super) fn start(&mut self, machine: &Machine) {
        if machine.phase() != Phase::Down {
            self.crash(machine, Crash::Kill);
        }
        let (sim, name) = (&mut self.sim, machine.name.as_str());
        self.clock.frozen(|| sim.bounce(name));
        machine.life().phase = Phase::Starting;
    }
}
