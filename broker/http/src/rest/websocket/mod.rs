//! The WebSocket endpoint: delivers records to the client and accepts its acknowledgements and produced
//! records. `message_socket` defines the messages.
//!
//! A client that stops reading slows down only itself: nothing more is fetched for it until it resumes. Its
//! requests are handled in the meantime, until too many responses are waiting.

mod charged_stream;
mod frame_tracker;
pub(crate) mod group_member;
pub(crate) mod message_socket;
pub(crate) mod producer;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use api::{
    Api, InFlightLimiter, InFlightRequestPermit, RequestContext, RequestedSubscription, TopicDescription,
    TopicWatcher, parse_filter,
};
use engine::runtime::BoxStream;
use futures::FutureExt as _;
use http::{HeaderValue, StatusCode, header};
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::{Error as SocketError, Message};
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{MemberEpoch, TopicPartition};
use wire::place::LogPosition;
use wire::topic_pattern::TopicPattern;

use super::consume::cursor::{CursorTracker, ResumeCursor};
use super::consume::filtered_record_commits::FilteredRecordCommitTracker;
use super::consume::multi_partition_reader::{MultiPartitionReader, ReadEvent, StartPosition};
use super::consume::read_session;
use super::framework::operation_definition::{BodySchema, REQUEST_TIMEOUT, RestRequest, operations};
use super::framework::query_params::ParameterSpec;
use super::framework::{argument_lookup, json_body_parser};
use super::record_json::RecordWithTopicPartition;
use super::schema_conversion::{DECODE, DECODE_CHUNK_RECORDS, RecordDecoder};
use crate::problem_json::HttpProblem;
use crate::response::HttpResponse;
use group_member::{AckedOffset, UncommittedAckedOffsets, WebSocketGroupMember};
use message_socket::{
    ClientMessage, ClientMessageId, ReceivedMessage, ServerMessage, ServerWebSocket, WriteCompletion,
    parse_ack,
};
use producer::WebSocketProducer;

const PROTOCOL: &str = "altair.v1";
/// How often to check for new topics and partitions.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// How often the client is pinged. It is disconnected after `CLIENT_IDLE_TIMEOUT` of silence, which is long
/// because a client that is processing records does not read pings.
const PING_INTERVAL: Duration = Duration::from_secs(10);
const CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Limit on the cursor size. A client without a group resumes by passing a cursor with every partition in the
/// URL, and a request head is limited to 64 KiB.
const MAX_CURSOR_BYTES: usize = 40 << 10;
/// Time allowed for finishing the client's pending writes when the socket closes.
const WRITE_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

const PARAMETERS: &[ParameterSpec] = &[
    ParameterSpec::text("topic", "A topic to read; can be repeated").repeated(),
    ParameterSpec::text(
        "pattern",
        "Read all topics that match this pattern, including ones created later: `orders.*`, `orders.>`",
    ),
    ParameterSpec::text(
        "group",
        "Read as a member of this consumer group, which distributes the partitions and commits \
             acknowledged offsets",
    ),
    ParameterSpec::text(
        "from",
        "Start position, in the same syntax as for reading records (default: `latest`). In a group, it \
             applies only to partitions without a committed offset (default: `earliest`)",
    ),
    ParameterSpec::text(
        "filter",
        "Deliver only records that match this filter, such as `header.type = created`. In a group, the \
             other records count as acknowledged",
    ),
    DECODE,
    ParameterSpec::text("last_event_id", "Resume after the record with this `id`. Overrides `from`"),
];
const HEADERS: &[ParameterSpec] =
    &[ParameterSpec::text("Last-Event-ID", "Same as the last_event_id parameter")];

operations! {
    "GET /ws/v1/consume" "Open a WebSocket to consume, acknowledge and produce records"
        => raw(consume), parameters(PARAMETERS), headers(HEADERS),
        responds_with(StatusCode::SWITCHING_PROTOCOLS, BodySchema::json::<ServerMessage>());
}

