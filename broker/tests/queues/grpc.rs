//! Tests of queues against a single broker, through gRPC and the SDK: leases, outcomes, dead letters, delayed
//! records and invalid input.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::{TEST_TIMEOUT, TestBroker, record, start};
use client::{
    Client, ClientConfig, ClientError, ErrorCode, NewQueue, Outcome, ProducerConfig, ProducerRecord,
    QueueRecord,
};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::transport::Channel;
use wire::api_error::ApiError;
use wire::pb;
use wire::pb::queues_client::QueuesClient;
use wire::pb::settlement::Outcome as WireOutcome;

/// Long enough to receive an available record, and short enough to wait out when no record is expected.
const SHORT_WAIT: Duration = Duration::from_millis(300);

/// A raw gRPC client for one queue.
struct RawQueueClient {
    stub: QueuesClient<Channel>,
    name: String,
}

impl RawQueueClient {
    async fn create(broker: &TestBroker, name: &str, settings: pb::QueueSettings) -> Self {
        let mut stub = QueuesClient::new(broker.channel().await);
        let request = pb::CreateQueueRequest { name: name.into(), settings: Some(settings), dry_run: false };
        stub.create_queue(request).await.expect("failed to create the queue");
        Self { stub, name: name.into() }
    }

    async fn receive(&mut self, max_records: u32, wait: Duration) -> Vec<pb::LeasedRecord> {
        let wait_ms = u32::try_from(wait.as_millis()).unwrap();
        let request =
            pb::ReceiveRequest { queue: self.name.clone(), max_records, wait_ms, ..Default::default() };
        self.stub.receive(request).await.expect("receive failed").into_inner().records
    }

    /// Receives until at least `count` records have arrived.
    async fn receive_all(&mut self, count: usize) -> Vec<pb::LeasedRecord> {
        let mut records = Vec::new();
        while records.len() < count {
            let more = self.receive(100, TEST_TIMEOUT / 2).await;
            assert!(!more.is_empty(), "received only {} of {count} records", records.len());
            records.extend(more);
        }
        records
    }

    /// Settles the leases. Returns the error name of each rejected settlement, keyed by its index in the
    /// request.
    async fn settle(&mut self, settlements: Vec<(String, WireOutcome)>) -> BTreeMap<u32, String> {
        let settlement = |(lease, outcome)| pb::Settlement { lease, outcome: Some(outcome) };
        let settlements = settlements.into_iter().map(settlement).collect();
        let request = pb::SettleRequest { queue: self.name.clone(), settlements };
        let response = self.stub.settle(request).await.expect("settle failed").into_inner();
        response.refused.into_iter().map(|rejected| (rejected.at, rejected.error.unwrap().name)).collect()
    }

    async fn ack(&mut self, records: &[pb::LeasedRecord]) {
        let all = records.iter().map(|record| (record.lease.clone(), WireOutcome::Done(true))).collect();
        assert_eq!(self.settle(all).await, BTreeMap::new());
    }

    async fn describe(&mut self) -> pb::QueueDescription {
        let request = pb::DescribeQueueRequest { name: self.name.clone() };
        self.stub.describe_queue(request).await.expect("failed to describe the queue").into_inner()
    }
}

fn for_topic(topic: &str) -> pb::QueueSettings {
    pb::QueueSettings { topics: vec![topic.into()], ..Default::default() }
}

fn value(leased: &pb::LeasedRecord) -> String {
    let record = leased.record.as_ref().unwrap().record.as_ref().unwrap();
    String::from_utf8(record.value.clone().unwrap_or_default().to_vec()).unwrap()
}

fn values(records: &[pb::LeasedRecord]) -> Vec<String> {
    let mut values: Vec<String> = records.iter().map(value).collect();
    values.sort();
    values
}

/// Writes records to one partition.
async fn produce(broker: &TestBroker, topic: &str, partition: u32, records: Vec<pb::Record>) {
    let results = try_produce(broker, topic, Some(partition), records).await;
    assert!(results.iter().all(|result| result.error.is_none()), "{results:?}");
}

