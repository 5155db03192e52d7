//! Writes, reads and configures the topic `t`, mostly with Kafka requests.

use api::{Api, InitTransactionalProducerRequest, TransactionOutcome};
use bytes::{Buf as _, BufMut as _};
use wire::ids::{PartitionIndex, TopicPartition};
use wire::record::{Compression, RecordBatchBuilder, set_transaction};

use super::kafka::{PRODUCE, RawKafkaClient, encode_string};
use super::rest::{get, http};
use super::{TestBroker, context, poll_until};

const LIST_OFFSETS: i16 = 2;
const DELETE_RECORDS: i16 = 21;
const ALTER_CONFIGS: i16 = 33;

/// Values of the messages of topic `t` that REST returns for a query, separated by spaces.
pub async fn rest_values(broker: &TestBroker, query: &str) -> String {
    let (status, page) = get(http(broker), &format!("/api/v1/topics/t/messages?{query}")).await;
    assert_eq!(status, 200, "{page}");
    let values =
        page["messages"].as_array().unwrap().iter().map(|message| message["value"].as_str().unwrap());
    values.collect::<Vec<_>>().join(" ")
}

/// Writes a transaction with one record per timestamp to a partition of topic `t`. The transaction stays open
/// if `outcome` is `None`.
pub async fn write_transaction(
    broker: &TestBroker,
    partition: u16,
    timestamps: &[i64],
    outcome: Option<TransactionOutcome>,
) {
    let api: &Api = broker.node.api();
    let id = format!("writer-{}", timestamps[0]);
    let request =
        InitTransactionalProducerRequest { id: id.clone(), current_producer: None, timeout_ms: 600_000 };
    let producer = api.transactions.init_transactional_producer(&context(), request).await.unwrap();
    let topic_partition =
        TopicPartition { topic: "t".to_owned(), partition: PartitionIndex(partition.into()) };
    assert!(
        api.transactions
            .add_partitions_to_transaction(&context(), (id.clone(), producer), vec![topic_partition])
            .await
            .unwrap()
            .is_empty()
    );
    let mut builder = RecordBatchBuilder::new(Compression::None);
    for timestamp in timestamps {
        builder.push(*timestamp, None, Some(format!("v{timestamp}").as_bytes()), &[]);
    }
    let mut batch = Vec::from(builder.build().unwrap());
    set_transaction(&mut batch, producer.id, producer.epoch, 0);
    let mut body = encode_string(&id);
    body.put_i16(-1);
    body.put_i32(10_000);
    put_partition(&mut body, partition);
    body.put_u32(u32::try_from(batch.len()).unwrap());
    body.extend(batch);
    let mut response = RawKafkaClient::connect(broker).await.call(PRODUCE, 3, &body).await;
    response.advance(PARTITION_LEN);
    assert_eq!(response.get_i16(), 0);
    let base = response.get_i64();
    if let Some(outcome) = outcome {
        api.transactions.end_transaction(&context(), (id, producer), outcome, false).await.unwrap();
        let last_stable_offset = async || list_offset(broker, partition, true, -1).await;
        poll_until(last_stable_offset, |offset| *offset > base).await;
    }
}

/// Number of bytes that [`put_partition`] writes.
const PARTITION_LEN: usize = 15;

/// Encodes the start of a topic array that contains one partition of topic `t`.
fn put_partition(body: &mut Vec<u8>, partition: u16) {
    body.put_i32(1);
    body.extend(encode_string("t"));
    body.put_i32(1);
    body.put_i32(partition.into());
}

pub async fn list_offset(broker: &TestBroker, partition: u16, read_committed: bool, timestamp: i64) -> i64 {
    let mut body = Vec::new();
    body.put_i32(-1);
    body.put_u8(read_committed.into());
    put_partition(&mut body, partition);
    body.put_i64(timestamp);
    let mut response = RawKafkaClient::connect(broker).await.call(LIST_OFFSETS, 2, &body).await;
    response.advance(4 + PARTITION_LEN);
    assert_eq!(response.get_i16(), 0);
    response.advance(8);
    response.get_i64()
}

/// Sends DeleteRecords and returns the new log start offset and the error code.
pub async fn delete_records(broker: &TestBroker, before: i64) -> (i64, i16) {
    let mut body = Vec::new();
    put_partition(&mut body, 0);
    body.put_i64(before);
    body.put_i32(10_000);
    let mut response = RawKafkaClient::connect(broker).await.call(DELETE_RECORDS, 0, &body).await;
    response.advance(4 + PARTITION_LEN);
    (response.get_i64(), response.get_i16())
}

/// Replaces the settings of topic `t`; returns the error code.
pub async fn alter_configs(broker: &TestBroker, settings: &[(&str, &str)]) -> i16 {
    let mut body = Vec::new();
    body.put_i32(1);
    body.put_i8(2);
    body.extend(encode_string("t"));
    body.put_u32(u32::try_from(settings.len()).unwrap());
    body.extend(
        settings.iter().flat_map(|(name, value)| [encode_string(name), encode_string(value)].concat()),
    );
    body.put_u8(0);
    let mut response = RawKafkaClient::connect(broker).await.call(ALTER_CONFIGS, 0, &body).await;
    response.advance(8);
    response.get_i16()
}
