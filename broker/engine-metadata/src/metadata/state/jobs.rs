//! Applies the commands that start and end jobs, such as reassignments and broker drains.

use std::collections::BTreeSet;
use std::sync::Arc;

use wire::ids::{BrokerId, RaftGroupId, TopicId};

use super::MetadataState;
use super::topics::check_config;
use crate::metadata::command::CommandReply;
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::feature_level;
use crate::metadata::job::{Job, JobEndRecord, JobOutcome, JobSpec, StartJob};
use crate::metadata::replica_limit::ReplicaCountsByBroker;
use crate::metadata::topic::config::REPLICATION_FACTOR_MAX;

/// Maximum number of finished jobs that are kept as history.
const MAX_FINISHED_JOBS: usize = 100;
/// Maximum number of jobs that run concurrently.
const MAX_RUNNING_JOBS: usize = 10_000;

impl MetadataState {
    pub(super) fn start_job(&mut self, start: &StartJob) -> Result<CommandReply, MetadataCommandError> {
        let is_duplicate =
            |job: &&Arc<Job>| job.start.id == start.id || (job.end.is_none() && job.start.spec == start.spec);
        if let Some(existing) = self.image.jobs.values().find(is_duplicate) {
            return Ok(CommandReply::JobStarted { number: existing.number });
        }
        if self.image.running_jobs().count() >= MAX_RUNNING_JOBS {
            return Err(MetadataCommandError::TooManyJobs { max: MAX_RUNNING_JOBS });
        }
        match &start.spec {
            JobSpec::Reassign { group, to } => self.validate_reassignment(*group, to)?,
            JobSpec::Drain { broker } | JobSpec::Remove { broker } => {
                self.set_draining(*broker, true, start.time_ms)?;
            }
            JobSpec::SetReplication { topic, factor } => self.set_replication_factor(*topic, *factor)?,
            JobSpec::Rebalance => {}
        }
        let superseded: Vec<u64> = self
            .image
            .running_jobs()
            .filter(|job| supersedes(&start.spec, &job.start.spec))
            .map(|job| job.number)
            .collect();
        for number in superseded {
            self.close_job(number, &JobEndRecord { time_ms: start.time_ms, outcome: JobOutcome::Cancelled });
        }
        let number = self.image.jobs.last_key_value().map_or(1, |(last, _)| last + 1);
        let job = Job { number, start: start.clone(), end: None };
        let previous = Arc::make_mut(&mut self.image.jobs).insert(number, Arc::new(job));
        assert!(previous.is_none(), "job numbers must be unique");
        Ok(CommandReply::JobStarted { number })
    }

    pub(super) fn end_job(
        &mut self,
        number: u64,
        end: &JobEndRecord,
    ) -> Result<CommandReply, MetadataCommandError> {
        let Some(job) = self.image.jobs.get(&number).cloned() else {
            return Err(MetadataCommandError::UnknownJob { number });
        };
        if job.end.is_some() {
            return Ok(CommandReply::Done);
        }
        self.close_job(number, end);
        if let JobSpec::Reassign { group, to } = &job.start.spec
            && end.outcome == JobOutcome::Done
            && self.image.feature_level >= feature_level::REPLICA_ORDER
            && self.image.group(*group).is_some()
        {
            let position = |broker| to.iter().position(|target| *target == broker).unwrap_or(usize::MAX);
            self.update_partition(*group, |partition| {
                partition.replicas.sort_by_key(|replica| position(replica.broker))
            })?;
        }
        let cancelled = end.outcome == JobOutcome::Cancelled;
        let still_draining =
            |broker| self.image.running_jobs().any(|job| job.start.spec.drained_broker() == Some(broker));
        if let Some(broker) =
            job.start.spec.drained_broker().filter(|broker| cancelled && !still_draining(*broker))
        {
            self.set_draining(broker, false, end.time_ms)?;
        }
        Ok(CommandReply::Done)
    }

    /// Cancels the jobs that drain or remove a broker, because the broker is being returned to service.
    pub(super) fn cancel_drain_jobs(&mut self, broker: BrokerId, time_ms: i64) {
        self.end_drain_jobs(broker, &JobEndRecord { time_ms, outcome: JobOutcome::Cancelled });
    }

    /// Ends the jobs that drain or remove a broker.
    pub(super) fn end_drain_jobs(&mut self, broker: BrokerId, end: &JobEndRecord) {
        let drain_jobs =
            self.image.running_jobs().filter(|job| job.start.spec.drained_broker() == Some(broker));
        for number in drain_jobs.map(|job| job.number).collect::<Vec<_>>() {
            self.close_job(number, end);
        }
    }

