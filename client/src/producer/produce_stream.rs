//! A produce stream to one broker. It only transports requests and responses, and the sender interprets them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::partition_pipeline::BatchAttemptId;
use crate::config::DEDUP_WINDOW_BATCHES;
use crate::connection_pool::{CheckedOutConnection, ConnectionPool, failure_from_status};

/// Maximum number of in-flight requests on a stream. It equals the limit on in-flight batches per partition,
/// because a request carries at most one batch per partition. Batches that become ready while the window is
/// full are combined into fewer, larger requests.
pub(crate) const MAX_IN_FLIGHT_REQUESTS: usize = DEDUP_WINDOW_BATCHES as usize;

/// How long a stream stays open while idle. An open stream counts as an in-flight call and causes keepalive
/// pings, so it is closed before the first ping.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// An event from a produce stream, tagged with the broker and the stream ID.
#[derive(Debug)]
pub(crate) struct ProduceStreamEvent {
    pub(crate) broker: u32,
    pub(crate) stream_id: u64,
    pub(crate) kind: ProduceStreamEventKind,
}

#[derive(Debug)]
pub(crate) enum ProduceStreamEventKind {
    /// A produce response. Boxed because events are moved often.
    Response(Box<pb::ProduceResponse>),
    /// The stream ended. `opened` is false if it was never established, so nothing was sent on it.
    Closed { error: ApiError, opened: bool },
}

/// Identifies one batch in a produce request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RequestBatchRef {
    pub(crate) pipeline_id: usize,
    pub(crate) attempt: BatchAttemptId,
}

/// The sender's handle to a produce stream.
#[derive(Debug)]
pub(crate) struct ProduceStream {
    pub(crate) id: u64,
    pub(crate) address: String,
    requests: mpsc::Sender<pb::ProduceRequest>,
    /// Requests that have not been written to the stream yet. Bounded, because pipelines add nothing while it
    /// is not empty.
    outbox: VecDeque<(pb::ProduceRequest, Vec<RequestBatchRef>)>,
    in_flight: BTreeMap<u64, Vec<RequestBatchRef>>,
    /// When the stream last sent a request or received a response.
    last_used: Instant,
    /// When the stream opened, or its oldest request got a response. A stuck request therefore still times out.
    pub(crate) last_progress: Instant,
    /// The IDs of the pipelines that are waiting for capacity on this stream.
    pub(crate) waiting: BTreeSet<usize>,
    task: AbortHandle,
}

impl ProduceStream {
    pub(crate) fn new(
        id: u64,
        address: String,
        requests: mpsc::Sender<pb::ProduceRequest>,
        task: AbortHandle,
    ) -> Self {
        Self {
            id,
            address,
            requests,
            outbox: VecDeque::new(),
            in_flight: BTreeMap::new(),
            last_used: Instant::now(),
            last_progress: Instant::now(),
            waiting: BTreeSet::new(),
            task,
        }
    }

    /// Returns true if pipelines may add more batches.
    pub(crate) fn has_capacity(&self) -> bool {
        self.outbox.is_empty() && self.in_flight.len() < MAX_IN_FLIGHT_REQUESTS
    }

    pub(crate) fn push(&mut self, request: pb::ProduceRequest, items: Vec<RequestBatchRef>) {
        self.last_used = Instant::now();
        self.outbox.push_back((request, items));
        self.flush_outbox();
    }

    /// Returns when the idle stream may be closed, or `None` while requests are outstanding.
    pub(crate) fn idle_deadline(&self) -> Option<Instant> {
        let is_idle = self.outbox.is_empty() && self.in_flight.is_empty();
        is_idle.then(|| self.last_used + STREAM_IDLE_TIMEOUT)
    }

    /// Returns the batches of the request that a response belongs to, and sends the next queued request.
    pub(crate) fn on_response(&mut self, correlation_id: u64) -> Option<Vec<RequestBatchRef>> {
        let items = self.in_flight.remove(&correlation_id);
        self.last_used = Instant::now();
        if self.in_flight.first_key_value().is_none_or(|(oldest, _)| *oldest > correlation_id) {
            self.last_progress = self.last_used;
        }
        self.flush_outbox();
        items
    }

    /// Closes the stream. Returns the batches that may have been sent, and those that definitely were not.
    pub(crate) fn close(self) -> (Vec<RequestBatchRef>, Vec<RequestBatchRef>) {
        self.task.abort();
        let sent = self.in_flight.into_values().flatten().collect();
        let unsent = self.outbox.into_iter().flat_map(|(_, items)| items).collect();
        (sent, unsent)
    }

    fn flush_outbox(&mut self) {
        while self.in_flight.len() < MAX_IN_FLIGHT_REQUESTS
            && let Some((request, items)) = self.outbox.pop_front()
        {
            let correlation_id = request.correlation_id;
            match self.requests.try_send(request) {
                Ok(()) => {
                    self.in_flight.insert(correlation_id, items);
                }
                // The channel cannot be full, because its capacity equals the in-flight limit. If it is
                // closed, the end of the stream is about to be reported.
                Err(
                    mpsc::error::TrySendError::Full(request) | mpsc::error::TrySendError::Closed(request),
                ) => {
                    self.outbox.push_front((request, items));
                    return;
                }
            }
        }
    }
}

/// Runs a produce stream until it ends, sending its events to `events`.
pub(crate) async fn run(
    connections: Arc<ConnectionPool>,
    address: String,
    requests: mpsc::Receiver<pb::ProduceRequest>,
    events: mpsc::Sender<ProduceStreamEvent>,
    broker: u32,
    stream_id: u64,
) {
    let emit = |kind| events.send(ProduceStreamEvent { broker, stream_id, kind });
    let closed = match connections.get(&address).await {
        Err(failure) => ProduceStreamEventKind::Closed { error: failure.error, opened: false },
        Ok(connection) => {
            let emit_response = |response| emit(ProduceStreamEventKind::Response(Box::new(response)));
            let error = exchange(&connection, &address, requests, emit_response).await;
            // Whatever ended the stream, the next stream should use a new connection.
            connections.evict(&connection);
            ProduceStreamEventKind::Closed { error, opened: true }
        }
    };
    // Sending fails if the producer has been dropped, which is harmless.
    let _ignored = emit(closed).await;
}

async fn exchange<E, Fut: Future<Output = Result<(), E>>>(
    connection: &CheckedOutConnection,
    address: &str,
    requests: mpsc::Receiver<pb::ProduceRequest>,
    emit_response: impl Fn(pb::ProduceResponse) -> Fut,
) -> ApiError {
    let mut client = connection.broker();
    let mut responses = match client.produce_stream(ReceiverStream::new(requests)).await {
        Ok(response) => response.into_inner(),
        Err(status) => return failure_from_status(&status, address).error,
    };
    loop {
        match responses.message().await {
            Ok(Some(response)) => {
                if emit_response(response).await.is_err() {
                    return ApiError::new(ErrorCode::ClientClosed, "the producer is closed");
                }
            }
            Ok(None) => {
                let message = format!("broker {address} closed the produce stream");
                return ApiError::new(ErrorCode::ConnectionLost, message);
            }
            Err(status) => return failure_from_status(&status, address).error,
        }
    }
}
