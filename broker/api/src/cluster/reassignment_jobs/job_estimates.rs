//! Dry runs and progress reports for jobs: whether a job is feasible, what it will do, and how much of it
//! remains.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::controller::broker_load::ClusterLoad;
use engine::metadata::controller::job_dry_run::{DryRunResult, dry_run};
use engine::metadata::image::{MetadataImage, Partition, Topic};
use engine::metadata::job::{Job, JobOutcome, JobSpec};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, RaftGroupId, TopicPartition};

use super::move_failures::MoveFailures;
use crate::Api;
use crate::cluster::reassignment_jobs::job_types::{JobDescription, JobEstimate, JobState, ReassignmentStep};
use crate::routing::describe_brokers::{needs_recovery, topic_partition};

/// Estimated time per replica in addition to copying its data: the replica is opened, catches up and is
/// promoted to voter.
const REPLICA_SETUP_TIME: Duration = Duration::from_secs(1);
/// The lowest rate that an estimate assumes for a disk, whose capacity is underestimated while it has little to do.
const MIN_COPY_RATE: u64 = 64 << 20;
/// Number of replicas that a broker is assumed to receive concurrently.
const CONCURRENT_MOVES_PER_BROKER: u32 = 16;
/// Retry delay suggested to the client while other reassignments are in progress, in milliseconds.
const CONFLICT_RETRY_MS: u32 = 1_000;
/// Maximum number of partitions listed in one message.
const MAX_LISTED_PARTITIONS: usize = 5;

impl Api {
    /// What an order will do.
    ///
    /// # Errors
    /// Fails if the job cannot be carried out, or would put a partition at risk.
    pub(super) async fn estimate_job(
        &self,
        image: &Arc<MetadataImage>,
        loads: ClusterLoad,
        spec: &JobSpec,
    ) -> Result<JobEstimate, ApiError> {
        if let Some(broker) = spec.drained_broker() {
            let has_other_brokers =
                image.brokers.values().any(|other| other.id != broker && other.is_eligible());
            if !has_other_brokers {
                let message = format!("broker {broker} is the only broker that can host replicas");
                return Err(
                    ApiError::new(ErrorCode::NotEnoughBrokers, message).hint("add another broker first")
                );
            }
        }
        let now_ms = self.access.now_ms();
        let replace_after_ms =
            i64::try_from(self.access.deps().config.cluster.replace_after).unwrap_or(i64::MAX);
        let dead = image.brokers.values().filter(|broker| broker.fenced);
        let gone: BTreeSet<BrokerId> = dead
            .filter(|broker| now_ms.saturating_sub(broker.since_ms) >= replace_after_ms)
            .map(|broker| broker.id)
            .collect();
        let full_brokers = self.access.deps().metadata.full_brokers();
        // The simulation is slow for a large cluster, so run it off the async runtime.
        let (before, owned_spec) = (image.clone(), spec.clone());
        let simulate = move || {
            let simulation = dry_run(&before, &loads, &full_brokers, &gone, Some(&owned_spec));
            simulation.map(|simulation| (simulation, loads, full_brokers))
        };
        let (simulation, loads, full_brokers) = self.access.deps().env.io.run(simulate).await?;
        if !simulation.completes {
            return Err(infeasible_job_error(image, &full_brokers, &simulation, spec));
        }
        let partitions = image.live_topics().flat_map(|topic| &topic.partitions);
        let led = partitions
            .filter(|entry| spec.drained_broker().is_some_and(|from| entry.leader_broker() == Some(from)));
        let mut estimate = JobEstimate {
            leader_transfers: (simulation.leader_changes + led.count()) as u64,
            ..JobEstimate::default()
        };
        let mut arriving: BTreeMap<BrokerId, (u64, u32)> = BTreeMap::new();
        for step in &simulation.moves {
            let Some((topic, partition)) = image.group(step.group) else { continue };
            let bytes = if step.to.is_some() { loads.partition_load(step.group).bytes } else { 0 };
            if let Some(to) = step.to {
                let (sum, count) = arriving.entry(to).or_default();
                (*sum, *count) = (*sum + bytes, *count + 1);
            }
            estimate.bytes += bytes;
            let topic_partition = topic_partition(topic, partition);
            estimate.steps.push(ReassignmentStep { topic_partition, from: step.from, to: step.to, bytes });
        }
        let deps = self.access.deps();
        // The other brokers probably have the same kind of disk, and their clients take some of it.
        let disk_rate = deps.env.disk_scheduler.capacity().bytes_within(Duration::from_secs(1)) / 2;
        let rate =
            deps.config.replica.copy_bytes_per_second.unwrap_or(u64::MAX).min(disk_rate.max(MIN_COPY_RATE));
        let durations = arriving.values().map(|(bytes, count)| {
            Duration::from_millis(bytes.saturating_mul(1_000) / rate)
                + REPLICA_SETUP_TIME * count.div_ceil(CONCURRENT_MOVES_PER_BROKER)
        });
        estimate.duration = durations.max().unwrap_or_default();
        estimate.warnings = job_warnings(image, &simulation.final_image, spec);
        let lacks_space = |to: &BrokerId, bytes: u64| {
            loads.free_bytes.get(to).is_some_and(|free_bytes| *free_bytes < bytes)
        };
        let short_of_space = arriving.iter().filter(|(to, (bytes, _))| lacks_space(to, *bytes));
        let space_warnings = short_of_space.map(|(to, _)| format!("broker {to} does not have enough disk space for all of its new replicas: the remaining moves \
             will wait"));
        estimate.warnings.extend(space_warnings);
        Ok(estimate)
    }
}

