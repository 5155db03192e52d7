//! Proposes commands to the metadata Raft group. Commands are batched into Raft entries, which are proposed
//! locally or forwarded to the metadata leader.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::errors::{ClientWriteError, RaftError};
use raft_store::EntryData;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::BrokerId;

use super::pending_leader_requests::{
    AppliedCommandReply, PendingCommand, ProposeOutcome, outcome_unknown_error,
};
use super::rpc_message::{MetaRequest, MetaResponse};
use crate::group::{CommitterIdentity, GroupCommand};
use crate::metadata::command::{Command, CommandReplies, encode_commands, fits_in_entry};
use crate::metadata::coordinator::heartbeat_forwarding::no_coordinator;
use crate::metadata::coordinator::session_leases;
use crate::metadata::shared_context::{METADATA_SERVICE, SharedMetadataContext};
use crate::raft::PeerRpcError;

/// Capacity of the queue of pending commands. When it is full, a caller waits for space until its deadline. A
/// report on 10,000 partitions counts as one command.
pub(crate) const PROPOSAL_QUEUE_CAPACITY: usize = 1024;
/// Maximum size of one Raft entry, in bytes. A single command may exceed it.
const MAX_ENTRY_BYTES: usize = 1 << 20;
/// Timeout of one attempt. If it takes longer, the leader is assumed to be down.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of an attempt that is forwarded to another broker. It is shorter because the connection may be
/// dead, and a new leader is elected within a second.
const REMOTE_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Initial and maximum backoff between attempts.
const RETRY_BACKOFF: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(200));

/// Batching and pipelining limits for one class of commands.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProposalLimits {
    /// Maximum number of commands in one Raft entry.
    max_batch: usize,
    /// Maximum number of uncommitted entries that this broker has in flight.
    max_in_flight: usize,
}

impl ProposalLimits {
    /// Limits for metadata changes, where latency matters because a caller is waiting.
    pub(crate) const CHANGES: Self = Self { max_batch: 256, max_in_flight: 8 };
    /// Limits for offset commits. Commits accumulate into one large entry while the previous one is written,
    /// so a high commit rate costs few entries.
    pub(crate) const OFFSET_COMMITS: Self = Self { max_batch: PROPOSAL_QUEUE_CAPACITY, max_in_flight: 2 };
}

/// Collects queued commands into batches and proposes each batch until it completes. Runs until `token` is
/// cancelled.
pub(crate) async fn run(
    core: Arc<SharedMetadataContext>,
    limits: ProposalLimits,
    mut queue: mpsc::Receiver<PendingCommand>,
    token: CancellationToken,
) {
    let mut in_flight = FuturesUnordered::new();
    loop {
        let mut batch = Vec::new();
        tokio::select! {
            biased;
            () = token.cancelled() => break,
            Some(()) = in_flight.next(), if !in_flight.is_empty() => {}
            received = queue.recv_many(&mut batch, limits.max_batch), if in_flight.len() < limits.max_in_flight => {
                if received == 0 {
                    break;
                }
                in_flight.push(propose_with_retries(&core, drop_oversized(batch)));
            }
        }
    }
    // Dropping the remaining commands closes their reply channels, which tells the callers that the broker is
    // shutting down.
}

/// Proposes a batch, and retries until every command in it has a result.
async fn propose_with_retries(core: &SharedMetadataContext, mut batch: Vec<PendingCommand>) {
    let mut backoff = RETRY_BACKOFF.0;
    loop {
        batch = drop_expired(batch);
        if core.leader() != Some(core.broker_id()) {
            batch = drop_unfenced_commits(batch);
        }
        let Some(last_deadline) = batch.iter().map(|pending| pending.deadline).max() else { return };
        let commands: Vec<Command> = batch.iter().map(|pending| pending.command.clone()).collect();
        let attempt_timeout = last_deadline.saturating_duration_since(Instant::now()).min(ATTEMPT_TIMEOUT);
        match try_propose(core, commands, attempt_timeout).await {
            ProposeOutcome::Applied(replies) => return send_replies(batch, replies),
            ProposeOutcome::Rejected(error) => {
                for pending in batch {
                    pending.respond(Err(error.clone()));
                }
                return;
            }
            ProposeOutcome::NotLeader => {}
            ProposeOutcome::Unknown(reason) => batch = keep_retry_safe(batch, &reason),
        }
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(RETRY_BACKOFF.1);
    }
}

/// Fails the commands that are too large for a Raft entry, so that they do not fail the rest of their batch.
fn drop_oversized(mut batch: Vec<PendingCommand>) -> Vec<PendingCommand> {
    for pending in batch.extract_if(.., |pending| !fits_in_entry(std::slice::from_ref(&pending.command))) {
        pending.respond(Err(ApiError::new(
            ErrorCode::RequestTooLarge,
            "a metadata change is limited to 16 MiB",
        )));
    }
    batch
}

fn drop_expired(batch: Vec<PendingCommand>) -> Vec<PendingCommand> {
    let now = Instant::now();
    let (live, expired): (Vec<_>, Vec<_>) = batch.into_iter().partition(|pending| pending.deadline > now);
    expired.into_iter().for_each(PendingCommand::expire);
    live
}

/// Fails the Kafka commits that have no member. They can lower an offset, and no epoch fences them, so a former
/// coordinator that forwarded one would overwrite what its successor has committed since.
fn drop_unfenced_commits(batch: Vec<PendingCommand>) -> Vec<PendingCommand> {
    let (unfenced, rest): (Vec<_>, Vec<_>) = batch.into_iter().partition(|pending| {
        matches!(pending.command.without_fence(), Command::Group { command: GroupCommand::CommitAsKafka(commit), .. }
            if matches!(commit.committer, CommitterIdentity::NonMember))
    });
    for pending in unfenced {
        let error = if pending.outcome_unknown {
            outcome_unknown_error("the group coordinator changed")
        } else {
            no_coordinator()
        };
        pending.respond(Err(error));
    }
    rest
}

