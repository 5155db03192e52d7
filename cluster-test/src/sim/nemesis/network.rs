//! Network faults: partitions, held packets and high latency.

use std::time::Duration;

use super::super::world::World;
use super::{FaultFollowUpAction, FaultInjectionOutcome, InjectResult, Nemesis};

type Links = Vec<(String, String)>;

/// Range of durations of a network partition, in milliseconds.
const PARTITION_DURATION_MS: std::ops::Range<u64> = 200..8_000;

impl Nemesis {
    /// Returns the host names of all machines except `name`, optionally including the client machines.
    pub(super) fn other_hosts(world: &World, name: &str, include_clients: bool) -> Vec<String> {
        let brokers = world.machines.iter().map(|machine| machine.name.clone());
        let clients = world.clients.iter().filter(|_| include_clients).cloned();
        brokers.chain(clients).filter(|other| other != name).collect()
    }

    fn flip_coin(&self) -> bool {
        self.random.range(0..2) == 0
    }

    pub(super) fn ensure_no_network_fault(&self) -> Result<(), String> {
        if self.network_fault_active {
            Err("another network fault is already active".to_owned())
        } else {
            Ok(())
        }
    }

    pub(super) fn cut_links(&mut self, world: &World, links: Links) -> String {
        for (from, to) in &links {
            world.sim.partition_oneway(from.as_str(), to.as_str());
        }
        self.network_fault_active = true;
        self.schedule_undo(world, PARTITION_DURATION_MS, FaultFollowUpAction::RepairLinks(links))
    }

    pub(super) fn isolate(&mut self, world: &World) -> InjectResult {
        self.ensure_no_network_fault()?;
        let machine = self.pick_running_broker(world)?;
        let include_clients = self.flip_coin();
        let others = Self::other_hosts(world, &machine.name, include_clients);
        let detail = self.cut_links(world, links_between(std::slice::from_ref(&machine.name), &others));
        let scope = if include_clients { "from all" } else { "from brokers" };
        Ok(FaultInjectionOutcome::injected(&machine.name, format!("{scope} {detail}")))
    }

    pub(super) fn split(&mut self, world: &World) -> InjectResult {
        self.ensure_no_network_fault()?;
        let mut sides: [Vec<String>; 2] = Default::default();
        for machine in &world.machines {
            sides[usize::from(self.flip_coin())].push(machine.name.clone());
        }
        if sides.iter().any(Vec::is_empty) {
            return Err("all brokers were assigned to the same side".to_owned());
        }
        for client in &world.clients {
            // In a third of the cases, a client can reach both sides.
            match self.random.range(0..3) {
                0 => {}
                1 => sides[0].push(client.clone()),
                _ => sides[1].push(client.clone()),
            }
        }
        let [left, right] = sides;
        let detail = self.cut_links(world, links_between(&left, &right));
        Ok(FaultInjectionOutcome::injected(format!("{} | {}", left.join(" "), right.join(" ")), detail))
    }

    pub(super) fn cut_pair(&mut self, world: &World) -> InjectResult {
        self.ensure_no_network_fault()?;
        let (a, b) = (self.pick_running_broker(world)?, self.pick_running_broker(world)?);
        if a.id == b.id {
            return Err("the same broker was picked twice".to_owned());
        }
        let detail = self
            .cut_links(world, links_between(std::slice::from_ref(&a.name), std::slice::from_ref(&b.name)));
        Ok(FaultInjectionOutcome::injected(format!("{} {}", a.name, b.name), detail))
    }

    pub(super) fn cut_one_way(&mut self, world: &World) -> InjectResult {
        self.ensure_no_network_fault()?;
        let machine = self.pick_running_broker(world)?;
        let others = Self::other_hosts(world, &machine.name, self.random.range(0..4) == 0);
        let drop_inbound = self.flip_coin();
        let link = |other: String| {
            if drop_inbound { (other, machine.name.clone()) } else { (machine.name.clone(), other) }
        };
        let links = others.into_iter().map(link).collect();
        let detail = self.cut_links(world, links);
        Ok(FaultInjectionOutcome::injected(
            &machine.name,
            format!("{} {detail}", if drop_inbound { "inbound blocked" } else { "outbound blocked" }),
        ))
    }

    pub(super) fn hold_packets(&mut self, world: &World) -> InjectResult {
        self.ensure_no_network_fault()?;
        let machine = self.pick_running_broker(world)?;
        let others = Self::other_hosts(world, &machine.name, self.flip_coin());
        let links: Links = others.into_iter().map(|other| (machine.name.clone(), other)).collect();
        links.iter().for_each(|(a, b)| world.sim.hold(a.as_str(), b.as_str()));
        self.network_fault_active = true;
        let detail = self.schedule_undo(world, 500..30_000, FaultFollowUpAction::ReleasePackets(links));
        Ok(FaultInjectionOutcome::injected(&machine.name, detail))
    }

    pub(super) fn slow_link(&mut self, world: &World) -> InjectResult {
        self.add_latency(world, 30..500, Self::flip_coin)
    }

    /// Delays traffic between one broker and its peers by seconds. Clients still reach the broker at normal
    /// speed, so it serves them based on outdated information from its peers.
    pub(super) fn delay_heartbeats(&mut self, world: &World) -> InjectResult {
        self.add_latency(world, 500..4_000, |_| false)
    }

    fn add_latency(
        &mut self,
        world: &World,
        latency_ms: std::ops::Range<u64>,
        with_clients: fn(&Self) -> bool,
    ) -> InjectResult {
        if self.links_slow {
            return Err("a slow-link fault is already active".to_owned());
        }
        let machine = self.pick_running_broker(world)?;
        let latency = Duration::from_millis(self.random.range(latency_ms));
        let others = Self::other_hosts(world, &machine.name, with_clients(self));
        let links: Links = others.into_iter().map(|other| (machine.name.clone(), other)).collect();
        links
            .iter()
            .for_each(|(a, b)| world.sim.set_link_max_message_latency(a.as_str(), b.as_str(), latency));
        self.links_slow = true;
        let detail = self.schedule_undo(world, 500..10_000, FaultFollowUpAction::RestoreLinkLatency(links));
        Ok(FaultInjectionOutcome::injected(&machine.name, format!("{latency:?} {detail}")))
    }
}

/// Returns every directed link between two groups of hosts, in both directions.
pub(super) fn links_between(left: &[String], right: &[String]) -> Links {
    let pairs = left.iter().flat_map(|a| right.iter().map(move |b| (a.clone(), b.clone())));
    pairs.flat_map(|(a, b)| [(a.clone(), b.clone()), (b, a)]).collect()
}
