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

use super::session_leases::{self, HeartbeatBatchResponse};
use crate::metadata::replication::pending_leader_requests::{MembershipLeaseGrant, PendingHeartbeat};
use crate::metadata::replication::rpc_message::{MetaRequest, MetaResponse};
use crate::metadata::shared_context::{METADATA_SERVICE, SharedMetadataContext};

/// Capacity of the heartbeat queue. Senders wait while it is full. Entries are small, since a group name has
/// at most 249 bytes.
pub(crate) const QUEUE_CAPACITY: usize = 1024;
/// Maximum number of heartbeats in one request.
const MAX_BATCH_SIZE: usize = 512;
/// Maximum number of requests in flight. At the limit, heartbeats accumulate for the next batch.
const MAX_IN_FLIGHT: usize = 4;
/// Timeout for one request to a remote coordinator.
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// Initial and maximum backoff between two attempts.
const RETRY_BACKOFF: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(200));

/// Collects queued heartbeats into batches and sends them, until `token` is cancelled.
pub(crate) async fn run(
    core: Arc<SharedMetadataContext>,
    mut queue: mpsc::Receiver<PendingHeartbeat>,
    token: CancellationToken,
) {
    let mut in_flight = FuturesUnordered::new();
    loop {
        let mut batch = Vec::new();
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            Some(()) = in_flight.next(), if !in_flight.is_empty() => {}
            received = queue.recv_many(&mut batch, MAX_BATCH_SIZE), if in_flight.len() < MAX_IN_FLIGHT => {
                if received == 0 {
                    return;
                }
                in_flight.push(send_batch(&core, batch));
            }
        }
    }
}

/// Retries a batch until every heartbeat has a response or has timed out. Sending a heartbeat twice is
/// harmless.
async fn send_batch(core: &SharedMetadataContext, mut batch: Vec<PendingHeartbeat>) {
    let mut backoff = RETRY_BACKOFF.0;
    loop {
        let now = Instant::now();
        let (live, expired): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|heartbeat| heartbeat.deadline > now);
        for heartbeat in expired {
            let _ = heartbeat.reply.send(Err(no_coordinator()));
        }
        batch = live;
        let Some(last_deadline) = batch.iter().map(|heartbeat| heartbeat.deadline).max() else { return };
        let members: Vec<_> =
            batch.iter().map(|heartbeat| (heartbeat.group.clone(), heartbeat.member)).collect();
        let granted = try_send(
            core,
            members,
            last_deadline
                .saturating_duration_since(now)
                .min(core.groups.peers().forwarding_timeout(RPC_TIMEOUT)),
        )
        .await;
        if let Some(granted) = granted.filter(|granted| granted.leases.len() == batch.len()) {
            for (heartbeat, lease) in batch.into_iter().zip(granted.leases) {
                // The send fails only if the caller no longer waits for the response.
                let _ = heartbeat.reply.send(Ok(MembershipLeaseGrant { index: granted.index, lease }));
            }
            return;
        }
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(RETRY_BACKOFF.1);
    }
}

/// Makes one attempt: handles the heartbeats locally if this broker is the leader, and otherwise sends them
/// to the leader.
async fn try_send(
    core: &SharedMetadataContext,
    members: Vec<(GroupId, MemberId)>,
    timeout: Duration,
) -> Option<HeartbeatBatchResponse> {
    let leader = core.leader()?;
    if leader == core.broker_id() {
        return session_leases::renew(core, &members);
    }
    let body = MetaRequest::Heartbeats(members).encode().ok()?;
    let response = core.groups.peers().call(leader, METADATA_SERVICE, body, timeout).await.ok()?;
    match MetaResponse::decode(&response) {
        Ok(MetaResponse::Heartbeats { index, leases_ms }) => {
            let leases = leases_ms.into_iter().map(|ms| ms.map(|ms| Duration::from_millis(u64::from(ms))));
            Some(HeartbeatBatchResponse { index, leases: leases.collect() })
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