async fn try_produce(
    broker: &TestBroker,
    topic: &str,
    partition: Option<u32>,
    records: Vec<pb::Record>,
) -> Vec<pb::ProduceResult> {
    let item = pb::PartitionProduce { topic: topic.into(), partition, records, ..Default::default() };
    let request = pb::ProduceRequest { partitions: vec![item], ..Default::default() };
    broker.broker().await.produce(request).await.expect("produce failed").into_inner().results
}

async fn client(broker: &TestBroker) -> Client {
    Client::connect(ClientConfig::new([broker.node.addresses().grpc.to_string()]))
        .await
        .expect("failed to connect")
}

/// Returns the error name of a call that must have failed.
fn error_name<T: std::fmt::Debug>(result: Result<T, Status>) -> &'static str {
    ApiError::from_status(&result.expect_err("the call should fail")).code.name()
}

fn error_code<T: std::fmt::Debug>(result: Result<T, ClientError>) -> ErrorCode {
    result.expect_err("the call should fail").code()
}

#[tokio::test]
async fn record_is_leased_to_one_worker_until_acknowledged() {
    let broker = start().await;
    broker.topic("orders", 2).await;
    for partition in 0..2 {
        let records = (0..4).map(|number| record("k", &format!("{partition}{number}"))).collect();
        produce(&broker, "orders", partition, records).await;
    }
    let mut queue = RawQueueClient::create(&broker, "billing", for_topic("orders")).await;

    let first = queue.receive(3, TEST_TIMEOUT / 2).await;
    assert_eq!((first.len(), first[0].attempt), (3, 1));
    let rest = queue.receive_all(5).await;
    assert_eq!(queue.receive(100, SHORT_WAIT).await, [], "all records should already be leased");
    assert_eq!((queue.describe().await.open, queue.describe().await.leased), (8, 8));

    // Acknowledge some records as a range and others individually, and release one for redelivery.
    let (partition, number) = (first[0].partition, first[0].lease.rsplit_once(':').unwrap().1);
    let offsets: Vec<u64> = first.iter().map(|leased| leased.record.as_ref().unwrap().offset).collect();
    let range = format!("orders/{partition}@{}-{}:{number}", offsets[0], offsets[2]);
    assert_eq!(queue.settle(vec![(range, WireOutcome::Done(true))]).await, BTreeMap::new());
    queue.ack(&rest[1..]).await;
    assert_eq!(queue.settle(vec![(rest[0].lease.clone(), WireOutcome::ReleaseAfterMs(0))]).await.len(), 0);
    let redelivered = queue.receive_all(1).await;
    assert_eq!((value(&redelivered[0]), redelivered[0].attempt), (value(&rest[0]), 2));

    // The stale lease is rejected without affecting the other settlement in the same request.
    let late = vec![
        (rest[0].lease.clone(), WireOutcome::Done(true)),
        (redelivered[0].lease.clone(), WireOutcome::Done(true)),
    ];
    assert_eq!(queue.settle(late).await, [(0, "lease_lost".to_owned())].into());
    assert_eq!(queue.describe().await.open, 0);
    broker.stop().await;
}

