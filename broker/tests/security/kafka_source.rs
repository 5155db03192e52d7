//! Tests the Kafka client of a mirror against the broker's own Kafka listener. `just check kafka-migration full` tests it
//! against Apache Kafka.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api::{CommitOffsetsRequest, DeleteTopicRequest, PartitionCommit, TransactionOutcome};
use engine::runtime::{
    BrokerEventReporter, Clock, Env, FatalShutdown, Random, TaskScope, TcpNet, WalDriver, disk_io,
};
use mirror::{
    FetchPosition, FetchedPartition, GroupOffsetQuery, Source, SourceConfig, SourceCredentials, SourceFetch,
    SourceTopic,
};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicPartition};
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{Compression, decode_records, split_batches};

use super::{PASSWORD, broker_context, start};
use crate::support::kafka::{RawKafkaClient, batch};
use crate::support::transaction::open_transaction;
use crate::support::{self, TEST_TIMEOUT, TestBroker};

fn open(addresses: &[SocketAddr], login: Option<(&str, &str)>) -> Arc<dyn Source> {
    let fatal = FatalShutdown::new();
    let env = Env {
        disk: Arc::new(disk::faulty::FaultyDisk::without_crashes()),
        io: disk_io(),
        disk_scheduler: engine::runtime::DiskScheduler::new(disk_io()),
        memory: Default::default(),
        net: Arc::new(TcpNet),
        clock: Clock::system(),
        random: Random::from_seed(1),
        tasks: TaskScope::root(fatal.clone()),
        fatal,
        wal: WalDriver::Task,
        probe: BrokerEventReporter::default(),
        remote_store: None,
        remote_tuning: Default::default(),
    };
    let credentials = login.map(|(mechanism, password)| SourceCredentials::Password {
        user: "admin".to_owned(),
        password: password.to_owned(),
        mechanism: Some(mechanism.to_owned()),
    });
    let addresses = addresses.iter().map(ToString::to_string).collect();
    kafka_source::open_source(&SourceConfig { addresses, credentials, ..Default::default() }, &env).unwrap()
}

fn kafka_address(broker: &TestBroker) -> SocketAddr {
    broker.node.address_of("kafka").unwrap()
}

fn orders() -> TopicPartition {
    TopicPartition { topic: "orders".to_owned(), partition: PartitionIndex(0) }
}

async fn fetch(source: &dyn Source, topic: &SourceTopic, offset: u64) -> Result<FetchedPartition, ApiError> {
    let request = SourceFetch {
        partitions: vec![FetchPosition { partition: orders(), topic_id: topic.id.clone(), offset }],
        max_bytes: 1 << 20,
        partition_max_bytes: 1 << 20,
        max_wait: Duration::from_millis(20),
    };
    source.fetch(topic.leaders[0].as_deref().unwrap(), request).await.unwrap().remove(0)
}

