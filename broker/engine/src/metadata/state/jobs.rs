//! Applies the commands that start and end jobs, such as reassignments and broker drains.

use std::collections::BTreeSet;
use std::sync::Arc;

use wire::ids::{BrokerId, RaftGroupId, TopicId};

use super::MetadataState;
use super::topics::check_config;
use crate::metadata::command::CommandReply;
use crate::metadata::error::MetaError;
use crate::metadata::job::{Job, JobEnd, Order, Outcome, StartJob};
use crate::metadata::level;
use crate::metadata::replica_limit::ReplicaCounts;
use crate::metadata::topic_config::REPLICATION_FACTOR_MAX;

/// Maximum number of finished jobs that are kept as history.
const ENDED_MAX: usize = 100;
/// Maximum number of jobs that run concurrently.
const RUNNING_MAX: usize = 10_000;

impl MetadataState {
    pub(super) fn start_job(&mut self, start: &StartJob) -> Result<CommandReply, MetaError> {
        let same = |job: &&Arc<Job>| {
            job.start.id == start.id || (job.end.is_none() && job.start.order == start.order)
        };
        if let Some(known) = self.image.jobs.values().find(same) {
            return Ok(CommandReply::JobStarted { number: known.number });
        }
        if self.image.running_jobs().count() >= RUNNING_MAX {
            return Err(MetaError::TooManyJobs { most: RUNNING_MAX });
        }
        match &start.order {
            Order::Move { group, to } => self.check_move(*group, to)?,
            Order::Drain { broker } | Order::Remove { broker } => {
                self.set_draining(*broker, true, start.time_ms)?;
            }
            Order::Replicas { topic, factor } => self.set_replicas(*topic, *factor)?,
            Order::Rebalance => {}
        }
        let overtaken: Vec<u64> = self
            .image
            .running_jobs()
            .filter(|job| overtakes(&start.order, &job.start.order))
            .map(|job| job.number)
            .collect();
        for number in overtaken {
            self.close_job(number, &JobEnd { time_ms: start.time_ms, outcome: Outcome::Cancelled });
        }
        let number = self.image.jobs.last_key_value().map_or(1, |(last, _)| last + 1);
        let job = Job { number, start: start.clone(), end: None };
        let other = Arc::make_mut(&mut self.image.jobs).insert(number, Arc::new(job));
        assert!(other.is_none(), "job numbers must be unique");
        Ok(CommandReply::JobStarted { number })
    }

    pub(super) fn end_job(&mut self, number: u64, end: &JobEnd) -> Result<CommandReply, MetaError> {
        let Some(job) = self.image.jobs.get(&number).cloned() else {
            return Err(MetaError::UnknownJob { number });
        };
        if job.end.is_some() {
            return Ok(CommandReply::Done);
        }
        self.close_job(number, end);
        if let Order::Move { group, to } = &job.start.order
            && end.outcome == Outcome::Done
            && self.image.feature_level >= level::REPLICA_ORDER
            && self.image.group(*group).is_some()
        {
            let position = |broker| to.iter().position(|named| *named == broker).unwrap_or(usize::MAX);
            self.change_partition(*group, |partition| {
                partition.replicas.sort_by_key(|one| position(one.broker))
            })?;
        }
        let taken_back = end.outcome == Outcome::Cancelled;
        let still = |broker| self.image.running_jobs().any(|job| job.start.order.empties() == Some(broker));
        if let Some(broker) = job.start.order.empties().filter(|broker| taken_back && !still(*broker)) {
            self.set_draining(broker, false, end.time_ms)?;
        }
        Ok(CommandReply::Done)
    }

    /// Cancels the jobs that drain or remove a broker, because the broker is being returned to service.
    pub(super) fn undrained(&mut self, broker: BrokerId, time_ms: i64) {
        self.emptied(broker, &JobEnd { time_ms, outcome: Outcome::Cancelled });
    }

    /// Ends the jobs that drain or remove a broker.
    pub(super) fn emptied(&mut self, broker: BrokerId, end: &JobEnd) {
        let of_it = self.image.running_jobs().filter(|job| job.start.order.empties() == Some(broker));
        for number in of_it.map(|job| job.number).collect::<Vec<_>>() {
            self.close_job(number, end);
        }
    }

    fn close_job(&mut self, number: u64, end: &JobEnd) {
        let jobs = Arc::make_mut(&mut self.image.jobs);
        if let Some(job) = jobs.get_mut(&number) {
            assert!(job.end.is_none(), "a job must end only once");
            Arc::make_mut(job).end = Some(end.clone());
        }
        // The newest job is always kept, so that job numbers are never reused.
        let ended: Vec<u64> = jobs.values().filter(|job| job.end.is_some()).map(|job| job.number).collect();
        let newest = jobs.last_key_value().map(|(number, _)| *number);
        for old in
            ended.iter().take(ended.len().saturating_sub(ENDED_MAX)).filter(|old| Some(**old) != newest)
        {
            jobs.remove(old);
        }
    }

