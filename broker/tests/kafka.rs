//! Tests the Kafka frontend with hand-encoded requests: input that no client library would send, and
//! behaviour that all of them rely on.

pub mod fetch_sessions;
pub mod follower_fetch;
mod foreign_positions;
mod leadership;
mod level_12;
mod member_ids;
mod moved_applications;
mod record_errors;
mod reused_sequences;
pub mod share_consumer;
mod share_groups;
pub mod topic_admin;

use api::{DeleteTopicRequest, FetchRequest, Isolation, PartitionFetchRequest, RequestContext};
use bytes::Buf as _;
use tokio::time::Instant;
use wire::ids::{Offset, PartitionIndex, ProducerId, TopicPartition};
use wire::record::{Compression, seal, set_producer};

use crate::support;
use crate::support::kafka::{
    ALTER_PARTITION_REASSIGNMENTS, API_VERSIONS, FETCH, INIT_PRODUCER_ID, METADATA, OFFSET_FOR_LEADER_EPOCH,
    PRODUCE, RawKafkaClient, batch, encode_string, epoch_end_body, produce_body, request,
};
use crate::support::start_with;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsupported_api_versions_request_returns_supported_range() {
    let broker = start_with(support::config()).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    // Like Kafka, the broker responds with the error and the supported version range of ApiVersions itself.
    let response = client.call(API_VERSIONS, 77, &[]).await;
    assert_eq!(response.as_ref(), [0, 35, 0, 0, 0, 1, 0, 18, 0, 0, 0, 5]);
    let mut response = client.call(API_VERSIONS, 0, &[]).await;
    assert_eq!((response.get_i16(), response.get_i32() > 20), (0, true));
    // librdkafka clients compress only if the version range of Produce starts at 0.
    assert_eq!((response.get_i16(), response.get_i16()), (PRODUCE, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_request_closes_only_its_own_connection() {
    let broker = start_with(support::config()).await;
    broker.topic("orders", 1).await;
    let mut other = RawKafkaClient::connect(&broker).await;
    let huge_count = 1_000_000_000_i32.to_be_bytes();
    let split_request =
        request(PRODUCE, 3, 1, &produce_body("orders", 0, -1, &batch(&["a"], Compression::None)));
    let frames: [(&str, Vec<u8>); 9] = [
        ("zero length", vec![0; 8]),
        ("negative length", [&(-5_i32).to_be_bytes()[..], &[0; 8]].concat()),
        ("length over the limit", [&i32::MAX.to_be_bytes()[..], &[0; 8]].concat()),
        ("unknown API key", request(999, 0, 1, &[])),
        ("inter-broker API", request(4, 0, 1, &[])),
        ("obsolete API version", request(PRODUCE, 2, 1, &[])),
        ("a billion topics", request(METADATA, 4, 1, &huge_count)),
        ("truncated body", request(PRODUCE, 3, 1, &[0, 1])),
        ("HTTP request", b"GET / HTTP/1.1\r\nHost: altair\r\n\r\n".to_vec()),
    ];
    let mut stalled = RawKafkaClient::connect(&broker).await;
    stalled.send(&split_request[..split_request.len() / 2]).await;
    for (case, frame) in frames {
        let mut client = RawKafkaClient::connect(&broker).await;
        client.send(&frame).await;
        assert_eq!(client.receive().await, None, "{case}");
        assert_eq!(
            other.produce("orders", 0, -1, &batch(&["b"], Compression::None)).await.0,
            0,
            "after {case}"
        );
    }
    // A partial request is not processed until the rest of it arrives.
    assert_eq!(other.fetch("orders", 9).await.1.len(), 0);
    stalled.send(&split_request[split_request.len() / 2..]).await;
    assert!(stalled.receive().await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pipelined_responses_and_records_keep_request_order() {
    let broker = start_with(support::config()).await;
    broker.topic("orders", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let numbers: Vec<String> = (0..60).map(|number| number.to_string()).collect();
    let encode_request = |(index, value): (usize, &String)| {
        let records = batch(&[value.as_str()], Compression::None);
        let correlation = i32::try_from(index).unwrap();
        // Interleave another request type. It waits for earlier requests, and later requests wait for it.
        match index % 7 {
            6 => request(API_VERSIONS, 0, correlation, &[]),
            _ => request(PRODUCE, 3, correlation, &produce_body("orders", 0, -1, &records)),
        }
    };
    let all: Vec<u8> = numbers.iter().enumerate().flat_map(encode_request).collect();
    client.send(&all).await;
    let (mut offset, mut expected) = (0, Vec::new());
    for index in 0..60 {
        let (correlation, mut response) = client.receive().await.expect("should get a response");
        assert_eq!(correlation, index);
        if index % 7 != 6 {
            response.advance(4 + 2 + "orders".len() + 4 + 4);
            assert_eq!((response.get_i16(), response.get_i64()), (0, offset));
            offset += 1;
            expected.push(index.to_string());
        }
    }
    let (error, records) = client.fetch("orders", 0).await;
    let read = wire::record::split_batches(records)
        .flat_map(|batch| wire::record::decode_records(&batch.unwrap().1, 1 << 20).unwrap());
    let read: Vec<String> =
        read.map(|record| String::from_utf8(record.value.unwrap().to_vec()).unwrap()).collect();
    assert_eq!((error, read), (0, expected));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_batch_is_rejected_with_kafka_error_code() {
    let broker = start_with(support::config()).await;
    broker.topic("orders", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let valid = batch(&["a", "b"], Compression::None);
    let with_byte = |index: usize, byte: u8, fix_checksum: bool| {
        let mut batch = valid.clone();
        batch[index] = byte;
        if fix_checksum {
            seal(&mut batch);
        }
        batch
    };
    const CORRUPT: i16 = 2;
    const INVALID_RECORD: i16 = 87;
    let cases = [
        ("wrong checksum", with_byte(17, 0xff, false), CORRUPT),
        ("no records", Vec::new(), INVALID_RECORD),
        ("truncated batch", valid[..valid.len() - 3].to_vec(), INVALID_RECORD),
        ("wrong record count", with_byte(60, 3, true), INVALID_RECORD),
        ("wrong last offset delta", with_byte(26, 5, true), INVALID_RECORD),
        ("control batch", with_byte(22, 1 << 5, true), INVALID_RECORD),
        ("transactional flag", with_byte(22, 1 << 4, true), INVALID_RECORD),
        ("gzip flag on uncompressed data", with_byte(22, 1, true), INVALID_RECORD),
        ("message format v1", with_byte(16, 1, false), INVALID_RECORD),
    ];
    for (case, records, error) in cases {
        assert_eq!(client.produce("orders", 0, -1, &records).await, (error, -1), "{case}");
    }
    assert_eq!(client.produce("orders", 0, 5, &valid).await, (21, -1), "invalid acks value");
    assert_eq!(client.produce("orders", 9, -1, &valid).await.0, 3, "unknown partition");
    assert_eq!(client.produce("elsewhere", 0, -1, &valid).await.0, 3, "unknown topic");
    assert_eq!(client.produce("orders", 0, 1, &valid).await, (0, 0), "rejected batches must not be stored");
    assert_eq!(client.produce("orders", 0, -1, &batch(&["c"], Compression::Gzip)).await, (0, 2));
    let mut without_producer = batch(&["d"], Compression::None);
    set_producer(&mut without_producer, ProducerId(u64::MAX), 0, 0);
    assert_eq!(
        client.produce("orders", 0, -1, &without_producer).await,
        (0, 3),
        "some clients send epoch and sequence 0 without a producer ID"
    );
    assert_eq!(client.fetch("orders", 5).await.0, 1, "offset past the log end");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn auto_creation_of_invalid_or_reserved_topic_returns_invalid_topic() {
    let broker = start_with(support::config()).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    for (name, may_create, error) in [("a b", 1, 17), ("__audit", 1, 17), ("a b", 0, 17), ("__audit", 0, 3)] {
        let body = [&1_i32.to_be_bytes()[..], &encode_string(name), &[may_create]].concat();
        let mut response = client.call(METADATA, 4, &body).await;
        // Skip the broker list: the only topic entry is at the end of the response.
        response.advance(response.len() - 2 - 2 - name.len() - 1 - 4);
        assert_eq!(response.get_i16(), error, "{name:?} {may_create}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idempotent_producer_continues_after_topic_is_recreated() {
    let broker = start_with(support::config()).await;
    broker.topic("orders", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let mut response = client.call(INIT_PRODUCER_ID, 0, &[0xff, 0xff, 0, 0, 0, 0]).await;
    response.advance(4 + 2);
    let id = ProducerId(response.get_u64());
    let sequenced_batch = |sequence: u32| {
        let mut records = batch(&["a"], Compression::None);
        set_producer(&mut records, id, 0, sequence);
        records
    };
    for sequence in 0..3 {
        let written = client.produce("orders", 0, -1, &sequenced_batch(sequence)).await;
        assert_eq!(written, (0, i64::from(sequence)));
    }
    let api = broker.node.api();
    let context = RequestContext::anonymous("test", Instant::now() + support::TEST_TIMEOUT);
    api.topics
        .delete_topic(&context, DeleteTopicRequest { name: "orders".into(), dry_run: false })
        .await
        .unwrap();
    assert_eq!(client.produce("orders", 0, -1, &sequenced_batch(3)).await.0, 3, "the topic was deleted");
    broker.topic("orders", 1).await;
    assert_eq!(
        client.produce("orders", 0, -1, &sequenced_batch(4)).await.0,
        6,
        "sequence 3 must be written first"
    );
    // Pipeline several requests before reading the first response.
    let rest = (3..9).flat_map(|index| {
        let records = sequenced_batch(u32::try_from(index).unwrap());
        request(PRODUCE, 3, index, &produce_body("orders", 0, -1, &records))
    });
    client.send(&rest.collect::<Vec<u8>>()).await;
    for offset in 0..6_i64 {
        let (_, mut response) = client.receive().await.expect("should get a response");
        response.advance(4 + 2 + "orders".len() + 4 + 4);
        assert_eq!((response.get_i16(), response.get_i64()), (0, offset));
    }
    assert_eq!(client.produce("orders", 0, -1, &sequenced_batch(8)).await, (0, 5), "a retry is deduplicated");
    assert_eq!(
        client.produce("orders", 0, -1, &sequenced_batch(20)).await.0,
        45,
        "a sequence gap is still rejected"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_is_a_duplicate_only_if_its_records_are_the_same() {
    const UNKNOWN_PRODUCER_ID: (i16, i64) = (59, -1);
    let broker = start_with(support::config()).await;
    broker.topic("orders", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let mut response = client.call(INIT_PRODUCER_ID, 0, &[0xff, 0xff, 0, 0, 0, 0]).await;
    response.advance(4 + 2);
    let id = ProducerId(response.get_u64());
    for (step, epoch, sequence, value, compression, expected) in [
        ("first attempt", 0, 0, "a", Compression::None, (0, 0)),
        ("recompressed retry", 0, 0, "a", Compression::Zstd, (0, 0)),
        ("reused sequence", 0, 0, "x", Compression::None, UNKNOWN_PRODUCER_ID),
        ("batch behind the rejected one", 0, 1, "y", Compression::None, UNKNOWN_PRODUCER_ID),
        ("late retry", 0, 0, "a", Compression::Lz4, (0, 0)),
        ("new epoch", 1, 0, "x", Compression::None, (0, 1)),
    ] {
        let mut records = batch(&[value], compression);
        set_producer(&mut records, id, epoch, sequence);
        // The leader epoch of Java's batches.
        records[12..16].fill(0xff);
        assert_eq!(client.produce("orders", 0, -1, &records).await, expected, "{step}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_that_cannot_bump_its_epoch_gets_reused_sequences_stored() {
    let disk = std::sync::Arc::new(disk::faulty::FaultyDisk::new(1));
    let broker = support::start_on(support::config(), disk.clone()).await.unwrap();
    broker.topic("orders", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let mut response = client.call(INIT_PRODUCER_ID, 0, &[0xff, 0xff, 0, 0, 0, 0]).await;
    response.advance(4 + 2);
    let id = ProducerId(response.get_u64());
    for (step, epoch, sequence, values, expected) in [
        ("first batch", 0, 0, "a", (0, 0)),
        ("lost response", 0, 1, "b c", (0, 1)),
        ("retry", 0, 1, "b c", (0, 1)),
        ("gap", 0, 4, "x", (45, -1)),
        ("shorter batch with the same first sequence", 0, 1, "d", (0, 3)),
        ("equal records after a conflict", 0, 1, "d", (0, 4)),
        ("gap after a conflict", 0, 9, "e", (0, 5)),
        ("new epoch", 1, 0, "f", (0, 6)),
        ("retry in the new epoch", 1, 0, "f", (0, 6)),
        ("other records with the same sequence", 1, 0, "g", (0, 7)),
        ("third epoch", 2, 0, "h", (0, 8)),
        ("gap that is never filled", 2, 5, "i", (45, -1)),
        ("unchanged retry after the gap", 2, 5, "i", (45, -1)),
        ("pipelined batch after the gap", 2, 6, "j", (45, -1)),
        ("other records with the rejected sequence", 2, 5, "k", (0, 9)),
    ] {
        let mut records = batch(&values.split(' ').collect::<Vec<_>>(), Compression::None);
        set_producer(&mut records, id, epoch, sequence);
        // The leader epoch of KafkaJS's batches.
        records[12..16].fill(0);
        assert_eq!(client.produce("orders", 0, -1, &records).await, expected, "{step}");
    }
    let is_counted = |text: &String| text.contains("altair_producer_sequence_conflicts_total 3\n");
    support::poll_until(async || broker.get("/metrics").await.1, is_counted).await;

    // The broker cannot flush, so its restart replays the WAL.
    disk.power_off();
    broker.node.shutdown(support::TEST_TIMEOUT).await;
    disk.kill();
    let broker = support::start_on(support::config(), disk).await.unwrap();
    let read_last = async || RawKafkaClient::connect(&broker).await.fetch("orders", 9).await.1;
    support::poll_until(read_last, |batches| !batches.is_empty()).await;
    assert!(broker.get("/metrics").await.1.contains("altair_producer_sequence_conflicts_total 0\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_acks_0_produce_closes_the_connection() {
    let broker = start_with(support::config()).await;
    broker.topic("orders", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let records = batch(&["a"], Compression::None);
    client.send(&request(PRODUCE, 3, 1, &produce_body("orders", 0, 0, &records))).await;
    // An acks=0 request gets no response, so the next response belongs to the next request.
    assert_eq!(client.produce("orders", 0, -1, &records).await, (0, 1));
    client.send(&request(PRODUCE, 3, 1, &produce_body("elsewhere", 0, 0, &records))).await;
    assert_eq!(client.receive().await, None);
}

/// A consumer must not conclude that the log was truncated below its position and reset its offset.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_epoch_without_records_ends_at_log_start() {
    let broker = start_with(support::config()).await;
    broker.topic("orders", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let mut epoch_end_offset = async |epoch| {
        let mut response = client.call(OFFSET_FOR_LEADER_EPOCH, 2, &epoch_end_body("orders", epoch)).await;
        response.advance(4 + 4 + 2 + "orders".len() + 4);
        assert_eq!((response.get_i16(), response.get_i32()), (0, 0));
        (response.get_i32(), response.get_i64())
    };
    assert_eq!((epoch_end_offset(0).await, epoch_end_offset(9).await), ((0, 0), (9, 0)), "the log is empty");
    let mut writer = RawKafkaClient::connect(&broker).await;
    let records = batch(&["a", "b", "c", "d"], Compression::None);
    assert_eq!(writer.produce("orders", 0, -1, &records).await, (0, 0));
    assert_eq!((epoch_end_offset(0).await, epoch_end_offset(9).await.1), ((0, 0), 4));
    let partition = TopicPartition { topic: "orders".into(), partition: PartitionIndex(0) };
    let context = RequestContext::anonymous("test", Instant::now() + support::TEST_TIMEOUT);
    assert_eq!(
        broker.node.api().records.delete_records(&context, partition, Some(Offset(3))).await.unwrap(),
        Offset(3)
    );
    assert_eq!(
        (epoch_end_offset(0).await, epoch_end_offset(9).await.1),
        ((0, 3), 4),
        "the log starts inside a batch"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_request_does_not_block_itself_and_full_fetch_does_not_wait() {
    let mut config = support::config();
    config.limits.in_flight_requests = 1;
    let broker = start_with(config).await;
    broker.topic("orders", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    // The request's in-flight permit grows with its size, which must not make the request wait for itself.
    let large = "x".repeat(300_000);
    for offset in 0..3 {
        let records = batch(&[large.as_str()], Compression::None);
        assert_eq!(client.produce("orders", 0, -1, &records).await, (0, offset));
    }
    let item = PartitionFetchRequest {
        topic: "orders".into(),
        partition: PartitionIndex(0),
        offset: Offset(0),
        max_bytes: 1 << 20,
        leader_epoch: None,
    };
    let (started, wait) = (Instant::now(), support::TEST_TIMEOUT);
    let request = FetchRequest {
        items: vec![item],
        min_bytes: 700_000,
        max_bytes: 700_000,
        wait,
        isolation: Isolation::Committed,
        filter: None,
    };
    let context = RequestContext::anonymous("test", started + wait);
    let fetched = broker.node.api().records.fetch(&context, request).await.unwrap();
    assert_eq!(fetched[0].result.as_ref().unwrap().batches.len(), 2);
    assert!(started.elapsed() < wait / 2, "the fetch should not wait for a third batch that cannot fit");
}

/// Reassigning every partition is the only way for Kafka tools to change the replication factor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reassigning_all_partitions_changes_replication_factor() {
    let brokers = support::rest::cluster(3).await;
    brokers[0].topic("orders", 2).await;
    let mut client = RawKafkaClient::connect(&brokers[0]).await;
    let replicas = |partition: i32| {
        let brokers = [1_i32, 2, 3].map(i32::to_be_bytes).concat();
        [&partition.to_be_bytes()[..], &[4], &brokers, &[0]].concat()
    };
    let mut reassign = async |partitions: &[i32]| {
        let count = u8::try_from(partitions.len() + 1).unwrap();
        let assignments: Vec<u8> = partitions.iter().flat_map(|index| replicas(*index)).collect();
        let topic = [&[7_u8][..], b"orders", &[count], &assignments, &[0]].concat();
        // The header of these versions ends with a tag buffer, and so does the request.
        let body = [&[0_u8][..], &30_000_i32.to_be_bytes(), &[2], &topic, &[0]].concat();
        let mut response = client.call(ALTER_PARTITION_REASSIGNMENTS, 0, &body).await;
        response.advance(1 + 4 + 2 + 1 + 1 + 7 + 1 + 4);
        response.get_i16()
    };
    assert_eq!(reassign(&[7, 8]).await, 3, "unknown partitions must not change the replication factor");
    assert_eq!(reassign(&[0]).await, 39, "the replication factor can change only for a whole topic");
    assert_eq!(reassign(&[0, 1]).await, 0);
    let deadline = Instant::now() + support::TEST_TIMEOUT;
    loop {
        let context = RequestContext::anonymous("test", deadline);
        let topics = brokers[0].node.api().topics.describe_topics(&context, &["orders".to_owned()]).unwrap();
        let topic = topics[0].result.as_ref().unwrap();
        if topic.partitions.iter().all(|partition| partition.replicas.len() == 3) {
            return assert_eq!(topic.replication_factor, 3);
        }
        assert!(Instant::now() < deadline, "{topic:?}");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

/// Builds the body of a Fetch v7 request for partition 0 of `orders`. Its maximum wait is longer than any
/// test runs.
fn fetch_v7((session_id, epoch): (i32, i32), min_bytes: i32, max_bytes: [i32; 2]) -> Vec<u8> {
    let numbers =
        |numbers: &[i32]| numbers.iter().flat_map(|number| number.to_be_bytes()).collect::<Vec<u8>>();
    let head = [numbers(&[-1, 500_000, min_bytes, max_bytes[0]]), vec![0], numbers(&[session_id, epoch, 1])];
    // Partition 0 from offset 0, no log start offset, and no forgotten topics.
    [head.concat(), encode_string("orders"), numbers(&[1, 0, 0, 0, -1, -1, max_bytes[1], 0])].concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_fetch_ignores_session_id_and_full_response_does_not_wait() {
    let broker = start_with(support::config()).await;
    broker.topic("orders", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let records = batch(&["x".repeat(2_000).as_str()], Compression::None);
    assert_eq!(client.produce("orders", 0, -1, &records).await, (0, 0));
    for (session, error) in [((-1, -1), 0), ((9, 0), 0), ((9, 1), 70)] {
        let response = client.call(FETCH, 7, &fetch_v7(session, 1, [1 << 20; 2])).await;
        assert_eq!((response[5], response.len() > records.len()), (error, error == 0), "{session:?}");
    }
    for max_bytes in [[100, 1 << 20], [1 << 20, 100]] {
        let response = client.call(FETCH, 7, &fetch_v7((0, -1), 100_000, max_bytes)).await;
        assert!(response.len() > records.len(), "{max_bytes:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn zero_timeout_and_empty_key_list_select_defaults() {
    const CREATE_TOPICS: i16 = 19;
    const DELETE_TOPICS: i16 = 20;
    const DESCRIBE_CONFIGS: i16 = 32;
    const LIST_PARTITION_REASSIGNMENTS: i16 = 46;
    let broker = start_with(support::config()).await;
    broker.topic("other", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let (one, zero) = (1_i32.to_be_bytes(), [0; 4]);
    let listed = client.call(LIST_PARTITION_REASSIGNMENTS, 0, &[0; 7]).await;
    assert_eq!(listed[5..7], [0, 0], "{listed:?}");
    let create = [&one[..], &encode_string("orders"), &one, &[0, 1], &zero, &zero, &zero, &[0]].concat();
    let created = client.call(CREATE_TOPICS, 2, &create).await;
    assert!(created.ends_with(&[0, 0, 0xff, 0xff]), "{created:?}");
    let describe = |keys: i32| [&one[..], &[2], &encode_string("orders"), &keys.to_be_bytes(), &[0]].concat();
    let all = client.call(DESCRIBE_CONFIGS, 1, &describe(-1)).await;
    assert!(String::from_utf8_lossy(&all).contains("retention.ms"));
    assert_eq!(client.call(DESCRIBE_CONFIGS, 1, &describe(0)).await, all);
    let deleted = client.call(DELETE_TOPICS, 1, &[&one[..], &encode_string("orders"), &zero].concat()).await;
    assert!(deleted.ends_with(&[0, 0]), "{deleted:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn throttle_rates_and_the_only_log_directory_are_accepted() {
    const ALTER_REPLICA_LOG_DIRS: i16 = 34;
    const INCREMENTAL_ALTER_CONFIGS: i16 = 44;
    let broker = start_with(support::config()).await;
    broker.topic("orders", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let one = 1_i32.to_be_bytes();
    for (name, value, error) in [
        ("leader.replication.throttled.rate", "50000000", 0),
        ("follower.replication.throttled.rate", "50000000", 0),
        ("follower.replication.throttled.rate", "fast", 40),
        ("num.partitions", "3", 40),
    ] {
        let body = [
            &one[..],
            &[4],
            &encode_string("1"),
            &one,
            &encode_string(name),
            &[0],
            &encode_string(value),
            &[0],
        ]
        .concat();
        assert_eq!(
            client.call(INCREMENTAL_ALTER_CONFIGS, 0, &body).await[8..10],
            [0, error],
            "{name} {value}"
        );
    }
    for (path, topic, partition, error) in [
        ("data", "orders", 0, 0),
        ("/mnt", "orders", 0, 57),
        ("data", "orders", 1, 3),
        ("data", "none", 0, 3),
    ] {
        let body = [&one[..], &encode_string(path), &one, &encode_string(topic), &one, &[0, 0, 0, partition]]
            .concat();
        let response = client.call(ALTER_REPLICA_LOG_DIRS, 1, &body).await;
        assert!(response.ends_with(&[partition, 0, error]), "{path} {topic}/{partition}: {response:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reassignment_can_reorder_replicas() {
    let brokers = support::rest::cluster(3).await;
    let api = brokers[0].node.api();
    let deadline = Instant::now() + support::TEST_TIMEOUT;
    let context = RequestContext::anonymous("test", deadline);
    let (name, wait) = ("orders".to_owned(), Some(support::TEST_TIMEOUT));
    let topic =
        api::CreateTopicRequest { name, partitions: 1, replication_factor: 3, wait, ..Default::default() };
    let mut expected =
        api.topics.create_topic(&context, topic).await.unwrap().topic.partitions[0].replicas.clone();
    expected.reverse();
    let replicas: Vec<u8> = expected.iter().flat_map(|broker| broker.0.to_be_bytes()).collect();
    let topic = [&[7_u8][..], b"orders", &[2, 0, 0, 0, 0, 4], &replicas, &[0, 0]].concat();
    let body = [&[0_u8][..], &30_000_i32.to_be_bytes(), &[2], &topic, &[0]].concat();
    let mut response =
        RawKafkaClient::connect(&brokers[0]).await.call(ALTER_PARTITION_REASSIGNMENTS, 0, &body).await;
    response.advance(1 + 4 + 2 + 1 + 1 + 7 + 1 + 4);
    assert_eq!(response.get_i16(), 0, "{response:?}");
    loop {
        let topics = api.topics.describe_topics(&context, &["orders".to_owned()]).unwrap();
        let partition = &topics[0].result.as_ref().unwrap().partitions[0];
        if partition.replicas == expected && partition.preferred_leader == Some(expected[0]) {
            return;
        }
        assert!(Instant::now() < deadline, "{partition:?}");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}
