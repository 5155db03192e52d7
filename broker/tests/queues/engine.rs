//! Tests of queues through a single broker's internal API, without a protocol frontend: leases, retries, dead
//! letters and delayed records.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::support::{PATIENCE, TestBroker};
use api::{
    Acks, Api, DeleteTopicRequest, LeasedRecord, LetterQuery, Outcome, PlainRecord, ProduceItem,
    ProducePayload, ProduceRequest, PutQueueRequest, QueueWishes, ReceiveRequest, RequestContext,
    ResetTarget, ScheduledQuery, SeekQueueRequest, SettleLettersRequest, SettleRequest, Settlement,
    UndeleteTopicRequest,
};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicPartition};

fn context() -> RequestContext {
    RequestContext::anonymous("test", Instant::now() + PATIENCE)
}

fn plain(key: &str, value: &str) -> PlainRecord {
    PlainRecord {
        key: Some(key.to_owned().into()),
        value: Some(value.to_owned().into()),
        ..PlainRecord::default()
    }
}

async fn produce(api: &Api, topic: &str, records: Vec<PlainRecord>) -> Vec<String> {
    let payload = ProducePayload::Records(records);
    let items = vec![ProduceItem { topic: topic.to_owned(), partition: None, payload }];
    let outcomes = api.produce(&context(), ProduceRequest { acks: Acks::All, items, idempotency_key: None });
    let outcomes = outcomes.await.unwrap();
    outcomes.iter().for_each(|outcome| assert!(outcome.result.is_ok(), "{:?}", outcome.result));
    outcomes.into_iter().flat_map(|outcome| outcome.scheduled).collect()
}

async fn create(api: &Api, name: &str, wishes: QueueWishes) -> Result<(), ApiError> {
    let request = PutQueueRequest { name: name.to_owned(), wishes, dry_run: false };
    api.create_queue(&context(), request).await.map(drop)
}

fn reads(topic: &str) -> QueueWishes {
    QueueWishes { topics: vec![topic.to_owned()], ..QueueWishes::default() }
}

async fn receive(api: &Api, queue: &str, most: usize, wait: Duration) -> Vec<LeasedRecord> {
    api.receive(&context(), wanted(queue, most, wait)).await.unwrap()
}

fn wanted(queue: &str, most: usize, wait: Duration) -> ReceiveRequest {
    let queue = queue.to_owned();
    ReceiveRequest { queue, max_records: most, max_bytes: 0, lease: None, wait, in_order: false }
}

async fn settle(api: &Api, queue: &str, leased: &LeasedRecord, outcome: Outcome) -> Result<(), ApiError> {
    let settlements = vec![Settlement { lease: leased.lease.clone(), outcome }];
    let request = SettleRequest { queue: queue.to_owned(), settlements };
    api.settle(&context(), request).await.unwrap().pop().unwrap()
}

fn value(leased: &LeasedRecord) -> String {
    String::from_utf8(leased.record.value.clone().unwrap().to_vec()).unwrap()
}

