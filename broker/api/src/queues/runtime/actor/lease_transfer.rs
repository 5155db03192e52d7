//! Passes the workers' leases to the next leader when this broker steps down.
//!
//! The task stops leasing, writes the leases to the ack state and discards the dispatcher. The next dispatcher loads
//! them, also if the transfer fails and it runs on this broker again.
//!
//! Below the feature level for that, the task postpones leader balancing instead.

use std::sync::Arc;
use std::time::Duration;

use engine::partition::LeaderTransferNotice;
use engine::queue::AckChange;

use super::io_completion::{InFlightOps, QueueIoCompletion};
use super::partition_leader_state::{LeaseTransferState, QueuePartitionLeaderState};

/// Leasing resumes after this time, even if the transfer has not ended.
const MAX_LEASING_PAUSE: Duration = Duration::from_secs(5);

/// Takes the partition's next step. The caller flushes the outbox right afterwards, so that no settlement falls between
/// the list of leases and the end of the dispatcher.
pub(super) fn advance(
    partition: &mut QueuePartitionLeaderState,
    is_writing: bool,
    now_ms: i64,
    ops: &InFlightOps,
) {
    match partition.lease_transfer {
        LeaseTransferState::Unsubscribed => {
            partition.lease_transfer = LeaseTransferState::Subscribed;
            let (id, dropped) = (partition.id, partition.dropped.clone());
            let notice = partition.replica.transfer_subscribers.subscribe();
            ops.push(Box::pin(async move {
                let notice = dropped.run_until_cancelled(notice).await.and_then(Result::ok);
                QueueIoCompletion::TransferAnnounced(id, notice)
            }));
        }
        LeaseTransferState::Preparing { .. } => {
            // The records of a delivery in flight may never reach their worker.
            let is_delivering = Arc::strong_count(&partition.delivery_token) > 1;
            if is_writing
                || is_delivering
                || partition.in_flight.initializing
                || !partition.outbox.overrides.is_empty()
            {
                return;
            }
            let leases = partition.dispatcher.as_ref().map(|dispatcher| dispatcher.worker_leases(now_ms));
            partition
                .outbox
                .overrides
                .extend(leases.filter(|leases| !leases.is_empty()).map(AckChange::TransferLeases));
            if partition.outbox.is_empty() {
                partition.lease_transfer = LeaseTransferState::Prepared;
            }
        }
        LeaseTransferState::Subscribed | LeaseTransferState::Prepared => {}
    }
}

/// Stops leasing until the announced transfer has ended.
pub(super) fn begin(
    partition: &mut QueuePartitionLeaderState,
    notice: LeaderTransferNotice,
    ops: &InFlightOps,
) {
    let (id, LeaderTransferNotice { delay, ended }) = (partition.id, notice);
    partition.lease_transfer = LeaseTransferState::Preparing { _delay: delay };
    ops.push(Box::pin(async move {
        // The timeout is no error: it only ends the pause.
        let _ = tokio::time::timeout(MAX_LEASING_PAUSE, ended.cancelled()).await;
        QueueIoCompletion::TransferEnded(id)
    }));
}
