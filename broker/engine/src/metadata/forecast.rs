//! Dry runs of jobs. Runs the real planner and state machine on a copy of the metadata, assuming that every
//! move succeeds immediately.

use std::collections::BTreeSet;

use uuid::Uuid;
use wire::ids::{BrokerId, LeaderEpoch, RaftGroupId, ReplicaId};

use super::balance::{self, Ground};
use super::command::{Command, CommandReply, IsrReport, LeaderReport};
use super::error::MetaError;
use super::image::{MetadataImage, Partition};
use super::job::{Order, StartJob};
use super::loads::Loads;
use super::state::{Counters, MetadataState};

/// Maximum number of planning rounds in a dry run.
const ROUNDS_MAX: usize = 200;

/// A replica that would be added, removed or moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The source broker, or `None` if a replica is added.
    pub from: Option<BrokerId>,
    /// The destination broker, or `None` if a replica is removed.
    pub to: Option<BrokerId>,
}

/// The predicted effect of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Forecast {
    /// The replica moves, in execution order.
    pub steps: Vec<Step>,
    /// Number of preferred leader changes among existing replicas.
    pub leaders: usize,
    /// Whether the job would finish.
    pub ends: bool,
    /// The resulting metadata image.
    pub after: MetadataImage,
}

/// Predicts the effect of starting the job `spec`. If it is `None`, predicts the moves that would happen
/// anyway.
///
/// # Errors
/// The error with which the state machine would reject the job.
pub fn forecast(
    image: &MetadataImage,
    loads: &Loads,
    full: &BTreeSet<BrokerId>,
    gone: &BTreeSet<BrokerId>,
    order: Option<&Order>,
) -> Result<Forecast, MetaError> {
    let counters =
        Counters { next_group: u64::MAX / 2, next_replica: image.next_replica.0, next_producer: 1 };
    let mut state = MetadataState::restored(image.clone(), counters);
    let mut found = Forecast::default();
    let mut version = image.version;
    let mut apply = |state: &mut MetadataState, command: &Command| {
        version += 1;
        state.apply(version, command)
    };
    let moving = image.live_topics().flat_map(|topic| topic.partitions.iter());
    for partition in moving.filter(|partition| partition.is_moving() || partition.is_under_replicated()) {
        arrive(&mut state, partition, &mut apply);
    }
    let mut job = None;
    if let Some(order) = order {
        let start = StartJob { id: Uuid::max(), order: order.clone(), by: String::new(), time_ms: 0 };
        if let CommandReply::JobStarted { number } = apply(&mut state, &Command::StartJob(start))? {
            job = Some(number);
        }
    }
    for _ in 0..ROUNDS_MAX {
        let image = state.image().clone();
        let mut commands = balance::ended(&image, 0);
        if let Some(Order::Remove { broker }) = order {
            // The dry run does not model the metadata voters, so the broker is removed without waiting for it
            // to stop voting.
            commands.extend(balance::leaves(&image, *broker, 0));
        }
        let ground = Ground { image: &image, loads, full, gone, evens: false, bounded: false, now_ms: 0 };
        commands.extend(balance::next(&ground));
        if commands.is_empty() {
            break;
        }
        for command in commands {
            found.note(&image, &command);
            let done = apply(&mut state, &command);
            settle(&mut state, &command, done, &mut apply);
        }
    }
    let ended = |number| state.image().jobs.get(&number).is_none_or(|job| job.end.is_some());
    found.ends = job.is_none_or(ended);
    found.after = state.image().clone();
    Ok(found)
}

impl Forecast {
    fn note(&mut self, image: &MetadataImage, command: &Command) {
        let broker =
            |group, id| image.group(group).and_then(|(_, partition)| partition.replica(id)).map(|r| r.broker);
        match command {
            Command::ReplaceReplica { group, old, to } => {
                self.steps.push(Step { group: *group, from: broker(*group, *old), to: Some(*to) });
            }
            Command::PlaceReplica { group, to } => {
                self.steps.push(Step { group: *group, from: None, to: Some(*to) });
            }
            Command::DropReplica { group, replica } => {
                self.steps.push(Step { group: *group, from: broker(*group, *replica), to: None });
            }
            Command::PreferReplica { .. } => self.leaders += 1,
            _ => {}
        }
    }
}

/// Completes a move that is already in flight, because the job's own moves would wait for it.
fn arrive(
    state: &mut MetadataState,
    partition: &Partition,
    apply: &mut impl FnMut(&mut MetadataState, &Command) -> Result<CommandReply, MetaError>,
) {
    let group = partition.group;
    let fit = |broker| state.image().broker(broker).is_some_and(|broker| broker.is_eligible());
    let complete = match (partition.adding, partition.removing) {
        (Some(adding), _) if !fit(adding.broker) => {
            Some(Command::CancelArrival { group, new: adding.id, epoch: partition.leader_epoch })
        }
        (Some(adding), _) => Some(Command::CompleteReplace { group, new: adding.id }),
        (None, Some(replica)) => Some(Command::CompleteDrop { group, replica }),
        (None, None) => None,
    };
    if let Some(complete) = complete {
        // A rejection means that the move was not in flight, so it can be ignored.
        let _: Result<CommandReply, MetaError> = apply(state, &complete);
    }
    if partition.leader.is_some() {
        catch_up(state, group, apply);
    }
}

/// Simulates the partition leader: completes the move that `command` started, and reports all live replicas
/// as in sync.
fn settle(
    state: &mut MetadataState,
    command: &Command,
    done: Result<CommandReply, MetaError>,
    apply: &mut impl FnMut(&mut MetadataState, &Command) -> Result<CommandReply, MetaError>,
) {
    let complete = match (command, done) {
        (
            Command::ReplaceReplica { group, .. } | Command::PlaceReplica { group, .. },
            Ok(CommandReply::Replacing { new }),
        ) => Command::CompleteReplace { group: *group, new },
        (Command::DropReplica { group, replica }, Ok(_)) => {
            Command::CompleteDrop { group: *group, replica: *replica }
        }
        _ => return,
    };
    let (Command::CompleteReplace { group, .. } | Command::CompleteDrop { group, .. }) = &complete else {
        return;
    };
    let group = *group;
    // The preceding command has just started this move, so completing it is valid.
    let _: Result<CommandReply, MetaError> = apply(state, &complete);
    catch_up(state, group, apply);
}

/// Reports all live replicas of a partition as in sync.
fn catch_up(
    state: &mut MetadataState,
    group: RaftGroupId,
    apply: &mut impl FnMut(&mut MetadataState, &Command) -> Result<CommandReply, MetaError>,
) {
    let image = state.image();
    let Some((_, partition)) = image.group(group) else { return };
    let isr = living(image, partition);
    let leader = partition.leader.filter(|leader| isr.contains(leader)).or(isr.first().copied());
    let Some(replica) = leader else { return };
    let epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
    let _: Result<CommandReply, MetaError> =
        apply(state, &Command::ReportLeaders(vec![LeaderReport { group, replica, epoch }]));
    let _: Result<CommandReply, MetaError> =
        apply(state, &Command::ReportIsr(vec![IsrReport { group, leader: replica, epoch, isr }]));
}

fn living(image: &MetadataImage, partition: &Partition) -> Vec<ReplicaId> {
    let lives = |broker| image.broker(broker).is_some_and(|broker| !broker.fenced);
    partition.replicas.iter().filter(|replica| lives(replica.broker)).map(|replica| replica.id).collect()
}
