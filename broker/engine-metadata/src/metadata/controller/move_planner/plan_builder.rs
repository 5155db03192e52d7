//! The move planner. It plans one move at a time and takes the moves that it has already planned into
//! account.

use std::collections::{BTreeMap, BTreeSet};

use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::load_model::LoadModel;
use crate::metadata::command::Command;
use crate::metadata::controller::broker_load::ClusterLoad;
use crate::metadata::image::{MetadataImage, Partition, Replica, Topic};
use crate::metadata::job::{JobEndRecord, JobOutcome, JobSpec};

/// Maximum number of concurrent replica moves in the cluster, and to a single broker. Each move copies a
/// whole partition. The destination throttles all of its copies together, so small partitions need not wait
/// for each other.
pub(super) const MAX_CONCURRENT_MOVES: usize = 64;
const MAX_INCOMING_PER_BROKER: usize = 16;
/// A partition up to this size is copied in less time than its membership change takes.
pub(super) const SMALL_PARTITION_BYTES: u64 = 1 << 20;
/// Maximum number of small replicas that one broker rebuilds concurrently. They are exempt from the limits above.
/// Each round of rebuilds costs a pass over all partitions, so a large cluster needs large rounds.
pub(super) const MAX_SMALL_REBUILDS_PER_BROKER: usize = 128;

/// The cluster state and options from which a plan is computed.
#[derive(Debug, Clone)]
pub(crate) struct PlannerInput<'a> {
    pub(crate) image: &'a MetadataImage,
    pub(crate) loads: &'a ClusterLoad,
    /// Brokers that are low on disk space or reject writes. They receive no new replicas.
    pub(crate) full_brokers: &'a BTreeSet<BrokerId>,
    /// Brokers that have been dead for longer than `cluster.replace_after`.
    pub(crate) failed_brokers: &'a BTreeSet<BrokerId>,
    /// Whether to balance the load even if no rebalance job is running.
    pub(crate) auto_rebalance: bool,
    /// Whether to limit the number of concurrent moves. If false, all moves are planned at once.
    pub(crate) limit_concurrency: bool,
    /// The timestamp for the planned commands, as Unix time in milliseconds.
    pub(crate) now_ms: i64,
}

pub(super) fn live_partitions(image: &MetadataImage) -> impl Iterator<Item = (&Topic, &Partition)> {
    image.live_topics().flat_map(|topic| topic.partitions.iter().map(|partition| (&**topic, &**partition)))
}

pub(super) fn replica_brokers(partition: &Partition) -> BTreeSet<BrokerId> {
    partition.replicas.iter().map(|replica| replica.broker).collect()
}

/// Returns true if the partition is small. Without a load report, its size is unknown.
fn is_small(loads: &ClusterLoad, group: RaftGroupId) -> bool {
    loads.partitions.get(&group).is_some_and(|load| load.bytes <= SMALL_PARTITION_BYTES)
}

/// Accumulates the planned commands and the broker loads that result from them.
pub(super) struct MovePlanner<'a> {
    pub(super) input: &'a PlannerInput<'a>,
    pub(super) weights: LoadModel<'a>,
    /// The target brokers of each partition that has a running reassignment job.
    pub(super) reassignments: BTreeMap<RaftGroupId, &'a [BrokerId]>,
    /// Number of moves in flight, including those that this planner has added.
    pub(super) moves_in_flight: usize,
    /// How many of those moves rebuild a small replica, by broker.
    small_rebuilds: BTreeMap<BrokerId, usize>,
    pub(super) commands: Vec<Command>,
}

