//! Every way to change a topic is rejected on a copy and on a sealed topic, and works again afterwards.

use std::time::Duration;

use api::{
    Acks, DeleteTopicRequest, InitTransactionalProducerRequest, KeyCondition, MirrorId, ProduceItem,
    ProducePayload, ProduceRequest, PutKeyRequest, SealToken, SealTopicsRequest, TransactionOutcome,
    UnencodedRecord, UpdateTopicRequest,
};
use bytes::BytesMut;
use serde_json::json;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, ProducerId, TopicPartition};
use wire::record::{Compression, RecordBatchBuilder, set_transaction};

use super::mirror_cluster::{MIRROR, TestCluster, context};

const TOPIC: &str = "orders";

fn partition() -> TopicPartition {
    TopicPartition { topic: TOPIC.to_owned(), partition: PartitionIndex(0) }
}

fn record() -> UnencodedRecord {
    UnencodedRecord { key: Some("k".into()), value: Some("v".into()), ..UnencodedRecord::default() }
}

fn request(payload: ProducePayload, acks: Acks, key: Option<&str>) -> ProduceRequest {
    let items = vec![ProduceItem { topic: TOPIC.to_owned(), partition: Some(PartitionIndex(0)), payload }];
    ProduceRequest { acks, items, idempotency_key: key.map(str::to_owned) }
}

fn plain(acks: Acks, key: Option<&str>) -> ProduceRequest {
    request(ProducePayload::Records(vec![record()]), acks, key)
}

fn batch(producer: ProducerId) -> BytesMut {
    let mut builder = RecordBatchBuilder::new(Compression::None).producer(producer, 0, 0);
    builder.push(1, Some(b"k"), Some(b"b"), &[]);
    builder.build().unwrap().into()
}

fn batch_request(batch: BytesMut) -> ProduceRequest {
    request(ProducePayload::Batches(batch.freeze()), Acks::All, None)
}

/// Returns the offset of the first record, and whether the request was a duplicate.
async fn produce(cluster: &TestCluster, request: ProduceRequest) -> Result<(Option<Offset>, bool), ApiError> {
    let receipt = cluster.api().produce.produce(&context(), request).await?.remove(0).result?;
    Ok((receipt.base_offset, receipt.duplicate))
}

async fn start_with_topic() -> TestCluster {
    let cluster = TestCluster::start(1).await;
    let config =
        [("cleanup_policy", "compact"), ("key_index", "true")].map(|(key, value)| (key.into(), value.into()));
    let wait = Some(crate::support::TEST_TIMEOUT);
    let request = api::CreateTopicRequest {
        name: TOPIC.into(),
        partitions: 1,
        config: config.into(),
        wait,
        ..Default::default()
    };
    cluster.api().topics.create_topic(&context(), request).await.unwrap();
    cluster
}

