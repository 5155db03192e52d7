//! An example protocol frontend: a line-based text protocol that can be used with `nc`. It is not part of the
//! released broker.
//!
//! ```text
//! PUT orders customer-7 two coffees   →  OK 3 0                        (partition, offset)
//! GET orders 3 0                      →  RECORD 0 customer-7 two coffees, or NOTHING
//! TOPICS                              →  TOPIC orders 6 for each topic, then END
//! anything else                       →  ERROR and an error message
//! ```
//!
//! A frontend contains no broker logic: it decodes bytes into [`Api`] requests and encodes the responses. To
//! enable this one, add `text_frontend::frontend(address)` to the broker's list of frontends.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api::{
    Acks, Api, Client, Door, FetchItem, FetchRequest, Isolation, PlainRecord, ProduceItem, ProducePayload,
    ProduceRequest, RequestContext, Serve,
};
use bytes::Bytes;
use engine::runtime::BoxStream;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex};
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::decode_records;

/// Maximum length of a request line, in bytes.
const LINE_MAX: usize = 64 << 10;
/// A client that does not complete its next line within this time is disconnected.
const LINE_WITHIN: Duration = Duration::from_secs(5 * 60);
/// A client that does not read its response within this time is disconnected.
const TAKEN_WITHIN: Duration = Duration::from_secs(30);
/// Time limit for handling one request.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Fetch size for reading one record. One byte is enough, because the first batch is always returned in full.
const FETCH_BYTES: usize = 1;

const USAGE: &str = "commands are: PUT topic key value, GET topic partition offset, TOPICS";

/// Creates the text frontend, which will listen on `address`.
pub fn door(address: SocketAddr) -> Door {
    Door::new("text", address, |api, _| Ok(Arc::new(TextDoor(api.clone()))))
}

struct TextDoor(Api);

impl Serve for TextDoor {
    fn serve(&self, client: Client) -> BoxFuture<'static, ()> {
        talk(self.0.clone(), client).boxed()
    }

    fn refusal(&self, why: &ApiError) -> Bytes {
        error_line(why).into()
    }
}

/// Handles one request per line until the client disconnects or the broker shuts down.
async fn talk(api: Api, client: Client) {
    let stop = client.tasks.token();
    let mut stream = BufReader::new(client.stream);
    let asker = RequestContext {
        host: Some(client.from.ip()),
        ..RequestContext::anonymous(client.listener, Instant::now())
    };
    loop {
        let line = tokio::select! {
            () = stop.cancelled() => return,
            line = tokio::time::timeout(LINE_WITHIN, next_line(&mut stream)) => line,
        };
        let Ok(Ok(Some(line))) = line else { return };
        let answer = answer(&api, &asker.until(Instant::now() + ANSWER_WITHIN), &line)
            .await
            .unwrap_or_else(|error| error_line(&error));
        let sent = tokio::time::timeout(TAKEN_WITHIN, stream.write_all(answer.as_bytes())).await;
        if !matches!(sent, Ok(Ok(()))) {
            return client.admission.note_error();
        }
    }
}

/// Reads the next line, including its terminator. Returns `None` once the client has disconnected. An
/// overlong line is truncated.
async fn next_line(stream: &mut BufReader<BoxStream>) -> std::io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    loop {
        let read = stream.fill_buf().await?;
        if read.is_empty() {
            return Ok(None);
        }
        let end = read.iter().position(|byte| *byte == b'\n');
        let taken = end.map_or(read.len(), |at| at + 1);
        // Keep one byte more than the limit, so that the caller can detect an overlong line.
        let room = (LINE_MAX + 1).saturating_sub(line.len());
        line.extend(read.iter().take(taken.min(room)));
        stream.consume(taken);
        if end.is_some() {
            return Ok(Some(line));
        }
    }
}

