//! Dry runs and progress reports for jobs: whether a job is feasible, what it will do, and how much of it
//! remains.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::forecast::{Forecast, forecast};
use engine::metadata::image::{MetadataImage, Partition, Topic};
use engine::metadata::job::{Job, Order, Outcome};
use engine::metadata::loads::Loads;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, RaftGroupId, TopicPartition};

use crate::Api;
use crate::cluster::jobs::description::{Foreseen, ForeseenStep, JobDescription, JobState};
use crate::routes::brokers::name_of;

/// Estimated time per replica in addition to copying its data: the replica is opened, catches up and is
/// promoted to voter.
const SETTLES_IN: Duration = Duration::from_secs(1);
/// Number of replicas that a broker is assumed to receive concurrently.
const AT_ONCE: u32 = 16;
/// Retry delay suggested to the client while other reassignments are in progress, in milliseconds.
const SOON_MS: u32 = 1_000;
/// Maximum number of partitions listed in one message.
const NAMED_MAX: usize = 5;

impl Api {
    /// What an order will do.
    ///
    /// # Errors
    /// Fails if the job cannot be carried out, or would put a partition at risk.
    pub(super) async fn foresee(
        &self,
        image: &Arc<MetadataImage>,
        loads: Loads,
        order: &Order,
    ) -> Result<Foreseen, ApiError> {
        if let Some(broker) = order.empties() {
            let others = image.brokers.values().any(|other| other.id != broker && other.is_eligible());
            if !others {
                let message = format!("broker {broker} is the only broker that can host replicas");
                return Err(
                    ApiError::new(ErrorCode::NotEnoughBrokers, message).hint("add another broker first")
                );
            }
        }
        let now_ms = self.now_ms();
        let after = i64::try_from(self.parts().config.cluster.replace_after).unwrap_or(i64::MAX);
        let dead = image.brokers.values().filter(|broker| broker.fenced);
        let gone: BTreeSet<BrokerId> = dead
            .filter(|broker| now_ms.saturating_sub(broker.since_ms) >= after)
            .map(|broker| broker.id)
            .collect();
        let full = self.parts().metadata.full();
        // The simulation is slow for a large cluster, so run it off the async runtime.
        let (before, ordered) = (image.clone(), order.clone());
        let computed = move || {
            let found = forecast(&before, &loads, &full, &gone, Some(&ordered));
            found.map(|found| (found, loads, full))
        };
        let (found, loads, full) = self.parts().seams.io.run(computed).await?;
        if !found.ends {
            return Err(in_the_way(image, &full, &found, order));
        }
        let partitions = image.live_topics().flat_map(|topic| &topic.partitions);
        let led =
            partitions.filter(|one| order.empties().is_some_and(|from| one.leader_broker() == Some(from)));
        let mut foreseen = Foreseen { leaders: (found.leaders + led.count()) as u64, ..Foreseen::default() };
        let mut arriving: BTreeMap<BrokerId, (u64, u32)> = BTreeMap::new();
        for step in &found.steps {
            let Some((topic, partition)) = image.group(step.group) else { continue };
            let bytes = if step.to.is_some() { loads.of(step.group).bytes } else { 0 };
            if let Some(to) = step.to {
                let (sum, count) = arriving.entry(to).or_default();
                (*sum, *count) = (*sum + bytes, *count + 1);
            }
            foreseen.bytes += bytes;
            let of = name_of(topic, partition);
            foreseen.steps.push(ForeseenStep { of, from: step.from, to: step.to, bytes });
        }
        let rate = self.parts().config.replica.copy_bytes_per_second.max(1);
        let takes = arriving.values().map(|(bytes, count)| {
            Duration::from_millis(bytes.saturating_mul(1_000) / rate) + SETTLES_IN * count.div_ceil(AT_ONCE)
        });
        foreseen.takes = takes.max().unwrap_or_default();
        foreseen.warnings = warnings(image, &found.after, order);
        let lacks_room = |to: &BrokerId, bytes: u64| loads.room.get(to).is_some_and(|room| *room < bytes);
        let crowded = arriving.iter().filter(|(to, (bytes, _))| lacks_room(to, *bytes));
        let waits = crowded.map(|(to, _)| format!("broker {to} does not have enough disk space for all of its new replicas: the remaining moves \
             will wait"));
        foreseen.warnings.extend(waits);
        Ok(foreseen)
    }
}

