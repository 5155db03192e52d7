//! Applies a worker's settlement on the partition leader.

use engine::queue::{Desk, LeaseFault, Queue};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::queues::check;
use crate::queues::lease::Lease;
use crate::queues::partition::{ServedPartition, not_here};
use crate::queues::requests::Outcome;

/// Maximum length of a stored failure reason, in characters.
const REASON_MAX: usize = 300;

/// Whether a settlement is finished or still has to be written.
pub(super) enum Taken {
    /// The settlement finished with this result; nothing needs to be written.
    Ended(Result<(), ApiError>),
    /// The settlement is in the outbox and completes when that is written.
    Noted,
}

/// Applies a settlement to the records of a lease. A range is accepted or rejected as a whole. `jitter`
/// randomizes the retry backoff.
pub(super) fn take(
    place: &mut ServedPartition,
    queue: &Queue,
    (lease, outcome): (&Lease, Outcome),
    (now_ms, chance): (i64, u64),
) -> Taken {
    let Some(desk) = &mut place.desk else { return Taken::Ended(Err(not_here())) };
    if !lease.is_of(queue.id, place.at.topic) || lease.last >= place.replica.high_watermark().0 {
        return Taken::Ended(Err(refused(lease, LeaseFault::Unknown)));
    }
    let settings = &queue.settings;
    let offsets = lease.first..=lease.last;
    if let Some(fault) = offsets.clone().find_map(|offset| fault(desk, (offset, lease), &outcome)) {
        return Taken::Ended(Err(refused(lease, fault)));
    }
    let later = |pause_ms: u64| now_ms.saturating_add(i64::try_from(pause_ms).unwrap_or(i64::MAX));
    let millis = |time: std::time::Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    // Records that have not been read since a leader change are redelivered anyway.
    let seen = desk.next();
    let shortened = |text: String| text.chars().take(REASON_MAX).collect::<String>().into();
    match outcome {
        Outcome::Done => {
            for offset in offsets {
                if desk.check(offset, lease.number).is_ok() {
                    desk.leave(offset, lease.number);
                }
            }
            place.outbox.done.add(lease.first, lease.last + 1);
        }
        Outcome::Extend(by) => {
            if let Err(error) = check::lease(by) {
                return Taken::Ended(Err(error));
            }
            let until_ms = later(millis(by));
            let is_held =
                offsets.map(|offset| desk.extend(offset, until_ms)).filter(|held| !held).count() == 0;
            return Taken::Ended(if is_held { Ok(()) } else { Err(refused(lease, LeaseFault::RanOut)) });
        }
        Outcome::Rejected(_) if settings.dead_letters.is_none() => {
            return Taken::Ended(Err(ApiError::new(
                ErrorCode::NoDeadLetterTopic,
                "cannot reject the record: the queue has no dead-letter topic",
            )
            .hint("acknowledge the record instead, or set a dead-letter topic for the queue")));
        }
        // The dispatcher has not read the record yet. The worker received it from an earlier leader, and it
        // will be redelivered.
        Outcome::Rejected(_) if lease.last >= seen => {
            return Taken::Ended(Err(refused(lease, LeaseFault::RanOut)));
        }
        Outcome::Rejected(reason) => {
            let reason: std::sync::Arc<str> = shortened(reason);
            for offset in offsets {
                place.outbox.put_back.insert(offset, desk.reject(offset, Some(reason.clone())));
            }
        }
        Outcome::Release(after) if after > check::PAUSE_MAX => {
            return Taken::Ended(Err(check::too_long(after)));
        }
        Outcome::Release(after) => {
            let due_ms = if after.is_zero() { now_ms } else { later(millis(after)) };
            for offset in offsets.filter(|offset| *offset < seen) {
                place.outbox.put_back.insert(offset, desk.release(offset, due_ms, now_ms));
            }
        }
        Outcome::Failed(reason) => {
            let reason: std::sync::Arc<str> = shortened(reason);
            for offset in offsets.filter(|offset| *offset < seen) {
                let due_ms = later(settings.backoff.pause_ms(desk.failures(offset) + 1, chance));
                let tried = desk.put_back(offset, due_ms, Some(reason.clone()), now_ms);
                place.outbox.put_back.insert(offset, tried);
            }
        }
    }
    if place.outbox.is_empty() { Taken::Ended(Ok(())) } else { Taken::Noted }
}

/// Returns the reason why the lease does not permit this outcome for the record, if any.
fn fault(desk: &Desk, (offset, lease): (u64, &Lease), outcome: &Outcome) -> Option<LeaseFault> {
    let Err(fault) = desk.check(offset, lease.number) else {
        // The dispatcher does not know which records an earlier leader delivered; only the lease does.
        let was_delivered = lease.covers(offset) || desk.is_leased(offset, lease.number);
        return (!was_delivered).then_some(LeaseFault::Unknown);
    };
    match (fault, outcome) {
        // A repeated acknowledgement, because the first response was lost.
        (LeaseFault::Done, Outcome::Done) => None,
        // The record has already been requeued.
        (LeaseFault::Behind, Outcome::Release(_) | Outcome::Failed(_)) => None,
        (fault, _) => Some(fault),
    }
}

fn refused(lease: &Lease, fault: LeaseFault) -> ApiError {
    match fault {
        LeaseFault::Done => ApiError::new(
            ErrorCode::LeaseLost,
            format!("the record of lease {lease} is already acknowledged"),
        ),
        LeaseFault::RanOut => {
            ApiError::new(ErrorCode::LeaseLost, format!("lease {lease} is no longer valid")).reason(
                "it expired, was invalidated by a seek or a leader change, or includes offsets that \
                     were not delivered with it; unacknowledged records are redelivered",
            )
        }
        LeaseFault::Behind => {
            ApiError::new(ErrorCode::LeaseLost, format!("lease {lease} is no longer valid")).reason(
                "an earlier record with the same key is not acknowledged, so this record will be \
                     redelivered after it",
            )
        }
        LeaseFault::Unknown => {
            ApiError::new(ErrorCode::UnknownLease, format!("lease {lease} was never issued"))
        }
    }
}
