//! Lists and counts the dead letters that have been neither redriven nor dropped.

use std::sync::Arc;
use std::time::Duration;

use engine::queue::DispatcherInputRecord;
use engine::queue::QueueDefinition;
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicPartition};

use super::internal_queue::{dlq_queue, dlq_queues};
use super::letter::DeadLetter;
use crate::queues::QueueLayer;
use crate::queues::describe::QueueReportOptions;
use crate::queues::runtime::delayed_record_delivery::MAX_RESPONSE_BYTES;
use crate::{Operation, RequestContext};

/// Default number of dead letters per page.
const DEFAULT_LIMIT: usize = 100;
pub(super) const MAX_LIMIT: usize = 10_000;
/// Maximum number of dead-letter topics whose leaders are asked for their counts at a time.
const MAX_CONCURRENT_SUMMARIES: usize = 32;
/// Timeout for counting a queue's dead letters in a topic that other queues share.
const COUNT_SCAN_TIMEOUT: Duration = Duration::from_secs(2);

/// Selects dead letters to list, redrive or drop.
#[derive(Debug, Clone, Default)]
pub struct DeadLetterQuery {
    /// The dead-letter topic. If empty, a summary of all dead-letter topics is returned.
    pub topic: String,
    /// Filter by reason: `attempts`, `expired` or `rejected`. Empty matches all.
    pub reason: String,
    /// Filter by the queue that dead-lettered the record. Empty matches all.
    pub queue: String,
    /// Filter by record key.
    pub key: Option<Vec<u8>>,
    /// Only records dead-lettered at or after this time, in Unix milliseconds; 0 means no bound.
    pub from_ms: i64,
    /// Only records dead-lettered before this time, in Unix milliseconds; 0 means no bound.
    pub until_ms: i64,
    /// Maximum number of dead letters to return; 0 means 100.
    pub limit: usize,
    /// Pagination cursor from the previous page; empty for the first page.
    pub after: String,
}

/// A page of dead letters, or a summary of the dead-letter topics.
#[derive(Debug, Clone, Default)]
pub struct DeadLetterListing {
    /// The dead-letter topics. Only set if the query names no topic.
    pub topics: Vec<DeadLetterTopicSummary>,
    /// The dead letters, oldest first within each partition.
    pub letters: Vec<DeadLetter>,
    /// Cursor for the next page; empty on the last page.
    pub next: String,
}

/// Summary of a dead-letter topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetterTopicSummary {
    /// The topic name.
    pub topic: String,
    /// Number of dead letters that have been neither redriven nor dropped.
    pub letters: u64,
    /// Names of the queues that use this dead-letter topic.
    pub queues: Vec<String>,
}

/// A position in a dead-letter topic: partition and offset.
pub(super) type DeadLetterCursor = (PartitionIndex, u64);

