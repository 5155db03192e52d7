//! Records that are written all or none, and offsets that are committed with them.
//!
//! They wait here until the application commits, and travel in one call. A broker runs the transaction, and recognises a repeated call by
//! its key.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::{Producer, ProducerRecord};
use crate::any_broker::ask;
use crate::error::{ClientError, SendError};
use crate::group::GroupConsumer;
use crate::time::ms;

/// Bytes of one transaction: less than a message may have, with room for what stands around the records.
const BYTES_MAX: usize = 12 << 20;
/// Bytes that a record takes beside its key, value and headers.
const AROUND: usize = 32;

/// Records for any topics, all of which readers see at once, or none. Dropping it writes nothing.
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
    /// By it brokers recognise a repetition.
    key: String,
    /// True after a call of which nobody knows how it ended.
    is_in_doubt: bool,
}

impl Producer {
    /// Begins a transaction. It takes at most 12 MiB of records, and no records that appear later.
    #[must_use]
    pub fn begin(&self) -> Transaction {
        let random = &self.shared.core.random;
        let key = Uuid::from_u64_pair(random.next(), random.next()).simple().to_string();
        Transaction {
            producer: self.clone(),
            partitions: BTreeMap::new(),
            commit: None,
            bytes: 0,
            key,
            is_in_doubt: false,
        }
    }
}

impl Transaction {
    /// Adds a record.
    ///
    /// # Errors
    /// [`SendError::Refused`] if there is no room for it; what was added before stays.
    pub fn send(&mut self, record: ProducerRecord) -> Result<(), SendError> {
        let length = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
        let headers: usize =
            record.headers.iter().map(|(name, value)| name.len() + value.len() + AROUND).sum();
        let bytes = self.bytes + AROUND + length(&record.key) + length(&record.value) + headers;
        if bytes > BYTES_MAX {
            let message = format!("the transaction exceeds the size limit of {} MiB", BYTES_MAX >> 20);
            return Err(SendError::Refused(ApiError::new(ErrorCode::RequestTooLarge, message)));
        }
        self.bytes = bytes;
        let timestamp_ms = self.producer.shared.timestamp(&record);
        let plain = pb::Record { key: record.key, value: record.value, timestamp_ms, ..Default::default() };
        let place = (record.topic, record.partition);
        self.partitions.entry(place).or_default().push(plain.with_headers(record.headers));
        Ok(())
    }

    /// Commits what this consumer has returned so far, together with the records. It must commit nothing by itself: choose
    /// [`Guarantee::Manual`](crate::Guarantee::Manual).
    pub fn send_offsets(&mut self, consumer: &GroupConsumer) {
        self.commit = consumer.returned();
    }

    /// Writes everything. Once this returns, readers see all of it.
    ///
    /// # Errors
    /// [`ClientError::Failed`]: nothing was written or committed. With `NotOwner`, `StaleGeneration` or `UnknownMember` the partitions
    /// belong to another member by now, which processes their records. [`ClientError::Unknown`]: it may have been; call this again to
    /// learn that.
    ///
    /// # Cancel safety
    /// As after [`ClientError::Unknown`].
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
            idempotency_key: self.key.clone(),
        };
        let core = &self.producer.shared.core;
        let answer = match ask!(core, Recognised, transactions.produce_atomically(request), ms(timeout_ms)) {
            Ok(answer) => answer,
            // That nobody could be asked says nothing about an earlier call.
            Err(ClientError::Failed(error)) if self.is_in_doubt && error.retriable() => {
                return Err(ClientError::Unknown(error));
            }
            Err(error) => {
                self.is_in_doubt |= matches!(error, ClientError::Unknown(_));
                return Err(error);
            }
        };
        match answer.results.into_iter().find_map(|result| result.error) {
            None => Ok(()),
            Some(error) => Err(ClientError::Failed(error.into())),
        }
    }

    /// Writes nothing.
    pub fn abort(self) {}
}
