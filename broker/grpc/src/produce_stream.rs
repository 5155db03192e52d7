//! Streaming produce: requests are submitted in the order in which they were sent, and responses are sent as
//! requests complete.
//!
//! Each request is submitted to its replicas' queues, which fixes its order, before the next one is read from
//! the stream. In-flight requests and bytes are limited. At the limit the stream is no longer read, and
//! HTTP/2 flow control applies backpressure to the client.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, Stream, StreamExt as _};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Status, Streaming};
use wire::pb;

use super::convert;
use api::{Api, RequestContext};

/// Maximum number of in-flight requests per stream.
const REQUESTS_MAX: usize = 64;
/// Maximum in-flight bytes per stream. The limit can be exceeded by one request.
const BYTES_MAX: usize = 16 << 20;
/// Maximum number of responses that the client has not read yet. At the limit, no more requests are read.
const ANSWERS_MAX: usize = REQUESTS_MAX;
/// Timeout of a request that does not set one.
pub(super) const PRODUCE_WITHIN: Duration = Duration::from_secs(30);
/// Maximum timeout that a request may set.
const PRODUCE_WITHIN_MAX: Duration = Duration::from_secs(120);

/// Returns the timeout of a produce request. Zero selects the default.
pub(super) fn within(timeout_ms: u32) -> Duration {
    match timeout_ms {
        0 => PRODUCE_WITHIN,
        ms => Duration::from_millis(u64::from(ms)).min(PRODUCE_WITHIN_MAX),
    }
}

/// The response to a request, and the request's size in bytes.
type Finished = (pb::ProduceResponse, usize);

/// The stream of responses sent to the client.
pub(super) type Answers = std::pin::Pin<Box<dyn Stream<Item = Result<pb::ProduceResponse, Status>> + Send>>;

/// Returns the future that processes one request stream, and the stream of its responses.
pub(super) fn open(
    api: Api,
    caller: RequestContext,
    requests: Streaming<pb::ProduceRequest>,
) -> (impl Future<Output = ()> + Send, Answers) {
    let (sender, receiver) = mpsc::channel(ANSWERS_MAX);
    (pump(api, caller, requests, sender), Box::pin(tokio_stream::wrappers::ReceiverStream::new(receiver)))
}

async fn pump(
    api: Api,
    caller: RequestContext,
    mut requests: Streaming<pb::ProduceRequest>,
    answers: mpsc::Sender<Result<pb::ProduceResponse, Status>>,
) {
    let mut in_progress: FuturesUnordered<BoxFuture<'static, Finished>> = FuturesUnordered::new();
    let mut bytes = 0_usize;
    let mut open = true;
    while open || !in_progress.is_empty() {
        let room = open && in_progress.len() < REQUESTS_MAX && bytes < BYTES_MAX;
        tokio::select! {
            biased;
            // The client disconnected. Requests that were already submitted are still written.
            () = answers.closed() => return,
            // Stop reading requests. The stream ends after the in-flight requests have completed.
            () = api.stopping(), if open => open = false,
            Some((response, freed)) = in_progress.next() => {
                bytes = bytes.saturating_sub(freed);
                if answers.send(Ok(response)).await.is_err() {
                    return;
                }
            }
            request = requests.next(), if room => match request {
                Some(Ok(request)) => {
                    let size = request.encoded_len();
                    bytes = bytes.saturating_add(size);
                    in_progress.push(hand_over(&api, &caller, request, size));
                }
                Some(Err(status)) => {
                    // The request stream failed. Still try to send the responses to in-flight requests.
                    open = false;
                    if answers.send(Err(status)).await.is_err() {
                        return;
                    }
                }
                None => open = false,
            },
        }
    }
}

/// Submits a request to its replicas' queues before returning. The returned future only waits for the result.
fn hand_over(
    api: &Api,
    caller: &RequestContext,
    request: pb::ProduceRequest,
    size: usize,
) -> BoxFuture<'static, Finished> {
    let correlation_id = request.correlation_id;
    let context = caller.until(Instant::now() + within(request.timeout_ms));
    let api = api.clone();
    let mut produce = async move {
        let names: Vec<_> = request
            .partitions
            .iter()
            .map(|item| (item.topic.clone(), item.partition.unwrap_or_default()))
            .collect();
        let produced = match convert::produce::request(request) {
            Ok(request) => {
                let context = RequestContext { reach: convert::produce::reach(&request), ..context };
                api.produce(&context, request).await
            }
            Err(error) => Err(error),
        };
        let results = match produced {
            Ok(outcomes) => outcomes.into_iter().map(convert::produce::outcome).collect(),
            Err(error) => refused(names, &error),
        };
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
fn refused(names: Vec<(String, u32)>, error: &wire::api_error::ApiError) -> Vec<pb::ProduceResult> {
    let names = if names.is_empty() { vec![(String::new(), 0)] } else { names };
    let result = |(topic, partition)| pb::ProduceResult {
        topic,
        partition,
        error: Some(error.clone().into()),
        ..Default::default()
    };
    names.into_iter().map(result).collect()
}
