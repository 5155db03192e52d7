//! Coalesces single-record requests into one batch.
//!
//! The first record for a partition is written immediately. Records that arrive while that write is in flight
//! are queued, then written together once it completes. The cost per record falls as load rises, and no
//! record lingers for others that may never arrive.

use std::collections::btree_map::Entry;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::locked;
use engine::metadata::image::MetadataImage;
use engine::partition::Receipt;
use engine::runtime::Tasks;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex};
use wire::murmur2::partition_for_key;

use crate::Reach;
use crate::invalid;
use crate::records::Records;
use crate::records::gathered::{Gathered, Line, Waiting, Written, size};
use crate::records::item::{PlainRecord, ProduceItem, ProduceOutcome, ProducePayload, WriteOptions};
use crate::routes::route;

/// Maximum size of a record that is coalesced. Larger records gain nothing from batching.
const RECORD_MAX: usize = 16 << 10;
/// Maximum size of a coalesced batch. Records are not coalesced for topics whose `max_batch_bytes` is below
/// `MIN_TOPIC_BATCH_LIMIT`, because those could reject such a batch.
const BATCH_MAX: usize = 64 << 10;
const TAKEN_BY_TOPIC: u32 = 2 * (64 << 10);
/// A record that has been queued for this long is written separately, because the write ahead of it may be
/// stuck.
const WAITS_MAX: Duration = Duration::from_millis(500);
/// Held while a single-record write is in flight. Dropping it flushes the records queued behind it, even if
/// the request was cancelled.
pub(crate) struct Ahead(Records, Line);

impl Drop for Ahead {
    fn drop(&mut self) {
        let Self(records, line) = self;
        if !records.together.leave(*line)
            && let Some(tasks) = records.together.tasks.get()
        {
            let (records, line, stop) = (records.clone(), *line, tasks.token());
            tasks.spawn("together", 0, async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = records.write_line(line) => {}
                }
            });
        }
    }
}

/// The result of trying to coalesce a record.
pub(crate) enum Way {
    /// The caller must write the record itself. While it holds the guard, other records queue behind that
    /// write.
    Alone(Option<Ahead>),
    /// The record was handled as part of a coalesced batch, with this outcome.
    WithOthers(ProduceOutcome),
}

impl Records {
    /// Enables write coalescing, with its background writes running in `tasks`.
    pub fn serve_writes(&self, tasks: &Tasks) {
        drop(self.together.tasks.set(tasks.clone()));
    }

    /// If the request has a single eligible record and another write to its partition is in flight, queues
    /// the record and waits for the coalesced write. Otherwise the caller must write the request itself.
    pub(crate) async fn write_with_others(
        &self,
        image: &MetadataImage,
        items: &mut [(usize, ProduceItem)],
        options: WriteOptions,
    ) -> Way {
        let Some((line, at, item, record)) = self.single(image, items, options) else {
            return Way::Alone(None);
        };
        let (taken_ms, number) = (self.now_ms(), self.together.next_number.fetch_add(1, Ordering::Relaxed));
        let answer = match locked(&self.together.lines).entry(line) {
            Entry::Vacant(entry) => {
                entry.insert(Gathered::default());
                None
            }
            Entry::Occupied(entry) if entry.get().bytes + size(record) > BATCH_MAX => {
                return Way::Alone(None);
            }
            Entry::Occupied(mut entry) => {
                let mut waiting = std::mem::take(record);
                if waiting.timestamp_ms == 0 {
                    waiting.timestamp_ms = taken_ms;
                }
                let (reply, answer) = oneshot::channel();
                let gathered = entry.get_mut();
                gathered.bytes += size(&waiting);
                let (record, deadline) = (waiting, options.deadline);
                gathered.waiting.push_back(Waiting { number, record, deadline, reply });
                Some(answer)
            }
        };
        let Some(mut answer) = answer else { return Way::Alone(Some(Ahead(self.clone(), line))) };
        let mut heard = timeout(WAITS_MAX, &mut answer).await;
        if heard.is_err() {
            if let Some(withdrawn) = self.together.withdraw(line, number) {
                *record = withdrawn;
                return Way::Alone(None);
            }
            heard = timeout_at(options.deadline, answer).await;
        }
        let unknown = |message| (Err(ApiError::new(ErrorCode::OutcomeUnknown, message)), None);
        let (result, append_ms) = match heard {
            Ok(Ok(written)) => written,
            Ok(Err(_)) => unknown("the broker stopped before the outcome of the write was known"),
            Err(_) => unknown("timed out waiting for the outcome of the write"),
        };
        let (topic, partition) = (item, line.partition);
        let (places, scheduled) = (vec![0], Vec::new());
        Way::WithOthers(ProduceOutcome {
            topic,
            partition,
            item: at,
            places,
            taken_ms,
            append_ms,
            result,
            scheduled,
        })
    }

