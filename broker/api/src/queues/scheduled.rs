//! Lists and cancels delayed records.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use engine::metadata::image::MetadataImage;
use engine::queue::{Arrival, Ranges};
use engine::queue::{Ledger, Queue, QueueId};
use futures::future::{BoxFuture, join_all};
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{PartitionIndex, TopicPartition};
use wire::record::OwnedRecord;

use crate::invalid;
use crate::queues::Queues;
use crate::queues::admin::BEGUN_WITHIN;
use crate::queues::ask::{Ask, Looker, Waiting};
use crate::{Operation, PlainRecord, RequestContext};

pub(crate) use crate::queues::schedule::{
    ANSWER_BYTES_MAX, DELIVER_AT, ID, PARTITIONS, TOPIC, nothing_waits, number, queue, unwrapped,
};

/// Default number of records per page.
const LIMIT: usize = 100;
const LIMIT_MAX: usize = 10_000;
/// Number of delayed records scanned at a time when a topic filter or permissions may exclude some.
const LOOKED_AT: usize = 20_000;
/// Maximum total size of the records cached during a scan. Records beyond it are read again when needed.
const KEPT_BYTES_MAX: usize = 16 << 20;
/// Time limit for a listing, after which the records found so far are returned.
const LIST_WITHIN: Duration = Duration::from_secs(3);

/// Selects the delayed records to list.
#[derive(Debug, Clone, Default)]
pub struct ScheduledQuery {
    /// Only list records for this target topic. Empty lists all.
    pub topic: String,
    /// Maximum number of records to return; 0 means 100.
    pub limit: usize,
    /// Pagination cursor from the previous page; empty for the first page.
    pub after: String,
}

/// A page of delayed records, ordered by due time.
#[derive(Debug, Clone, Default)]
pub struct ScheduledRecords {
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
    pub record: PlainRecord,
    /// Why the topic, with its current settings, rejects the record. The record waits until it is accepted or cancelled.
    pub error: Option<ApiError>,
}

/// The records of a scan that pass the topic filter, by partition and offset. A record that did not fit into
/// the cache is `None`.
type Wanted = BTreeMap<(PartitionIndex, u64), Option<ScheduledRecord>>;

