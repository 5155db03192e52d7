//! Delivers finished jobs again, and settles their pending dead letters, so that no redrive repeats them.

use std::collections::BTreeSet;
use std::time::Duration;

use engine::queue::QueueDefinition;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::record::OwnedRecord;

use super::QueueLayer;
use super::dead_letters::{PendingLetterIndex, redrive_key};
use super::job_action_types::{JobOutcome, JobPosition, JobResults, format_position};
use super::record_selector::RecordSelector;
use super::redelivery::RedeliveryTarget;
use super::redelivery_headers::RecordIdentity;
use crate::records::idempotency::IdempotencyKey;
use crate::{Operation, RequestContext, UnencodedRecord};

/// No redelivery starts this close to the request's deadline, so that the caller receives the results of the others.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);

impl QueueLayer {
    /// Redelivers the jobs whose result is `Finished`, and replaces those results. Returns the warnings about other
    /// readers.
    pub(super) async fn redeliver_finished(
        &self,
        context: &RequestContext,
        queue: &QueueDefinition,
        results: &mut JobResults,
    ) -> Vec<String> {
        let mut finished = BTreeSet::new();
        for (position, result) in
            results.iter_mut().filter(|(_, result)| **result == Ok(JobOutcome::Finished))
        {
            let authorize = |operation| self.access.authorize(context, operation, &position.0.topic);
            match authorize(Operation::Fetch).and_then(|()| authorize(Operation::Produce)) {
                Ok(()) => _ = finished.insert(format_position(position)),
                Err(error) => *result = Err(error),
            }
        }
        let scan_until = context.deadline.checked_sub(2 * RESPONSE_MARGIN).unwrap_or(context.deadline);
        let letters = self.index_pending_letters(queue, &finished, scan_until).await;
        let mut topics = BTreeSet::new();
        // One at a time, so that the copies have the order of their originals.
        for (position, result) in results.iter_mut() {
            if *result == Ok(JobOutcome::Finished) {
                *result = match &letters {
                    Ok(letters) => self
                        .redeliver(context, queue, position, letters)
                        .await
                        .map(|()| JobOutcome::Redelivered),
                    Err(error) => Err(error.clone()),
                };
                topics.extend(result.is_ok().then_some(&position.0.topic));
            }
        }
        topics.into_iter().flat_map(|topic| self.copy_warnings(context, topic, &|_| false)).collect()
    }

    /// Appends a copy of a finished job for its queue, and then settles the job's dead letters.
    async fn redeliver(
        &self,
        context: &RequestContext,
        queue: &QueueDefinition,
        position: &JobPosition,
        letters: &PendingLetterIndex,
    ) -> Result<(), ApiError> {
        let ((tp, offset), deadline) = (position, context.deadline);
        let reject = |code, reason: &str, hint: &str| {
            let message = format!("{tp}@{offset} was not delivered again, because {reason}");
            Err(ApiError::new(code, message).hint(hint))
        };
        if Instant::now() + RESPONSE_MARGIN >= deadline {
            let hint = "retry only the positions that failed, or the others are delivered twice";
            return reject(ErrorCode::Overloaded, "the request has run out of time", hint);
        }
        let record = self.read_record(tp, *offset, deadline).await?;
        if let Some(reason) = RecordSelector::new(queue).skip_reason(&record) {
            let hint = "check the queue's name and the position";
            return reject(ErrorCode::Conflict, &format!("it {reason}"), hint);
        }
        let letters = self.read_letters_of(letters, &format_position(position), &record, deadline).await?;
        let dedup_key = match letters.first() {
            // A concurrent redrive of the letter, or a repetition of this request, then adds no second copy.
            Some((letter_queue, letter)) => redrive_key(letter_queue, letter)?,
            None => IdempotencyKey::new_internal(&format!("retry:{}", self.access.deps().env.random.uuid()))?,
        };
        let identity = RecordIdentity::new(&tp.topic, tp.partition, &record);
        let target = RedeliveryTarget {
            queue,
            origin: identity.position(),
            timestamp_ms: Some(identity.timestamp_ms),
        };
        let OwnedRecord { key, value, headers, .. } = record;
        let copy = UnencodedRecord { key, value, headers, ..UnencodedRecord::default() };
        self.append_copy(context, tp, copy, Some(target), dedup_key).await?;
        for (letter_queue, letter) in &letters {
            let offsets = vec![letter.record.offset.0];
            self.force_ack(&letter_queue.name.0, &letter.topic_partition, offsets, deadline).await.map_err(
                |error| {
                    let message = format!(
                        "{tp}@{offset} was delivered again, but dead letter {} may still be pending",
                        letter.id
                    );
                    ApiError::new(ErrorCode::OutcomeUnknown, message)
                        .reason(error.message)
                        .hint("if the dead letter is still listed, drop it")
                },
            )?;
        }
        Ok(())
    }
}