/// Builds the error that explains why a job cannot be carried out.
fn infeasible_job_error(
    image: &MetadataImage,
    full_brokers: &BTreeSet<BrokerId>,
    simulation: &DryRunResult,
    spec: &JobSpec,
) -> ApiError {
    let remaining: Vec<(&Topic, &Partition)> = pending_partitions(&simulation.final_image, spec).collect();
    if remaining.is_empty() {
        return ApiError::new(
            ErrorCode::Conflict,
            "the job conflicts with reassignments that are in progress",
        )
        .hint("retry shortly")
        .retry_after_ms(CONFLICT_RETRY_MS);
    }
    let names = format_partition_list(&remaining);
    let lagging = remaining.iter().find(|(_, partition)| partition.is_under_replicated());
    if let Some((topic, partition)) = lagging {
        let out_of_sync: Vec<String> = partition
            .replicas
            .iter()
            .filter(|replica| !partition.isr.contains(&replica.id))
            .map(|replica| replica.broker.to_string())
            .collect();
        return ApiError::new(
            ErrorCode::Conflict,
            "moving replicas now could leave a partition without a majority",
        )
        .reason(format!(
            "{}/{} has out-of-sync replicas on broker {}",
            topic.name,
            partition.index,
            out_of_sync.join(" and ")
        ))
        .hint(
            "wait until all replicas are in sync, or until the replicas of dead brokers have been \
                 rebuilt",
        );
    }
    if let Some((topic, partition)) = remaining.iter().find(|(_, partition)| partition.leader.is_none()) {
        return ApiError::new(
            ErrorCode::Conflict,
            format!("{}/{} has no leader, so its replicas cannot be moved", topic.name, partition.index),
        )
        .hint(format!(
            "restart or reconnect the partition's brokers, recover the partition, or {}",
            image.lost_partition_remedy(partition.group)
        ));
    }
    if let (JobSpec::Reassign { to, .. }, Some((_, partition))) = (spec, remaining.first()) {
        let ineligible = ineligible_target(image, full_brokers, partition, to);
        if !ineligible.is_empty() {
            return ApiError::new(ErrorCode::Conflict, format!("cannot move a replica to {ineligible}"))
                .hint("choose another broker, or first return the unavailable broker to service");
        }
    }
    let factor = remaining.iter().map(|(topic, _)| topic.replication_factor).max().unwrap_or(0);
    let eligible = image
        .brokers
        .values()
        .filter(|broker| broker.is_eligible() && spec.drained_broker() != Some(broker.id));
    ApiError::new(
        ErrorCode::NotEnoughBrokers,
        format!(
            "{names} {} {factor} replica{}, but only {} brokers are available to host them",
            has_or_have(remaining.len()),
            if factor == 1 { "" } else { "s" },
            eligible.count()
        ),
    )
    .reason("each replica of a partition needs a separate broker with enough disk space")
    .hint("add a broker first, or reduce the replication factor of the topics")
}

