//! Dry runs of jobs. Runs the real planner and state machine on a copy of the metadata, assuming that every
//! move succeeds immediately.

use std::collections::BTreeSet;

use uuid::Uuid;
use wire::ids::{BrokerId, LeaderEpoch, RaftGroupId, ReplicaId};

use super::broker_load::ClusterLoad;
use super::move_planner::{self, PlannerInput};
use crate::metadata::command::{Command, CommandReply, IsrReport, LeaderReport};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::image::{MetadataImage, Partition};
use crate::metadata::job::{JobSpec, StartJob};
use crate::metadata::state::purge_plan::plan_purges;
use crate::metadata::state::{IdCounters, MetadataState};

/// Maximum number of planning rounds in a dry run.
const MAX_ROUNDS: usize = 200;

/// A replica that would be added, removed or moved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannedMove {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The source broker, or `None` if a replica is added.
    pub from: Option<BrokerId>,
    /// The destination broker, or `None` if a replica is removed.
    pub to: Option<BrokerId>,
}

/// The predicted effect of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DryRunResult {
    /// The replica moves, in execution order.
    pub moves: Vec<PlannedMove>,
    /// Number of preferred leader changes among existing replicas.
    pub leader_changes: usize,
    /// Whether the job would finish.
    pub completes: bool,
    /// The resulting metadata image.
    pub final_image: MetadataImage,
}

/// Predicts the effect of starting the job `spec`. If it is `None`, predicts the moves that would happen
/// anyway.
///
/// # Errors
/// The error with which the state machine would reject the job.
pub fn dry_run(
    image: &MetadataImage,
    loads: &ClusterLoad,
    full_brokers: &BTreeSet<BrokerId>,
    failed_brokers: &BTreeSet<BrokerId>,
    spec: Option<&JobSpec>,
) -> Result<DryRunResult, MetadataCommandError> {
    let counters =
        IdCounters { next_group: u64::MAX / 2, next_replica: image.next_replica.0, next_producer: 1 };
    let mut state = MetadataState::from_image(image.clone(), counters);
    let mut result = DryRunResult::default();
    let mut version = image.version;
    let mut apply = |state: &mut MetadataState, command: &Command| {
        version += 1;
        state.apply(version, command)
    };
    let partitions = image.live_topics().flat_map(|topic| topic.partitions.iter());
    for partition in partitions.filter(|partition| partition.is_moving() || partition.is_under_replicated()) {
        finish_in_flight_move(&mut state, partition, &mut apply);
    }
    let mut job = None;
    if let Some(spec) = spec {
        let start = StartJob { id: Uuid::max(), spec: spec.clone(), started_by: String::new(), time_ms: 0 };
        let start = Command::StartJob(start);
        for id in plan_purges(state.image(), &start)? {
            apply(&mut state, &Command::PurgeTopic { id })?;
        }
        if let CommandReply::JobStarted { number } = apply(&mut state, &start)? {
            job = Some(number);
        }
    }
    for _ in 0..MAX_ROUNDS {
        let image = state.image().clone();
        let mut commands = move_planner::finished_job_commands(&image, 0);
        if let Some(JobSpec::Remove { broker }) = spec {
            // The dry run does not model the metadata voters, so the broker is removed without waiting for it
            // to stop voting.
            commands.extend(move_planner::broker_removal_command(&image, *broker, 0));
        }
        let input = PlannerInput {
            image: &image,
            loads,
            full_brokers,
            failed_brokers,
            auto_rebalance: false,
            limit_concurrency: false,
            now_ms: 0,
        };
        commands.extend(move_planner::plan_moves(&input));
        if commands.is_empty() {
            break;
        }
        for command in commands {
            result.record_command(&image, &command);
            let reply = apply(&mut state, &command);
            complete_move(&mut state, &command, reply, &mut apply);
        }
    }
    let has_ended = |number| state.image().jobs.get(&number).is_none_or(|job| job.end.is_some());
    result.completes = job.is_none_or(has_ended);
    result.final_image = state.image().clone();
    Ok(result)
}

