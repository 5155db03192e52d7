//! Transactions: records that are written atomically, together with consumer offsets.
//!
//! The records are buffered in the client until the application commits, and are then sent in one request. A
//! broker runs the transaction, and deduplicates retries by idempotency key.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::record::RecordDelayAndTtl;
use super::{Producer, ProducerRecord};
use crate::any_broker_rpc::call_any_broker;
use crate::error::{ClientError, SendError};
use crate::group::GroupConsumer;
use crate::time::ms;

/// Maximum size of a transaction. It is below the gRPC message limit, to leave room for the request overhead.
const MAX_TRANSACTION_BYTES: usize = 12 << 20;
/// Estimated encoding overhead of each record and each header, in bytes.
const ENCODING_OVERHEAD: usize = 32;

/// A set of records, for any topics, that become visible to consumers atomically: either all of them or none.
/// Dropping the transaction without committing writes nothing.
///
/// ```no_run
/// # async fn run(client: altair_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use altair_client::{ProducerConfig, ProducerRecord};
///
/// let producer = client.producer(ProducerConfig::default())?;
/// let mut transfer = producer.begin();
/// transfer.send(ProducerRecord::new("debits", "10").key("alice"))?;
/// transfer.send(ProducerRecord::new("credits", "10").key("bob"))?;
/// transfer.commit().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Transaction {
    producer: Producer,
    partitions: BTreeMap<(Arc<str>, Option<u32>), Vec<pb::Record>>,
    commit: Option<pb::CommitOffsetsRequest>,
    bytes: usize,
    /// The key by which brokers deduplicate retries of the commit.
    idempotency_key: String,
    /// True after a commit attempt ended with an unknown outcome.
    has_unknown_outcome: bool,
}

impl Producer {
    /// Begins a transaction. A transaction can hold at most 12 MiB of records, and does not support delayed
    /// records.
    #[must_use]
    pub fn begin(&self) -> Transaction {
        let random = &self.inner.core.random;
        let idempotency_key = Uuid::from_u64_pair(random.next(), random.next()).simple().to_string();
        Transaction {
            producer: self.clone(),
            partitions: BTreeMap::new(),
            commit: None,
            bytes: 0,
            idempotency_key,
            has_unknown_outcome: false,
        }
    }
}

impl Transaction {
    /// Adds a record to the transaction.
    ///
    /// # Errors
    /// Returns [`SendError::Refused`] if the record would exceed the transaction's size limit, or if it has a
    /// delay, delivery time or TTL. Previously added records remain in the transaction.
    pub fn send(&mut self, record: ProducerRecord) -> Result<(), SendError> {
        if RecordDelayAndTtl::from_headers(&record.headers).is_some() {
            let message = "records with a delay, delivery time or TTL cannot be part of a transaction";
            return Err(SendError::Refused(ApiError::new(ErrorCode::InvalidRequest, message)));
        }
        let length = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
        let headers: usize =
            record.headers.iter().map(|(name, value)| name.len() + value.len() + ENCODING_OVERHEAD).sum();
        let bytes = self.bytes + ENCODING_OVERHEAD + length(&record.key) + length(&record.value) + headers;
        if bytes > MAX_TRANSACTION_BYTES {
            let message =
                format!("the transaction exceeds the size limit of {} MiB", MAX_TRANSACTION_BYTES >> 20);
            return Err(SendError::Refused(ApiError::new(ErrorCode::RequestTooLarge, message)));
        }
        self.bytes = bytes;
        let timestamp_ms = self.producer.inner.timestamp(&record);
        let proto_record =
            pb::Record { key: record.key, value: record.value, timestamp_ms, ..Default::default() };
        let destination = (record.topic, record.partition);
        self.partitions.entry(destination).or_default().push(proto_record.with_headers(record.headers));
        Ok(())
    }

    /// Includes the offsets of the records that `consumer` has returned so far, so that they are committed
    /// atomically with the transaction's records. The consumer must not commit offsets itself: use
    /// [`Guarantee::Manual`](crate::Guarantee::Manual).
    pub fn send_offsets(&mut self, consumer: &GroupConsumer) {
        self.commit = consumer.uncommitted_offsets_request();
    }

    /// Commits the transaction. Once this returns successfully, all of its records are visible to consumers.
    ///
    /// # Errors
    /// Returns [`ClientError::Failed`] if nothing was written or committed. The codes `NotOwner`,
    /// `StaleGeneration` and `UnknownMember` mean that the partitions have been reassigned to another member,
    /// which will process their records. Returns [`ClientError::Unknown`] if the transaction may have been
    /// committed. In that case, call `commit` again to find out.
    ///
    /// # Cancel safety
    /// If the call is cancelled, the outcome is unknown, as after [`ClientError::Unknown`].
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        if self.partitions.is_empty() && self.commit.is_none() {
            return Ok(());
        }
        let partitions = self.partitions.iter().map(|((topic, partition), records)| pb::PartitionProduce {
            topic: topic.as_ref().to_owned(),
            partition: *partition,
            records: records.clone(),
            ..Default::default()
        });
        let timeout_ms = self.producer.config().delivery_timeout_ms.min(30_000);
        let request = pb::ProduceAtomicallyRequest {
            timeout_ms,
            partitions: partitions.collect(),
            commit: self.commit.clone(),
            idempotency_key: self.idempotency_key.clone(),
        };
        let core = &self.producer.inner.core;
        let response = match call_any_broker!(
            core,
            Deduplicated,
            transactions.produce_atomically(request),
            ms(timeout_ms)
        ) {
            Ok(response) => response,
            // Failing to reach a broker does not resolve an earlier attempt whose outcome is unknown.
            Err(ClientError::Failed(error)) if self.has_unknown_outcome && error.retriable() => {
                return Err(ClientError::Unknown(error));
            }
            Err(error) => {
                self.has_unknown_outcome |= matches!(error, ClientError::Unknown(_));
                return Err(error);
            }
        };
        match response.results.into_iter().find_map(|result| result.error) {
            None => Ok(()),
            Some(error) => Err(ClientError::Failed(error.into())),
        }
    }

    /// Aborts the transaction without writing anything.
    pub fn abort(self) {}
}
