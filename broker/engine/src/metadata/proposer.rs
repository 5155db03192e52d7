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

use super::command::{Command, Replies, encode_commands};
use super::core::{Core, SERVICE};
use super::leases;
use super::message::{Answer, Request};
use super::pending::{Done, Pending, unknown};
use crate::raft::PeerError;

/// Capacity of the queue of pending commands. When it is full, a caller waits for space until its deadline. A
/// report on 10,000 partitions counts as one command.
pub(crate) const QUEUE: usize = 1024;
/// Maximum size of one Raft entry, in bytes. A single command may exceed it.
const ENTRY_BYTES: usize = 1 << 20;
/// Timeout of one attempt. If it takes longer, the leader is assumed to be down.
const ATTEMPT: Duration = Duration::from_secs(5);
/// Timeout of an attempt that is forwarded to another broker. It is shorter because the connection may be
/// dead, and a new leader is elected within a second.
const REMOTE_ATTEMPT: Duration = Duration::from_secs(2);
/// Initial and maximum backoff between attempts.
const PAUSE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(200));

/// Batching and pipelining limits for one class of commands.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lane {
    /// Maximum number of commands in one Raft entry.
    batch: usize,
    /// Maximum number of uncommitted entries that this broker has in flight.
    in_flight: usize,
}

impl Lane {
    /// Limits for metadata changes, where latency matters because a caller is waiting.
    pub(crate) const CHANGES: Self = Self { batch: 256, in_flight: 8 };
    /// Limits for offset commits. Commits accumulate into one large entry while the previous one is written,
    /// so a high commit rate costs few entries.
    pub(crate) const COMMITS: Self = Self { batch: QUEUE, in_flight: 2 };
}

/// The outcome of one attempt to propose a batch.
#[derive(Debug)]
pub(crate) enum Attempt {
    /// The commands were committed and applied.
    Applied(Replies),
    /// Nothing was proposed, because the leader is another broker or there is no leader.
    NotLeader,
    /// Nothing was proposed, and a retry would fail too.
    Refused(ApiError),
    /// The commands may or may not have been committed.
    Unknown(String),
}

/// Collects queued commands into batches and proposes each batch until it completes. Runs until `token` is
/// cancelled.
pub(crate) async fn run(
    core: Arc<Core>,
    lane: Lane,
    mut queue: mpsc::Receiver<Pending>,
    token: CancellationToken,
) {
    let mut in_flight = FuturesUnordered::new();
    loop {
        let mut batch = Vec::new();
        tokio::select! {
            biased;
            () = token.cancelled() => break,
            Some(()) = in_flight.next(), if !in_flight.is_empty() => {}
            taken = queue.recv_many(&mut batch, lane.batch), if in_flight.len() < lane.in_flight => {
                if taken == 0 {
                    break;
                }
                in_flight.push(settle(&core, batch));
            }
        }
    }
    // Dropping the remaining commands closes their reply channels, which tells the callers that the broker is
    // shutting down.
}

/// Proposes a batch, and retries until every command in it has a result.
async fn settle(core: &Core, mut batch: Vec<Pending>) {
    let mut pause = PAUSE.0;
    loop {
        batch = expire(batch);
        let Some(last) = batch.iter().map(|pending| pending.deadline).max() else { return };
        let commands: Vec<Command> = batch.iter().map(|pending| pending.command.clone()).collect();
        let limit = last.saturating_duration_since(Instant::now()).min(ATTEMPT);
        match attempt(core, commands, limit).await {
            Attempt::Applied(replies) => return distribute(batch, replies),
            Attempt::Refused(error) => {
                for pending in batch {
                    pending.answer(Err(error.clone()));
                }
                return;
            }
            Attempt::NotLeader => {}
            Attempt::Unknown(reason) => batch = keep_retry_safe(batch, &reason),
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE.1);
    }
}

fn expire(batch: Vec<Pending>) -> Vec<Pending> {
    let now = Instant::now();
    let (live, late): (Vec<_>, Vec<_>) = batch.into_iter().partition(|pending| pending.deadline > now);
    late.into_iter().for_each(Pending::expire);
    live
}