impl Queues {
    /// Lists delayed records, ordered by due time.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn scheduled(
        &self,
        context: &RequestContext,
        query: ScheduledQuery,
    ) -> BoxFuture<'_, Result<ScheduledRecords, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.serve(self.admit(&context, Operation::ListScheduled, &[]), async move {
            let image = self.parts().metadata.image();
            let Some(queue) = queue(&image) else { return Ok(ScheduledRecords::default()) };
            let limit = if query.limit == 0 { LIMIT } else { query.limit.min(LIMIT_MAX) };
            let mut last = after(&query.after)?;
            self.wait_begun(&queue, deadline.min(Instant::now() + BEGUN_WITHIN)).await;
            let standing = self.standing_of(&queue, deadline).await;
            let waiting = standing.values().map(|standing| standing.open).sum();
            let mut found = ScheduledRecords { waiting, ..ScheduledRecords::default() };
            let (until, mut bytes) = (Instant::now() + LIST_WITHIN, 0);
            let is_wanted = |topic: &str| {
                (query.topic.is_empty() || query.topic == topic)
                    && self.is_allowed(&context, Operation::ListScheduled, topic)
            };
            let most = if query.topic.is_empty() && !self.is_secured() { limit } else { LOOKED_AT };
            loop {
                let page = self.soon(&image, &queue, (last, most), deadline).await;
                let mut wanted = self.read_wanted(&image, &page, &is_wanted, deadline).await?;
                for (due_ms, partition, offset) in &page {
                    if found.records.len() == limit || bytes >= ANSWER_BYTES_MAX {
                        found.next = next(last);
                        return Ok(found);
                    }
                    last = (*due_ms, *offset, *partition);
                    let record = match wanted.remove(&(*partition, *offset)) {
                        Some(None) => self.waiting_record(&image, *partition, *offset, deadline).await?,
                        record => record.flatten(),
                    };
                    bytes += record.iter().map(|one| size(&one.record)).sum::<usize>();
                    found.records.extend(record.map(|record| self.with_error(&image, record)));
                }
                if page.len() < most {
                    return Ok(found);
                }
                if Instant::now() >= until {
                    found.next = next(last);
                    return Ok(found);
                }
            }
        })
    }

    /// Some of the overdue records that their topics reject, for `explain`.
    pub(crate) async fn rejected_scheduled(&self, deadline: Instant) -> Vec<ScheduledRecord> {
        let image = self.parts().metadata.image();
        let Some(queue) = queue(&image) else { return Vec::new() };
        let asked = self.leaders_of_queue(&image, &queue).into_iter().map(|leader| async move {
            if leader == self.me {
                self.failed_scheduled_local(LIMIT)
            } else {
                self.ask_soon(leader, TOPIC, ((0, 0), LIMIT), true, deadline).await.unwrap_or_default()
            }
        });
        let failed: Vec<Waiting> = join_all(asked).await.into_iter().flatten().take(LIMIT).collect();
        let read = self.read_wanted(&image, &failed, &|_: &str| true, deadline).await.unwrap_or_default();
        let records = read.into_values().flatten().map(|record| self.with_error(&image, record));
        records.filter(|record| record.error.is_some() && record.deliver_at_ms <= self.now_ms()).collect()
    }

    /// Records that were due and could not be written, in the partitions that this broker leads.
    pub(crate) fn failed_scheduled_local(&self, limit: usize) -> Vec<Waiting> {
        let image = self.parts().metadata.image();
        let Some(topic) = image.topic(TOPIC) else { return Vec::new() };
        let failed_in = |partition: PartitionIndex| {
            let replica = self.parts().partitions.get(topic.id, partition).filter(|one| one.is_leader())?;
            replica.look_at_ledger(ID, |ledger: &Ledger| -> Vec<Waiting> {
                let tried = ledger.tried.iter().take(limit);
                tried.map(|(offset, tried)| (tried.due_ms, partition, *offset)).collect()
            })
        };
        let failed = topic.partitions.iter().filter_map(|partition| failed_in(partition.index));
        failed.flatten().take(limit).collect()
    }

    /// Validates a record against the current settings of its topic, which may have changed since the record was accepted.
    fn with_error(&self, image: &MetadataImage, record: ScheduledRecord) -> ScheduledRecord {
        let error =
            image.topic(&record.topic).and_then(|topic| self.would_take(topic, None, &record.record).err());
        ScheduledRecord { error, ..record }
    }

    /// The next delayed records after `last`, merged from all partition leaders in due order.
    async fn soon(
        &self,
        image: &MetadataImage,
        queue: &Queue,
        (last, limit): (Last, usize),
        deadline: Instant,
    ) -> Vec<Waiting> {
        // Request extra entries, because records in several partitions may have the same due time and offset
        // as the cursor.
        let (from, most) = ((last.0, last.1), limit + usize::try_from(PARTITIONS).unwrap_or(usize::MAX));
        let asked = self.leaders_of_queue(image, queue).into_iter().map(|leader| async move {
            if leader == self.me {
                self.soon_here(ID, from, most).await
            } else {
                self.ask_soon(leader, TOPIC, (from, most), false, deadline).await.unwrap_or_default()
            }
        });
        let mut soon: Vec<Waiting> = join_all(asked).await.into_iter().flatten().collect();
        let place = |(due_ms, partition, offset): &Waiting| (*due_ms, *offset, *partition);
        soon.retain(|waiting| place(waiting) > last);
        soon.sort_unstable_by_key(place);
        soon.truncate(limit);
        soon
    }

    pub(crate) async fn soon_here(&self, queue: QueueId, from: (i64, u64), limit: usize) -> Vec<Waiting> {
        let Some(task) = self.hub.task_of(queue) else { return Vec::new() };
        let (reply, answer) = oneshot::channel();
        task.ask(Ask::Soon(Looker { from, most: limit, reply })).await;
        answer.await.unwrap_or_default()
    }

    /// Reads the records of a page and keeps those whose target topic is included. Each batch is read once,
    /// however many of its records are on the page.
    async fn read_wanted(
        &self,
        image: &MetadataImage,
        page: &[Waiting],
        is_wanted: &(impl Fn(&str) -> bool + Sync),
        deadline: Instant,
    ) -> Result<Wanted, ApiError> {
        let mut places: Vec<(PartitionIndex, u64)> =
            page.iter().map(|(_, partition, offset)| (*partition, *offset)).collect();
        places.sort_unstable();
        let (mut wanted, mut kept, mut left) = (Wanted::new(), 0, places.as_slice());
        while let Some((partition, from)) = left.first().copied() {
            let of = TopicPartition { topic: TOPIC.to_owned(), partition };
            let (records, next) = self.read_open(&of, (from, &Ranges::default()), deadline).await?;
            // Always advance past `from`: if nothing could be read there, the record no longer exists.
            let behind = left.partition_point(|place| *place < (partition, next.max(from + 1)));
            let (read, rest) = left.split_at(behind);
            left = rest;
            for record in &records {
                let place = (partition, record.offset.0);
                if read.binary_search(&place).is_err() {
                    continue;
                }
                let scheduled = scheduled(image, partition, record);
                if is_wanted(&scheduled.topic) {
                    kept += Arrival::size(record);
                    wanted.insert(place, Some(scheduled).filter(|_| kept <= KEPT_BYTES_MAX));
                }
            }
        }
        Ok(wanted)
    }

    async fn waiting_record(
        &self,
        image: &MetadataImage,
        partition: PartitionIndex,
        offset: u64,
        deadline: Instant,
    ) -> Result<Option<ScheduledRecord>, ApiError> {
        let of = TopicPartition { topic: TOPIC.to_owned(), partition };
        let (records, _) = self.read_open(&of, (offset, &Ranges::default()), deadline).await?;
        let record = records.iter().find(|record| record.offset.0 == offset);
        Ok(record.map(|record| scheduled(image, partition, record)))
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
        let admitted = self.admit(&context, Operation::CancelScheduled, &[]);
        let admitted = admitted.map(|pass| pass.about(self, [id.chars().take(60).collect()]));
        self.serve(admitted.and_then(|pass| self.needs_login(&context).map(|()| pass)), async move {
            let unknown = || nothing_waits(&id);
            let place = id.split_once('@').and_then(|(partition, offset)| {
                Some((PartitionIndex(partition.parse().ok()?), offset.parse::<u64>().ok()?))
            });
            let (partition, offset) = place.ok_or_else(unknown)?;
            let of = TopicPartition { topic: TOPIC.to_owned(), partition };
            let image = self.parts().metadata.image();
            if partition.0 >= PARTITIONS || queue(&image).is_none() {
                return Err(unknown());
            }
            if self.is_secured() {
                let waiting = self.waiting_record(&image, partition, offset, deadline).await?;
                let topic = waiting.ok_or_else(unknown)?.topic;
                self.may(&context, Operation::CancelScheduled, &topic).map_err(|_| unknown())?;
            }
            self.mark_done(TOPIC, &of, vec![offset], deadline).await
        })
    }
}

fn scheduled(image: &MetadataImage, partition: PartitionIndex, waited: &OwnedRecord) -> ScheduledRecord {
    let deliver_at_ms = number(waited, DELIVER_AT).unwrap_or_default();
    let (topic, _, record) = unwrapped(image, waited);
    ScheduledRecord {
        id: format!("{partition}@{}", waited.offset),
        topic,
        deliver_at_ms,
        record,
        error: None,
    }
}

/// Pagination cursor: the due time, offset and partition of the last record of a page.
type Last = (i64, u64, PartitionIndex);

/// Parses a pagination cursor.
fn after(text: &str) -> Result<Last, ApiError> {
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
fn next((due_ms, offset, partition): Last) -> String {
    format!("{due_ms}-{offset}-{partition}")
}

fn size(record: &PlainRecord) -> usize {
    let text = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter().map(|(name, value)| name.len() + value.len());
    text(&record.key) + text(&record.value) + headers.sum::<usize>()
}