fn has_or_have(count: usize) -> &'static str {
    if count == 1 { "has" } else { "have" }
}

/// Returns the partitions that the job still has to change.
fn pending_partitions<'a>(
    image: &'a MetadataImage,
    spec: &'a JobSpec,
) -> impl Iterator<Item = (&'a Topic, &'a Partition)> {
    let all = image.live_topics().flat_map(|topic| topic.partitions.iter().map(|entry| (&**topic, &**entry)));
    all.filter(move |(topic, partition)| match spec {
        JobSpec::Drain { broker } | JobSpec::Remove { broker } => partition.replica_on(*broker).is_some(),
        JobSpec::Reassign { group, to } => {
            partition.group == *group
                && (partition.is_moving()
                    || partition.replicas.len() != to.len()
                    || to.iter().any(|broker| partition.replica_on(*broker).is_none()))
        }
        JobSpec::SetReplication { topic: id, factor } => {
            topic.id == *id && u32::try_from(partition.replicas.len()) != Ok(*factor)
        }
        JobSpec::Rebalance => partition.is_moving(),
    })
}

fn format_partition_list(partitions: &[(&Topic, &Partition)]) -> String {
    let listed = partitions.iter().take(MAX_LISTED_PARTITIONS);
    let names: Vec<String> =
        listed.map(|(topic, partition)| format!("{}/{}", topic.name, partition.index)).collect();
    match partitions.len().saturating_sub(MAX_LISTED_PARTITIONS) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

fn job_warnings(before: &MetadataImage, after: &MetadataImage, spec: &JobSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    let gone = before.topics.values().filter(|topic| !after.topics.contains_key(&topic.id));
    for topic in gone {
        let cause = match spec.drained_broker() {
            Some(_) => format!("the only replica of the deleted topic {:?} is on this broker", topic.name),
            None => format!("the job needs the replicas of the deleted topic {:?}", topic.name),
        };
        warnings.push(format!("{cause}, so the topic can no longer be undeleted after this job"));
    }
    if let JobSpec::SetReplication { factor: 1 | 2, .. } = spec {
        warnings.push(
            "with this replication factor, the loss of one broker can make partitions unavailable".to_owned(),
        );
    }
    if let Some(broker) = spec.drained_broker() {
        let remaining =
            after.brokers.values().filter(|other| other.id != broker && !other.fenced && !other.draining);
        if remaining.count() < 3 && before.brokers.len() >= 3 {
            warnings.push(
                "fewer than three brokers will remain: the cluster becomes unavailable if one of them \
                     fails"
                    .to_owned(),
            );
        }
    }
    warnings
}

/// Describes a job and its progress. `full_brokers` are the brokers that accept no replicas for lack of disk
/// space.
pub(super) fn describe(
    image: &MetadataImage,
    loads: &ClusterLoad,
    full_brokers: &BTreeSet<BrokerId>,
    failures: &MoveFailures,
    job: &Job,
) -> JobDescription {
    let state = job.end.as_ref().map_or(JobState::Running, |end| job_state(&end.outcome));
    let (mut remaining, mut remaining_bytes, mut blocked_on) = (0, 0, String::new());
    if state == JobState::Running {
        for (topic, partition) in pending_partitions(image, &job.start.spec) {
            remaining += 1;
            remaining_bytes += loads.partition_load(partition.group).bytes;
            if blocked_on.is_empty() {
                blocked_on = blocking_replicas(image, topic, partition).unwrap_or_default();
            }
            if let (true, JobSpec::Reassign { to, .. }) = (blocked_on.is_empty(), &job.start.spec) {
                blocked_on = ineligible_target(image, &BTreeSet::new(), partition, to);
            }
            if blocked_on.is_empty() {
                let targets = candidate_targets(image, partition, &job.start.spec);
                blocked_on = blocking_disk(loads, full_brokers, partition, &targets)
                    .or_else(|| failures.get(&partition.group).cloned())
                    .unwrap_or_default();
            }
        }
    }
    JobDescription {
        number: job.number,
        summary: job_summary(image, &job.start.spec),
        partition_move: partition_move(image, &job.start.spec),
        state,
        started_by: job.start.started_by.clone(),
        started_ms: job.start.time_ms,
        ended_ms: job.end.as_ref().map(|end| end.time_ms),
        remaining_replicas: remaining,
        remaining_bytes,
        blocked_on,
    }
}

/// Describes the state of a partition's replicas that keeps its move from starting or completing, if any.
fn blocking_replicas(image: &MetadataImage, topic: &Topic, partition: &Partition) -> Option<String> {
    let name = topic_partition(topic, partition);
    let is_down = |broker: &BrokerId| image.broker(*broker).is_some_and(|entry| entry.fenced);
    if needs_recovery(image, partition) {
        Some(format!("{name}, which must be recovered"))
    } else if partition.leader.is_none() {
        Some(format!("a leader of {name}"))
    } else if let Some(broker) = partition.adding.map(|new| new.broker).filter(is_down) {
        Some(format!("broker {broker}, which is down"))
    } else {
        (!partition.is_moving() && partition.is_under_replicated())
            .then(|| format!("out-of-sync replicas of {name}"))
    }
}

/// Returns the brokers that could receive the next replica of a partition that a job has yet to move; none if
/// it needs no new replica.
fn candidate_targets(image: &MetadataImage, partition: &Partition, spec: &JobSpec) -> Vec<BrokerId> {
    let mut targets: Vec<BrokerId> = match spec {
        JobSpec::Reassign { to, .. } => to.clone(),
        JobSpec::SetReplication { factor, .. } if partition.replicas.len() >= *factor as usize => Vec::new(),
        _ => image.brokers.values().filter(|broker| broker.is_eligible()).map(|broker| broker.id).collect(),
    };
    targets.retain(|broker| !partition.is_moving() && partition.replica_on(*broker).is_none());
    targets
}

/// Describes the full disk that blocks a partition's move, if any: that of the broker that is copying the
/// replica, or that of the first target if no target has space.
fn blocking_disk(
    loads: &ClusterLoad,
    full_brokers: &BTreeSet<BrokerId>,
    partition: &Partition,
    targets: &[BrokerId],
) -> Option<String> {
    // The space for a copy that has begun is already deducted from `loads.room`.
    let needed = if partition.adding.is_some() { 1 } else { loads.partition_load(partition.group).bytes };
    let is_full = |broker: &BrokerId| {
        full_brokers.contains(broker)
            || loads.free_bytes.get(broker).is_some_and(|free_bytes| *free_bytes < needed)
    };
    let broker = match partition.adding {
        Some(new) => Some(new.broker).filter(is_full),
        None => targets.first().copied().filter(|_| targets.iter().all(is_full)),
    };
    broker.map(|broker| format!("free space on the disk of broker {broker}"))
}

/// For a job that moves one partition, returns that partition and its target brokers.
fn partition_move(image: &MetadataImage, spec: &JobSpec) -> Option<(TopicPartition, Vec<BrokerId>)> {
    let JobSpec::Reassign { group, to } = spec else { return None };
    let (topic, partition) = image.group(*group)?;
    Some((topic_partition(topic, partition), to.clone()))
}

/// Describes the first broker in `to` that needs a new replica but cannot accept one now; empty if there is
/// none. `full_brokers` are out of disk space.
fn ineligible_target(
    image: &MetadataImage,
    full_brokers: &BTreeSet<BrokerId>,
    partition: &Partition,
    to: &[BrokerId],
) -> String {
    let missing = to.iter().filter(|broker| partition.replica_on(**broker).is_none());
    let mut ineligible = missing.filter_map(|id| {
        let broker = image.broker(*id)?;
        let reason = match () {
            () if broker.fenced => "is down",
            () if broker.draining => "is drained",
            () if full_brokers.contains(id) => "has too little free space",
            () => return None,
        };
        Some(format!("broker {id}, which {reason}"))
    });
    ineligible.next().unwrap_or_default()
}

pub(super) fn job_state(outcome: &JobOutcome) -> JobState {
    match outcome {
        JobOutcome::Done => JobState::Done,
        JobOutcome::Cancelled => JobState::Cancelled,
        JobOutcome::Failed(reason) => JobState::Failed(reason.clone()),
    }
}

fn job_summary(image: &MetadataImage, spec: &JobSpec) -> String {
    let partition = |group: RaftGroupId| {
        image.group(group).map_or_else(
            || "a partition".to_owned(),
            |(topic, entry)| format!("{}/{}", topic.name, entry.index),
        )
    };
    match spec {
        JobSpec::Drain { broker } => format!("drain broker {broker}"),
        JobSpec::Remove { broker } => format!("remove broker {broker}"),
        JobSpec::Reassign { group, to } => {
            let to: Vec<String> = to.iter().map(BrokerId::to_string).collect();
            format!("move {} to {}", partition(*group), to.join(","))
        }
        JobSpec::SetReplication { topic, factor } => {
            let name = image.topics.get(topic).map_or("a topic", |topic| &topic.name);
            format!("{factor} replica{} for {name}", if *factor == 1 { "" } else { "s" })
        }
        JobSpec::Rebalance => "rebalance".to_owned(),
    }
}

/// Describes the automatic reassignments, which belong to no job, as a job with the number 0.
pub(super) fn describe_automatic_moves(
    image: &MetadataImage,
    loads: &ClusterLoad,
    full_brokers: &BTreeSet<BrokerId>,
    failures: &MoveFailures,
    now_ms: i64,
) -> Option<JobDescription> {
    let jobs: Vec<&JobSpec> = image.running_jobs().map(|job| &job.start.spec).collect();
    if jobs.contains(&&JobSpec::Rebalance) {
        return None;
    }
    let in_jobs: BTreeSet<RaftGroupId> = jobs
        .iter()
        .flat_map(|spec| pending_partitions(image, spec).map(|(_, partition)| partition.group))
        .collect();
    let partitions = image.live_topics().flat_map(|topic| &topic.partitions);
    // Only some lost replicas are rebuilt at a time, but all of them remain to be copied.
    let has_lost_replica = |entry: &Partition| entry.replicas.iter().any(|replica| image.is_lost(*replica));
    let remaining: Vec<_> = partitions
        .filter(|entry| (entry.is_moving() || has_lost_replica(entry)) && !in_jobs.contains(&entry.group))
        .collect();
    let moving = Vec::from_iter(remaining.iter().filter(|entry| entry.is_moving()).map(|entry| entry.group));
    (!moving.is_empty()).then(|| JobDescription {
        number: 0,
        summary: "automatic replica reassignments".to_owned(),
        partition_move: None,
        state: JobState::Running,
        started_by: String::new(),
        started_ms: now_ms,
        ended_ms: None,
        remaining_replicas: remaining.len() as u64,
        remaining_bytes: remaining.iter().map(|entry| loads.partition_load(entry.group).bytes).sum(),
        blocked_on: moving
            .iter()
            .find_map(|group| {
                let (topic, partition) = image.group(*group)?;
                blocking_replicas(image, topic, partition)
                    .or_else(|| blocking_disk(loads, full_brokers, partition, &[]))
                    .or_else(|| failures.get(group).cloned())
            })
            .unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use engine::metadata::command::{Command, LeaderReport};
    use engine::metadata::controller::broker_load::PartitionLoad;
    use engine::metadata::feature_level;
    use engine::metadata::job::StartJob;
    use engine::metadata::state::test_fixture::{MetadataFixture, new_topic};
    use wire::ids::LeaderEpoch;

    use super::*;

    #[test]
    fn job_reports_the_full_disk_that_blocks_it() {
        let (mut cluster, group) = (MetadataFixture::with_brokers(2), RaftGroupId(1));
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::REPLICA_MOVES });
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 1)));
        let old = cluster.state.image().group(group).unwrap().1.replicas[0];
        let report = LeaderReport { group, replica: old.id, epoch: LeaderEpoch(1) };
        cluster.apply_ok(Command::ReportLeaders(vec![report]));
        let to = BrokerId(3 - old.broker.0);
        let blocked_on = |cluster: &MetadataFixture,
                          spec: &JobSpec,
                          free_bytes: u64,
                          full_brokers: &[BrokerId]| {
            let start =
                StartJob { id: uuid::Uuid::nil(), spec: spec.clone(), started_by: String::new(), time_ms: 0 };
            let partitions = [(group, PartitionLoad { bytes: 100, rate: 0 })].into();
            let loads =
                ClusterLoad { free_bytes: [(to, free_bytes)].into(), partitions, ..ClusterLoad::default() };
            let job = Job { number: 1, start, end: None };
            describe(
                cluster.state.image(),
                &loads,
                &full_brokers.iter().copied().collect(),
                &MoveFailures::new(),
                &job,
            )
            .blocked_on
        };
        let disk = format!("free space on the disk of broker {to}");
        let specs = [JobSpec::Reassign { group, to: vec![to] }, JobSpec::Drain { broker: old.broker }];
        for spec in &specs {
            assert_eq!(blocked_on(&cluster, spec, 100, &[]), "");
            assert_eq!(blocked_on(&cluster, spec, 99, &[]), disk, "the replica does not fit");
            assert_eq!(blocked_on(&cluster, spec, 100, &[to]), disk);
        }
        cluster.apply_ok(Command::ReplaceReplica { group, old: old.id, to });
        for spec in &specs {
            assert_eq!(blocked_on(&cluster, spec, 99, &[]), "", "space for the copy is already reserved");
            assert_eq!(blocked_on(&cluster, spec, 99, &[to]), disk, "the disk filled during the copy");
        }
    }

    #[test]
    fn move_to_the_current_brokers_has_no_partition_left() {
        let (mut cluster, group) = (MetadataFixture::with_brokers(2), RaftGroupId(1));
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 1)));
        let image = cluster.state.image();
        let current = image.group(group).unwrap().1.replicas[0].broker;
        for (to, left) in [(current, 0), (BrokerId(3 - current.0), 1)] {
            let spec = JobSpec::Reassign { group, to: vec![to] };
            assert_eq!(pending_partitions(image, &spec).count(), left, "to broker {to}");
        }
    }

    #[test]
    fn automatic_moves_include_the_lost_replicas_that_wait_for_their_rebuild() {
        let (mut cluster, group) = (MetadataFixture::with_brokers(3), RaftGroupId(1));
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 5, 3)));
        let old = cluster.state.image().group(group).unwrap().1.replicas[1];
        cluster.replace_disk(old.broker);
        cluster.apply_ok(Command::ReplaceReplica { group, old: old.id, to: old.broker });
        let (image, loads) = (cluster.state.image(), ClusterLoad::default());
        let job = describe_automatic_moves(image, &loads, &BTreeSet::new(), &MoveFailures::new(), 0);
        assert_eq!(job.unwrap().remaining_replicas, 5);
    }

    #[test]
    fn automatic_move_reports_that_it_needs_a_leader_or_a_recovery() {
        let (mut cluster, group) = (MetadataFixture::with_brokers(2), RaftGroupId(1));
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 1)));
        let old = cluster.state.image().group(group).unwrap().1.replicas[0];
        cluster.apply_ok(Command::ReplaceReplica { group, old: old.id, to: BrokerId(3 - old.broker.0) });
        let blocked_on = |image: &MetadataImage| {
            describe_automatic_moves(
                image,
                &ClusterLoad::default(),
                &BTreeSet::new(),
                &MoveFailures::new(),
                0,
            )
            .unwrap()
            .blocked_on
        };
        assert_eq!(blocked_on(cluster.state.image()), "a leader of t/0");
        cluster.replace_disk(old.broker);
        assert_eq!(blocked_on(cluster.state.image()), "t/0, which must be recovered");
    }
}
