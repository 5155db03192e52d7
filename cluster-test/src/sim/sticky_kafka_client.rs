//! A Kafka client for one partition, which is as reluctant to move as real ones are.
//!
//! It keeps one connection, and asks that broker for metadata only after an error. It tries another broker only when the
//! connection fails, and knows only the brokers in its latest metadata.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::{Buf as _, Bytes};
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{Compression, RecordBatchBuilder, decode_records, split_batches};

use crate::sim::kafka_client::KafkaConnection;
use crate::sim::sim_cluster::SimCluster;

/// API key and version of each request.
const PRODUCE: (i16, i16) = (0, 3);
const FETCH: (i16, i16) = (1, 4);
const METADATA: (i16, i16) = (3, 1);
/// No transactional ID, `acks=all`, and a timeout of 30 s.
const PRODUCE_PREFIX: [u8; 8] = [0xff, 0xff, 0xff, 0xff, 0, 0, 0x75, 0x30];
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

pub(super) struct StickyKafkaClient {
    topic: &'static str,
    partition: u32,
    /// The connection leads to the first of these.
    brokers: VecDeque<u32>,
    connection: Option<KafkaConnection>,
    is_at_leader: bool,
}

impl StickyKafkaClient {
    /// Creates a client that knows all `brokers`, and tries the broker `first` before the others.
    pub(super) fn new(topic: &'static str, partition: u32, first: u32, brokers: u32) -> Self {
        Self {
            topic,
            partition,
            brokers: (first..=brokers).chain(1..first).collect(),
            connection: None,
            is_at_leader: false,
        }
    }

    /// Writes a record with `acks=all`, and returns its offset.
    pub(super) async fn produce(&mut self, value: u64) -> Result<u64> {
        Ok(self.call_leader(PRODUCE, &PRODUCE_PREFIX, &encode_record(value)?).await?.try_get_u64()?)
    }

    /// Sends a record to the current broker without retries, and returns the error code.
    pub(super) async fn produce_once(&mut self, value: u64) -> Result<i16> {
        Ok(self.call(PRODUCE, &PRODUCE_PREFIX, &encode_record(value)?).await?.try_get_i16()?)
    }

    /// Waits briefly for the records from `offset`, and returns their values.
    pub(super) async fn fetch(&mut self, offset: u64) -> Result<Vec<u64>> {
        // No replica ID, the wait, the minimum and maximum size, and the isolation level.
        let prefix = [&[-1, 500, 1, 1 << 20].map(i32::to_be_bytes).concat()[..], &[0]].concat();
        let fields = [&offset.to_be_bytes()[..], &(1_u32 << 20).to_be_bytes()].concat();
        let response = self.call_leader(FETCH, &prefix, &fields).await?;
        let mut values = Vec::new();
        // The records follow two offsets, the empty list of aborted transactions, and their length.
        for batch in split_batches(response.slice(8 + 8 + 4 + 4..)) {
            for record in decode_records(&batch?.1, INFLATED_BYTES_MAX)? {
                values.push(record.value.unwrap_or_default().try_get_u64()?);
            }
        }
        Ok(values)
    }

    /// Repeats a request until it succeeds. Returns the partition's response after its error code.
    async fn call_leader(&mut self, api: (i16, i16), prefix: &[u8], fields: &[u8]) -> Result<Bytes> {
        loop {
            if (self.is_at_leader || self.move_to_leader().await.is_ok())
                && let Ok(mut response) = self.call(api, prefix, fields).await
                && response.try_get_i16()? == 0
            {
                self.is_at_leader = true;
                return Ok(response);
            }
            self.is_at_leader = false;
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    /// Returns the partition's response from its error code.
    async fn call(&mut self, api: (i16, i16), prefix: &[u8], fields: &[u8]) -> Result<Bytes> {
        let selector =
            [&self.topic_list()?[..], &1_u32.to_be_bytes(), &self.partition.to_be_bytes()].concat();
        let throttle_time_len = if api == FETCH { 4 } else { 0 };
        let response = self.exchange(api, &[prefix, &selector, fields].concat()).await?;
        Ok(response.slice(throttle_time_len + selector.len()..))
    }

    async fn move_to_leader(&mut self) -> Result<()> {
        let response = self.exchange(METADATA, &self.topic_list()?).await?;
        let (brokers, leader) = parse_metadata(response, self.partition)?;
        ensure!(!brokers.is_empty(), "the metadata lists no broker");
        let previous = std::mem::replace(&mut self.brokers, brokers)[0];
        let index = self.brokers.iter().position(|broker| *broker == leader.unwrap_or(previous));
        self.brokers.rotate_left(index.unwrap_or(0));
        self.connection.take_if(|_| self.brokers[0] != previous);
        leader.map(drop).context("the partition has no leader")
    }

    async fn exchange(&mut self, api: (i16, i16), body: &[u8]) -> Result<Bytes> {
        let result = async {
            let mut connection = match self.connection.take() {
                Some(connection) => connection,
                None => KafkaConnection::open(&SimCluster::Original.host_name(self.brokers[0])).await?,
            };
            let response = connection.exchange(api, body).await?;
            self.connection = Some(connection);
            anyhow::Ok(response)
        };
        result.await.inspect_err(|_| self.brokers.rotate_left(1))
    }

    fn topic_list(&self) -> Result<Vec<u8>> {
        Ok([&1_u32.to_be_bytes()[..], &u16::try_from(self.topic.len())?.to_be_bytes(), self.topic.as_bytes()]
            .concat())
    }
}

fn encode_record(value: u64) -> Result<Vec<u8>> {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.push(0, None, Some(&value.to_be_bytes()), &[]);
    let batch = builder.build()?;
    Ok([&u32::try_from(batch.len())?.to_be_bytes()[..], &batch].concat())
}

/// Returns the brokers, and the leader of a partition of the only topic.
fn parse_metadata(mut response: Bytes, partition: u32) -> Result<(VecDeque<u32>, Option<u32>)> {
    let skip_string =
        |bytes: &mut Bytes| bytes.try_get_i16().map(|len| bytes.advance(usize::try_from(len).unwrap_or(0)));
    let skip_ids = |bytes: &mut Bytes| bytes.try_get_u32().map(|count| bytes.advance(4 * count as usize));
    let mut brokers = VecDeque::new();
    for _ in 0..response.try_get_u32()? {
        brokers.push_back(response.try_get_u32()?);
        // The host, the port and the rack.
        skip_string(&mut response)?;
        response.advance(4);
        skip_string(&mut response)?;
    }
    // The controller, the number of topics, and the topic's error code, name and internal flag.
    response.advance(4 + 4 + 2);
    skip_string(&mut response)?;
    response.advance(1);
    for _ in 0..response.try_get_u32()? {
        let (_error_code, index, leader) =
            (response.try_get_i16()?, response.try_get_u32()?, response.try_get_i32()?);
        if index == partition {
            return Ok((brokers, u32::try_from(leader).ok()));
        }
        // The replicas and the ISR.
        skip_ids(&mut response)?;
        skip_ids(&mut response)?;
    }
    Ok((brokers, None))
}