/// The subscription and state of one WebSocket connection.
struct WebSocketSession {
    api: Api,
    context: RequestContext,
    topics: Vec<String>,
    pattern: Option<TopicPattern>,
    start: StartPosition,
    membership: Option<WebSocketGroupMember>,
    reader: MultiPartitionReader,
    changes: TopicWatcher,
    /// Set while a scan for new partitions is due or must be retried.
    needs_partition_scan: bool,
    /// The position after the last record sent. Used only for clients without a group.
    cursor_tracker: CursorTracker,
    /// The partitions that the member owns, each with the epoch in which it was assigned.
    owned: BTreeMap<TopicPartition, MemberEpoch>,
    filtered_offsets: FilteredRecordCommitTracker,
    /// Errors from committing the client's acknowledgements.
    commit_errors: mpsc::Receiver<ApiError>,
    producer: WebSocketProducer,
    decoder: RecordDecoder,
    /// The time of the client's last message, plus the time that writes have waited since.
    silent_since: Instant,
}

/// The supported WebSocket protocol version (RFC 6455).
const WEBSOCKET_VERSION: &str = "13";

async fn consume(req: RestRequest) -> Result<HttpResponse, HttpProblem> {
    req.api.access.check_not_withdrawn()?;
    let session = WebSocketSession::open(&req).await?;
    let headers = &req.http_request.head.headers;
    let is_supported_version =
        headers.get(header::SEC_WEBSOCKET_VERSION).is_some_and(|version| version == WEBSOCKET_VERSION);
    let key = headers.get(header::SEC_WEBSOCKET_KEY).filter(|_| is_supported_version);
    let accept = key.map(|key| derive_accept_key(key.as_bytes()));
    let protocols = req.header(header::SEC_WEBSOCKET_PROTOCOL.as_str()).unwrap_or_default();
    let offers_our_protocol = protocols.split(',').any(|protocol| protocol.trim() == PROTOCOL);
    let Some(accept) = accept.and_then(|accept| HeaderValue::from_str(&accept).ok()) else {
        let problem = HttpProblem::invalid(
            "this endpoint requires a WebSocket upgrade",
            "connect with a WebSocket client (protocol version 13)",
        );
        let mut response = problem.with_status(StatusCode::UPGRADE_REQUIRED).to_response();
        response
            .headers_mut()
            .insert(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static(WEBSOCKET_VERSION));
        return Ok(response);
    };
    let in_flight = req.http_request.in_flight();
    let mut response = req
        .http_request
        .upgrade("websocket", |stream, stop| run_socket(session, stream, in_flight, stop).boxed());
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        let headers = response.headers_mut();
        headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
        if offers_our_protocol {
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(PROTOCOL));
        }
    }
    Ok(response)
}

/// Serves a WebSocket until either side closes it.
async fn run_socket(
    mut session: WebSocketSession,
    stream: BoxStream,
    in_flight: InFlightLimiter,
    stop: CancellationToken,
) {
    let mut socket = ServerWebSocket::new(stream, in_flight).await;
    let (member_tx, mut member_rx) = watch::channel(None);
    let (membership, api) = (session.membership.clone(), session.api.clone());
    // Heartbeats continue while the client is slow to read its records.
    let membership_task = async {
        match &membership {
            Some(membership) => membership.run(&member_tx).await,
            None => std::future::pending().await,
        }
    };
    let outcome = tokio::select! {
        outcome = session.serve(&mut socket, &mut member_rx) => outcome,
        error = membership_task => {
            socket.queue_error(Err(error.into()));
            Ok(())
        }
        () = stop.cancelled() => Ok(()),
        () = api.access.wait_until_withdrawn() => Ok(()),
        // A removed broker can no longer take its members out of their groups.
        () = api.access.wait_for_start_of_removal(), if membership.is_some() => Ok(()),
    };
    // Ignore the error, because it can no longer be reported to the client.
    drop(session.skip_filtered());
    let member_state = member_rx.borrow().clone();
    // Finish the writes and commits that the client sent before the socket closed, even if it does not read the results.
    let writing = async {
        while let Some(results) = session.producer.next().await {
            socket.queue_produce_results(results);
        }
        if socket.has_queued_responses() {
            drop(socket.flush().await);
        }
    };
    let leaving = async {
        let Some(membership) = &membership else { return };
        if let Some(member_state) = &member_state {
            membership.commit(member_state).await;
        }
        membership.leave().await;
    };
    let (_, ()) = tokio::join!(tokio::time::timeout(WRITE_DRAIN_TIMEOUT, writing), leaving);
    socket.close(&outcome).await;
}