    fn close_job(&mut self, number: u64, end: &JobEndRecord) {
        let jobs = Arc::make_mut(&mut self.image.jobs);
        if let Some(job) = jobs.get_mut(&number) {
            assert!(job.end.is_none(), "a job must end only once");
            Arc::make_mut(job).end = Some(end.clone());
        }
        // The newest job is always kept, so that job numbers are never reused.
        let finished: Vec<u64> =
            jobs.values().filter(|job| job.end.is_some()).map(|job| job.number).collect();
        let newest = jobs.last_key_value().map(|(number, _)| *number);
        for old in finished
            .iter()
            .take(finished.len().saturating_sub(MAX_FINISHED_JOBS))
            .filter(|old| Some(**old) != newest)
        {
            jobs.remove(old);
        }
    }

    fn validate_reassignment(&self, group: RaftGroupId, to: &[BrokerId]) -> Result<(), MetadataCommandError> {
        let (topic, partition) = self.partition(group)?;
        let conflict = |reason: String| Err(MetadataCommandError::ReplaceConflict { group, rule: reason });
        if topic.deleted_ms.is_some() {
            return conflict("the partition's topic is deleted".to_owned());
        }
        if let Some(broker) = to.iter().find(|broker| !self.image.brokers.contains_key(broker)) {
            return Err(MetadataCommandError::UnknownBroker { broker: *broker });
        }
        if to.iter().collect::<BTreeSet<_>>().len() != to.len() {
            return conflict("a broker is listed twice".to_owned());
        }
        if u32::try_from(to.len()) != Ok(topic.replication_factor) {
            let reason = format!(
                "{} brokers are listed, but partitions of topic {:?} have {} replicas",
                to.len(),
                topic.name,
                topic.replication_factor
            );
            return conflict(reason);
        }
        let counts = ReplicaCountsByBroker::new(&self.image);
        let mut added = to.iter().filter(|broker| partition.replica_on(**broker).is_none());
        added.try_for_each(|broker| counts.check(*broker, 1))
    }

    fn set_replication_factor(&mut self, id: TopicId, factor: u32) -> Result<(), MetadataCommandError> {
        let topic = self.image.topics.get(&id).ok_or(MetadataCommandError::UnknownTopic { id })?;
        if !(1..=REPLICATION_FACTOR_MAX).contains(&factor) {
            return Err(MetadataCommandError::InvalidReplicationFactor { factor });
        }
        if topic.deleted_ms.is_some() {
            let reason = "the topic is deleted".to_owned();
            return Err(MetadataCommandError::TopicState { name: topic.name.clone(), rule: reason });
        }
        if factor < topic.replication_factor {
            check_config(&topic.config, factor)?;
        }
        if factor > topic.replication_factor {
            let eligible = self.image.brokers.values().filter(|broker| broker.is_eligible());
            let eligible: Vec<BrokerId> = eligible.map(|broker| broker.id).collect();
            if u32::try_from(eligible.len()).unwrap_or(u32::MAX) < factor {
                return Err(MetadataCommandError::not_enough_brokers(&topic.name, factor, &self.image));
            }
            let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
            ReplicaCountsByBroker::new(&self.image).check_total(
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
fn supersedes(new: &JobSpec, old: &JobSpec) -> bool {
    match (new, old) {
        (JobSpec::Reassign { group, .. }, JobSpec::Reassign { group: before, .. }) => group == before,
        (JobSpec::SetReplication { topic, .. }, JobSpec::SetReplication { topic: before, .. }) => {
            topic == before
        }
        (JobSpec::Remove { broker }, JobSpec::Drain { broker: before }) => broker == before,
        (JobSpec::Drain { broker } | JobSpec::Remove { broker }, JobSpec::Reassign { to, .. }) => {
            to.contains(broker)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::metadata::command::Command;
    use crate::metadata::controller::move_planner;
    use crate::metadata::state::test_fixture::{MetadataFixture, new_topic};

    #[test]
    fn reassignment_sets_preferred_leader_and_replica_order_if_supported() {
        for level in [feature_level::REPLICA_ORDER - 1, feature_level::REPLICA_ORDER] {
            let mut cluster = MetadataFixture::with_brokers(3);
            cluster.apply_ok(Command::RaiseLevel { level });
            cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
            let partition =
                |cluster: &MetadataFixture| cluster.state.image().topic("t").unwrap().partitions[0].clone();
            let before: Vec<BrokerId> = partition(&cluster).brokers().collect();
            let to: Vec<BrokerId> = before.iter().rev().copied().collect();
            let spec = JobSpec::Reassign { group: partition(&cluster).group, to: to.clone() };
            let start = StartJob { id: Uuid::from_u128(9), spec, started_by: String::new(), time_ms: 6 };
            cluster.apply_ok(Command::StartJob(start));
            for _ in 0..2 {
                for command in move_planner::finished_job_commands(cluster.state.image(), 7) {
                    cluster.apply_ok(command);
                }
            }
            assert_eq!(cluster.state.image().running_jobs().count(), 0);
            let after = partition(&cluster);
            assert_eq!(after.replica(after.preferred).unwrap().broker, to[0]);
            let expected = if level < feature_level::REPLICA_ORDER { before } else { to };
            assert_eq!(after.brokers().collect::<Vec<_>>(), expected, "level {level}");
        }
    }
}
