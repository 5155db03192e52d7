//! Injects faults into two clusters and the link between them: at the steps of a switchover, and at random
//! times while the operator allows it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use engine::runtime::Random;
use verify::history::FaultOutcome;

use super::plan::{BROKERS, MirrorFault, MirrorSide, SwitchoverStep};
use super::run_context::MirrorRunContext;
use super::step_observer::{ClusterView, observe_steps};
use crate::sim::broker_machine::{BrokerPhase, SimBrokerMachine};
use crate::sim::random::pick;
use crate::sim::sim_cluster::SimCluster;
use crate::sim::world::{CrashKind, World};

/// Range of the interval between two random faults, in milliseconds.
const FAULT_INTERVAL_MS: Range<u64> = 200..3_000;
/// Range of the time for which a crashed broker stays down, in milliseconds.
const DOWNTIME_MS: Range<u64> = 50..2_000;
/// Range of the duration of a network fault, in milliseconds.
const NETWORK_FAULT_MS: Range<u64> = 200..6_000;
/// One in this many steps of a switchover gets a random fault.
const STEP_FAULT_ONE_IN: u64 = 4;

/// The state of the link between the clusters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkState {
    Healthy,
    Cut,
    Held,
}

/// A broker, identified by its cluster and its ID.
type BrokerKey = (SimCluster, u32);

/// Injects and reverts the faults of a run with a mirror.
pub(super) struct MirrorNemesis {
    context: Arc<MirrorRunContext>,
    random: Random,
    next_fault_at: Duration,
    link: LinkState,
    /// The newest fault of the link, and when it ends.
    link_fault: (LinkState, Duration),
    restart_at: BTreeMap<BrokerKey, Duration>,
    reconnect_at: BTreeMap<BrokerKey, Duration>,
    /// Number of injected faults.
    pub(super) injected_count: u64,
}

impl MirrorNemesis {
    /// Creates a nemesis and sets the delay of the link between the clusters.
    pub(super) fn new(world: &World, context: Arc<MirrorRunContext>) -> Self {
        for (a, b) in links_between_clusters() {
            world.sim.set_link_latency(a.as_str(), b.as_str(), context.plan.link_delay);
        }
        Self {
            context,
            random: Random::from_seed(world.plan.derive_seed(0xBAD, 0)),
            next_fault_at: Duration::ZERO,
            link: LinkState::Healthy,
            link_fault: (LinkState::Healthy, Duration::ZERO),
            restart_at: BTreeMap::new(),
            reconnect_at: BTreeMap::new(),
            injected_count: 0,
        }
    }

    /// Reverts the faults that have ended and injects those that are due.
    pub(super) fn poll(&mut self, world: &mut World) {
        self.revert_expired(world);
        let required_fault = self.context.plan.required_fault;
        for step in self.observe_switchover(world) {
            world.trace.record(format_args!("switchover step {step:?}"));
            let fault = match required_fault {
                Some((required_step, fault)) if required_step == step => fault,
                Some(_) if self.random.range(0..STEP_FAULT_ONE_IN) == 0 => {
                    pick(&self.random, &MirrorFault::ALL)
                }
                _ => continue,
            };
            self.inject(world, fault, format!("at {step:?}"));
        }
        let is_due = world.elapsed() >= self.next_fault_at && self.context.state().allows_random_faults;
        if is_due && required_fault.is_some() {
            self.next_fault_at = self.random_deadline(world, FAULT_INTERVAL_MS);
            self.inject(world, pick(&self.random, &MirrorFault::ALL), "at a random time".to_owned());
        }
        self.update_link(world);
        for machine in world.machines.iter().chain(&world.standbys) {
            if let BrokerPhase::Exited(reason) = machine.phase() {
                self.context.report_violation(format!("{} exited: {reason:?}", machine.name));
            }
        }
    }

    fn observe_switchover(&self, world: &World) -> Vec<SwitchoverStep> {
        let (mut state, plan) = (self.context.state(), &self.context.plan);
        let target = state.target;
        let Some(progress) = &mut state.switchover else { return Vec::new() };
        let views = [target.other(), target].map(|cluster| ClusterView::new(world.cluster(cluster), plan));
        observe_steps(progress, views, plan)
    }