    /// If the request has exactly one record that can be coalesced, fixes its partition and returns its queue
    /// key, item index, topic name and the record.
    fn single<'a>(
        &self,
        image: &MetadataImage,
        items: &'a mut [(usize, ProduceItem)],
        options: WriteOptions,
    ) -> Option<(Line, usize, String, &'a mut PlainRecord)> {
        let [(at, ProduceItem { topic: name, partition, payload: ProducePayload::Records(records) })] = items
        else {
            return None;
        };
        let [record] = &mut records[..] else { return None };
        let topic = image.topic(name)?;
        let is_taken = topic.config.max_batch_bytes >= TAKEN_BY_TOPIC
            && size(record) <= RECORD_MAX
            && !topic.is_restoring()
            && (record.key.is_some() || !topic.is_compacted());
        if options.reach != Reach::Cluster || !is_taken || self.together.tasks.get().is_none() {
            return None;
        }
        let count = u32::try_from(topic.partitions.len()).ok()?;
        let chosen = match (*partition, &record.key) {
            (Some(partition), _) => partition,
            (None, Some(key)) => partition_for_key(key, count),
            (None, None) => PartitionIndex(self.turn.at(self.started.elapsed()) % count),
        };
        route::partition(topic, chosen).ok()?;
        *partition = Some(chosen);
        Some((Line { topic: topic.id, partition: chosen, acks: options.acks }, *at, name.clone(), record))
    }

    /// Writes the queued records batch by batch until the queue is empty.
    async fn write_line(self, line: Line) {
        loop {
            let waiting = self.together.next(line);
            let Some(deadline) = waiting.iter().map(|waiting| waiting.deadline).max() else { return };
            let (records, replies): (Vec<_>, Vec<_>) =
                waiting.into_iter().map(|waiting| (waiting.record, waiting.reply)).unzip();
            let Ok((result, append_ms)) = self.write_gathered(line, records.clone(), deadline).await else {
                // The topic's settings may have changed, and it may still accept some of the records.
                for (record, reply) in records.into_iter().zip(replies) {
                    let written = self.write_gathered(line, vec![record], deadline).await;
                    drop(reply.send(written.unwrap_or_else(|error| {
                        self.metrics().messages_received.inc();
                        self.metrics().failed(error.code, 1);
                        (Err(error), None)
                    })));
                }
                continue;
            };
            // Sending fails only if the caller has cancelled.
            for (place, reply) in (0..).zip(replies) {
                let own = result.clone().map(|whole| Receipt {
                    base_offset: whole.base_offset.map(|base| Offset(base.0 + place)),
                    record_count: 1,
                    ..whole
                });
                drop(reply.send((own, append_ms)));
            }
        }
    }

    /// Writes records as one batch, and counts them in the metrics whatever the outcome.
    ///
    /// # Errors
    /// If the batch fails validation. Nothing was submitted or counted then.
    async fn write_gathered(
        &self,
        line: Line,
        records: Vec<PlainRecord>,
        deadline: Instant,
    ) -> Result<Written, ApiError> {
        let image = self.parts().metadata.image();
        let gone =
            || ApiError::new(ErrorCode::UnknownTopic, "the topic was deleted before the record was written");
        let topic = image.topic_by_id(line.topic).filter(|topic| topic.deleted_ms.is_none()).ok_or_else(gone);
        let packed = topic.and_then(|topic| self.pack(topic, Some(line.partition), records, None));
        let nothing = || invalid("the request contains no records", "send at least one record");
        let batch = packed?.pop().ok_or_else(nothing)?;
        let options = WriteOptions { acks: line.acks, reach: Reach::Cluster, deadline };
        let outcome = self.hand_over(&image, batch, options).await;
        Ok((outcome.result, outcome.append_ms))
    }
}
