//! The fetcher, which combines the fetches of a mirror's partitions into requests to the source's brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{BoxFuture, Fuse, FusedFuture as _};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use wire::api_error::ApiError;

use crate::context::{MirrorContext, call_source_within, not_ready};
use crate::fetch_queue::{FetchKind, QueuedFetch};
use crate::fetch_size::FetchSize;
use crate::schemas;
use crate::source::{FetchPosition, SourceFetch, SourceMetadata};

/// Concurrent requests per source broker and [`FetchKind`]. With several, a partition whose append has just
/// finished does not wait for a long poll of idle partitions.
const MAX_IN_FLIGHT: usize = 3;
const MAX_PARTITIONS_PER_REQUEST: usize = 2_000;
const LONG_POLL: Duration = Duration::from_millis(250);
/// Age at which the source's metadata is refreshed although no request has failed.
const METADATA_MAX_AGE: Duration = Duration::from_secs(5);
const METADATA_RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// The address of a source broker, and the kind of the fetches that are sent to it.
type Route = (String, FetchKind);

#[derive(Default)]
struct RouteState {
    waiting: Vec<QueuedFetch>,
    in_flight: usize,
    size: FetchSize,
}

/// Serves the fetches in `queue` until the future is dropped.
pub(crate) async fn run(context: &MirrorContext, mut queue: mpsc::Receiver<QueuedFetch>) {
    let mut routes: BTreeMap<Route, RouteState> = BTreeMap::new();
    let mut requests: FuturesUnordered<BoxFuture<'_, (Route, RequestOutcome, Duration)>> =
        FuturesUnordered::new();
    let mut refresh: Fuse<BoxFuture<'_, Result<SourceMetadata, ApiError>>> = Fuse::terminated();
    let (mut metadata, mut refreshed_at, mut is_stale) = (SourceMetadata::default(), Instant::now(), true);
    // The fetches whose leader is unknown. They are retried once after the next metadata refresh.
    let mut unrouted: Vec<QueuedFetch> = Vec::new();
    loop {
        let mut received: Vec<QueuedFetch> = Vec::new();
        tokio::select! {
            biased;
            refreshed = &mut refresh, if !refresh.is_terminated() => {
                (refreshed_at, is_stale) = (Instant::now(), false);
                let error = refreshed.map(|refreshed| metadata = refreshed).err();
                for fetch in std::mem::take(&mut unrouted) {
                    if leader(&metadata, &fetch.position).is_some() {
                        received.push(fetch);
                    } else {
                        let missing = not_ready(format!("the source cluster reports no leader for {}", fetch.position.partition));
                        let _ = fetch.response.send(Err(error.clone().unwrap_or(missing)));
                    }
                }
            }
            Some((route, outcome, duration)) = requests.next() => {
                let state = routes.entry(route).or_default();
                state.in_flight -= 1;
                state.size.record(outcome == RequestOutcome::Failed, duration);
                is_stale |= outcome != RequestOutcome::Succeeded;
            }
            count = queue.recv_many(&mut received, MAX_PARTITIONS_PER_REQUEST) => if count == 0 { return },
        }
        for fetch in received {
            match leader(&metadata, &fetch.position) {
                Some(address) => routes.entry((address, fetch.kind)).or_default().waiting.push(fetch),
                None => unrouted.push(fetch),
            }
        }
        for (route, state) in &mut routes {
            while state.in_flight < MAX_IN_FLIGHT && !state.waiting.is_empty() {
                let count = state.waiting.len().min(MAX_PARTITIONS_PER_REQUEST);
                let fetches = state.waiting.drain(..count).collect();
                requests.push(send_request(context, route.clone(), fetches, state.size).boxed());
                state.in_flight += 1;
            }
        }
        if refresh.is_terminated()
            && (is_stale || !unrouted.is_empty() || refreshed_at.elapsed() >= METADATA_MAX_AGE)
        {
            let not_before =
                if metadata.topics.is_empty() { refreshed_at } else { refreshed_at + METADATA_RETRY_BACKOFF };
            refresh = sleep_until(not_before).then(|()| context.source_metadata()).boxed().fuse();
        }
    }
}

fn leader(metadata: &SourceMetadata, position: &FetchPosition) -> Option<String> {
    let topic = metadata.topics.get(&position.partition.topic)?;
    topic.leaders.get(position.partition.partition.0 as usize)?.clone()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestOutcome {
    Succeeded,
    PartitionFailed,
    Failed,
}

/// Returns the time that the source has taken, with the outcome.
async fn send_request(
    context: &MirrorContext,
    (address, kind): Route,
    mut fetches: Vec<QueuedFetch>,
    size: FetchSize,
) -> (Route, RequestOutcome, Duration) {
    // Waiting here keeps the request in flight, which stops further fetches from this broker.
    let (max_bytes, _in_flight) = match kind {
        FetchKind::Records => context.memory.reserve_fetch(size.max_bytes()).await,
        FetchKind::Tail | FetchKind::Bounds => (size.max_bytes(), context.memory.charge(0)),
    };
    let started_at = Instant::now();
    // The first partitions can fill the response, so each must get its turn.
    let first = context.random.range(0..fetches.len() as u64);
    fetches.rotate_left(usize::try_from(first).unwrap_or_default());
    let (max_bytes, partition_max_bytes, max_wait) = match kind {
        FetchKind::Records => (max_bytes, max_bytes, LONG_POLL),
        // Altair exceeds the limit of any partition to return one batch. Kafka does so only for the first.
        FetchKind::Tail => {
            (max_bytes, if context.source.altair.is_some() { 16 << 10 } else { 1 << 20 }, Duration::ZERO)
        }
        FetchKind::Bounds => (1, 1, Duration::ZERO),
    };
    let partitions = fetches.iter().map(|fetch| fetch.position.clone()).collect();
    let request = SourceFetch { partitions, max_bytes, partition_max_bytes, max_wait };
    let mut response =
        call_source_within(size.timeout(), context.source.reader.fetch(&address, request)).await;
    let duration = started_at.elapsed();
    if kind == FetchKind::Records && response.is_ok() {
        // Consumers must be able to decode a record as soon as it is appended.
        response = schemas::catch_up(context).await.and(response);
    }
    let results = match response {
        Ok(results) => results,
        Err(error) => {
            // Only an error of a single partition can stop a topic, so this one is reported as transient.
            let error = if error.retriable() { error } else { not_ready(error.message).reason(error.reason) };
            for fetch in fetches {
                let _ = fetch.response.send(Err(error.clone()));
            }
            return ((address, kind), RequestOutcome::Failed, duration);
        }
    };
    let outcome = if results.iter().all(Result::is_ok) {
        RequestOutcome::Succeeded
    } else {
        RequestOutcome::PartitionFailed
    };
    for (fetch, result) in fetches.into_iter().zip(results) {
        let bytes = result.as_ref().map_or(0, |fetched| fetched.batches.len());
        let permit = (bytes > 0).then(|| context.memory.charge(bytes));
        let _ = fetch.response.send(result.map(|fetched| (fetched, permit)));
    }
    ((address, kind), outcome, duration)
}