async fn assert_read_only(cluster: &TestCluster) {
    let api = cluster.api();
    let client = api::RequestContext { principal: api::Principal::Anonymous, ..context() };
    let producer = api.records.init_producer(&client).await.unwrap();
    let delayed =
        ProducePayload::Records(vec![UnencodedRecord { delay: Duration::from_secs(60), ..record() }]);
    let put = PutKeyRequest {
        topic: TOPIC.to_owned(),
        record: UnencodedRecord { key: Some("absent".into()), ..record() },
        condition: Some(KeyCondition::Absent),
        idempotency_key: None,
        retry_age: Duration::ZERO,
    };
    let grow = UpdateTopicRequest { name: TOPIC.to_owned(), partitions: 2, ..Default::default() };
    let delete = DeleteTopicRequest { name: TOPIC.to_owned(), dry_run: false };
    let results = [
        ("acks=all", produce(cluster, plain(Acks::All, None)).await.err()),
        ("acks=leader", produce(cluster, plain(Acks::Leader, None)).await.err()),
        ("idempotency key", produce(cluster, plain(Acks::All, Some("new"))).await.err()),
        ("idempotent producer", produce(cluster, batch_request(batch(producer))).await.err()),
        ("delayed", produce(cluster, request(delayed, Acks::All, None)).await.err()),
        ("atomic", api.produce.produce_atomically(&client, plain(Acks::All, None), None).await.err()),
        ("conditional", api.produce.put_key(&client, put).await.err()),
        ("delete records", api.records.delete_records(&client, partition(), None).await.err()),
        ("add partitions", api.topics.update_topic(&client, grow).await.err()),
        ("delete topic", api.topics.delete_topic(&client, delete).await.err()),
    ];
    for (name, error) in results {
        assert_eq!(
            error.as_ref().map(|error| error.code),
            Some(ErrorCode::TopicReadOnly),
            "{name}: {error:?}"
        );
    }
    let (status, body) = cluster.try_write(TOPIC, "k", Some("v")).await;
    assert!(status == 409 && body.to_string().contains("ALT-3015"), "{status} {body}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_copy_is_read_only_and_deduplicates_keys_after_a_failover() {
    let (source, target) = tokio::join!(start_with_topic(), TestCluster::start(1));
    assert_eq!(produce(&source, plain(Acks::All, Some("once"))).await, Ok((Some(Offset(0)), false)));
    let foreign = source.api().records.init_producer(&context()).await.unwrap();
    target.mirror(&source, &[TOPIC]).await;
    target.expect_values(TOPIC, 0, "v").await;
    assert_read_only(&target).await;
    let client = api::RequestContext { principal: api::Principal::Anonymous, ..context() };
    for (key, expected) in [("retention_ms", Some(ErrorCode::TopicReadOnly)), ("min_insync_replicas", None)] {
        let set = [(key.to_owned(), if expected.is_some() { "60000" } else { "1" }.to_owned())].into();
        let update = UpdateTopicRequest { name: TOPIC.to_owned(), set, ..Default::default() };
        assert_eq!(
            target.api().topics.update_topic(&client, update).await.err().map(|error| error.code),
            expected
        );
    }
    let release = target.api().mirrors.release_topics(&context(), vec![TOPIC.to_owned()]).await;
    assert_eq!(release.unwrap_err().code, ErrorCode::Conflict);

    target.api().mirrors.failover_mirror(&context(), MIRROR.to_owned()).await.unwrap();
    assert_eq!(produce(&target, plain(Acks::All, Some("once"))).await, Ok((Some(Offset(0)), true)));
    assert_eq!(
        produce(&target, batch_request(batch(foreign))).await.unwrap_err().code,
        ErrorCode::UnknownProducer
    );
    assert_eq!(produce(&target, plain(Acks::All, None)).await, Ok((Some(Offset(1)), false)));
    tokio::join!(source.stop(), target.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_seal_aborts_transactions_and_recognizes_retries() {
    let cluster = start_with_topic().await;
    let api = cluster.api();
    produce(&cluster, plain(Acks::All, Some("once"))).await.unwrap();
    let begin =
        InitTransactionalProducerRequest { id: "pay".into(), current_producer: None, timeout_ms: 60_000 };
    let producer = api.transactions.init_transactional_producer(&context(), begin).await.unwrap();
    let transaction = || ("pay".to_owned(), producer);
    api.transactions
        .add_partitions_to_transaction(&context(), transaction(), vec![partition()])
        .await
        .unwrap();
    let mut uncommitted = batch(producer.id);
    set_transaction(&mut uncommitted, producer.id, producer.epoch, 0);
    produce(&cluster, batch_request(uncommitted)).await.unwrap();

    let topic = api.mirrors.watch().borrow().topic(TOPIC).unwrap().id;
    let token = SealToken { mirror: MirrorId(topic.0), attempt: 1 };
    let seal = || {
        api.mirrors.seal_topics(&context(), SealTopicsRequest { token, topics: vec![topic], force: false })
    };
    assert_eq!(seal().await.unwrap()[&topic], [Offset(3)], "two records and the abort marker");
    let commit =
        api.transactions.end_transaction(&context(), transaction(), TransactionOutcome::Commit, false).await;
    assert!(commit.is_err());
    assert_eq!(produce(&cluster, plain(Acks::All, Some("once"))).await, Ok((Some(Offset(0)), true)));
    assert_read_only(&cluster).await;
    assert_eq!(seal().await.unwrap()[&topic], [Offset(3)]);

    api.mirrors.release_topics(&context(), vec![TOPIC.to_owned()]).await.unwrap();
    assert_eq!(seal().await.unwrap_err().code, ErrorCode::Conflict, "a released attempt cannot seal again");
    cluster.send("POST messages", json!({ "topic": TOPIC, "key": "w", "value": "w" })).await;
    cluster.expect_values(TOPIC, 0, "vw").await;
    cluster.stop().await;
}
