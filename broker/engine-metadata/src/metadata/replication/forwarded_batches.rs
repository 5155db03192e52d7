//! Merges the batches of commands that other brokers forward to the metadata leader, so that the number of Raft
//! entries does not grow with the number of brokers.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use super::pending_leader_requests::{ForwardedBatch, ProposeOutcome};
use super::proposer::propose_local;
use crate::metadata::command::{Command, CommandReplies};
use crate::metadata::shared_context::SharedMetadataContext;

/// Capacity of the queue of forwarded batches.
pub(crate) const QUEUE_CAPACITY: usize = 1024;
/// Maximum number of merged entries in flight. Batches that arrive in the meantime share the next entry.
const MAX_IN_FLIGHT: usize = 2;
/// Maximum number of batches in one entry, and the maximum size of a batch that is merged. Together they keep
/// the entry below the size at which it would be split.
const MAX_MERGED_BATCHES: usize = 60;
const MAX_MERGED_BATCH_BYTES: usize = 16 << 10;

/// Proposes a batch whose encoded size is `bytes`, in one entry with other small batches.
pub(crate) async fn propose(
    core: &SharedMetadataContext,
    commands: Vec<Command>,
    bytes: usize,
    timeout: Duration,
) -> ProposeOutcome {
    if bytes > MAX_MERGED_BATCH_BYTES {
        return propose_local(core, commands, timeout).await;
    }
    let (deadline, (reply, outcome)) = (Instant::now() + timeout, oneshot::channel());
    if core.forwarded.try_send(ForwardedBatch { commands, deadline, reply }).is_err() {
        // Nothing was proposed, so the other broker retries after a backoff.
        return ProposeOutcome::NotLeader;
    }
    match timeout_at(deadline, outcome).await {
        Ok(Ok(outcome)) => outcome,
        _ => ProposeOutcome::Unknown("timed out waiting for the metadata group to commit".to_owned()),
    }
}

/// Proposes the queued batches until `token` is cancelled.
pub(crate) async fn run(
    core: Arc<SharedMetadataContext>,
    mut queue: mpsc::Receiver<ForwardedBatch>,
    token: CancellationToken,
) {
    let mut in_flight = FuturesUnordered::new();
    loop {
        let mut batches = Vec::new();
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            Some(()) = in_flight.next(), if !in_flight.is_empty() => {}
            received = queue.recv_many(&mut batches, MAX_MERGED_BATCHES), if in_flight.len() < MAX_IN_FLIGHT => {
                if received == 0 {
                    return;
                }
                in_flight.push(propose_merged(&core, batches));
            }
        }
    }
}

async fn propose_merged(core: &SharedMetadataContext, mut batches: Vec<ForwardedBatch>) {
    // The sender of an expired batch may have retried it, or proposed later changes.
    batches.retain(|batch| !batch.reply.is_closed());
    let Some(deadline) = batches.iter().map(|batch| batch.deadline).max() else { return };
    let (mut commands, mut waiters) = (Vec::new(), Vec::new());
    for batch in batches {
        waiters.push((batch.commands.len(), batch.reply));
        commands.extend(batch.commands);
    }
    let mut outcome = propose_local(core, commands, deadline.saturating_duration_since(Instant::now())).await;
    for (count, reply) in waiters {
        drop(reply.send(take_outcome(&mut outcome, count)));
    }
}

/// Removes the outcome of the first `count` commands from the outcome of a merged entry.
fn take_outcome(merged: &mut ProposeOutcome, count: usize) -> ProposeOutcome {
    match merged {
        ProposeOutcome::Applied(CommandReplies { index, results }) => {
            let results = results.drain(..count.min(results.len())).collect();
            ProposeOutcome::Applied(CommandReplies { index: *index, results })
        }
        ProposeOutcome::NotLeader => ProposeOutcome::NotLeader,
        ProposeOutcome::Rejected(error) => ProposeOutcome::Rejected(error.clone()),
        ProposeOutcome::Unknown(reason) => ProposeOutcome::Unknown(reason.clone()),
    }
}