impl QueueLayer {
    /// Lists the dead letters that have been neither redriven nor dropped, or a summary of the dead-letter
    /// topics.
    ///
    /// # Errors
    /// `UnknownTopic`; `NoDeadLetterTopic` if no queue uses the topic as its dead-letter topic and no
    /// partition leader reports state from an earlier use.
    pub fn dead_letters(
        &self,
        context: &RequestContext,
        query: DeadLetterQuery,
    ) -> BoxFuture<'_, Result<DeadLetterListing, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(&context, Operation::ListDeadLetters, &topic_if_set(&query.topic)),
            async move {
                if query.topic.is_empty() {
                    let mut topics = self.dead_letter_topics(deadline).await;
                    topics.retain(|topic| {
                        self.access.is_allowed(&context, Operation::ListDeadLetters, &topic.topic)
                    });
                    return Ok(DeadLetterListing { topics, ..DeadLetterListing::default() });
                }
                let limit = if query.limit == 0 { DEFAULT_LIMIT } else { query.limit.min(MAX_LIMIT) };
                let from = parse_cursor(&query.after)?;
                let (letters, next) =
                    self.pending_letters(&query, (&[], from, limit), None, deadline).await?;
                let next =
                    next.map(|(partition, offset)| format!("{partition}@{offset}")).unwrap_or_default();
                Ok(DeadLetterListing { topics: Vec::new(), letters, next })
            },
        )
    }

    /// Counts the dead letters of a queue that have been neither redriven nor dropped. `None` if the count is
    /// unavailable: the queue has no dead-letter topic, a leader of that topic does not respond, or other queues
    /// share it and it holds too many dead letters to scan.
    pub(crate) async fn count_dead_letters(&self, queue: &QueueDefinition, deadline: Instant) -> Option<u64> {
        let image = self.access.deps().metadata.image();
        let topic = image.topic(queue.settings.dead_letters.as_ref()?)?;
        let status = self.partition_statuses(&dlq_queue(topic), deadline).await;
        if status.len() < topic.partitions.len() {
            return None;
        }
        let total: u64 = status.values().map(|status| status.backlog).sum();
        let uses_topic =
            |other: &&Arc<QueueDefinition>| other.settings.dead_letters.as_ref() == Some(&topic.name);
        if total == 0 || image.queues.values().filter(uses_topic).count() == 1 {
            return Some(total);
        }
        if total > MAX_LIMIT as u64 {
            return None;
        }
        let query = DeadLetterQuery { topic: topic.name.clone(), ..DeadLetterQuery::default() };
        let from = (PartitionIndex(0), 0);
        let until = deadline.min(Instant::now() + COUNT_SCAN_TIMEOUT);
        let scan = self.pending_letters(&query, (&[], from, MAX_LIMIT), None, until);
        let (letters, next) = timeout_at(until, scan).await.ok()?.ok()?;
        let count = letters.iter().filter(|letter| letter.queue == queue.name.0).count();
        next.is_none().then_some(count as u64)
    }

    async fn dead_letter_topics(&self, deadline: Instant) -> Vec<DeadLetterTopicSummary> {
        let image = self.access.deps().metadata.image();
        let summarize = async |queue: Arc<QueueDefinition>| {
            let topic = queue.settings.topics.topics.first().cloned()?;
            let status = self.partition_statuses(&queue, deadline).await;
            let uses_topic =
                |other: &&Arc<QueueDefinition>| other.settings.dead_letters.as_ref() == Some(&topic);
            Some(DeadLetterTopicSummary {
                letters: status.values().map(|status| status.backlog).sum(),
                queues: image.queues.values().filter(uses_topic).map(|queue| queue.name.0.clone()).collect(),
                topic,
            })
        };
        let mut topics = Vec::new();
        for queues in Vec::from_iter(dlq_queues(&image)).chunks(MAX_CONCURRENT_SUMMARIES) {
            topics.extend(join_all(queues.iter().cloned().map(&summarize)).await.into_iter().flatten());
        }
        topics
    }

    /// Reads pending dead letters from a cursor. Also returns the cursor of the next page, if there is one. From
    /// `pause_at` on, it returns after the next read, even without a match.
    pub(super) async fn pending_letters(
        &self,
        query: &DeadLetterQuery,
        (ids, from, limit): (&[String], DeadLetterCursor, usize),
        pause_at: Option<Instant>,
        deadline: Instant,
    ) -> Result<(Vec<DeadLetter>, Option<DeadLetterCursor>), ApiError> {
        let image = self.access.deps().metadata.image();
        let topic = self.routing.topic(&image, &query.topic)?.clone();
        let queue = dlq_queue(&topic);
        let report_query = QueueReportOptions { with_acked: true, ..QueueReportOptions::default() };
        let uses_topic =
            |queue: &Arc<QueueDefinition>| queue.settings.dead_letters.as_ref() == Some(&topic.name);
        let is_in_use = image.queues.values().any(uses_topic);
        // The leaders of an unused dead-letter topic report only the partitions that had dead letters.
        let reports = match is_in_use {
            true => self.leader_reports(&queue, &report_query, deadline).await,
            false => self.request_leader_reports(&image, &queue, &report_query, deadline).await,
        };
        let statuses = reports.into_iter().flat_map(|report| report.partitions).collect_map();
        if statuses.is_empty() && !is_in_use {
            let message = format!("topic {:?} is not the dead-letter topic of any queue", topic.name);
            return Err(ApiError::new(ErrorCode::NoDeadLetterTopic, message));
        }
        let (mut letters, mut bytes) = (Vec::new(), 0);
        for partition in
            topic.partitions.iter().map(|partition| partition.index).filter(|index| *index >= from.0)
        {
            let tp = TopicPartition { topic: topic.name.clone(), partition };
            let Some((status, acked)) = statuses.get(&tp) else {
                if !is_in_use {
                    // The partition was created after the last dead letter was written.
                    continue;
                }
                let message = format!("the leader of {tp} is not responding");
                return Err(ApiError::new(ErrorCode::Unavailable, message).retry_after_ms(200));
            };
            let mut next = if partition == from.0 { from.1.max(status.floor) } else { status.floor };
            while next < status.last_stable_offset {
                let (records, next_offset) = self.read_unacked(&tp, next, acked, deadline).await?;
                for record in records {
                    if letters.len() == limit || bytes >= MAX_RESPONSE_BYTES {
                        return Ok((letters, Some((partition, record.offset.0))));
                    }
                    let letter = DeadLetter::from_record(&topic.name, partition, &record);
                    if letter.matches(query, ids) {
                        bytes += DispatcherInputRecord::size(&record);
                        letters.push(letter);
                    }
                }
                if next_offset <= next {
                    break;
                }
                next = next_offset;
                if pause_at.is_some_and(|at| at <= Instant::now()) {
                    return Ok((letters, Some((partition, next))));
                }
            }
        }
        Ok((letters, None))
    }
}

impl DeadLetter {
    fn matches(&self, query: &DeadLetterQuery, ids: &[String]) -> bool {
        let in_time_range = (query.from_ms == 0 || self.time_ms >= query.from_ms)
            && (query.until_ms == 0 || self.time_ms < query.until_ms);
        in_time_range
            && (query.reason.is_empty() || self.reason == query.reason)
            && (query.queue.is_empty() || self.queue == query.queue)
            && query.key.as_ref().is_none_or(|key| self.record.key.as_deref() == Some(key.as_slice()))
            && (ids.is_empty() || ids.contains(&self.id))
    }
}

/// The topic as a one-element list, or an empty list if the name is empty.
fn topic_if_set(topic: &str) -> Vec<&str> {
    Some(topic).filter(|topic| !topic.is_empty()).into_iter().collect()
}

/// Parses a pagination cursor.
pub(super) fn parse_cursor(after: &str) -> Result<DeadLetterCursor, ApiError> {
    if after.is_empty() {
        return Ok((PartitionIndex(0), 0));
    }
    let cursor = after.split_once('@').and_then(|(partition, offset)| {
        Some((PartitionIndex(partition.parse().ok()?), offset.parse().ok()?))
    });
    cursor.ok_or_else(|| {
        let truncated: String = after.chars().take(60).collect();
        ApiError::new(ErrorCode::InvalidRequest, format!("invalid pagination cursor {truncated:?}"))
    })
}
