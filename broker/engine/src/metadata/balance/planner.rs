//! Plans moves one after the other, each with those before it in mind.

use std::collections::{BTreeMap, BTreeSet};

use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::weights::Weights;
use crate::metadata::command::Command;
use crate::metadata::image::{MetadataImage, Partition, Replica, Topic};
use crate::metadata::job::{JobEnd, Order, Outcome};
use crate::metadata::loads::Loads;

/// Replicas on their way at the same time, in the whole cluster and to one broker. Each pulls a whole partition; how fast, the receiver
/// says for all together, so small ones need not wait for each other.
pub(super) const MOVING_MAX: usize = 64;
const ARRIVING_MAX: usize = 16;

/// What the plan rests on.
#[derive(Debug, Clone)]
pub(crate) struct Ground<'a> {
    pub(crate) image: &'a MetadataImage,
    pub(crate) loads: &'a Loads,
    /// Brokers whose disks lack room: they get nothing.
    pub(crate) full: &'a BTreeSet<BrokerId>,
    /// Brokers that have been dead for longer than `cluster.replace_after`.
    pub(crate) gone: &'a BTreeSet<BrokerId>,
    /// Load is evened out without an order.
    pub(crate) evens: bool,
    /// Only so much moves at the same time; without it everything is planned at once.
    pub(crate) bounded: bool,
    /// The time that commands carry.
    pub(crate) now_ms: i64,
}

pub(super) fn partitions(image: &MetadataImage) -> impl Iterator<Item = (&Topic, &Partition)> {
    image.live_topics().flat_map(|topic| topic.partitions.iter().map(|partition| (&**topic, &**partition)))
}

pub(super) fn brokers_of(partition: &Partition) -> BTreeSet<BrokerId> {
    partition.replicas.iter().map(|replica| replica.broker).collect()
}

/// What is planned so far.
pub(super) struct Planner<'a> {
    pub(super) ground: &'a Ground<'a>,
    pub(super) weights: Weights<'a>,
    /// Where operators want partitions to be.
    pub(super) ordered: BTreeMap<RaftGroupId, &'a [BrokerId]>,
    /// Replicas that are on their way, those planned here too.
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

    /// Looks what one partition needs, and plans it.
    pub(super) fn look(&mut self, topic: &Topic, partition: &Partition) {
        // What cannot arrive any more is called off by the partition's leader, who knows whether it votes.
        if partition.is_moving() {
            return;
        }
        // The broker is back without its disk: it is given the replica anew, unless it is to have none.
        let returns = |replica: &Replica| {
            let back = self.ground.image.broker(replica.broker).is_some_and(|broker| broker.is_eligible());
            back && self.ground.image.is_lost(*replica)
        };
        if let Some(lost) = partition.replicas.iter().find(|replica| returns(replica)) {
            // The first few are begun whatever their size. If those wait for room, smaller ones go past them.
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
        // Without a leader nobody can change the members of the group.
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
        // What comes now can wait until all are in sync.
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

    /// One step of a partition towards the brokers that an operator named.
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

    /// Plans a move, if not too many are under way.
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

    /// The best broker for another replica of a partition, in the place of one that goes.
    pub(super) fn place_for(
        &self,
        topic: &Topic,
        partition: &Partition,
        goes: Option<ReplicaId>,
    ) -> Option<BrokerId> {
        let stay: Vec<BrokerId> =
            partition.replicas.iter().filter(|r| Some(r.id) != goes).map(|r| r.broker).collect();
        let candidates = self.ground.image.brokers.values().filter(|broker| {
            // One that goes is still there until the new one has caught up.
            partition.replica_on(broker.id).is_none()
                && self.fits(broker.id)
                && self.weights.can_add(partition.group, broker.id)
        });
        // The best one is waited for: what goes to another now would have to move again.
        let best = candidates
            .min_by_key(|broker| {
                let cramped = self.same_rack(broker.id, &stay);
                (cramped, self.weights.of_topic(topic.id, broker.id), self.weights.load(broker.id), broker.id)
            })
            .map(|broker| broker.id);
        best.filter(|broker| self.takes(*broker))
    }

    /// True if a broker may be given a replica now.
    pub(super) fn takes(&self, broker: BrokerId) -> bool {
        self.fits(broker) && !(self.ground.bounded && self.weights.arriving(broker) >= ARRIVING_MAX)
    }

    /// True if a broker may be given replicas at all.
    fn fits(&self, broker: BrokerId) -> bool {
        let entry = self.ground.image.broker(broker);
        entry.is_some_and(|entry| entry.is_eligible()) && !self.ground.full.contains(&broker)
    }

    /// True if nobody waits for a broker: it has been dead for long, or it is dead and was to be emptied.
    pub(super) fn is_gone(&self, broker: BrokerId) -> bool {
        let entry = self.ground.image.broker(broker);
        self.ground.gone.contains(&broker) || entry.is_none_or(|entry| entry.fenced && entry.draining)
    }

    /// True if an operator wants nothing to be left on a broker.
    pub(super) fn shall_be_empty(&self, broker: BrokerId) -> bool {
        self.ground.image.broker(broker).is_some_and(|entry| entry.draining)
    }

    /// How many of these brokers stand in the rack of another one.
    pub(super) fn same_rack(&self, broker: BrokerId, others: &[BrokerId]) -> usize {
        let rack = |id: BrokerId| {
            self.ground.image.broker(id).map(|entry| &entry.rack).filter(|rack| !rack.is_empty())
        };
        let own = rack(broker);
        others.iter().filter(|other| own.is_some() && rack(**other) == own).count()
    }

    /// A replica that shares its rack with another one of the partition while a broker of a free rack could take it.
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

    /// The replica that a partition with too many misses least.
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
