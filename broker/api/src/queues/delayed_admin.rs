//! Lists and cancels delayed records.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use engine::metadata::image::MetadataImage;
use engine::queue::{AckState, DispatcherInputRecord, QueueDefinition, QueueId};
use futures::future::{BoxFuture, join_all};
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{PartitionIndex, TopicPartition};
use wire::record::OwnedRecord;

use crate::access::audit::pending_entries::ChangeReporter;
use crate::invalid;
use crate::queues::QueueLayer;
use crate::queues::admin::INIT_TIMEOUT;
use crate::queues::read_span::ReadSpanEstimator;
use crate::queues::runtime::actor::command::{DelayedRecordDueEntry, ListDelayedCommand, QueueCommand};
use crate::queues::runtime::actor::log_reads::detach;
use crate::queues::schedule_id::parse_schedule_id;
use crate::{Operation, RequestContext, UnencodedRecord};

pub(crate) use crate::queues::runtime::delayed_record_delivery::{
    DELIVER_AT_HEADER, MAX_RESPONSE_BYTES, SCHEDULE_PARTITIONS, SCHEDULE_QUEUE_ID, SCHEDULE_TOPIC,
    delayed_not_found, integer_header, is_tick, schedule_queue, unwrap_delayed,
};

/// Default number of records per page.
const DEFAULT_LIMIT: usize = 100;
const MAX_LIMIT: usize = 10_000;
/// Number of delayed records scanned at a time when a topic filter or permissions may exclude some. Each may
/// need a read of its own, so a listing starts with few, and doubles their number while it has time.
const MIN_SCAN_RECORDS: usize = 250;
const MAX_SCAN_RECORDS: usize = 20_000;
/// Maximum total size of the records cached during a scan. Records beyond it are read again when needed.
const MAX_CACHED_BYTES: usize = 16 << 20;
/// A listing starts no scan after this time, and returns the records found so far. Its last scan can take as long
/// again, and the SDK tries another broker after a third of its ten seconds.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// Selects the delayed records to list.
#[derive(Debug, Clone, Default)]
pub struct ListScheduledRecordsQuery {
    /// Only list records for this target topic. Empty lists all.
    pub topic: String,
    /// Maximum number of records to return; 0 means 100.
    pub limit: usize,
    /// Pagination cursor from the previous page; empty for the first page.
    pub after: String,
}

/// A page of delayed records, ordered by due time.
#[derive(Debug, Clone, Default)]
pub struct ScheduledRecordPage {
    /// The delayed records on this page.
    pub records: Vec<ScheduledRecord>,
    /// Cursor for the next page; empty on the last page. A page can be short or empty and still have a
    /// successor.
    pub next: String,
    /// Total number of pending delayed records.
    pub waiting: u64,
}

/// A delayed record that has not been written to its target topic yet.
#[derive(Debug, Clone)]
pub struct ScheduledRecord {
    /// The id with which the record can be cancelled.
    pub id: String,
    /// The target topic.
    pub topic: String,
    /// When the record is due, in Unix milliseconds.
    pub deliver_at_ms: i64,
    /// The record.
    pub record: UnencodedRecord,
    /// Why the topic, with its current settings, rejects the record. The record waits until it is accepted or cancelled.
    pub error: Option<ApiError>,
    /// Whether a cron schedule wrote the record.
    pub is_tick: bool,
}

/// The records of a scan that pass the topic filter, by partition and offset. A record that did not fit into
/// the cache is `None`.
type TopicFilteredScanRecords = BTreeMap<(PartitionIndex, u64), Option<ScheduledRecord>>;

