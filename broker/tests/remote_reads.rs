//! Tests the readers of a tiered topic while remote storage hangs, has lost its objects, and recovers.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use api::{
    AclOperation, DescribePartitionsRequest, DiagnosisSubject, FetchRequest, Isolation,
    PartitionFetchRequest, PartitionRoutingScope, RequestContext, ResourceKind, SubjectKind,
    TransactionOutcome,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use object_storage::{FileEntry, MemoryStore, ObjectStore, StoreError};
use serde_json::{Value, json};
use tokio::sync::watch;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex};
use wire::pb;
use wire::record::{Compression, RecordBatchBuilder};
use wire::topic_name::AUDIT;

use crate::kafka::share_consumer::ShareConsumer;
use crate::security::{self, allow_acl, broker_context, cert_principal, context_for};
use crate::support::cli::run;
use crate::support::kafka::RawKafkaClient;
use crate::support::rest::{get, http, send};
use crate::support::single_topic::{list_offset, rest_values, write_transaction};
use crate::support::{self, TestBroker, context, poll_until};

const UNAVAILABLE: ErrorCode = ErrorCode::RemoteStorageUnavailable;
const KAFKA_STORAGE_ERROR: i16 = 56;
const EARLIEST_LOCAL: i64 = -4;

#[derive(Debug, Clone, Copy, Default, PartialEq)]
enum DownloadBehavior {
    #[default]
    Hang,
    Missing,
    /// Segments are refused, but the marker is readable.
    Archived,
    /// The marker is missing too.
    WrongBucket,
    Succeed,
}

/// A store in which the test controls the downloads of segments.
#[derive(Debug, Default)]
struct GatedStore {
    objects: MemoryStore,
    behavior: watch::Sender<DownloadBehavior>,
    downloads: AtomicUsize,
}

impl ObjectStore for GatedStore {
    fn get(&self, name: String) -> BoxFuture<'_, Result<Bytes, StoreError>> {
        Box::pin(async move {
            if *self.behavior.borrow() == DownloadBehavior::WrongBucket {
                return Err(StoreError::Missing(name));
            }
            if !name.contains("marker") && !name.contains("/descriptions/") {
                self.downloads.fetch_add(1, Ordering::Relaxed);
                let mut changes = self.behavior.subscribe();
                let behavior =
                    *changes.wait_for(|behavior| *behavior != DownloadBehavior::Hang).await.unwrap();
                if behavior == DownloadBehavior::Archived {
                    return Err(StoreError::Failed { what: name, reason: "InvalidObjectState".to_owned() });
                }
                if behavior == DownloadBehavior::Missing {
                    return Err(StoreError::Missing(name));
                }
            }
            self.objects.get(name).await
        })
    }
    fn put(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<(), StoreError>> {
        self.objects.put(name, content)
    }
    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), StoreError>> {
        self.objects.remove(name)
    }
    fn list_dirs(&self, dir: String) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.objects.list_dirs(dir)
    }
    fn list_files(&self, dir: String) -> BoxFuture<'_, Result<Vec<FileEntry>, StoreError>> {
        self.objects.list_files(dir)
    }
    fn location(&self) -> String {
        self.objects.location()
    }
}

/// A broker with topic `t`, whose partition 0 gets remote records.
struct TieredBroker {
    broker: TestBroker,
    store: Arc<GatedStore>,
}

impl TieredBroker {
    async fn start() -> Self {
        Self::with_read_wait(engine::runtime::RemoteStorageTuning::default().read_wait).await
    }

    async fn with_read_wait(read_wait: Duration) -> Self {
        let (mut config, store) = (support::config(), Arc::new(GatedStore::default()));
        config.remote_storage.url = "s3://bucket/test".to_owned();
        let broker = Box::pin(support::start_with_store(config, store.clone(), read_wait)).await;
        broker.topic("t", 2).await;
        Self { broker, store }
    }

    async fn send(&self, line: &str, body: Value) -> Value {
        send(http(&self.broker), &line.replace(' ', " /api/v1/"), body).await.1
    }

    async fn get(&self, path: &str) -> Value {
        get(http(&self.broker), &format!("/api/v1/{path}")).await.1
    }

    async fn produce(&self, partition: i32, timestamps: &[i64]) {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        timestamps
            .iter()
            .for_each(|time| builder.push(*time, None, Some(format!("v{time}").as_bytes()), &[]));
        let mut kafka = RawKafkaClient::connect(&self.broker).await;
        assert_eq!(kafka.produce("t", partition, -1, &builder.build().unwrap()).await.0, 0);
    }