#[tokio::test]
async fn failed_record_is_retried_and_dead_lettered_once() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    broker.topic("orders.dlq", 1).await;
    let records = ["poor", "wrong", "good"].map(|value| record(value, value));
    produce(&broker, "orders", 0, records.into()).await;
    let settings = pb::QueueSettings {
        max_attempts: Some(2),
        dead_letters: Some("orders.dlq".into()),
        backoff_first_ms: Some(50),
        ..for_topic("orders")
    };
    let mut queue = RawQueueClient::create(&broker, "billing", settings).await;

    let leases: BTreeMap<_, _> =
        queue.receive_all(3).await.into_iter().map(|leased| (value(&leased), leased.lease)).collect();
    let settlements = vec![
        (leases["poor"].clone(), WireOutcome::Failed("no paper".into())),
        (leases["wrong"].clone(), WireOutcome::Rejected("no amount".into())),
        (leases["good"].clone(), WireOutcome::Done(true)),
    ];
    assert_eq!(queue.settle(settlements).await, BTreeMap::new());
    let redelivered = queue.receive_all(1).await;
    assert_eq!((value(&redelivered[0]), redelivered[0].attempt), ("poor".to_owned(), 2));
    queue.settle(vec![(redelivered[0].lease.clone(), WireOutcome::Failed("still no paper".into()))]).await;

    let list_request = || pb::ListDeadLettersRequest { topic: "orders.dlq".into(), ..Default::default() };
    let deadline = Instant::now() + TEST_TIMEOUT;
    let letters = loop {
        let letters = queue.stub.list_dead_letters(list_request()).await.unwrap().into_inner().letters;
        if letters.len() == 2 {
            break letters;
        }
        assert!(Instant::now() < deadline, "{letters:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    let summarize = |letter: &pb::DeadLetter| (letter.reason.clone(), letter.attempts, letter.error.clone());
    let summaries: Vec<_> = letters.iter().map(summarize).collect();
    assert!(summaries.contains(&("rejected".into(), 1, "no amount".into())), "{summaries:?}");
    assert!(summaries.contains(&("attempts".into(), 2, "still no paper".into())), "{summaries:?}");
    assert!(letters.iter().all(|letter| letter.queue == "billing" && letter.origin.starts_with("orders/0@")));

    let redrive = pb::SettleDeadLettersRequest {
        topic: "orders.dlq".into(),
        reason: "attempts".into(),
        redrive: true,
        ..Default::default()
    };
    assert_eq!(queue.stub.settle_dead_letters(redrive).await.unwrap().into_inner().letters, 1);
    let redelivered = queue.receive_all(1).await;
    assert_eq!((value(&redelivered[0]), redelivered[0].attempt), ("poor".to_owned(), 1));
    assert_eq!(queue.stub.list_dead_letters(list_request()).await.unwrap().into_inner().letters.len(), 1);
    broker.stop().await;
}

#[tokio::test]
async fn redrive_restores_value_too_large_for_dead_letter() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    broker.topic("orders.dlq", 1).await;
    // Close to the topic's size limit, so the dead letter, with its extra headers, exceeds the limit.
    let large = "x".repeat((1 << 20) - 200);
    produce(&broker, "orders", 0, vec![record("k", &large)]).await;
    let settings = pb::QueueSettings { dead_letters: Some("orders.dlq".into()), ..for_topic("orders") };
    let mut queue = RawQueueClient::create(&broker, "billing", settings).await;
    let lease = queue.receive_all(1).await.remove(0).lease;
    queue.settle(vec![(lease, WireOutcome::Rejected("no amount".into()))]).await;

    let redrive =
        || pb::SettleDeadLettersRequest { topic: "orders.dlq".into(), redrive: true, ..Default::default() };
    let deadline = Instant::now() + TEST_TIMEOUT;
    while queue.stub.settle_dead_letters(redrive()).await.unwrap().into_inner().letters == 0 {
        assert!(Instant::now() < deadline, "timed out waiting for the dead letter");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(value(&queue.receive_all(1).await[0]), large);
    broker.stop().await;
}

#[tokio::test]
async fn receive_stream_limits_unsettled_records() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    produce(&broker, "orders", 0, (0..10).map(|number| record("k", &number.to_string())).collect()).await;
    let mut queue = RawQueueClient::create(&broker, "billing", for_topic("orders")).await;
    let request = pb::ReceiveRequest { queue: "billing".into(), max_records: 4, ..Default::default() };
    let mut stream = queue.stub.receive_stream(request).await.unwrap().into_inner();

    let mut received = Vec::new();
    while received.len() < 4 {
        received.extend(stream.message().await.unwrap().expect("the stream ended early").records);
    }
    assert_eq!(received.len(), 4);
    assert!(
        timeout(SHORT_WAIT, stream.message()).await.is_err(),
        "no records should be sent while the worker is at its limit"
    );
    queue.ack(&received[..3]).await;
    let mut more = Vec::new();
    while more.len() < 3 {
        more.extend(stream.message().await.unwrap().expect("the stream ended early").records);
    }
    assert_eq!(values(&more), ["4", "5", "6"]);

    // A stream ends when its client disconnects or its broker stops.
    drop(stream);
    let rest = queue.receive_all(3).await;
    assert_eq!(values(&rest), ["7", "8", "9"]);
    let request = pb::ReceiveRequest { queue: "billing".into(), ..Default::default() };
    let mut stream = queue.stub.receive_stream(request).await.unwrap().into_inner();
    let (result, ()) = tokio::join!(stream.message(), broker.stop());
    assert!(matches!(result, Ok(None) | Err(_)));
}