/// Returns the commands that are safe to apply twice, to be retried after an attempt with an unknown outcome.
/// Fails the others.
fn keep_retry_safe(batch: Vec<Pending>, reason: &str) -> Vec<Pending> {
    let (mut safe, rest): (Vec<_>, Vec<_>) =
        batch.into_iter().partition(|pending| pending.command.is_retry_safe());
    for pending in rest {
        pending.answer(Err(unknown(reason)));
    }
    for pending in &mut safe {
        pending.unknown = true;
    }
    safe
}

fn distribute(batch: Vec<Pending>, replies: Replies) {
    let index = replies.index;
    let mut results = replies.results.into_iter();
    for pending in batch {
        let result = match results.next() {
            Some(result) => result.map(|reply| Done { reply, index }).map_err(ApiError::from),
            None => Err(ApiError::new(
                ErrorCode::Internal,
                "the metadata leader returned fewer results than commands",
            )),
        };
        pending.answer(result);
    }
}

/// Makes one attempt: locally if this broker is the leader, otherwise by forwarding to the leader.
async fn attempt(core: &Core, commands: Vec<Command>, limit: Duration) -> Attempt {
    match core.leader() {
        None => Attempt::NotLeader,
        Some(leader) if leader == core.me() => propose_here(core, commands, limit).await,
        Some(leader) => propose_at(core, leader, commands, limit.min(REMOTE_ATTEMPT)).await,
    }
}

/// Proposes commands on the leader itself. A large batch is split into several entries, and the returned
/// index is that of the last one.
pub(crate) async fn propose_here(core: &Core, mut commands: Vec<Command>, limit: Duration) -> Attempt {
    leases::decide(core, &mut commands);
    let mut done = Replies::default();
    let mut parts = vec![commands];
    while let Some(mut part) = parts.pop() {
        let body = match encode_commands(&part) {
            Ok(body) if body.len() <= ENTRY_BYTES || part.len() == 1 => body,
            Err(error) if part.len() == 1 => {
                let text = format!("failed to encode the command: {error}");
                return Attempt::Refused(ApiError::new(ErrorCode::RequestTooLarge, text));
            }
            // The batch is too large for one entry, so split it in half.
            _ => {
                let second = part.split_off(part.len() / 2);
                parts.push(second);
                parts.push(part);
                continue;
            }
        };
        let written = tokio::time::timeout(limit, core.group.client_write(EntryData::new(body))).await;
        let partly = !done.results.is_empty();
        match written {
            Ok(Ok(response)) => {
                let replies: Replies = response.data.into_typed();
                done.index = replies.index;
                done.results.extend(replies.results);
            }
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) if !partly => {
                return Attempt::NotLeader;
            }
            Ok(Err(error)) => return Attempt::Unknown(error.to_string()),
            Err(_) => {
                return Attempt::Unknown("timed out waiting for the metadata group to commit".to_owned());
            }
        }
    }
    Attempt::Applied(done)
}

async fn propose_at(core: &Core, leader: BrokerId, commands: Vec<Command>, limit: Duration) -> Attempt {
    let body = match Request::Propose(commands).encode() {
        Ok(body) => body,
        Err(error) => {
            let text = format!("failed to encode the command: {error}");
            return Attempt::Refused(ApiError::new(ErrorCode::RequestTooLarge, text));
        }
    };
    match core.groups.peers().call(leader, SERVICE, body, limit).await {
        Ok(answer) => match Answer::decode(&answer) {
            Ok(Answer::Proposed(replies)) => Attempt::Applied(replies),
            Ok(Answer::NotLeader { .. }) => Attempt::NotLeader,
            Ok(Answer::Refused { retriable: true, .. }) => Attempt::NotLeader,
            Ok(Answer::Refused { reason, .. }) => {
                Attempt::Refused(ApiError::new(ErrorCode::InvalidRequest, reason))
            }
            Ok(Answer::Unknown(reason)) => Attempt::Unknown(reason),
            Ok(_) => Attempt::Unknown("unexpected response from the metadata leader".to_owned()),
            Err(error) => {
                Attempt::Unknown(format!("failed to decode the metadata leader's response: {error}"))
            }
        },
        Err(PeerError::Unreachable(_) | PeerError::Refused(_)) => Attempt::NotLeader,
        Err(PeerError::Timeout(reason)) => Attempt::Unknown(reason),
    }
}
