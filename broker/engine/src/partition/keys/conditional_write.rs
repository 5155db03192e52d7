//! Writes by key, which may be conditional.
//!
//! The caller's task evaluates the condition at a log end offset, without blocking other writes. The proposer
//! then checks that the key has no record from that offset on, and proposes an `AppendAt` for the log end that
//! it expects. If either check fails, nothing is written and the condition is evaluated again.
//!
//! A write that commits has proved the leadership itself, so only a failed condition needs a confirmation.

use std::time::Duration;

use mutant::Mutant;
use partition_log::{ProducerKind, ProducerStateTable};
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, RaftIndex};
use wire::record::ProducerStamp;

use crate::partition::leader_epoch::leader_epoch;
use crate::partition::produce::batch_result::request_outcome;
use crate::partition::produce::produce_types::{
    Acks, KeyCondition, KeyWrite, PartitionProduceRequest, ProduceReceipt,
};
use crate::partition::produce::producer_expiry::HARD_LIMIT_EXPIRY_MS;
use crate::partition::produce::request_queue::{KeyGuard, outcome_unknown, timeout_error};
use crate::partition::replica::Replica;

/// Maximum time that one attempt waits for the index or for a transaction that has written the key.
const EVALUATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The evaluation ends this long before the request's deadline, so that the client receives `NotReady`. A client
/// that times out instead cannot know that nothing was written.
const RESPONSE_MARGIN: Duration = Duration::from_millis(300);
/// A partition evicts a client's idempotency key only after this many newer ones.
const REMEMBERED_KEYS: usize = 61_440;
/// No partition receives `REMEMBERED_KEYS` keys within this time.
const MIN_EVICTION_AGE: Duration = Duration::from_millis(100);
/// Allows for the transit time of a request and for the clock offset between leaders.
const EVICTION_MARGIN: Duration = Duration::from_secs(1);

impl Replica {
    /// Writes a record if its key meets the condition. A retry of a write that was applied returns the original
    /// offset, whatever the state of the key is by then.
    pub(crate) async fn write_key(
        &self,
        produce: PartitionProduceRequest,
        write: KeyWrite,
    ) -> Result<ProduceReceipt, ApiError> {
        let stamp = produce.batches.first().and_then(|(header, _)| header.producer());
        let Some(condition) = write.condition else {
            return match self.find_earlier_attempt(stamp, write.first_attempt)? {
                Some(receipt) if self.is_leader() => Ok(receipt),
                _ => self.append(produce, None).await,
            };
        };
        let now = Instant::now();
        let remaining = produce.deadline.saturating_duration_since(now);
        let deadline =
            now + remaining.saturating_sub(RESPONSE_MARGIN.min(remaining / 4)).min(EVALUATION_TIMEOUT);
        // A new leader must first apply the entries of its predecessors.
        let mut needs_confirmation =
            !self.is_leader() || leader_epoch(self.core().log.applied_term()) != self.leader_epoch();
        let mut is_confirmed = false;
        loop {
            if needs_confirmation && !is_confirmed {
                self.confirm_log_end(deadline).await?;
                is_confirmed = true;
            }
            // The proposer rejects the write while a `SetLogStart` is in flight.
            drop(timeout_at(produce.deadline, self.core().log_start_lock.read()).await);
            let (state, end) = self.search_key(&write.key, deadline).await?;
            // This must follow the search. Otherwise the search could find the record of an earlier attempt that
            // was applied in between.
            if !mutant::is_active(Mutant::RetryFailsCondition)
                && let Some(receipt) = self.find_earlier_attempt(stamp, write.first_attempt)?
            {
                return Ok(receipt);
            }
            let record_offset = state.record.map(|record| record.offset);
            let evaluation = check_condition(condition, record_offset);
            // A failed condition is a read, so a deposed leader must not report it. Nor would that leader see the
            // end of a transaction.
            needs_confirmation = evaluation.is_err() || !state.pending.is_empty();
            if needs_confirmation && !is_confirmed {
                continue;
            }
            if !state.pending.is_empty() {
                self.wait_for_transaction(end, deadline).await?;
                continue;
            }
            evaluation?;
            let guard = KeyGuard { key: write.key.clone(), evaluated_at: end, record_offset };
            match self.append(produce.clone(), Some(guard)).await {
                Err(error) if error.code == ErrorCode::Conflict && Instant::now() < produce.deadline => {}
                Err(error) if error.code == ErrorCode::Conflict => return Err(timeout_error()),
                result => return result,
            }
        }
    }

