//! Fetch: reads several partitions in one request, long-polling until enough bytes are available or a
//! deadline passes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::group::{TopicCatalog as _, TopicShape};
use engine::metadata::image::MetadataImage;
use engine::metadata::level;
use engine::partition::{Answered, Fetched, Isolation, ReadBatches, Replica};
use engine::queue::Filter;
use engine::security::Meter;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, PartitionIndex};
use wire::record::{BatchHeader, passed_over, records_in};

use crate::records::Records;
use crate::records::filtered::thin_out;
use crate::records::restoring::not_while_restoring;
use crate::{Operation, Reach, RequestContext};

/// A request to fetch from any number of partitions.
#[derive(Debug, Clone)]
pub struct FetchRequest {
    /// The partitions to read.
    pub items: Vec<FetchItem>,
    /// Respond as soon as this many bytes are available, or more than fit into the response.
    pub min_bytes: usize,
    /// The size limit of the whole response. The first batch is returned even if it is larger.
    pub max_bytes: usize,
    /// How long to wait for `min_bytes`. Capped by the request's deadline.
    pub wait: Duration,
    /// The transaction isolation level.
    pub isolation: Isolation,
    /// If set, only matching records are returned. Records that do not match do not end the wait early.
    pub filter: Option<Arc<Filter>>,
}

/// One partition to read.
#[derive(Debug, Clone)]
pub struct FetchItem {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The first offset to read.
    pub offset: Offset,
    /// The size limit for this partition.
    pub max_bytes: usize,
    /// The leader epoch known to the consumer. The fetch is fenced if the replica has a newer one.
    pub leader_epoch: Option<LeaderEpoch>,
}

/// The fetch result of one partition.
#[derive(Debug, Clone)]
pub struct FetchedItem {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The topic that currently has this name, or `None` if there is none. Consumers compare it with the
    /// topic that their offset belongs to, to detect a recreated topic.
    pub shape: Option<TopicShape>,
    /// The batches and watermarks, or the partition's error.
    pub result: Result<Fetched, ApiError>,
}

/// The latest read of one partition during a long-polling fetch.
struct Part {
    /// The replica that was read, or `None` if this broker has none.
    replica: Option<Arc<Replica>>,
    result: Result<Fetched, ApiError>,
    /// The offset at which the next read starts. It advances past filtered-out records as long as no record
    /// has matched.
    looked: Offset,
}

impl Part {
    fn bytes(&self) -> usize {
        self.result.as_ref().map_or(0, bytes_of)
    }

    fn records(&self) -> u64 {
        let batches = self.result.iter().flat_map(|fetched| &fetched.batches);
        batches.map(|batch| u64::from(records_in(batch))).sum()
    }

    /// Returns `None` if the read failed. Otherwise returns the offset after the last record, if there are
    /// any records.
    fn next(&self) -> Option<Option<Offset>> {
        let last = self.result.as_ref().ok()?.batches.last();
        Some(last.and_then(|batch| BatchHeader::parse(batch).ok()).map(|last| last.next_offset()))
    }

    /// Returns true if the filter dropped every record that was read.
    fn has_passed_over(&self, item: &FetchItem) -> bool {
        self.looked > item.offset && self.result.as_ref().is_ok_and(|seen| seen.batches.is_empty())
    }

    /// If the filter dropped every record, inserts an empty batch that advances the consumer past them.
    fn pass_over(&mut self, item: &FetchItem) {
        let has_passed_over = self.has_passed_over(item);
        if let Ok(fetched) = &mut self.result
            && has_passed_over
        {
            fetched.batches = vec![passed_over(item.offset.0..self.looked.0, fetched.leader_epoch)].into();
        }
    }

    /// Returns true if the filter dropped every record so far and the log has more to scan.
    fn goes_on(&self, item: &FetchItem) -> bool {
        self.has_passed_over(item) && self.result.as_ref().is_ok_and(|seen| self.looked < seen.high_watermark)
    }