    /// Waits until all records of partition 0 are only in remote storage. Later records stay local.
    async fn move_to_remote_storage(&self) {
        let config = |retention| json!({ "config": { "remote_storage_enable": "true", "local_retention_ms": retention } });
        self.send("PATCH topics/t", config("1s")).await;
        let end = list_offset(&self.broker, 0, false, -1).await;
        poll_until(async || list_offset(&self.broker, 0, false, EARLIEST_LOCAL).await, |start| *start == end)
            .await;
        self.send("PATCH topics/t", config("1d")).await;
    }

    /// Fetches the first partitions from offset 0 without a wait time, and returns the number of batches of each.
    async fn fetch(
        &self,
        routing_scope: PartitionRoutingScope,
        partitions: u32,
    ) -> Vec<Result<usize, ErrorCode>> {
        let (max_bytes, wait, isolation) = (1 << 20, Duration::ZERO, Isolation::Committed);
        let item = |partition| PartitionFetchRequest {
            topic: "t".to_owned(),
            partition,
            offset: Offset(0),
            max_bytes,
            leader_epoch: None,
        };
        let items = (0..partitions).map(PartitionIndex).map(item).collect();
        let request = FetchRequest { items, min_bytes: 0, max_bytes, wait, isolation, filter: None };
        let context = RequestContext { routing_scope, ..context() };
        let results = self.broker.node.api().records.fetch(&context, request).await.unwrap().into_iter();
        results
            .map(|item| item.result.map(|fetched| fetched.batches.len()).map_err(|error| error.code))
            .collect()
    }

    /// Waits for the next record of a queue.
    async fn receive(&self, queue: &str) -> Value {
        let line = format!("POST queues/{queue}/receive");
        let receive = async || self.send(&line, json!({ "wait": "1s" })).await["messages"][0].clone();
        poll_until(receive, Value::is_object).await
    }
}

#[tokio::test]
async fn unreadable_records_are_an_error_and_delay_nothing_else() {
    let test = TieredBroker::start().await;
    test.produce(0, &[10, 20]).await;
    test.move_to_remote_storage().await;
    test.produce(1, &[30]).await;

    test.send("POST groups/g/offsets", json!({ "offsets": [{ "topic": "t", "partition": 0, "offset": 0 }] }))
        .await;
    let lag = test.get("groups/g/lag").await;
    assert!(lag["partitions"][0]["lag_records"] == 2 && lag["lag_ms"].is_u64(), "{lag}");
    assert!(test.get("explain/group/g").await["causes"].is_array());
    assert_eq!(test.store.downloads.load(Ordering::Relaxed), 0, "monitoring must not download records");

    let check_fetches = async |scope| {
        assert_eq!(test.fetch(scope, 2).await, [Ok(0), Ok(1)]);
        assert_eq!(test.fetch(scope, 1).await, [Err(UNAVAILABLE)]);
    };
    let mut kafka = RawKafkaClient::connect(&test.broker).await;
    let ((), (), fetched) = tokio::join!(
        check_fetches(PartitionRoutingScope::Broker),
        check_fetches(PartitionRoutingScope::Cluster),
        kafka.fetch("t", 0)
    );
    assert_eq!(fetched, (0, Bytes::new()));

    test.store.behavior.send_replace(DownloadBehavior::Missing);
    poll_until(async || kafka.fetch("t", 0).await.0, |code| *code == KAFKA_STORAGE_ERROR).await;
    let (page, search, reset, output) = tokio::join!(
        test.get("topics/t/messages?from=earliest"),
        test.get("topics/t/search?partition=0"),
        test.send("POST groups/g/offsets/reset", json!({ "to": "@1970-01-01T00:00:00.015Z" })),
        run(&test.broker, "consume t --from earliest --timeout 5s", ""),
    );
    for error in
        [page.to_string(), search.to_string(), reset.to_string(), String::from_utf8(output.stderr).unwrap()]
    {
        assert!(
            error.contains("ALT-6006")
                && error.contains("/index is missing")
                && !error.contains("no records"),
            "{error}"
        );
    }

    test.store.behavior.send_replace(DownloadBehavior::Succeed);
    poll_until(
        async || test.fetch(PartitionRoutingScope::Broker, 2).await,
        |results| *results == [Ok(1), Ok(1)],
    )
    .await;
    assert_eq!(rest_values(&test.broker, "from=earliest").await, "v10 v20 v30");
}