#[tokio::test]
async fn receive_response_fits_default_grpc_message_limit() {
    let mut config = crate::support::config();
    config.topics.max_batch_bytes = 4 << 20;
    let broker = crate::support::start_with(config).await;
    broker.topic("orders", 1).await;
    for size in [1_900_000, 1_000_000, 1_900_000, 10] {
        produce(&broker, "orders", 0, vec![record("k", &"x".repeat(size))]).await;
    }
    // This client's message size limit is 4 MiB, the default of most gRPC clients.
    let mut queue = RawQueueClient::create(&broker, "billing", for_topic("orders")).await;
    let mut seen = 0;
    while seen < 4 {
        let records = queue.receive(100, TEST_TIMEOUT / 2).await;
        assert!(!records.is_empty());
        seen += records.len();
        queue.ack(&records).await;
    }
    broker.stop().await;
}

#[tokio::test]
async fn delayed_record_is_delivered_when_due_unless_cancelled() {
    let broker = start().await;
    broker.topic("orders", 2).await;
    let mut queue = RawQueueClient::create(&broker, "billing", for_topic("orders")).await;
    let delayed = |value: &str, delay_ms| pb::Record { delay_ms, ..record("k", value) };
    let records = vec![delayed("one", 3_600_000), delayed("two", 7_200_000)];
    let results = try_produce(&broker, "orders", None, records).await;
    let ids: Vec<String> = results.iter().flat_map(|result| result.scheduled_ids.clone()).collect();
    assert!(
        results.iter().all(|result| result.error.is_none() && result.base_offset.is_none()),
        "{results:?}"
    );

    let listed = queue.stub.list_scheduled(pb::ListScheduledRequest::default()).await.unwrap().into_inner();
    assert_eq!(listed.waiting, 2);
    assert_eq!(listed.records.iter().map(|scheduled| scheduled.id.clone()).collect::<Vec<_>>(), ids);
    for id in ids {
        let cancel = || pb::CancelScheduledRequest { id: id.clone() };
        queue.stub.cancel_scheduled(cancel()).await.expect("failed to cancel the delayed record");
        assert_eq!(error_name(queue.stub.cancel_scheduled(cancel()).await), "unknown_schedule");
    }

    try_produce(&broker, "orders", None, vec![delayed("soon", 300)]).await;
    assert_eq!(values(&queue.receive_all(1).await), ["soon"]);
    assert_eq!(queue.receive(10, SHORT_WAIT).await, []);
    broker.stop().await;
}