/// Builds the error that explains why a job cannot be carried out.
fn in_the_way(image: &MetadataImage, full: &BTreeSet<BrokerId>, found: &Forecast, order: &Order) -> ApiError {
    let left: Vec<(&Topic, &Partition)> = unsettled(&found.after, order).collect();
    if left.is_empty() {
        return ApiError::new(
            ErrorCode::Conflict,
            "the job conflicts with reassignments that are in progress",
        )
        .hint("retry shortly")
        .retry_after_ms(SOON_MS);
    }
    let names = named(&left);
    let lagging = left.iter().find(|(_, partition)| partition.is_under_replicated());
    if let Some((topic, partition)) = lagging {
        let down: Vec<String> = partition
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
            down.join(" and ")
        ))
        .hint(
            "wait until all replicas are in sync, or until the replicas of dead brokers have been \
                 rebuilt",
        );
    }
    if let Some((topic, partition)) = left.iter().find(|(_, partition)| partition.leader.is_none()) {
        return ApiError::new(
            ErrorCode::Conflict,
            format!("{}/{} has no leader, so its replicas cannot be moved", topic.name, partition.index),
        )
        .hint("restart the partition's brokers, recover the partition, or delete its topic");
    }
    if let (Order::Move { to, .. }, Some((_, partition))) = (order, left.first()) {
        let unfit = unfit(image, full, partition, to);
        if !unfit.is_empty() {
            return ApiError::new(ErrorCode::Conflict, format!("cannot move a replica to {unfit}"))
                .hint("choose another broker, or return this one to service first");
        }
    }
    let factor = left.iter().map(|(topic, _)| topic.replication_factor).max().unwrap_or(0);
    let others =
        image.brokers.values().filter(|broker| broker.is_eligible() && order.empties() != Some(broker.id));
    ApiError::new(
        ErrorCode::NotEnoughBrokers,
        format!(
            "{names} {} {factor} replica{}, but only {} brokers are available to host them",
            has(left.len()),
            if factor == 1 { "" } else { "s" },
            others.count()
        ),
    )
    .reason("each replica of a partition needs a separate broker with enough disk space")
    .hint("add a broker first, or reduce the replication factor of the topics")
}

fn has(count: usize) -> &'static str {
    if count == 1 { "has" } else { "have" }
}

/// Returns the partitions that the job still has to change.
fn unsettled<'a>(
    image: &'a MetadataImage,
    order: &'a Order,
) -> impl Iterator<Item = (&'a Topic, &'a Partition)> {
    let all = image.live_topics().flat_map(|topic| topic.partitions.iter().map(|one| (&**topic, &**one)));
    all.filter(move |(topic, partition)| match order {
        Order::Drain { broker } | Order::Remove { broker } => partition.replica_on(*broker).is_some(),
        Order::Move { group, .. } => partition.group == *group,
        Order::Replicas { topic: id, factor } => {
            topic.id == *id && u32::try_from(partition.replicas.len()) != Ok(*factor)
        }
        Order::Rebalance => partition.is_moving(),
    })
}

fn named(partitions: &[(&Topic, &Partition)]) -> String {
    let shown = partitions.iter().take(NAMED_MAX);
    let names: Vec<String> =
        shown.map(|(topic, partition)| format!("{}/{}", topic.name, partition.index)).collect();
    match partitions.len().saturating_sub(NAMED_MAX) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names.join(", ")),
    }
}

