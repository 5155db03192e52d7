//! Tests of producer buffering for applications that do not await each record: ordering is preserved and no
//! failure goes unreported.

use std::sync::Arc;
use std::time::Duration;

use altair_client::{
    Client, ClientError, DeliveryError, Partitioner, Producer, ProducerConfig, ProducerRecord, RoundRobin,
    SendError,
};
use futures::FutureExt;
use futures::future::join_all;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use wire::error_code::ErrorCode;

use crate::fake::{Cluster, Fault};

const PATIENCE: Duration = Duration::from_secs(20);

async fn producer(cluster: &Cluster, config: ProducerConfig) -> Producer {
    Client::connect(cluster.config()).await.unwrap().producer(config).unwrap()
}

fn single() -> ProducerConfig {
    ProducerConfig { batch_size: 1, linger_ms: 0, ..ProducerConfig::default() }
}

fn record(number: usize) -> ProducerRecord {
    ProducerRecord::new("t", format!("{number:04}")).partition(0)
}

/// Returns the number of failed records and the error code reported by `flush` or `close`.
fn told(outcome: Result<(), ClientError>) -> (usize, ErrorCode) {
    let error = outcome.unwrap_err().into_api();
    (error.message.split(' ').next().unwrap().parse().unwrap(), error.code)
}

#[tokio::test]
async fn flush_and_close_tell_how_many_records_failed() {
    let cluster = Cluster::start(1, "t", 1);
    let producer = producer(&cluster, single()).await;
    let refuse = || cluster.fault("t", 0, Fault::Refuse(ErrorCode::InvalidRecord));
    for number in 0..6 {
        if number < 3 {
            refuse();
        }
        drop(producer.send(record(number)).await.unwrap());
    }
    assert_eq!(told(producer.flush().await), (3, ErrorCode::InvalidRecord));
    producer.flush().await.unwrap();
    // A failure that was already reported through its delivery future is not reported again.
    refuse();
    producer.send(record(6)).await.unwrap().await.unwrap_err();
    producer.flush().await.unwrap();
    refuse();
    drop(producer.send(record(7)).await.unwrap());
    assert_eq!(told(producer.close().await), (1, ErrorCode::InvalidRecord));
}

#[tokio::test]
async fn a_dead_broker_is_told_by_flush() {
    let cluster = Cluster::start(1, "t", 1);
    let producer = producer(&cluster, ProducerConfig { delivery_timeout_ms: 300, ..single() }).await;
    producer.send(record(0)).await.unwrap().await.unwrap();
    cluster.kill(1);
    for number in 1..11 {
        drop(producer.send(record(number)).await.unwrap());
    }
    assert_eq!(told(producer.flush().await).0, 10);
}

#[tokio::test]
async fn batches_are_cut_to_what_the_topic_takes() {
    for clients_are_told in [true, false] {
        let cluster = Cluster::start(1, "t", 1);
        cluster.world.lock().unwrap().batch_bytes_max = Some((1_000, clients_are_told));
        let config = ProducerConfig { batch_size: 2 << 20, linger_ms: 50, ..ProducerConfig::default() };
        let producer = producer(&cluster, config).await;
        let mut deliveries = Vec::new();
        for number in 0..1_000 {
            deliveries.push(producer.send(record(number)).await.unwrap());
        }
        timeout(PATIENCE, producer.flush()).await.unwrap().unwrap();
        for (offset, delivery) in (0..).zip(deliveries) {
            assert_eq!(delivery.await.unwrap().offset, Some(offset));
        }
        let written = cluster.with("t", 0, |partition| partition.values());
        assert_eq!(written, (0..1_000).map(|number| format!("{number:04}")).collect::<Vec<_>>());
        let alone = producer.send(ProducerRecord::new("t", vec![b'x'; 2_000]).partition(0)).await;
        match alone {
            Err(SendError::RecordTooLarge { limit, .. }) => assert!(clients_are_told && limit == 1_000),
            Err(other) => panic!("{other}"),
            Ok(delivery) => {
                assert_eq!(delivery.await.unwrap_err().api().code, ErrorCode::RecordTooLarge);
            }
        }
    }
}

