//! Settings and batches that applications bring from Kafka.

use api::{FetchOffsetsRequest, KafkaCommitRequest, PartitionCommit, QuotaKind, QuotaMetric};
use bytes::Buf as _;
use wire::api_error::ApiError;
use wire::ids::{Offset, PartitionIndex, TopicPartition};
use wire::record::{BATCH_HEADER_LEN, Compression, decode_records, seal};

use super::fetch_sessions::SessionConsumer;
use crate::support::cli::run_ok_with_stderr;
use crate::support::kafka::{PRODUCE, RawKafkaClient, batch, produce_body, request};
use crate::support::rest::cluster;
use crate::support::single_topic::rest_values;
use crate::support::{TEST_TIMEOUT, config, context, poll_until, start, start_with};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_with_the_window_of_zstd_level_22_is_stored_in_a_readable_form() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let plain = batch(&["hello"], Compression::None);
    let (header, records) = plain.split_at(BATCH_HEADER_LEN);
    // A frame with a window of 2^27 bytes and one raw block.
    let frame = [0x28, 0xb5, 0x2f, 0xfd, 0, 17 << 3, u8::try_from(records.len() << 3 | 1).unwrap(), 0, 0];
    let mut sent = [header, &frame, records].concat();
    (sent[11], sent[22]) = (u8::try_from(sent.len() - 12).unwrap(), Compression::Zstd.id());
    seal(&mut sent);
    assert!(decode_records(&sent, 1 << 20).is_err());
    assert_eq!(RawKafkaClient::connect(&broker).await.produce("t", 0, -1, &sent).await, (0, 0));
    assert_eq!(rest_values(&broker, "from=earliest").await, "hello");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn throttled_producer_is_told_its_delay_and_is_served_afterwards() {
    for (metric, rate) in [(QuotaMetric::Produced, 1_000), (QuotaMetric::RequestTime, 10_000)] {
        let broker = start().await;
        broker.topic("t", 1).await;
        let (all_clients, rates) = ((QuotaKind::Client, "*".to_owned()), [(metric, Some(rate))].into());
        broker.node.api().access.alter_quota_rates(&context(), all_clients, rates, false).await.unwrap();
        let mut client = RawKafkaClient::connect(&broker).await;
        let records = batch(&["a"; 100], Compression::None);
        // The body starts with the client ID "c", whose length replaces that of the header's null ID.
        let mut produce = request(PRODUCE, 6, 0, &[b"c", &produce_body("t", 0, -1, &records)[..]].concat());
        produce[12..14].copy_from_slice(&[0, 1]);
        let throttled = async {
            loop {
                client.send(&produce).await;
                let (_, response) = client.receive().await.unwrap();
                if response.slice(response.len() - 4..).get_i32() > 0 {
                    break;
                }
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, throttled).await.unwrap();
        assert_eq!(client.produce("t", 0, -1, &records).await.0, 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn automatic_compaction_waits_for_segment_ms_and_for_the_default_lag() {
    for (default_lag_ms, setting) in [(0, "segment.ms=1h"), (3_600_000, "segment.ms=1")] {
        let mut settings = config();
        settings.topics.min_compaction_lag_ms = default_lag_ms;
        let broker = start_with(settings).await;
        let cli = async |line: &str| run_ok_with_stderr(&broker, line).await.0;
        // The topic `u` is written last and has no lag, so its compaction shows that one of `t` was due.
        for (topic, setting) in [("t", setting), ("u", "min_compaction_lag_ms=0")] {
            cli(&format!(
                "topic create {topic} -p 1 --cleanup compact -c min.cleanable.dirty.ratio=0 -c {setting}"
            ))
            .await;
            for value in ["first", "second"] {
                cli(&format!("produce {topic} --key k {value}")).await;
            }
        }
        poll_until(
            async || cli("consume u --from earliest --count 1").await,
            |oldest| oldest.contains("second"),
        )
        .await;
        assert_eq!(rest_values(&broker, "from=earliest").await, "first second");
        cli("topic compact t").await;
        poll_until(async || rest_values(&broker, "from=earliest").await, |values| values == "second").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_setting_compacts_despite_segment_ms() {
    let mut settings = config();
    settings.topics.ignore_segment_ms = true;
    let broker = start_with(settings).await;
    let create = "topic create t -p 1 --cleanup compact -c min.cleanable.dirty.ratio=0 -c segment.ms=1h";
    for line in [create, "produce t --key k first", "produce t --key k second"] {
        run_ok_with_stderr(&broker, line).await;
    }
    poll_until(async || rest_values(&broker, "from=earliest").await, |values| values == "second").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn throttled_consumer_is_told_its_delay() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    let (topic, rates) =
        ((QuotaKind::Topic, "orders".to_owned()), [(QuotaMetric::Fetched, Some(100))].into());
    broker.node.api().access.alter_quota_rates(&context(), topic, rates, false).await.unwrap();
    let mut client = RawKafkaClient::connect(&broker).await;
    assert_eq!(client.produce("orders", 0, -1, &batch(&["a"; 500], Compression::None)).await, (0, 0));
    let mut consumer = SessionConsumer::new(client);
    consumer.fetch(&[(0, 0)]).await;
    assert!(consumer.throttle_time_ms > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn throttled_producer_cannot_pipeline_its_requests() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let (topic, rates) = ((QuotaKind::Topic, "t".to_owned()), [(QuotaMetric::Produced, Some(20))].into());
    broker.node.api().access.alter_quota_rates(&context(), topic, rates, false).await.unwrap();
    let mut client = RawKafkaClient::connect(&broker).await;
    let body = produce_body("t", 0, -1, &batch(&["a"], Compression::None));
    client.send(&request(PRODUCE, 3, 0, &body).repeat(50)).await;
    client.receive().await.unwrap();
    let stored = rest_values(&broker, "from=earliest&limit=100").await.split(' ').count();
    assert!(stored < 50, "all {stored} records were written at once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_keep_a_pending_reset_and_the_start_of_a_new_partition() {
    let (source, dir) = (start().await, tempfile::tempdir().unwrap());
    source.topic("t", 3).await;
    let commit = |(index, offset): (u32, i64)| PartitionCommit {
        topic_partition: TopicPartition { topic: "t".into(), partition: PartitionIndex(index) },
        offset: Offset(offset.cast_unsigned()),
        leader_epoch: None,
        metadata: String::new(),
    };
    let mut client = RawKafkaClient::connect(&source).await;
    for partition in 0..3 {
        assert_eq!(client.produce("t", partition, -1, &batch(&["a"], Compression::None)).await, (0, 0));
    }
    let offsets = [(0, 1), (1, -2), (2, -1)].map(commit).into();
    let request = KafkaCommitRequest { group: "g".into(), offsets, ..Default::default() };
    assert!(source.node.api().groups.commit_kafka_offsets(&context(), request).await.unwrap().is_empty());
    let path = dir.path().join("backup").display().to_string();
    for line in
        ["topic update t -p 4 --yes", "produce t --partition 3 a", &format!("backup create b --to {path}")]
    {
        run_ok_with_stderr(&source, line).await;
    }
    let (grpc, kafka) = (source.node.addresses().grpc, source.node.address_of("kafka").unwrap());
    for (line, expected) in [
        (format!("backup restore b --from {path}"), &[(0, 1), (1, 0), (3, 0)][..]),
        (format!("mirror create m --topic t --from {grpc}"), &[(0, 1), (1, 0), (3, 0)]),
        (format!("mirror create m --topic t --from kafka://{kafka}"), &[(0, 1), (1, 0)]),
    ] {
        let target = start().await;
        run_ok_with_stderr(&target, &line).await;
        let committed = async || {
            let request = FetchOffsetsRequest { group: "g".into(), ..Default::default() };
            let found = target.node.api().groups.fetch_offsets(&context(), request).await.unwrap_or_default();
            Vec::from_iter(
                found.into_iter().map(|entry| {
                    (entry.topic_partition.partition.0, entry.result.unwrap().unwrap().offset.0)
                }),
            )
        };
        poll_until(committed, |offsets| offsets == expected).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_do_not_guess_the_start_of_a_new_partition_without_a_leader() {
    let mut brokers = cluster(3).await;
    let lines = [
        "topic create t -p 1 --rf 1",
        "group seek g --topic t --to earliest --yes",
        "topic update t -p 9 --yes",
    ];
    for line in lines {
        run_ok_with_stderr(&brokers[0], line).await;
    }
    let api = brokers[0].node.api().clone();
    let snapshot = async || api.backup.snapshot_transactions(&context(), vec!["t".to_owned()]).await;
    assert_eq!(poll_until(snapshot, Result::is_ok).await.unwrap().groups[0].offsets.len(), 9);
    brokers.pop().unwrap().stop().await;
    let has_no_leader = |error: &ApiError| error.retriable() && error.message.contains("t/");
    poll_until(snapshot, |snapshot| snapshot.as_ref().is_err_and(has_no_leader)).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn record_above_the_request_limit_is_rejected_without_a_disconnect() {
    const MESSAGE_TOO_LARGE: i16 = 10;
    let broker = start().await;
    broker.topic("t", 1).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    let small = batch(&["a"], Compression::None);
    let mut large = [&small[..], &vec![0; 20 << 20]].concat();
    let length = u32::try_from(large.len() - 12).unwrap();
    large[8..12].copy_from_slice(&length.to_be_bytes());
    seal(&mut large);
    assert_eq!(client.produce("t", 0, -1, &large).await.0, MESSAGE_TOO_LARGE);
    assert_eq!(client.produce("t", 0, -1, &small).await, (0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_limit_applies_to_batches_that_a_topic_could_store() {
    let mut settings = config();
    settings.limits.message_bytes = 2 << 20;
    let broker = start_with(settings).await;
    let mut client = RawKafkaClient::connect(&broker).await;
    client.send(&request(PRODUCE, 3, 0, &produce_body("t", 0, -1, &vec![0; 3 << 20]))).await;
    assert_eq!(client.receive().await, None);
}
