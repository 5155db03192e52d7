//! Produces the records of a WebSocket client in the order in which it sent them.
//!
//! Each topic has at most one request in flight, because later records could overtake earlier ones when
//! requests are forwarded to another broker. Records that arrive in the meantime are batched into the next
//! request.

use std::collections::BTreeMap;

use api::{Api, RequestContext};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use serde_json::Value;
use tokio::time::Instant;
use wire::error_code::ErrorCode;
use wire::limits::BATCH_BYTES_DEFAULT;

use super::messages::{self, NewMessage, Outgoing, Written};
use super::operation::WITHIN;
use crate::problem::Problem;

/// Limits on the number and approximate size of a client's unacknowledged records. At either limit, no more
/// are read from the socket.
const WRITES_MAX: usize = 1_000;
const WRITES_BYTES: usize = 16 << 20;
/// Maximum size of the client messages in one produce request. The encoded records are smaller, so they fit
/// within the default batch size limit.
const REQUEST_BYTES: usize = BATCH_BYTES_DEFAULT - (128 << 10);

/// The client's ID for a record, and the result of writing it.
pub(super) type Answer = (Value, Result<Written, Problem>);

/// The queued and in-flight writes of one WebSocket client.
pub(super) struct Writes {
    api: Api,
    context: RequestContext,
    /// The topics that have a request in flight, each with the records queued behind it.
    topics: BTreeMap<String, Vec<Waiting>>,
    requests: FuturesUnordered<BoxFuture<'static, Finished>>,
    /// Number of records without a result yet. `bytes` is the size of their client messages.
    count: usize,
    bytes: usize,
}

struct Waiting {
    message: Outgoing,
    id: Value,
    bytes: usize,
}

/// A completed produce request.
struct Finished {
    topic: String,
    bytes: usize,
    answers: Vec<Answer>,
}

impl Writes {
    pub(super) fn new(api: Api, context: RequestContext) -> Self {
        let (topics, requests) = (BTreeMap::new(), FuturesUnordered::new());
        Self { api, context, topics, requests, count: 0, bytes: 0 }
    }

    /// Returns false while no more records should be read from the client.
    pub(super) fn has_room(&self) -> bool {
        self.count < WRITES_MAX && self.bytes < WRITES_BYTES
    }

    /// Queues a record for writing. `bytes` is the size of the client's message.
    ///
    /// # Errors
    /// The record is invalid.
    pub(super) fn push(&mut self, new: NewMessage, id: Value, bytes: usize) -> Result<(), Problem> {
        let waiting = Waiting { message: new.into_outgoing()?, id, bytes };
        self.count += 1;
        self.bytes += bytes;
        match self.topics.get_mut(&waiting.message.topic) {
            Some(others) => others.push(waiting),
            None => self.begin(waiting.message.topic.clone(), vec![waiting]),
        }
        Ok(())
    }

    /// Waits for the next completed request and returns its results, or `None` if no request is in flight.
    ///
    /// # Cancel safety
    /// Cancel safe: results that were not returned are returned by the next call.
    pub(super) async fn next(&mut self) -> Option<Vec<Answer>> {
        let Finished { topic, bytes, answers } = self.requests.next().await?;
        self.count -= answers.len();
        self.bytes -= bytes;
        let waiting = self.topics.remove(&topic).unwrap_or_default();
        if !waiting.is_empty() {
            self.begin(topic, waiting);
        }
        Some(answers)
    }

    /// Starts a request with as many of the first `messages` as possible, and queues the rest.
    fn begin(&mut self, topic: String, mut messages: Vec<Waiting>) {
        let others = messages.split_off(together(&messages));
        self.topics.insert(topic.clone(), others);
        let (api, context) = (self.api.clone(), self.context.until(Instant::now() + WITHIN));
        let writing = async move {
            let bytes: usize = messages.iter().map(|waiting| waiting.bytes).sum();
            let answers = write(&api, &context, messages).await;
            Finished { topic, bytes, answers }
        };
        self.requests.push(writing.boxed());
    }
}

/// Returns how many of the first records can share one request. They must have the same `acks`, and either
/// all or none must specify a partition; otherwise they could be reordered.
fn together(messages: &[Waiting]) -> usize {
    let Some(Waiting { message: first, .. }) = messages.first() else { return 0 };
    let mut sum = 0;
    let fits = |Waiting { message, bytes, .. }: &&Waiting| {
        sum += *bytes;
        let is_alike = message.acks == first.acks && message.partition.is_some() == first.partition.is_some();
        is_alike && sum <= REQUEST_BYTES
    };
    messages.iter().take_while(fits).count().max(1)
}

/// Writes records to one topic. Records that are rejected together are split in half and retried in order,
/// because the topic may only accept smaller batches or may reject just one of them.
async fn write(api: &Api, context: &RequestContext, messages: Vec<Waiting>) -> Vec<Answer> {
    let (mut answers, mut rows) = (Vec::with_capacity(messages.len()), vec![messages]);
    while let Some(row) = rows.pop() {
        let Some(Waiting { message: first, .. }) = row.first() else { continue };
        let (is_alone, mut refused) = (row.len() == 1, Vec::new());
        let records = row.iter().map(|waiting| (waiting.message.partition, waiting.message.record.clone()));
        let written =
            messages::write(api, context, (&first.topic, first.acks, None), (records.collect(), false)).await;
        let written = written.unwrap_or_else(|error| row.iter().map(|_| Err(error.clone())).collect());
        for (waiting, written) in row.into_iter().zip(written) {
            match written {
                Err(error) if is_of_records(error.code) && !is_alone => refused.push(waiting),
                written => answers.push((waiting.id, written.map_err(Problem::from))),
            }
        }
        let second = refused.split_off(refused.len().div_ceil(2));
        rows.extend([second, refused].into_iter().filter(|half| !half.is_empty()));
    }
    answers
}

/// Returns true if the error depends on the records, so that a subset of them might be accepted.
fn is_of_records(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::RecordTooLarge | ErrorCode::InvalidRecord)
}

#[cfg(test)]
mod tests {
    use api::{Acks, PlainRecord};
    use wire::ids::PartitionIndex;

    use super::*;

    fn waiting(partition: Option<u32>, acks: Acks, bytes: usize) -> Waiting {
        let (partition, record) = (partition.map(PartitionIndex), PlainRecord::default());
        Waiting { message: Outgoing { topic: "t".into(), partition, acks, record }, id: Value::Null, bytes }
    }

    #[test]
    fn only_what_keeps_its_order_goes_together() {
        let message = || waiting(None, Acks::All, 100);
        assert_eq!(together(&[message(), message()]), 2);
        assert_eq!(together(&[message(), waiting(Some(0), Acks::All, 100), message()]), 1);
        assert_eq!(together(&[waiting(Some(0), Acks::All, 9), waiting(Some(1), Acks::All, 9), message()]), 2);
        assert_eq!(together(&[message(), message(), waiting(None, Acks::None, 100)]), 2);
        let large = || waiting(None, Acks::All, REQUEST_BYTES);
        assert_eq!((together(&[large(), message()]), together(&[message(), large()])), (1, 1));
        assert_eq!(together(&[waiting(None, Acks::All, 2 * REQUEST_BYTES), message()]), 1);
    }
}
