//! The WebSocket endpoint: delivers records to the client and accepts its acknowledgements and produced
//! records. [`frames`](super::frames) defines the messages.
//!
//! A client that stops reading slows down only itself: nothing more is fetched for it until it resumes.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{Api, RequestContext, TopicChanges, TopicDescription, WantedTopics, filter_of};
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
use wire::error_code::ErrorCode;
use wire::ids::{MemberEpoch, TopicPartition};
use wire::place::Place;
use wire::topic_pattern::TopicPattern;

use super::cursor::{Cursor, Progress};
use super::frames::{FromBroker, FromClient, Named, Socket, acknowledged};
use super::left_out::LeftOut;
use super::member::{self, Acks, Membership};
use super::operation::{Asked, Content, WITHIN, operations};
use super::query::Parameter;
use super::reader::{Reader, Reading, Start};
use super::record::Record;
use super::writes::Writes;
use super::{body, lookup, search};
use crate::answer::Answer;
use crate::problem::Problem;

const PROTOCOL: &str = "altair.v1";
/// How often to check for new topics and partitions.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How often the client is pinged. It is disconnected after `CLIENT_IDLE_TIMEOUT` of silence, which is long
/// because a client that is processing records does not read pings.
const PING_EVERY: Duration = Duration::from_secs(10);
const SILENT_FOR: Duration = Duration::from_secs(5 * 60);
/// Limit on the cursor size. A client without a group resumes by passing a cursor with every partition in the
/// URL, and a request head is limited to 64 KiB.
const ID_BYTES_MAX: usize = 40 << 10;
/// Time allowed for finishing the client's pending writes when the socket closes.
const WRITTEN_WITHIN: Duration = Duration::from_secs(5);

const PARAMETERS: &[Parameter] = &[
    Parameter::text("topic", "A topic to read; can be repeated").repeated(),
    Parameter::text(
        "pattern",
        "Read all topics that match this pattern, including ones created later: `orders.*`, `orders.>`",
    ),
    Parameter::text(
        "group",
        "Read as a member of this consumer group, which distributes the partitions and commits \
             acknowledged offsets",
    ),
    Parameter::text(
        "from",
        "Start position, in the same syntax as for reading records (default: `latest`). In a group, it \
             applies only to partitions without a committed offset (default: `earliest`)",
    ),
    Parameter::text(
        "filter",
        "Deliver only records that match this filter, such as `header.type = created`. In a group, the \
             other records count as acknowledged",
    ),
    Parameter::text("last_event_id", "Resume after the record with this `id`. Overrides `from`"),
];
const HEADERS: &[Parameter] = &[Parameter::text("Last-Event-ID", "Same as the last_event_id parameter")];

operations! {
    "GET /ws/v1/consume" "Open a WebSocket to consume, acknowledge and produce records"
        => free(consume), parameters(PARAMETERS), headers(HEADERS),
        answers(StatusCode::SWITCHING_PROTOCOLS, Content::json::<FromBroker>());
}

/// The subscription and state of one WebSocket connection.
struct Session {
    api: Api,
    context: RequestContext,
    topics: Vec<String>,
    pattern: Option<TopicPattern>,
    start: Start,
    membership: Option<Membership>,
    reader: Reader,
    changes: TopicChanges,
    /// Set while a scan for new partitions is due or must be retried.
    is_behind: bool,
    /// The position after the last record sent. Used only for clients without a group.
    progress: Progress,
    /// The partitions that the member owns, each with the epoch in which it was assigned.
    owned: BTreeMap<TopicPartition, MemberEpoch>,
    left_out: LeftOut,
    /// Errors from committing the client's acknowledgements.
    refused: mpsc::Receiver<ApiError>,
    writes: Writes,
}

/// The supported WebSocket protocol version (RFC 6455).
const VERSION: &str = "13";

