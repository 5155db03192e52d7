//! Tests of queues through a single broker's internal API, without a protocol frontend: leases, retries, dead
//! letters and delayed records.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use crate::support::{TEST_TIMEOUT, TestBroker, config, context, start_with_clock};
use api::{
    Acks, Api, DeadLetterQuery, DeleteTopicRequest, LeasedRecord, ListScheduledRecordsQuery, ProduceItem,
    ProducePayload, ProduceRequest, PutQueueRequest, QueueSettingsUpdate, ReceiveRequest,
    RedriveOrDropRequest, RequestContext, RequestedSettlement, ResetTarget, SeekQueueRequest, SettleRequest,
    Settlement, UndeleteTopicRequest, UnencodedRecord,
};
use engine::runtime::Clock;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicPartition};

fn record(key: &str, value: &str) -> UnencodedRecord {
    UnencodedRecord {
        key: Some(key.to_owned().into()),
        value: Some(value.to_owned().into()),
        ..UnencodedRecord::default()
    }
}

async fn produce(api: &Api, topic: &str, records: Vec<UnencodedRecord>) -> Vec<String> {
    let payload = ProducePayload::Records(records);
    let items = vec![ProduceItem { topic: topic.to_owned(), partition: None, payload }];
    let outcomes =
        api.produce.produce(&context(), ProduceRequest { acks: Acks::All, items, idempotency_key: None });
    let outcomes = outcomes.await.unwrap();
    outcomes.iter().for_each(|outcome| assert!(outcome.result.is_ok(), "{:?}", outcome.result));
    outcomes.into_iter().flat_map(|outcome| outcome.delayed_ids).collect()
}

async fn create(api: &Api, name: &str, settings: QueueSettingsUpdate) -> Result<(), ApiError> {
    let request = PutQueueRequest { name: name.to_owned(), update: settings, dry_run: false };
    api.queues.create_queue(&context(), request).await.map(drop)
}

fn for_topic(topic: &str) -> QueueSettingsUpdate {
    QueueSettingsUpdate { topics: vec![topic.to_owned()], ..QueueSettingsUpdate::default() }
}

async fn receive(api: &Api, queue: &str, max_records: usize, wait: Duration) -> Vec<LeasedRecord> {
    api.queues.receive(&context(), receive_request(queue, max_records, wait), None).await.unwrap().records
}

fn receive_request(queue: &str, max_records: usize, wait: Duration) -> ReceiveRequest {
    let queue = queue.to_owned();
    ReceiveRequest { queue, max_records, max_bytes: 0, lease: None, wait, in_order: false }
}

async fn settle(
    api: &Api,
    queue: &str,
    leased: &LeasedRecord,
    outcome: RequestedSettlement,
) -> Result<(), ApiError> {
    let settlements = vec![Settlement { lease: leased.lease.clone(), outcome }];
    let request = SettleRequest { queue: queue.to_owned(), settlements };
    api.queues.settle(&context(), request).await.unwrap().pop().unwrap()
}

fn value(leased: &LeasedRecord) -> String {
    String::from_utf8(leased.record.value.clone().unwrap().to_vec()).unwrap()
}

/// Receives until at least `count` records have arrived.
async fn receive_all(api: &Api, queue: &str, count: usize) -> Vec<LeasedRecord> {
    let mut received = Vec::new();
    while received.len() < count {
        let more = receive(api, queue, 100, TEST_TIMEOUT).await;
        assert!(!more.is_empty(), "received only {} of {count} records", received.len());
        received.extend(more);
    }
    received
}

