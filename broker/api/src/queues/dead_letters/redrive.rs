//! Redrives dead letters to their original topics, or drops them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::feature_level;
use engine::queue::{QueueDefinition, QueueMode};
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::record::OwnedRecord;

use super::internal_queue::dlq_queue;
use super::letter::{DeadLetter, OMITTED_HEADER, lacks_value};
use super::listing::{DeadLetterCursor, DeadLetterQuery, MAX_LIMIT};
use super::redrive_cursor::RedriveCursor;
use crate::access::audit::pending_entries::ChangeReporter;
use crate::queues::QueueLayer;
use crate::queues::redelivery::RedeliveryTarget;
use crate::queues::redelivery_headers::{RecordIdentity, parse_position};
use crate::records::idempotency::IdempotencyKey;
use crate::topics::reject_internal_topic;
use crate::{Operation, RequestContext, UnencodedRecord};

/// Number of dead letters that are redriven concurrently.
const REDRIVE_CONCURRENCY: usize = 256;
/// Redrive concurrency when the original records must be read.
const LARGE_REDRIVE_CONCURRENCY: usize = 4;
/// A request with a limit starts no more work after this time, or after half of its timeout.
const PAGE_DURATION: Duration = Duration::from_secs(10);

/// A request to redrive dead letters to their original topics, or to drop them.
#[derive(Debug, Clone, Default)]
pub struct RedriveOrDropRequest {
    /// Selects the dead letters. With a `limit`, the request may end early and return `next`. If it names a queue, no
    /// other queue receives the redriven records.
    pub query: DeadLetterQuery,
    /// Restricts the selection to these ids. `None` selects all that match the query.
    pub ids: Option<Vec<String>>,
    /// True to redrive the dead letters, false to drop them.
    pub redrive: bool,
    /// Only count the matching dead letters; change nothing.
    pub dry_run: bool,
}

/// The result of a [`RedriveOrDropRequest`].
#[derive(Debug, Clone, Default)]
pub struct RedriveOrDropResponse {
    /// Number of dead letters affected.
    pub letters: u64,
    /// Name the other readers that get the redriven records.
    pub warnings: Vec<String>,
    /// The `after` of the request that continues this one, or empty if the selection is done.
    pub next: String,
}

/// What happens to the selected dead letters.
enum DeadLetterAction {
    Drop,
    RedriveToAll,
    RedriveTo(Arc<QueueDefinition>),
}

impl DeadLetterAction {
    fn target_queue(&self) -> Option<&QueueDefinition> {
        match self {
            Self::RedriveTo(queue) => Some(queue),
            Self::Drop | Self::RedriveToAll => None,
        }
    }

    /// Divides letters into sequences that may be redriven concurrently. A keyed queue gets each key's letters in order.
    fn sequences<'a>(&self, letters: &'a [DeadLetter]) -> Vec<Vec<&'a DeadLetter>> {
        let is_keyed = self.target_queue().is_some_and(|queue| queue.settings.mode == QueueMode::KeyedQueue);
        let (mut by_key, mut sequences) = (BTreeMap::<&[u8], Vec<_>>::new(), Vec::new());
        for letter in letters {
            match letter.record.key.as_deref().filter(|_| is_keyed) {
                Some(key) => by_key.entry(key).or_default().push(letter),
                None => sequences.push(vec![letter]),
            }
        }
        sequences.extend(by_key.into_values());
        sequences
    }

    /// True if the letter's webhook ID has to be taken from the original record.
    fn lacks_identity(&self, letter: &DeadLetter) -> bool {
        matches!(self, Self::RedriveTo(queue) if queue.settings.is_webhook()) && letter.identity.is_none()
    }
}

/// Counts the dead letters that a request has settled, and keeps its audit entry up to date.
struct SettledLetterCounter {
    count: u64,
    /// The entry's names between the topic and the count.
    details: Vec<String>,
    reporter: ChangeReporter,
}

impl SettledLetterCounter {
    fn new(request: &RedriveOrDropRequest) -> Self {
        let queue = Some(&request.query.queue).filter(|queue| !queue.is_empty());
        let action = if request.redrive { "action/redrive" } else { "action/drop" };
        let details =
            queue.map(|queue| format!("queue/{queue}")).into_iter().chain([action.to_owned()]).collect();
        let mut counter = Self { count: 0, details, reporter: ChangeReporter::default() };
        counter.add(0);
        counter
    }

