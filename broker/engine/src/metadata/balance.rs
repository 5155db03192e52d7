//! Plans replica moves and preferred leader changes, as a pure function of the metadata image and the broker
//! loads.
//!
//! In order of priority, the planner replaces replicas on permanently failed brokers and restores each
//! topic's replication factor, runs operator jobs, improves rack diversity, and balances the load. A
//! partition makes one move at a time, and makes no non-urgent move while one of its replicas is out of sync.
//! A move therefore never costs a partition its quorum.

mod even;
mod planner;
mod weights;

use wire::ids::BrokerId;

use super::command::Command;
use super::image::{MetadataImage, Partition};
use super::job::{JobEnd, Order, Outcome};
use super::level;
pub(crate) use planner::Ground;
use planner::{Planner, brokers_of, partitions};

/// Plans the next batch of moves. The returned commands are independent of each other.
pub(crate) fn next(ground: &Ground<'_>) -> Vec<Command> {
    if ground.image.feature_level < level::SECOND {
        return Vec::new();
    }
    let mut planner = Planner::new(ground);
    // Plan partitions that are led by a draining broker last. They must transfer leadership first, which is
    // slow when there are many of them, and the other partitions can move in the meantime.
    let gives_way =
        |(_, one): &(_, &Partition)| one.leader_broker().is_some_and(|leads| planner.shall_be_empty(leads));
    let (leading, others): (Vec<_>, Vec<_>) = partitions(ground.image).partition(gives_way);
    others.into_iter().chain(leading).for_each(|(topic, partition)| planner.look(topic, partition));
    let is_quiet = planner.moving == 0;
    let ordered = ground.image.running_jobs().any(|job| job.start.order == Order::Rebalance);
    if planner.commands.is_empty() && (ground.evens || ordered) {
        let tolerance = if ordered { even::Tolerance::NONE } else { even::Tolerance::USUAL };
        even::replicas(&mut planner, tolerance);
        if planner.commands.is_empty() {
            even::leaders(&mut planner, tolerance);
        }
    }
    if is_quiet && planner.commands.is_empty() && ordered {
        planner.end_rebalance();
    }
    planner.commands
}

/// Returns the commands that end finished jobs. Before a reassignment ends, the replica on its first broker
/// is made the preferred leader.
pub(crate) fn ended(image: &MetadataImage, time_ms: i64) -> Vec<Command> {
    let outcome = |order: &Order| match order {
        Order::Move { group, to } => match image.group(*group) {
            Some((topic, partition)) if topic.deleted_ms.is_none() => {
                let settled = !partition.is_moving() && brokers_of(partition) == to.iter().copied().collect();
                settled.then_some(Outcome::Done)
            }
            _ => Some(Outcome::Failed("the topic was deleted".to_owned())),
        },
        Order::Drain { broker } => {
            let empty = !partitions(image).any(|(_, partition)| partition.replica_on(*broker).is_some());
            empty.then_some(Outcome::Done)
        }
        Order::Remove { broker } => (!image.brokers.contains_key(broker)).then_some(Outcome::Done),
        Order::Replicas { topic, factor } => {
            let Some(topic) = image.topics.get(topic).filter(|topic| topic.deleted_ms.is_none()) else {
                return Some(Outcome::Failed("the topic was deleted".to_owned()));
            };
            let factor = usize::try_from(*factor).unwrap_or(usize::MAX);
            let settled =
                |partition: &Partition| !partition.is_moving() && partition.replicas.len() == factor;
            topic.partitions.iter().all(|partition| settled(partition)).then_some(Outcome::Done)
        }
        Order::Rebalance => None,
    };
    let ended = image.running_jobs().filter_map(|job| {
        let end = JobEnd { time_ms, outcome: outcome(&job.start.order)? };
        let prefer = prefer_first_broker(image, &job.start.order).filter(|_| end.outcome == Outcome::Done);
        Some(prefer.unwrap_or(Command::EndJob { number: job.number, end }))
    });
    ended.collect()
}

/// Returns the command that makes the first broker of a reassignment the preferred leader, or `None` if it
/// already is.
fn prefer_first_broker(image: &MetadataImage, order: &Order) -> Option<Command> {
    let Order::Move { group, to } = order else { return None };
    let (_, partition) = image.group(*group)?;
    let replica = partition.replica_on(*to.first()?)?.id;
    (replica != partition.preferred).then_some(Command::PreferReplica { group: *group, replica })
}

/// Returns the commands that remove decommissioned brokers once they host no replicas and are no longer
/// metadata voters.
pub(crate) fn leavers(image: &MetadataImage, time_ms: i64) -> Vec<Command> {
    let votes = |broker| image.metadata_voters.iter().any(|member| member.broker == broker);
    let leaving = image.brokers.keys().filter(|broker| image.is_leaving(**broker) && !votes(**broker));
    leaving.filter_map(|broker| leaves(image, *broker, time_ms)).collect()
}

/// Returns the command that removes `broker` from the cluster, or `None` if it still hosts replicas.
pub(crate) fn leaves(image: &MetadataImage, broker: BrokerId, time_ms: i64) -> Option<Command> {
    let incarnation = image.broker(broker)?.incarnation;
    let carries = partitions(image).any(|(_, partition)| partition.replica_on(broker).is_some());
    (!carries).then_some(Command::RemoveBroker { broker, incarnation, time_ms })
}

#[cfg(test)]
mod tests;
