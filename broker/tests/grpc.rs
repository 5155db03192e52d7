//! Tests the gRPC frontend of a single broker, using the generated client and real sockets.

use std::sync::Arc;
use std::time::Duration;

use api::{Acks, CreateTopicRequest, ProduceItem, ProducePayload, ProduceRequest, RequestContext};
use futures::FutureExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_stream::StreamExt as _;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::ProducerId;
use wire::pb;
use wire::record::{Compression, RecordBatchBuilder};

use crate::support::{TEST_TIMEOUT, TestBroker, config, record, start, start_on, start_with};

pub fn batch(values: &[&str]) -> bytes::Bytes {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    values.iter().for_each(|value| builder.push(1_700_000_000_000, Some(b"k"), Some(value.as_bytes()), &[]));
    builder.build().expect("batch should encode")
}

pub fn produce(topic: &str, partition: Option<u32>, batches: bytes::Bytes) -> pb::ProduceRequest {
    let item = pb::PartitionProduce { topic: topic.into(), partition, batches, records: Vec::new() };
    pb::ProduceRequest { partitions: vec![item], ..Default::default() }
}

/// Builds a batch of zeros and replaces its compressed payload with the result of `block`. The length and
/// checksum stay valid.
fn tampered_batch(compression: Compression, block: impl Fn(&[u8]) -> Vec<u8>) -> bytes::Bytes {
    let mut builder = RecordBatchBuilder::new(compression);
    builder.push(1_700_000_000_000, None, Some(&[0; 1_000 << 10]), &[]);
    let original = builder.build().expect("batch should encode");
    let (header, records) = original.split_at(wire::record::BATCH_HEADER_LEN);
    let mut batch = [header, &block(records)].concat();
    let length = i32::try_from(batch.len() - 12).expect("length should fit i32");
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    wire::record::seal(&mut batch);
    batch.into()
}

fn fetch(topic: &str, partition: u32, offset: u64) -> pb::FetchRequest {
    let item = pb::PartitionFetch { topic: topic.into(), partition, offset, ..Default::default() };
    pb::FetchRequest { partitions: vec![item], plain: true, ..Default::default() }
}

fn values(fetched: &pb::PartitionFetched) -> Vec<String> {
    let value = |stored: &pb::StoredRecord| {
        let record = stored.record.clone().unwrap_or_default();
        String::from_utf8(record.value.unwrap_or_default().to_vec()).expect("should be UTF-8")
    };
    fetched.records.iter().map(value).collect()
}

fn error_name(result: &pb::ProduceResult) -> String {
    result.error.clone().map(|error| error.name).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn produced_records_are_fetched_at_every_acks_level() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    let mut client = broker.broker().await;

    let all_acks = client
        .produce(produce("orders", Some(0), batch(&["a", "b"])))
        .await
        .expect("acks=all should succeed")
        .into_inner();
    let receipt = &all_acks.results[0];
    assert_eq!((receipt.base_offset, receipt.record_count, receipt.provisional), (Some(0), 2, false));
    let on_disk = receipt.on_disk_brokers.as_slice();
    assert_eq!((receipt.level, on_disk), (pb::Acks::All.into(), &[][..]), "acks=all does not wait for disk");
    assert!(receipt.leader_epoch > 0 && receipt.raft_index > 0);

    let leader_acks =
        pb::ProduceRequest { acks: pb::Acks::Leader.into(), ..produce("orders", Some(0), batch(&["c"])) };
    let leader_acks = client.produce(leader_acks).await.expect("acks=leader should succeed").into_inner();
    assert_eq!((leader_acks.results[0].base_offset, leader_acks.results[0].provisional), (None, true));

    let no_acks =
        pb::ProduceRequest { acks: pb::Acks::None.into(), ..produce("orders", Some(0), batch(&["d"])) };
    let no_acks = client.produce(no_acks).await.expect("acks=0 should succeed").into_inner();
    assert_eq!((no_acks.results[0].raft_index, no_acks.results[0].error.clone()), (0, None));

    // The long poll waits until both later records are committed.
    let request = pb::FetchRequest { max_wait_ms: 10_000, ..fetch("orders", 0, 3) };
    let last = client.fetch(request).await.expect("fetch should succeed").into_inner();
    assert_eq!(values(&last.partitions[0]), ["d"]);
    let from_start = client.fetch(fetch("orders", 0, 0)).await.expect("fetch should succeed").into_inner();
    assert_eq!(values(&from_start.partitions[0]), ["a", "b", "c", "d"]);
    assert_eq!(from_start.partitions[0].high_watermark, 4);
    broker.stop().await;
}

/// Writes a record for each key to the only partition of "orders".
async fn write_keys(broker: &TestBroker, keys: &[&str]) {
    let records = keys.iter().map(|key| record(key, key)).collect();
    let item =
        pb::PartitionProduce { topic: "orders".into(), partition: Some(0), records, ..Default::default() };
    let request = pb::ProduceRequest { partitions: vec![item], ..Default::default() };
    broker.broker().await.produce(request).await.expect("produce should succeed");
}