    fn add(&mut self, letters: usize) {
        self.count += letters as u64;
        let details = self.details.iter().cloned().chain([format!("letters/{}", self.count)]);
        self.reporter.report(details.collect(), None);
    }
}

impl QueueLayer {
    /// Redrives dead letters to their original topics, or drops them.
    ///
    /// # Errors
    /// Same as [`QueueLayer::dead_letters`]. Dead letters that were settled before an error stay settled.
    pub fn settle_dead_letters(
        &self,
        context: &RequestContext,
        request: RedriveOrDropRequest,
    ) -> BoxFuture<'_, Result<RedriveOrDropResponse, ApiError>> {
        let admitted = self.access.admit(context, Operation::SettleDeadLetters, &[&request.query.topic]);
        let settled = SettledLetterCounter::new(&request);
        let admitted =
            admitted.map(|audit| audit.unless_dry_run(request.dry_run).with_reporter(&settled.reporter));
        self.access.run_admitted(admitted, self.settle_selection(context.clone(), request, settled))
    }

    async fn settle_selection(
        &self,
        context: RequestContext,
        mut request: RedriveOrDropRequest,
        mut settled: SettledLetterCounter,
    ) -> Result<RedriveOrDropResponse, ApiError> {
        let deadline = context.deadline;
        let until_ms = Some(request.query.until_ms).filter(|until_ms| *until_ms != 0);
        let mut cursor = RedriveCursor::parse(
            &request.query.after,
            until_ms.unwrap_or(self.access.now_ms().saturating_add(1)),
        )?;
        request.query.until_ms = cursor.until_ms;
        let is_paged = request.query.limit > 0
            && self.access.deps().metadata.image().feature_level >= feature_level::PAGED_REDRIVES;
        let mut remaining = if is_paged { request.query.limit } else { usize::MAX };
        let pause_at = is_paged.then(|| Instant::now() + PAGE_DURATION.min((deadline - Instant::now()) / 2));
        let must_pause = || pause_at.is_some_and(|at| at <= Instant::now());
        let queue =
            dlq_queue(self.routing.topic(&self.access.deps().metadata.image(), &request.query.topic)?);
        let action = self.requested_action(&context, &request).await?;
        let (mut response, mut not_redriven) = (RedriveOrDropResponse::default(), None);
        let mut queues_by_topic = BTreeMap::<String, BTreeSet<String>>::new();
        let ids = request.ids.as_deref().unwrap_or_default();
        let mut is_done = request.ids.as_ref().is_some_and(Vec::is_empty);
        while !is_done && response.next.is_empty() {
            let page = (ids, cursor.position, remaining.min(MAX_LIMIT));
            let (letters, mut next) = self.pending_letters(&request.query, page, pause_at, deadline).await?;
            for letter in letters.iter().filter(|_| request.redrive) {
                let topic = self.check_redrive(&context, letter, &action)?;
                queues_by_topic.entry(topic).or_default().insert(letter.queue.clone());
            }
            let reads_originals =
                letters.iter().any(|letter| lacks_value(letter) || action.lacks_identity(letter));
            let concurrency = if reads_originals { LARGE_REDRIVE_CONCURRENCY } else { REDRIVE_CONCURRENCY };
            for (index, chunk) in letters.chunks(concurrency).enumerate() {
                if index > 0 && must_pause() {
                    next = first_position(chunk);
                    break;
                }
                if request.dry_run {
                    settled.add(chunk.len());
                } else {
                    match self.settle_chunk(&context, &queue, chunk, &action, &mut settled).await {
                        Err(error) if affects_one_letter(&error) => {
                            (not_redriven, cursor.failed_chunk) = (Some(error), first_position(chunk));
                        }
                        // The caller gets the count, and its next request gets the error.
                        Err(error)
                            if error.code == ErrorCode::QuotaExceeded && is_paged && settled.count > 0 =>
                        {
                            (next, remaining) = (first_position(chunk), 0);
                            break;
                        }
                        result => result?,
                    }
                }
                remaining -= chunk.len();
            }
            (is_done, cursor.position) = (next.is_none(), next.unwrap_or_default());
            if !is_done && (remaining == 0 || must_pause()) {
                response.next = cursor.to_string();
            }
        }
        if let Some(from) =
            cursor.failed_chunk.filter(|_| is_done && not_redriven.is_none() && !request.dry_run)
        {
            // An earlier request has skipped dead letters. Trying the first one again gives the reason.
            let (letters, _) =
                self.pending_letters(&request.query, (ids, from, 1), pause_at, deadline).await?;
            for letter in letters.iter().filter(|_| request.redrive) {
                self.check_redrive(&context, letter, &action)?;
            }
            self.settle_chunk(&context, &queue, &letters, &action, &mut settled).await?;
            let error = ApiError::new(ErrorCode::Conflict, "some dead letters could not be redriven");
            not_redriven = Some(error.hint("repeat the redrive for those that remain"));
        }
        for (topic, queues) in queues_by_topic {
            let gets_other_letters =
                |reader: &str| request.query.queue.is_empty() && queues.iter().any(|name| name != reader);
            response.warnings.extend(self.copy_warnings(&context, &topic, &gets_other_letters));
        }
        response.letters = settled.count;
        not_redriven.filter(|_| is_done).map_or(Ok(response), Err)
    }

    async fn requested_action(
        &self,
        context: &RequestContext,
        request: &RedriveOrDropRequest,
    ) -> Result<DeadLetterAction, ApiError> {
        let deadline = context.deadline;
        match request.query.queue.as_str() {
            _ if !request.redrive => Ok(DeadLetterAction::Drop),
            "" => Ok(DeadLetterAction::RedriveToAll),
            name => {
                // The caller may have written the dead letter.
                self.access.authorize(context, Operation::RetryJobs, name)?;
                let unsupported =
                    "dead letters cannot be redriven to one queue until the cluster upgrade is finalized";
                self.access.require_feature_level(feature_level::JOB_ACTIONS, unsupported, deadline).await?;
                Ok(DeadLetterAction::RedriveTo(self.find_user_queue(name, deadline).await?))
            }
        }
    }

    /// Returns the topic to which a dead letter is redriven. Its origin header may be forged, so the write is authorized.
    fn check_redrive(
        &self,
        context: &RequestContext,
        letter: &DeadLetter,
        action: &DeadLetterAction,
    ) -> Result<String, ApiError> {
        let topic = parse_origin(letter)?.0.topic;
        reject_internal_topic(&topic)?;
        self.access.authorize(context, Operation::Produce, &topic)?;
        match action {
            DeadLetterAction::RedriveTo(queue) if !queue.settings.topics.covers(&topic) => {
                let message = format!(
                    "queue {:?} no longer reads topic {topic:?}, so it would not get dead letter {}",
                    queue.name.0, letter.id
                );
                Err(ApiError::new(ErrorCode::Conflict, message)
                    .hint("add the topic to the queue, or drop the dead letter"))
            }
            _ => Ok(topic),
        }
    }

    /// Settles dead letters of one topic. Those that were redriven successfully are acknowledged even if
    /// others failed.
    async fn settle_chunk(
        &self,
        context: &RequestContext,
        queue: &QueueDefinition,
        letters: &[DeadLetter],
        action: &DeadLetterAction,
        settled: &mut SettledLetterCounter,
    ) -> Result<(), ApiError> {
        let mut sent = Vec::new();
        for sequence in action.sequences(letters) {
            sent.push(async move {
                let mut results = Vec::new();
                for letter in sequence {
                    let result = match action {
                        DeadLetterAction::Drop => Ok(()),
                        _ => self.redrive_letter(context, queue, letter, action).await,
                    };
                    let ends_request = result.as_ref().is_err_and(|error| !affects_one_letter(error));
                    results.push((letter, result));
                    if ends_request {
                        break;
                    }
                }
                results
            });
        }
        let (mut acked, mut failure) = (BTreeMap::<TopicPartition, Vec<u64>>::new(), None::<ApiError>);
        for (letter, sent) in join_all(sent).await.into_iter().flatten() {
            match sent {
                Ok(()) => {
                    acked.entry(letter.topic_partition.clone()).or_default().push(letter.record.offset.0)
                }
                Err(error) if failure.as_ref().is_none_or(affects_one_letter) => failure = Some(error),
                Err(_) => {}
            }
        }
        for (tp, offsets) in acked {
            let count = offsets.len();
            self.force_ack(&queue.name.0, &tp, offsets, context.deadline).await?;
            settled.add(count);
        }
        failure.map_or(Ok(()), Err)
    }

    async fn redrive_letter(
        &self,
        context: &RequestContext,
        queue: &QueueDefinition,
        letter: &DeadLetter,
        action: &DeadLetterAction,
    ) -> Result<(), ApiError> {
        let (tp, _) = parse_origin(letter)?;
        let OwnedRecord { key, mut value, mut headers, .. } = letter.record.clone();
        let mut identity = letter.identity.clone();
        if lacks_value(letter) || action.lacks_identity(letter) {
            match self.read_original(letter, context.deadline).await? {
                Some(original) => {
                    identity = Some(RecordIdentity::new(&tp.topic, tp.partition, &original));
                    value = original.value;
                }
                None if lacks_value(letter) => return Err(missing_value_error(letter)),
                None => {}
            }
        }
        headers.retain(|(name, _)| name != OMITTED_HEADER);
        let record = UnencodedRecord { key, value, headers, ..UnencodedRecord::default() };
        let target = action.target_queue().map(|queue| RedeliveryTarget {
            queue,
            origin: identity.as_ref().map_or_else(|| letter.origin.clone(), RecordIdentity::position),
            timestamp_ms: identity.map(|identity| identity.timestamp_ms),
        });
        self.append_copy(context, &tp, record, target, redrive_key(queue, letter)?).await
    }

    /// Reads the record that a dead letter was made from, if it still exists.
    async fn read_original(
        &self,
        letter: &DeadLetter,
        deadline: Instant,
    ) -> Result<Option<OwnedRecord>, ApiError> {
        let (tp, offset) = parse_origin(letter)?;
        let record = match self.read_record(&tp, offset, deadline).await {
            Err(error) if matches!(error.code, ErrorCode::OffsetOutOfRange | ErrorCode::UnknownPartition) => {
                return Ok(None);
            }
            result => result?,
        };
        Ok(letter.is_made_from(&record).then_some(record))
    }
}

