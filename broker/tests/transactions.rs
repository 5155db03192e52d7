//! Tests producer transactions through the broker's internal API: visibility to consumers, and recovery after
//! a restart.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test helpers panic on unexpected results"
)]

mod support;

use std::sync::Arc;
use std::time::Duration;

use api::{
    Acks, Api, BeginProducerRequest, CommitOffsetsRequest, FetchItem, FetchOffsetsRequest, FetchRequest,
    Identity, Isolation, Outcome, PartitionCommit, PlainRecord, ProduceItem, ProducePayload, ProduceRequest,
    PutQueueRequest, QueueWishes, ReceiveRequest, RequestContext, SettleRequest, Settlement,
    TransactionOutcome, TransactionState,
};
use disk::faulty::FaultyDisk;
use support::{PATIENCE, TestBroker, config, start, start_on};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicPartition};
use wire::record::{Compression, RecordBatchBuilder, decode_records, set_transaction};

fn context() -> RequestContext {
    RequestContext::anonymous("test", Instant::now() + PATIENCE)
}

fn of(topic: &str) -> TopicPartition {
    TopicPartition { topic: topic.to_owned(), partition: PartitionIndex(0) }
}

async fn begin(api: &Api, id: &str, timeout_ms: u32) -> Identity {
    let request = BeginProducerRequest { id: id.to_owned(), known: None, timeout_ms };
    api.begin_producer(&context(), request).await.unwrap()
}

async fn join(api: &Api, id: &str, by: Identity, topic: &str) {
    let refused = api.join_transaction(&context(), (id.to_owned(), by), vec![of(topic)]).await.unwrap();
    assert!(refused.is_empty(), "{refused:?}");
}