    fn check_move(&self, group: RaftGroupId, to: &[BrokerId]) -> Result<(), MetaError> {
        let (topic, partition) = self.partition(group)?;
        let conflict = |rule: String| Err(MetaError::ReplaceConflict { group, rule });
        if topic.deleted_ms.is_some() {
            return conflict("the partition's topic is deleted".to_owned());
        }
        if let Some(broker) = to.iter().find(|broker| !self.image.brokers.contains_key(broker)) {
            return Err(MetaError::UnknownBroker { broker: *broker });
        }
        if to.iter().collect::<BTreeSet<_>>().len() != to.len() {
            return conflict("a broker is listed twice".to_owned());
        }
        if u32::try_from(to.len()) != Ok(topic.replication_factor) {
            let rule = format!(
                "{} brokers are listed, but partitions of topic {:?} have {} replicas",
                to.len(),
                topic.name,
                topic.replication_factor
            );
            return conflict(rule);
        }
        let counts = ReplicaCounts::new(&self.image);
        let mut added = to.iter().filter(|broker| partition.replica_on(**broker).is_none());
        added.try_for_each(|broker| counts.check(*broker, 1))
    }

    fn set_replicas(&mut self, id: TopicId, factor: u32) -> Result<(), MetaError> {
        let topic = self.image.topics.get(&id).ok_or(MetaError::UnknownTopic { id })?;
        if !(1..=REPLICATION_FACTOR_MAX).contains(&factor) {
            return Err(MetaError::InvalidReplicationFactor { factor });
        }
        if topic.deleted_ms.is_some() {
            let rule = "the topic is deleted".to_owned();
            return Err(MetaError::TopicState { name: topic.name.clone(), rule });
        }
        check_config(&topic.config, factor)?;
        if factor > topic.replication_factor {
            let eligible = self.image.brokers.values().filter(|broker| broker.is_eligible());
            let eligible: Vec<BrokerId> = eligible.map(|broker| broker.id).collect();
            if u32::try_from(eligible.len()).unwrap_or(u32::MAX) < factor {
                return Err(MetaError::not_enough(&topic.name, factor, &self.image));
            }
            let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
            ReplicaCounts::new(&self.image).check_total(
                &eligible,
                partitions,
                factor - topic.replication_factor,
            )?;
        }
        if topic.replication_factor != factor {
            self.topic_mut(id)?.replication_factor = factor;
        }
        Ok(())
    }
}

/// Returns true if the job `new` makes the earlier job `old` obsolete.
fn overtakes(new: &Order, old: &Order) -> bool {
    match (new, old) {
        (Order::Move { group, .. }, Order::Move { group: before, .. }) => group == before,
        (Order::Replicas { topic, .. }, Order::Replicas { topic: before, .. }) => topic == before,
        (Order::Remove { broker }, Order::Drain { broker: before }) => broker == before,
        (Order::Drain { broker } | Order::Remove { broker }, Order::Move { to, .. }) => to.contains(broker),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::metadata::balance;
    use crate::metadata::command::Command;
    use crate::metadata::state::testing::{Cluster, create};

    #[test]
    fn a_reassignment_sets_the_preferred_leader_and_from_its_level_on_the_replica_order() {
        for level in [level::REPLICA_ORDER - 1, level::REPLICA_ORDER] {
            let mut cluster = Cluster::of(3);
            cluster.fine(Command::RaiseLevel { level });
            cluster.fine(Command::CreateTopic(create(1, "t", 1, 3)));
            let partition =
                |cluster: &Cluster| cluster.state.image().topic("t").unwrap().partitions[0].clone();
            let before: Vec<BrokerId> = partition(&cluster).brokers().collect();
            let to: Vec<BrokerId> = before.iter().rev().copied().collect();
            let order = Order::Move { group: partition(&cluster).group, to: to.clone() };
            let start = StartJob { id: Uuid::from_u128(9), order, by: String::new(), time_ms: 6 };
            cluster.fine(Command::StartJob(start));
            for _ in 0..2 {
                for command in balance::ended(cluster.state.image(), 7) {
                    cluster.fine(command);
                }
            }
            assert_eq!(cluster.state.image().running_jobs().count(), 0);
            let after = partition(&cluster);
            assert_eq!(after.replica(after.preferred).unwrap().broker, to[0]);
            let expected = if level < level::REPLICA_ORDER { before } else { to };
            assert_eq!(after.brokers().collect::<Vec<_>>(), expected, "level {level}");
        }
    }
}