#[tokio::test(flavor = "multi_thread")]
async fn record_is_leased_to_one_worker_and_redelivered_until_acknowledged() {
    let broker: TestBroker = crate::support::start().await;
    broker.topic("orders", 3).await;
    let api = broker.node.api();
    produce(api, "orders", (0..20).map(|n| record(&n.to_string(), &n.to_string())).collect()).await;
    create(api, "billing", for_topic("orders")).await.unwrap();
    let received = receive_all(api, "billing", 20).await;
    let values: BTreeSet<String> = received.iter().map(value).collect();
    assert_eq!((received.len(), values.len()), (20, 20), "each record should be delivered once");
    assert!(
        receive(api, "billing", 100, Duration::ZERO).await.is_empty(),
        "all records should already be leased"
    );
    for leased in &received[1..] {
        settle(api, "billing", leased, RequestedSettlement::Done).await.unwrap();
    }
    settle(api, "billing", &received[0], RequestedSettlement::Release(Duration::ZERO)).await.unwrap();
    let redelivered = receive(api, "billing", 100, TEST_TIMEOUT).await;
    assert_eq!(redelivered.len(), 1);
    assert_eq!((value(&redelivered[0]), redelivered[0].attempt), (value(&received[0]), 2));
    let error = settle(api, "billing", &received[0], RequestedSettlement::Done).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::LeaseLost);
    settle(api, "billing", &redelivered[0], RequestedSettlement::Done).await.unwrap();
    settle(api, "billing", &redelivered[0], RequestedSettlement::Done)
        .await
        .expect("a repeated ack should succeed");
    let described = api.queues.describe_queue(&context(), "billing".to_owned()).await.unwrap();
    let open: u64 =
        described.partitions.iter().map(|partition| partition.result.as_ref().unwrap().backlog).sum();
    assert_eq!((described.partitions.len(), open), (3, 0));

    let to = ResetTarget::Earliest;
    let seek = SeekQueueRequest { name: "billing".into(), topic: String::new(), to, dry_run: false };
    let results = api.queues.seek_queue(&context(), seek).await.unwrap();
    assert!(
        results.iter().all(|partition| partition.result.as_ref().is_ok_and(|moved| moved.after.0 == 0)),
        "{results:?}"
    );
    assert_eq!(receive_all(api, "billing", 20).await.len(), 20, "the seek should redeliver all records");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_resumes_once_a_clock_that_was_ahead_is_corrected() {
    static SKEW_MS: AtomicI64 = AtomicI64::new(0);
    for restarts in [false, true] {
        let disk = Arc::new(disk::faulty::FaultyDisk::without_crashes());
        let clock = Clock::simulated(|| Clock::system().now_ms() + SKEW_MS.load(Ordering::SeqCst));
        let mut broker = start_with_clock(config(), disk.clone(), clock.clone()).await.unwrap();
        broker.topic("orders", 1).await;
        let api = broker.node.api();
        create(api, "billing", for_topic("orders")).await.unwrap();
        produce(api, "orders", vec![record("k", "v")]).await;

        SKEW_MS.store(24 * 3_600_000, Ordering::SeqCst);
        let received = receive_all(api, "billing", 1).await;
        let retry_later = RequestedSettlement::Release(Duration::from_secs(1));
        settle(api, "billing", &received[0], retry_later).await.unwrap();
        if restarts {
            broker.stop().await;
            SKEW_MS.store(0, Ordering::SeqCst);
            broker = start_with_clock(config(), disk, clock).await.unwrap();
        } else {
            SKEW_MS.store(0, Ordering::SeqCst);
        }
        assert_eq!(receive_all(broker.node.api(), "billing", 1).await[0].attempt, 2);
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_resumes_at_its_position_after_topic_is_undeleted() {
    let broker = crate::support::start().await;
    broker.topic("orders", 1).await;
    let api = broker.node.api();
    create(api, "billing", for_topic("orders")).await.unwrap();
    produce(api, "orders", (0..5).map(|n| record("k", &n.to_string())).collect()).await;
    let received = receive_all(api, "billing", 5).await;
    for leased in [&received[0], &received[3]] {
        settle(api, "billing", leased, RequestedSettlement::Done).await.unwrap();
    }
    let delete = || DeleteTopicRequest { name: "orders".into(), dry_run: false };
    let undelete = || UndeleteTopicRequest { name: "orders".into(), ..Default::default() };
    api.topics.delete_topic(&context(), delete()).await.unwrap();
    assert!(receive(api, "billing", 100, Duration::ZERO).await.is_empty());
    let original_id = api.topics.undelete_topic(&context(), undelete()).await.unwrap().id;
    produce(api, "orders", vec![record("k", "5")]).await;
    let redelivered = receive_all(api, "billing", 4).await;
    assert!(
        redelivered.iter().all(|new| received.iter().all(|old| old.lease != new.lease)),
        "{received:?} {redelivered:?}"
    );
    let stale_ack = settle(api, "billing", &received[1], RequestedSettlement::Done).await.unwrap_err();
    assert_eq!(
        stale_ack.code,
        ErrorCode::LeaseLost,
        "the record has been leased again, so the old lease is invalid"
    );
    assert_eq!(
        redelivered.iter().map(value).collect::<BTreeSet<_>>(),
        ["1", "2", "4", "5"].map(str::to_owned).into()
    );
    for leased in &redelivered[1..] {
        settle(api, "billing", leased, RequestedSettlement::Done).await.unwrap();
    }

    // A different topic temporarily uses the same name.
    api.topics.delete_topic(&context(), delete()).await.unwrap();
    broker.topic("orders", 1).await;
    produce(api, "orders", vec![record("k", "new")]).await;
    assert_eq!(value(&receive_all(api, "billing", 1).await[0]), "new");
    api.topics.delete_topic(&context(), delete()).await.unwrap();
    let by_id = UndeleteTopicRequest { id: original_id, ..undelete() };
    assert_eq!(api.topics.undelete_topic(&context(), by_id).await.unwrap().id, original_id);
    let remaining = receive_all(api, "billing", 1).await;
    assert_eq!(remaining.iter().map(value).collect::<Vec<_>>(), [value(&redelivered[0])]);
    assert!(receive(api, "billing", 100, Duration::ZERO).await.is_empty());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keyed_queue_orders_records_per_key_without_blocking_other_keys() {
    let broker = crate::support::start().await;
    broker.topic("orders", 1).await;
    let api = broker.node.api();
    let mode = Some("keyed-queue".to_owned());
    create(api, "billing", QueueSettingsUpdate { mode, ..for_topic("orders") }).await.unwrap();
    produce(api, "orders", vec![record("a", "a1"), record("a", "a2"), record("b", "b1")]).await;
    let first = receive_all(api, "billing", 2).await;
    assert_eq!(first.iter().map(value).collect::<Vec<_>>(), ["a1", "b1"]);
    assert!(
        receive(api, "billing", 100, Duration::ZERO).await.is_empty(),
        "a2 should be blocked until a1 is settled"
    );
    settle(api, "billing", &first[0], RequestedSettlement::Done).await.unwrap();
    assert_eq!(value(&receive_all(api, "billing", 1).await[0]), "a2");

    // A worker that processes records in order receives several records of one key at once.
    create(
        api,
        "shipping",
        QueueSettingsUpdate { mode: Some("keyed-queue".to_owned()), ..for_topic("orders") },
    )
    .await
    .unwrap();
    let request = ReceiveRequest { in_order: true, ..receive_request("shipping", 10, TEST_TIMEOUT) };
    let batch = api.queues.receive(&context(), request, None).await.unwrap().records;
    assert_eq!(batch.iter().map(value).collect::<Vec<_>>(), ["a1", "a2", "b1"]);
    let mut settlements: Vec<Settlement> = batch
        .iter()
        .map(|leased| Settlement { lease: leased.lease.clone(), outcome: RequestedSettlement::Done })
        .collect();
    settlements[0].outcome = RequestedSettlement::Release(Duration::ZERO);
    // The outcome of a1 also applies to a2, regardless of their order in the request.
    settlements.rotate_left(1);
    let request = SettleRequest { queue: "shipping".into(), settlements };
    let results = api.queues.settle(&context(), request).await.unwrap();
    let codes: Vec<_> = results.into_iter().map(|result| result.err().map(|error| error.code)).collect();
    assert_eq!(codes, [Some(ErrorCode::LeaseLost), None, None]);
    let retry = ReceiveRequest { in_order: true, ..receive_request("shipping", 10, TEST_TIMEOUT) };
    let redelivered = api.queues.receive(&context(), retry, None).await.unwrap().records;
    assert_eq!(redelivered.iter().map(value).collect::<Vec<_>>(), ["a1", "a2"]);

    // Records of other keys are interleaved in the log. No record is skipped when all of them are
    // redelivered.
    let mixed = [("c", "c1"), ("d", "d1"), ("c", "c2"), ("c", "c3")];
    produce(api, "orders", mixed.map(|(key, text)| record(key, text)).into()).await;
    for _ in 0..2 {
        let request = ReceiveRequest { in_order: true, ..receive_request("shipping", 10, TEST_TIMEOUT) };
        let batch = api.queues.receive(&context(), request, None).await.unwrap().records;
        assert_eq!(batch.iter().map(value).collect::<Vec<_>>(), ["c1", "c2", "c3", "d1"]);
        let settlements = batch
            .iter()
            .map(|leased| Settlement {
                lease: leased.lease.clone(),
                outcome: RequestedSettlement::Release(Duration::ZERO),
            })
            .collect();
        let request = SettleRequest { queue: "shipping".into(), settlements };
        let results = api.queues.settle(&context(), request).await.unwrap();
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }
    broker.stop().await;
}

/// A skewed producer clock does not expire records, and deleted records are not delivered.
#[tokio::test(flavor = "multi_thread")]
async fn record_age_uses_append_time_and_deleted_records_are_not_delivered() {
    let broker = crate::support::start().await;
    for topic in ["orders", "orders.dlq"] {
        broker.topic(topic, 1).await;
    }
    let api = broker.node.api();
    let ttl = Some(Duration::from_secs(3_600));
    let dead_letters = Some("orders.dlq".to_owned());
    create(api, "billing", QueueSettingsUpdate { ttl, dead_letters, ..for_topic("orders") }).await.unwrap();
    let backdated =
        |value: &str| UnencodedRecord { timestamp_ms: api.access.now_ms() - 7_200_000, ..record("k", value) };
    produce(
        api,
        "orders",
        vec![
            backdated("0"),
            backdated("1"),
            UnencodedRecord { ttl: Duration::from_secs(3_600), ..record("k", "2") },
        ],
    )
    .await;
    let received = receive_all(api, "billing", 3).await;
    let described = api.queues.describe_queue(&context(), "billing".to_owned()).await.unwrap();
    let age_ms = described.partitions[0].result.as_ref().unwrap().oldest_ms;
    assert!(age_ms < 3_600_000, "{age_ms}");

    settle(api, "billing", &received[2], RequestedSettlement::Rejected("no such street".into()))
        .await
        .unwrap();
    create(api, "letters", for_topic("orders.dlq")).await.unwrap();
    let dead_letter = receive_all(api, "letters", 1).await;
    assert!(
        dead_letter[0].record.headers.iter().all(|(name, _)| name != "altair-expires-at"),
        "{dead_letter:?}"
    );
    let old = UnencodedRecord {
        headers: vec![
            ("altair-expires-at".into(), "1".into()),
            ("altair-dlq-reason".into(), "rejected".into()),
        ],
        ..record("k", "written by an earlier version")
    };
    produce(api, "orders.dlq", vec![old]).await;
    assert_eq!(
        receive_all(api, "letters", 1).await.len(),
        1,
        "only the topic's retention should expire dead letters"
    );

    settle(api, "billing", &received[0], RequestedSettlement::Release(Duration::ZERO)).await.unwrap();
    settle(api, "billing", &received[1], RequestedSettlement::Release(Duration::ZERO)).await.unwrap();
    let partition = TopicPartition { topic: "orders".into(), partition: PartitionIndex(0) };
    api.records.delete_records(&context(), partition, Some(Offset(1))).await.unwrap();
    assert_eq!(receive_all(api, "billing", 1).await.iter().map(value).collect::<Vec<_>>(), ["1"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn record_is_dead_lettered_once_after_max_attempts_and_can_be_redriven() {
    let broker = crate::support::start().await;
    for topic in ["orders", "orders.dlq"] {
        broker.topic(topic, 1).await;
    }
    let api = broker.node.api();
    let settings = QueueSettingsUpdate {
        max_attempts: Some(2),
        initial_backoff: Some(Duration::from_millis(10)),
        dead_letters: Some("orders.dlq".to_owned()),
        ..for_topic("orders")
    };
    create(api, "billing", settings).await.unwrap();
    produce(api, "orders", vec![record("k", "broken"), record("k", "fine")]).await;
    let mut settled = 0;
    while settled < 3 {
        for leased in receive(api, "billing", 10, TEST_TIMEOUT).await {
            let outcome = if value(&leased) == "fine" {
                RequestedSettlement::Done
            } else {
                RequestedSettlement::Failed("no such key".into())
            };
            settle(api, "billing", &leased, outcome).await.unwrap();
            settled += 1;
        }
    }
    let query = DeadLetterQuery { topic: "orders.dlq".into(), ..DeadLetterQuery::default() };
    let letters = loop {
        let letters = api.queues.dead_letters(&context(), query.clone()).await.unwrap().letters;
        if !letters.is_empty() {
            break letters;
        }
    };
    let dead_letter = &letters[0];
    assert_eq!((letters.len(), dead_letter.reason.as_str(), dead_letter.attempts), (1, "attempts", 2));
    assert_eq!((dead_letter.error.as_str(), dead_letter.origin.as_str()), ("no such key", "orders/0@0"));
    assert_eq!((dead_letter.queue.as_str(), dead_letter.record.headers.len()), ("billing", 0));

    let redrive =
        RedriveOrDropRequest { query: query.clone(), redrive: true, ..RedriveOrDropRequest::default() };
    assert_eq!(api.queues.settle_dead_letters(&context(), redrive).await.unwrap().letters, 1);
    assert!(api.queues.dead_letters(&context(), query).await.unwrap().letters.is_empty());
    let described = api.queues.describe_queue(&context(), "billing".to_owned()).await.unwrap();
    assert_eq!(described.dead_letter_count, 0, "the dead letter was redriven");
    let partition = TopicPartition { topic: "orders".into(), partition: PartitionIndex(0) };
    let traced = api.queues.trace_record(&context(), partition, Offset(0)).await.unwrap();
    let steps: Vec<&str> = traced.steps.iter().skip(1).map(|step| step.description.as_str()).collect();
    let expected = ["dead-lettered (attempts) as orders.dlq/0@0", "redriven to orders/0@2"];
    assert_eq!(steps, expected, "{traced:?}");
    let delivered = receive_all(api, "billing", 1).await;
    assert_eq!((value(&delivered[0]).as_str(), delivered[0].attempt), ("broken", 1));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_record_is_delivered_when_due_and_can_be_cancelled() {
    let broker = crate::support::start().await;
    broker.topic("orders", 1).await;
    let api = broker.node.api();
    create(api, "billing", for_topic("orders")).await.unwrap();
    // Long enough that even a busy machine lists the record before it is due.
    let delay = Duration::from_secs(10);
    let start = Instant::now();
    let late = UnencodedRecord { delay, ..record("k", "late") };
    let never = UnencodedRecord { delay: Duration::from_secs(3600), ..record("k", "never") };
    let ids = produce(api, "orders", vec![late, record("k", "now"), never]).await;
    assert_eq!(ids.len(), 2);
    // This record becomes due while its topic is deleted.
    broker.topic("gone", 1).await;
    let pending = UnencodedRecord { delay: Duration::from_secs(1), ..record("k", "back") };
    produce(api, "gone", vec![pending]).await;
    let delete = DeleteTopicRequest { name: "gone".into(), dry_run: false };
    api.topics.delete_topic(&context(), delete).await.unwrap();
    assert_eq!(value(&receive_all(api, "billing", 1).await[0]), "now");
    let query =
        ListScheduledRecordsQuery { topic: "orders".to_owned(), ..ListScheduledRecordsQuery::default() };
    let scheduled = api.queues.list_scheduled(&context(), query).await.unwrap();
    assert_eq!(
        scheduled.records.iter().map(|record| &record.id).collect::<Vec<_>>(),
        ids.iter().collect::<Vec<_>>()
    );
    api.queues.cancel_scheduled(&context(), ids[1].clone()).await.unwrap();
    let error = api.queues.cancel_scheduled(&context(), ids[1].clone()).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::UnknownSchedule);
    let delivered = receive_all(api, "billing", 1).await;
    assert_eq!((value(&delivered[0]).as_str(), delivered[0].record.offset), ("late", Offset(1)));
    assert!(start.elapsed() >= delay, "delivered too early, after {:?}", start.elapsed());
    let request =
        UndeleteTopicRequest { name: "gone".into(), new_name: Some("again".into()), ..Default::default() };
    api.topics.undelete_topic(&context(), request).await.unwrap();
    create(api, "second", for_topic("again")).await.unwrap();
    assert_eq!(
        value(&receive_all(api, "second", 1).await[0]),
        "back",
        "the record should be delivered after the undelete"
    );
    let partition = TopicPartition { topic: "orders".into(), partition: PartitionIndex(0) };
    let traced = api.queues.trace_record(&context(), partition, Offset(1)).await.unwrap();
    assert!(
        traced
            .steps
            .iter()
            .any(|step| step.group == "billing" && step.description.contains("leased to a worker")),
        "{traced:?}"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_record_is_listed_among_many_of_another_topic() {
    let broker = crate::support::start().await;
    let api = broker.node.api();
    for topic in ["many", "one"] {
        broker.topic(topic, 1).await;
    }
    let delayed = |hours: u64, value: String| UnencodedRecord {
        value: Some(value.into()),
        delay: Duration::from_secs(3600 * hours),
        ..UnencodedRecord::default()
    };
    for _ in 0..5 {
        produce(api, "many", (0..4_000).map(|n| delayed(1, n.to_string())).collect()).await;
    }
    let ids = produce(api, "one", vec![delayed(2, "wanted".into())]).await;
    let start = Instant::now();
    let query =
        |topic: &str, limit| ListScheduledRecordsQuery { topic: topic.into(), limit, after: String::new() };
    let mut page = api.queues.list_scheduled(&context(), query("one", 0)).await.unwrap();
    // A search that takes long returns a cursor.
    while page.records.is_empty() && !page.next.is_empty() {
        let rest = ListScheduledRecordsQuery { after: page.next, ..query("one", 0) };
        page = api.queues.list_scheduled(&context(), rest).await.unwrap();
    }
    assert_eq!(page.records.iter().map(|record| &record.id).collect::<Vec<_>>(), [&ids[0]]);
    assert_eq!((page.waiting, page.next.as_str()), (20_001, ""), "after {:?}", start.elapsed());
    let mut first = api.queues.list_scheduled(&context(), query("", 3)).await.unwrap();
    let next = ListScheduledRecordsQuery { after: std::mem::take(&mut first.next), ..query("many", 2) };
    let second = api.queues.list_scheduled(&context(), next).await.unwrap();
    let values: Vec<_> =
        first.records.iter().chain(&second.records).map(|record| record.record.value.clone()).collect();
    assert_eq!(values, ["0", "1", "2", "3", "4"].map(|value| Some(value.into())));
    broker.stop().await;
}

/// The second record is queued behind the first, and the topic is deleted before the second is written.
/// The runtime has one thread, so that the broker cannot complete the first write while it is being polled.
#[tokio::test]
async fn rejected_queued_record_is_counted_once() {
    let broker = crate::support::start().await;
    broker.topic("orders", 1).await;
    let api = broker.node.api();
    let forwarding = RequestContext { routing_scope: api::PartitionRoutingScope::Cluster, ..context() };
    let write = || {
        let payload = ProducePayload::Records(vec![record("k", "v")]);
        let items = vec![ProduceItem { topic: "orders".to_owned(), partition: None, payload }];
        api.produce.produce(&forwarding, ProduceRequest { acks: Acks::All, items, idempotency_key: None })
    };
    let (mut first, mut second) = (write(), write());
    assert!(futures::poll!(&mut first).is_pending() && futures::poll!(&mut second).is_pending());
    api.topics
        .delete_topic(&context(), DeleteTopicRequest { name: "orders".into(), dry_run: false })
        .await
        .unwrap();
    drop(first);
    assert_eq!(second.await.unwrap()[0].result.as_ref().unwrap_err().code, ErrorCode::UnknownTopic);
    let (_, metrics) = broker.get("/metrics").await;
    assert!(metrics.contains("\naltair_messages_received_total 2\n"), "{metrics}");
    broker.stop().await;
}

/// Every request is polled once before any completes, so the result does not depend on how fast requests arrive.
#[tokio::test]
async fn single_records_behind_a_write_in_flight_share_one_batch() {
    let broker = crate::support::start().await;
    broker.topic("orders", 1).await;
    let api = broker.node.api();
    let forwarding = RequestContext { routing_scope: api::PartitionRoutingScope::Cluster, ..context() };
    let write = |_| {
        let payload = ProducePayload::Records(vec![record("k", "v")]);
        let items = vec![ProduceItem { topic: "orders".to_owned(), partition: None, payload }];
        api.produce.produce(&forwarding, ProduceRequest { acks: Acks::All, items, idempotency_key: None })
    };
    let mut writes: Vec<_> = (0..20).map(write).collect();
    for write in &mut writes {
        assert!(futures::poll!(write).is_pending());
    }
    // Cancelling the in-flight write immediately releases the queued writes.
    drop(writes.remove(0));
    for outcome in futures::future::join_all(writes).await {
        assert!(outcome.unwrap()[0].result.is_ok());
    }
    let (_, metrics) = broker.get("/metrics").await;
    let batches = metrics.lines().find_map(|line| line.strip_prefix("altair_batch_size_count "));
    assert!(matches!(batches, Some("1" | "2")), "{batches:?}");
    broker.stop().await;
}

/// The first write is never polled again, so it stays in flight until it is dropped.
#[tokio::test]
async fn only_unordered_local_records_wait_for_a_write_in_flight() {
    let broker = crate::support::start().await;
    broker.topic("orders", 1).await;
    let api = broker.node.api();
    let write = |is_unordered| {
        let payload = ProducePayload::Records(vec![record("k", "v")]);
        let items = vec![ProduceItem { topic: "orders".to_owned(), partition: None, payload }];
        let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
        api.produce.produce(&RequestContext { is_unordered, ..context() }, request)
    };
    let mut writes = Vec::from([true, true, false, true, false].map(write));
    let future_bytes = size_of_val(&*writes[0]);
    assert!(future_bytes <= 3072, "every request allocates and copies {future_bytes} bytes");
    for write in &mut writes {
        assert!(futures::poll!(write).is_pending());
    }
    drop(writes.remove(0));
    let outcomes = futures::future::join_all(writes).await;
    let receipts = outcomes.into_iter().map(|outcome| outcome.unwrap().remove(0).result.unwrap());
    let offsets: Vec<_> = receipts.map(|receipt| receipt.base_offset.unwrap().0).collect();
    assert!(offsets[1] < offsets[3] && offsets[3] < offsets[0] && offsets[0] < offsets[2], "{offsets:?}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_that_always_has_a_record_does_not_starve_the_others() {
    let broker: TestBroker = crate::support::start().await;
    broker.topic("busy", 1).await;
    broker.topic("quiet", 1).await;
    let api = broker.node.api();
    let topics = vec!["busy".to_owned(), "quiet".to_owned()];
    create(api, "jobs", QueueSettingsUpdate { topics, ..QueueSettingsUpdate::default() }).await.unwrap();
    produce(api, "busy", vec![record("a", "released")]).await;
    let receive_and_release = async || {
        let leased = receive(api, "jobs", 1, TEST_TIMEOUT).await.remove(0);
        settle(api, "jobs", &leased, RequestedSettlement::Release(Duration::ZERO)).await.unwrap();
        value(&leased)
    };
    receive_and_release().await;
    produce(api, "quiet", vec![record("b", "waiting")]).await;
    crate::support::poll_until(receive_and_release, |value| value == "waiting").await;
    broker.stop().await;
}