/// Like [`write`], but retries until the partition has a leader.
async fn write_when_led(api: &Api, by: Identity, topic: &str, value: &str, sequence: u32) {
    let until = Instant::now() + PATIENCE;
    while let Err(error) = write(api, by, topic, value, sequence).await {
        assert!(error.code == ErrorCode::NoLeader && Instant::now() < until, "{error}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn end(api: &Api, id: &str, by: Identity, outcome: TransactionOutcome) -> Result<(), ApiError> {
    api.end_transaction(&context(), (id.to_owned(), by), (outcome, false)).await.map(drop)
}

/// Writes one record the way a Kafka client does, in a batch that is flagged as transactional.
async fn write(api: &Api, by: Identity, topic: &str, value: &str, sequence: u32) -> Result<(), ApiError> {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.push(1, Some(value.as_bytes()), Some(value.as_bytes()), &[]);
    let mut batch = Vec::from(builder.build().unwrap());
    set_transaction(&mut batch, by.id, by.epoch, sequence);
    let payload = ProducePayload::Batches(batch.into());
    let items = vec![ProduceItem { topic: topic.to_owned(), partition: Some(PartitionIndex(0)), payload }];
    let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
    api.produce(&context(), request).await.unwrap().pop().unwrap().result.map(drop)
}

fn plain(topic: &str, value: &str) -> ProduceItem {
    let value = Some(value.to_owned().into());
    let payload = ProducePayload::Records(vec![PlainRecord { value, ..PlainRecord::default() }]);
    ProduceItem { topic: topic.to_owned(), partition: Some(PartitionIndex(0)), payload }
}

/// Reads partition 0 from the beginning. Returns the values and the next offset to fetch.
async fn read(api: &Api, topic: &str, isolation: Isolation) -> (Vec<String>, u64) {
    let (mut values, mut offset) = (Vec::new(), 0);
    loop {
        let item = FetchItem {
            topic: topic.to_owned(),
            partition: PartitionIndex(0),
            offset: Offset(offset),
            max_bytes: 1 << 20,
            leader_epoch: None,
        };
        let request = FetchRequest {
            items: vec![item],
            min_bytes: 0,
            max_bytes: 1 << 20,
            wait: Duration::ZERO,
            isolation,
            filter: None,
        };
        let fetched = api.fetch(&context(), request).await.unwrap().pop().unwrap().result.unwrap();
        let Some(last) = fetched.batches.last() else { return (values, offset) };
        offset = wire::record::BatchHeader::parse(last).unwrap().next_offset().0;
        for batch in &fetched.batches {
            let records = decode_records(batch, 1 << 20).unwrap();
            values.extend(
                records.iter().map(|one| String::from_utf8_lossy(one.value.as_ref().unwrap()).into_owned()),
            );
        }
    }
}

async fn seen(api: &Api, topic: &str) -> Vec<String> {
    read(api, topic, Isolation::Committed).await.0
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_outlives_a_restart_and_ends_behind_it() {
    let disk: Arc<dyn disk::Disk> = Arc::new(FaultyDisk::quiet());
    let broker = start_on(config(), disk.clone()).await.expect("broker should start");
    broker.topic("credits", 1).await;
    let api = broker.node.api();
    let by = begin(api, "bank", 60_000).await;
    join(api, "bank", by, "credits").await;
    write(api, by, "credits", "10", 0).await.unwrap();
    let request =
        ProduceRequest { acks: Acks::All, items: vec![plain("credits", "behind")], idempotency_key: None };
    api.produce(&context(), request).await.unwrap().pop().unwrap().result.unwrap();
    assert_eq!(seen(api, "credits").await, [""; 0], "records after an open transaction must be hidden");
    assert_eq!(read(api, "credits", Isolation::Uncommitted).await.0, ["10", "behind"]);
    broker.stop().await;

    let broker = start_on(config(), disk).await.expect("broker should restart");
    let api = broker.node.api();
    write_when_led(api, by, "credits", "20", 1).await;
    assert_eq!(seen(api, "credits").await, [""; 0]);
    end(api, "bank", by, TransactionOutcome::Commit).await.unwrap();
    assert_eq!(
        read(api, "credits", Isolation::Committed).await,
        (vec!["10".into(), "behind".into(), "20".into()], 4)
    );
    end(api, "bank", by, TransactionOutcome::Commit).await.expect("commit should be idempotent");
    let refused = end(api, "bank", by, TransactionOutcome::Abort).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::TransactionNotOpen);
    assert_eq!(write(api, by, "credits", "late", 2).await.unwrap_err().code, ErrorCode::TransactionNotOpen);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_takes_too_long_is_aborted_and_fenced() {
    let broker: TestBroker = start().await;
    let api = broker.node.api();
    broker.topic("credits", 1).await;
    let by = begin(api, "slow", 300).await;
    join(api, "slow", by, "credits").await;
    write(api, by, "credits", "never", 0).await.unwrap();
    let until = Instant::now() + PATIENCE;
    loop {
        let state = api.describe_transactions(&context(), &["slow".to_owned()]).unwrap().pop().unwrap().state;
        if state.state == TransactionState::Idle && state.last == Some(TransactionOutcome::Abort) {
            break;
        }
        assert!(Instant::now() < until, "{state:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(write(api, by, "credits", "late", 1).await.unwrap_err().code, ErrorCode::ProducerFenced);
    let refused = end(api, "slow", by, TransactionOutcome::Commit).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::ProducerFenced);
    assert_eq!(seen(api, "credits").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_passes_what_was_aborted_and_has_nothing_left() {
    let broker: TestBroker = start().await;
    let api = broker.node.api();
    broker.topic("orders", 1).await;
    let wishes = QueueWishes { topics: vec!["orders".to_owned()], ..QueueWishes::default() };
    api.create_queue(&context(), PutQueueRequest { name: "pack".to_owned(), wishes, dry_run: false })
        .await
        .unwrap();
    for (sequence, (value, outcome)) in (0..).zip([
        ("aborted", TransactionOutcome::Abort),
        ("one", TransactionOutcome::Commit),
        ("aborted too", TransactionOutcome::Abort),
        ("two", TransactionOutcome::Commit),
    ]) {
        let by = begin(api, &sequence.to_string(), 60_000).await;
        join(api, &sequence.to_string(), by, "orders").await;
        write(api, by, "orders", value, 0).await.unwrap();
        end(api, &sequence.to_string(), by, outcome).await.unwrap();
    }
    let mut values = Vec::new();
    while values.len() < 2 {
        let queue = "pack".to_owned();
        let request = ReceiveRequest {
            queue,
            max_records: 10,
            max_bytes: 0,
            lease: None,
            wait: PATIENCE,
            in_order: false,
        };
        for leased in api.receive(&context(), request).await.unwrap() {
            values.push(String::from_utf8(leased.record.value.clone().unwrap().to_vec()).unwrap());
            let settlements = vec![Settlement { lease: leased.lease, outcome: Outcome::Done }];
            let request = SettleRequest { queue: "pack".to_owned(), settlements };
            api.settle(&context(), request).await.unwrap().pop().unwrap().unwrap();
        }
    }
    assert_eq!(values, ["one", "two"]);
    let until = Instant::now() + PATIENCE;
    loop {
        let described = api.describe_queue(&context(), "pack".to_owned()).await.unwrap();
        let open: u64 =
            described.partitions.iter().filter_map(|one| one.result.as_ref().ok()).map(|one| one.open).sum();
        if open == 0 {
            return;
        }
        assert!(Instant::now() < until, "{open} records are still pending");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_and_offsets_of_one_request_count_together_or_not_at_all() {
    let broker: TestBroker = start().await;
    let api = broker.node.api();
    for topic in ["orders", "debits", "credits"] {
        broker.topic(topic, 1).await;
    }
    let commit = |offset| CommitOffsetsRequest {
        group: "bank".to_owned(),
        member: None,
        offsets: vec![PartitionCommit {
            of: of("orders"),
            offset: Offset(offset),
            leader_epoch: None,
            metadata: String::new(),
        }],
    };
    let write = async |to: &str, key: &str, offset| {
        let items = vec![plain("debits", "10"), plain(to, "10")];
        let request = ProduceRequest { acks: Acks::All, items, idempotency_key: Some(key.to_owned()) };
        api.produce_atomically(&context(), request, Some(commit(offset))).await
    };
    let committed = async || {
        let request = FetchOffsetsRequest {
            group: "bank".to_owned(),
            partitions: vec![of("orders")],
            ..Default::default()
        };
        let found = api.fetch_offsets(&context(), request).await;
        found.ok().and_then(|mut found| found.pop()?.result.ok()?).map(|committed| committed.offset)
    };
    assert_eq!(write("nowhere", "a", 1).await.unwrap_err().code, ErrorCode::UnknownTopic);
    assert_eq!((seen(api, "debits").await.len(), committed().await), (0, None));
    let written = write("credits", "b", 2).await.unwrap();
    assert!(written.iter().all(|outcome| !outcome.result.as_ref().unwrap().duplicate));
    let again = write("credits", "b", 2).await.unwrap();
    assert!(again.iter().all(|outcome| outcome.result.as_ref().unwrap().duplicate), "{again:?}");
    assert_eq!(
        (seen(api, "debits").await, seen(api, "credits").await),
        (vec!["10".into()], vec!["10".into()])
    );
    assert_eq!(committed().await, Some(Offset(2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_recognises_a_repeated_request_and_swallows_no_other() {
    let broker: TestBroker = start().await;
    let api = broker.node.api();
    broker.topic("debits", 1).await;
    broker.topic("credits", 1).await;
    let write = async |value: &str| {
        let items = vec![plain("debits", value), plain("credits", value)];
        let request = ProduceRequest { acks: Acks::All, items, idempotency_key: Some("cart-17".to_owned()) };
        let outcomes = api.produce_atomically(&context(), request, None).await?;
        Ok::<_, ApiError>(
            outcomes.into_iter().map(|outcome| outcome.result.unwrap().duplicate).collect::<Vec<_>>(),
        )
    };
    assert_eq!(write("cake").await, Ok(vec![false, false]));
    assert_eq!(write("cake").await, Ok(vec![true, true]));
    assert_eq!(write("tea").await.map_err(|error| error.code), Err(ErrorCode::KeyReused));
    for topic in ["debits", "credits"] {
        assert_eq!(seen(api, topic).await, ["cake"], "{topic}");
    }
    broker.stop().await;
}