/// Records that do not match the filter do not wake a long poll, and an empty response still reports the next
/// offset.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filtered_fetch_waits_for_matching_record() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    write_keys(&broker, &["a", "b", "b"]).await;
    let filtered_fetch = |offset, gaps: bool, max_wait_ms| pb::FetchRequest {
        filter: "key = a".into(),
        plain: !gaps,
        gaps,
        max_wait_ms,
        ..fetch("orders", 0, offset)
    };
    let mut client = broker.broker().await;
    for gaps in [false, true] {
        let first = client
            .fetch(filtered_fetch(0, gaps, 0))
            .await
            .expect("fetch should succeed")
            .into_inner()
            .partitions
            .remove(0);
        assert_eq!((first.next_offset, first.high_watermark), (Some(3), 3));
        let no_match = client
            .fetch(filtered_fetch(1, gaps, 0))
            .await
            .expect("fetch should succeed")
            .into_inner()
            .partitions
            .remove(0);
        assert_eq!((no_match.next_offset, no_match.records.len()), (Some(3), 0));
    }
    let mut waiting = broker.broker().await;
    let writes = async {
        for _ in 0..20 {
            write_keys(&broker, &["b"]).await;
        }
        write_keys(&broker, &["b", "a"]).await;
    };
    let (woken, ()) = tokio::join!(waiting.fetch(filtered_fetch(1, false, 30_000)), writes);
    let woken = woken.expect("fetch should succeed").into_inner().partitions.remove(0);
    assert_eq!(
        (values(&woken), woken.records[0].offset, woken.next_offset),
        (vec!["a".to_owned()], 24, Some(25))
    );
    let rejected = client.fetch(pb::FetchRequest { filter: "a".into(), ..fetch("orders", 0, 0) }).await;
    assert_eq!(rejected.expect_err("filter should be invalid").code(), tonic::Code::InvalidArgument);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_records_are_partitioned_by_key() {
    let broker = start().await;
    broker.topic("keyed", 4).await;
    let records = (0..20).map(|n| record(&format!("key-{n}"), "v")).collect();
    let item = pb::PartitionProduce { topic: "keyed".into(), partition: None, records, ..Default::default() };
    let request = pb::ProduceRequest { partitions: vec![item], ..Default::default() };
    let results =
        broker.broker().await.produce(request).await.expect("produce should succeed").into_inner().results;
    assert_eq!(results.iter().map(|result| result.record_count).sum::<u32>(), 20);
    let mut client = broker.broker().await;
    for partition in 0..4 {
        let read =
            client.fetch(fetch("keyed", partition, 0)).await.expect("fetch should succeed").into_inner();
        for stored in &read.partitions[0].records {
            let key =
                stored.record.as_ref().and_then(|record| record.key.clone()).expect("key should be set");
            assert_eq!(wire::murmur2::partition_for_key(&key, 4).0, partition);
        }
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn produce_stream_preserves_partition_order_and_responds_to_every_request() {
    let broker = start().await;
    broker.topic("stream", 2).await;
    let requests: Vec<_> = (0..200_u64)
        .map(|n| pb::ProduceRequest {
            correlation_id: n,
            ..produce("stream", Some(u32::from(n % 2 == 1)), batch(&[&n.to_string()]))
        })
        .collect();
    let mut client = broker.broker().await;
    let mut responses =
        client.produce_stream(tokio_stream::iter(requests)).await.expect("stream should open").into_inner();
    let mut seen = std::collections::BTreeMap::new();
    while let Some(response) = responses.next().await {
        let response = response.expect("should get a response");
        assert_eq!(response.results[0].error, None);
        seen.insert(response.correlation_id, response.results[0].base_offset.expect("offset should be set"));
    }
    assert_eq!(seen.len(), 200);
    for (correlation, offset) in seen {
        assert_eq!(offset, correlation / 2, "request {correlation}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetch_stream_delivers_new_records() {
    let broker = start().await;
    broker.topic("follow", 1).await;
    let mut client = broker.broker().await;
    client.produce(produce("follow", Some(0), batch(&["1", "2"]))).await.expect("produce should succeed");
    let mut stream =
        client.fetch_stream(fetch("follow", 0, 1)).await.expect("stream should open").into_inner();
    let first = stream.next().await.expect("stream should stay open").expect("response should arrive");
    assert_eq!(values(&first.partitions[0]), ["2"]);
    client.produce(produce("follow", Some(0), batch(&["3"]))).await.expect("produce should succeed");
    loop {
        let next = tokio::time::timeout(TEST_TIMEOUT, stream.next())
            .await
            .expect("should not time out")
            .expect("stream should stay open")
            .expect("response should arrive");
        let read = values(&next.partitions[0]);
        if !read.is_empty() {
            assert_eq!(read, ["3"]);
            break;
        }
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_produce_requests_return_specific_errors() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let mut client = broker.broker().await;
    let mut bad_checksum = batch(&["x"]).to_vec();
    *bad_checksum.last_mut().expect("batch should not be empty") ^= 1;
    let mut wrong_count = batch(&["x"]).to_vec();
    wrong_count[57..61].copy_from_slice(&1_000_000_i32.to_be_bytes());
    let crc = crc32c::crc32c(&wrong_count[21..]);
    wrong_count[17..21].copy_from_slice(&crc.to_be_bytes());
    let large = vec![b'x'; 1 << 20];
    let cases = [
        (produce("nope", Some(0), batch(&["x"])), "unknown_topic"),
        (produce("t", Some(7), batch(&["x"])), "unknown_partition"),
        (produce("t", None, batch(&["x"])), "invalid_request"),
        (produce("t", Some(0), bytes::Bytes::new()), "invalid_request"),
        (produce("t", Some(0), bad_checksum.into()), "corrupt_batch"),
        (produce("t", Some(0), wrong_count.into()), "corrupt_batch"),
        (produce("t", Some(0), batch(&["x"]).slice(0..40)), "corrupt_batch"),
        (
            produce("t", Some(0), batch(&[std::str::from_utf8(&large).expect("should be UTF-8")])),
            "record_too_large",
        ),
        // No consumer could decode these batches.
        (
            produce("t", Some(0), tampered_batch(Compression::Gzip, |_| b"says gzip and is none".to_vec())),
            "corrupt_batch",
        ),
        (
            produce(
                "t",
                Some(0),
                tampered_batch(Compression::Zstd, |block| block[..block.len() / 2].to_vec()),
            ),
            "corrupt_batch",
        ),
        (produce("t", Some(0), tampered_batch(Compression::Gzip, |block| block.repeat(2))), "corrupt_batch"),
        (
            produce("t", Some(0), tampered_batch(Compression::Gzip, |block| block.repeat(20))),
            "invalid_record",
        ),
        (
            produce("t", Some(0), tampered_batch(Compression::Zstd, |block| block.repeat(20))),
            "invalid_record",
        ),
    ];
    for (request, name) in cases {
        let result =
            client.produce(request).await.expect("should get a response").into_inner().results.remove(0);
        assert_eq!(error_name(&result), name);
        assert!(result.error.expect("error should be set").definite);
    }
    let accepted =
        client.produce(produce("t", Some(0), tampered_batch(Compression::Gzip, <[u8]>::to_vec))).await;
    assert_eq!(
        accepted.expect("should get a response").into_inner().results[0].base_offset,
        Some(0),
        "rejected batches must not be stored"
    );
    // One partition fails, the other succeeds.
    let mut both = produce("nope", Some(0), batch(&["x"]));
    both.partitions.extend(produce("t", Some(0), batch(&["y"])).partitions);
    let results = client.produce(both).await.expect("should get a response").into_inner().results;
    assert_eq!((error_name(&results[0]).as_str(), error_name(&results[1]).as_str()), ("unknown_topic", ""));
    let empty = client.produce(pb::ProduceRequest::default()).await.expect_err("empty request should fail");
    assert_eq!(ApiError::from_status(&empty).code, ErrorCode::InvalidRequest);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_fetch_requests_return_specific_errors() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let mut client = broker.broker().await;
    client.produce(produce("t", Some(0), batch(&["x"]))).await.expect("produce should succeed");
    for (request, name) in [
        (fetch("nope", 0, 0), "unknown_topic"),
        (fetch("t", 9, 0), "unknown_partition"),
        (fetch("t", 0, 77), "offset_out_of_range"),
    ] {
        let read = client.fetch(request).await.expect("should get a response").into_inner();
        assert_eq!(read.partitions[0].error.clone().expect("error should be set").name, name);
    }
    let mut fenced = fetch("t", 0, 0);
    fenced.partitions[0].leader_epoch = 1_000;
    let read = client.fetch(fenced).await.expect("should get a response").into_inner();
    assert_eq!(read.partitions[0].error.clone().expect("error should be set").name, "unknown_leader_epoch");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idempotent_retry_is_stored_once_and_returns_original_offset() {
    let broker = start().await;
    broker.topic("once", 1).await;
    let mut client = broker.broker().await;
    let ids: Vec<_> = [
        client.init_producer(pb::InitProducerRequest::default()).await,
        client.init_producer(pb::InitProducerRequest::default()).await,
    ]
    .into_iter()
    .map(|id| id.expect("ID should be issued").into_inner().producer_id)
    .collect();
    assert!(ids[0] > 0 && ids[1] == ids[0] + 1, "{ids:?}");
    let mut builder = RecordBatchBuilder::new(Compression::Zstd).producer(ProducerId(ids[0]), 0, 0);
    builder.push(1, None, Some(b"x"), &[]);
    let batch = builder.build().expect("batch should encode");
    for duplicate in [false, true] {
        let result = client
            .produce(produce("once", Some(0), batch.clone()))
            .await
            .expect("should get a response")
            .into_inner()
            .results
            .remove(0);
        assert_eq!((result.base_offset, result.duplicate, result.error), (Some(0), duplicate, None));
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_producer_id_epoch_or_sequence_is_rejected_and_not_stored() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let mut client = broker.broker().await;
    let id = client
        .init_producer(pb::InitProducerRequest::default())
        .await
        .expect("ID should be issued")
        .into_inner()
        .producer_id;
    // Each step is (producer ID, epoch, sequence, expected error). A newer epoch fences older ones; sequence
    // gaps and IDs that were never issued are rejected.
    let steps = [
        (id, 1, 0, ""),
        (id, 1, 2, "out_of_order_sequence"),
        (id, 0, 1, "producer_fenced"),
        (id, 2, 1, "out_of_order_sequence"),
        (id, 2, 0, ""),
        (id, 1, 1, "producer_fenced"),
        (id + 5, 0, 3, "unknown_producer"),
        (id + 1_000_000, 0, 0, "unknown_producer"),
        (u64::MAX >> 1, 0, 0, "unknown_producer"),
        (id, 2, 1, ""),
    ];
    let mut written = Vec::new();
    for (id, epoch, sequence, expected) in steps {
        let mut builder =
            RecordBatchBuilder::new(Compression::None).producer(ProducerId(id), epoch, sequence);
        let value = format!("{epoch}:{sequence}");
        builder.push(1_700_000_000_000, None, Some(value.as_bytes()), &[]);
        let request = produce("t", Some(0), builder.build().expect("batch should encode"));
        let response = client.produce(request).await.expect("should get a response").into_inner();
        assert_eq!(error_name(&response.results[0]), expected, "producer {id}, {value}");
        if expected.is_empty() {
            written.push(value);
        }
    }
    let fetched = client.fetch(fetch("t", 0, 0)).await.expect("should get a response").into_inner();
    assert_eq!(values(&fetched.partitions[0]), written);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_are_listed_by_position_and_timestamp() {
    use pb::partition_offset_query::At;
    let broker = start().await;
    broker.topic("t", 1).await;
    let mut client = broker.broker().await;
    client.produce(produce("t", Some(0), batch(&["a", "b"]))).await.expect("produce should succeed");
    let cases = [
        (At::Earliest(true), 0),
        (At::Latest(true), 2),
        (At::TimestampMs(0), 0),
        (At::TimestampMs(i64::MAX), 2),
    ];
    for linearizable in [false, true] {
        for (at, offset) in cases {
            let query = pb::PartitionOffsetQuery { topic: "t".into(), partition: 0, at: Some(at) };
            let request = pb::ListOffsetsRequest { partitions: vec![query], linearizable };
            let listed = client
                .list_offsets(request)
                .await
                .expect("should get a response")
                .into_inner()
                .partitions
                .remove(0);
            assert_eq!((listed.offset, listed.error), (offset, None), "{at:?}");
        }
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_are_created_changed_described_and_deleted() {
    let broker = start().await;
    let mut admin = broker.admin().await;
    let request = pb::CreateTopicRequest {
        name: "orders".into(),
        partitions: 2,
        config: [("retention_ms".to_owned(), "3d".to_owned())].into(),
        wait_ms: 10_000,
        ..Default::default()
    };
    let dry_run = pb::CreateTopicRequest { dry_run: true, ..request.clone() };
    let planned = admin
        .create_topic(dry_run)
        .await
        .expect("dry run should succeed")
        .into_inner()
        .topic
        .expect("topic should be set");
    assert_eq!((planned.partitions.len(), planned.replication_factor), (2, 1));
    assert!(
        admin
            .describe_topics(pb::DescribeTopicsRequest::default())
            .await
            .expect("should list topics")
            .into_inner()
            .topics
            .is_empty()
    );

    let created = admin.create_topic(request.clone()).await.expect("create should succeed").into_inner();
    let topic = created.topic.expect("topic should be set");
    assert_eq!(topic.config["retention_ms"], (3 * 86_400_000_u64).to_string());
    assert_eq!(topic.overridden, ["retention_ms"]);
    assert!(topic.partitions.iter().all(|partition| partition.leader == Some(1)));
    assert!(!created.warnings.is_empty(), "a single replica should cause a warning");

    let duplicate = admin.create_topic(request).await.expect_err("topic should already exist");
    assert_eq!(
        (duplicate.code(), ApiError::from_status(&duplicate).code),
        (tonic::Code::AlreadyExists, ErrorCode::TopicExists)
    );

    let update = pb::UpdateTopicRequest {
        name: "orders".into(),
        partitions: 3,
        set: [("min.insync.replicas".to_owned(), "1".to_owned())].into(),
        reset: vec!["retention_ms".into()],
        ..Default::default()
    };
    let updated = admin
        .update_topic(update)
        .await
        .expect("update should succeed")
        .into_inner()
        .topic
        .expect("topic should be set");
    let leaders: Vec<_> = updated.partitions.iter().map(|partition| partition.leader).collect();
    assert_eq!(leaders, [Some(1); 3], "added partitions should have leaders immediately");
    assert_eq!(updated.config["retention_ms"], (7 * 86_400_000_u64).to_string());

    admin
        .delete_topic(pb::DeleteTopicRequest { name: "orders".into(), dry_run: false })
        .await
        .expect("delete should succeed");
    let described = admin.describe_topics(pb::DescribeTopicsRequest { names: vec!["orders".into()] }).await;
    let described = described.expect("should get a response").into_inner().topics.remove(0);
    assert_eq!(described.error.expect("error should be set").name, "unknown_topic");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_admin_requests_return_specific_errors() {
    let broker = start().await;
    broker.topic("t", 2).await;
    let mut admin = broker.admin().await;
    let create = |name: &str| pb::CreateTopicRequest { name: name.into(), ..Default::default() };
    let config = |key: &str, value: &str| [(key.to_owned(), value.to_owned())].into();
    let cases = [
        (create(""), ErrorCode::InvalidTopicName),
        (create("a/b"), ErrorCode::InvalidTopicName),
        (create(".."), ErrorCode::InvalidTopicName),
        (create(&"x".repeat(300)), ErrorCode::InvalidTopicName),
        (pb::CreateTopicRequest { partitions: 4_000_000, ..create("p") }, ErrorCode::InvalidPartitionCount),
        (pb::CreateTopicRequest { replication_factor: 3, ..create("r") }, ErrorCode::NotEnoughBrokers),
        (
            pb::CreateTopicRequest { replication_factor: 99, ..create("r") },
            ErrorCode::InvalidReplicationFactor,
        ),
        (
            pb::CreateTopicRequest { config: config("retentoin", "1d"), ..create("c") },
            ErrorCode::InvalidConfig,
        ),
        (
            pb::CreateTopicRequest { config: config("retention_ms", "soon"), ..create("c") },
            ErrorCode::InvalidConfig,
        ),
    ];
    for (request, code) in cases {
        let rejected = admin.create_topic(request.clone()).await.expect_err("should be rejected");
        let error = ApiError::from_status(&rejected);
        assert_eq!((error.code, error.definite()), (code, true), "{:?}: {error}", request.name);
    }
    let rejected = admin.delete_topic(pb::DeleteTopicRequest { name: "nope".into(), dry_run: false }).await;
    assert_eq!(
        ApiError::from_status(&rejected.expect_err("should be rejected")).code,
        ErrorCode::UnknownTopic
    );
    let shrink = pb::UpdateTopicRequest { name: "t".into(), partitions: 1, ..Default::default() };
    let rejected = admin.update_topic(shrink).await.expect_err("should be rejected");
    assert_eq!(ApiError::from_status(&rejected).code, ErrorCode::InvalidPartitionCount);
    let rejected =
        admin.describe_broker(pb::DescribeBrokerRequest { id: 9 }).await.expect_err("should be rejected");
    assert_eq!(ApiError::from_status(&rejected).code, ErrorCode::UnknownBroker);
    let transfer = pb::TransferLeaderRequest { topic: "t".into(), to_broker: Some(9), ..Default::default() };
    let rejected = admin.transfer_leader(transfer).await.expect_err("should be rejected");
    assert_eq!(ApiError::from_status(&rejected).code, ErrorCode::UnknownBroker);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_broker_cluster_is_described() {
    let broker = start().await;
    broker.topic("t", 2).await;
    let mut admin = broker.admin().await;
    let status =
        admin.cluster_status(pb::ClusterStatusRequest {}).await.expect("status should load").into_inner();
    assert_eq!((status.verdict.as_str(), status.controller_id, status.partitions), ("healthy", Some(1), 2));
    let brokers = admin
        .list_brokers(pb::ListBrokersRequest {})
        .await
        .expect("should list brokers")
        .into_inner()
        .brokers;
    assert_eq!((brokers.len(), brokers[0].leaders, brokers[0].metadata_role.as_str()), (1, 2, "voter"));
    assert_eq!(brokers[0].grpc_address, broker.node.addresses().grpc.to_string());
    let replicas = admin
        .describe_partitions(pb::DescribePartitionsRequest::default())
        .await
        .expect("describe should succeed")
        .into_inner()
        .replicas;
    assert_eq!(replicas.len(), 2);
    assert!(
        replicas.iter().all(|replica| replica.role == "leader" && replica.error.is_empty()),
        "{replicas:?}"
    );
    let transfer = pb::TransferLeaderRequest { topic: "t".into(), ..Default::default() };
    assert_eq!(admin.transfer_leader(transfer).await.expect("no-op should succeed").into_inner().leader, 1);
    let metadata = broker
        .broker()
        .await
        .get_metadata(pb::GetMetadataRequest::default())
        .await
        .expect("metadata should load")
        .into_inner();
    assert_eq!((metadata.topics.len(), metadata.controller_id), (1, Some(1)));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_records_survive_restart() {
    let disk: Arc<dyn disk::Disk> = Arc::new(disk::faulty::FaultyDisk::without_crashes());
    let config = || broker::config::BrokerConfig {
        storage: broker::config::StorageConfig {
            wal_file_bytes: 32 << 20,
            wal_pool_files: 1,
            ..config().storage
        },
        ..config()
    };
    let broker = start_on(config(), disk.clone()).await.expect("broker should start");
    broker.topic("kept", 1).await;
    broker
        .broker()
        .await
        .produce(produce("kept", Some(0), batch(&["x"])))
        .await
        .expect("produce should succeed");
    assert!(start_on(config(), disk.clone()).await.is_err(), "the data directory should be locked");
    broker.stop().await;

    let broker = start_on(config(), disk).await.expect("broker should restart");
    let mut client = broker.broker().await;
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    loop {
        let read = client
            .fetch(pb::FetchRequest { max_wait_ms: 1_000, ..fetch("kept", 0, 0) })
            .await
            .expect("fetch should succeed")
            .into_inner();
        if values(&read.partitions[0]) == ["x"] {
            break;
        }
        assert!(tokio::time::Instant::now() < deadline, "{read:?}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_over_in_flight_limit_are_rejected_with_retry_after() {
    let mut settings = config();
    settings.limits.in_flight_requests = 2;
    let broker = start_with(settings).await;
    broker.topic("t", 1).await;
    let client = broker.broker().await;
    let long_polls: Vec<_> = (0..6)
        .map(|_| {
            let mut client = client.clone();
            async move { client.fetch(pb::FetchRequest { max_wait_ms: 1_500, ..fetch("t", 0, 0) }).await }
        })
        .collect();
    let responses = futures::future::join_all(long_polls).await;
    let rejected: Vec<_> =
        responses.iter().filter_map(|response| response.as_ref().err()).map(ApiError::from_status).collect();
    assert_eq!(rejected.len(), 4, "{responses:?}");
    assert!(
        rejected.iter().all(|error| error.code == ErrorCode::Overloaded && error.retry_after_ms > 0),
        "{rejected:?}"
    );
    broker.stop().await;
}

/// Clients with default settings must be able to read every default response. The generated client used here
/// also rejects messages above 4 MiB unless the SDK raises the limit. Plain records are decompressed, so ten
/// tiny batches would expand to 10 MiB.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn default_fetch_response_fits_default_client_message_limit() {
    let broker = start().await;
    broker.topic("large", 10).await;
    let mut client = broker.broker().await;
    let value = "x".repeat(1_000_000);
    for partition in 0..10 {
        let mut builder = RecordBatchBuilder::new(Compression::Zstd);
        builder.push(1, None, Some(value.as_bytes()), &[]);
        let compressed = builder.build().expect("batch should encode");
        for batches in [batch(&[&value]), compressed] {
            let stored = client.produce(produce("large", Some(partition), batches)).await;
            assert_eq!(error_name(&stored.expect("should get a response").into_inner().results[0]), "");
        }
    }
    for plain in [false, true] {
        let partition_fetch = |partition| fetch("large", partition, u64::from(plain)).partitions.remove(0);
        let partitions = (0..10).map(partition_fetch).collect();
        let request = pb::FetchRequest { partitions, plain, ..Default::default() };
        let response = client.fetch(request.clone()).await.expect("should fit the limit").into_inner();
        let read =
            response.partitions.iter().filter(|read| !read.batches.is_empty() || !read.records.is_empty());
        assert!((3..10).contains(&read.count()), "{plain}");
        let mut stream = client.fetch_stream(request).await.expect("stream should open").into_inner();
        let first = stream.next().await.expect("should get a response").expect("should fit the limit");
        assert_eq!(first, response);
    }
    broker.stop().await;
}

/// No partition is starved by others on the same stream. A response holds four batches, and each partition
/// has two.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetch_stream_does_not_starve_partitions() {
    let broker = start().await;
    broker.topic("large", 5).await;
    let mut client = broker.broker().await;
    let value = "x".repeat(1_000_000);
    for partition in [0, 1, 2, 3, 4].repeat(2) {
        let stored = client.produce(produce("large", Some(partition), batch(&[&value]))).await;
        assert_eq!(error_name(&stored.expect("should get a response").into_inner().results[0]), "");
    }
    let partitions = (0..5).map(|partition| fetch("large", partition, 0).partitions.remove(0)).collect();
    let request = pb::FetchRequest { partitions, ..Default::default() };
    let mut stream = client.fetch_stream(request).await.expect("stream should open").into_inner();
    for has_last_partition in [false, true] {
        let response = stream.next().await.expect("should get a response").expect("fetch should succeed");
        assert_eq!(!response.partitions[4].batches.is_empty(), has_last_partition);
    }
    broker.stop().await;
}

/// Sends one gRPC call as raw HTTP/2 frames and returns the flags of the response's first HEADERS frame.
async fn response_header_flags(address: std::net::SocketAddr, path: &str, message: &[u8]) -> u8 {
    let hpack_string = |hpack_string: &str| {
        [&[u8::try_from(hpack_string.len()).expect("length should fit")], hpack_string.as_bytes()].concat()
    };
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        let length = u32::try_from(payload.len()).expect("length should fit").to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
    };
    // HPACK without the dynamic table: POST, http, then header names as static table indexes or literals.
    let fields: [&[u8]; 6] = [
        &[0x83, 0x86, 0x04],
        &hpack_string(path),
        &[0x01, 0x01, b'x', 0x0f, 0x10],
        &hpack_string("application/grpc"),
        &[0x00, 0x02, b't', b'e'],
        &hpack_string("trailers"),
    ];
    let message = [&[0, 0, 0, 0, u8::try_from(message.len()).expect("length should fit")], message].concat();
    let sent = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
        frame(4, 0, 0, &[]),
        frame(1, 0x4, 1, &fields.concat()),
        frame(0, 0x1, 1, &message),
    ];
    let mut stream = tokio::net::TcpStream::connect(address).await.expect("should connect");
    stream.write_all(&sent.concat()).await.expect("write should succeed");
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.expect("frame should arrive");
        let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
        stream.read_exact(&mut payload).await.expect("payload should be complete");
        if head[3] == 1 {
            return head[4];
        }
    }
}

/// Errors must be sent as gRPC Trailers-Only responses. The C, Python, Ruby and PHP libraries lose errors in
/// any other form, whereas the Rust client accepts both, so the test inspects the frames.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_are_sent_as_trailers_only() {
    const END_STREAM: u8 = 1;
    let broker = start().await;
    let address = broker.node.addresses().grpc;
    let flags = async |path, message| {
        let pending = tokio::time::timeout(TEST_TIMEOUT, response_header_flags(address, path, message));
        pending.await.expect("should get a response") & END_STREAM
    };
    let errors: [(&str, &[u8]); 5] = [
        ("/altair.v1.Admin/DeleteTopic", b"\x0a\x04nope"),
        ("/altair.v1.Admin/DeleteTopic", b"\xff\xff"),
        ("/altair.v1.Broker/FetchStream", b""),
        ("/altair.v1.Admin/Unheard", b""),
        ("/unheard.Of/Anything", b""),
    ];
    for (path, message) in errors {
        assert_eq!(flags(path, message).await, END_STREAM, "{path}");
    }
    assert_eq!(flags("/altair.v1.Admin/ListBrokers", b"").await, 0, "success must not end the stream early");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_message_is_rejected_and_connection_stays_usable() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let mut client = broker.broker().await.max_encoding_message_size(64 << 20);
    let huge = produce("t", Some(0), vec![0_u8; 17 << 20].into());
    let rejected = client.produce(huge).await.expect_err("17 MiB should be too large");
    assert_eq!(ApiError::from_status(&rejected).code, ErrorCode::RequestTooLarge, "{rejected:?}");
    client.produce(produce("t", Some(0), batch(&["x"]))).await.expect("connection should stay usable");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_poll_returns_before_call_deadline() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let mut request = tonic::Request::new(pb::FetchRequest { max_wait_ms: 60_000, ..fetch("t", 0, 0) });
    request.set_timeout(Duration::from_secs(2));
    let read =
        broker.broker().await.fetch(request).await.expect("should return before deadline").into_inner();
    assert!(read.partitions[0].records.is_empty());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_request_is_rejected_immediately_without_side_effects() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let api = broker.node.api();
    let expired = RequestContext::anonymous("test", tokio::time::Instant::now());
    let assert_timed_out = |failure: Option<ApiError>| {
        let error = failure.expect("should be rejected on the first poll");
        assert_eq!((error.code, error.definite()), (ErrorCode::Timeout, true), "{error}");
    };
    let topic = CreateTopicRequest { name: "late".into(), ..Default::default() };
    assert_timed_out(api.topics.create_topic(&expired, topic).now_or_never().and_then(Result::err));
    let item = ProduceItem {
        topic: "t".into(),
        partition: Some(0.into()),
        payload: ProducePayload::Batches(batch(&["late"])),
    };
    let records = ProduceRequest { acks: Acks::All, items: vec![item], idempotency_key: None };
    assert_timed_out(api.produce.produce(&expired, records.clone()).now_or_never().and_then(Result::err));
    assert_timed_out(api.routing.list_brokers(&expired).err());

    let unexpired = expired.with_deadline(tokio::time::Instant::now() + TEST_TIMEOUT);
    let stored = api
        .produce
        .produce(&unexpired, records)
        .await
        .expect("produce should succeed")
        .remove(0)
        .result
        .expect("record should be stored");
    assert_eq!(stored.base_offset, Some(0.into()), "the expired request must not have written anything");
    assert_eq!(api.topics.describe_topics(&unexpired, &[]).expect("should list topics").len(), 1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killing_broker_aborts_open_calls_and_connections() {
    let mut config = config();
    (config.grpc.addr, config.kafka.addr) =
        (test_support::free_address(), Some(test_support::free_address()));
    let broker = start_with(config).await;
    broker.topic("t", 1).await;
    let address = broker.node.addresses().grpc;
    let mut idle = tokio::net::TcpStream::connect(address).await.unwrap();
    let mut client = broker.broker().await;
    let waiting = pb::FetchRequest { max_wait_ms: 60_000, ..fetch("t", 0, 0) };
    let mut call = Box::pin(client.fetch(waiting));
    let early = tokio::time::timeout(Duration::from_millis(200), call.as_mut()).await;
    assert!(early.is_err(), "the fetch should still be waiting for records");
    broker.node.kill();
    let result =
        tokio::time::timeout(TEST_TIMEOUT, call).await.expect("call should end when the broker dies");
    assert!(result.is_err(), "{result:?}");
    let mut rest = Vec::new();
    let closed = tokio::io::AsyncReadExt::read_to_end(&mut idle, &mut rest);
    // The connection may be closed or reset, but must not stay open.
    let _ = tokio::time::timeout(TEST_TIMEOUT, closed).await.expect("connection should close");
    assert!(tokio::net::TcpStream::connect(address).await.is_err(), "the listener should be closed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_on_grpc_port_only_closes_that_connection() {
    let broker = start().await;
    let address = broker.node.addresses().grpc;
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let noise: Vec<u8> = (0..100_000_u32).map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()[3]).collect();
    let mut cases: Vec<Vec<u8>> = vec![
        Vec::new(),
        noise.clone(),
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(),
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(),
        preface.to_vec(),
        [preface.as_slice(), &noise].concat(),
        // A frame that declares 16 MiB.
        [preface.as_slice(), b"\xff\xff\xff\x00\x00\x00\x00\x00\x01"].concat(),
    ];
    cases.extend(
        (0..32_usize).map(|index| [preface.as_slice(), &noise[index * 97..index * 97 + 200]].concat()),
    );
    for bytes in cases {
        broker.send_raw(address, &bytes).await;
    }
    assert_eq!(broker.fatal.reason(), None);
    broker.admin().await.list_brokers(pb::ListBrokersRequest {}).await.expect("broker should still respond");
    broker.stop().await;
}

/// A client cancels many calls at once when a broker has stalled. Its other calls share the connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelling_many_calls_at_once_keeps_the_connection_open() {
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GOAWAY: u8 = 7;
    const END_HEADERS: u8 = 4;
    const CANCEL: u32 = 8;
    /// `POST http /` in HPACK's static table.
    const REQUEST: &[u8] = &[0x83, 0x86, 0x84];
    let frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
    };
    let mut bytes = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(SETTINGS, 0, 0, &[])].concat();
    for stream in (1..200).step_by(2) {
        bytes.extend(frame(HEADERS, END_HEADERS, stream, REQUEST));
        bytes.extend(frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes()));
    }
    bytes.extend(frame(PING, 0, 0, &[0; 8]));
    let broker = start().await;
    let mut connection = tokio::net::TcpStream::connect(broker.node.addresses().grpc).await.unwrap();
    connection.write_all(&bytes).await.unwrap();
    let read_until_ping = async {
        let mut header = [0; 9];
        while header[3] != PING {
            connection.read_exact(&mut header).await.unwrap();
            let mut payload = vec![0; usize::from(u16::from_be_bytes([header[1], header[2]]))];
            connection.read_exact(&mut payload).await.unwrap();
            assert_ne!(header[3], GOAWAY, "{}", String::from_utf8_lossy(&payload));
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, read_until_ping).await.expect("the broker should answer the ping");
    drop(connection);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_and_reflection_services_respond() {
    let broker = start().await;
    let mut health = tonic_health::pb::health_client::HealthClient::new(broker.channel().await);
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    loop {
        let request = tonic_health::pb::HealthCheckRequest { service: "altair.v1.Broker".into() };
        let serving = health.check(request).await.is_ok_and(|response| response.into_inner().status == 1);
        if serving {
            break;
        }
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting for SERVING status");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    use tonic_reflection::pb::v1::{
        ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
        server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
    };
    let list = ServerReflectionRequest {
        message_request: Some(MessageRequest::ListServices(String::new())),
        ..Default::default()
    };
    let mut reflection = ServerReflectionClient::new(broker.channel().await);
    let mut responses = reflection
        .server_reflection_info(tokio_stream::iter([list]))
        .await
        .expect("stream should open")
        .into_inner();
    let response = responses
        .next()
        .await
        .expect("should get a response")
        .expect("reflection should succeed")
        .message_response;
    let Some(MessageResponse::ListServicesResponse(services)) = response else { panic!("{response:?}") };
    let names: Vec<_> = services.service.into_iter().map(|service| service.name).collect();
    assert!(
        names.contains(&"altair.v1.Broker".to_owned()) && names.contains(&"altair.v1.Admin".to_owned()),
        "{names:?}"
    );
    drop(responses);
    drop(reflection);
    broker.stop().await;
}