/// Receives until at least `count` records have arrived.
async fn all(api: &Api, queue: &str, count: usize) -> Vec<LeasedRecord> {
    let mut found = Vec::new();
    while found.len() < count {
        let more = receive(api, queue, 100, PATIENCE).await;
        assert!(!more.is_empty(), "received only {} of {count} records", found.len());
        found.extend(more);
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn each_record_has_one_worker_and_comes_again_until_it_is_done() {
    let broker: TestBroker = crate::support::start().await;
    broker.topic("orders", 3).await;
    let api = broker.node.api();
    produce(api, "orders", (0..20).map(|n| plain(&n.to_string(), &n.to_string())).collect()).await;
    create(api, "billing", reads("orders")).await.unwrap();
    let found = all(api, "billing", 20).await;
    let values: BTreeSet<String> = found.iter().map(value).collect();
    assert_eq!((found.len(), values.len()), (20, 20), "each record should be delivered once");
    assert!(
        receive(api, "billing", 100, Duration::ZERO).await.is_empty(),
        "all records should already be leased"
    );
    for leased in &found[1..] {
        settle(api, "billing", leased, Outcome::Done).await.unwrap();
    }
    settle(api, "billing", &found[0], Outcome::Release(Duration::ZERO)).await.unwrap();
    let again = receive(api, "billing", 100, PATIENCE).await;
    assert_eq!(again.len(), 1);
    assert_eq!((value(&again[0]), again[0].attempt), (value(&found[0]), 2));
    let refused = settle(api, "billing", &found[0], Outcome::Done).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::LeaseLost);
    settle(api, "billing", &again[0], Outcome::Done).await.unwrap();
    settle(api, "billing", &again[0], Outcome::Done).await.expect("a repeated ack should succeed");
    let described = api.describe_queue(&context(), "billing".to_owned()).await.unwrap();
    let open: u64 = described.partitions.iter().map(|one| one.result.as_ref().unwrap().open).sum();
    assert_eq!((described.partitions.len(), open), (3, 0));

    let to = ResetTarget::Earliest;
    let seek = SeekQueueRequest { name: "billing".into(), topic: String::new(), to, dry_run: false };
    let sought = api.seek_queue(&context(), seek).await.unwrap();
    assert!(sought.iter().all(|one| one.result.as_ref().is_ok_and(|moved| moved.after.0 == 0)), "{sought:?}");
    assert_eq!(all(api, "billing", 20).await.len(), 20, "the seek should redeliver all records");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_goes_on_where_it_was_once_its_topic_is_back() {
    let broker = crate::support::start().await;
    broker.topic("orders", 1).await;
    let api = broker.node.api();
    create(api, "billing", reads("orders")).await.unwrap();
    produce(api, "orders", (0..5).map(|n| plain("k", &n.to_string())).collect()).await;
    let found = all(api, "billing", 5).await;
    for done in [&found[0], &found[3]] {
        settle(api, "billing", done, Outcome::Done).await.unwrap();
    }
    let delete = || DeleteTopicRequest { name: "orders".into(), dry_run: false };
    let back = || UndeleteTopicRequest { name: "orders".into(), ..Default::default() };
    api.delete_topic(&context(), delete()).await.unwrap();
    assert!(receive(api, "billing", 100, Duration::ZERO).await.is_empty());
    let first = api.undelete_topic(&context(), back()).await.unwrap().id;
    produce(api, "orders", vec![plain("k", "5")]).await;
    let again = all(api, "billing", 4).await;
    assert!(
        again.iter().all(|now| found.iter().all(|before| before.lease != now.lease)),
        "{found:?} {again:?}"
    );
    let late = settle(api, "billing", &found[1], Outcome::Done).await.unwrap_err();
    assert_eq!(
        late.code,
        ErrorCode::LeaseLost,
        "the record has been leased again, so the old lease is invalid"
    );
    assert_eq!(
        again.iter().map(value).collect::<BTreeSet<_>>(),
        ["1", "2", "4", "5"].map(str::to_owned).into()
    );
    for done in &again[1..] {
        settle(api, "billing", done, Outcome::Done).await.unwrap();
    }

    // A different topic temporarily uses the same name.
    api.delete_topic(&context(), delete()).await.unwrap();
    broker.topic("orders", 1).await;
    produce(api, "orders", vec![plain("k", "new")]).await;
    assert_eq!(value(&all(api, "billing", 1).await[0]), "new");
    api.delete_topic(&context(), delete()).await.unwrap();
    let chosen = UndeleteTopicRequest { id: first, ..back() };
    assert_eq!(api.undelete_topic(&context(), chosen).await.unwrap().id, first);
    let left = all(api, "billing", 1).await;
    assert_eq!(left.iter().map(value).collect::<Vec<_>>(), [value(&again[0])]);
    assert!(receive(api, "billing", 100, Duration::ZERO).await.is_empty());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_one_key_come_in_their_order_and_those_of_others_meanwhile() {
    let broker = crate::support::start().await;
    broker.topic("orders", 1).await;
    let api = broker.node.api();
    let mode = Some("keyed-queue".to_owned());
    create(api, "billing", QueueWishes { mode, ..reads("orders") }).await.unwrap();
    produce(api, "orders", vec![plain("a", "a1"), plain("a", "a2"), plain("b", "b1")]).await;
    let first = all(api, "billing", 2).await;
    assert_eq!(first.iter().map(value).collect::<Vec<_>>(), ["a1", "b1"]);
    assert!(
        receive(api, "billing", 100, Duration::ZERO).await.is_empty(),
        "a2 should be blocked until a1 is settled"
    );
    settle(api, "billing", &first[0], Outcome::Done).await.unwrap();
    assert_eq!(value(&all(api, "billing", 1).await[0]), "a2");

    // A worker that processes records in order receives several records of one key at once.
    create(api, "shipping", QueueWishes { mode: Some("keyed-queue".to_owned()), ..reads("orders") })
        .await
        .unwrap();
    let request = ReceiveRequest { in_order: true, ..wanted("shipping", 10, PATIENCE) };
    let together = api.receive(&context(), request).await.unwrap();
    assert_eq!(together.iter().map(value).collect::<Vec<_>>(), ["a1", "a2", "b1"]);
    let mut settlements: Vec<Settlement> = together
        .iter()
        .map(|leased| Settlement { lease: leased.lease.clone(), outcome: Outcome::Done })
        .collect();
    settlements[0].outcome = Outcome::Release(Duration::ZERO);
    // The outcome of a1 also applies to a2, regardless of their order in the request.
    settlements.rotate_left(1);
    let request = SettleRequest { queue: "shipping".into(), settlements };
    let said = api.settle(&context(), request).await.unwrap();
    let codes: Vec<_> = said.into_iter().map(|said| said.err().map(|error| error.code)).collect();
    assert_eq!(codes, [Some(ErrorCode::LeaseLost), None, None]);
    let again = ReceiveRequest { in_order: true, ..wanted("shipping", 10, PATIENCE) };
    let again = api.receive(&context(), again).await.unwrap();
    assert_eq!(again.iter().map(value).collect::<Vec<_>>(), ["a1", "a2"]);

    // Records of other keys are interleaved in the log. No record is skipped when all of them are
    // redelivered.
    let mixed = [("c", "c1"), ("d", "d1"), ("c", "c2"), ("c", "c3")];
    produce(api, "orders", mixed.map(|(key, text)| plain(key, text)).into()).await;
    for _ in 0..2 {
        let request = ReceiveRequest { in_order: true, ..wanted("shipping", 10, PATIENCE) };
        let together = api.receive(&context(), request).await.unwrap();
        assert_eq!(together.iter().map(value).collect::<Vec<_>>(), ["c1", "c2", "c3", "d1"]);
        let settlements = together
            .iter()
            .map(|leased| Settlement {
                lease: leased.lease.clone(),
                outcome: Outcome::Release(Duration::ZERO),
            })
            .collect();
        let request = SettleRequest { queue: "shipping".into(), settlements };
        let said = api.settle(&context(), request).await.unwrap();
        assert!(said.iter().all(Result::is_ok), "{said:?}");
    }
    broker.stop().await;
}

/// A skewed producer clock does not expire records, and deleted records are not delivered.
#[tokio::test(flavor = "multi_thread")]
async fn records_age_from_when_they_were_taken_until_they_are_deleted() {
    let broker = crate::support::start().await;
    for topic in ["orders", "orders.dlq"] {
        broker.topic(topic, 1).await;
    }
    let api = broker.node.api();
    let ttl = Some(Duration::from_secs(3_600));
    let dead_letters = Some("orders.dlq".to_owned());
    create(api, "billing", QueueWishes { ttl, dead_letters, ..reads("orders") }).await.unwrap();
    let slow = |value: &str| PlainRecord { timestamp_ms: api.now_ms() - 7_200_000, ..plain("k", value) };
    produce(
        api,
        "orders",
        vec![slow("0"), slow("1"), PlainRecord { ttl: Duration::from_secs(3_600), ..plain("k", "2") }],
    )
    .await;
    let found = all(api, "billing", 3).await;
    let described = api.describe_queue(&context(), "billing".to_owned()).await.unwrap();
    let age_ms = described.partitions[0].result.as_ref().unwrap().oldest_ms;
    assert!(age_ms < 3_600_000, "{age_ms}");

    settle(api, "billing", &found[2], Outcome::Rejected("no such street".into())).await.unwrap();
    create(api, "letters", reads("orders.dlq")).await.unwrap();
    let letter = all(api, "letters", 1).await;
    assert!(letter[0].record.headers.iter().all(|(name, _)| name != "altair-expires-at"), "{letter:?}");
    let old = PlainRecord {
        headers: vec![
            ("altair-expires-at".into(), "1".into()),
            ("altair-dlq-reason".into(), "rejected".into()),
        ],
        ..plain("k", "written by an earlier version")
    };
    produce(api, "orders.dlq", vec![old]).await;
    assert_eq!(
        all(api, "letters", 1).await.len(),
        1,
        "only the topic's retention should expire dead letters"
    );

    settle(api, "billing", &found[0], Outcome::Release(Duration::ZERO)).await.unwrap();
    settle(api, "billing", &found[1], Outcome::Release(Duration::ZERO)).await.unwrap();
    let of = TopicPartition { topic: "orders".into(), partition: PartitionIndex(0) };
    api.delete_records(&context(), of, Some(Offset(1))).await.unwrap();
    assert_eq!(all(api, "billing", 1).await.iter().map(value).collect::<Vec<_>>(), ["1"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_fails_too_often_is_a_dead_letter_once_and_can_be_sent_again() {
    let broker = crate::support::start().await;
    for topic in ["orders", "orders.dlq"] {
        broker.topic(topic, 1).await;
    }
    let api = broker.node.api();
    let wishes = QueueWishes {
        max_attempts: Some(2),
        backoff_first: Some(Duration::from_millis(10)),
        dead_letters: Some("orders.dlq".to_owned()),
        ..reads("orders")
    };
    create(api, "billing", wishes).await.unwrap();
    produce(api, "orders", vec![plain("k", "broken"), plain("k", "fine")]).await;
    let mut ended = 0;
    while ended < 3 {
        for leased in receive(api, "billing", 10, PATIENCE).await {
            let outcome =
                if value(&leased) == "fine" { Outcome::Done } else { Outcome::Failed("no such key".into()) };
            settle(api, "billing", &leased, outcome).await.unwrap();
            ended += 1;
        }
    }
    let query = LetterQuery { topic: "orders.dlq".into(), ..LetterQuery::default() };
    let letters = loop {
        let letters = api.dead_letters(&context(), query.clone()).await.unwrap().letters;
        if !letters.is_empty() {
            break letters;
        }
    };
    let letter = &letters[0];
    assert_eq!((letters.len(), letter.reason.as_str(), letter.attempts), (1, "attempts", 2));
    assert_eq!((letter.error.as_str(), letter.origin.as_str()), ("no such key", "orders/0@0"));
    assert_eq!((letter.queue.as_str(), letter.record.headers.len()), ("billing", 0));

    let again =
        SettleLettersRequest { query: query.clone(), redrive: true, ..SettleLettersRequest::default() };
    assert_eq!(api.settle_dead_letters(&context(), again).await.unwrap(), 1);
    assert!(api.dead_letters(&context(), query).await.unwrap().letters.is_empty());
    let described = api.describe_queue(&context(), "billing".to_owned()).await.unwrap();
    assert_eq!(described.dead, 0, "the dead letter was redriven");
    let of = TopicPartition { topic: "orders".into(), partition: PartitionIndex(0) };
    let traced = api.trace_record(&context(), of, Offset(0)).await.unwrap();
    let steps: Vec<&str> = traced.steps.iter().skip(1).map(|step| step.what.as_str()).collect();
    let expected = ["given up (attempts); its dead letter is orders.dlq/0@0", "sent again as orders/0@2"];
    assert_eq!(steps, expected, "{traced:?}");
    let came = all(api, "billing", 1).await;
    assert_eq!((value(&came[0]).as_str(), came[0].attempt), ("broken", 1));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_record_appears_when_it_is_due_and_can_be_taken_back() {
    let broker = crate::support::start().await;
    broker.topic("orders", 1).await;
    let api = broker.node.api();
    create(api, "billing", reads("orders")).await.unwrap();
    // Long enough that even a busy machine lists the record before it is due.
    let delay = Duration::from_secs(10);
    let began = Instant::now();
    let late = PlainRecord { delay, ..plain("k", "late") };
    let never = PlainRecord { delay: Duration::from_secs(3600), ..plain("k", "never") };
    let ids = produce(api, "orders", vec![late, plain("k", "now"), never]).await;
    assert_eq!(ids.len(), 2);
    // This record becomes due while its topic is deleted.
    broker.topic("gone", 1).await;
    let back = PlainRecord { delay: Duration::from_secs(1), ..plain("k", "back") };
    produce(api, "gone", vec![back]).await;
    let gone = DeleteTopicRequest { name: "gone".into(), dry_run: false };
    api.delete_topic(&context(), gone).await.unwrap();
    assert_eq!(value(&all(api, "billing", 1).await[0]), "now");
    let of_orders = ScheduledQuery { topic: "orders".to_owned(), ..ScheduledQuery::default() };
    let waiting = api.scheduled(&context(), of_orders).await.unwrap();
    assert_eq!(waiting.records.iter().map(|one| &one.id).collect::<Vec<_>>(), ids.iter().collect::<Vec<_>>());
    api.cancel_scheduled(&context(), ids[1].clone()).await.unwrap();
    let refused = api.cancel_scheduled(&context(), ids[1].clone()).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::UnknownSchedule);
    let came = all(api, "billing", 1).await;
    assert_eq!((value(&came[0]).as_str(), came[0].record.offset), ("late", Offset(1)));
    assert!(began.elapsed() >= delay, "delivered too early, after {:?}", began.elapsed());
    let request =
        UndeleteTopicRequest { name: "gone".into(), new_name: Some("again".into()), ..Default::default() };
    api.undelete_topic(&context(), request).await.unwrap();
    create(api, "second", reads("again")).await.unwrap();
    assert_eq!(
        value(&all(api, "second", 1).await[0]),
        "back",
        "the record should be delivered after the undelete"
    );
    let of = TopicPartition { topic: "orders".into(), partition: PartitionIndex(0) };
    let traced = api.trace_record(&context(), of, Offset(1)).await.unwrap();
    assert!(
        traced.steps.iter().any(|step| step.group == "billing" && step.what.contains("with a worker")),
        "{traced:?}"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_wait_are_found_behind_many_others() {
    let broker = crate::support::start().await;
    let api = broker.node.api();
    for topic in ["many", "one"] {
        broker.topic(topic, 1).await;
    }
    let later = |hours: u64, value: String| PlainRecord {
        value: Some(value.into()),
        delay: Duration::from_secs(3600 * hours),
        ..PlainRecord::default()
    };
    for _ in 0..5 {
        produce(api, "many", (0..4_000).map(|n| later(1, n.to_string())).collect()).await;
    }
    let ids = produce(api, "one", vec![later(2, "wanted".into())]).await;
    let began = Instant::now();
    let query = |topic: &str, limit| ScheduledQuery { topic: topic.into(), limit, after: String::new() };
    let found = api.scheduled(&context(), query("one", 0)).await.unwrap();
    assert_eq!(found.records.iter().map(|one| &one.id).collect::<Vec<_>>(), [&ids[0]]);
    assert_eq!((found.waiting, found.next.as_str()), (20_001, ""), "after {:?}", began.elapsed());
    let mut first = api.scheduled(&context(), query("", 3)).await.unwrap();
    let next = ScheduledQuery { after: std::mem::take(&mut first.next), ..query("many", 2) };
    let second = api.scheduled(&context(), next).await.unwrap();
    let values: Vec<_> =
        first.records.iter().chain(&second.records).map(|one| one.record.value.clone()).collect();
    assert_eq!(values, ["0", "1", "2", "3", "4"].map(|value| Some(value.into())));
    broker.stop().await;
}

/// The second record is queued behind the first, and the topic is deleted before the second is written.
#[tokio::test(flavor = "multi_thread")]
async fn a_queued_record_that_is_rejected_is_counted_once() {
    let broker = crate::support::start().await;
    broker.topic("orders", 1).await;
    let api = broker.node.api();
    let forwarding = RequestContext { reach: api::Reach::Cluster, ..context() };
    let write = || {
        let payload = ProducePayload::Records(vec![plain("k", "v")]);
        let items = vec![ProduceItem { topic: "orders".to_owned(), partition: None, payload }];
        api.produce(&forwarding, ProduceRequest { acks: Acks::All, items, idempotency_key: None })
    };
    let (mut first, mut second) = (write(), write());
    assert!(futures::poll!(&mut first).is_pending() && futures::poll!(&mut second).is_pending());
    api.delete_topic(&context(), DeleteTopicRequest { name: "orders".into(), dry_run: false }).await.unwrap();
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
    let forwarding = RequestContext { reach: api::Reach::Cluster, ..context() };
    let write = |_| {
        let payload = ProducePayload::Records(vec![plain("k", "v")]);
        let items = vec![ProduceItem { topic: "orders".to_owned(), partition: None, payload }];
        api.produce(&forwarding, ProduceRequest { acks: Acks::All, items, idempotency_key: None })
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