#[tokio::test]
async fn invalid_requests_return_specific_errors() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    let mut queue = RawQueueClient::create(&broker, "billing", for_topic("orders")).await;
    let stub = &mut queue.stub;
    let receive = |queue: &str| pb::ReceiveRequest { queue: queue.into(), ..Default::default() };
    assert_eq!(error_name(stub.receive(receive("nobody")).await), "unknown_group");
    let mut stream = stub.receive_stream(receive("nobody")).await.unwrap().into_inner();
    assert_eq!(error_name(stream.message().await), "unknown_group");
    let too_many = pb::ReceiveRequest { max_records: 10_001, ..receive("billing") };
    assert_eq!(error_name(stub.receive(too_many).await), "invalid_request");

    let create =
        |settings| pb::CreateQueueRequest { name: "other".into(), settings: Some(settings), dry_run: true };
    let bad_filter = pb::QueueSettings { filter: Some("key =".into()), ..for_topic("orders") };
    assert_eq!(error_name(stub.create_queue(create(bad_filter)).await), "invalid_filter");
    let without_dlq = pb::QueueSettings { max_attempts: Some(3), ..for_topic("orders") };
    assert_eq!(error_name(stub.create_queue(create(without_dlq)).await), "no_dead_letter_topic");
    let duplicate = pb::CreateQueueRequest { name: "billing".into(), ..create(for_topic("orders")) };
    assert_eq!(error_name(stub.create_queue(duplicate).await), "group_mode_differs");
    let no_target = pb::SeekQueueRequest { name: "billing".into(), ..Default::default() };
    assert_eq!(error_name(stub.seek_queue(no_target).await), "invalid_request");

    let no_outcome = pb::Settlement { lease: "orders/0@0:a".into(), outcome: None };
    let settle = pb::SettleRequest { queue: "billing".into(), settlements: vec![no_outcome] };
    assert_eq!(error_name(stub.settle(settle).await), "invalid_request");
    let bad_leases = vec![
        ("orders/0@0:a".to_owned(), WireOutcome::Done(true)),
        ("what?".to_owned(), WireOutcome::Done(true)),
    ];
    let rejected = queue.settle(bad_leases).await;
    assert_eq!(rejected.into_values().collect::<Vec<_>>(), ["unknown_lease", "unknown_lease"]);
    broker.stop().await;
}

/// Writes records with these values through the SDK.
async fn send(client: &Client, values: impl IntoIterator<Item = String>) {
    let producer = client.producer(ProducerConfig::default()).unwrap();
    for value in values {
        // Any send failure is reported by `close`.
        drop(producer.send(ProducerRecord::new("orders", value)).await.unwrap());
    }
    producer.close().await.unwrap();
}

fn text(record: &QueueRecord) -> String {
    String::from_utf8(record.value.as_deref().unwrap_or_default().to_vec()).unwrap()
}

async fn pending_records(client: &Client) -> u64 {
    let request = pb::DescribeQueueRequest { name: "billing".into() };
    client.queues().describe_queue(request).await.unwrap().open
}