impl QueueLayer {
    /// Lists delayed records, ordered by due time.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn list_scheduled(
        &self,
        context: &RequestContext,
        query: ListScheduledRecordsQuery,
    ) -> BoxFuture<'_, Result<ScheduledRecordPage, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(self.access.admit(&context, Operation::ListScheduled, &[]), async move {
            let image = self.access.deps().metadata.image();
            let Some(queue) = schedule_queue(&image) else { return Ok(ScheduledRecordPage::default()) };
            let limit = if query.limit == 0 { DEFAULT_LIMIT } else { query.limit.min(MAX_LIMIT) };
            let mut last = parse_cursor(&query.after)?;
            self.wait_until_initialized(&queue, deadline.min(Instant::now() + INIT_TIMEOUT)).await;
            let status = self.partition_statuses(&queue, deadline).await;
            let waiting = status.values().map(|status| status.backlog).sum();
            let mut found = ScheduledRecordPage { waiting, ..ScheduledRecordPage::default() };
            let (until, mut bytes) = (Instant::now() + LIST_TIMEOUT, 0);
            let is_included = |topic: &str| {
                (query.topic.is_empty() || query.topic == topic)
                    && self.access.is_allowed(&context, Operation::ListScheduled, topic)
            };
            let mut scan_limit = if query.topic.is_empty() && !self.access.is_security_enabled() {
                limit
            } else {
                MIN_SCAN_RECORDS
            };
            loop {
                let page = self.next_delayed(&image, &queue, last, scan_limit, deadline).await;
                // Once the result is full, the page only shows whether more records follow.
                let unread = if found.records.len() == limit { &[] } else { page.as_slice() };
                let mut matching = self.read_matching(&image, unread, &is_included, deadline).await?;
                for (due_ms, partition, offset) in &page {
                    if found.records.len() == limit || bytes >= MAX_RESPONSE_BYTES {
                        found.next = format_cursor(last);
                        return Ok(found);
                    }
                    last = (*due_ms, *offset, *partition);
                    let record = match matching.remove(&(*partition, *offset)) {
                        Some(None) => self.read_scheduled(&image, *partition, *offset, deadline).await?,
                        record => record.flatten(),
                    };
                    bytes += record.iter().map(|entry| record_size(&entry.record)).sum::<usize>();
                    found.records.extend(record.map(|record| self.with_error(&image, record)));
                }
                if page.len() < scan_limit {
                    return Ok(found);
                }
                if Instant::now() >= until {
                    found.next = format_cursor(last);
                    return Ok(found);
                }
                scan_limit = (2 * scan_limit).min(MAX_SCAN_RECORDS);
            }
        })
    }

    /// Some of the overdue records that their topics reject, for `explain`.
    pub(crate) async fn rejected_scheduled(&self, deadline: Instant) -> Vec<ScheduledRecord> {
        let image = self.access.deps().metadata.image();
        let Some(queue) = schedule_queue(&image) else { return Vec::new() };
        let requests = self.leaders_of_queue(&image, &queue).into_iter().map(|leader| async move {
            if leader == self.access.broker_id {
                self.failed_scheduled_local(DEFAULT_LIMIT)
            } else {
                self.list_delayed_remote(leader, SCHEDULE_TOPIC, (0, 0), DEFAULT_LIMIT, true, deadline)
                    .await
                    .unwrap_or_default()
            }
        });
        let failed: Vec<DelayedRecordDueEntry> =
            join_all(requests).await.into_iter().flatten().take(DEFAULT_LIMIT).collect();
        let read = self.read_matching(&image, &failed, &|_: &str| true, deadline).await.unwrap_or_default();
        let records = read.into_values().flatten().map(|record| self.with_error(&image, record));
        records
            .filter(|record| record.error.is_some() && record.deliver_at_ms <= self.access.now_ms())
            .collect()
    }

    /// Records that were due and could not be written, in the partitions that this broker leads.
    pub(crate) fn failed_scheduled_local(&self, limit: usize) -> Vec<DelayedRecordDueEntry> {
        let image = self.access.deps().metadata.image();
        let Some(topic) = image.topic(SCHEDULE_TOPIC) else { return Vec::new() };
        let failed_in = |partition: PartitionIndex| {
            let replica = self
                .access
                .deps()
                .partitions
                .get(topic.id, partition)
                .filter(|replica| replica.is_leader())?;
            replica.with_ack_state(SCHEDULE_QUEUE_ID, |state: &AckState| -> Vec<DelayedRecordDueEntry> {
                let retries = state.retries.iter().take(limit);
                retries.map(|(offset, tried)| (tried.due_ms, partition, offset)).collect()
            })
        };
        let failed = topic.partitions.iter().filter_map(|partition| failed_in(partition.index));
        failed.flatten().take(limit).collect()
    }

    /// Validates a record against the current settings of its topic, which may have changed since the record was accepted.
    fn with_error(&self, image: &MetadataImage, record: ScheduledRecord) -> ScheduledRecord {
        let error = image
            .topic(&record.topic)
            .and_then(|topic| self.records.validate_record(topic, None, &record.record).err());
        ScheduledRecord { error, ..record }
    }

    /// The next delayed records after `last`, merged from all partition leaders in due order.
    async fn next_delayed(
        &self,
        image: &MetadataImage,
        queue: &QueueDefinition,
        last: ScheduledPageCursor,
        limit: usize,
        deadline: Instant,
    ) -> Vec<DelayedRecordDueEntry> {
        // Request extra entries, because records in several partitions may have the same due time and offset
        // as the cursor.
        let (from, scan_limit) =
            ((last.0, last.1), limit + usize::try_from(SCHEDULE_PARTITIONS).unwrap_or(usize::MAX));
        let requests = self.leaders_of_queue(image, queue).into_iter().map(|leader| async move {
            if leader == self.access.broker_id {
                self.list_delayed_local(SCHEDULE_QUEUE_ID, from, scan_limit).await
            } else {
                self.list_delayed_remote(leader, SCHEDULE_TOPIC, from, scan_limit, false, deadline)
                    .await
                    .unwrap_or_default()
            }
        });
        let mut entries: Vec<DelayedRecordDueEntry> =
            join_all(requests).await.into_iter().flatten().collect();
        let sort_key = |(due_ms, partition, offset): &DelayedRecordDueEntry| (*due_ms, *offset, *partition);
        entries.retain(|entry| sort_key(entry) > last);
        entries.sort_unstable_by_key(sort_key);
        entries.truncate(limit);
        entries
    }

    pub(crate) async fn list_delayed_local(
        &self,
        queue: QueueId,
        from: (i64, u64),
        limit: usize,
    ) -> Vec<DelayedRecordDueEntry> {
        let Some(task) = self.registry.task_handle(queue) else { return Vec::new() };
        let (reply, response) = oneshot::channel();
        task.send(QueueCommand::ListDelayed(ListDelayedCommand { from, limit, reply })).await;
        response.await.unwrap_or_default()
    }

    /// Reads the records of a page and keeps those whose target topic is included. Each batch is read once,
    /// however many of its records are on the page.
    async fn read_matching(
        &self,
        image: &MetadataImage,
        page: &[DelayedRecordDueEntry],
        is_included: &(impl Fn(&str) -> bool + Sync),
        deadline: Instant,
    ) -> Result<TopicFilteredScanRecords, ApiError> {
        let mut by_partition = BTreeMap::<PartitionIndex, Vec<u64>>::new();
        page.iter()
            .for_each(|(_, partition, offset)| by_partition.entry(*partition).or_default().push(*offset));
        let (mut matching, mut cached_bytes) = (TopicFilteredScanRecords::new(), 0);
        for (partition, mut offsets) in by_partition {
            offsets.sort_unstable();
            let tp = TopicPartition { topic: SCHEDULE_TOPIC.to_owned(), partition };
            let (mut remaining, mut span) = (offsets.as_slice(), ReadSpanEstimator::default());
            while let Some(from) = remaining.first() {
                let (records, next) = self.read_near(&tp, remaining, &mut span, deadline).await?;
                // Cached reads never wait, and each may decode a large batch.
                tokio::task::consume_budget().await;
                // Always advance past `from`: if nothing could be read there, the record no longer exists.
                let read;
                (read, remaining) =
                    remaining.split_at(remaining.partition_point(|offset| *offset < next.max(from + 1)));
                for record in
                    records.into_iter().filter(|record| read.binary_search(&record.offset.0).is_ok())
                {
                    let record = detach(record);
                    let scheduled = to_scheduled_record(image, partition, &record);
                    if is_included(&scheduled.topic) {
                        cached_bytes += DispatcherInputRecord::size(&record);
                        let cached = (cached_bytes <= MAX_CACHED_BYTES).then_some(scheduled);
                        matching.insert((partition, record.offset.0), cached);
                    }
                }
            }
        }
        Ok(matching)
    }

    pub(super) async fn read_scheduled(
        &self,
        image: &MetadataImage,
        partition: PartitionIndex,
        offset: u64,
        deadline: Instant,
    ) -> Result<Option<ScheduledRecord>, ApiError> {
        let tp = TopicPartition { topic: SCHEDULE_TOPIC.to_owned(), partition };
        let (records, _) =
            self.read_near(&tp, &[offset], &mut ReadSpanEstimator::default(), deadline).await?;
        let record = records.into_iter().find(|record| record.offset.0 == offset);
        Ok(record.map(|record| to_scheduled_record(image, partition, &detach(record))))
    }

    /// Cancels a delayed record.
    ///
    /// # Errors
    /// `UnknownSchedule` if no pending record has this id, or if the record is already due and may be in its
    /// target topic.
    pub fn cancel_scheduled(
        &self,
        context: &RequestContext,
        id: String,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        let admitted = self.access.admit(&context, Operation::CancelScheduled, &[]);
        let reporter = ChangeReporter::default();
        let admitted =
            admitted.map(|audit| audit.with_resources(&self.access, [id.clone()]).with_reporter(&reporter));
        self.access.run_admitted(
            admitted.and_then(|audit| self.access.require_authentication(&context).map(|()| audit)),
            async move {
                let not_found = || delayed_not_found(&id);
                let (partition, offset) = parse_schedule_id(&id).ok_or_else(not_found)?;
                let tp = TopicPartition { topic: SCHEDULE_TOPIC.to_owned(), partition };
                let image = self.access.deps().metadata.image();
                if partition.0 >= SCHEDULE_PARTITIONS || schedule_queue(&image).is_none() {
                    return Err(not_found());
                }
                if self.access.is_security_enabled() {
                    let record = self.read_scheduled(&image, partition, offset, deadline).await?;
                    let topic = record.ok_or_else(not_found)?.topic;
                    self.access
                        .authorize(&context, Operation::CancelScheduled, &topic)
                        .map_err(|_| not_found())?;
                    reporter.report(vec![format!("topic/{topic}")], None);
                }
                self.force_ack(SCHEDULE_TOPIC, &tp, vec![offset], deadline).await
            },
        )
    }
}