async fn consume(asked: Asked) -> Result<Answer, Problem> {
    let session = Session::open(&asked).await?;
    let headers = &asked.call.head.headers;
    let is_spoken = headers.get(header::SEC_WEBSOCKET_VERSION).is_some_and(|version| version == VERSION);
    let key = headers.get(header::SEC_WEBSOCKET_KEY).filter(|_| is_spoken);
    let accept = key.map(|key| derive_accept_key(key.as_bytes()));
    let protocols = asked.header(header::SEC_WEBSOCKET_PROTOCOL.as_str()).unwrap_or_default();
    let is_ours = protocols.split(',').any(|protocol| protocol.trim() == PROTOCOL);
    let Some(accept) = accept.and_then(|accept| HeaderValue::from_str(&accept).ok()) else {
        let problem = Problem::invalid(
            "this endpoint requires a WebSocket upgrade",
            "connect with a WebSocket client (protocol version 13)",
        );
        let mut answer = problem.with_status(StatusCode::UPGRADE_REQUIRED).answer();
        answer.headers_mut().insert(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static(VERSION));
        return Ok(answer);
    };
    let mut answer = asked.call.upgrade("websocket", |stream, stop| talk(session, stream, stop).boxed());
    if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
        let headers = answer.headers_mut();
        headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
        if is_ours {
            headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(PROTOCOL));
        }
    }
    Ok(answer)
}

/// Serves a WebSocket until either side closes it.
async fn talk(mut session: Session, stream: BoxStream, stop: CancellationToken) {
    let mut socket = Socket::new(stream).await;
    let (place, mut places) = watch::channel(None);
    let membership = session.membership.clone();
    // Heartbeats continue while the client is slow to read its records.
    let keeping = async {
        match &membership {
            Some(membership) => membership.keep(&place).await,
            None => std::future::pending().await,
        }
    };
    let ended = tokio::select! {
        ended = session.serve(&mut socket, &mut places) => ended,
        error = keeping => socket.tell(Err(error.into())).await,
        () = stop.cancelled() => Ok(()),
    };
    // Ignore the error, because it can no longer be reported to the client.
    drop(session.pass_over());
    let me = places.borrow().as_ref().map(|place: &member::Place| place.me.clone());
    // Finish the writes and commits that the client sent before the socket closed.
    let writing = async {
        while let Some(answers) = session.writes.next().await {
            drop(socket.answer(answers).await);
        }
    };
    let leaving = async {
        let Some(membership) = &membership else { return };
        if let Some(me) = me {
            membership.commit(&me).await;
        }
        membership.leave().await;
    };
    let (_, ()) = tokio::join!(tokio::time::timeout(WRITTEN_WITHIN, writing), leaving);
    socket.close(&ended).await;
}

impl Session {
    async fn open(asked: &Asked) -> Result<Self, Problem> {
        let (query, api, context) = (&asked.query, asked.api.clone(), asked.context.clone());
        let topics: Vec<String> = query.all("topic").map(str::to_owned).collect();
        let pattern = query.text("pattern").map(TopicPattern::parse).transpose()?;
        if topics.is_empty() && pattern.is_none() {
            return Err(Problem::invalid(
                "no topic or pattern specified",
                "add ?topic=orders or ?pattern=orders.* to the URL",
            ));
        }
        let (acks, refused) = Acks::new();
        let membership = query.text("group").map(|group| Membership {
            api: api.clone(),
            context: context.clone(),
            group: group.to_owned(),
            id: api.new_member_id().to_string(),
            wanted: WantedTopics {
                topics: topics.clone(),
                patterns: pattern.iter().map(ToString::to_string).collect(),
            },
            acks,
        });
        let usual = if membership.is_some() { Place::Earliest } else { Place::Latest };
        let last = asked.header("last-event-id").or(query.text("last_event_id"));
        let start = search::start(last, query.text("from"), usual)?;
        let (mut reader, changes) = (Reader::new(api.clone(), context.clone()), api.topic_changes());
        reader.filter = filter_of(query.text("filter").unwrap_or_default())?;
        let writes = Writes::new(api.clone(), context.clone());
        let mut session = Self {
            api,
            context,
            topics,
            pattern,
            start,
            membership,
            reader,
            changes,
            is_behind: false,
            progress: Progress::new(Cursor::default()),
            owned: BTreeMap::new(),
            left_out: LeftOut::default(),
            refused,
            writes,
        };
        for topic in &session.topics {
            lookup::topic(&session.api, &session.context, topic).await?;
        }
        if session.membership.is_none() {
            let start = session.start.clone();
            session.look_for_partitions(&start).await?;
            session.progress = Progress::new(session.reader.cursor());
        }
        Ok(session)
    }