#[tokio::test]
async fn refused_downloads_and_a_wrong_bucket_are_reported_but_not_as_lost_objects() {
    let test = TieredBroker::start().await;
    test.produce(0, &[10]).await;
    test.move_to_remote_storage().await;
    let read = async || {
        let error = test.get("topics/t/messages?from=earliest").await.to_string();
        assert!(!error.contains("InvalidObjectState") && !error.contains("bucket/test"), "{error}");
        error
    };
    let explain = async || test.get("explain/topic/t").await.to_string();

    test.store.behavior.send_replace(DownloadBehavior::Archived);
    let (_, report) = poll_until(
        async || (read().await, explain().await),
        |(_, report)| report.contains("InvalidObjectState"),
    )
    .await;
    assert!(report.contains("remote-storage-unavailable"), "{report}");

    test.store.behavior.send_replace(DownloadBehavior::WrongBucket);
    poll_until(async || explain().await, |report| report.contains("the marker object")).await;
    let (error, _) =
        poll_until(async || (read().await, explain().await), |(_, report)| report.contains("is missing"))
            .await;
    assert!(error.contains("marker object") && !error.contains("later records"), "{error}");

    test.store.behavior.send_replace(DownloadBehavior::Succeed);
    let report = poll_until(async || explain().await, |report| !report.contains("the marker object")).await;
    assert!(!report.contains("remote-object-unreadable"), "{report}");
}

#[tokio::test]
async fn queue_keeps_its_leases_and_attempts_during_an_outage() {
    // The hanging reads must fail long before a receive without a wait time gives up.
    let test = TieredBroker::with_read_wait(Duration::from_millis(100)).await;
    test.produce(0, &[10, 20]).await;
    for name in ["retrying", "blocked", "new"] {
        test.send("POST queues", json!({ "name": name, "topics": ["t"], "lease": "10m" })).await;
    }
    let (first, second) = (test.receive("retrying").await, test.receive("retrying").await);
    let blocking =
        [test.receive("blocked").await["lease"].take(), test.receive("blocked").await["lease"].take()];
    test.move_to_remote_storage().await;
    test.send("POST queues/retrying/settle", json!({ "release": [first["lease"]] })).await;
    test.send("POST queues/blocked/settle", json!({ "release": blocking })).await;

    let check_error = async |line| {
        let response = test.send(line, json!({ "wait": "0s" })).await;
        assert_eq!(response["code"], "ALT-6006", "{line}: {response}");
    };
    tokio::join!(check_error("POST queues/retrying/receive"), check_error("POST queues/new/receive"));
    assert_eq!(
        test.send("POST queues/retrying/settle", json!({ "done": [second["lease"]] })).await["settled"],
        1
    );
    test.produce(1, &[30]).await;
    for name in ["retrying", "blocked", "new"] {
        assert_eq!(test.receive(name).await["value"], "v30");
    }
    test.store.behavior.send_replace(DownloadBehavior::Missing);
    test.produce(0, &[40]).await;
    assert_eq!(test.receive("blocked").await["value"], "v40");

    test.store.behavior.send_replace(DownloadBehavior::Succeed);
    assert_eq!(test.receive("new").await["value"], "v10");
    let retried =
        poll_until(async || test.receive("retrying").await, |record| record["value"] != "v40").await;
    assert_eq!((&retried["value"], &retried["attempt"]), (&json!("v10"), &json!(2)));
}