impl DryRunResult {
    fn record_command(&mut self, image: &MetadataImage, command: &Command) {
        let broker =
            |group, id| image.group(group).and_then(|(_, partition)| partition.replica(id)).map(|r| r.broker);
        match command {
            Command::ReplaceReplica { group, old, to } => {
                self.moves.push(PlannedMove { group: *group, from: broker(*group, *old), to: Some(*to) });
            }
            Command::AddReplica { group, to } => {
                self.moves.push(PlannedMove { group: *group, from: None, to: Some(*to) });
            }
            Command::DropReplica { group, replica } => {
                self.moves.push(PlannedMove { group: *group, from: broker(*group, *replica), to: None });
            }
            Command::SetPreferredLeader { .. } => self.leader_changes += 1,
            _ => {}
        }
    }
}

/// Completes a move that is already in flight, because the job's own moves would wait for it.
fn finish_in_flight_move(
    state: &mut MetadataState,
    partition: &Partition,
    apply: &mut impl FnMut(&mut MetadataState, &Command) -> Result<CommandReply, MetadataCommandError>,
) {
    let group = partition.group;
    let is_eligible = |broker| state.image().broker(broker).is_some_and(|broker| broker.is_eligible());
    let completion = match (partition.adding, partition.removing) {
        (Some(adding), _) if !is_eligible(adding.broker) => {
            Some(Command::CancelAddReplica { group, new: adding.id, epoch: partition.leader_epoch })
        }
        (Some(adding), _) => Some(Command::CompleteReplace { group, new: adding.id }),
        (None, Some(replica)) => Some(Command::CompleteDrop { group, replica }),
        (None, None) => None,
    };
    if let Some(completion) = completion {
        // A rejection means that the move was not in flight, so it can be ignored.
        let _: Result<CommandReply, MetadataCommandError> = apply(state, &completion);
    }
    if partition.leader.is_some() {
        report_in_sync(state, group, apply);
    }
}

/// Simulates the partition leader: completes the move that `command` started, and reports all live replicas
/// as in sync.
fn complete_move(
    state: &mut MetadataState,
    command: &Command,
    reply: Result<CommandReply, MetadataCommandError>,
    apply: &mut impl FnMut(&mut MetadataState, &Command) -> Result<CommandReply, MetadataCommandError>,
) {
    let completion = match (command, reply) {
        (
            Command::ReplaceReplica { group, .. } | Command::AddReplica { group, .. },
            Ok(CommandReply::Replacing { new }),
        ) => Command::CompleteReplace { group: *group, new },
        (Command::DropReplica { group, replica }, Ok(_)) => {
            Command::CompleteDrop { group: *group, replica: *replica }
        }
        _ => return,
    };
    let (Command::CompleteReplace { group, .. } | Command::CompleteDrop { group, .. }) = &completion else {
        return;
    };
    let group = *group;
    // The preceding command has just started this move, so completing it is valid.
    let _: Result<CommandReply, MetadataCommandError> = apply(state, &completion);
    report_in_sync(state, group, apply);
}

/// Reports all live replicas of a partition as in sync.
fn report_in_sync(
    state: &mut MetadataState,
    group: RaftGroupId,
    apply: &mut impl FnMut(&mut MetadataState, &Command) -> Result<CommandReply, MetadataCommandError>,
) {
    let image = state.image();
    let Some((_, partition)) = image.group(group) else { return };
    let isr = live_replicas(image, partition);
    let leader = partition.leader.filter(|leader| isr.contains(leader)).or(isr.first().copied());
    let Some(replica) = leader else { return };
    let epoch = LeaderEpoch(partition.leader_epoch.0 + 1);
    let _: Result<CommandReply, MetadataCommandError> =
        apply(state, &Command::ReportLeaders(vec![LeaderReport { group, replica, epoch }]));
    let _: Result<CommandReply, MetadataCommandError> =
        apply(state, &Command::ReportIsr(vec![IsrReport { group, leader: replica, epoch, isr }]));
}

fn live_replicas(image: &MetadataImage, partition: &Partition) -> Vec<ReplicaId> {
    let is_alive = |broker| image.broker(broker).is_some_and(|broker| !broker.fenced);
    partition.replicas.iter().filter(|replica| is_alive(replica.broker)).map(|replica| replica.id).collect()
}