async fn answer(api: &Api, context: &RequestContext, line: &[u8]) -> Result<String, ApiError> {
    if line.len() > LINE_MAX {
        return Err(invalid(format!("line is too long: the limit is {LINE_MAX} bytes")));
    }
    let line = std::str::from_utf8(line).map_err(|_| invalid("line is not valid UTF-8"))?;
    let mut words = line.trim_end_matches(['\r', '\n']).splitn(4, ' ');
    match (words.next(), words.next(), words.next(), words.next()) {
        (Some("PUT"), Some(topic), Some(key), Some(value)) => put(api, context, topic, [key, value]).await,
        (Some("GET"), Some(topic), Some(partition), Some(offset)) => {
            get(api, context, topic, [partition, offset]).await
        }
        (Some("TOPICS"), None, ..) => topics(api, context),
        _ => Err(invalid(USAGE)),
    }
}

async fn put(
    api: &Api,
    context: &RequestContext,
    topic: &str,
    [key, value]: [&str; 2],
) -> Result<String, ApiError> {
    let bytes = |text: &str| Some(Bytes::copy_from_slice(text.as_bytes()));
    let record = PlainRecord { key: bytes(key), value: bytes(value), ..PlainRecord::default() };
    let item = ProduceItem {
        topic: topic.to_owned(),
        partition: None,
        payload: ProducePayload::Records(vec![record]),
    };
    let request = ProduceRequest { acks: Acks::All, items: vec![item], idempotency_key: None };
    let outcome = api.produce(context, request).await?.pop().ok_or_else(nothing_came)?;
    let offset = outcome.result?.base_offset.ok_or_else(nothing_came)?;
    Ok(format!("OK {} {}\n", outcome.partition.0, offset.0))
}

async fn get(
    api: &Api,
    context: &RequestContext,
    topic: &str,
    [partition, offset]: [&str; 2],
) -> Result<String, ApiError> {
    let partition =
        partition.parse().map_err(|_| invalid("invalid partition: must be a non-negative integer"))?;
    let offset =
        Offset(offset.parse().map_err(|_| invalid("invalid offset: must be a non-negative integer"))?);
    let item = FetchItem {
        topic: topic.to_owned(),
        partition: PartitionIndex(partition),
        offset,
        max_bytes: FETCH_BYTES,
        leader_epoch: None,
    };
    let request = FetchRequest {
        items: vec![item],
        min_bytes: 0,
        max_bytes: FETCH_BYTES,
        wait: Duration::ZERO,
        isolation: Isolation::Committed,
        filter: None,
    };
    let fetched = api.fetch(context, request).await?.pop().ok_or_else(nothing_came)?.result?;
    let Some(batch) = fetched.batches.first() else { return Ok("NOTHING\n".to_owned()) };
    let records = decode_records(batch, INFLATED_BYTES_MAX)?;
    let Some(record) = records.into_iter().find(|record| record.offset >= offset) else {
        return Ok("NOTHING\n".to_owned());
    };
    let text = |bytes: Option<Bytes>| shown(&bytes.unwrap_or_default());
    Ok(format!("RECORD {} {} {}\n", record.offset.0, text(record.key), text(record.value)))
}

fn topics(api: &Api, context: &RequestContext) -> Result<String, ApiError> {
    let topics = api.describe_topics(context, &[])?.into_iter();
    let lines = topics.map(|named| {
        let topic = named.result?;
        Ok(format!("TOPIC {} {}\n", topic.name, topic.partitions.len()))
    });
    Ok(lines.collect::<Result<String, ApiError>>()? + "END\n")
}

/// Converts bytes to text that is safe inside a response line, replacing control characters and invalid
/// UTF-8.
fn shown(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(char::is_control, "\u{fffd}")
}

fn error_line(error: &ApiError) -> String {
    format!("ERROR {}\n", shown(format!("{error:#}").as_bytes()))
}

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

fn nothing_came() -> ApiError {
    ApiError::new(ErrorCode::Internal, "the request returned no result")
}