    /// Starts reading the subscribed partitions that are not being read yet.
    async fn look_for_partitions(&mut self, start: &Start) -> Result<(), Problem> {
        let context = self.context.until(Instant::now() + WITHIN);
        let all = match &self.pattern {
            Some(_) => self.api.describe_topics(&context, &[])?,
            None => self.api.describe_topics(&context, &self.topics)?,
        };
        let is_wanted = |topic: &TopicDescription| {
            self.topics.contains(&topic.name)
                || self.pattern.as_ref().is_some_and(|pattern| pattern.matches(&topic.name))
                    && self.api.may_read(&context, &topic.name)
        };
        let all: Vec<TopicDescription> =
            all.into_iter().filter_map(|named| named.result.ok()).filter(is_wanted).collect();
        if id_bytes(&all) > ID_BYTES_MAX {
            let message = format!("too many topics ({}) to read without a consumer group", all.len());
            return Err(Problem::invalid(
                message,
                "subscribe to fewer topics, or open the socket with ?group=…",
            ));
        }
        let mut fresh = Vec::new();
        for topic in &all {
            fresh.extend(search::partitions_of(topic)?.into_iter().filter(|at| !self.reader.reads(at)));
        }
        if !fresh.is_empty() {
            self.reader.follow(&fresh, start).await?;
        }
        Ok(())
    }

    /// Starts reading new partitions, and retries a member's partitions whose start offset could not be
    /// resolved before.
    async fn look_again(&mut self, place: Option<member::Place>) -> Result<(), Problem> {
        self.pass_over()?;
        if self.membership.is_some() {
            return self.take_place(place).await;
        }
        self.is_behind |= self.changes.next().now_or_never().is_some();
        if self.is_behind {
            // Partitions created after the socket opened are read from their first record.
            self.look_for_partitions(&Start::At(Place::Earliest)).await?;
            self.is_behind = false;
        }
        Ok(())
    }