fn values(fetched: &FetchedPartition) -> Vec<(u64, String)> {
    let batches = split_batches(fetched.batches.clone()).map(|batch| batch.unwrap().1);
    let records = batches.flat_map(|batch| decode_records(&batch, INFLATED_BYTES_MAX).unwrap());
    records
        .map(|record| (record.offset.0, String::from_utf8(record.value.unwrap().to_vec()).unwrap()))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn source_authenticates_with_each_mechanism_and_explains_failures() {
    let broker = start().await;
    let address = [kafka_address(&broker)];
    for mechanism in ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"] {
        open(&address, Some((mechanism, PASSWORD))).metadata().await.unwrap();
    }
    for mechanism in ["PLAIN", "SCRAM-SHA-256"] {
        let error = open(&address, Some((mechanism, "a guess"))).metadata().await.unwrap_err();
        assert!(error.code == ErrorCode::LoginFailed && !error.to_string().contains("a guess"), "{error}");
    }
    let anonymous = open(&address, None).metadata().await.unwrap_err();
    assert!(anonymous.reason.contains("SASL"), "{anonymous}");
    let http = broker.node.addresses().http;
    let wrong_port = open(&[http], None).metadata().await.unwrap_err();
    assert!(wrong_port.reason.contains("Kafka listener"), "{wrong_port}");
    open(&[http, address[0]], Some(("PLAIN", PASSWORD))).metadata().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn source_reads_committed_records_log_bounds_and_group_offsets() {
    let broker = support::start().await;
    broker.topic("orders", 1).await;
    let (api, context) = (broker.node.api(), broker_context());
    let mut client = RawKafkaClient::connect(&broker).await;
    assert_eq!(client.produce("orders", 0, -1, &batch(&["a", "b"], Compression::Zstd)).await, (0, 0));
    let aborted = open_transaction(api, &context, "aborted", "orders").await;
    let committed = open_transaction(api, &context, "committed", "orders").await;
    let source = open(&[kafka_address(&broker)], None);
    let topic = source.metadata().await.unwrap().topics.remove("orders").unwrap();
    let blocked = fetch(&*source, &topic, 0).await.unwrap();
    assert_eq!((values(&blocked).len(), blocked.next_offset, blocked.end_offset), (2, 2, 4));

    for (id, producer, outcome) in [
        ("aborted", aborted, TransactionOutcome::Abort),
        ("committed", committed, TransactionOutcome::Commit),
    ] {
        api.transactions.end_transaction(&context, (id.to_owned(), producer), outcome, false).await.unwrap();
    }
    let both_ended = async {
        loop {
            let fetched = fetch(&*source, &topic, 2).await.unwrap();
            if fetched.next_offset == 6 {
                return fetched;
            }
        }
    };
    let fetched = tokio::time::timeout(TEST_TIMEOUT, both_ended).await.unwrap();
    assert_eq!(values(&fetched), [(3, "committed".to_owned())]);

    let commit = PartitionCommit {
        topic_partition: orders(),
        offset: Offset(4),
        leader_epoch: None,
        metadata: "m".to_owned(),
    };
    let request = CommitOffsetsRequest { group: "billing".to_owned(), member: None, offsets: vec![commit] };
    assert!(api.groups.commit_offsets(&context, request).await.unwrap().is_empty());
    let query =
        |topic: &str| GroupOffsetQuery { topics: [(topic.to_owned(), 1)].into(), ..Default::default() };
    let groups = source.group_offsets(&query("orders")).await.unwrap();
    let offset = &groups[0].offsets[0];
    assert_eq!((groups[0].group_id.as_str(), offset.offset, offset.metadata.as_str()), ("billing", 4, "m"));
    assert_eq!(source.group_offsets(&query("other")).await.unwrap(), []);

    // The group's first offset in this topic is pending.
    broker.topic("other", 1).await;
    let producer = support::transaction::open_offset_transaction(api, &context, "billing", "other").await;
    let stable = GroupOffsetQuery { require_stable: true, ..query("other") };
    assert_eq!(source.group_offsets(&stable).await.unwrap_err().code, ErrorCode::OffsetUndecided);
    let without_group = GroupOffsetQuery { excluded: ["billing".to_owned()].into(), ..stable.clone() };
    assert_eq!(source.group_offsets(&without_group).await.unwrap(), []);
    api.transactions.end_transaction(&context, producer, TransactionOutcome::Commit, false).await.unwrap();
    assert_eq!(source.group_offsets(&stable).await.unwrap()[0].offsets.len(), 1);

    let settings = source.topic_settings(&["orders".to_owned()]).await.unwrap();
    assert_eq!(settings[0].settings["cleanup_policy"], "delete");

    api.records.delete_records(&context, orders(), Some(Offset(2))).await.unwrap();
    let expired = fetch(&*source, &topic, 0).await.unwrap();
    assert_eq!(
        (expired.batches.len(), expired.next_offset, expired.log_start, expired.end_offset),
        (0, 0, 2, 6)
    );

    api.topics
        .delete_topic(&context, DeleteTopicRequest { name: "orders".into(), dry_run: false })
        .await
        .unwrap();
    let deleted = source.topic_settings(&["orders".to_owned()]).await.unwrap_err();
    assert_eq!(deleted.code, ErrorCode::UnknownTopic);
    broker.topic("orders", 1).await;
    assert_ne!(source.metadata().await.unwrap().topics["orders"].id, topic.id);
    assert!(fetch(&*source, &topic, 0).await.is_err(), "a recreated topic must not be read under the old ID");
}