#[tokio::test]
async fn background_readers_skip_nothing_while_objects_are_missing() {
    let test = TieredBroker::start().await;
    test.store.behavior.send_replace(DownloadBehavior::Missing);
    test.produce(0, &[10]).await;
    tokio::join!(test.broker.topic("dlq", 1), test.broker.topic("target", 1));
    test.send("POST queues", json!({ "name": "q", "topics": ["t"], "lease": "10m", "dead_letters": "dlq" }))
        .await;
    let leased = test.receive("q").await;
    test.move_to_remote_storage().await;
    test.produce(1, &[30]).await;
    let wait_for_values = async |topic: &str, expected: &[&str]| {
        let path = format!("topics/{topic}/messages?from=earliest");
        let has_values = |page: &Value| {
            let values = page["messages"].as_array().unwrap().iter().map(|record| record["value"].as_str());
            values.eq(expected.iter().copied().map(Some))
        };
        poll_until(async || test.get(&path).await, has_values).await;
    };

    test.send("POST queues/q/settle", json!({ "rejected": [leased["lease"]] })).await;
    let route = json!({ "name": "route", "topics": ["t"], "url": "topic:target", "from": "earliest" });
    test.send("POST subscriptions", route).await;
    test.send("POST queues", json!({ "name": "shared", "topics": ["t"] })).await;
    let mut consumer = ShareConsumer::connect(&test.broker, "shared", "member").await;
    assert_eq!(consumer.heartbeat(0, Some("t")).await, 0);
    let recover = async {
        wait_for_values("target", &["v30"]).await;
        test.store.behavior.send_replace(DownloadBehavior::Succeed);
    };
    let (acquired, ()) = tokio::join!(consumer.poll(), recover);
    assert_eq!(acquired, [(0, "v10".to_owned(), 1)]);
    wait_for_values("target", &["v30", "v10"]).await;
    wait_for_values("dlq", &["v10"]).await;
}

#[tokio::test]
async fn search_and_fetch_stream_return_local_records_during_an_outage() {
    let test = TieredBroker::start().await;
    test.produce(0, &[10, 20]).await;
    test.move_to_remote_storage().await;
    test.produce(1, &[30]).await;
    test.produce(0, &[40]).await;
    let values = |page: &Value| -> Vec<Value> {
        page["messages"].as_array().into_iter().flatten().map(|record| record["value"].clone()).collect()
    };
    let check_stream = async {
        let item = |partition| pb::PartitionFetch { topic: "t".to_owned(), partition, ..Default::default() };
        let request = pb::FetchRequest { partitions: vec![item(0), item(1)], ..Default::default() };
        let mut stream = test.broker.broker().await.fetch_stream(request).await.unwrap().into_inner();
        let first = stream.message().await.unwrap().unwrap();
        assert!(first.partitions[0].batches.is_empty() && !first.partitions[1].batches.is_empty());
        let last = stream.message().await.unwrap().unwrap();
        assert_eq!(last.partitions[0].error.as_ref().unwrap().name, "remote_storage_unavailable");
        assert!(stream.message().await.unwrap().is_none());
    };
    let (newest, filtered, ()) = tokio::join!(
        test.get("topics/t/search"),
        test.get("topics/t/search?contains=v10"),
        Box::pin(check_stream)
    );
    assert_eq!(values(&newest), ["v40", "v30"], "{newest}");
    assert!(values(&filtered).is_empty(), "{filtered}");

    test.store.behavior.send_replace(DownloadBehavior::Succeed);
    for (page, filter, expected) in [(newest, "v", vec!["v20", "v10"]), (filtered, "v10", vec!["v10"])] {
        let unavailable = &page["unavailable"];
        assert!(
            page["remaining"] == 2 && unavailable[0]["partition"] == 0 && unavailable[1].is_null(),
            "{page}"
        );
        let next = page["next"].as_str().unwrap();
        let rest = test.get(&format!("topics/t/search?contains={filter}&to={next}")).await;
        assert_eq!(values(&rest), expected, "{rest}");
        assert!(rest["next"].is_null(), "{rest}");
    }
}

#[tokio::test]
async fn offset_lookups_cover_remote_and_local_records() {
    let test = TieredBroker::with_read_wait(support::TEST_TIMEOUT).await;
    let broker = &test.broker;
    test.store.behavior.send_replace(DownloadBehavior::Succeed);
    write_transaction(broker, 0, &[90], Some(TransactionOutcome::Abort)).await;
    test.move_to_remote_storage().await;
    test.produce(0, &[10, 50, 20]).await;
    test.move_to_remote_storage().await;
    test.produce(0, &[50]).await;
    assert_eq!(rest_values(broker, "from=earliest").await, "v10 v50 v20 v50");
    // Each case has the partition, the timestamp, and the offsets for read_committed and read_uncommitted.
    let by_time = [(0, 0, 2, 0), (0, 15, 3, 0), (0, 60, -1, 0), (0, -3, 3, 0)];
    let tiering =
        [(0, -2, 0, 0), (0, -4, 5, 5), (0, -5, 4, 4), (0, -6, 5, 5), (1, -5, -1, -1), (1, -6, 0, 0)];
    for (partition, timestamp, committed, uncommitted) in by_time.into_iter().chain(tiering) {
        assert_eq!(list_offset(broker, partition, true, timestamp).await, committed, "{timestamp}");
        assert_eq!(list_offset(broker, partition, false, timestamp).await, uncommitted, "{timestamp}");
    }
    test.produce(0, &[70]).await;
    assert_eq!((list_offset(broker, 0, true, 60).await, list_offset(broker, 0, true, -3).await), (6, 6));
}