impl WebSocketSession {
    async fn open(req: &RestRequest) -> Result<Self, HttpProblem> {
        let (query, api, context) = (&req.query, req.api.clone(), req.context.clone());
        let topics: Vec<String> = query.all("topic").map(str::to_owned).collect();
        let pattern = query.text("pattern").map(TopicPattern::parse).transpose()?;
        if topics.is_empty() && pattern.is_none() {
            return Err(HttpProblem::invalid(
                "no topic or pattern specified",
                "add ?topic=orders or ?pattern=orders.* to the URL",
            ));
        }
        let (acks, commit_errors) = UncommittedAckedOffsets::new();
        let membership = query.text("group").map(|group| WebSocketGroupMember {
            api: api.clone(),
            context: context.clone(),
            group: group.to_owned(),
            id: api.groups.new_member_id().to_string(),
            subscription: RequestedSubscription {
                topics: topics.clone(),
                patterns: pattern.iter().map(ToString::to_string).collect(),
            },
            acks,
        });
        let default_position = if membership.is_some() { LogPosition::Earliest } else { LogPosition::Latest };
        let last_event_id = req.header("last-event-id").or(query.text("last_event_id"));
        let start = read_session::parse_start(last_event_id, query.text("from"), default_position)?;
        let (mut reader, changes) =
            (MultiPartitionReader::new(api.clone(), context.clone()), api.topics.watch_topics());
        reader.filter = parse_filter(query.text("filter").unwrap_or_default())?;
        let producer = WebSocketProducer::request(api.clone(), context.clone());
        let mut session = Self {
            api,
            context,
            topics,
            pattern,
            start,
            membership,
            reader,
            changes,
            needs_partition_scan: false,
            cursor_tracker: CursorTracker::new(ResumeCursor::default()),
            owned: BTreeMap::new(),
            filtered_offsets: FilteredRecordCommitTracker::default(),
            commit_errors,
            producer,
            decoder: RecordDecoder::from_request(req),
            silent_since: Instant::now(),
        };
        for topic in &session.topics {
            argument_lookup::find_topic(&session.api, &session.context, topic).await?;
        }
        if session.membership.is_none() {
            let start = session.start.clone();
            session.add_new_partitions(&start).await?;
            session.cursor_tracker = CursorTracker::new(session.reader.cursor());
        }
        Ok(session)
    }

    /// Starts reading the subscribed partitions that are not being read yet.
    async fn add_new_partitions(&mut self, start: &StartPosition) -> Result<(), HttpProblem> {
        let context = self.context.with_deadline(Instant::now() + REQUEST_TIMEOUT);
        let topics = match &self.pattern {
            Some(_) => self.api.topics.describe_topics(&context, &[])?,
            None => self.api.topics.describe_topics(&context, &self.topics)?,
        };
        let is_subscribed = |topic: &TopicDescription| {
            self.topics.contains(&topic.name)
                || self.pattern.as_ref().is_some_and(|pattern| pattern.matches(&topic.name))
                    && topic.read_only != Some(api::TopicRole::Detached.name())
                    && self.api.access.may_read(&context, &topic.name)
        };
        let topics: Vec<TopicDescription> =
            topics.into_iter().filter_map(|named| named.result.ok()).filter(is_subscribed).collect();
        if estimate_cursor_bytes(&topics) > MAX_CURSOR_BYTES {
            let message = format!("too many topics ({}) to read without a consumer group", topics.len());
            return Err(HttpProblem::invalid(
                message,
                "subscribe to fewer topics, or open the socket with ?group=…",
            ));
        }
        let mut new_partitions = Vec::new();
        for topic in &topics {
            new_partitions.extend(
                read_session::partitions_of(topic)?.into_iter().filter(|tp| !self.reader.contains(tp)),
            );
        }
        if !new_partitions.is_empty() {
            self.reader.follow(&new_partitions, start).await?;
        }
        Ok(())
    }

    /// Starts reading new partitions, and retries a member's partitions whose start offset could not be
    /// resolved before.
    async fn refresh_partitions(
        &mut self,
        member_state: Option<group_member::MemberIdentityAndAssignment>,
    ) -> Result<(), HttpProblem> {
        self.skip_filtered()?;
        if self.membership.is_some() {
            return self.apply_assignment(member_state).await;
        }
        self.needs_partition_scan |= self.changes.next().now_or_never().is_some();
        if self.needs_partition_scan {
            // Partitions created after the socket opened are read from their first record.
            self.add_new_partitions(&StartPosition::At(LogPosition::Earliest)).await?;
            self.needs_partition_scan = false;
        }
        Ok(())
    }

