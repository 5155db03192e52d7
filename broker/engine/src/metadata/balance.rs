//! Where replicas and leaderships go next: a pure function of the image and of what the brokers carry.
//!
//! First partitions get back what they lack: replicas of brokers that are gone, fewer or more than their topic wants. Then whatever
//! operators ordered, then racks, and at last an even load. Each partition makes one move at a time, and none that is not urgent
//! while a replica of it is out of sync: so a move never costs a majority.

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

/// The next changes. None of them rests on another one.
pub(crate) fn next(ground: &Ground<'_>) -> Vec<Command> {
    if ground.image.feature_level < level::SECOND {
        return Vec::new();
    }
    let mut planner = Planner::new(ground);
    // Whoever leads on a broker that is emptied gives way first, which takes its time for many: meanwhile the others move.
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

/// Jobs that have come to their end. A reassignment first makes the replica on its first broker the preferred leader.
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

/// The command that makes the first broker of a reassignment the preferred leader, unless it is already.
fn prefer_first_broker(image: &MetadataImage, order: &Order) -> Option<Command> {
    let Order::Move { group, to } = order else { return None };
    let (_, partition) = image.group(*group)?;
    let replica = partition.replica_on(*to.first()?)?.id;
    (replica != partition.preferred).then_some(Command::PreferReplica { group: *group, replica })
}

/// Brokers that were ordered to leave, carry nothing and do not vote on metadata.
pub(crate) fn leavers(image: &MetadataImage, time_ms: i64) -> Vec<Command> {
    let votes = |broker| image.metadata_voters.iter().any(|member| member.broker == broker);
    let leaving = image.brokers.keys().filter(|broker| image.is_leaving(**broker) && !votes(**broker));
    leaving.filter_map(|broker| leaves(image, *broker, time_ms)).collect()
}

/// The command by which a broker leaves, if it carries nothing any more.
pub(crate) fn leaves(image: &MetadataImage, broker: BrokerId, time_ms: i64) -> Option<Command> {
    let incarnation = image.broker(broker)?.incarnation;
    let carries = partitions(image).any(|(_, partition)| partition.replica_on(broker).is_some());
    (!carries).then_some(Command::RemoveBroker { broker, incarnation, time_ms })
}

#[cfg(test)]
mod tests;
