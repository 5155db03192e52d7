//! Tests producer transactions through the broker's internal API: visibility to consumers, and recovery after
//! a restart.

use std::sync::Arc;
use std::time::Duration;

use api::{
    Acks, Api, CommitOffsetsRequest, FetchOffsetsRequest, FetchRequest, InitTransactionalProducerRequest,
    Isolation, PartitionCommit, PartitionFetchRequest, ProduceItem, ProducePayload, ProduceRequest,
    ProducerIdentity, PutQueueRequest, QueueSettingsUpdate, ReceiveRequest, RequestedSettlement,
    SettleRequest, Settlement, TransactionOutcome, TransactionState, UnencodedRecord,
};
use disk::faulty::FaultyDisk;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicPartition};
use wire::record::{Compression, RecordBatchBuilder, decode_records, set_transaction};

use crate::support::{TEST_TIMEOUT, TestBroker, config, context, start, start_on};

fn first_partition(topic: &str) -> TopicPartition {
    TopicPartition { topic: topic.to_owned(), partition: PartitionIndex(0) }
}

async fn begin_producer(api: &Api, id: &str, timeout_ms: u32) -> ProducerIdentity {
    let request = InitTransactionalProducerRequest { id: id.to_owned(), current_producer: None, timeout_ms };
    api.transactions.init_transactional_producer(&context(), request).await.unwrap()
}

async fn add_partition(api: &Api, id: &str, producer: ProducerIdentity, topic: &str) {
    let rejected = api
        .transactions
        .add_partitions_to_transaction(&context(), (id.to_owned(), producer), vec![first_partition(topic)])
        .await
        .unwrap();
    assert!(rejected.is_empty(), "{rejected:?}");
}