    async fn serve(
        &mut self,
        socket: &mut ServerWebSocket,
        member_rx: &mut watch::Receiver<Option<group_member::MemberIdentityAndAssignment>>,
    ) -> Result<(), SocketError> {
        let mut pings = tokio::time::interval(PING_INTERVAL);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut next_refresh, mut is_reader_done) = (Instant::now() + REFRESH_INTERVAL, false);
        loop {
            tokio::select! {
                received = socket.receive(), if self.producer.has_capacity() => {
                    self.handle_message(socket, received?);
                }
                Some(results) = self.producer.next() => socket.queue_produce_results(results),
                Some(error) = self.commit_errors.recv() => socket.queue_error(Err(error.into())),
                Ok(()) = member_rx.changed(), if self.membership.is_some() => {
                    let member_state = member_rx.borrow_and_update().clone();
                    socket.queue_error(self.apply_assignment(member_state).await);
                }
                _ = pings.tick() => {
                    if self.silent_since.elapsed() > CLIENT_IDLE_TIMEOUT {
                        return Err(SocketError::ConnectionClosed);
                    }
                    socket.queue_ping();
                }
                () = tokio::time::sleep_until(next_refresh) => {
                    let member_state = member_rx.borrow().clone();
                    socket.queue_error(self.refresh_partitions(member_state).await);
                    next_refresh = Instant::now() + REFRESH_INTERVAL;
                }
                event = self.reader.next(Instant::now() + REFRESH_INTERVAL), if !is_reader_done => {
                    // The broker is stopping. Keep handling client messages until the socket is closed, which
                    // notifies the client.
                    is_reader_done = matches!(event, Ok(ReadEvent::Done));
                    self.deliver(socket, event).await?;
                }
            }
            self.write_queued(socket, WriteCompletion::Flushed).await?;
        }
    }

    /// Writes the queued messages, and handles the client's requests while it is too slow to read them.
    async fn write_queued(
        &mut self,
        socket: &mut ServerWebSocket,
        completion: WriteCompletion,
    ) -> Result<(), SocketError> {
        let started = Instant::now();
        loop {
            let can_respond = socket.has_capacity_for_responses();
            tokio::select! {
                biased;
                received = socket.write_or_receive(completion, self.producer.has_capacity()) => {
                    let Some(received) = received? else { break };
                    self.handle_message(socket, received);
                }
                Some(results) = self.producer.next(), if can_respond => socket.queue_produce_results(results),
            }
        }
        // The client cannot respond to a ping behind these messages, so the wait does not count as silence.
        let now = Instant::now();
        self.silent_since = now.min(self.silent_since + (now - started));
        Ok(())
    }

    /// Moves past filtered-out records: acknowledges them on the client's behalf in a group, and advances the
    /// cursor otherwise.
    fn skip_filtered(&mut self) -> Result<(), HttpProblem> {
        if self.reader.filter.is_none() {
            return Ok(());
        }
        let Some(membership) = &self.membership else {
            self.cursor_tracker.advance_to(self.reader.cursor());
            return Ok(());
        };
        for (tp, next) in self.filtered_offsets.take_committable(self.reader.positions()) {
            let assigned_epoch = self.owned.get(&tp).copied();
            membership.acks.add(tp, AckedOffset { assigned_epoch, next })?;
        }
        Ok(())
    }

    async fn deliver(
        &mut self,
        socket: &mut ServerWebSocket,
        event: Result<ReadEvent, ApiError>,
    ) -> Result<(), SocketError> {
        if let Ok(ReadEvent::Records(records)) = &event {
            // Mark all records as sent before sending the first, so that none counts as filtered out if the
            // socket closes in between.
            for record in records.iter().filter(|_| self.reader.filter.is_some()) {
                let (topic, partition) = (record.topic.to_string(), record.partition.into());
                self.filtered_offsets
                    .record_sent(TopicPartition { topic, partition }, record.record.offset.0 + 1);
            }
        }
        self.send_event(socket, event).await?;
        socket.queue_error(self.skip_filtered());
        Ok(())
    }

    async fn send_event(
        &mut self,
        socket: &mut ServerWebSocket,
        event: Result<ReadEvent, ApiError>,
    ) -> Result<(), SocketError> {
        match event {
            Ok(ReadEvent::Records(records)) => {
                let _memory = self.reader.charge_records(&records);
                let mut records = VecDeque::from(records);
                while !records.is_empty() {
                    let chunk = self.decoder.decode_chunk(&mut records, DECODE_CHUNK_RECORDS).await;
                    for record in chunk {
                        socket.queue(&self.delivery(&record));
                        self.write_queued(socket, WriteCompletion::Buffered).await?;
                    }
                }
            }
            Ok(ReadEvent::MissedRange(missed)) => socket.queue(&ServerMessage::Missed { missed }),
            Ok(ReadEvent::CaughtUp) => {
                let id = self.membership.is_none().then(|| self.cursor_tracker.emit(Instant::now()));
                socket.queue(&ServerMessage::CaughtUp { caught_up: true, id });
            }
            Ok(ReadEvent::Idle | ReadEvent::Done) => {}
            Err(error) => {
                let is_deleted = error.code == ErrorCode::UnknownTopic && self.pattern.is_some();
                // Deleting a topic that was matched only by the pattern is not an error.
                let is_expected = is_deleted && self.missing_topic().is_none();
                socket.queue_error(if is_expected { Ok(()) } else { Err(error.into()) });
            }
        }
        Ok(())
    }

    /// Returns an `UnknownTopic` error if a topic that the client subscribed to by name no longer exists.
    fn missing_topic(&self) -> Option<ApiError> {
        if self.topics.is_empty() {
            return None;
        }
        let context = self.context.with_deadline(Instant::now() + REQUEST_TIMEOUT);
        let named = self.api.topics.describe_topics(&context, &self.topics).ok()?;
        let mut missing = named.into_iter().filter_map(|named| named.result.err());
        missing.find(|error| error.code == ErrorCode::UnknownTopic)
    }

    fn delivery(&mut self, record: &RecordWithTopicPartition) -> ServerMessage {
        let ack = format!("{}/{}@{}", record.topic, record.partition, record.record.offset);
        let (id, epoch) = if self.membership.is_none() {
            self.cursor_tracker.advance_past(record);
            (self.cursor_tracker.emit_if_due(Instant::now()), None)
        } else {
            let tp = TopicPartition { topic: record.topic.to_string(), partition: record.partition.into() };
            (None, self.owned.get(&tp).map(|epoch| epoch.0))
        };
        ServerMessage::Delivery { message: Box::new(record.into()), ack, epoch, id }
    }

    /// Handles a WebSocket message from the client. If it fails, the error is queued.
    fn handle_message(&mut self, socket: &mut ServerWebSocket, (message, permit): ReceivedMessage) {
        self.silent_since = Instant::now();
        let text: &[u8] = match &message {
            Message::Text(text) => text.as_bytes(),
            Message::Binary(bytes) => bytes,
            _ => return,
        };
        if let Err(problem) = self.handle_request(text, permit) {
            let id = serde_json::from_slice(text).map_or(Value::Null, |ClientMessageId { id }| id);
            socket.queue(&ServerMessage::failed(&problem, id));
        }
    }

    /// Parses and executes an `ack` or `produce` request.
    fn handle_request(&mut self, text: &[u8], permit: InFlightRequestPermit) -> Result<(), HttpProblem> {
        let request: ClientMessage = json_body_parser::parse(text)?;
        if request.ack.is_none() && request.produce.is_none() {
            return Err(HttpProblem::invalid(
                "the message contains neither ack nor produce",
                r#"send {"ack": "orders/3@4711"} or {"produce": {…}}"#,
            ));
        }
        if let Some(ack) = &request.ack {
            let (tp, offset) = parse_ack(ack)?;
            let Some(membership) = &self.membership else {
                return Err(HttpProblem::invalid(
                    "acknowledgements require a consumer group",
                    "open the socket with ?group=…",
                ));
            };
            if self.reader.is_beyond_end(&tp, offset) {
                let message = format!(
                    "cannot acknowledge offset {offset}: it is beyond the end of {}/{}",
                    tp.topic, tp.partition
                );
                return Err(HttpProblem::invalid(message, "send the ack value exactly as delivered"));
            }
            let (next, current_epoch) = (offset.saturating_add(1), self.owned.get(&tp).copied());
            let assigned_epoch = request.epoch.map(MemberEpoch).or(current_epoch);
            if assigned_epoch == current_epoch {
                self.filtered_offsets.record_ack(&tp, next);
            }
            membership.acks.add(tp, AckedOffset { assigned_epoch, next })?;
        }
        if let Some(new_record) = request.produce {
            self.producer.push(new_record, request.id, text.len(), permit)?;
        }
        Ok(())
    }

    /// Updates the reader so that it reads exactly the partitions that the group assigned.
    async fn apply_assignment(
        &mut self,
        member_state: Option<group_member::MemberIdentityAndAssignment>,
    ) -> Result<(), HttpProblem> {
        let assignment = member_state.map(|member_state| member_state.assignment).unwrap_or_default();
        let assigned = if assignment.paused { Vec::new() } else { assignment.partitions };
        let kept: BTreeMap<&TopicPartition, MemberEpoch> = assigned
            .iter()
            .map(|partition| (&partition.topic_partition, partition.assigned_epoch))
            .collect_map();
        let revoked: Vec<TopicPartition> = self
            .owned
            .iter()
            .filter(|(tp, since)| kept.get(tp) != Some(since))
            .map(|(tp, _)| tp.clone())
            .collect();
        let mut stopped_reading = false;
        for tp in revoked {
            self.owned.remove(&tp);
            // If the reader has already dropped the partition, it has also reported the deleted topic.
            stopped_reading |= self.reader.contains(&tp);
            self.reader.remove(&tp);
            self.filtered_offsets.forget(&tp);
        }
        let mut new_partitions = Vec::new();
        for partition in assigned {
            if self.owned.contains_key(&partition.topic_partition) {
                continue;
            }
            let reads_from_start =
                partition.is_new_partition || matches!(self.start, StartPosition::At(LogPosition::Earliest));
            if partition.committed.is_none() && !reads_from_start {
                new_partitions.push(partition);
                continue;
            }
            // If the log starts at a later offset, the reader finds it. This way no leader has to respond
            // before the other partitions are read.
            self.reader
                .add_from_offset(partition.topic_partition.clone(), partition.committed.map(|next| next.0));
            self.owned.insert(partition.topic_partition, partition.assigned_epoch);
        }
        if !new_partitions.is_empty() {
            let tps: Vec<TopicPartition> =
                new_partitions.iter().map(|partition| partition.topic_partition.clone()).collect();
            self.reader.follow(&tps, &self.start).await?;
            self.owned.extend(
                new_partitions
                    .into_iter()
                    .map(|partition| (partition.topic_partition, partition.assigned_epoch)),
            );
        }
        let missing = if stopped_reading { self.missing_topic() } else { None };
        missing.map_or(Ok(()), |error| Err(error.into()))
    }
}

