//! One produce stream to one broker. It only transports messages; the sender interprets them.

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

/// Maximum number of unanswered requests on a stream: as many as a partition may have batches in flight,
/// because a request has at most one batch of each. Batches that arrive while it is full are combined into
/// fewer, larger requests.
pub(crate) const LINK_WINDOW: usize = BATCHES_REMEMBERED as usize;

/// An open stream counts as a call in progress, so its connection is probed. An idle stream is closed before
/// the first probe.
const REST_AFTER: Duration = Duration::from_secs(2);

/// An event of the link with this number to a broker.
#[derive(Debug)]
pub(crate) struct Event {
    pub(crate) broker: u32,
    pub(crate) link: u64,
    pub(crate) what: LinkEvent,
}

#[derive(Debug)]
pub(crate) enum LinkEvent {
    /// An answer; boxed because events are moved often.
    Answer(Box<pb::ProduceResponse>),
    /// The stream ended. `opened` is false if nothing can have been sent on it.
    Down { error: ApiError, opened: bool },
}

/// A batch inside a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Item {
    pub(crate) lane: usize,
    pub(crate) attempt: Attempt,
}

/// The sender's side of a link.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) number: u64,
    pub(crate) address: String,
    requests: mpsc::Sender<pb::ProduceRequest>,
    /// Requests not passed to the stream yet. Bounded, because lanes add nothing while it is not empty.
    outbox: VecDeque<(pb::ProduceRequest, Vec<Item>)>,
    in_flight: BTreeMap<u64, Vec<Item>>,
    /// When the stream was last busy.
    last_used: Instant,
    /// Lanes that wait for space.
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

    /// True if lanes may add batches.
    pub(crate) fn has_room(&self) -> bool {
        self.outbox.is_empty() && self.in_flight.len() < LINK_WINDOW
    }

    pub(crate) fn push(&mut self, request: pb::ProduceRequest, items: Vec<Item>) {
        self.last_used = Instant::now();
        self.outbox.push_back((request, items));
        self.pump();
    }

    /// When the idle stream may be closed; `None` while answers are expected.
    pub(crate) fn rests_at(&self) -> Option<Instant> {
        let is_idle = self.outbox.is_empty() && self.in_flight.is_empty();
        is_idle.then(|| self.last_used + REST_AFTER)
    }

    /// Returns the batches that an answer is about, and sends the next request.
    pub(crate) fn answered(&mut self, correlation_id: u64) -> Option<Vec<Item>> {
        let items = self.in_flight.remove(&correlation_id);
        self.last_used = Instant::now();
        self.pump();
        items
    }

    /// Closes the stream; returns the batches that may have been sent, and those that certainly were not.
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
                // The channel cannot be full, because it holds a whole window. If it is closed, the end of
                // the stream is about to be reported.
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

/// Runs a stream until it ends; its events go to `events`.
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
            // Whatever ended the stream, the next one should open a new connection.
            connections.forget(&connection);
            LinkEvent::Down { error, opened: true }
        }
    };
    // If the producer is gone, nobody receives this.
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