impl<'a> MovePlanner<'a> {
    pub(super) fn new(input: &'a PlannerInput<'a>) -> Self {
        let (mut moves_in_flight, mut small_rebuilds) = (0, BTreeMap::new());
        for (_, partition) in live_partitions(input.image).filter(|(_, partition)| partition.is_moving()) {
            moves_in_flight += 1;
            if let Some(adding) = partition.adding
                && partition.replicas.iter().any(|replica| replica.broker == adding.broker)
                && is_small(input.loads, partition.group)
            {
                *small_rebuilds.entry(adding.broker).or_default() += 1;
            }
        }
        let reassignments = input.image.running_jobs().filter_map(|job| match &job.start.spec {
            JobSpec::Reassign { group, to } => Some((*group, to.as_slice())),
            _ => None,
        });
        let weights = LoadModel::new(input.image, input.loads);
        let reassignments = reassignments.collect_map();
        Self { input, weights, reassignments, moves_in_flight, small_rebuilds, commands: Vec::new() }
    }

    /// Plans the most urgent move for a partition, if it needs one.
    pub(super) fn plan_partition(&mut self, topic: &Topic, partition: &Partition) {
        // A move that can no longer complete is cancelled by the partition leader, which knows whether the
        // new replica is already a voter.
        if partition.is_moving() {
            return;
        }
        // If a broker has returned with an empty disk, its replica is rebuilt there, unless the broker is
        // draining.
        let needs_rebuild = |replica: &Replica| {
            let is_eligible =
                self.input.image.broker(replica.broker).is_some_and(|broker| broker.is_eligible());
            is_eligible && self.input.image.is_lost(*replica)
        };
        if let Some(lost) = partition.replicas.iter().find(|replica| needs_rebuild(replica)) {
            self.plan_rebuild(partition.group, *lost);
            return;
        }
        let target_replicas = usize::try_from(topic.replication_factor).unwrap_or(usize::MAX);
        let is_permanently_lost = |replica: &Replica| {
            self.is_permanently_down(replica.broker)
                || self.is_draining(replica.broker) && self.input.image.is_lost(*replica)
        };
        let failed = partition.replicas.iter().find(|replica| is_permanently_lost(replica));
        // The membership of a Raft group cannot be changed without a leader.
        if partition.leader.is_none() {
            return;
        }
        if let Some(failed) = failed {
            if partition.replicas.len() > target_replicas {
                self.drop_replica(partition, failed.id);
            } else {
                self.replace_replica(topic, partition, *failed);
            }
            return;
        }
        if partition.replicas.len() < target_replicas {
            if let Some(to) = self.select_broker(topic, partition, None) {
                self.add_move(partition.group, Command::AddReplica { group: partition.group, to }, Some(to));
            }
            return;
        }
        // The remaining moves are not urgent, so they wait until all replicas are in sync.
        if partition.is_under_replicated() {
            return;
        }
        if let Some(to) = self.reassignments.get(&partition.group).copied() {
            self.plan_reassignment_step(partition, to);
        } else if let Some(leaving) =
            partition.replicas.iter().find(|replica| self.is_draining(replica.broker)).copied()
        {
            if partition.replicas.len() > target_replicas {
                self.drop_replica(partition, leaving.id);
            } else {
                self.replace_replica(topic, partition, leaving);
            }
        } else if partition.replicas.len() > target_replicas {
            if let Some(surplus) = self.select_replica_to_drop(partition) {
                self.drop_replica(partition, surplus);
            }
        } else if let Some(rack_conflict) = self.find_rack_conflict(partition) {
            self.replace_replica(topic, partition, rack_conflict);
        }
    }

    /// Plans the rebuild of a replica on the broker that lost it. The controller starts the first few rebuilds
    /// regardless of size. This adds the small ones, and others that fit while the first wait for disk space.
    fn plan_rebuild(&mut self, group: RaftGroupId, lost: Replica) {
        let to = lost.broker;
        if !self.input.limit_concurrency || !self.can_receive(to) || !self.weights.has_disk_space(group, to) {
            return;
        }
        let command = Command::ReplaceReplica { group, old: lost.id, to };
        if is_small(self.input.loads, group) {
            let rebuilds = self.small_rebuilds.entry(to).or_default();
            if *rebuilds < MAX_SMALL_REBUILDS_PER_BROKER {
                *rebuilds += 1;
                self.record_move(group, command, Some(to));
            }
        } else if self.can_receive_now(to) {
            self.add_move(group, command, Some(to));
        }
    }

