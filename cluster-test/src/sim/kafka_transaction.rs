//! A transaction over the Kafka protocol. The SDK's transactions are single requests, so they
//! can neither stay open nor abort on demand.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use bytes::{Buf as _, Bytes};
use client::Client;
use wire::ids::ProducerId;
use wire::record::{Compression, RecordBatchBuilder, set_transaction};

use super::kafka_client::exchange;
use super::sim_cluster::SimCluster;

/// API key and version of each request.
const PRODUCE: (i16, i16) = (0, 3);
const FIND_COORDINATOR: (i16, i16) = (10, 1);
const INIT_PRODUCER_ID: (i16, i16) = (22, 0);
const ADD_PARTITIONS_TO_TXN: (i16, i16) = (24, 0);
const END_TXN: (i16, i16) = (26, 0);
const KEY_TYPE_TRANSACTION: u8 = 1;
const ACKS_ALL: i16 = -1;
/// The timeout of a produce request, and of a transaction with one record.
const TIMEOUT_MS: i32 = 3_000;
/// Length of the throttle time, which most responses start with.
const THROTTLE_LEN: usize = 4;

/// An open transaction.
pub(super) struct KafkaTransaction {
    cluster: SimCluster,
    /// The encoded transactional ID.
    id: Vec<u8>,
    /// The host name of the coordinator.
    coordinator: String,
    /// The encoded transactional ID, producer ID and producer epoch.
    producer: Vec<u8>,
    /// The next sequence number of each partition.
    sequences: BTreeMap<(String, u32), u16>,
}

impl KafkaTransaction {
    /// Aborts any earlier transaction with this ID, opens a new one, and writes a record to partition 0.
    pub(super) async fn write(
        client: &Client,
        cluster: SimCluster,
        id: &str,
        topic: &str,
        key: &[u8],
        value: &[u8],
    ) -> Result<Self> {
        let leader = find_leader(client, cluster, topic, 0).await?;
        let mut transaction = Self::begin(&leader, cluster, id, TIMEOUT_MS).await?;
        transaction.append(&leader, topic, 0, key, value).await?;
        Ok(transaction)
    }

    /// Aborts any earlier transaction with this ID. `host` is any running broker.
    pub(super) async fn begin(host: &str, cluster: SimCluster, id: &str, timeout_ms: i32) -> Result<Self> {
        let id = encode_string(id)?;
        let mut this = Self {
            cluster,
            producer: id.clone(),
            id,
            coordinator: String::new(),
            sequences: BTreeMap::new(),
        };
        this.find_coordinator(host).await?;
        let fields: [&[u8]; 2] = [&this.id, &timeout_ms.to_be_bytes()];
        this.producer.extend(call(&this.coordinator, INIT_PRODUCER_ID, &fields, THROTTLE_LEN).await?);
        Ok(this)
    }

    /// Asks the broker `host` where to send the following requests.
    pub(super) async fn find_coordinator(&mut self, host: &str) -> Result<()> {
        let mut found =
            call(host, FIND_COORDINATOR, &[&self.id, &[KEY_TYPE_TRANSACTION]], THROTTLE_LEN).await?;
        let message_len = usize::try_from(found.try_get_i16()?).unwrap_or(0);
        self.coordinator =
            self.cluster.host_name(found.split_off(message_len.min(found.len())).try_get_u32()?);
        Ok(())
    }

    /// Writes a record, and returns its offset.
    pub(super) async fn append(
        &mut self,
        leader: &str,
        topic: &str,
        partition: u32,
        key: &[u8],
        value: &[u8],
    ) -> Result<u64> {
        let Self { id, coordinator, producer, sequences, .. } = self;
        let sequence = sequences.entry((topic.to_owned(), partition)).or_default();
        let (mut initialized, timeout) = (&producer[id.len()..], TIMEOUT_MS.to_be_bytes());
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(1, Some(key), Some(value), &[]);
        let mut batch = Vec::from(builder.build()?);
        set_transaction(
            &mut batch,
            ProducerId(initialized.try_get_u64()?),
            initialized.try_get_u16()?,
            (*sequence).into(),
        );
        // A list of one topic with a list of one partition. Responses repeat it before the error code.
        let partition = [
            &1_i32.to_be_bytes()[..],
            &encode_string(topic)?,
            &1_i32.to_be_bytes(),
            &partition.to_be_bytes(),
        ]
        .concat();
        call(coordinator, ADD_PARTITIONS_TO_TXN, &[producer, &partition], THROTTLE_LEN + partition.len())
            .await?;
        let batch_len = i32::try_from(batch.len())?.to_be_bytes();
        let fields: [&[u8]; 6] = [id, &ACKS_ALL.to_be_bytes(), &timeout, &partition, &batch_len, &batch];
        let offset = call(leader, PRODUCE, &fields, partition.len()).await?.try_get_u64()?;
        *sequence += 1;
        Ok(offset)
    }

    /// Commits or aborts the transaction. After an error its outcome is unknown.
    pub(super) async fn end(self, should_commit: bool) -> Result<()> {
        call(&self.coordinator, END_TXN, &[&self.producer, &[should_commit.into()]], THROTTLE_LEN)
            .await
            .map(drop)
    }
}

/// Returns the host name of a partition's leader.
pub(super) async fn find_leader(
    client: &Client,
    cluster: SimCluster,
    topic: &str,
    partition: u32,
) -> Result<String> {
    let topics = client.admin().metadata(vec![topic.to_owned()]).await?.topics;
    let leader = topics.first().and_then(|topic| topic.partitions.get(partition as usize)?.leader);
    Ok(cluster.host_name(leader.context("no leader")?))
}

/// Sends a request, checks the error code at `error_position` of the response, and returns what follows it.
async fn call(host: &str, api: (i16, i16), fields: &[&[u8]], error_position: usize) -> Result<Bytes> {
    let mut response = exchange(host, api, &fields.concat()).await?;
    response.advance(error_position.min(response.len()));
    let error_code = response.try_get_i16()?;
    ensure!(error_code == 0, "request {api:?} failed with error code {error_code}");
    Ok(response)
}

fn encode_string(text: &str) -> Result<Vec<u8>> {
    Ok([&i16::try_from(text.len())?.to_be_bytes(), text.as_bytes()].concat())
}
