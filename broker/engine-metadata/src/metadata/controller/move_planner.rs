//! Plans replica moves and preferred leader changes, as a pure function of the metadata image and the broker
//! loads.
//!
//! In order of priority, the planner replaces replicas on permanently failed brokers and restores each
//! topic's replication factor, runs operator jobs, improves rack diversity, and balances the load. A
//! partition makes one move at a time, and makes no non-urgent move while one of its replicas is out of sync.
//! A move therefore never costs a partition its quorum.

mod load_model;
mod plan_builder;
mod rebalance;

use wire::ids::BrokerId;

use crate::metadata::command::Command;
use crate::metadata::feature_level;
use crate::metadata::image::{MetadataImage, Partition};
use crate::metadata::job::{JobEndRecord, JobOutcome, JobSpec};
pub(crate) use plan_builder::PlannerInput;
use plan_builder::{MovePlanner, live_partitions, replica_brokers};

/// Plans the next batch of moves. The returned commands are independent of each other.
pub(crate) fn plan_moves(input: &PlannerInput<'_>) -> Vec<Command> {
    if input.image.feature_level < feature_level::SECOND_RELEASE {
        return Vec::new();
    }
    let mut planner = MovePlanner::new(input);
    // Plan partitions that are led by a draining broker last. They must transfer leadership first, which is
    // slow when there are many of them, and the other partitions can move in the meantime.
    let is_led_by_draining_broker = |(_, partition): &(_, &Partition)| {
        partition.leader_broker().is_some_and(|leader| planner.is_draining(leader))
    };
    let (leading, others): (Vec<_>, Vec<_>) =
        live_partitions(input.image).partition(is_led_by_draining_broker);
    others.into_iter().chain(leading).for_each(|(topic, partition)| planner.plan_partition(topic, partition));
    let no_moves_in_flight = planner.moves_in_flight == 0;
    let rebalance_requested = input.image.running_jobs().any(|job| job.start.spec == JobSpec::Rebalance);
    // After a controller failover, many leaders are new and report a rate of zero, so wait for the second report.
    let is_measuring = input.loads.is_first_report;
    if planner.commands.is_empty() && (input.auto_rebalance || rebalance_requested) {
        let tolerance = if rebalance_requested {
            rebalance::ImbalanceTolerance::NONE
        } else {
            rebalance::ImbalanceTolerance::DEFAULT
        };
        rebalance::balance_replicas(&mut planner, tolerance);
        if planner.commands.is_empty() && !is_measuring {
            rebalance::balance_leaders(&mut planner, tolerance);
        }
    }
    if no_moves_in_flight && planner.commands.is_empty() && rebalance_requested && !is_measuring {
        planner.end_rebalance();
    }
    planner.commands
}

/// Returns the commands that end finished jobs. Before a reassignment ends, the replica on its first broker
/// is made the preferred leader.
pub(crate) fn finished_job_commands(image: &MetadataImage, time_ms: i64) -> Vec<Command> {
    let outcome = |spec: &JobSpec| match spec {
        JobSpec::Reassign { group, to } => match image.group(*group) {
            Some((topic, partition)) if topic.deleted_ms.is_none() => {
                let is_complete =
                    !partition.is_moving() && replica_brokers(partition) == to.iter().copied().collect();
                is_complete.then_some(JobOutcome::Done)
            }
            _ => Some(JobOutcome::Failed("the topic was deleted".to_owned())),
        },
        JobSpec::Drain { broker } => {
            let is_empty =
                !live_partitions(image).any(|(_, partition)| partition.replica_on(*broker).is_some());
            is_empty.then_some(JobOutcome::Done)
        }
        JobSpec::Remove { broker } => (!image.brokers.contains_key(broker)).then_some(JobOutcome::Done),
        JobSpec::SetReplication { topic, factor } => {
            let Some(topic) = image.topics.get(topic).filter(|topic| topic.deleted_ms.is_none()) else {
                return Some(JobOutcome::Failed("the topic was deleted".to_owned()));
            };
            let factor = usize::try_from(*factor).unwrap_or(usize::MAX);
            let is_complete =
                |partition: &Partition| !partition.is_moving() && partition.replicas.len() == factor;
            topic.partitions.iter().all(|partition| is_complete(partition)).then_some(JobOutcome::Done)
        }
        JobSpec::Rebalance => None,
    };
    let commands = image.running_jobs().filter_map(|job| {
        let end = JobEndRecord { time_ms, outcome: outcome(&job.start.spec)? };
        let prefer_command =
            prefer_first_broker(image, &job.start.spec).filter(|_| end.outcome == JobOutcome::Done);
        Some(prefer_command.unwrap_or(Command::EndJob { number: job.number, end }))
    });
    commands.collect()
}

/// Returns the command that makes the first broker of a reassignment the preferred leader, or `None` if it
/// already is.
fn prefer_first_broker(image: &MetadataImage, spec: &JobSpec) -> Option<Command> {
    let JobSpec::Reassign { group, to } = spec else { return None };
    let (_, partition) = image.group(*group)?;
    let replica = partition.replica_on(*to.first()?)?.id;
    (replica != partition.preferred).then_some(Command::SetPreferredLeader { group: *group, replica })
}

/// Returns the commands that remove decommissioned brokers once they host no replicas and are no longer
/// metadata voters.
pub(crate) fn broker_removal_commands(image: &MetadataImage, time_ms: i64) -> Vec<Command> {
    let is_voter = |broker| image.metadata_voters.iter().any(|member| member.broker == broker);
    let leaving = image.brokers.keys().filter(|broker| image.is_leaving(**broker) && !is_voter(**broker));
    leaving.filter_map(|broker| broker_removal_command(image, *broker, time_ms)).collect()
}

/// Returns the command that removes `broker` from the cluster, or `None` if it still hosts replicas.
pub(crate) fn broker_removal_command(
    image: &MetadataImage,
    broker: BrokerId,
    time_ms: i64,
) -> Option<Command> {
    let incarnation = image.broker(broker)?.incarnation;
    let hosts_replicas = live_partitions(image).any(|(_, partition)| partition.replica_on(broker).is_some());
    (!hosts_replicas).then_some(Command::RemoveBroker { broker, incarnation, time_ms })
}

#[cfg(test)]
mod tests;
