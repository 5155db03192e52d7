//! Forwards produce, fetch and offset requests to the partition leaders.
//!
//! During a leader change, a request that definitely had no effect is retried. A request is forwarded at most
//! one hop: a broker that receives it from another broker serves it from its own replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine::group::TopicCatalog as _;
use engine::metadata::image::MetadataImage;
use engine::partition::ProduceBatches;
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, PartitionIndex};

use crate::records::Records;
use crate::records::item::WriteOptions;
use crate::records::produce::CheckedBatches;
use crate::routes::route;
use crate::{
    FetchItem, FetchRequest, Fetched, FetchedItem, ListOffsetsRequest, OffsetItem, OffsetQuery,
    ProduceOutcome, Receipt,
};

/// How long to retry while the partition has no reachable leader. A failover takes less than a second.
const LEADER_WITHIN: Duration = Duration::from_secs(5);
/// Backoff between two attempts.
const PAUSE: Duration = Duration::from_millis(50);
/// Time for this broker to catch up with the metadata leader.
const KNOWN_WITHIN: Duration = Duration::from_secs(2);

/// The indexes of a request's items, grouped by partition leader.
type Shares = BTreeMap<BrokerId, Vec<usize>>;

impl Records {
    /// Refreshes the metadata if one of these topics is unknown: another broker may have just created it.
    pub(crate) async fn catch_up_for(&self, topics: BTreeSet<&str>, deadline: Instant) {
        let metadata = &self.parts().metadata;
        let are_known = {
            let image = metadata.image();
            topics.iter().all(|name| image.topic(name).is_some())
        };
        if !are_known {
            // If the metadata leader is unreachable, continue with the local image.
            drop(metadata.refresh(deadline.min(Instant::now() + KNOWN_WITHIN)).await);
        }
    }

    /// Writes each partition's batches sequentially, because concurrent requests to another broker could be
    /// reordered. Different partitions are written concurrently.
    pub(crate) async fn hand_over_in_rows(
        &self,
        image: &MetadataImage,
        prepared: Vec<Result<CheckedBatches, ProduceOutcome>>,
        options: WriteOptions,
    ) -> Vec<ProduceOutcome> {
        let mut rows: BTreeMap<(String, PartitionIndex), Vec<(usize, CheckedBatches)>> = BTreeMap::new();
        let mut outcomes = Vec::with_capacity(prepared.len());
        for (at, part) in prepared.into_iter().enumerate() {
            match part {
                Ok(ready) => {
                    rows.entry((ready.topic.clone(), ready.partition)).or_default().push((at, ready))
                }
                Err(refused) => outcomes.push((at, refused)),
            }
        }
        let written = rows.into_values().map(|row| async move {
            let mut outcomes = Vec::with_capacity(row.len());
            for (at, ready) in row {
                outcomes.push((at, self.hand_over(image, ready, options).await));
            }
            outcomes
        });
        outcomes.extend(join_all(written).await.into_iter().flatten());
        outcomes.sort_by_key(|(at, _)| *at);
        outcomes.into_iter().map(|(_, outcome)| outcome).collect()
    }