    /// Plans the next step of a reassignment to the brokers in `to`.
    fn plan_reassignment_step(&mut self, partition: &Partition, to: &[BrokerId]) {
        let group = partition.group;
        let current = replica_brokers(partition);
        let missing = to.iter().find(|broker| !current.contains(broker)).copied();
        let surplus = partition.replicas.iter().find(|replica| !to.contains(&replica.broker));
        match (missing, surplus) {
            (Some(to), _) if !self.can_receive_now(to) || !self.weights.is_below_replica_limit(to) => {}
            (Some(to), Some(old)) => {
                self.add_move(group, Command::ReplaceReplica { group, old: old.id, to }, Some(to));
            }
            (Some(to), None) => self.add_move(group, Command::AddReplica { group, to }, Some(to)),
            (None, Some(surplus)) => self.drop_replica(partition, surplus.id),
            (None, None) => {}
        }
    }

    fn replace_replica(&mut self, topic: &Topic, partition: &Partition, old: Replica) {
        if let Some(to) = self.select_broker(topic, partition, Some(old.id)) {
            let group = partition.group;
            self.add_move(group, Command::ReplaceReplica { group, old: old.id, to }, Some(to));
        }
    }

    fn drop_replica(&mut self, partition: &Partition, replica: ReplicaId) {
        if partition.replicas.len() > 1 {
            self.add_move(partition.group, Command::DropReplica { group: partition.group, replica }, None);
        }
    }

    /// Adds a move to the plan, unless the limit on concurrent moves has been reached.
    pub(super) fn add_move(&mut self, group: RaftGroupId, command: Command, to: Option<BrokerId>) {
        let limited_moves = self.moves_in_flight - self.small_rebuilds.values().sum::<usize>();
        if !self.input.limit_concurrency || limited_moves < MAX_CONCURRENT_MOVES {
            self.record_move(group, command, to);
        }
    }

    fn record_move(&mut self, group: RaftGroupId, command: Command, to: Option<BrokerId>) {
        if let (Some(to), Some((topic, _))) = (to, self.input.image.group(group)) {
            self.weights.record_incoming(topic.id, group, to);
        }
        self.moves_in_flight += 1;
        self.commands.push(command);
    }

    /// Selects the best broker for a new replica of a partition. `replaced` is the replica that the new one
    /// replaces, if any.
    pub(super) fn select_broker(
        &self,
        topic: &Topic,
        partition: &Partition,
        replaced: Option<ReplicaId>,
    ) -> Option<BrokerId> {
        let remaining: Vec<BrokerId> =
            partition.replicas.iter().filter(|r| Some(r.id) != replaced).map(|r| r.broker).collect();
        let candidates = self.input.image.brokers.values().filter(|broker| {
            // The replaced replica stays until the new one has caught up, so its broker is not a candidate
            // either.
            partition.replica_on(broker.id).is_none()
                && self.can_receive(broker.id)
                && self.weights.can_add(partition.group, broker.id)
        });
        // If the best broker is busy, wait for it. A replica placed on another broker would have to move
        // again later.
        let best = candidates
            .min_by_key(|broker| {
                let same_rack_count = self.count_same_rack(broker.id, &remaining);
                (
                    same_rack_count,
                    self.weights.topic_replica_count(topic.id, broker.id),
                    self.weights.replica_load(broker.id),
                    broker.id,
                )
            })
            .map(|broker| broker.id);
        best.filter(|broker| self.can_receive_now(*broker))
    }

    /// Returns true if `broker` can receive another replica right now.
    pub(super) fn can_receive_now(&self, broker: BrokerId) -> bool {
        self.can_receive(broker)
            && !(self.input.limit_concurrency
                && self.weights.incoming_count(broker) >= MAX_INCOMING_PER_BROKER)
    }

