//! Producer tests that inject one kind of fault at a time and check how the producer reacts and what it
//! reports.

use std::time::Duration;

use altair_client::{
    Acks, Client, DeliveryError, Producer, ProducerConfig, ProducerRecord, RecordMetadata, SendError,
};
use tokio::time::{Instant, timeout};
use wire::error_code::ErrorCode;

use crate::fake_cluster::{FakeCluster, InjectedProduceFault};

const TIMEOUT: Duration = Duration::from_secs(20);

async fn producer(cluster: &FakeCluster, config: ProducerConfig) -> Producer {
    Client::connect(cluster.config()).await.unwrap().producer(config).unwrap()
}

/// One batch per record, so that each injected fault affects a single record.
fn unbatched() -> ProducerConfig {
    ProducerConfig { batch_size: 1, linger_ms: 0, ..ProducerConfig::default() }
}

/// Sends `count` records to partition 0 and waits for all outcomes.
async fn send(producer: &Producer, count: usize) -> Vec<Result<RecordMetadata, DeliveryError>> {
    let mut deliveries = Vec::new();
    for number in 0..count {
        let record = ProducerRecord::new("t", number.to_string()).partition(0);
        deliveries.push(producer.send(record).await.unwrap());
    }
    timeout(TIMEOUT, futures::future::join_all(deliveries)).await.unwrap()
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

async fn assert_written_once_in_order(faults: &[InjectedProduceFault]) {
    let cluster = FakeCluster::start(3, "t", 1);
    for fault in faults {
        cluster.inject("t", 0, fault.clone());
    }
    let producer = producer(&cluster, unbatched()).await;
    for (number, outcome) in send(&producer, 40).await.into_iter().enumerate() {
        let receipt = outcome.unwrap_or_else(|error| panic!("{faults:?}: record {number}: {error}"));
        assert_eq!(receipt.offset, Some(number as u64), "{faults:?}");
    }
    assert_eq!(cluster.with_partition("t", 0, |partition| partition.values()), numbers(40), "{faults:?}");
}

#[tokio::test(start_paused = true)]
async fn batched_records_get_individual_offsets() {
    let cluster = FakeCluster::start(1, "t", 1);
    let producer = producer(&cluster, ProducerConfig { linger_ms: 20, ..ProducerConfig::default() }).await;
    let outcomes = send(&producer, 100).await;
    for (number, outcome) in outcomes.into_iter().enumerate() {
        assert_eq!(outcome.unwrap().offset, Some(number as u64));
    }
    assert!(cluster.with_partition("t", 0, |partition| partition.batches.len()) < 10);
    producer.close().await.unwrap();
    assert!(matches!(producer.send(ProducerRecord::new("t", "x")).await, Err(SendError::Closed)));
}

#[tokio::test(start_paused = true)]
async fn request_includes_lingering_batches_for_same_broker() {
    let cluster = FakeCluster::start(1, "t", 2);
    let config = ProducerConfig { batch_size: 1000, linger_ms: 30_000, ..ProducerConfig::default() };
    let producer = producer(&cluster, config).await;
    let lingering = producer.send(ProducerRecord::new("t", "a").partition(0)).await.unwrap();
    // The second record does not fit into the batch of the first, so that batch is sent.
    for _ in 0..2 {
        drop(producer.send(ProducerRecord::new("t", "b".repeat(600)).partition(1)).await.unwrap());
    }
    timeout(TIMEOUT, lingering)
        .await
        .expect("the lingering batch should be sent with the other partition's batch")
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn retries_do_not_duplicate_reorder_or_lose_records() {
    let cases = [
        vec![InjectedProduceFault::MoveLeader { hint: true }],
        vec![
            InjectedProduceFault::MoveLeader { hint: false },
            InjectedProduceFault::MoveLeader { hint: false },
        ],
        vec![InjectedProduceFault::DropAfterAppend],
        vec![
            InjectedProduceFault::DropBeforeAppend,
            InjectedProduceFault::DropAfterAppend,
            InjectedProduceFault::DropAfterAppend,
        ],
        vec![InjectedProduceFault::AppendMoveDrop],
        vec![InjectedProduceFault::AppendThenUnknown, InjectedProduceFault::LoseThenUnknown],
        vec![
            InjectedProduceFault::Reject(ErrorCode::Overloaded),
            InjectedProduceFault::Reject(ErrorCode::NotEnoughReplicas),
        ],
        vec![
            InjectedProduceFault::Reject(ErrorCode::NoLeader),
            InjectedProduceFault::AppendMoveDrop,
            InjectedProduceFault::MoveLeader { hint: true },
        ],
        vec![InjectedProduceFault::Reject(ErrorCode::UnknownTopic)],
        vec![InjectedProduceFault::Delay(Duration::from_millis(100)), InjectedProduceFault::DropAfterAppend],
    ];
    for faults in &cases {
        assert_written_once_in_order(faults).await;
    }
}

#[tokio::test(start_paused = true)]
async fn metrics_count_retries_and_errors() {
    let cluster = FakeCluster::start(1, "t", 1);
    for _ in 0..2 {
        cluster.inject("t", 0, InjectedProduceFault::Reject(ErrorCode::Overloaded));
    }
    let producer = producer(&cluster, unbatched()).await;
    send(&producer, 1).await.remove(0).unwrap();
    let metrics = producer.metrics();
    assert_eq!((metrics.batches_sent, metrics.retries, metrics.errors), (3, 2, 2), "{metrics:?}");
    assert_eq!((metrics.records_written, metrics.latency.count), (1, 1), "{metrics:?}");
    cluster.inject("t", 0, InjectedProduceFault::Reject(ErrorCode::InvalidRecord));
    send(&producer, 1).await.remove(0).unwrap_err();
    let metrics = producer.metrics();
    assert_eq!((metrics.records_failed, metrics.errors, metrics.retries), (1, 3, 2), "{metrics:?}");
}

/// The producer exposes the error that is delaying its records. When a record expires, its error includes
/// that cause and is definite (the record was not written).
#[tokio::test(start_paused = true)]
async fn producer_reports_why_records_are_delayed() {
    let cluster = FakeCluster::start(1, "t", 1);
    for _ in 0..10_000 {
        cluster.inject("t", 0, InjectedProduceFault::Reject(ErrorCode::StorageFull));
    }
    let config = ProducerConfig { delivery_timeout_ms: 1_500, ..unbatched() };
    let producer = producer(&cluster, config).await;
    assert!(producer.waits_for().is_none());
    let delivery = producer.send(ProducerRecord::new("t", "x")).await.unwrap();
    let blocking_error = async {
        loop {
            if let Some(cause) = producer.waits_for() {
                return cause.code;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert_eq!(
        timeout(TIMEOUT, blocking_error).await.expect("timed out waiting for the rejection"),
        ErrorCode::StorageFull
    );
    let error = delivery.await.unwrap_err();
    assert!(error.definite() && error.api().reason.contains("ALT-6001"), "{error}");
    assert_eq!(error.api().next_step(), ErrorCode::StorageFull.next_step());
}

#[tokio::test(start_paused = true)]
async fn producer_fails_over_from_unresponsive_leader() {
    let cluster = FakeCluster::start(3, "t", 1);
    let producer = producer(&cluster, unbatched()).await;
    send(&producer, 1).await.remove(0).unwrap();
    cluster.inject("t", 0, InjectedProduceFault::Hang);
    let started = Instant::now();
    let sending = send(&producer, 5);
    let moving = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        cluster.move_leaders_off(1);
    };
    let (outcomes, ()) = tokio::join!(sending, moving);
    outcomes.into_iter().for_each(|outcome| drop(outcome.unwrap()));
    assert!(started.elapsed() < Duration::from_secs(4), "{:?}", started.elapsed());
    assert_eq!(
        cluster.with_partition("t", 0, |partition| partition.values()),
        ["0", "0", "1", "2", "3", "4"]
    );
}

/// The retry backoff is longer than the test's timeout, and the new leader is elected only after the first
/// metadata refresh.
#[tokio::test(start_paused = true)]
async fn producer_discovers_new_leader_during_retry_backoff() {
    for fault in [InjectedProduceFault::DropBeforeAppend, InjectedProduceFault::Reject(ErrorCode::NoLeader)] {
        let cluster = FakeCluster::start(3, "t", 1);
        let mut config = cluster.config();
        (config.retry.backoff_ms, config.retry.backoff_max_ms) = (60_000, 60_000);
        let producer = Client::connect(config).await.unwrap().producer(unbatched()).unwrap();
        send(&producer, 1).await.remove(0).unwrap();
        cluster.inject("t", 0, fault.clone());
        let elected = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            cluster.move_leaders_off(1);
        };
        let (mut outcomes, ()) = tokio::join!(send(&producer, 1), elected);
        assert_eq!(outcomes.remove(0).unwrap().offset, Some(1), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn broker_crash_loses_no_records() {
    let cluster = FakeCluster::start(3, "t", 3);
    let producer = producer(&cluster, unbatched()).await;
    send(&producer, 3).await.into_iter().for_each(|outcome| drop(outcome.unwrap()));
    cluster.kill(1);
    let failover = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster.move_leaders_off(1);
    };
    let (outcomes, ()) = tokio::join!(send(&producer, 20), failover);
    outcomes.into_iter().for_each(|outcome| drop(outcome.unwrap()));
    assert_eq!(cluster.with_partition("t", 0, |partition| partition.log_end), 23);
    cluster.revive(1);
}

#[tokio::test(start_paused = true)]
async fn permanently_rejected_batch_does_not_fail_others() {
    let cluster = FakeCluster::start(1, "t", 1);
    let producer = producer(&cluster, unbatched()).await;
    send(&producer, 1).await.remove(0).unwrap();
    cluster.inject("t", 0, InjectedProduceFault::Reject(ErrorCode::RecordTooLarge));
    let outcomes = send(&producer, 10).await;
    assert!(
        matches!(&outcomes[0], Err(DeliveryError::Failed(error)) if error.code == ErrorCode::RecordTooLarge)
    );
    outcomes.iter().skip(1).for_each(|outcome| assert!(outcome.is_ok(), "{outcome:?}"));
    let expected: Vec<String> =
        std::iter::once("0".to_owned()).chain(numbers(10).into_iter().skip(1)).collect();
    assert_eq!(cluster.with_partition("t", 0, |partition| partition.values()), expected);
}

#[tokio::test(start_paused = true)]
async fn expired_producer_continues_with_new_id() {
    let cluster = FakeCluster::start(1, "t", 1);
    let producer = producer(&cluster, unbatched()).await;
    send(&producer, 3).await.into_iter().for_each(|outcome| drop(outcome.unwrap()));
    cluster.inject("t", 0, InjectedProduceFault::ForgetProducers);
    send(&producer, 10).await.into_iter().for_each(|outcome| drop(outcome.unwrap()));
    assert_eq!(
        cluster.with_partition("t", 0, |partition| partition.values()),
        [numbers(3), numbers(10)].concat()
    );
}

/// Uses a paused clock, which advances only when all tasks are idle, so that no attempt is in flight at the
/// deadline.
#[tokio::test(start_paused = true)]
async fn delivery_timeout_distinguishes_failed_from_unknown() {
    for (fault, unknown) in [
        (InjectedProduceFault::Reject(ErrorCode::NotEnoughReplicas), false),
        (InjectedProduceFault::LoseThenUnknown, true),
    ] {
        let cluster = FakeCluster::start(1, "t", 1);
        for _ in 0..1_000 {
            cluster.inject("t", 0, fault.clone());
        }
        let producer = producer(&cluster, ProducerConfig { delivery_timeout_ms: 400, ..unbatched() }).await;
        let started = Instant::now();
        let outcome = send(&producer, 1).await.remove(0).unwrap_err();
        let elapsed = started.elapsed();
        assert!(elapsed >= Duration::from_millis(395) && elapsed < Duration::from_secs(10), "{elapsed:?}");
        assert_eq!(matches!(outcome, DeliveryError::Unknown(_)), unknown, "{outcome}");
        assert_eq!(outcome.definite(), outcome.api().code.definite(), "{outcome}");
        cluster.with_partition("t", 0, |partition| partition.faults.clear());
        send(&producer, 3).await.into_iter().for_each(|outcome| drop(outcome.unwrap()));
    }
}

#[tokio::test(start_paused = true)]
async fn unresponsive_broker_causes_unknown_outcome_at_timeout() {
    let cluster = FakeCluster::start(1, "t", 1);
    cluster.inject("t", 0, InjectedProduceFault::Hang);
    let producer = producer(&cluster, ProducerConfig { delivery_timeout_ms: 300, ..unbatched() }).await;
    let outcome = send(&producer, 1).await.remove(0);
    assert!(matches!(outcome, Err(DeliveryError::Unknown(_))), "{outcome:?}");
}

#[tokio::test(start_paused = true)]
async fn lost_response_is_unknown_and_not_retried_without_idempotence() {
    let cluster = FakeCluster::start(1, "t", 1);
    let config = ProducerConfig { idempotent: Some(false), ..unbatched() };
    let producer = producer(&cluster, config).await;
    cluster.inject("t", 0, InjectedProduceFault::DropAfterAppend);
    let outcomes = send(&producer, 5).await;
    assert!(matches!(outcomes[0], Err(DeliveryError::Unknown(_))), "{:?}", outcomes[0]);
    outcomes.iter().skip(1).for_each(|outcome| assert!(outcome.is_ok(), "{outcome:?}"));
    assert_eq!(cluster.with_partition("t", 0, |partition| partition.values()), numbers(5));
}

#[tokio::test(start_paused = true)]
async fn weaker_acks_give_provisional_receipts_without_offsets_and_keep_order() {
    for acks in [Acks::None, Acks::Leader] {
        let cluster = FakeCluster::start(3, "t", 1);
        cluster.inject("t", 0, InjectedProduceFault::Reject(ErrorCode::Overloaded));
        cluster.inject("t", 0, InjectedProduceFault::MoveLeader { hint: true });
        let producer = producer(&cluster, ProducerConfig { acks, ..unbatched() }).await;
        for outcome in send(&producer, 10).await {
            let receipt = outcome.unwrap();
            assert_eq!((receipt.offset, receipt.provisional, receipt.level), (None, true, acks));
        }
        assert_eq!(cluster.with_partition("t", 0, |partition| partition.values()), numbers(10));
    }
}

#[tokio::test(start_paused = true)]
async fn full_buffer_fails_fast_or_blocks_as_configured() {
    let cluster = FakeCluster::start(1, "t", 1);
    cluster.inject("t", 0, InjectedProduceFault::Delay(Duration::from_millis(400)));
    let config = ProducerConfig { buffer_bytes: 1_024, max_block_ms: 0, ..ProducerConfig::default() };
    let fail_fast = producer(&cluster, config.clone()).await;
    let record = || ProducerRecord::new("t", vec![b'x'; 400]).partition(0);
    let mut accepted = Vec::new();
    let rejection = loop {
        match fail_fast.send(record()).await {
            Ok(delivery) => accepted.push(delivery),
            Err(error) => break error,
        }
        assert!(accepted.len() < 4 && fail_fast.buffered_bytes() <= 1_024);
    };
    assert!(matches!(rejection, SendError::BufferFull { .. }), "{rejection}");
    assert_eq!(accepted.len(), 2);
    let too_large = fail_fast.send(ProducerRecord::new("t", vec![0; 2_000])).await;
    assert!(matches!(too_large, Err(SendError::RecordTooLarge { .. })));
    futures::future::try_join_all(accepted).await.unwrap();
    assert_eq!(fail_fast.buffered_bytes(), 0);

    let blocking = producer(&cluster, ProducerConfig { max_block_ms: 5_000, ..config }).await;
    for _ in 0..20 {
        drop(timeout(TIMEOUT, blocking.send(record())).await.unwrap().unwrap());
        assert!(blocking.buffered_bytes() <= 1_024);
    }
    blocking.flush().await.unwrap();
    assert_eq!(blocking.buffered_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn flush_does_not_linger_and_waits_for_receipts() {
    let cluster = FakeCluster::start(1, "t", 4);
    let producer =
        producer(&cluster, ProducerConfig { linger_ms: 30_000, ..ProducerConfig::default() }).await;
    for number in 0..40_u32 {
        drop(producer.send(ProducerRecord::new("t", "v").partition(number % 4)).await.unwrap());
    }
    timeout(TIMEOUT, producer.flush()).await.unwrap().unwrap();
    let written: u64 =
        (0..4).map(|partition| cluster.with_partition("t", partition, |partition| partition.log_end)).sum();
    assert_eq!(written, 40);
    // Batches for all partitions with the same leader share a request.
    assert!(cluster.state.lock().unwrap().produce_requests <= 8);
}

#[tokio::test(start_paused = true)]
async fn send_rejects_unknown_topics_and_partitions() {
    let cluster = FakeCluster::start(1, "t", 1);
    let producer =
        producer(&cluster, ProducerConfig { max_block_ms: 5_000, ..ProducerConfig::default() }).await;
    let unknown = producer.send(ProducerRecord::new("nope", "x")).await.unwrap_err().into_api();
    assert_eq!(unknown.code, ErrorCode::UnknownTopic);
    let out_of_range =
        producer.send(ProducerRecord::new("t", "x").partition(1)).await.unwrap_err().into_api();
    assert_eq!(out_of_range.code, ErrorCode::UnknownPartition);
}

#[tokio::test(start_paused = true)]
async fn rate_limit_throttles_sends() {
    let cluster = FakeCluster::start(1, "t", 1);
    let producer =
        producer(&cluster, ProducerConfig { rate_limit_per_s: 100, ..ProducerConfig::default() }).await;
    let started = Instant::now();
    for _ in 0..30 {
        drop(producer.send(ProducerRecord::new("t", "x")).await.unwrap());
    }
    assert!(started.elapsed() >= Duration::from_millis(180), "{:?}", started.elapsed());
}

/// With `halt_on_failure`, the log has no gaps. The fifth of forty batches is permanently rejected while
/// later batches are in flight.
#[tokio::test(start_paused = true)]
async fn halt_on_failure_writes_nothing_after_failed_record() {
    let cluster = FakeCluster::start(3, "t", 1);
    for _ in 0..4 {
        cluster.inject("t", 0, InjectedProduceFault::Delay(Duration::ZERO));
    }
    cluster.inject("t", 0, InjectedProduceFault::Reject(ErrorCode::RecordTooLarge));
    let producer = producer(&cluster, ProducerConfig { halt_on_failure: true, ..unbatched() }).await;
    let mut deliveries = Vec::new();
    for number in 0..40 {
        match producer.send(ProducerRecord::new("t", number.to_string()).partition(0)).await {
            Ok(delivery) => deliveries.push(delivery),
            Err(error) => assert!(matches!(error, SendError::Closed), "{error}"),
        }
    }
    let outcomes = timeout(TIMEOUT, futures::future::join_all(deliveries)).await.unwrap();
    assert!(outcomes[..4].iter().all(Result::is_ok), "{outcomes:?}");
    assert!(
        outcomes[4..].iter().all(|outcome| matches!(outcome, Err(DeliveryError::Failed(_)))),
        "{outcomes:?}"
    );
    assert_eq!(cluster.with_partition("t", 0, |partition| partition.values()), numbers(4));
}
