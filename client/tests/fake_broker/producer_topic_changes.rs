//! Tests of topics that change while a producer writes to them, and of the partitioning of records without a
//! key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use altair_client::{Client, DeliveryError, Producer, ProducerConfig, ProducerRecord};
use tokio::time::{Instant, timeout};
use wire::error_code::ErrorCode;
use wire::murmur2::partition_for_key;

use crate::fake_cluster::{FakeCluster, InjectedProduceFault};

const TIMEOUT: Duration = Duration::from_secs(30);

async fn producer(cluster: &FakeCluster, config: ProducerConfig) -> Producer {
    Client::connect(cluster.config()).await.unwrap().producer(config).unwrap()
}

fn unbatched() -> ProducerConfig {
    ProducerConfig { batch_size: 1, linger_ms: 0, ..ProducerConfig::default() }
}

/// Sends one record per number in `numbers`, cycling through five keys.
async fn send(producer: &Producer, numbers: std::ops::Range<usize>) -> Vec<altair_client::Delivery> {
    let mut deliveries = Vec::new();
    for number in numbers {
        let record = ProducerRecord::new("t", format!("{number:04}")).key(format!("key {}", number % 5));
        deliveries.push(producer.send(record).await.unwrap());
    }
    deliveries
}

#[tokio::test(start_paused = true)]
async fn topic_recreated_with_fewer_partitions_receives_all_records_in_order() {
    let cluster = FakeCluster::start(3, "t", 6);
    let producer = producer(&cluster, unbatched()).await;
    for delivery in send(&producer, 0..20).await {
        delivery.await.unwrap();
    }
    cluster.create("t", 2);
    // These records are partitioned with stale metadata, before the producer learns of the new topic.
    let deliveries = send(&producer, 100..200).await;
    let mut offsets: BTreeMap<u32, BTreeSet<u64>> = BTreeMap::new();
    for delivery in deliveries {
        let receipt = timeout(TIMEOUT, delivery).await.unwrap().unwrap();
        assert!(offsets.entry(receipt.partition).or_default().insert(receipt.offset.unwrap()));
    }
    producer.flush().await.unwrap();
    let logs = [0, 1].map(|index| cluster.with_partition("t", index, |partition| partition.values()));
    assert_eq!(logs.concat().len(), 100);
    // Later records are partitioned with the new partition count.
    for delivery in send(&producer, 200..250).await {
        delivery.await.unwrap();
    }
    for number in 200..250 {
        let key_partition = partition_for_key(format!("key {}", number % 5).as_bytes(), 2).0 as usize;
        let log = cluster.with_partition("t", key_partition, |partition| partition.values());
        assert!(log.contains(&format!("{number:04}")));
        let same_key: Vec<&String> =
            log.iter().filter(|value| value.parse::<usize>().unwrap() % 5 == number % 5).collect();
        assert!(same_key.is_sorted(), "{same_key:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn send_to_removed_explicit_partition_fails() {
    let cluster = FakeCluster::start(1, "t", 4);
    let producer = producer(&cluster, unbatched()).await;
    let record = |partition| ProducerRecord::new("t", "x").partition(partition);
    producer.send(record(3)).await.unwrap().await.unwrap();
    cluster.create("t", 2);
    let (removed, existing) =
        (producer.send(record(3)).await.unwrap(), producer.send(record(1)).await.unwrap());
    let error = timeout(TIMEOUT, removed).await.unwrap().unwrap_err();
    assert!(matches!(&error, DeliveryError::Failed(error) if error.code == ErrorCode::UnknownPartition));
    timeout(TIMEOUT, existing).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn deleted_topic_does_not_block_other_topics() {
    let cluster = FakeCluster::start(3, "t", 1);
    cluster.create("other", 1);
    let config = ProducerConfig { buffer_bytes: 2_048, ..unbatched() };
    let producer = producer(&cluster, config).await;
    producer.send(ProducerRecord::new("other", "x")).await.unwrap().await.unwrap();
    for delivery in send(&producer, 0..5).await {
        delivery.await.unwrap();
    }
    cluster.delete("t");
    let mut lost = Vec::new();
    while producer.buffered_bytes() < 1_900 {
        lost.append(&mut send(&producer, 0..1).await);
    }
    let started = Instant::now();
    let other = timeout(TIMEOUT, producer.send(ProducerRecord::new("other", vec![b'x'; 500]))).await;
    timeout(TIMEOUT, other.unwrap().unwrap()).await.unwrap().unwrap();
    assert!(started.elapsed() < Duration::from_secs(8), "{:?}", started.elapsed());
    for delivery in lost {
        let error = delivery.await.unwrap_err();
        assert!(
            matches!(&error, DeliveryError::Failed(error) if error.code == ErrorCode::UnknownTopic),
            "{error}"
        );
    }
    let rejection = producer.send(ProducerRecord::new("t", "x")).await.unwrap_err().into_api();
    assert_eq!(rejection.code, ErrorCode::UnknownTopic);
    cluster.create("t", 1);
    producer.send(ProducerRecord::new("t", "x")).await.unwrap().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn first_send_to_added_partition_succeeds() {
    let cluster = FakeCluster::start(1, "t", 1);
    let producer = producer(&cluster, unbatched()).await;
    producer.send(ProducerRecord::new("t", "x").partition(0)).await.unwrap().await.unwrap();
    let add = async {
        // The first metadata response does not include the new partition yet.
        tokio::time::sleep(Duration::from_millis(200)).await;
        cluster.add_partition("t");
    };
    let (sent, ()) = tokio::join!(producer.send(ProducerRecord::new("t", "x").partition(1)), add);
    assert_eq!(sent.unwrap().await.unwrap().partition, 1);
}

#[tokio::test(start_paused = true)]
async fn keyless_records_rotate_over_partitions_with_leader() {
    let cluster = FakeCluster::start(1, "t", 5);
    cluster.with_partition("t", 3, |partition| partition.leader = 0);
    let producer = producer(&cluster, ProducerConfig { linger_ms: 1, ..ProducerConfig::default() }).await;
    let mut seen = BTreeSet::new();
    for _ in 0..60 {
        let delivery = producer.send(ProducerRecord::new("t", "x")).await.unwrap();
        seen.insert(timeout(TIMEOUT, delivery).await.unwrap().unwrap().partition);
    }
    assert_eq!(seen, BTreeSet::from([0, 1, 2, 4]));
}

#[tokio::test(start_paused = true)]
async fn immediate_topic_recreation_loses_no_in_flight_records() {
    let cluster = FakeCluster::start(1, "t", 2);
    let producer = producer(&cluster, unbatched()).await;
    for delivery in send(&producer, 0..10).await {
        delivery.await.unwrap();
    }
    (0..2).for_each(|index| {
        cluster.inject("t", index, InjectedProduceFault::Delay(Duration::from_millis(100)))
    });
    let in_flight = send(&producer, 10..50).await;
    cluster.create("t", 3);
    for delivery in in_flight {
        timeout(TIMEOUT, delivery).await.unwrap().unwrap();
    }
}

/// When a topic is recreated, keyed records are repartitioned by key, and records with an explicit partition
/// keep it. One batch with both kinds waits for a leader, which only the recreated topic has.
#[tokio::test(start_paused = true)]
async fn batch_is_repartitioned_by_key_or_explicit_partition() {
    const KEYS: usize = 12;
    let cluster = FakeCluster::start(1, "t", 1);
    cluster.with_partition("t", 0, |partition| partition.leader = 0);
    let producer = producer(&cluster, ProducerConfig::default()).await;
    let mut deliveries = Vec::new();
    for number in 0..KEYS {
        let keyed = ProducerRecord::new("t", format!("{number:04}")).key(format!("key {number}"));
        deliveries.push(producer.send(keyed.clone()).await.unwrap());
        deliveries.push(producer.send(keyed.partition(0)).await.unwrap());
    }
    cluster.create("t", 3);
    let mut used_partitions = BTreeSet::new();
    for (index, delivery) in deliveries.into_iter().enumerate() {
        let partition = timeout(TIMEOUT, delivery).await.unwrap().unwrap().partition;
        let by_key = partition_for_key(format!("key {}", index / 2).as_bytes(), 3).0;
        assert_eq!(partition, if index % 2 == 0 { by_key } else { 0 }, "record {index}");
        used_partitions.insert(partition);
    }
    assert_eq!(used_partitions.len(), 3);
}

/// The producer stops requesting metadata for topics that it no longer writes to. The test uses a paused
/// clock, which advances whenever all tasks are idle.
#[tokio::test(start_paused = true)]
async fn idle_topic_is_dropped_from_metadata_requests() {
    let cluster = FakeCluster::start(1, "t", 1);
    let producer = producer(&cluster, unbatched()).await;
    let write = || async { producer.send(ProducerRecord::new("t", "x").partition(0)).await.unwrap().await };
    write().await.unwrap();
    let is_requested = || cluster.state.lock().unwrap().requested_topics.contains("t");
    assert!(is_requested());
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_secs(60)).await;
        // `flush` visits all partitions, including idle ones, and must not count as using the topic.
        producer.flush().await.unwrap();
    }
    assert!(!is_requested());
    write().await.unwrap();
    assert!(is_requested());
}
