//! Forwards the heartbeats of consumer group members to the coordinator in batches, whether the coordinator
//! is local or remote.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberId};

use super::core::{Core, SERVICE};
use super::leases::{self, Heard};
use super::message::{Answer, Request};
use super::pending::{Heartbeat, MemberLease};

/// Capacity of the heartbeat queue. Senders wait while it is full. Entries are small, since a group name has
/// at most 249 bytes.
pub(crate) const QUEUE: usize = 1024;
/// Maximum number of heartbeats in one request.
const BATCH: usize = 512;
/// Maximum number of requests in flight. At the limit, heartbeats accumulate for the next batch.
const IN_FLIGHT: usize = 4;
/// Timeout for one request to a remote coordinator.
const ATTEMPT: Duration = Duration::from_secs(1);
/// Initial and maximum backoff between two attempts.
const PAUSE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(200));

/// Collects queued heartbeats into batches and sends them, until `token` is cancelled.
pub(crate) async fn run(core: Arc<Core>, mut queue: mpsc::Receiver<Heartbeat>, token: CancellationToken) {
    let mut in_flight = FuturesUnordered::new();
    loop {
        let mut batch = Vec::new();
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            Some(()) = in_flight.next(), if !in_flight.is_empty() => {}
            taken = queue.recv_many(&mut batch, BATCH), if in_flight.len() < IN_FLIGHT => {
                if taken == 0 {
                    return;
                }
                in_flight.push(settle(&core, batch));
            }
        }
    }
}

/// Retries a batch until every heartbeat has a response or has timed out. Sending a heartbeat twice is
/// harmless.
async fn settle(core: &Core, mut batch: Vec<Heartbeat>) {
    let mut pause = PAUSE.0;
    loop {
        let now = Instant::now();
        let (live, late): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|heartbeat| heartbeat.deadline > now);
        for heartbeat in late {
            let _ = heartbeat.reply.send(Err(no_coordinator()));
        }
        batch = live;
        let Some(last) = batch.iter().map(|heartbeat| heartbeat.deadline).max() else { return };
        let members: Vec<_> =
            batch.iter().map(|heartbeat| (heartbeat.group.clone(), heartbeat.member)).collect();
        let heard = attempt(core, members, last.saturating_duration_since(now).min(ATTEMPT)).await;
        if let Some(heard) = heard.filter(|heard| heard.leases.len() == batch.len()) {
            for (heartbeat, lease) in batch.into_iter().zip(heard.leases) {
                // The send fails only if the caller no longer waits for the response.
                let _ = heartbeat.reply.send(Ok(MemberLease { index: heard.index, lease }));
            }
            return;
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE.1);
    }
}

/// Makes one attempt: handles the heartbeats locally if this broker is the leader, and otherwise sends them
/// to the leader.
async fn attempt(core: &Core, members: Vec<(GroupId, MemberId)>, limit: Duration) -> Option<Heard> {
    let leader = core.leader()?;
    if leader == core.me() {
        return leases::hear(core, &members);
    }
    let body = Request::Sessions(members).encode().ok()?;
    let answer = core.groups.peers().call(leader, SERVICE, body, limit).await.ok()?;
    match Answer::decode(&answer) {
        Ok(Answer::Sessions { index, leases_ms }) => {
            let leases = leases_ms.into_iter().map(|ms| ms.map(|ms| Duration::from_millis(u64::from(ms))));
            Some(Heard { index, leases: leases.collect() })
        }
        _ => None,
    }
}

/// The definite error for a request that did not reach a coordinator in time.
pub(crate) fn no_coordinator() -> ApiError {
    ApiError::new(ErrorCode::NotCoordinator, "the group coordinator did not respond in time")
        .reason("the metadata leader is unreachable from this broker or has just changed")
        .retry_after_ms(100)
}