fn to_scheduled_record(
    image: &MetadataImage,
    partition: PartitionIndex,
    stored: &OwnedRecord,
) -> ScheduledRecord {
    let deliver_at_ms = integer_header(stored, DELIVER_AT_HEADER).unwrap_or_default();
    let (topic, _, record) = unwrap_delayed(image, stored);
    ScheduledRecord {
        id: format!("{partition}@{}", stored.offset),
        topic,
        deliver_at_ms,
        record,
        error: None,
        is_tick: is_tick(&stored.headers),
    }
}

/// Pagination cursor: the due time, offset and partition of the last record of a page.
type ScheduledPageCursor = (i64, u64, PartitionIndex);

/// Parses a pagination cursor.
fn parse_cursor(text: &str) -> Result<ScheduledPageCursor, ApiError> {
    if text.is_empty() {
        return Ok((i64::MIN, 0, PartitionIndex(0)));
    }
    let mut numbers = text.splitn(3, '-');
    let mut next = || numbers.next().unwrap_or_default();
    match (next().parse(), next().parse(), next().parse()) {
        (Ok(due_ms), Ok(offset), Ok(partition)) => Ok((due_ms, offset, PartitionIndex(partition))),
        _ => {
            Err(invalid("invalid pagination cursor", "pass the `next` value of the previous page unchanged"))
        }
    }
}

/// Formats a pagination cursor.
fn format_cursor((due_ms, offset, partition): ScheduledPageCursor) -> String {
    format!("{due_ms}-{offset}-{partition}")
}

fn record_size(record: &UnencodedRecord) -> usize {
    let len = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter().map(|(name, value)| name.len() + value.len());
    len(&record.key) + len(&record.value) + headers.sum::<usize>()
}