/// Like [`write`], but retries until the partition has a leader.
async fn write_with_retry(api: &Api, producer: ProducerIdentity, topic: &str, value: &str, sequence: u32) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while let Err(error) = write(api, producer, topic, value, sequence).await {
        assert!(error.code == ErrorCode::NoLeader && Instant::now() < deadline, "{error}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn end_transaction(
    api: &Api,
    id: &str,
    producer: ProducerIdentity,
    outcome: TransactionOutcome,
) -> Result<(), ApiError> {
    api.transactions.end_transaction(&context(), (id.to_owned(), producer), outcome, false).await.map(drop)
}

/// Writes one record the way a Kafka client does, in a batch that is flagged as transactional.
async fn write(
    api: &Api,
    producer: ProducerIdentity,
    topic: &str,
    value: &str,
    sequence: u32,
) -> Result<(), ApiError> {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.push(1, Some(value.as_bytes()), Some(value.as_bytes()), &[]);
    let mut batch = Vec::from(builder.build().unwrap());
    set_transaction(&mut batch, producer.id, producer.epoch, sequence);
    let payload = ProducePayload::Batches(batch.into());
    let items = vec![ProduceItem { topic: topic.to_owned(), partition: Some(PartitionIndex(0)), payload }];
    let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
    api.produce.produce(&context(), request).await.unwrap().pop().unwrap().result.map(drop)
}

fn plain_item(topic: &str, value: &str) -> ProduceItem {
    let value = Some(value.to_owned().into());
    let payload = ProducePayload::Records(vec![UnencodedRecord { value, ..UnencodedRecord::default() }]);
    ProduceItem { topic: topic.to_owned(), partition: Some(PartitionIndex(0)), payload }
}

/// Reads partition 0 from the beginning. Returns the values and the next offset to fetch.
async fn read_all(api: &Api, topic: &str, isolation: Isolation) -> (Vec<String>, u64) {
    let (mut values, mut offset) = (Vec::new(), 0);
    loop {
        let item = PartitionFetchRequest {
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
        let fetched = api.records.fetch(&context(), request).await.unwrap().pop().unwrap().result.unwrap();
        let Some(last) = fetched.batches.last() else { return (values, offset) };
        offset = wire::record::BatchHeader::parse(last).unwrap().next_offset().0;
        for batch in &fetched.batches {
            let records = decode_records(batch, 1 << 20).unwrap();
            values.extend(
                records
                    .iter()
                    .map(|record| String::from_utf8_lossy(record.value.as_ref().unwrap()).into_owned()),
            );
        }
    }
}

async fn read_committed(api: &Api, topic: &str) -> Vec<String> {
    read_all(api, topic, Isolation::Committed).await.0
}

#[tokio::test(flavor = "multi_thread")]
async fn open_transaction_survives_restart_and_can_be_committed() {
    let disk: Arc<dyn disk::Disk> = Arc::new(FaultyDisk::without_crashes());
    let broker = start_on(config(), disk.clone()).await.expect("broker should start");
    broker.topic("credits", 1).await;
    let api = broker.node.api();
    let producer = begin_producer(api, "bank", 60_000).await;
    add_partition(api, "bank", producer, "credits").await;
    write(api, producer, "credits", "10", 0).await.unwrap();
    let request = ProduceRequest {
        acks: Acks::All,
        items: vec![plain_item("credits", "behind")],
        idempotency_key: None,
    };
    api.produce.produce(&context(), request).await.unwrap().pop().unwrap().result.unwrap();
    assert_eq!(
        read_committed(api, "credits").await,
        [""; 0],
        "records after an open transaction must be hidden"
    );
    assert_eq!(read_all(api, "credits", Isolation::Uncommitted).await.0, ["10", "behind"]);
    broker.stop().await;

    let broker = start_on(config(), disk).await.expect("broker should restart");
    let api = broker.node.api();
    write_with_retry(api, producer, "credits", "20", 1).await;
    assert_eq!(read_committed(api, "credits").await, [""; 0]);
    end_transaction(api, "bank", producer, TransactionOutcome::Commit).await.unwrap();
    assert_eq!(
        read_all(api, "credits", Isolation::Committed).await,
        (vec!["10".into(), "behind".into(), "20".into()], 4)
    );
    end_transaction(api, "bank", producer, TransactionOutcome::Commit)
        .await
        .expect("commit should be idempotent");
    let rejected = end_transaction(api, "bank", producer, TransactionOutcome::Abort).await.unwrap_err();
    assert_eq!(rejected.code, ErrorCode::TransactionNotOpen);
    assert_eq!(
        write(api, producer, "credits", "late", 2).await.unwrap_err().code,
        ErrorCode::TransactionNotOpen
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn timed_out_transaction_is_aborted_and_producer_is_fenced() {
    let broker: TestBroker = start().await;
    let api = broker.node.api();
    broker.topic("credits", 1).await;
    let producer = begin_producer(api, "slow", 300).await;
    add_partition(api, "slow", producer, "credits").await;
    write(api, producer, "credits", "never", 0).await.unwrap();
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let state = api
            .transactions
            .describe_transactions(&context(), api::TransactionSelection::Id("slow"))
            .unwrap()
            .pop()
            .unwrap()
            .state;
        if state.state == TransactionState::Idle && state.last_outcome == Some(TransactionOutcome::Abort) {
            break;
        }
        assert!(Instant::now() < deadline, "{state:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(write(api, producer, "credits", "late", 1).await.unwrap_err().code, ErrorCode::ProducerFenced);
    let rejected = end_transaction(api, "slow", producer, TransactionOutcome::Commit).await.unwrap_err();
    assert_eq!(rejected.code, ErrorCode::ProducerFenced);
    assert_eq!(read_committed(api, "credits").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_skips_aborted_records_and_drains_completely() {
    let broker: TestBroker = start().await;
    let api = broker.node.api();
    broker.topic("orders", 1).await;
    let settings =
        QueueSettingsUpdate { topics: vec!["orders".to_owned()], ..QueueSettingsUpdate::default() };
    api.queues
        .create_queue(
            &context(),
            PutQueueRequest { name: "pack".to_owned(), update: settings, dry_run: false },
        )
        .await
        .unwrap();
    for (sequence, (value, outcome)) in (0..).zip([
        ("aborted", TransactionOutcome::Abort),
        ("one", TransactionOutcome::Commit),
        ("aborted too", TransactionOutcome::Abort),
        ("two", TransactionOutcome::Commit),
    ]) {
        let producer = begin_producer(api, &sequence.to_string(), 60_000).await;
        add_partition(api, &sequence.to_string(), producer, "orders").await;
        write(api, producer, "orders", value, 0).await.unwrap();
        end_transaction(api, &sequence.to_string(), producer, outcome).await.unwrap();
    }
    let mut values = Vec::new();
    while values.len() < 2 {
        let queue = "pack".to_owned();
        let request = ReceiveRequest {
            queue,
            max_records: 10,
            max_bytes: 0,
            lease: None,
            wait: TEST_TIMEOUT,
            in_order: false,
        };
        for leased in api.queues.receive(&context(), request, None).await.unwrap().records {
            values.push(String::from_utf8(leased.record.value.clone().unwrap().to_vec()).unwrap());
            let settlements = vec![Settlement { lease: leased.lease, outcome: RequestedSettlement::Done }];
            let request = SettleRequest { queue: "pack".to_owned(), settlements };
            api.queues.settle(&context(), request).await.unwrap().pop().unwrap().unwrap();
        }
    }
    assert_eq!(values, ["one", "two"]);
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let described = api.queues.describe_queue(&context(), "pack".to_owned()).await.unwrap();
        let open: u64 = described
            .partitions
            .iter()
            .filter_map(|partition| partition.result.as_ref().ok())
            .map(|partition| partition.backlog)
            .sum();
        if open == 0 {
            return;
        }
        assert!(Instant::now() < deadline, "{open} records are still pending");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn atomic_produce_commits_records_and_offsets_together() {
    let broker: TestBroker = start().await;
    let api = broker.node.api();
    for topic in ["orders", "debits", "credits"] {
        broker.topic(topic, 1).await;
    }
    let commit = |offset| CommitOffsetsRequest {
        group: "bank".to_owned(),
        member: None,
        offsets: vec![PartitionCommit {
            topic_partition: first_partition("orders"),
            offset: Offset(offset),
            leader_epoch: None,
            metadata: String::new(),
        }],
    };
    let write = async |credit_topic: &str, key: &str, offset| {
        let items = vec![plain_item("debits", "10"), plain_item(credit_topic, "10")];
        let request = ProduceRequest { acks: Acks::All, items, idempotency_key: Some(key.to_owned()) };
        api.produce.produce_atomically(&context(), request, Some(commit(offset))).await
    };
    let committed = async || {
        let request = FetchOffsetsRequest {
            group: "bank".to_owned(),
            partitions: vec![first_partition("orders")],
            ..Default::default()
        };
        let found = api.groups.fetch_offsets(&context(), request).await;
        found.ok().and_then(|mut found| found.pop()?.result.ok()?).map(|committed| committed.offset)
    };
    assert_eq!(write("nowhere", "a", 1).await.unwrap_err().code, ErrorCode::UnknownTopic);
    assert_eq!((read_committed(api, "debits").await.len(), committed().await), (0, None));
    let written = write("credits", "b", 2).await.unwrap();
    assert!(written.iter().all(|outcome| !outcome.result.as_ref().unwrap().duplicate));
    let retried = write("credits", "b", 2).await.unwrap();
    assert!(retried.iter().all(|outcome| outcome.result.as_ref().unwrap().duplicate), "{retried:?}");
    assert_eq!(
        (read_committed(api, "debits").await, read_committed(api, "credits").await),
        (vec!["10".into()], vec!["10".into()])
    );
    assert_eq!(committed().await, Some(Offset(2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn idempotency_key_deduplicates_retry_and_rejects_different_request() {
    let broker: TestBroker = start().await;
    let api = broker.node.api();
    broker.topic("debits", 1).await;
    broker.topic("credits", 1).await;
    let write = async |value: &str| {
        let items = vec![plain_item("debits", value), plain_item("credits", value)];
        let request = ProduceRequest { acks: Acks::All, items, idempotency_key: Some("cart-17".to_owned()) };
        let outcomes = api.produce.produce_atomically(&context(), request, None).await?;
        Ok::<_, ApiError>(
            outcomes.into_iter().map(|outcome| outcome.result.unwrap().duplicate).collect::<Vec<_>>(),
        )
    };
    assert_eq!(write("cake").await, Ok(vec![false, false]));
    assert_eq!(write("cake").await, Ok(vec![true, true]));
    assert_eq!(write("tea").await.map_err(|error| error.code), Err(ErrorCode::KeyReused));
    for topic in ["debits", "credits"] {
        assert_eq!(read_committed(api, topic).await, ["cake"], "{topic}");
    }
    broker.stop().await;
}
