//! The move planner. It plans one move at a time and takes the moves that it has already planned into
//! account.

use std::collections::{BTreeMap, BTreeSet};

use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::weights::Weights;
use crate::metadata::command::Command;
use crate::metadata::image::{MetadataImage, Partition, Replica, Topic};
use crate::metadata::job::{JobEnd, Order, Outcome};
use crate::metadata::loads::Loads;

/// Maximum number of concurrent replica moves in the cluster, and to a single broker. Each move copies a
/// whole partition. The destination throttles all of its copies together, so small partitions need not wait
/// for each other.
pub(super) const MOVING_MAX: usize = 64;
const ARRIVING_MAX: usize = 16;

/// The cluster state and options from which a plan is computed.
#[derive(Debug, Clone)]
pub(crate) struct Ground<'a> {
    pub(crate) image: &'a MetadataImage,
    pub(crate) loads: &'a Loads,
    /// Brokers that are low on disk space or reject writes. They receive no new replicas.
    pub(crate) full: &'a BTreeSet<BrokerId>,
    /// Brokers that have been dead for longer than `cluster.replace_after`.
    pub(crate) gone: &'a BTreeSet<BrokerId>,
    /// Whether to balance the load even if no rebalance job is running.
    pub(crate) evens: bool,
    /// Whether to limit the number of concurrent moves. If false, all moves are planned at once.
    pub(crate) bounded: bool,
    /// The timestamp for the planned commands, as Unix time in milliseconds.
    pub(crate) now_ms: i64,
}

pub(super) fn partitions(image: &MetadataImage) -> impl Iterator<Item = (&Topic, &Partition)> {
    image.live_topics().flat_map(|topic| topic.partitions.iter().map(|partition| (&**topic, &**partition)))
}

pub(super) fn brokers_of(partition: &Partition) -> BTreeSet<BrokerId> {
    partition.replicas.iter().map(|replica| replica.broker).collect()
}

/// Accumulates the planned commands and the broker loads that result from them.
pub(super) struct Planner<'a> {
    pub(super) ground: &'a Ground<'a>,
    pub(super) weights: Weights<'a>,
    /// The target brokers of each partition that has a running reassignment job.
    pub(super) ordered: BTreeMap<RaftGroupId, &'a [BrokerId]>,
    /// Number of moves in flight, including those that this planner has added.
    pub(super) moving: usize,
    pub(super) commands: Vec<Command>,
}

impl<'a> Planner<'a> {
    pub(super) fn new(ground: &'a Ground<'a>) -> Self {
        let moving = partitions(ground.image).filter(|(_, partition)| partition.is_moving()).count();
        let orders = ground.image.running_jobs().filter_map(|job| match &job.start.order {
            Order::Move { group, to } => Some((*group, to.as_slice())),
            _ => None,
        });
        let weights = Weights::new(ground.image, ground.loads);
        Self { ground, weights, ordered: orders.collect(), moving, commands: Vec::new() }
    }