    /// Appends validated batches to a partition through its leader, retrying during a leader change.
    pub(crate) async fn produce_at_leader(
        &self,
        topic: &str,
        partition: PartitionIndex,
        produce: &ProduceBatches,
    ) -> Result<Receipt, ApiError> {
        let patience = produce.deadline.min(Instant::now() + LEADER_WITHIN);
        // The partition deduplicates batches that have a producer id, so retrying them resolves an unknown
        // outcome.
        let is_recognised = produce.batches.iter().all(|(header, _)| header.producer().is_some());
        let mut unknown = None;
        loop {
            let tried = self.try_produce(topic, partition, produce).await;
            let is_unknown = tried.as_ref().is_err_and(|error| error.code == ErrorCode::OutcomeUnknown);
            let again = tried.as_ref().is_err_and(is_moving) || is_recognised && is_unknown;
            if !again || Instant::now() + PAUSE >= patience {
                return tried.map_err(|error| unknown.unwrap_or(error));
            }
            if is_unknown {
                // Keep this error: a later rejection does not prove that this attempt had no effect.
                unknown = tried.err();
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn try_produce(
        &self,
        topic: &str,
        partition: PartitionIndex,
        produce: &ProduceBatches,
    ) -> Result<Receipt, ApiError> {
        let image = self.parts().metadata.image();
        let leader = self.leader_at(&image, topic, partition)?;
        if leader == self.me {
            self.produce_here(&image, topic, partition, produce.clone()).await
        } else {
            self.ask_produce(leader, topic, partition, produce).await
        }
    }

    fn leader_at(
        &self,
        image: &MetadataImage,
        topic: &str,
        partition: PartitionIndex,
    ) -> Result<BrokerId, ApiError> {
        let topic = self.topic(image, topic)?;
        let partition = route::partition(topic, partition)?;
        self.leader_of(partition).ok_or_else(|| route::elsewhere(image, topic, partition))
    }

    /// Groups partition indexes by leader. Partitions without a leader are returned separately, each with its
    /// error.
    fn shares<'a>(
        &self,
        image: &MetadataImage,
        of: impl Iterator<Item = (&'a str, PartitionIndex)>,
    ) -> (Shares, Vec<(usize, ApiError)>) {
        let (mut shares, mut lost) = (Shares::new(), Vec::new());
        for (at, (topic, partition)) in of.enumerate() {
            match self.leader_at(image, topic, partition) {
                Ok(leader) => shares.entry(leader).or_default().push(at),
                Err(error) => lost.push((at, error)),
            }
        }
        (shares, lost)
    }

    /// Fetches partitions from their leaders. A single leader long-polls directly. With several leaders, all
    /// are first read without waiting; if none has records, all are long-polled and the first response is
    /// used.
    pub(crate) async fn fetch_at_leaders(&self, request: &FetchRequest, until: Instant) -> Vec<FetchedItem> {
        let image = self.parts().metadata.image();
        let of = request.items.iter().map(|item| (item.topic.as_str(), item.partition));
        let (shares, lost) = self.shares(&image, of);
        let max_bytes = request.max_bytes / shares.len().max(1);
        let parts: Vec<(BrokerId, Vec<usize>, FetchRequest)> = shares
            .into_iter()
            .map(|(leader, places)| {
                let items = places.iter().filter_map(|at| request.items.get(*at).cloned()).collect();
                (leader, places, FetchRequest { items, max_bytes, ..request.clone() })
            })
            .collect();
        let blank = |item: &FetchItem| FetchedItem {
            topic: item.topic.clone(),
            partition: item.partition,
            shape: image.by_name(&item.topic),
            result: Err(ApiError::new(ErrorCode::Unavailable, "the partition leader did not respond")),
        };
        let mut answers: Vec<FetchedItem> = request.items.iter().map(blank).collect();
        let is_alone = parts.len() == 1 && lost.is_empty();
        lost.into_iter().for_each(|(at, error)| answers[at].result = Err(error));
        let ask = |(leader, places, request): &(BrokerId, Vec<usize>, FetchRequest), until| {
            let (leader, places, request) = (*leader, places.clone(), request.clone());
            async move { (places, self.fetch_from(leader, &request, until).await) }
        };
        let first = if is_alone { until } else { Instant::now() };
        for (places, found) in join_all(parts.iter().map(|part| ask(part, first))).await {
            places.into_iter().zip(found).for_each(|(at, result)| answers[at].result = result);
        }
        let has_nothing =
            |item: &FetchedItem| item.result.as_ref().is_ok_and(|found| found.batches.is_empty());
        if !is_alone && Instant::now() < until && answers.iter().all(has_nothing) {
            let mut waiting: FuturesUnordered<_> = parts.iter().map(|part| ask(part, until)).collect();
            if let Some((places, found)) = waiting.next().await {
                places.into_iter().zip(found).for_each(|(at, result)| answers[at].result = result);
            }
        }
        answers
    }

    /// Fetches partitions from one broker. Returns one result per item, in request order.
    async fn fetch_from(
        &self,
        leader: BrokerId,
        request: &FetchRequest,
        until: Instant,
    ) -> Vec<Result<Fetched, ApiError>> {
        if leader == self.me {
            return self.fetch_led(request, until).await.into_iter().map(|item| item.result).collect();
        }
        match self.ask_fetch(leader, request, until).await {
            Ok(found) => found,
            Err(error) => vec![Err(error); request.items.len()],
        }
    }

    /// Looks up offsets at the partition leaders, retrying during a leader change.
    pub(crate) async fn list_offsets_at_leaders(
        &self,
        request: &ListOffsetsRequest,
        deadline: Instant,
    ) -> Vec<OffsetItem> {
        let patience = deadline.min(Instant::now() + LEADER_WITHIN);
        loop {
            let answers = self.try_list_offsets(request, deadline).await;
            let again = answers.iter().any(|item| item.result.as_ref().is_err_and(is_moving));
            if !again || Instant::now() + PAUSE >= patience {
                return answers;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn try_list_offsets(&self, request: &ListOffsetsRequest, deadline: Instant) -> Vec<OffsetItem> {
        let image = self.parts().metadata.image();
        let of = request.queries.iter().map(|query| (query.topic.as_str(), query.partition));
        let (shares, lost) = self.shares(&image, of);
        let asked = shares.into_iter().map(|(leader, places)| async move {
            let queries = places.iter().filter_map(|at| request.queries.get(*at).cloned()).collect();
            let part = ListOffsetsRequest { queries, linearizable: request.linearizable };
            let found = if leader == self.me {
                let found = self.list_offsets_here(&part, deadline).await;
                found.into_iter().map(|item| item.result).collect()
            } else {
                let asked = self.ask_offsets(leader, &part, deadline).await;
                asked.unwrap_or_else(|error| vec![Err(error); places.len()])
            };
            (places, found)
        });
        let blank = |query: &OffsetQuery| OffsetItem {
            topic: query.topic.clone(),
            partition: query.partition,
            topic_id: image.topic(&query.topic).map(|topic| topic.id),
            result: Err(ApiError::new(ErrorCode::Unavailable, "the partition leader did not respond")),
        };
        let mut answers: Vec<OffsetItem> = request.queries.iter().map(blank).collect();
        lost.into_iter().for_each(|(at, error)| answers[at].result = Err(error));
        for (places, found) in join_all(asked).await {
            places.into_iter().zip(found).for_each(|(at, result)| answers[at].result = result);
        }
        answers
    }
}

/// Returns true if the error indicates a leader change, so that a retry may succeed on the new leader.
fn is_moving(error: &ApiError) -> bool {
    use ErrorCode::{NoLeader, NotLeader, NotReady, NotReplica, ShuttingDown, Unavailable};
    matches!(error.code, NoLeader | NotLeader | NotReady | NotReplica | ShuttingDown | Unavailable)
}