/// Runs a command as the admin user, and returns its standard error.
async fn run_as_admin(broker: &TestBroker, line: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
    command.args(["cli", "--user", "admin", "--addr", &broker.node.addresses().grpc.to_string()]);
    command.args(line.split(' ')).env("ALTAIR_PASSWORD", security::PASSWORD).env_remove("ALTAIR_OUTPUT");
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test]
async fn unreadable_audit_log_is_reported_and_explained_according_to_permissions() {
    let (mut config, store) = (security::secure_config(), Arc::new(GatedStore::default()));
    config.remote_storage.url = "s3://bucket/test".to_owned();
    store.behavior.send_replace(DownloadBehavior::Missing);
    let broker = Box::pin(support::start_with_store(config, store, support::TEST_TIMEOUT)).await;
    security::wait_for_admin(&broker).await;
    let api = broker.node.api();
    let acls = vec![
        allow_acl("auditor", AclOperation::Describe, ResourceKind::Topic, AUDIT),
        allow_acl("operator", AclOperation::All, ResourceKind::Cluster, "*"),
    ];
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    let local_start = async || {
        let request = DescribePartitionsRequest { topic: Some(AUDIT.to_owned()), ..Default::default() };
        let replicas = api.describe_partitions(&broker_context(), request).await.unwrap_or_default();
        replicas.first().map(|replica| replica.local_start.0)
    };
    // The first audited request creates the topic.
    run_as_admin(&broker, "user create alice --no-password").await;
    poll_until(async || local_start().await, Option::is_some).await;
    run_as_admin(&broker, "topic update __audit -c remote_storage_enable=true -c local_retention_ms=1s")
        .await;
    poll_until(async || local_start().await, |start| *start > Some(0)).await;

    let errors = run_as_admin(&broker, "audit tail --timeout 5s").await;
    assert!(errors.contains("error[ALT-6006]"), "{errors}");

    let explain = async |context: RequestContext, kind: SubjectKind, name: &str| {
        api.explain(&context, DiagnosisSubject { kind, name: name.to_owned() }).await.unwrap()
    };
    let full = explain(broker_context(), SubjectKind::Cluster, "").await.facts;
    assert!(
        full.tiered_topics.contains(AUDIT) && format!("{full:?}").contains("/index is missing"),
        "{full:?}"
    );
    let hidden = explain(context_for(cert_principal("operator")), SubjectKind::Cluster, "").await.facts;
    assert!(
        !hidden.brokers.is_empty() && hidden.tiered_topics.is_empty() && hidden.tiering_problems.is_empty(),
        "{hidden:?}"
    );
    let redacted = explain(context_for(cert_principal("auditor")), SubjectKind::Topic, AUDIT).await;
    let text = format!("{redacted:?}");
    assert!(text.contains("requires the describe permission") && !text.contains("/index"), "{text}");
}

#[tokio::test]
async fn timestamp_lookup_does_not_skip_records_written_during_its_download() {
    let test = TieredBroker::start().await;
    let (records, partition) = (&test.broker.node.api().records, PartitionIndex(0));
    test.produce(0, &[50, 10]).await;
    test.move_to_remote_storage().await;
    // The segment's largest timestamp causes a download, although the record with that timestamp is deleted.
    let topic_partition = wire::ids::TopicPartition { topic: "t".to_owned(), partition };
    let context = context();
    records.delete_records(&context, topic_partition, Some(Offset(1))).await.unwrap();

    let queries = vec![api::OffsetQuery {
        topic: "t".to_owned(),
        partition,
        spec: engine::partition::OffsetSpec::Timestamp(40),
    }];
    let lookup = records.list_offsets(&context, api::ListOffsetsRequest { queries, linearizable: false });
    let (found, ()) = tokio::join!(lookup, async {
        poll_until(async || test.store.downloads.load(Ordering::Relaxed), |count| *count > 0).await;
        test.produce(0, &[60]).await;
        test.store.behavior.send_replace(DownloadBehavior::Succeed);
    });
    assert_eq!(found.unwrap().remove(0).result.unwrap().offset, Offset(2));
}
