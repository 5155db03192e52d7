//! Applies a worker's settlement on the partition leader.

use engine::queue::{LeaseError, QueueDefinition, QueueDispatcher};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::queues::lease_token::LeaseToken;
use crate::queues::request_response_types::RequestedSettlement;
use crate::queues::runtime::actor::partition_leader_state::{QueuePartitionLeaderState, not_leader_error};
use crate::queues::validate_settings;

/// Maximum length of a stored failure reason, in characters.
const MAX_REASON_CHARS: usize = 1_000;

/// Whether a settlement is finished or still has to be written.
pub(crate) enum SettlementWriteStatus {
    /// The settlement finished with this result; nothing needs to be written.
    Finished(Result<(), ApiError>),
    /// The settlement is in the outbox and completes when that is written.
    Buffered,
}

/// Applies a settlement to the records of a lease. A range is accepted or rejected as a whole. `jitter`
/// randomizes the retry backoff.
pub(crate) fn apply_settlement(
    partition: &mut QueuePartitionLeaderState,
    queue: &QueueDefinition,
    lease: &LeaseToken,
    outcome: RequestedSettlement,
    (now_ms, jitter): (i64, u64),
) -> SettlementWriteStatus {
    let Some(dispatcher) = &mut partition.dispatcher else {
        return SettlementWriteStatus::Finished(Err(not_leader_error()));
    };
    let is_issued = lease.is_issued_by(queue.id, partition.id.topic);
    if is_issued && lease.leader_epoch() > u64::from(partition.epoch.0) {
        // This replica has been replaced as the leader, and has not learned of it yet.
        return SettlementWriteStatus::Finished(Err(not_leader_error()));
    }
    if !is_issued || lease.last >= partition.replica.last_stable_offset().0 {
        return SettlementWriteStatus::Finished(Err(lease_error(lease, LeaseError::Unknown)));
    }
    let settings = &queue.settings;
    let offsets = lease.first..=lease.last;
    if let Some(error) =
        offsets.clone().find_map(|offset| check_settlement(dispatcher, offset, lease, &outcome))
    {
        return SettlementWriteStatus::Finished(Err(lease_error(lease, error)));
    }
    let from_now = |delay_ms: u64| now_ms.saturating_add(i64::try_from(delay_ms).unwrap_or(i64::MAX));
    let millis = |duration: std::time::Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    // Offsets from `next_offset` on were leased by an earlier leader and will be redelivered, so `Release`
    // and `Failed` skip them.
    let next_offset = dispatcher.next_offset();
    let truncate = |text: String| text.chars().take(MAX_REASON_CHARS).collect::<String>().into();
    match outcome {
        RequestedSettlement::Done => {
            for offset in offsets {
                if dispatcher.check_lease(offset, lease.number).is_ok() {
                    dispatcher.acknowledge(offset, lease.number);
                }
            }
            partition.outbox.acked.add(lease.first, lease.last + 1);
        }
        RequestedSettlement::Extend(duration) => {
            if let Err(error) = validate_settings::lease_duration(duration) {
                return SettlementWriteStatus::Finished(Err(error));
            }
            let until_ms = from_now(millis(duration));
            offsets.for_each(|offset| dispatcher.extend(offset, lease.number, until_ms, now_ms));
            return SettlementWriteStatus::Finished(Ok(()));
        }
        RequestedSettlement::Rejected(_) if !settings.allows_reject() => {
            return SettlementWriteStatus::Finished(Err(cannot_reject_error()));
        }
        // The dispatcher has not read the record yet. The worker received it from an earlier leader, and it
        // will be redelivered.
        RequestedSettlement::Rejected(_) if lease.last >= next_offset => {
            return SettlementWriteStatus::Finished(Err(lease_error(lease, LeaseError::Expired)));
        }
        RequestedSettlement::Rejected(reason) => {
            let reason: std::sync::Arc<str> = truncate(reason);
            for offset in offsets {
                partition.outbox.retries.insert(offset, dispatcher.reject(offset, Some(reason.clone())));
            }
        }
        RequestedSettlement::Release(after) if after > validate_settings::MAX_BACKOFF => {
            return SettlementWriteStatus::Finished(Err(validate_settings::backoff_too_long(after)));
        }
        RequestedSettlement::Release(after) => {
            let due_ms = if after.is_zero() { now_ms } else { from_now(millis(after)) };
            for offset in offsets.filter(|offset| *offset < next_offset) {
                partition.outbox.retries.insert(offset, dispatcher.release(offset, due_ms, now_ms));
            }
        }
        RequestedSettlement::Failed(reason) => {
            let reason: std::sync::Arc<str> = truncate(reason);
            for offset in offsets.filter(|offset| *offset < next_offset) {
                let due_ms = from_now(settings.backoff.delay_ms(dispatcher.failures(offset) + 1, jitter));
                let retry = dispatcher.nack(offset, due_ms, Some(reason.clone()), now_ms);
                partition.outbox.retries.insert(offset, retry);
            }
        }
    }
    if partition.outbox.is_empty() {
        SettlementWriteStatus::Finished(Ok(()))
    } else {
        SettlementWriteStatus::Buffered
    }
}

/// Returns the reason why the lease does not permit this outcome for the record, if any.
fn check_settlement(
    dispatcher: &QueueDispatcher,
    offset: u64,
    lease: &LeaseToken,
    outcome: &RequestedSettlement,
) -> Option<LeaseError> {
    let Err(error) = dispatcher.check_lease(offset, lease.number) else {
        // The dispatcher does not know which records an earlier leader delivered; only the lease does.
        let was_delivered = lease.covers(offset) || dispatcher.is_leased(offset, lease.number);
        return (!was_delivered).then_some(LeaseError::Unknown);
    };
    match (error, outcome) {
        // A repeated acknowledgement, because the first response was lost.
        (LeaseError::AlreadyAcked, RequestedSettlement::Done) => None,
        // The record has already been requeued.
        (LeaseError::Revoked, RequestedSettlement::Release(_) | RequestedSettlement::Failed(_)) => None,
        (error, _) => Some(error),
    }
}

pub(crate) fn cannot_reject_error() -> ApiError {
    ApiError::new(
        ErrorCode::NoDeadLetterTopic,
        "cannot reject the record: the queue has no dead-letter topic",
    )
    .hint("acknowledge the record, or set the queue's dead-letter topic or discard option")
}

fn lease_error(lease: &LeaseToken, error: LeaseError) -> ApiError {
    match error {
        LeaseError::AlreadyAcked => ApiError::new(
            ErrorCode::LeaseLost,
            format!("the record delivered with lease {lease} is already acknowledged"),
        ),
        LeaseError::Expired => {
            ApiError::new(ErrorCode::LeaseLost, format!("lease {lease} is no longer valid")).reason(
                "the lease expired, was invalidated by an offset reset or a leader change, or includes \
                 offsets that were not delivered under this lease; unacknowledged records are redelivered",
            )
        }
        LeaseError::Revoked => {
            ApiError::new(ErrorCode::LeaseLost, format!("lease {lease} is no longer valid")).reason(
                "an earlier record with the same key is not acknowledged, so this record will be \
                 redelivered after the earlier record",
            )
        }
        LeaseError::Unknown => {
            ApiError::new(ErrorCode::UnknownLease, format!("lease {lease} was never issued"))
        }
    }
}
