//! WebSocket: messages come, acknowledgements and new messages go. [`frames`](super::frames) has what is said.
//!
//! A client that takes nothing slows itself only: nothing more is read for it meanwhile.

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
/// How often new topics and partitions are looked for.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How often a client is asked whether it is there, and the silence after which it is not. One that works on what it has does not
/// read the question until then.
const PING_EVERY: Duration = Duration::from_secs(10);
const SILENT_FOR: Duration = Duration::from_secs(5 * 60);
/// Whoever comes back without a group names every partition in the address, and a request's head has 64 KiB.
const ID_BYTES_MAX: usize = 40 << 10;
/// Time to write what the client sent before the socket ended.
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

/// What a socket is for.
struct Session {
    api: Api,
    context: RequestContext,
    topics: Vec<String>,
    pattern: Option<TopicPattern>,
    start: Start,
    membership: Option<Membership>,
    reader: Reader,
    changes: TopicChanges,
    /// New partitions were looked for and could not be read.
    is_behind: bool,
    /// Behind what was sent last; for clients without a group.
    progress: Progress,
    /// Partitions of the member, since when it has them.
    owned: BTreeMap<TopicPartition, MemberEpoch>,
    left_out: LeftOut,
    /// Acknowledgements that the group refused.
    refused: mpsc::Receiver<ApiError>,
    writes: Writes,
}

/// The version of WebSocket that is spoken (RFC 6455).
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

/// Serves a socket until one of both sides ends it.
async fn talk(mut session: Session, stream: BoxStream, stop: CancellationToken) {
    let mut socket = Socket::new(stream).await;
    let (place, mut places) = watch::channel(None);
    let membership = session.membership.clone();
    // Heartbeats go on while the client is slow to take its messages.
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
    // Nobody can be told any more what is wrong with it.
    drop(session.pass_over());
    let me = places.borrow().as_ref().map(|place: &member::Place| place.me.clone());
    // What the client said before the end counts.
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

    /// Reads partitions that are not read yet.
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

    /// Reads partitions that are new, and those of a member whose beginning could not be found before.
    async fn look_again(&mut self, place: Option<member::Place>) -> Result<(), Problem> {
        self.pass_over()?;
        if self.membership.is_some() {
            return self.take_place(place).await;
        }
        self.is_behind |= self.changes.next().now_or_never().is_some();
        if self.is_behind {
            // What is new since the start is read from its first message.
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
                    // The broker is stopping. What ends the socket says so, and until then the client is heard.
                    is_over = matches!(reading, Ok(Reading::Done));
                    self.deliver(socket, reading).await?;
                    // Until the client had taken this, nobody listened to it.
                    heard += begun.elapsed();
                }
            }
        }
    }

    /// Acknowledges what the filter left out, in place of the client.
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
            // Before the first is sent: whatever ends the socket meanwhile, none of them counts as left out.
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
                // A topic that only the pattern found may go.
                let is_fine = is_gone && self.missing_topic().is_none();
                socket.tell(if is_fine { Ok(()) } else { Err(error.into()) }).await
            }
        }
    }

    /// Says that a topic which the client named is gone, if one is.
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

    /// Takes what the client says; returns what is wrong with it.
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

    /// Does what the client says.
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

    /// Reads what the group says, and nothing else.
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
            // A topic that is gone and is not read any more was told of already.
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
            // If its first message is a later one, the reader finds it. No leader has to answer before the others are read.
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

/// About how long the `id` of a message becomes when all of these are read.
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
        // As browsers write them into an address.
        let id = cursor.to_string().replace(':', "%3A").replace(',', "%2C").replace('~', "%7E");
        assert!(id.len() < 44 << 10, "{}", id.len());
    }
}