    /// Returns true if a size limit excluded available records, so waiting longer would not add any.
    fn is_cut(&self, item: &FetchItem) -> bool {
        let Ok(fetched) = &self.result else { return false };
        let last = fetched.batches.last().and_then(|batch| BatchHeader::parse(batch).ok());
        last.map_or(item.offset, |last| last.next_offset()) < fetched.high_watermark
    }

    /// Returns true if reading from `replica` again would give the same result.
    fn is_current(&self, replica: &Arc<Replica>, isolation: Isolation) -> bool {
        let is_same = self.replica.as_ref().is_some_and(|asked| Arc::ptr_eq(asked, replica));
        is_same
            && self.result.as_ref().is_ok_and(|seen| {
                seen.high_watermark == replica.readable_end(isolation)
                    && seen.log_start == replica.log_start()
                    && seen.leader_epoch == replica.leader_epoch()
            })
    }
}

fn bytes_of(fetched: &Fetched) -> usize {
    fetched.batches.iter().map(Bytes::len).sum()
}

impl Records {
    /// Reads committed records. Returns one result per item, in request order. An error in any partition ends
    /// the wait, so that the consumer can switch to another broker. With [`Reach::Cluster`], the reads go to
    /// the partition leaders and include every record that was acknowledged before the call.
    ///
    /// # Errors
    /// Only the errors common to all requests. Errors of a single partition are returned in its result.
    ///
    /// # Cancel safety
    /// Cancel safe: this only reads.
    pub fn fetch(
        &self,
        context: &RequestContext,
        request: FetchRequest,
    ) -> BoxFuture<'_, Result<Vec<FetchedItem>, ApiError>> {
        let (deadline, reach) = (context.deadline, context.reach);
        let may = |item: &FetchItem| {
            self.may(context, Operation::Fetch, &item.topic)?;
            self.draw(context, Meter::Fetched, Some(&item.topic), 0)
        };
        let context = context.clone();
        let is_free = self.asks_nothing();
        let vault = (!is_free).then(|| self.vault());
        let refused: Vec<Option<ApiError>> =
            if is_free { Vec::new() } else { request.items.iter().map(|item| may(item).err()).collect() };
        self.serve(self.admit(&context.clone(), Operation::Fetch, &[]), async move {
            let (request, refused) = parted(request, refused);
            let until = deadline.min(Instant::now() + request.wait);
            let mut read = match reach {
                _ if request.items.is_empty() && !refused.is_empty() => Vec::new(),
                Reach::Broker => self.fetch_until(&request, until, Some(&context)).await,
                Reach::Cluster => {
                    if request.filter.is_some() {
                        // Older leaders would ignore the filter and return every record.
                        let lacks = "some brokers do not support fetch filters yet";
                        self.knows_level(level::FILTERED_READS, lacks, deadline).await?;
                    }
                    let topics = request.items.iter().map(|item| item.topic.as_str()).collect();
                    self.catch_up_for(topics, deadline).await;
                    self.fetch_at_leaders(&request, until).await
                }
            };
            if vault.is_some_and(|vault| !Arc::ptr_eq(&vault, &self.vault())) {
                // Permissions may have been revoked during the wait.
                for item in &mut read {
                    if let Err(error) = self.may(&context, Operation::Fetch, &item.topic) {
                        item.result = Err(error);
                    }
                }
            }
            for item in read.iter().filter(|item| !is_free && item.result.is_ok()) {
                let bytes = item.result.as_ref().map_or(0, bytes_of);
                self.drawn(&context, Meter::Fetched, &item.topic, bytes);
            }
            Ok(joined(read, refused))
        })
    }

    /// Fails unless the caller may fetch from the topic. For frontends that start a response before their
    /// first fetch.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn begin_reading(&self, context: &RequestContext, topic: &str) -> Result<(), ApiError> {
        self.admit(context, Operation::BeginReading, &[topic]).map(drop)
    }

    /// Like [`Records::fetch`], but reads only from local replicas that are leaders.
    pub(crate) async fn fetch_led(&self, request: &FetchRequest, until: Instant) -> Vec<FetchedItem> {
        let mut fetched = self.fetch_until(request, until, None).await;
        let image = self.parts().metadata.image();
        for (item, answer) in request.items.iter().zip(&mut fetched) {
            if let Ok(replica) = self.replica_of(&image, item)
                && !replica.is_leader()
            {
                // A follower may be missing records that its leader has acknowledged.
                answer.result = Err(replica.not_leader());
            }
        }
        fetched
    }

    /// Long-polls the local replicas. `caller` is the context of the client's request, if this broker has it.
    async fn fetch_until(
        &self,
        request: &FetchRequest,
        until: Instant,
        asking: Option<&RequestContext>,
    ) -> Vec<FetchedItem> {
        let started = Instant::now();
        let mut parts = Vec::with_capacity(request.items.len());
        let (image, bytes) = loop {
            let image = self.parts().metadata.image();
            let bytes = self.read_changed(&image, request, &mut parts).await;
            let failed = parts.iter().any(|part| part.result.is_err());
            let is_cut = request.items.iter().zip(&parts).any(|(item, part)| part.is_cut(item));
            let is_full = bytes >= request.max_bytes
                || request.items.iter().zip(&parts).all(|(item, part)| part.bytes() >= item.max_bytes);
            let enough = bytes > 0 && (bytes >= request.min_bytes || is_cut || is_full);
            if enough || failed || Instant::now() >= until || self.is_stopping() {
                break (image, bytes);
            }
            if request.items.iter().zip(&parts).any(|(item, part)| part.goes_on(item)) {
                // Let the other tasks on this thread run.
                tokio::task::yield_now().await;
            } else {
                self.wait_for_more(&parts, request.isolation, until).await;
            }
        };
        request.items.iter().zip(&mut parts).for_each(|(item, part)| part.pass_over(item));
        for (item, part) in request.items.iter().zip(&parts).filter(|(_, part)| part.bytes() > 0) {
            self.metrics().topics.fetched(&item.topic, u64::try_from(part.bytes()).unwrap_or(u64::MAX));
        }
        for (reader, (item, part)) in
            asking.iter().flat_map(|one| request.items.iter().zip(&parts).map(move |at| (one, at)))
        {
            if let (Some(replica), Some(next)) = (&part.replica, part.next()) {
                let answered = Answered {
                    from: item.offset,
                    next: next.filter(|next| *next > item.offset),
                    asked: started,
                };
                replica.readers.note(&reader.client_id, reader.host, answered);
            }
        }
        let answer = |(item, part): (&FetchItem, Part)| {
            let (topic, partition) = (item.topic.clone(), item.partition);
            FetchedItem { shape: image.by_name(&topic), topic, partition, result: part.result }
        };
        let records = parts.iter().map(Part::records).sum();
        let fetched = request.items.iter().zip(parts).map(answer).collect();
        self.metrics().fetched_bytes.inc_by(u64::try_from(bytes).unwrap_or(u64::MAX));
        self.metrics().messages_fetched.inc_by(records);
        self.metrics().fetch_seconds.observe(started.elapsed().as_secs_f64());
        fetched
    }

    /// Re-reads the partitions that have changed since their last read. Returns the total size of the
    /// response in bytes.
    async fn read_changed(
        &self,
        image: &MetadataImage,
        request: &FetchRequest,
        parts: &mut Vec<Part>,
    ) -> usize {
        let mut bytes: usize = parts.iter().map(Part::bytes).sum();
        for (at, item) in request.items.iter().enumerate() {
            let replica = self.replica_of(image, item);
            let known = parts.get(at);
            if let (Some(known), Ok(replica)) = (known, &replica)
                && known.is_current(replica, request.isolation)
                && !known.goes_on(item)
            {
                continue;
            }
            bytes -= known.map_or(0, Part::bytes);
            let from = known.map_or(item.offset, |known| known.looked);
            let part = read((item, from), replica, bytes, request).await;
            bytes += part.bytes();
            match parts.get_mut(at) {
                Some(known) => *known = part,
                None => parts.push(part),
            }
        }
        bytes
    }

    fn replica_of(&self, image: &MetadataImage, item: &FetchItem) -> Result<Arc<Replica>, ApiError> {
        let topic = self.topic(image, &item.topic)?;
        not_while_restoring(topic)?;
        self.readable_replica(image, topic, item.partition)
    }

    /// Waits until a partition has new readable records, the deadline passes or the broker stops.
    async fn wait_for_more(&self, parts: &[Part], isolation: Isolation, until: Instant) {
        let waits = parts.iter().filter_map(|part| {
            let (replica, seen) = (part.replica.as_ref()?, part.result.as_ref().ok()?);
            Some(replica.readable_past_as(seen.high_watermark, isolation))
        });
        let mut waits: FuturesUnordered<_> = waits.collect();
        tokio::select! {
            Some(()) = waits.next() => {}
            () = self.stopping() => {}
            () = tokio::time::sleep_until(until) => {}
        }
    }
}

