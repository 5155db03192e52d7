//! Streaming produce: requests are submitted in the order in which they were sent, and responses are sent as
//! requests complete.
//!
//! Each request is submitted to its replicas' queues, which fixes its order, before the next one is read from
//! the stream. In-flight requests and bytes are limited. At the limit the stream is no longer read, and
//! HTTP/2 flow control applies backpressure to the client.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{FutureExt as _, Stream, StreamExt as _};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Status;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::convert;
use api::{Api, InFlightRequestPermit, RequestContext};

/// Maximum number of in-flight requests per stream.
const MAX_IN_FLIGHT_REQUESTS: usize = 64;
/// Maximum in-flight bytes per stream. The limit can be exceeded by one request.
const MAX_IN_FLIGHT_BYTES: usize = 16 << 20;
/// Maximum number of responses that the client has not read yet. At the limit, no more requests are read.
const MAX_BUFFERED_RESPONSES: usize = MAX_IN_FLIGHT_REQUESTS;
/// Timeout of a request that does not set one.
pub(super) const DEFAULT_PRODUCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum timeout that a request may set.
const MAX_PRODUCE_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the timeout of a produce request. Zero selects the default.
pub(super) fn produce_timeout(timeout_ms: u32) -> Duration {
    match timeout_ms {
        0 => DEFAULT_PRODUCE_TIMEOUT,
        ms => Duration::from_millis(u64::from(ms)).min(MAX_PRODUCE_TIMEOUT),
    }
}

/// The response to a request, and the request's size in bytes.
type ProduceResponseWithSize = (pb::ProduceResponse, usize);

/// The client's requests, each with its charge to the memory budget.
type ProduceRequestStream = BoxStream<'static, Result<(pb::ProduceRequest, InFlightRequestPermit), Status>>;

/// The stream of responses sent to the client.
pub(super) type ProduceResponseStream =
    std::pin::Pin<Box<dyn Stream<Item = Result<pb::ProduceResponse, Status>> + Send>>;

/// Returns the future that processes one request stream, and the stream of its responses.
pub(super) fn open(
    api: Api,
    caller: RequestContext,
    requests: ProduceRequestStream,
) -> (impl Future<Output = ()> + Send, ProduceResponseStream) {
    let (sender, receiver) = mpsc::channel(MAX_BUFFERED_RESPONSES);
    (
        process_requests(api, caller, requests, sender),
        Box::pin(tokio_stream::wrappers::ReceiverStream::new(receiver)),
    )
}

async fn process_requests(
    api: Api,
    caller: RequestContext,
    mut requests: ProduceRequestStream,
    responses: mpsc::Sender<Result<pb::ProduceResponse, Status>>,
) {
    let mut in_flight: FuturesUnordered<BoxFuture<'static, ProduceResponseWithSize>> =
        FuturesUnordered::new();
    let mut in_flight_bytes = 0_usize;
    let mut is_open = true;
    while is_open || !in_flight.is_empty() {
        let has_capacity =
            is_open && in_flight.len() < MAX_IN_FLIGHT_REQUESTS && in_flight_bytes < MAX_IN_FLIGHT_BYTES;
        tokio::select! {
            biased;
            // The client disconnected. Requests that were already submitted are still written.
            () = responses.closed() => return,
            // Stop reading requests. The stream ends after the in-flight requests have completed.
            () = api.access.stopping(), if is_open => is_open = false,
            Some((response, freed)) = in_flight.next() => {
                in_flight_bytes = in_flight_bytes.saturating_sub(freed);
                if responses.send(Ok(response)).await.is_err() {
                    return;
                }
            }
            request = requests.next(), if has_capacity => match request {
                Some(Ok((request, permit))) => {
                    let size = request.encoded_len();
                    in_flight_bytes = in_flight_bytes.saturating_add(size);
                    in_flight.push(submit(&api, &caller, request, (size, permit)));
                }
                Some(Err(status)) => {
                    // The request stream failed. Still try to send the responses to in-flight requests.
                    is_open = false;
                    if responses.send(Err(status)).await.is_err() {
                        return;
                    }
                }
                None => is_open = false,
            },
        }
    }
}

/// Submits a request to its replicas' queues before returning. The returned future only waits for the result.
fn submit(
    api: &Api,
    caller: &RequestContext,
    request: pb::ProduceRequest,
    (size, permit): (usize, InFlightRequestPermit),
) -> BoxFuture<'static, ProduceResponseWithSize> {
    let correlation_id = request.correlation_id;
    let context = caller.with_deadline(Instant::now() + produce_timeout(request.timeout_ms));
    let api = api.clone();
    let mut produce = async move {
        let partitions: Vec<_> = request
            .partitions
            .iter()
            .map(|item| (item.topic.clone(), item.partition.unwrap_or_default()))
            .collect();
        let produced = match convert::produce::request(request) {
            Ok(request) => {
                let context =
                    RequestContext { routing_scope: convert::produce::routing_scope(&request), ..context };
                api.produce.produce(&context, request).await
            }
            Err(error) => Err(error),
        };
        let results = match produced {
            Ok(outcomes) => outcomes.into_iter().map(convert::produce::outcome).collect(),
            // On an open stream, only a routing error makes the Rust SDK look for another leader.
            Err(error) if error.retriable() && error.definite() && api.access.withdrawal().is_some() => {
                error_results(partitions, &ApiError { code: ErrorCode::NoLeader, ..error })
            }
            Err(error) => error_results(partitions, &error),
        };
        drop(permit);
        (pb::ProduceResponse { correlation_id, results }, size)
    }
    .boxed();
    // The first poll enqueues the request at its replicas, so requests that are polled in order are enqueued
    // in order.
    match (&mut produce).now_or_never() {
        Some(finished) => std::future::ready(finished).boxed(),
        None => produce,
    }
}

/// Reports a request-level error as a failure of each of the request's partitions, so that the stream can
/// stay open.
fn error_results(partitions: Vec<(String, u32)>, error: &ApiError) -> Vec<pb::ProduceResult> {
    let partitions = if partitions.is_empty() { vec![(String::new(), 0)] } else { partitions };
    let result = |(topic, partition)| pb::ProduceResult {
        topic,
        partition,
        error: Some(error.clone().into()),
        ..Default::default()
    };
    partitions.into_iter().map(result).collect()
}