#[tokio::test]
async fn handler_receives_every_record_and_its_result_settles_it() {
    let broker = start().await;
    broker.topic("orders", 3).await;
    broker.topic("orders.dlq", 1).await;
    let client = client(&broker).await;
    let queue = NewQueue::new("billing")
        .topic("orders")
        .dead_letters(5, "orders.dlq")
        .backoff(Duration::from_millis(20)..=Duration::from_millis(100));
    client.queues().create_queue(queue).await.unwrap();
    send(&client, (0..500).map(|number| number.to_string())).await;

    let (seen, finished) = (Arc::new(Mutex::new(BTreeMap::<String, u32>::new())), Arc::new(Notify::new()));
    let handler = {
        let (seen, finished) = (Arc::clone(&seen), Arc::clone(&finished));
        move |record: QueueRecord| {
            let (seen, finished) = (Arc::clone(&seen), Arc::clone(&finished));
            async move {
                let (text, is_first) = (text(&record), record.attempt() == 1);
                let deliveries = {
                    let mut seen = seen.lock().unwrap();
                    *seen.entry(text.clone()).or_default() += 1;
                    seen.values().sum::<u32>()
                };
                // 500 records plus three redeliveries: after a failure, a release and a panic. The rejected
                // record is not redelivered.
                if deliveries == 503 {
                    finished.notify_one();
                }
                match text.as_str() {
                    "7" if is_first => Err("no paper".to_owned()),
                    "8" if is_first => Ok(Outcome::Release(Duration::ZERO)),
                    "9" if is_first => panic!("intentional panic in the test handler"),
                    "10" => Ok(Outcome::Rejected("no amount".into())),
                    _ => Ok(Outcome::Done),
                }
            }
        }
    };
    let stop = async move { finished.notified().await };
    timeout(TEST_TIMEOUT, client.queue("billing").parallel(8).run_until(handler, stop))
        .await
        .unwrap()
        .unwrap();

    let seen = std::mem::take(&mut *seen.lock().unwrap());
    assert_eq!(seen.len(), 500);
    let twice: Vec<&str> =
        seen.iter().filter(|(_, times)| **times == 2).map(|(text, _)| text.as_str()).collect();
    assert_eq!(twice, ["7", "8", "9"]);
    let letters = pb::ListDeadLettersRequest { topic: "orders.dlq".into(), ..Default::default() };
    let deadline = Instant::now() + TEST_TIMEOUT;
    while client.queues().list_dead_letters(letters.clone()).await.unwrap().letters.len() != 1
        || pending_records(&client).await > 0
    {
        assert!(Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    broker.stop().await;
}

#[tokio::test]
async fn lease_is_renewed_while_handler_runs() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    let client = client(&broker).await;
    client.queues().create_queue(NewQueue::new("billing").topic("orders")).await.unwrap();
    send(&client, ["long".to_owned()]).await;
    let calls = Arc::new(AtomicUsize::new(0));
    let (done_tx, done_rx) = oneshot::channel::<()>();
    let done_tx = Arc::new(Mutex::new(Some(done_tx)));
    let handler = {
        let calls = Arc::clone(&calls);
        move |_: QueueRecord| {
            calls.fetch_add(1, Ordering::Relaxed);
            let done_tx = Arc::clone(&done_tx);
            async move {
                // Three times the lease duration.
                tokio::time::sleep(Duration::from_secs(3)).await;
                drop(done_tx.lock().unwrap().take());
            }
        }
    };
    let worker = client.queue("billing").lease(Duration::from_secs(1)).parallel(2);
    worker.run_until(handler, async { drop(done_rx.await) }).await.unwrap();
    assert_eq!((calls.load(Ordering::Relaxed), pending_records(&client).await), (1, 0));
    broker.stop().await;
}

#[tokio::test]
async fn dropped_worker_releases_its_leases() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    let client = client(&broker).await;
    client.queues().create_queue(NewQueue::new("billing").topic("orders")).await.unwrap();
    send(&client, (0..50).map(|number| number.to_string())).await;

    let started = Arc::new(Notify::new());
    let handler = {
        let started = Arc::clone(&started);
        move |_: QueueRecord| {
            started.notify_one();
            std::future::pending::<()>()
        }
    };
    let worker = client.queue("billing").parallel(10);
    tokio::select! {
        result = worker.run(handler) => panic!("{result:?}"),
        () = started.notified() => {}
    }
    let mut records = Vec::new();
    while records.len() < 50 {
        // The timeout is much shorter than the lease duration.
        let more = timeout(Duration::from_secs(10), client.queue("billing").batch(100).receive()).await;
        records.extend(more.expect("released records should be redelivered immediately").unwrap());
    }
    assert_eq!(records.len(), 50);

    // Without a handler, the caller settles each record explicitly.
    let last = records.pop().unwrap();
    last.extend(Duration::from_secs(60)).await.unwrap();
    let acks: Vec<_> = records.into_iter().map(QueueRecord::done).collect();
    for ack in acks {
        ack.await.unwrap();
    }
    last.release().await.unwrap();
    let mut redelivered = client.queue("billing").receive().await.unwrap();
    redelivered.pop().unwrap().done().await.unwrap();
    assert_eq!((redelivered.len(), pending_records(&client).await), (0, 0));
    assert_eq!(error_code(client.queue("nobody").receive().await), ErrorCode::UnknownGroup);
    broker.stop().await;
}

// With one thread, the records are queued before the producer's task sends them.
#[tokio::test]
async fn invalid_timestamp_does_not_fail_other_records_with_a_ttl() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    let set = [("message.timestamp.before.max.ms".to_owned(), "86400000".to_owned())].into();
    let update = pb::UpdateTopicRequest { name: "orders".into(), set, ..Default::default() };
    broker.admin().await.update_topic(update).await.unwrap();
    let client = client(&broker).await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let record = ProducerRecord::new("orders", "v").ttl(Duration::from_secs(3_600));
    let invalid = producer.send(record.clone().timestamp_ms(1)).await.unwrap();
    let valid = producer.send(record).await.unwrap();
    assert_eq!(invalid.await.unwrap_err().api().code, ErrorCode::InvalidTimestamp);
    valid.await.unwrap();
    broker.stop().await;
}