/// Estimates the length of the cursor (a record's `id`) when all of `topics` are read.
fn estimate_cursor_bytes(topics: &[TopicDescription]) -> usize {
    const BYTES_PER_TOPIC: usize = 20;
    const BYTES_PER_PARTITION: usize = 17;
    topics
        .iter()
        .map(|topic| topic.name.len() + BYTES_PER_TOPIC + topic.partitions.len() * BYTES_PER_PARTITION)
        .sum()
}

#[cfg(test)]
mod tests {
    use api::PartitionDescription;

    use super::super::record_json::TopicIdPrefix;
    use super::*;

    #[test]
    fn largest_cursor_fits_in_a_request_url() {
        let (mut topics, mut cursor) = (Vec::new(), ResumeCursor::default());
        while estimate_cursor_bytes(&topics) < MAX_CURSOR_BYTES {
            let name = format!("orders.of.customer.{}", topics.len());
            for partition in 0..12_u32 {
                let tp = TopicPartition { topic: name.clone(), partition: partition.into() };
                cursor.set(tp, Some(TopicIdPrefix(u32::MAX)), 9_999_999_999);
            }
            let partitions = vec![PartitionDescription::default(); 12];
            topics.push(TopicDescription { name, partitions, ..Default::default() });
        }
        assert!(topics.len() > 100, "{}", topics.len());
        // Percent-encode the cursor as a browser would.
        let id = cursor.to_string().replace(':', "%3A").replace(',', "%2C").replace('~', "%7E");
        assert!(id.len() < 44 << 10, "{}", id.len());
    }
}