/// Reads one partition starting at `from`. Other partitions already use `used_bytes` of the response.
async fn read(
    (item, from): (&FetchItem, Offset),
    replica: Result<Arc<Replica>, ApiError>,
    taken: usize,
    request: &FetchRequest,
) -> Part {
    let replica = match replica {
        Ok(replica) => replica,
        Err(error) => return Part { replica: None, result: Err(error), looked: from },
    };
    let left = request.max_bytes.saturating_sub(taken);
    // The first batch of a response is returned whatever its size. If the response is already full, no
    // records are read.
    let wanted = if left == 0 && taken > 0 { 0 } else { item.max_bytes.min(left).max(1) };
    let mut result = replica.fetch_as(from, wanted, request.isolation).await;
    let mut looked = from;
    if let Ok(fetched) = &mut result {
        if let Some(filter) = &request.filter {
            let mut batches = std::mem::take(&mut fetched.batches).into();
            match thin_out(&mut batches, (filter, from), fetched.leader_epoch) {
                Ok(further) => looked = further.unwrap_or(from),
                Err(error) => return Part { replica: Some(replica), result: Err(error.into()), looked },
            }
            fetched.batches = batches.into();
        }
        if taken > 0 && bytes_of(fetched) > left {
            // The first batch alone exceeds the remaining space. A later response returns it.
            fetched.batches = ReadBatches::default();
        }
        let name = || format!("{}/{}", item.topic, item.partition);
        if let Err(fenced) = fence(name, item.leader_epoch, fetched.leader_epoch) {
            result = Err(fenced);
        }
    }
    Part { replica: Some(replica), result, looked }
}

