//! Balances replica load and leader load across brokers.
//!
//! Each step moves load from a more loaded broker to a less loaded one, and only if the destination remains
//! below the source's previous load. This guarantees termination.

use std::collections::BTreeSet;

use wire::ids::{BrokerId, RaftGroupId};

use super::load_model::preferred_leader_broker;
use super::plan_builder::{MovePlanner, live_partitions, replica_brokers};
use crate::metadata::command::Command;
use crate::metadata::image::{Partition, Replica, Topic};
use crate::metadata::job::JobSpec;

/// The tolerated load difference between two brokers, in percent of the mean broker load.
#[derive(Debug, Clone, Copy)]
pub(super) struct ImbalanceTolerance {
    replicas: u64,
    leaders: u64,
}

impl ImbalanceTolerance {
    /// The tolerance for automatic rebalancing. A move costs more than a small imbalance does, and traffic
    /// changes constantly.
    pub(super) const DEFAULT: Self = Self { replicas: 10, leaders: 25 };
    /// Balances as evenly as possible.
    pub(super) const NONE: Self = Self { replicas: 0, leaders: 0 };
}

/// Plans replica moves that balance the replica load.
pub(super) fn balance_replicas(planner: &mut MovePlanner<'_>, tolerance: ImbalanceTolerance) {
    let mut planned = BTreeSet::new();
    loop {
        let command_count = planner.commands.len();
        let brokers = brokers_by_load(planner, |planner, broker| planner.weights.replica_load(broker));
        let margin = tolerance_margin(&brokers, tolerance.replicas);
        let candidate = imbalanced_pairs(&brokers, margin).find_map(|(from, to)| {
            let best = select_replica_to_move(planner, &planned, from, to, margin)?;
            Some((from, to, best))
        });
        let Some((from, to, (topic, group, old))) = candidate else { return };
        planned.insert(group);
        planner.add_move(group, Command::ReplaceReplica { group, old: old.id, to }, Some(to));
        planner.weights.record_outgoing(topic, group, from);
        if planner.commands.len() == command_count {
            return;
        }
    }
}

/// Plans preferred leader changes among in-sync replicas that balance the leader load.
pub(super) fn balance_leaders(planner: &mut MovePlanner<'_>, tolerance: ImbalanceTolerance) {
    let mut planned = BTreeSet::new();
    loop {
        let brokers = brokers_by_load(planner, |planner, broker| planner.weights.leader_load(broker));
        let margin = tolerance_margin(&brokers, tolerance.leaders);
        let candidate = imbalanced_pairs(&brokers, margin).find_map(|(from, to)| {
            Some((from, to, select_leader_to_move(planner, &planned, from, to, margin)?))
        });
        let Some((from, to, (group, new_leader))) = candidate else { return };
        planned.insert(group);
        planner.commands.push(Command::SetPreferredLeader { group, replica: new_leader.id });
        planner.weights.record_leader_change(group, from, to);
    }
}

/// Only a rebalance that an operator has requested undoes a manual replica assignment.
fn partitions_to_balance<'a>(planner: &MovePlanner<'a>) -> impl Iterator<Item = (&'a Topic, &'a Partition)> {
    let image = planner.input.image;
    let is_requested = image.running_jobs().any(|job| job.start.spec == JobSpec::Rebalance);
    live_partitions(image).filter(move |(topic, _)| is_requested || !topic.attributes.is_placed_manually)
}

/// Returns the eligible brokers with their loads, least loaded first.
fn brokers_by_load(
    planner: &MovePlanner<'_>,
    load: impl Fn(&MovePlanner<'_>, BrokerId) -> u64,
) -> Vec<(u64, BrokerId)> {
    let brokers = planner.input.image.brokers.values().filter(|broker| broker.is_eligible());
    let mut brokers: Vec<(u64, BrokerId)> =
        brokers.map(|broker| (load(planner, broker.id), broker.id)).collect();
    brokers.sort_unstable();
    brokers
}

fn tolerance_margin(brokers: &[(u64, BrokerId)], percent: u64) -> u64 {
    let total: u64 = brokers.iter().map(|(load, _)| load).sum();
    (total / (brokers.len() as u64).max(1)).saturating_mul(percent) / 100
}

/// Returns the (source, destination) pairs whose loads differ by more than `margin`, starting with the most
/// loaded source and the least loaded destination.
fn imbalanced_pairs(
    brokers: &[(u64, BrokerId)],
    margin: u64,
) -> impl Iterator<Item = (BrokerId, BrokerId)> + '_ {
    brokers.iter().rev().flat_map(move |(source_load, from)| {
        let less_loaded = brokers
            .iter()
            .take_while(move |(target_load, _)| target_load.saturating_add(margin) < *source_load);
        less_loaded.map(move |(_, to)| (*from, *to))
    })
}

/// Selects a replica to move from `from` to `to`, preferring the topic whose replica counts differ most
/// between the two brokers.
fn select_replica_to_move(
    planner: &MovePlanner<'_>,
    planned: &BTreeSet<RaftGroupId>,
    from: BrokerId,
    to: BrokerId,
    margin: u64,
) -> Option<(wire::ids::TopicId, RaftGroupId, Replica)> {
    if !planner.can_receive_now(to) {
        return None;
    }
    let weights = &planner.weights;
    let (source_load, target_load) = (weights.replica_load(from), weights.replica_load(to));
    let can_move = |partition: &Partition| {
        let is_stable =
            !partition.is_moving() && !partition.is_under_replicated() && partition.leader.is_some();
        let others: Vec<BrokerId> =
            replica_brokers(partition).into_iter().filter(|broker| *broker != from).collect();
        is_stable
            && !planned.contains(&partition.group)
            && !planner.reassignments.contains_key(&partition.group)
            && partition.replica_on(to).is_none()
            && weights.can_add(partition.group, to)
            && planner.count_same_rack(to, &others) <= planner.count_same_rack(from, &others)
            && target_load.saturating_add(weights.replica_weight(partition.group, to)).saturating_add(margin)
                < source_load
    };
    let movable = partitions_to_balance(planner).filter_map(|(topic, partition)| {
        let old = partition.replicas.iter().find(|replica| replica.broker == from)?;
        can_move(partition).then_some((topic, partition, *old))
    });
    let skew = |topic: &Topic| {
        i64::from(weights.topic_replica_count(topic.id, from))
            - i64::from(weights.topic_replica_count(topic.id, to))
    };
    movable
        .max_by_key(|(topic, partition, _)| (skew(topic), std::cmp::Reverse(partition.group)))
        .map(|(topic, partition, old)| (topic.id, partition.group, old))
}

fn select_leader_to_move(
    planner: &MovePlanner<'_>,
    planned: &BTreeSet<RaftGroupId>,
    from: BrokerId,
    to: BrokerId,
    margin: u64,
) -> Option<(RaftGroupId, Replica)> {
    let weights = &planner.weights;
    let (source_load, target_load) = (weights.leader_load(from), weights.leader_load(to));
    partitions_to_balance(planner).find_map(|(_, partition)| {
        let new_leader = partition.replicas.iter().find(|replica| replica.broker == to)?;
        let weight = weights.leader_weight(partition.group);
        let can_move = preferred_leader_broker(partition) == Some(from)
            && !partition.is_moving()
            && !planned.contains(&partition.group)
            && !planner.reassignments.contains_key(&partition.group)
            && partition.isr.contains(&new_leader.id)
            && target_load.saturating_add(weight).saturating_add(margin) < source_load;
        can_move.then_some((partition.group, *new_leader))
    })
}