fn warnings(before: &MetadataImage, after: &MetadataImage, order: &Order) -> Vec<String> {
    let mut warnings = Vec::new();
    let gone = before.topics.values().filter(|topic| !after.topics.contains_key(&topic.id));
    for topic in gone {
        warnings.push(format!(
            "the deleted topic {:?} can no longer be restored: its only copy is on this broker",
            topic.name
        ));
    }
    if let Order::Replicas { factor: 1 | 2, .. } = order {
        warnings.push(
            "with this replication factor, the loss of one broker can make partitions unavailable".to_owned(),
        );
    }
    if let Some(broker) = order.empties() {
        let left =
            after.brokers.values().filter(|other| other.id != broker && !other.fenced && !other.draining);
        if left.count() < 3 && before.brokers.len() >= 3 {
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
    loads: &Loads,
    full: &BTreeSet<BrokerId>,
    job: &Job,
) -> JobDescription {
    let state = job.end.as_ref().map_or(JobState::Running, |end| state(&end.outcome));
    let (mut left, mut left_bytes, mut waits_for) = (0, 0, String::new());
    if state == JobState::Running {
        for (topic, partition) in unsettled(image, &job.start.order) {
            left += 1;
            left_bytes += loads.of(partition.group).bytes;
            let waits =
                !partition.is_moving() && (partition.is_under_replicated() || partition.leader.is_none());
            if waits && waits_for.is_empty() {
                waits_for = format!("out-of-sync replicas of {}/{}", topic.name, partition.index);
            }
            if let (true, Order::Move { to, .. }) = (waits_for.is_empty(), &job.start.order) {
                waits_for = unfit(image, &BTreeSet::new(), partition, to);
            }
            if waits_for.is_empty() {
                let targets = targets(image, partition, &job.start.order);
                waits_for = full_disk(loads, full, partition, &targets).unwrap_or_default();
            }
        }
    }
    JobDescription {
        number: job.number,
        what: what(image, &job.start.order),
        moves: moves(image, &job.start.order),
        state,
        by: job.start.by.clone(),
        since_ms: job.start.time_ms,
        ended_ms: job.end.as_ref().map(|end| end.time_ms),
        left,
        left_bytes,
        waits_for,
    }
}

/// Returns the brokers that could receive the next replica of a partition that a job has yet to move; none if
/// it needs no new replica.
fn targets(image: &MetadataImage, partition: &Partition, order: &Order) -> Vec<BrokerId> {
    let mut targets: Vec<BrokerId> = match order {
        Order::Move { to, .. } => to.clone(),
        Order::Replicas { factor, .. } if partition.replicas.len() >= *factor as usize => Vec::new(),
        _ => image.brokers.values().filter(|broker| broker.is_eligible()).map(|broker| broker.id).collect(),
    };
    targets.retain(|broker| !partition.is_moving() && partition.replica_on(*broker).is_none());
    targets
}

/// Describes the full disk that blocks a partition's move, if any: that of the broker that is copying the
/// replica, or that of the first target if no target has space.
fn full_disk(
    loads: &Loads,
    full: &BTreeSet<BrokerId>,
    partition: &Partition,
    targets: &[BrokerId],
) -> Option<String> {
    // The space for a copy that has begun is already deducted from `loads.room`.
    let needed = if partition.adding.is_some() { 1 } else { loads.of(partition.group).bytes };
    let is_full = |broker: &BrokerId| {
        full.contains(broker) || loads.room.get(broker).is_some_and(|room| *room < needed)
    };
    let broker = match partition.adding {
        Some(new) => Some(new.broker).filter(is_full),
        None => targets.first().copied().filter(|_| targets.iter().all(is_full)),
    };
    broker.map(|broker| format!("free space on the disk of broker {broker}"))
}

/// For a job that moves one partition, returns that partition and its target brokers.
fn moves(image: &MetadataImage, order: &Order) -> Option<(TopicPartition, Vec<BrokerId>)> {
    let Order::Move { group, to } = order else { return None };
    let (topic, partition) = image.group(*group)?;
    Some((name_of(topic, partition), to.clone()))
}

/// Describes the first broker in `to` that needs a new replica but cannot accept one now; empty if there is
/// none. `full_brokers` are out of disk space.
fn unfit(image: &MetadataImage, full: &BTreeSet<BrokerId>, partition: &Partition, to: &[BrokerId]) -> String {
    let missing = to.iter().filter(|broker| partition.replica_on(**broker).is_none());
    let mut unfit = missing.filter_map(|id| {
        let broker = image.broker(*id)?;
        let why = match () {
            () if broker.fenced => "is down",
            () if broker.draining => "is drained",
            () if full.contains(id) => "has too little free space",
            () => return None,
        };
        Some(format!("broker {id}, which {why}"))
    });
    unfit.next().unwrap_or_default()
}

pub(super) fn state(outcome: &Outcome) -> JobState {
    match outcome {
        Outcome::Done => JobState::Done,
        Outcome::Cancelled => JobState::Cancelled,
        Outcome::Failed(why) => JobState::Failed(why.clone()),
    }
}

fn what(image: &MetadataImage, order: &Order) -> String {
    let partition = |group: RaftGroupId| {
        image
            .group(group)
            .map_or_else(|| "a partition".to_owned(), |(topic, one)| format!("{}/{}", topic.name, one.index))
    };
    match order {
        Order::Drain { broker } => format!("drain broker {broker}"),
        Order::Remove { broker } => format!("remove broker {broker}"),
        Order::Move { group, to } => {
            let to: Vec<String> = to.iter().map(BrokerId::to_string).collect();
            format!("move {} to {}", partition(*group), to.join(","))
        }
        Order::Replicas { topic, factor } => {
            let name = image.topics.get(topic).map_or("a topic", |topic| &topic.name);
            format!("{factor} replica{} for {name}", if *factor == 1 { "" } else { "s" })
        }
        Order::Rebalance => "rebalance".to_owned(),
    }
}

/// Describes the automatic reassignments, which belong to no job, as a job with the number 0.
pub(super) fn unordered(
    image: &MetadataImage,
    loads: &Loads,
    full: &BTreeSet<BrokerId>,
    now_ms: i64,
) -> Option<JobDescription> {
    let jobs: Vec<&Order> = image.running_jobs().map(|job| &job.start.order).collect();
    if jobs.contains(&&Order::Rebalance) {
        return None;
    }
    let ordered: BTreeSet<RaftGroupId> =
        jobs.iter().flat_map(|order| unsettled(image, order).map(|(_, partition)| partition.group)).collect();
    let partitions = image.live_topics().flat_map(|topic| &topic.partitions);
    let moving: Vec<RaftGroupId> = partitions
        .filter(|one| one.is_moving())
        .map(|one| one.group)
        .filter(|group| !ordered.contains(group))
        .collect();
    (!moving.is_empty()).then(|| JobDescription {
        number: 0,
        what: "automatic replica reassignments".to_owned(),
        moves: None,
        state: JobState::Running,
        by: String::new(),
        since_ms: now_ms,
        ended_ms: None,
        left: moving.len() as u64,
        left_bytes: moving.iter().map(|group| loads.of(*group).bytes).sum(),
        waits_for: moving
            .iter()
            .find_map(|group| full_disk(loads, full, image.group(*group)?.1, &[]))
            .unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use engine::metadata::command::{Command, LeaderReport};
    use engine::metadata::job::StartJob;
    use engine::metadata::level;
    use engine::metadata::loads::PartitionLoad;
    use engine::metadata::state::testing::{Cluster, create};
    use wire::ids::LeaderEpoch;

    use super::*;

    #[test]
    fn a_job_names_the_full_disk_that_it_waits_for() {
        let (mut cluster, group) = (Cluster::of(2), RaftGroupId(1));
        cluster.fine(Command::RaiseLevel { level: level::MOVES });
        cluster.fine(Command::CreateTopic(create(1, "t", 1, 1)));
        let old = cluster.state.image().group(group).unwrap().1.replicas[0];
        let report = LeaderReport { group, replica: old.id, epoch: LeaderEpoch(1) };
        cluster.fine(Command::ReportLeaders(vec![report]));
        let to = BrokerId(3 - old.broker.0);
        let waits_for = |cluster: &Cluster, order: &Order, room: u64, full: &[BrokerId]| {
            let start =
                StartJob { id: uuid::Uuid::nil(), order: order.clone(), by: String::new(), time_ms: 0 };
            let partitions = [(group, PartitionLoad { bytes: 100, rate: 0 })].into();
            let loads = Loads { room: [(to, room)].into(), partitions, ..Loads::default() };
            let job = Job { number: 1, start, end: None };
            describe(cluster.state.image(), &loads, &full.iter().copied().collect(), &job).waits_for
        };
        let disk = format!("free space on the disk of broker {to}");
        let orders = [Order::Move { group, to: vec![to] }, Order::Drain { broker: old.broker }];
        for order in &orders {
            assert_eq!(waits_for(&cluster, order, 100, &[]), "");
            assert_eq!(waits_for(&cluster, order, 99, &[]), disk, "the replica does not fit");
            assert_eq!(waits_for(&cluster, order, 100, &[to]), disk);
        }
        cluster.fine(Command::ReplaceReplica { group, old: old.id, to });
        for order in &orders {
            assert_eq!(waits_for(&cluster, order, 99, &[]), "", "space for the copy is already reserved");
            assert_eq!(waits_for(&cluster, order, 99, &[to]), disk, "the disk filled during the copy");
        }
    }
}