    async fn serve(
        &mut self,
        socket: &mut Socket,
        places: &mut watch::Receiver<Option<member::Place>>,
    ) -> Result<(), SocketError> {
        let (mut pings, mut heard) = (tokio::time::interval(PING_EVERY), Instant::now());
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut look_at, mut is_over) = (Instant::now() + LOOK_EVERY, false);
        loop {
            tokio::select! {
                said = socket.next(), if self.writes.has_room() => match said {
                    None | Some(Ok(Message::Close(_))) => return Err(SocketError::ConnectionClosed),
                    Some(Err(error)) => return Err(error),
                    Some(Ok(message)) => {
                        heard = Instant::now();
                        if let Some(failed) = self.hear(&message) {
                            socket.send(&failed).await?;
                        }
                    }
                },
                Some(answers) = self.writes.next() => socket.answer(answers).await?,
                Some(error) = self.refused.recv() => socket.tell(Err(error.into())).await?,
                Ok(()) = places.changed(), if self.membership.is_some() => {
                    let place = places.borrow_and_update().clone();
                    socket.tell(self.take_place(place).await).await?;
                }
                _ = pings.tick() => {
                    if heard.elapsed() > SILENT_FOR {
                        return Err(SocketError::ConnectionClosed);
                    }
                    socket.ping().await?;
                }
                () = tokio::time::sleep_until(look_at) => {
                    let place = places.borrow().clone();
                    socket.tell(self.look_again(place).await).await?;
                    look_at = Instant::now() + LOOK_EVERY;
                }
                reading = self.reader.next(Instant::now() + LOOK_EVERY), if !is_over => {
                    let begun = Instant::now();
                    // The broker is stopping. Keep handling client messages until the socket is closed, which
                    // notifies the client.
                    is_over = matches!(reading, Ok(Reading::Done));
                    self.deliver(socket, reading).await?;
                    // The socket was not read during delivery, so that time does not count as client silence.
                    heard += begun.elapsed();
                }
            }
        }
    }

    /// Acknowledges filtered-out records on the client's behalf.
    fn pass_over(&mut self) -> Result<(), Problem> {
        if self.reader.filter.is_none() {
            return Ok(());
        }
        let Some(membership) = &self.membership else {
            self.progress.reach(self.reader.cursor());
            return Ok(());
        };
        for (of, next) in self.left_out.due(self.reader.positions()) {
            membership.acks.add(of, next)?;
        }
        Ok(())
    }

    async fn deliver(
        &mut self,
        socket: &mut Socket,
        reading: Result<Reading, ApiError>,
    ) -> Result<(), SocketError> {
        if let Ok(Reading::Records(records)) = &reading {
            // Mark all records as sent before sending the first, so that none counts as filtered out if the
            // socket closes in between.
            for record in records.iter().filter(|_| self.reader.filter.is_some()) {
                let (topic, partition) = (record.topic.to_string(), record.partition.into());
                self.left_out.sent(TopicPartition { topic, partition }, record.record.offset.0 + 1);
            }
        }
        self.tell(socket, reading).await?;
        socket.tell(self.pass_over()).await
    }

    async fn tell(
        &mut self,
        socket: &mut Socket,
        reading: Result<Reading, ApiError>,
    ) -> Result<(), SocketError> {
        match reading {
            Ok(Reading::Records(records)) => {
                for record in records {
                    socket.feed(&self.delivery(&record)).await?;
                }
                socket.flush().await
            }
            Ok(Reading::Missed(missed)) => socket.send(&FromBroker::Missed { missed }).await,
            Ok(Reading::CaughtUp) => {
                let id = self.membership.is_none().then(|| self.progress.tell(Instant::now()));
                socket.send(&FromBroker::CaughtUp { caught_up: true, id }).await
            }
            Ok(Reading::Idle | Reading::Done) => Ok(()),
            Err(error) => {
                let is_gone = error.code == ErrorCode::UnknownTopic && self.pattern.is_some();
                // Deleting a topic that was matched only by the pattern is not an error.
                let is_fine = is_gone && self.missing_topic().is_none();
                socket.tell(if is_fine { Ok(()) } else { Err(error.into()) }).await
            }
        }
    }

    /// Returns an `UnknownTopic` error if a topic that the client subscribed to by name no longer exists.
    fn missing_topic(&self) -> Option<ApiError> {
        if self.topics.is_empty() {
            return None;
        }
        let context = self.context.until(Instant::now() + WITHIN);
        let named = self.api.describe_topics(&context, &self.topics).ok()?;
        let mut missing = named.into_iter().filter_map(|named| named.result.err());
        missing.find(|error| error.code == ErrorCode::UnknownTopic)
    }

    fn delivery(&mut self, record: &Record) -> FromBroker {
        let ack = format!("{}/{}@{}", record.topic, record.partition, record.record.offset);
        let id = if self.membership.is_none() {
            self.progress.pass(record);
            self.progress.due(Instant::now())
        } else {
            None
        };
        FromBroker::Delivery { message: Box::new(record.into()), ack, id }
    }

    /// Handles a WebSocket message from the client. Returns the error message to send back, if any.
    fn hear(&mut self, message: &Message) -> Option<FromBroker> {
        let text: &[u8] = match message {
            Message::Text(text) => text.as_bytes(),
            Message::Binary(bytes) => bytes,
            _ => return None,
        };
        let problem = self.take(text).err()?;
        let id = serde_json::from_slice(text).map_or(Value::Null, |Named { id }| id);
        Some(FromBroker::failed(&problem, id))
    }

    /// Parses and executes an `ack` or `produce` request.
    fn take(&mut self, text: &[u8]) -> Result<(), Problem> {
        let said: FromClient = body::read(text)?;
        if said.ack.is_none() && said.produce.is_none() {
            return Err(Problem::invalid(
                "the message contains neither ack nor produce",
                r#"send {"ack": "orders/3@4711"} or {"produce": {…}}"#,
            ));
        }
        if let Some(ack) = &said.ack {
            let (of, offset) = acknowledged(ack)?;
            let Some(membership) = &self.membership else {
                return Err(Problem::invalid(
                    "acknowledgements require a consumer group",
                    "open the socket with ?group=…",
                ));
            };
            if self.reader.is_beyond_end(&of, offset) {
                let message = format!(
                    "cannot acknowledge offset {offset}: it is beyond the end of {}/{}",
                    of.topic, of.partition
                );
                return Err(Problem::invalid(message, "send the ack value exactly as delivered"));
            }
            self.left_out.acknowledged(&of, offset.saturating_add(1));
            membership.acks.add(of, offset.saturating_add(1))?;
        }
        if let Some(new) = said.produce {
            self.writes.push(new, said.id, text.len())?;
        }
        Ok(())
    }

    /// Updates the reader so that it reads exactly the partitions that the group assigned.
    async fn take_place(&mut self, place: Option<member::Place>) -> Result<(), Problem> {
        let assignment = place.map(|place| place.assignment).unwrap_or_default();
        let wanted = if assignment.paused { Vec::new() } else { assignment.partitions };
        let kept: BTreeMap<&TopicPartition, MemberEpoch> =
            wanted.iter().map(|one| (&one.of, one.since)).collect();
        let gone: Vec<TopicPartition> = self
            .owned
            .iter()
            .filter(|(at, since)| kept.get(at) != Some(since))
            .map(|(at, _)| at.clone())
            .collect();
        let mut is_news = false;
        for at in gone {
            self.owned.remove(&at);
            // If the reader has already dropped the partition, it has also reported the deleted topic.
            is_news |= self.reader.reads(&at);
            self.reader.remove(&at);
            self.left_out.forget(&at);
        }
        let mut fresh = Vec::new();
        for one in wanted {
            if self.owned.contains_key(&one.of) {
                continue;
            }
            let is_whole = one.is_later || matches!(self.start, Start::At(Place::Earliest));
            if one.committed.is_none() && !is_whole {
                fresh.push(one);
                continue;
            }
            // If the log starts at a later offset, the reader finds it. This way no leader has to respond
            // before the other partitions are read.
            self.reader.add_at(one.of.clone(), one.committed.map(|next| next.0));
            self.owned.insert(one.of, one.since);
        }
        if !fresh.is_empty() {
            let of: Vec<TopicPartition> = fresh.iter().map(|one| one.of.clone()).collect();
            self.reader.follow(&of, &self.start).await?;
            self.owned.extend(fresh.into_iter().map(|one| (one.of, one.since)));
        }
        let missing = if is_news { self.missing_topic() } else { None };
        missing.map_or(Ok(()), |error| Err(error.into()))
    }
}

/// Estimates the length of the cursor (a record's `id`) when all of `topics` are read.
fn id_bytes(topics: &[TopicDescription]) -> usize {
    const OF_TOPIC: usize = 20;
    const OF_PARTITION: usize = 17;
    topics.iter().map(|topic| topic.name.len() + OF_TOPIC + topic.partitions.len() * OF_PARTITION).sum()
}

#[cfg(test)]
mod tests {
    use api::PartitionDescription;

    use super::super::record::TopicMark;
    use super::*;

    #[test]
    fn whoever_comes_back_can_name_all_that_was_read() {
        let (mut topics, mut cursor) = (Vec::new(), Cursor::default());
        while id_bytes(&topics) < ID_BYTES_MAX {
            let name = format!("orders.of.customer.{}", topics.len());
            for partition in 0..12_u32 {
                let at = TopicPartition { topic: name.clone(), partition: partition.into() };
                cursor.set(at, Some(TopicMark(u32::MAX)), 9_999_999_999);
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