#[tokio::test]
async fn producer_sends_delayed_records() {
    let broker = start().await;
    broker.topic("orders", 2).await;
    let client = client(&broker).await;
    client.queues().create_queue(NewQueue::new("billing").topic("orders")).await.unwrap();
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let record =
        |value: &str| ProducerRecord::new("orders", value.to_owned()).key("k").header("type", "cake");
    let soon = producer.send(record("soon").delay(Duration::from_millis(500))).await.unwrap();
    let never = producer.send(record("never").delay(Duration::from_secs(3_600))).await.unwrap();
    let now = producer.send(record("now").ttl(Duration::from_secs(3_600))).await.unwrap();
    assert!(soon.schedule_id().await.unwrap().is_some());
    let id = never.schedule_id().await.unwrap().expect("a delayed record should have a schedule id");
    assert_eq!(now.schedule_id().await.unwrap(), None);
    assert_eq!(never.await.unwrap().offset, None);
    assert!(now.await.unwrap().offset.is_some());
    client.queues().cancel_scheduled(pb::CancelScheduledRequest { id }).await.unwrap();

    // Records that are sent together are batched, and each gets its own schedule id.
    let many = (0..400_u32).map(|n| {
        let record = ProducerRecord::new("orders", n.to_string()).delay(Duration::from_secs(3_600));
        producer.send(if n % 2 == 0 { record } else { record.key(n.to_string()) })
    });
    let many = futures::future::try_join_all(many).await.unwrap();
    let mut ids = BTreeMap::new();
    for (n, delivery) in many.iter().enumerate() {
        ids.insert(
            delivery.schedule_id().await.unwrap().expect("a delayed record should have a schedule id"),
            n.to_string(),
        );
    }
    let request = pb::ListScheduledRequest { limit: 1_000, ..Default::default() };
    let scheduled = client.queues().list_scheduled(request).await.unwrap().records;
    let value = |entry: pb::ScheduledRecord| {
        String::from_utf8(entry.record.unwrap().value.unwrap().to_vec()).unwrap()
    };
    let sent = scheduled.into_iter().filter(|entry| ids.contains_key(&entry.id));
    let scheduled: BTreeMap<_, _> = sent.map(|entry| (entry.id.clone(), value(entry))).collect();
    assert_eq!(scheduled, ids);
    // An invalid record does not fail the other records in its batch.
    let sent = [20 * 366, 1].map(|days| {
        let record = ProducerRecord::new("orders", "far").delay(Duration::from_secs(days * 24 * 3_600));
        (0..50).map(move |_| record.clone())
    });
    let sent = sent.into_iter().flatten().map(|record| producer.send(record));
    let mut rejected = 0;
    for delivery in futures::future::try_join_all(sent).await.unwrap() {
        rejected += usize::from(delivery.await.is_err());
    }
    assert_eq!(rejected, 50);

    let missing = ProducerRecord::new("nothing", "v").delay(Duration::from_secs(1));
    assert!(producer.send(missing).await.is_err());
    producer.close().await.unwrap();
    let mut seen = Vec::new();
    while seen.len() < 2 {
        for record in client.queue("billing").receive().await.unwrap() {
            assert!(record.headers.iter().any(|(name, _)| name == "type"));
            assert!(!record.headers.iter().any(|(name, _)| name.starts_with("altair-send")));
            seen.push(text(&record));
            record.done().await.unwrap();
        }
    }
    seen.sort();
    assert_eq!(seen, ["now", "soon"]);
    assert_eq!(pending_records(&client).await, 0);
    let metrics = broker.get("/metrics").await.1;
    let calls =
        metrics.lines().find_map(|line| line.strip_prefix("altair_produce_seconds_count{acks=\"all\"} "));
    assert!(
        calls.expect("the metric should exist").parse::<u32>().unwrap() < 350,
        "500 records should be batched into fewer requests"
    );
    broker.stop().await;
}