    fn inject(&mut self, world: &mut World, fault: MirrorFault, trigger: String) {
        let machines = self.select_machines(world, fault);
        let crash_kind = pick(&self.random, &[CrashKind::Kill, CrashKind::PowerLoss]);
        let names: Vec<&str> = machines.iter().map(|machine| machine.name.as_str()).collect();
        world.trace.record(format_args!("fault {fault:?} {} {trigger}", names.join(" ")));
        self.context.recorder.fault(format!("{fault:?}"), names.join(" "), FaultOutcome::Installed, trigger);
        self.injected_count += 1;
        let network_fault_end = self.random_deadline(world, NETWORK_FAULT_MS);
        match fault {
            MirrorFault::CutLink => self.link_fault = (LinkState::Cut, network_fault_end),
            MirrorFault::HoldLink => self.link_fault = (LinkState::Held, network_fault_end),
            MirrorFault::IsolateController(_) => {
                for machine in machines {
                    let broker = (machine.cluster, machine.id);
                    links_to_peers(broker).for_each(|(a, b)| world.sim.partition(a.as_str(), b.as_str()));
                    self.reconnect_at.insert(broker, network_fault_end);
                }
            }
            _ => {
                for machine in machines.iter().filter(|machine| machine.phase() != BrokerPhase::Down) {
                    world.crash(machine, crash_kind);
                    let restart_at = self.random_deadline(world, DOWNTIME_MS);
                    self.restart_at.insert((machine.cluster, machine.id), restart_at);
                }
            }
        }
    }

    fn select_machines(&self, world: &World, fault: MirrorFault) -> Vec<Arc<SimBrokerMachine>> {
        let target = self.context.state().target;
        let machines = |side: MirrorSide| {
            world.cluster(if side == MirrorSide::Target { target } else { target.other() })
        };
        let with_id = |side: MirrorSide, id: Option<u32>| -> Vec<Arc<SimBrokerMachine>> {
            machines(side).iter().filter(|machine| Some(machine.id) == id).cloned().collect()
        };
        match fault {
            MirrorFault::CutLink | MirrorFault::HoldLink => Vec::new(),
            MirrorFault::CrashCluster(side) => machines(side).to_vec(),
            MirrorFault::CrashBroker(side) => {
                with_id(side, u32::try_from(self.random.range(1..u64::from(BROKERS) + 1)).ok())
            }
            MirrorFault::CrashController(side) | MirrorFault::IsolateController(side) => with_id(
                side,
                machines(side).first().and_then(|machine| machine.context.monitor.metadata_leader()),
            ),
        }
    }

    fn revert_expired(&mut self, world: &mut World) {
        let now = world.elapsed();
        for ((cluster, id), _) in self.restart_at.extract_if(.., |_, at| *at <= now) {
            if let Some(machine) = world.cluster(cluster).iter().find(|machine| machine.id == id).cloned() {
                world.start(&machine);
            }
        }
        for (broker, _) in self.reconnect_at.extract_if(.., |_, at| *at <= now) {
            links_to_peers(broker).for_each(|(a, b)| world.sim.repair(a.as_str(), b.as_str()));
            world.trace.record(format_args!("{} reconnected", broker.0.host_name(broker.1)));
        }
    }

    fn update_link(&mut self, world: &World) {
        let link = match self.link_fault {
            _ if self.context.state().requires_cut_link => LinkState::Cut,
            (link, end) if world.elapsed() < end => link,
            _ => LinkState::Healthy,
        };
        if std::mem::replace(&mut self.link, link) == link {
            return;
        }
        world.trace.record(format_args!("the link between the clusters is {link:?}"));
        for (a, b) in links_between_clusters() {
            match link {
                // Releasing a link also repairs it.
                LinkState::Healthy => world.sim.release(a.as_str(), b.as_str()),
                LinkState::Cut => world.sim.partition(a.as_str(), b.as_str()),
                LinkState::Held => world.sim.hold(a.as_str(), b.as_str()),
            }
        }
    }

    fn random_deadline(&self, world: &World, delay_ms: Range<u64>) -> Duration {
        world.elapsed() + Duration::from_millis(self.random.range(delay_ms))
    }
}

fn links_between_clusters() -> impl Iterator<Item = (String, String)> {
    let pairs = (1..=BROKERS).flat_map(|a| (1..=BROKERS).map(move |b| (a, b)));
    pairs.map(|(a, b)| (SimCluster::Original.host_name(a), SimCluster::Standby.host_name(b)))
}

fn links_to_peers((cluster, id): BrokerKey) -> impl Iterator<Item = (String, String)> {
    let peers = (1..=BROKERS).filter(move |peer| *peer != id);
    peers.map(move |peer| (cluster.host_name(id), cluster.host_name(peer)))
}