/// Sends 300 records concurrently from one task and returns their values in log order.
async fn written_at_once(config: ProducerConfig) -> Vec<String> {
    let cluster = Cluster::start(1, "t", 1);
    let producer = producer(&cluster, config).await;
    let deliveries = timeout(PATIENCE, join_all((0..300).map(|number| producer.send(record(number))))).await;
    for delivery in deliveries.unwrap() {
        timeout(PATIENCE, delivery.unwrap()).await.unwrap().unwrap();
    }
    cluster.with("t", 0, |partition| partition.values())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_one_task_sends_at_once_keep_their_order() {
    let expected: Vec<String> = (0..300).map(|number| format!("{number:04}")).collect();
    let unknown_topic = ProducerConfig::default();
    let full = ProducerConfig { buffer_bytes: 1_024, batch_size: 200, ..ProducerConfig::default() };
    let counted = ProducerConfig { buffer_records: 7, ..ProducerConfig::default() };
    let slow = ProducerConfig { rate_limit_per_s: 1_000, ..ProducerConfig::default() };
    for config in [unknown_topic, full, counted, slow] {
        assert_eq!(written_at_once(config.clone()).await, expected, "{config:?}");
        // The call above runs outside a spawned task, as `main` does. Repeat it inside a task.
        let mut task = JoinSet::new();
        task.spawn(written_at_once(config.clone()));
        assert_eq!(task.join_next().await.unwrap().unwrap(), expected, "in a task, {config:?}");
    }
}

#[tokio::test]
async fn a_batch_whose_answers_are_lost_is_still_known_when_it_comes_again() {
    let cluster = Cluster::start(1, "t", 1);
    let producer = producer(&cluster, single()).await;
    producer.send(record(0)).await.unwrap().await.unwrap();
    cluster.with("t", 0, |partition| partition.unsure.insert("0005".into(), 8));
    let mut deliveries = Vec::new();
    for number in 1..200 {
        deliveries.push(producer.send(record(number)).await.unwrap());
    }
    for (offset, delivery) in (1..).zip(deliveries) {
        assert_eq!(timeout(PATIENCE, delivery).await.unwrap().unwrap().offset, Some(offset));
    }
    assert_eq!(cluster.with("t", 0, |partition| partition.next), 200);
}

#[tokio::test]
async fn a_second_close_waits_for_the_same_end() {
    let cluster = Cluster::start(1, "t", 1);
    let producer = producer(&cluster, ProducerConfig::default()).await;
    producer.send(record(0)).await.unwrap().await.unwrap();
    cluster.fault("t", 0, Fault::Delay(Duration::from_millis(300)));
    drop(producer.send(record(1)).await.unwrap());
    // The first `close` is cancelled before it completes, as in a `select!`.
    assert!(timeout(Duration::from_millis(50), producer.close()).await.is_err());
    producer.clone().close().await.unwrap();
    assert_eq!(cluster.with("t", 0, |partition| partition.next), 2);
    producer.close().await.unwrap();
}

#[tokio::test]
async fn a_sender_that_does_not_want_to_wait_does_not() {
    let cluster = Cluster::start(3, "t", 1);
    let producer = producer(&cluster, ProducerConfig { max_block_ms: 0, ..ProducerConfig::default() }).await;
    let began = Instant::now();
    let refused = producer.send(ProducerRecord::new("nope", "x")).await.unwrap_err().into_api();
    assert_eq!(refused.code, ErrorCode::UnknownTopic);
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    producer.send(record(0)).await.unwrap().await.unwrap();
}

#[tokio::test]
async fn a_record_that_expires_says_where_it_was_to_go() {
    let cluster = Cluster::start(1, "t", 1);
    // Without a leader the record is never sent, so its outcome is definite.
    cluster.with("t", 0, |partition| partition.leader = 0);
    let producer = producer(&cluster, ProducerConfig { delivery_timeout_ms: 200, ..single() }).await;
    let expired = producer.send(record(0)).await.unwrap().await.unwrap_err();
    assert_eq!(expired.api().code, ErrorCode::DeliveryExpired);
    assert!(expired.api().message.contains("t/0"), "{expired}");
}

#[tokio::test]
async fn a_linger_beyond_the_delivery_timeout_costs_no_record() {
    let cluster = Cluster::start(1, "t", 1);
    let config =
        ProducerConfig { linger_ms: 60_000, delivery_timeout_ms: 1_500, ..ProducerConfig::default() };
    let producer = producer(&cluster, config).await;
    timeout(PATIENCE, producer.send(record(0)).await.unwrap()).await.unwrap().unwrap();
}

#[test]
fn a_producer_can_be_made_outside_of_a_runtime() {
    assert!(matches!(Client::start(altair_client::ClientConfig::default()), Err(ClientError::Config(_))));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cluster = runtime.block_on(async { Cluster::start(1, "t", 1) });
    let client = runtime.block_on(Client::connect(cluster.config())).unwrap();
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let sent = async { producer.send(record(0)).await.unwrap().await };
    runtime.block_on(sent).unwrap();
}

/// A partitioner that returns a partition that does not exist.
#[derive(Debug)]
struct Outside;

impl Partitioner for Outside {
    fn partition(&self, _topic: &str, _key: Option<&[u8]>, partitions: u32) -> u32 {
        partitions
    }
}

#[tokio::test]
async fn a_choice_of_the_partitioner_that_is_out_of_range_is_refused() {
    let cluster = Cluster::start(1, "t", 2);
    let config = ProducerConfig { partitioner: Arc::new(Outside), ..ProducerConfig::default() };
    let producer = producer(&cluster, config).await;
    let record = ProducerRecord::new("t", "x");
    let refused = timeout(PATIENCE, producer.send(record.clone())).await.unwrap().unwrap_err().into_api();
    assert_eq!(refused.code, ErrorCode::UnknownPartition);
    producer.send(record.partition(1)).await.unwrap().await.unwrap();
}

/// A `send` future that is no longer polled does not block other sends forever. The first send starts the
/// topic's metadata lookup and is then left unpolled, as in a `select!` whose other branch keeps using the
/// producer.
#[tokio::test]
async fn a_send_that_is_held_and_not_polled_holds_up_the_next_one_for_a_while_only() {
    let cluster = Cluster::start(1, "t", 1);
    let producer =
        producer(&cluster, ProducerConfig { max_block_ms: 100, ..ProducerConfig::default() }).await;
    let mut held = Box::pin(producer.send(record(0)));
    assert!(held.as_mut().now_or_never().is_none());
    let refused = timeout(PATIENCE, producer.send(record(1))).await.unwrap().unwrap_err();
    assert!(matches!(refused, SendError::BufferFull { .. }), "{refused}");
    held.await.unwrap().await.unwrap();
    producer.send(record(2)).await.unwrap().await.unwrap();
}

/// The rate limit may delay a long queue of sends for longer than `max_block_ms` without failing them.
#[tokio::test]
async fn a_line_that_moves_is_waited_in_for_as_long_as_it_takes() {
    let cluster = Cluster::start(1, "t", 1);
    let config = ProducerConfig { max_block_ms: 0, rate_limit_per_s: 20, ..ProducerConfig::default() };
    let producer = producer(&cluster, config).await;
    for sent in join_all((0..30).map(|number| producer.send(record(number)))).await {
        sent.unwrap().await.unwrap();
    }
}

#[tokio::test]
async fn a_partition_is_chosen_once_for_each_record_however_long_it_waits() {
    let cluster = Cluster::start(1, "t", 2);
    let partitioner = Arc::new(RoundRobin::default());
    let config = ProducerConfig { partitioner, rate_limit_per_s: 20, ..ProducerConfig::default() };
    let producer = producer(&cluster, config).await;
    for _ in 0..12 {
        drop(producer.send(ProducerRecord::new("t", "x")).await.unwrap());
    }
    producer.flush().await.unwrap();
    assert_eq!([0, 1].map(|at| cluster.with("t", at, |partition| partition.next)), [6, 6]);
}

#[tokio::test]
async fn what_a_dropped_producer_never_sent_is_certainly_not_written() {
    let cluster = Cluster::start(1, "t", 1);
    let producer =
        producer(&cluster, ProducerConfig { linger_ms: 30_000, ..ProducerConfig::default() }).await;
    let waiting = producer.send(record(0)).await.unwrap();
    drop(producer);
    let outcome = timeout(PATIENCE, waiting).await.unwrap().unwrap_err();
    assert!(
        matches!(&outcome, DeliveryError::Failed(error) if error.code == ErrorCode::ClientClosed),
        "{outcome:?}"
    );
}
