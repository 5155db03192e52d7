//! Network faults: partitions, held packets and high latency.

use std::time::Duration;

use super::super::world::World;
use super::{Answer, Nemesis, StrikeResult, Undo};

type Links = Vec<(String, String)>;

/// Range of durations of a network partition, in milliseconds.
const CUT_MS: std::ops::Range<u64> = 200..8_000;

impl Nemesis {
    /// Returns the host names of all machines except `name`, optionally including the client machines.
    pub(super) fn others(world: &World, name: &str, clients: bool) -> Vec<String> {
        let brokers = world.machines.iter().map(|machine| machine.name.clone());
        let clients = world.clients.iter().filter(|_| clients).cloned();
        brokers.chain(clients).filter(|other| other != name).collect()
    }

    fn coin(&self) -> bool {
        self.random.range(0..2) == 0
    }

    pub(super) fn free_network(&self) -> Result<(), String> {
        if self.network_busy { Err("another network fault is already active".to_owned()) } else { Ok(()) }
    }

    pub(super) fn cut(&mut self, world: &World, links: Links) -> String {
        for (from, to) in &links {
            world.sim.partition_oneway(from.as_str(), to.as_str());
        }
        self.network_busy = true;
        self.later(world, CUT_MS, Undo::Mend(links))
    }

    pub(super) fn isolate(&mut self, world: &World) -> StrikeResult {
        self.free_network()?;
        let machine = self.any(world)?;
        let clients = self.coin();
        let others = Self::others(world, &machine.name, clients);
        let detail = self.cut(world, both_ways(std::slice::from_ref(&machine.name), &others));
        let whom = if clients { "from all" } else { "from brokers" };
        Ok(Answer::installed(&machine.name, format!("{whom} {detail}")))
    }

    pub(super) fn split(&mut self, world: &World) -> StrikeResult {
        self.free_network()?;
        let mut sides: [Vec<String>; 2] = Default::default();
        for machine in &world.machines {
            sides[usize::from(self.coin())].push(machine.name.clone());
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
        let detail = self.cut(world, both_ways(&left, &right));
        Ok(Answer::installed(format!("{} | {}", left.join(" "), right.join(" ")), detail))
    }

    pub(super) fn cut_pair(&mut self, world: &World) -> StrikeResult {
        self.free_network()?;
        let (a, b) = (self.any(world)?, self.any(world)?);
        if a.id == b.id {
            return Err("the same broker was picked twice".to_owned());
        }
        let detail = self.cut(world, both_ways(std::slice::from_ref(&a.name), std::slice::from_ref(&b.name)));
        Ok(Answer::installed(format!("{} {}", a.name, b.name), detail))
    }

    pub(super) fn one_way(&mut self, world: &World) -> StrikeResult {
        self.free_network()?;
        let machine = self.any(world)?;
        let others = Self::others(world, &machine.name, self.random.range(0..4) == 0);
        let deaf = self.coin();
        let link = |other: String| {
            if deaf { (other, machine.name.clone()) } else { (machine.name.clone(), other) }
        };
        let links = others.into_iter().map(link).collect();
        let detail = self.cut(world, links);
        Ok(Answer::installed(
            &machine.name,
            format!("{} {detail}", if deaf { "inbound blocked" } else { "outbound blocked" }),
        ))
    }

    pub(super) fn hold(&mut self, world: &World) -> StrikeResult {
        self.free_network()?;
        let machine = self.any(world)?;
        let others = Self::others(world, &machine.name, self.coin());
        let links: Links = others.into_iter().map(|other| (machine.name.clone(), other)).collect();
        links.iter().for_each(|(a, b)| world.sim.hold(a.as_str(), b.as_str()));
        self.network_busy = true;
        let detail = self.later(world, 500..30_000, Undo::Release(links));
        Ok(Answer::installed(&machine.name, detail))
    }

    pub(super) fn slow_link(&mut self, world: &World) -> StrikeResult {
        self.slow(world, 30..500, Self::coin)
    }

    /// Delays traffic between one broker and its peers by seconds. Clients still reach the broker at normal
    /// speed, so it serves them based on outdated information from its peers.
    pub(super) fn late_beats(&mut self, world: &World) -> StrikeResult {
        self.slow(world, 500..4_000, |_| false)
    }

    fn slow(
        &mut self,
        world: &World,
        ms: std::ops::Range<u64>,
        with_clients: fn(&Self) -> bool,
    ) -> StrikeResult {
        if self.links_slow {
            return Err("a slow-link fault is already active".to_owned());
        }
        let machine = self.any(world)?;
        let latency = Duration::from_millis(self.random.range(ms));
        let others = Self::others(world, &machine.name, with_clients(self));
        let links: Links = others.into_iter().map(|other| (machine.name.clone(), other)).collect();
        links
            .iter()
            .for_each(|(a, b)| world.sim.set_link_max_message_latency(a.as_str(), b.as_str(), latency));
        self.links_slow = true;
        let detail = self.later(world, 500..10_000, Undo::Quicken(links));
        Ok(Answer::installed(&machine.name, format!("{latency:?} {detail}")))
    }
}

/// Returns every directed link between two groups of hosts, in both directions.
pub(super) fn both_ways(left: &[String], right: &[String]) -> Links {
    let pairs = left.iter().flat_map(|a| right.iter().map(move |b| (a.clone(), b.clone())));
    pairs.flat_map(|(a, b)| [(a.clone(), b.clone()), (b, a)]).collect()
}