    /// Plans the most urgent move for a partition, if it needs one.
    pub(super) fn look(&mut self, topic: &Topic, partition: &Partition) {
        // A move that can no longer complete is cancelled by the partition leader, which knows whether the
        // new replica is already a voter.
        if partition.is_moving() {
            return;
        }
        // If a broker has returned with an empty disk, its replica is rebuilt there, unless the broker is
        // draining.
        let returns = |replica: &Replica| {
            let back = self.ground.image.broker(replica.broker).is_some_and(|broker| broker.is_eligible());
            back && self.ground.image.is_lost(*replica)
        };
        if let Some(lost) = partition.replicas.iter().find(|replica| returns(replica)) {
            // The controller starts the first few rebuilds regardless of size. While those wait for disk
            // space, smaller replicas that fit are started here.
            let (group, to) = (partition.group, lost.broker);
            if self.ground.bounded && self.takes(to) && self.weights.has_room(group, to) {
                self.push(group, Command::ReplaceReplica { group, old: lost.id, to }, Some(to));
            }
            return;
        }
        let wanted = usize::try_from(topic.replication_factor).unwrap_or(usize::MAX);
        let never_returns = |replica: &Replica| {
            self.is_gone(replica.broker)
                || self.shall_be_empty(replica.broker) && self.ground.image.is_lost(*replica)
        };
        let gone = partition.replicas.iter().find(|replica| never_returns(replica));
        // The membership of a Raft group cannot be changed without a leader.
        if partition.leader.is_none() {
            return;
        }
        if let Some(gone) = gone {
            if partition.replicas.len() > wanted {
                self.drop(partition, gone.id);
            } else {
                self.replace(topic, partition, *gone);
            }
            return;
        }
        if partition.replicas.len() < wanted {
            if let Some(to) = self.place_for(topic, partition, None) {
                self.push(partition.group, Command::PlaceReplica { group: partition.group, to }, Some(to));
            }
            return;
        }
        // The remaining moves are not urgent, so they wait until all replicas are in sync.
        if partition.is_under_replicated() {
            return;
        }
        if let Some(to) = self.ordered.get(&partition.group).copied() {
            self.follow(partition, to);
        } else if let Some(leaving) =
            partition.replicas.iter().find(|replica| self.shall_be_empty(replica.broker)).copied()
        {
            if partition.replicas.len() > wanted {
                self.drop(partition, leaving.id);
            } else {
                self.replace(topic, partition, leaving);
            }
        } else if partition.replicas.len() > wanted {
            if let Some(spare) = self.most_dispensable(partition) {
                self.drop(partition, spare);
            }
        } else if let Some(cramped) = self.cramped(partition) {
            self.replace(topic, partition, cramped);
        }
    }

    /// Plans the next step of a reassignment to the brokers in `to`.
    fn follow(&mut self, partition: &Partition, to: &[BrokerId]) {
        let group = partition.group;
        let have = brokers_of(partition);
        let missing = to.iter().find(|broker| !have.contains(broker)).copied();
        let spare = partition.replicas.iter().find(|replica| !to.contains(&replica.broker));
        match (missing, spare) {
            (Some(to), _) if !self.takes(to) || !self.weights.is_below_replica_limit(to) => {}
            (Some(to), Some(old)) => {
                self.push(group, Command::ReplaceReplica { group, old: old.id, to }, Some(to));
            }
            (Some(to), None) => self.push(group, Command::PlaceReplica { group, to }, Some(to)),
            (None, Some(spare)) => self.drop(partition, spare.id),
            (None, None) => {}
        }
    }

    fn replace(&mut self, topic: &Topic, partition: &Partition, old: Replica) {
        if let Some(to) = self.place_for(topic, partition, Some(old.id)) {
            let group = partition.group;
            self.push(group, Command::ReplaceReplica { group, old: old.id, to }, Some(to));
        }
    }

    fn drop(&mut self, partition: &Partition, replica: ReplicaId) {
        if partition.replicas.len() > 1 {
            self.push(partition.group, Command::DropReplica { group: partition.group, replica }, None);
        }
    }

    /// Adds a move to the plan, unless the limit on concurrent moves has been reached.
    pub(super) fn push(&mut self, group: RaftGroupId, command: Command, to: Option<BrokerId>) {
        if self.ground.bounded && self.moving >= MOVING_MAX {
            return;
        }
        if let (Some(to), Some((topic, _))) = (to, self.ground.image.group(group)) {
            self.weights.arrives((topic.id, group), to);
        }
        self.moving += 1;
        self.commands.push(command);
    }

    /// Selects the best broker for a new replica of a partition. `replaced` is the replica that the new one
    /// replaces, if any.
    pub(super) fn place_for(
        &self,
        topic: &Topic,
        partition: &Partition,
        goes: Option<ReplicaId>,
    ) -> Option<BrokerId> {
        let stay: Vec<BrokerId> =
            partition.replicas.iter().filter(|r| Some(r.id) != goes).map(|r| r.broker).collect();
        let candidates = self.ground.image.brokers.values().filter(|broker| {
            // The replaced replica stays until the new one has caught up, so its broker is not a candidate
            // either.
            partition.replica_on(broker.id).is_none()
                && self.fits(broker.id)
                && self.weights.can_add(partition.group, broker.id)
        });
        // If the best broker is busy, wait for it. A replica placed on another broker would have to move
        // again later.
        let best = candidates
            .min_by_key(|broker| {
                let cramped = self.same_rack(broker.id, &stay);
                (cramped, self.weights.of_topic(topic.id, broker.id), self.weights.load(broker.id), broker.id)
            })
            .map(|broker| broker.id);
        best.filter(|broker| self.takes(*broker))
    }