/// The idempotency key of a dead letter's copy. It includes the id of the internal queue, because a recreated
/// dead-letter topic reuses the same offsets.
pub(crate) fn redrive_key(
    letter_queue: &QueueDefinition,
    letter: &DeadLetter,
) -> Result<IdempotencyKey, ApiError> {
    let (partition, offset) = (letter.topic_partition.partition, letter.record.offset);
    IdempotencyKey::for_source(&format!("again:{}:{partition}@{offset}", letter_queue.id.0), &letter.record)
}

fn first_position(letters: &[DeadLetter]) -> Option<DeadLetterCursor> {
    letters.first().map(|letter| (letter.topic_partition.partition, letter.record.offset.0))
}

/// True if the letter stays pending, but must not block the letters after it.
fn affects_one_letter(error: &ApiError) -> bool {
    matches!(
        error.code,
        ErrorCode::OffsetOutOfRange
            | ErrorCode::SchemaViolation
            | ErrorCode::RecordTooLarge
            | ErrorCode::Conflict
    )
}

fn missing_value_error(letter: &DeadLetter) -> ApiError {
    let message = format!(
        "dead letter {} does not contain the value, and the original record {} no longer exists",
        letter.id, letter.origin
    );
    ApiError::new(ErrorCode::OffsetOutOfRange, message).hint("drop the dead letter")
}

/// The position in a dead letter's origin header.
fn parse_origin(letter: &DeadLetter) -> Result<(TopicPartition, u64), ApiError> {
    parse_position(&letter.origin).ok_or_else(|| {
        ApiError::new(
            ErrorCode::Conflict,
            format!("dead letter {} has no valid header with the position of its original record", letter.id),
        )
    })
}
