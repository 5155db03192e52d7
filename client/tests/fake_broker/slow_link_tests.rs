//! Transfers that take much longer than any timeout of the client.

use std::time::Duration;

use altair_client::{Client, Compression, ConsumerConfig, ProducerConfig, ProducerRecord};
use tokio::time::timeout;
use wire::record::RecordBatchBuilder;

use crate::consumer_tests::consumer;
use crate::fake_cluster::FakeCluster;

const BYTES_PER_SECOND: u32 = 100_000;
const RECORD_BYTES: usize = 10_000;
const RECORDS: u32 = 300;
/// Three times as long as the link needs for the records.
const TIMEOUT: Duration = Duration::from_secs(90);

#[tokio::test(start_paused = true)]
async fn consumer_reads_responses_that_take_longer_than_the_grace_period() {
    let cluster = FakeCluster::start(1, "t", 1);
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.push(1_000, None, Some(&[7; RECORD_BYTES]), &[]);
    let batch = builder.build().unwrap();
    (0..RECORDS)
        .for_each(|_| _ = cluster.with_partition("t", 0, |partition| partition.append(&batch).unwrap()));
    cluster.limit_bandwidth(BYTES_PER_SECOND);
    let mut consumer = consumer(&cluster, ConsumerConfig::default()).await;
    consumer.assign_topic("t").await.unwrap();
    let mut received = 0;
    let read_all = async {
        while received < RECORDS as usize {
            received += consumer.poll(Duration::from_secs(1)).await.unwrap().len();
        }
    };
    assert!(timeout(TIMEOUT, read_all).await.is_ok(), "received {received} records");
}

#[tokio::test(start_paused = true)]
async fn producer_resends_nothing_while_its_earlier_requests_get_responses() {
    let (cluster, partitions) = (FakeCluster::start(1, "t", 20), 20);
    cluster.limit_bandwidth(BYTES_PER_SECOND);
    let producer =
        Client::connect(cluster.config()).await.unwrap().producer(ProducerConfig::default()).unwrap();
    let mut deliveries = Vec::new();
    for number in 0..RECORDS {
        let record = ProducerRecord::new("t", vec![7; RECORD_BYTES]).partition(number % partitions);
        deliveries.push(producer.send(record).await.unwrap());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    timeout(TIMEOUT, futures::future::try_join_all(deliveries)).await.unwrap().unwrap();
    assert_eq!(producer.metrics().retries, 0);
}
