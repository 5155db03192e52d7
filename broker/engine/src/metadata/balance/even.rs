//! Balances replica load and leader load across brokers.
//!
//! Each step moves load from a more loaded broker to a less loaded one, and only if the destination remains
//! below the source's previous load. This guarantees termination.

use std::collections::BTreeSet;

use wire::ids::{BrokerId, RaftGroupId};

use super::planner::{Planner, brokers_of, partitions};
use super::weights::leads;
use crate::metadata::command::Command;
use crate::metadata::image::{Partition, Replica, Topic};

/// The tolerated load difference between two brokers, in percent of the mean broker load.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tolerance {
    replicas: u64,
    leaders: u64,
}

impl Tolerance {
    /// The tolerance for automatic rebalancing. A move costs more than a small imbalance does, and traffic
    /// changes constantly.
    pub(super) const USUAL: Self = Self { replicas: 10, leaders: 25 };
    /// Balances as evenly as possible.
    pub(super) const NONE: Self = Self { replicas: 0, leaders: 0 };
}

/// Plans replica moves that balance the replica load.
pub(super) fn replicas(planner: &mut Planner<'_>, tolerance: Tolerance) {
    let mut planned = BTreeSet::new();
    loop {
        let before = planner.commands.len();
        let brokers = by_load(planner, |planner, broker| planner.weights.load(broker));
        let spare = margin(&brokers, tolerance.replicas);
        let found = pairs(&brokers, spare).find_map(|(from, to)| {
            let best = best_replica(planner, &planned, (from, to), spare)?;
            Some((from, to, best))
        });
        let Some((from, to, (topic, group, old))) = found else { return };
        planned.insert(group);
        planner.push(group, Command::ReplaceReplica { group, old: old.id, to }, Some(to));
        planner.weights.leaves((topic, group), from);
        if planner.commands.len() == before {
            return;
        }
    }
}

/// Plans preferred leader changes among in-sync replicas that balance the leader load.
pub(super) fn leaders(planner: &mut Planner<'_>, tolerance: Tolerance) {
    let mut planned = BTreeSet::new();
    loop {
        let brokers = by_load(planner, |planner, broker| planner.weights.led(broker));
        let spare = margin(&brokers, tolerance.leaders);
        let found = pairs(&brokers, spare)
            .find_map(|(from, to)| Some((from, to, best_leader(planner, &planned, (from, to), spare)?)));
        let Some((from, to, (group, next))) = found else { return };
        planned.insert(group);
        planner.commands.push(Command::PreferReplica { group, replica: next.id });
        planner.weights.hands_over(group, from, to);
    }
}

/// Returns the eligible brokers with their loads, least loaded first.
fn by_load(planner: &Planner<'_>, load: impl Fn(&Planner<'_>, BrokerId) -> u64) -> Vec<(u64, BrokerId)> {
    let brokers = planner.ground.image.brokers.values().filter(|broker| broker.is_eligible());
    let mut brokers: Vec<(u64, BrokerId)> =
        brokers.map(|broker| (load(planner, broker.id), broker.id)).collect();
    brokers.sort_unstable();
    brokers
}

fn margin(brokers: &[(u64, BrokerId)], percent: u64) -> u64 {
    let all: u64 = brokers.iter().map(|(load, _)| load).sum();
    (all / (brokers.len() as u64).max(1)).saturating_mul(percent) / 100
}

/// Returns the (source, destination) pairs whose loads differ by more than `margin`, starting with the most
/// loaded source and the least loaded destination.
fn pairs(brokers: &[(u64, BrokerId)], spare: u64) -> impl Iterator<Item = (BrokerId, BrokerId)> + '_ {
    brokers.iter().rev().flat_map(move |(much, from)| {
        let poorer = brokers.iter().take_while(move |(little, _)| little.saturating_add(spare) < *much);
        poorer.map(move |(_, to)| (*from, *to))
    })
}

/// Selects a replica to move from `from` to `to`, preferring the topic whose replica counts differ most
/// between the two brokers.
fn best_replica(
    planner: &Planner<'_>,
    planned: &BTreeSet<RaftGroupId>,
    (from, to): (BrokerId, BrokerId),
    spare: u64,
) -> Option<(wire::ids::TopicId, RaftGroupId, Replica)> {
    if !planner.takes(to) {
        return None;
    }
    let weights = &planner.weights;
    let (much, little) = (weights.load(from), weights.load(to));
    let fits = |partition: &Partition| {
        let settled =
            !partition.is_moving() && !partition.is_under_replicated() && partition.leader.is_some();
        let others: Vec<BrokerId> =
            brokers_of(partition).into_iter().filter(|broker| *broker != from).collect();
        settled
            && !planned.contains(&partition.group)
            && !planner.ordered.contains_key(&partition.group)
            && partition.replica_on(to).is_none()
            && weights.can_add(partition.group, to)
            && planner.same_rack(to, &others) <= planner.same_rack(from, &others)
            && little.saturating_add(weights.on(partition.group, to)).saturating_add(spare) < much
    };
    let movable = partitions(planner.ground.image).filter_map(|(topic, partition)| {
        let old = partition.replicas.iter().find(|replica| replica.broker == from)?;
        fits(partition).then_some((topic, partition, *old))
    });
    let skew = |topic: &Topic| {
        i64::from(weights.of_topic(topic.id, from)) - i64::from(weights.of_topic(topic.id, to))
    };
    movable
        .max_by_key(|(topic, partition, _)| (skew(topic), std::cmp::Reverse(partition.group)))
        .map(|(topic, partition, old)| (topic.id, partition.group, old))
}

fn best_leader(
    planner: &Planner<'_>,
    planned: &BTreeSet<RaftGroupId>,
    (from, to): (BrokerId, BrokerId),
    spare: u64,
) -> Option<(RaftGroupId, Replica)> {
    let weights = &planner.weights;
    let (much, little) = (weights.led(from), weights.led(to));
    partitions(planner.ground.image).find_map(|(_, partition)| {
        let next = partition.replicas.iter().find(|replica| replica.broker == to)?;
        let weight = weights.of_leader(partition.group);
        let fits = leads(partition) == Some(from)
            && !partition.is_moving()
            && !planned.contains(&partition.group)
            && !planner.ordered.contains_key(&partition.group)
            && partition.isr.contains(&next.id)
            && little.saturating_add(weight).saturating_add(spare) < much;
        fits.then_some((partition.group, *next))
    })
}