/// Returns the commands that are safe to apply twice, to be retried after an attempt with an unknown outcome.
/// Fails the others.
fn keep_retry_safe(batch: Vec<PendingCommand>, reason: &str) -> Vec<PendingCommand> {
    let (mut safe, rest): (Vec<_>, Vec<_>) =
        batch.into_iter().partition(|pending| pending.command.is_retry_safe());
    for pending in rest {
        pending.respond(Err(outcome_unknown_error(reason)));
    }
    for pending in &mut safe {
        pending.outcome_unknown = true;
    }
    safe
}

fn send_replies(batch: Vec<PendingCommand>, replies: CommandReplies) {
    let index = replies.index;
    let mut results = replies.results.into_iter();
    for pending in batch {
        let result = match results.next() {
            Some(result) => result.map(|reply| AppliedCommandReply { reply, index }).map_err(ApiError::from),
            None => Err(ApiError::new(
                ErrorCode::Internal,
                "the metadata leader returned fewer results than commands",
            )),
        };
        pending.respond(result);
    }
}

/// Makes one attempt: locally if this broker is the leader, otherwise by forwarding to the leader.
async fn try_propose(
    core: &SharedMetadataContext,
    commands: Vec<Command>,
    attempt_timeout: Duration,
) -> ProposeOutcome {
    match core.leader() {
        None => ProposeOutcome::NotLeader,
        Some(leader) if leader == core.broker_id() => propose_local(core, commands, attempt_timeout).await,
        Some(leader) => {
            forward_to_leader(core, leader, commands, attempt_timeout.min(REMOTE_ATTEMPT_TIMEOUT)).await
        }
    }
}

/// Proposes commands on the leader itself. A large batch is split into several entries, and the returned
/// index is that of the last one.
pub(crate) async fn propose_local(
    core: &SharedMetadataContext,
    mut commands: Vec<Command>,
    attempt_timeout: Duration,
) -> ProposeOutcome {
    session_leases::resolve_takeovers(core, &mut commands);
    let mut combined = CommandReplies::default();
    let mut chunks = vec![commands];
    while let Some(mut chunk) = chunks.pop() {
        let body = match encode_commands(&chunk) {
            Ok(body) if body.len() <= MAX_ENTRY_BYTES || chunk.len() == 1 => body,
            Err(error) if chunk.len() == 1 => {
                let message = format!("failed to encode the command: {error}");
                return ProposeOutcome::Rejected(ApiError::new(ErrorCode::RequestTooLarge, message));
            }
            // The batch is too large for one entry, so split it in half.
            _ => {
                let second_half = chunk.split_off(chunk.len() / 2);
                chunks.push(second_half);
                chunks.push(chunk);
                continue;
            }
        };
        // Brokers act on every change except offset commits, so learners must receive it without delay.
        let is_urgent = !chunk
            .iter()
            .all(|command| matches!(command.without_fence(), Command::Group { command, .. } if command.is_commit()));
        let expedite = || {
            if is_urgent {
                core.groups.peers().expedite_metadata(None);
            }
        };
        expedite();
        let written =
            tokio::time::timeout(attempt_timeout, core.group.client_write(EntryData::new(body))).await;
        expedite();
        let partly_applied = !combined.results.is_empty();
        match written {
            Ok(Ok(response)) => {
                let replies: CommandReplies = response.data.downcast();
                combined.index = replies.index;
                combined.results.extend(replies.results);
            }
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) if !partly_applied => {
                return ProposeOutcome::NotLeader;
            }
            Ok(Err(error)) => return ProposeOutcome::Unknown(error.to_string()),
            Err(_) => {
                return ProposeOutcome::Unknown(
                    "timed out waiting for the metadata group to commit".to_owned(),
                );
            }
        }
    }
    ProposeOutcome::Applied(combined)
}

async fn forward_to_leader(
    core: &SharedMetadataContext,
    leader: BrokerId,
    commands: Vec<Command>,
    attempt_timeout: Duration,
) -> ProposeOutcome {
    let body = match MetaRequest::Propose(commands).encode() {
        Ok(body) => body,
        Err(error) => {
            let message = format!("failed to encode the command: {error}");
            return ProposeOutcome::Rejected(ApiError::new(ErrorCode::RequestTooLarge, message));
        }
    };
    match core.groups.peers().call(leader, METADATA_SERVICE, body, attempt_timeout).await {
        Ok(response) => match MetaResponse::decode(&response) {
            Ok(MetaResponse::Proposed(replies)) => ProposeOutcome::Applied(replies),
            Ok(MetaResponse::NotLeader { .. }) => ProposeOutcome::NotLeader,
            Ok(MetaResponse::Rejected { retriable: true, .. }) => ProposeOutcome::NotLeader,
            Ok(MetaResponse::Rejected { reason, .. }) => {
                ProposeOutcome::Rejected(ApiError::new(ErrorCode::InvalidRequest, reason))
            }
            Ok(MetaResponse::Unknown(reason)) => ProposeOutcome::Unknown(reason),
            Ok(_) => ProposeOutcome::Unknown("unexpected response from the metadata leader".to_owned()),
            Err(error) => {
                ProposeOutcome::Unknown(format!("failed to decode the metadata leader's response: {error}"))
            }
        },
        Err(PeerRpcError::Unreachable(_) | PeerRpcError::Rejected(_)) => ProposeOutcome::NotLeader,
        Err(PeerRpcError::Timeout(reason)) => ProposeOutcome::Unknown(reason),
    }
}
