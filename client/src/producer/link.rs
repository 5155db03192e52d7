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

use super::lane::Attempt;
use crate::config::BATCHES_REMEMBERED;
use crate::connection::{Connection, Connections, failure_of};

/// Maximum number of in-flight requests on a stream. It equals the limit on in-flight batches per partition,
/// because a request carries at most one batch per partition. Batches that become ready while the window is
/// full are combined into fewer, larger requests.
pub(crate) const LINK_WINDOW: usize = BATCHES_REMEMBERED as usize;

/// How long a stream stays open while idle. An open stream counts as an in-flight call and causes keepalive
/// pings, so it is closed before the first ping.
const REST_AFTER: Duration = Duration::from_secs(2);

/// An event from a produce stream, tagged with the broker and the stream ID.
#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) broker: u32,
    pub(crate) link: u64,
    pub(crate) what: LinkEvent,
}

#[derive(Debug)]
pub(crate) enum LinkEvent {
    /// A produce response. Boxed because events are moved often.
    Answer(Box<pb::ProduceResponse>),
    /// The stream ended. `opened` is false if it was never established, so nothing was sent on it.
    Down { error: ApiError, opened: bool },
}

/// Identifies one batch in a produce request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Item {
    pub(crate) lane: usize,
    pub(crate) attempt: Attempt,
}

/// The sender's handle to a produce stream.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) number: u64,
    pub(crate) address: String,
    requests: mpsc::Sender<pb::ProduceRequest>,
    /// Requests that have not been written to the stream yet. Bounded, because pipelines add nothing while it
    /// is not empty.
    outbox: VecDeque<(pb::ProduceRequest, Vec<Item>)>,
    in_flight: BTreeMap<u64, Vec<Item>>,
    /// When the stream last sent a request or received a response.
    last_used: Instant,
    /// The IDs of the pipelines that are waiting for capacity on this stream.
    pub(crate) waiting: BTreeSet<usize>,
    task: AbortHandle,
}

impl Link {
    pub(crate) fn new(
        number: u64,
        address: String,
        requests: mpsc::Sender<pb::ProduceRequest>,
        task: AbortHandle,
    ) -> Self {
        Self {
            number,
            address,
            requests,
            outbox: VecDeque::new(),
            in_flight: BTreeMap::new(),
            last_used: Instant::now(),
            waiting: BTreeSet::new(),
            task,
        }
    }

    /// Returns true if pipelines may add more batches.
    pub(crate) fn has_room(&self) -> bool {
        self.outbox.is_empty() && self.in_flight.len() < LINK_WINDOW
    }

    pub(crate) fn push(&mut self, request: pb::ProduceRequest, items: Vec<Item>) {
        self.last_used = Instant::now();
        self.outbox.push_back((request, items));
        self.pump();
    }

    /// Returns when the idle stream may be closed, or `None` while requests are outstanding.
    pub(crate) fn rests_at(&self) -> Option<Instant> {
        let is_idle = self.outbox.is_empty() && self.in_flight.is_empty();
        is_idle.then(|| self.last_used + REST_AFTER)
    }

    /// Returns the batches of the request that a response belongs to, and sends the next queued request.
    pub(crate) fn answered(&mut self, correlation_id: u64) -> Option<Vec<Item>> {
        let items = self.in_flight.remove(&correlation_id);
        self.last_used = Instant::now();
        self.pump();
        items
    }

    /// Closes the stream. Returns the batches that may have been sent, and those that definitely were not.
    pub(crate) fn close(self) -> (Vec<Item>, Vec<Item>) {
        self.task.abort();
        let sent = self.in_flight.into_values().flatten().collect();
        let kept = self.outbox.into_iter().flat_map(|(_, items)| items).collect();
        (sent, kept)
    }

    fn pump(&mut self) {
        while self.in_flight.len() < LINK_WINDOW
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
    connections: Arc<Connections>,
    address: String,
    requests: mpsc::Receiver<pb::ProduceRequest>,
    events: mpsc::Sender<Event>,
    (broker, link): (u32, u64),
) {
    let tell = |what| events.send(Event { broker, link, what });
    let down = match connections.get(&address).await {
        Err(failure) => LinkEvent::Down { error: failure.error, opened: false },
        Ok(connection) => {
            let tell = |answer| tell(LinkEvent::Answer(Box::new(answer)));
            let error = exchange(&connection, &address, requests, tell).await;
            // Whatever ended the stream, the next stream should use a new connection.
            connections.forget(&connection);
            LinkEvent::Down { error, opened: true }
        }
    };
    // Sending fails if the producer has been dropped, which is harmless.
    let _ignored = tell(down).await;
}

async fn exchange<E, Fut: Future<Output = Result<(), E>>>(
    connection: &Connection,
    address: &str,
    requests: mpsc::Receiver<pb::ProduceRequest>,
    tell: impl Fn(pb::ProduceResponse) -> Fut,
) -> ApiError {
    let mut client = connection.broker();
    let mut answers = match client.produce_stream(ReceiverStream::new(requests)).await {
        Ok(response) => response.into_inner(),
        Err(status) => return failure_of(&status, address).error,
    };
    loop {
        match answers.message().await {
            Ok(Some(answer)) => {
                if tell(answer).await.is_err() {
                    return ApiError::new(ErrorCode::ClientClosed, "the producer is closed");
                }
            }
            Ok(None) => {
                let message = format!("broker {address} closed the produce stream");
                return ApiError::new(ErrorCode::ConnectionLost, message);
            }
            Err(status) => return failure_of(&status, address).error,
        }
    }
}