/// Rejects a request whose leader epoch differs from the local replica's.
pub(crate) fn fence(
    name: impl FnOnce() -> String,
    known: Option<LeaderEpoch>,
    here: LeaderEpoch,
) -> Result<(), ApiError> {
    let Some(known) = known else { return Ok(()) };
    if known < here {
        return Err(ApiError::new(
            ErrorCode::FencedLeaderEpoch,
            format!("{} is at leader epoch {here}, which is newer than the requested epoch {known}", name()),
        ));
    }
    if known > here {
        return Err(ApiError::new(
            ErrorCode::UnknownLeaderEpoch,
            format!(
                "{} is at leader epoch {here} on this broker, which is older than the requested epoch \
                 {known}",
                name()
            ),
        )
        .retry_after_ms(50));
    }
    Ok(())
}

/// Removes the denied items from the request and returns them as errors, each with its index in the request.
fn parted(
    mut request: FetchRequest,
    refused: Vec<Option<ApiError>>,
) -> (FetchRequest, Vec<(usize, FetchedItem)>) {
    if refused.iter().all(Option::is_none) {
        return (request, Vec::new());
    }
    let (mut items, mut out) = (Vec::new(), Vec::new());
    for (at, (item, refused)) in request.items.into_iter().zip(refused).enumerate() {
        match refused {
            None => items.push(item),
            Some(error) => {
                let (topic, partition) = (item.topic, item.partition);
                out.push((at, FetchedItem { topic, partition, shape: None, result: Err(error) }));
            }
        }
    }
    request.items = items;
    (request, out)
}

/// Inserts the denied items at their original indexes.
fn joined(mut read: Vec<FetchedItem>, refused: Vec<(usize, FetchedItem)>) -> Vec<FetchedItem> {
    refused.into_iter().for_each(|(at, item)| read.insert(at.min(read.len()), item));
    read
}