    /// Returns the receipt of an applied write with the same idempotency key.
    ///
    /// # Errors
    /// `OutOfOrderSequence` if the key was used for another record. `OutcomeUnknown` if the partition may have
    /// evicted or expired the key since the first attempt.
    fn find_earlier_attempt(
        &self,
        stamp: Option<ProducerStamp>,
        first_attempt: Instant,
    ) -> Result<Option<ProduceReceipt>, ApiError> {
        let (core, Some(stamp)) = (self.core(), stamp) else { return Ok(None) };
        let (outcome, producers, applied) = {
            let inner = core.log.lock();
            let producers = inner.log.producers();
            let may_have_evicted =
                producers.len() >= REMEMBERED_KEYS && first_attempt.elapsed() > MIN_EVICTION_AGE;
            // The table is copy-on-write, so it can be examined after the lock is released.
            (
                inner.check_producer(&stamp, None, false),
                may_have_evicted.then(|| producers.clone()),
                inner.applied,
            )
        };
        if let Some(outcome) = outcome {
            return Ok(Some(ProduceReceipt {
                level: Acks::All,
                base_offset: request_outcome(&[outcome])?.0,
                record_count: 1,
                leader_epoch: Some(core.epoch()),
                raft_index: applied.map(|applied| RaftIndex(applied.index)),
                provisional: false,
                duplicate: true,
                on_disk: Vec::new(),
            }));
        }
        let age_ms =
            i64::try_from((first_attempt.elapsed() + EVICTION_MARGIN).as_millis()).unwrap_or(i64::MAX);
        let since_ms = core.now_ms().saturating_sub(age_ms);
        let may_have_expired = age_ms >= HARD_LIMIT_EXPIRY_MS;
        if may_have_expired
            || producers
                .is_some_and(|producers| count_newer_keys(&producers, &stamp, since_ms) >= REMEMBERED_KEYS)
        {
            return Err(outcome_unknown(
                "the partition may no longer store the idempotency key of an earlier attempt, so a \
                 duplicate cannot be detected",
            ));
        }
        Ok(None)
    }
}

/// Counts the entries since `since_ms` that can have evicted an idempotency key. An attempt below feature level 16
/// was stored as an application's key, whatever its kind is now.
fn count_newer_keys(producers: &ProducerStateTable, key: &ProducerStamp, since_ms: i64) -> usize {
    let count = |kind| producers.count_active_since(kind, since_ms);
    count(ProducerKind::of(key)).max(count(ProducerKind::Application))
}

/// Compares a condition with the offset of the key's value.
fn check_condition(condition: KeyCondition, current: Option<Offset>) -> Result<(), ApiError> {
    let expected = match condition {
        KeyCondition::Offset(offset) if current != Some(offset) => format!("offset {offset}"),
        KeyCondition::Absent if current.is_some() => "it to be absent".to_owned(),
        KeyCondition::Exists if current.is_none() => "it to exist".to_owned(),
        _ => return Ok(()),
    };
    let actual =
        current.map_or_else(|| "does not exist".to_owned(), |offset| format!("is at offset {offset}"));
    Err(ApiError::new(
        ErrorCode::ConditionFailed,
        format!("write condition not met: the key {actual}, but the write requires {expected}"),
    ))
}

#[cfg(test)]
mod tests {
    use wire::ids::ProducerId;

    use super::*;

    #[test]
    fn evicted_idempotency_key_is_always_followed_by_enough_newer_keys() {
        let stamp = |number: u64| ProducerStamp {
            id: ProducerId(ProducerStamp::FIRST_KEY_ID + number),
            epoch: ProducerStamp::CHECKSUM_KEY_EPOCH,
            first_sequence: 7,
            last_sequence: 7,
        };
        let mut producers = ProducerStateTable::default();
        let mut number = 0;
        while producers.len() as u64 == number {
            producers.record(&stamp(number), None, Offset(number), number.cast_signed());
            number += 1;
        }
        let newest_evicted_ms = (number - producers.len() as u64 - 1).cast_signed();
        assert!(count_newer_keys(&producers, &stamp(0), newest_evicted_ms) >= REMEMBERED_KEYS);
        assert!(count_newer_keys(&producers, &stamp(0), newest_evicted_ms + 100) < REMEMBERED_KEYS);
    }
}
