//! Fetch: several partitions in one answer, waiting for bytes up to a deadline.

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

/// One fetch over any number of partitions.
#[derive(Debug, Clone)]
pub struct FetchRequest {
    /// What is read.
    pub items: Vec<FetchItem>,
    /// Answer as soon as this many bytes are there, or more than the answer may take.
    pub min_bytes: usize,
    /// Bound of the whole answer; the first batch comes even if it is larger.
    pub max_bytes: usize,
    /// How long to wait for `min_bytes`; the request's deadline is a bound, too.
    pub wait: Duration,
    /// What it gets of transactions.
    pub isolation: Isolation,
    /// Only records that pass are in the answer. What does not pass is no reason to answer before the wait is over.
    pub filter: Option<Arc<Filter>>,
}

/// One partition to read.
#[derive(Debug, Clone)]
pub struct FetchItem {
    /// Name of the topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// First offset wanted.
    pub offset: Offset,
    /// Bound of this partition's part.
    pub max_bytes: usize,
    /// The leader epoch that the reader knows; a newer one here fences it.
    pub leader_epoch: Option<LeaderEpoch>,
}

/// What was read from one partition.
#[derive(Debug, Clone)]
pub struct FetchedItem {
    /// Name of the topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The topic that has the name; `None` = there is none. Readers compare it with the one that their offset belongs to.
    pub shape: Option<TopicShape>,
    /// Batches and watermarks, or why there are none.
    pub result: Result<Fetched, ApiError>,
}

/// One partition of a request, as it was read last.
struct Part {
    /// Who was asked; `None` if there is no replica here.
    replica: Option<Arc<Replica>>,
    result: Result<Fetched, ApiError>,
    /// The next look begins here: behind what the filter left out, as long as nothing passed.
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

    /// The offset behind its last record, if it has any; `None` = it was not read.
    fn next(&self) -> Option<Option<Offset>> {
        let last = self.result.as_ref().ok()?.batches.last();
        Some(last.and_then(|batch| BatchHeader::parse(batch).ok()).map(|last| last.next_offset()))
    }

    /// True if the filter has left out all that was read.
    fn has_passed_over(&self, item: &FetchItem) -> bool {
        self.looked > item.offset && self.result.as_ref().is_ok_and(|seen| seen.batches.is_empty())
    }

    /// Lets the reader go on behind that.
    fn pass_over(&mut self, item: &FetchItem) {
        let has_passed_over = self.has_passed_over(item);
        if let Ok(fetched) = &mut self.result
            && has_passed_over
        {
            fetched.batches = vec![passed_over(item.offset.0..self.looked.0, fetched.leader_epoch)].into();
        }
    }

    /// True if so, and there is more.
    fn goes_on(&self, item: &FetchItem) -> bool {
        self.has_passed_over(item) && self.result.as_ref().is_ok_and(|seen| self.looked < seen.high_watermark)
    }

    /// True if a bound left out records that are there: waiting would bring no more of them.
    fn is_cut(&self, item: &FetchItem) -> bool {
        let Ok(fetched) = &self.result else { return false };
        let last = fetched.batches.last().and_then(|batch| BatchHeader::parse(batch).ok());
        last.map_or(item.offset, |last| last.next_offset()) < fetched.high_watermark
    }

    /// True if this replica would answer the same once more.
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
    /// Reads committed records; one answer for each item, in their order. An error of one partition ends the wait, so
    /// that the reader can turn to another broker. With [`Reach::Cluster`] it is the partitions' leaders who answer: whatever was
    /// acknowledged before the call is there.
    ///
    /// # Errors
    /// Those of every request; what is wrong with one partition stands in its answer.
    ///
    /// # Cancel safety
    /// Reading changes nothing.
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
                        // Their leaders would answer with everything.
                        let lacks = "some brokers do not support fetch filters yet";
                        self.knows_level(level::FILTERED_READS, lacks, deadline).await?;
                    }
                    let topics = request.items.iter().map(|item| item.topic.as_str()).collect();
                    self.catch_up_for(topics, deadline).await;
                    self.fetch_at_leaders(&request, until).await
                }
            };
            if vault.is_some_and(|vault| !Arc::ptr_eq(&vault, &self.vault())) {
                // Rights may have gone while this waited.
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

    /// Fails if the caller may not fetch from the topic: for whoever answers before there is something to fetch.
    ///
    /// # Errors
    /// Those of every request.
    pub fn begin_reading(&self, context: &RequestContext, topic: &str) -> Result<(), ApiError> {
        self.admit(context, Operation::BeginReading, &[topic]).map(drop)
    }

    /// As [`Records::fetch`], from replicas here that lead.
    pub(crate) async fn fetch_led(&self, request: &FetchRequest, until: Instant) -> Vec<FetchedItem> {
        let mut fetched = self.fetch_until(request, until, None).await;
        let image = self.parts().metadata.image();
        for (item, answer) in request.items.iter().zip(&mut fetched) {
            if let Ok(replica) = self.replica_of(&image, item)
                && !replica.is_leader()
            {
                // It may lack what its leader has acknowledged.
                answer.result = Err(replica.not_leader());
            }
        }
        fetched
    }

    /// `asking`: whose request it is, if this broker knows.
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
                // Others on this thread have their turn, too.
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

    /// Reads the partitions of which there is something new. Returns the bytes of the whole answer.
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

    /// Waits until one of the partitions has more than was just seen, or until the time is over.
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

/// Reads one partition from an offset on, with `taken` of the answer's bytes gone to others.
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
    // The first batch of an answer comes whatever its size. For a full one nothing is read that would have to wait.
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
            // Its first batch alone is larger than what is left; it comes first in a later answer.
            fetched.batches = ReadBatches::default();
        }
        let name = || format!("{}/{}", item.topic, item.partition);
        if let Err(fenced) = fence(name, item.leader_epoch, fetched.leader_epoch) {
            result = Err(fenced);
        }
    }
    Part { replica: Some(replica), result, looked }
}

/// Refuses whoever knows another epoch of a partition than the one that it has here.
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

/// Takes out the items that may not be read, each with its place.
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

/// Puts refused items back in their places.
fn joined(mut read: Vec<FetchedItem>, refused: Vec<(usize, FetchedItem)>) -> Vec<FetchedItem> {
    refused.into_iter().for_each(|(at, item)| read.insert(at.min(read.len()), item));
    read
}