    /// Returns true if `broker` is eligible for new replicas and is not full.
    fn can_receive(&self, broker: BrokerId) -> bool {
        let entry = self.input.image.broker(broker);
        entry.is_some_and(|entry| entry.is_eligible()) && !self.input.full_brokers.contains(&broker)
    }

    /// Returns true if `broker` is not expected to return: it has been dead for too long, it is dead and
    /// draining, or it is not registered.
    pub(super) fn is_permanently_down(&self, broker: BrokerId) -> bool {
        let entry = self.input.image.broker(broker);
        self.input.failed_brokers.contains(&broker)
            || entry.is_none_or(|entry| entry.fenced && entry.draining)
    }

    /// Returns true if an operator has requested that all replicas move off `broker`.
    pub(super) fn is_draining(&self, broker: BrokerId) -> bool {
        self.input.image.broker(broker).is_some_and(|entry| entry.draining)
    }

    /// Counts the brokers in `others` that are in the same rack as `broker`.
    pub(super) fn count_same_rack(&self, broker: BrokerId, others: &[BrokerId]) -> usize {
        let rack_of = |id: BrokerId| {
            self.input.image.broker(id).map(|entry| &entry.rack).filter(|rack_of| !rack_of.is_empty())
        };
        let own_rack = rack_of(broker);
        others.iter().filter(|other| own_rack.is_some() && rack_of(**other) == own_rack).count()
    }

    /// Finds a replica in the partition's most used rack that could move to a rack with fewer of the other replicas.
    fn find_rack_conflict(&self, partition: &Partition) -> Option<Replica> {
        let brokers: Vec<BrokerId> = partition.replicas.iter().map(|replica| replica.broker).collect();
        let others =
            |broker: BrokerId| brokers.iter().copied().filter(|other| *other != broker).collect::<Vec<_>>();
        let neighbors = |replica: &Replica| self.count_same_rack(replica.broker, &others(replica.broker));
        let counted = partition.replicas.iter().map(|replica| (replica, neighbors(replica)));
        let (conflict, neighbors) =
            counted.filter(|(_, count)| *count > 0).max_by_key(|(_, count)| *count)?;
        let remaining = others(conflict.broker);
        let has_better_broker = self.input.image.brokers.values().any(|broker| {
            let has_rack = !broker.rack.is_empty();
            has_rack
                && !brokers.contains(&broker.id)
                && self.can_receive_now(broker.id)
                && self.weights.can_add(partition.group, broker.id)
                && self.count_same_rack(broker.id, &remaining) < neighbors
        });
        has_better_broker.then_some(*conflict)
    }

    /// Selects the replica to remove from a partition that has too many. It prefers replicas that share a
    /// rack, then followers, then replicas on more loaded brokers.
    fn select_replica_to_drop(&self, partition: &Partition) -> Option<ReplicaId> {
        let brokers: Vec<BrokerId> = partition.replicas.iter().map(|replica| replica.broker).collect();
        let drop_priority = |replica: &&Replica| {
            let others: Vec<BrokerId> =
                brokers.iter().copied().filter(|other| *other != replica.broker).collect();
            let is_leader = Some(replica.id) == partition.leader;
            (
                self.count_same_rack(replica.broker, &others),
                !is_leader,
                self.weights.replica_load(replica.broker),
                replica.id,
            )
        };
        partition.replicas.iter().max_by_key(drop_priority).map(|replica| replica.id)
    }

    pub(super) fn end_rebalance(&mut self) {
        let jobs = self.input.image.running_jobs().filter(|job| job.start.spec == JobSpec::Rebalance);
        let end = JobEndRecord { time_ms: self.input.now_ms, outcome: JobOutcome::Done };
        let commands = jobs.map(|job| Command::EndJob { number: job.number, end: end.clone() });
        self.commands.extend(commands);
    }
}