    /// Returns true if `broker` can receive another replica right now.
    pub(super) fn takes(&self, broker: BrokerId) -> bool {
        self.fits(broker) && !(self.ground.bounded && self.weights.arriving(broker) >= ARRIVING_MAX)
    }

    /// Returns true if `broker` is eligible for new replicas and is not full.
    fn fits(&self, broker: BrokerId) -> bool {
        let entry = self.ground.image.broker(broker);
        entry.is_some_and(|entry| entry.is_eligible()) && !self.ground.full.contains(&broker)
    }

    /// Returns true if `broker` is not expected to return: it has been dead for too long, it is dead and
    /// draining, or it is not registered.
    pub(super) fn is_gone(&self, broker: BrokerId) -> bool {
        let entry = self.ground.image.broker(broker);
        self.ground.gone.contains(&broker) || entry.is_none_or(|entry| entry.fenced && entry.draining)
    }

    /// Returns true if an operator has requested that all replicas move off `broker`.
    pub(super) fn shall_be_empty(&self, broker: BrokerId) -> bool {
        self.ground.image.broker(broker).is_some_and(|entry| entry.draining)
    }

    /// Counts the brokers in `others` that are in the same rack as `broker`.
    pub(super) fn same_rack(&self, broker: BrokerId, others: &[BrokerId]) -> usize {
        let rack = |id: BrokerId| {
            self.ground.image.broker(id).map(|entry| &entry.rack).filter(|rack| !rack.is_empty())
        };
        let own = rack(broker);
        others.iter().filter(|other| own.is_some() && rack(**other) == own).count()
    }

    /// Finds a replica that shares a rack with another replica of the partition and could move to a broker in
    /// an unused rack.
    fn cramped(&self, partition: &Partition) -> Option<Replica> {
        let all: Vec<BrokerId> = partition.replicas.iter().map(|replica| replica.broker).collect();
        let others = |own: BrokerId| all.iter().copied().filter(|other| *other != own).collect::<Vec<_>>();
        let shares = |replica: &&Replica| self.same_rack(replica.broker, &others(replica.broker)) > 0;
        let cramped = partition.replicas.iter().rfind(shares)?;
        let stay = others(cramped.broker);
        let better = self.ground.image.brokers.values().any(|broker| {
            let racked = !broker.rack.is_empty();
            racked
                && !all.contains(&broker.id)
                && self.takes(broker.id)
                && self.weights.can_add(partition.group, broker.id)
                && self.same_rack(broker.id, &stay) == 0
        });
        better.then_some(*cramped)
    }

    /// Selects the replica to remove from a partition that has too many. It prefers replicas that share a
    /// rack, then followers, then replicas on more loaded brokers.
    fn most_dispensable(&self, partition: &Partition) -> Option<ReplicaId> {
        let all: Vec<BrokerId> = partition.replicas.iter().map(|replica| replica.broker).collect();
        let worth = |replica: &&Replica| {
            let others: Vec<BrokerId> =
                all.iter().copied().filter(|other| *other != replica.broker).collect();
            let leads = Some(replica.id) == partition.leader;
            (self.same_rack(replica.broker, &others), !leads, self.weights.load(replica.broker), replica.id)
        };
        partition.replicas.iter().max_by_key(worth).map(|replica| replica.id)
    }

    pub(super) fn end_rebalance(&mut self) {
        let jobs = self.ground.image.running_jobs().filter(|job| job.start.order == Order::Rebalance);
        let end = JobEnd { time_ms: self.ground.now_ms, outcome: Outcome::Done };
        let ended = jobs.map(|job| Command::EndJob { number: job.number, end: end.clone() });
        self.commands.extend(ended);
    }
}
