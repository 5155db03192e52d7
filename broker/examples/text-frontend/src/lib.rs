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
    Acks, AdmittedClientConnection, Api, ConnectionHandler, FetchRequest, Isolation, PartitionFetchRequest,
    ProduceItem, ProducePayload, ProduceRequest, RequestContext, UnboundFrontend, UnencodedRecord,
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
const MAX_LINE_BYTES: usize = 64 << 10;
/// A client that does not complete its next line within this time is disconnected.
const READ_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// A client that does not read its response within this time is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for handling one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Fetch size for reading one record. One byte is enough, because the first batch is always returned in full.
const FETCH_BYTES: usize = 1;

const USAGE: &str = "commands are: PUT topic key value, GET topic partition offset, TOPICS";

/// Creates the text frontend, which will listen on `address`.
pub fn frontend(address: SocketAddr) -> UnboundFrontend {
    UnboundFrontend::new("text", address, |api, _| Ok(Arc::new(TextConnectionHandler(api.clone()))))
}

struct TextConnectionHandler(Api);

impl ConnectionHandler for TextConnectionHandler {
    fn serve(&self, client: AdmittedClientConnection) -> BoxFuture<'static, ()> {
        serve_connection(self.0.clone(), client).boxed()
    }

    fn rejection_response(&self, error: &ApiError) -> Bytes {
        error_line(error).into()
    }
}

/// Handles one request per line until the client disconnects or the broker shuts down.
async fn serve_connection(api: Api, client: AdmittedClientConnection) {
    let stop = client.tasks.token();
    let mut stream = BufReader::new(client.stream);
    let base_context = RequestContext {
        host: Some(client.peer_addr.ip()),
        ..RequestContext::anonymous(client.listener, Instant::now())
    };
    loop {
        let line = tokio::select! {
            () = stop.cancelled() => return,
            line = tokio::time::timeout(READ_TIMEOUT, next_line(&mut stream)) => line,
        };
        let Ok(Ok(Some(line))) = line else { return };
        let response =
            handle_line(&api, &base_context.with_deadline(Instant::now() + REQUEST_TIMEOUT), &line)
                .await
                .unwrap_or_else(|error| error_line(&error));
        let sent = tokio::time::timeout(WRITE_TIMEOUT, stream.write_all(response.as_bytes())).await;
        if !matches!(sent, Ok(Ok(()))) {
            return client.admission.record_error();
        }
    }
}

/// Reads the next line, including its terminator. Returns `None` once the client has disconnected. An
/// overlong line is truncated.
async fn next_line(stream: &mut BufReader<BoxStream>) -> std::io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    loop {
        let buffered = stream.fill_buf().await?;
        if buffered.is_empty() {
            return Ok(None);
        }
        let end = buffered.iter().position(|byte| *byte == b'\n');
        let consumed = end.map_or(buffered.len(), |index| index + 1);
        // Keep one byte more than the limit, so that the caller can detect an overlong line.
        let capacity = (MAX_LINE_BYTES + 1).saturating_sub(line.len());
        line.extend(buffered.iter().take(consumed.min(capacity)));
        stream.consume(consumed);
        if end.is_some() {
            return Ok(Some(line));
        }
    }
}

async fn handle_line(api: &Api, context: &RequestContext, line: &[u8]) -> Result<String, ApiError> {
    if line.len() > MAX_LINE_BYTES {
        return Err(invalid(format!("line is too long: the limit is {MAX_LINE_BYTES} bytes")));
    }
    let line = std::str::from_utf8(line).map_err(|_| invalid("line is not valid UTF-8"))?;
    let mut tokens = line.trim_end_matches(['\r', '\n']).splitn(4, ' ');
    match (tokens.next(), tokens.next(), tokens.next(), tokens.next()) {
        (Some("PUT"), Some(topic), Some(key), Some(value)) => put(api, context, topic, [key, value]).await,
        (Some("GET"), Some(topic), Some(partition), Some(offset)) => {
            get(api, context, topic, [partition, offset]).await
        }
        (Some("TOPICS"), None, ..) => list_topics(api, context),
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
    let record = UnencodedRecord { key: bytes(key), value: bytes(value), ..UnencodedRecord::default() };
    let item = ProduceItem {
        topic: topic.to_owned(),
        partition: None,
        payload: ProducePayload::Records(vec![record]),
    };
    let request = ProduceRequest { acks: Acks::All, items: vec![item], idempotency_key: None };
    let outcome = api.produce.produce(context, request).await?.pop().ok_or_else(missing_result)?;
    let offset = outcome.result?.base_offset.ok_or_else(missing_result)?;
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
    let item = PartitionFetchRequest {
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
    let fetched = api.records.fetch(context, request).await?.pop().ok_or_else(missing_result)?.result?;
    let Some(batch) = fetched.batches.first() else { return Ok("NOTHING\n".to_owned()) };
    let records = decode_records(batch, INFLATED_BYTES_MAX)?;
    let Some(record) = records.into_iter().find(|record| record.offset >= offset) else {
        return Ok("NOTHING\n".to_owned());
    };
    let text = |bytes: Option<Bytes>| sanitize(&bytes.unwrap_or_default());
    Ok(format!("RECORD {} {} {}\n", record.offset.0, text(record.key), text(record.value)))
}

fn list_topics(api: &Api, context: &RequestContext) -> Result<String, ApiError> {
    let topics = api.topics.describe_topics(context, &[])?.into_iter();
    let lines = topics.map(|entry| {
        let topic = entry.result?;
        Ok(format!("TOPIC {} {}\n", topic.name, topic.partitions.len()))
    });
    Ok(lines.collect::<Result<String, ApiError>>()? + "END\n")
}

/// Converts bytes to text that is safe inside a response line, replacing control characters and invalid
/// UTF-8.
fn sanitize(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(char::is_control, "\u{fffd}")
}

fn error_line(error: &ApiError) -> String {
    format!("ERROR {}\n", sanitize(format!("{error:#}").as_bytes()))
}

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

fn missing_result() -> ApiError {
    ApiError::new(ErrorCode::Internal, "the request returned no result")
}
