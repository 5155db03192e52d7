//! Tests of `altair cli backup` against a broker: restored data must match the original.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::TransactionOutcome::{Abort, Commit};
use api::{
    Acks, FetchOffsetsRequest, InitTransactionalProducerRequest, KafkaCommitRequest, PartitionCommit,
    ProduceItem, ProducePayload, ProduceRequest, ProducerIdentity, TransactionOutcome,
};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use wire::ids::{Offset, PartitionIndex, TopicPartition};
use wire::pb;
use wire::place::time_text;
use wire::record::{Compression, RecordBatchBuilder, set_transaction};

use crate::support::cli::{run, run_ok};
use crate::support::{TEST_TIMEOUT, TestBroker, config, context, start, start_on};

/// Returns the offsets and values of a single-partition topic.
async fn records(broker: &TestBroker, topic: &str) -> Vec<(u64, String)> {
    let lines = run_ok(broker, &format!("consume {topic} --from earliest -o json")).await;
    let records = lines.lines().map(|json| serde_json::from_str::<Value>(json).unwrap());
    records
        .map(|record| {
            (record["offset"].as_u64().unwrap(), record["value"].as_str().unwrap_or_default().to_owned())
        })
        .collect()
}

fn partition(topic: &str) -> TopicPartition {
    TopicPartition { topic: topic.to_owned(), partition: PartitionIndex(0) }
}

/// A transactional producer that keeps its epoch across transactions, as Kafka clients do.
struct TestTxnProducer<'a> {
    broker: &'a TestBroker,
    id: (String, ProducerIdentity),
    sequences: BTreeMap<String, u32>,
}

impl<'a> TestTxnProducer<'a> {
    async fn new(broker: &'a TestBroker, id: &str) -> Self {
        let request = InitTransactionalProducerRequest {
            id: id.to_owned(),
            current_producer: None,
            timeout_ms: 600_000,
        };
        let identity =
            broker.node.api().transactions.init_transactional_producer(&context(), request).await.unwrap();
        Self { broker, id: (id.to_owned(), identity), sequences: BTreeMap::new() }
    }

    async fn send(&mut self, topic: &str, value: &str) {
        let (api, identity) = (self.broker.node.api(), self.id.1);
        assert_eq!(
            api.transactions
                .add_partitions_to_transaction(&context(), self.id.clone(), vec![partition(topic)])
                .await,
            Ok(vec![])
        );
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(api.access.now_ms(), Some(value.as_bytes()), Some(value.as_bytes()), &[]);
        let mut batch = Vec::from(builder.build().unwrap());
        let sequence = self.sequences.entry(topic.to_owned()).or_default();
        set_transaction(&mut batch, identity.id, identity.epoch, *sequence);
        *sequence += 1;
        let payload = ProducePayload::Batches(batch.into());
        let items =
            vec![ProduceItem { topic: topic.to_owned(), partition: Some(PartitionIndex(0)), payload }];
        let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
        api.produce.produce(&context(), request).await.unwrap().pop().unwrap().result.unwrap();
    }

    /// Adds an offset commit for the topic `in` to the open transaction. The group id is the transactional
    /// id.
    async fn send_offset(&self, offset: u64) {
        let (topic_partition, offset) = (partition("in"), Offset(offset));
        let offsets =
            vec![PartitionCommit { topic_partition, offset, leader_epoch: None, metadata: String::new() }];
        let request = KafkaCommitRequest { group: self.id.0.clone(), offsets, ..Default::default() };
        let rejected = self
            .broker
            .node
            .api()
            .transactions
            .commit_in_transaction(&context(), self.id.clone(), request)
            .await;
        assert_eq!(rejected, Ok(vec![]));
    }

    async fn end(&self, outcome: TransactionOutcome) {
        let api = self.broker.node.api();
        api.transactions.end_transaction(&context(), self.id.clone(), outcome, false).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_preserves_offsets_when_log_ends_with_transaction() {
    let (broker, dir) = (start().await, tempfile::tempdir().unwrap());
    let cases = [
        ("commit", vec![Some(Abort), Some(Commit)], vec![2]),
        ("abort", vec![Some(Commit), Some(Abort)], vec![0]),
        ("only-aborted", vec![Some(Abort)], vec![]),
        ("open", vec![Some(Commit), None], vec![0]),
    ];
    for (topic, outcomes, _) in &cases {
        broker.topic(topic, 1).await;
        let mut producer = TestTxnProducer::new(&broker, topic).await;
        for outcome in outcomes {
            producer.send(topic, "v").await;
            if let Some(outcome) = outcome {
                producer.end(*outcome).await;
            }
        }
    }
    let dir = dir.path().display();
    for _ in 0..2 {
        run_ok(&broker, &format!("backup create n --to {dir}")).await;
    }
    run_ok(&broker, &format!("backup verify n --from {dir}")).await;
    for (topic, _, offsets) in cases {
        run_ok(&broker, &format!("backup restore n --from {dir} --topic {topic} --as {topic}2")).await;
        let restored = records(&broker, &format!("{topic}2")).await;
        assert_eq!(restored.iter().map(|(offset, _)| *offset).collect::<Vec<_>>(), offsets, "{topic}");
    }
    for plain in [false, true] {
        let item = pb::PartitionFetch { topic: "abort".to_owned(), offset: 1, ..Default::default() };
        let request = pb::FetchRequest { partitions: vec![item], plain, ..Default::default() };
        let fetched = broker.broker().await.fetch(request).await.unwrap().into_inner().partitions.remove(0);
        assert_eq!(
            fetched.next_offset,
            Some(4),
            "a client that does not set `gaps` should be able to skip the markers"
        );
    }
    broker.stop().await;
}

/// The restart is required: only reads from disk, not from memory, skip the filler batch that replaced the
/// last transaction marker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_topic_ending_with_marker_is_fully_readable() {
    let (disk, dir) = (Arc::new(disk::faulty::FaultyDisk::without_crashes()), tempfile::tempdir().unwrap());
    let (broker, dir) = (start_on(config(), disk.clone()).await.unwrap(), dir.path().display());
    broker.topic("t", 1).await;
    assert!(run(&broker, "produce t --atomic", "v\n").await.status.success());
    run_ok(&broker, &format!("backup create n --to {dir}")).await;
    run_ok(&broker, &format!("backup restore n --from {dir} --as r")).await;
    broker.stop().await;

    let broker = start_on(config(), disk).await.unwrap();
    run_ok(&broker, &format!("backup create n --to {dir} --topic r --timeout 40s")).await;
    run_ok(&broker, &format!("backup restore n --from {dir} --as again")).await;
    assert_eq!(records(&broker, "again").await, [(0, "v".to_owned())]);
    broker.stop().await;
}

/// A broker and a directory for its backup.
struct BackupFixture {
    broker: TestBroker,
    directory: tempfile::TempDir,
    restore_count: std::cell::Cell<u32>,
}

/// A topic that was restored under another name.
#[derive(Debug)]
struct RestoredTopic {
    name: String,
    values: Vec<String>,
    point_in_time_ms: i64,
    stderr: String,
}

impl BackupFixture {
    async fn new(topics: &[&str]) -> Self {
        let broker = start().await;
        for topic in topics {
            broker.topic(topic, 1).await;
        }
        Self { broker, directory: tempfile::tempdir().unwrap(), restore_count: 0.into() }
    }

    /// Creates a backup and returns its point in time, in Unix milliseconds.
    async fn backup(&self) -> i64 {
        let args = format!("backup create n --to {} -o ndjson", self.directory.path().display());
        parse_point_in_time(&run_ok(&self.broker, &args).await)
    }

    async fn restore(&self, topic: &str, until_ms: Option<i64>) -> RestoredTopic {
        let name = format!("{topic}-{}", self.restore_count.replace(self.restore_count.get() + 1));
        let until = until_ms.map(|ms| format!(" --until {}", time_text(ms))).unwrap_or_default();
        let dir = self.directory.path().display();
        let args =
            format!("backup restore n --from {dir} --topic {topic} --as {name} --groups -o ndjson{until}");
        let output = run(&self.broker, &args, "").await;
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{args}: {stderr}");
        let point_in_time_ms = parse_point_in_time(&String::from_utf8(output.stdout).unwrap());
        RestoredTopic { values: self.values(&name).await, name, point_in_time_ms, stderr }
    }

    async fn values(&self, topic: &str) -> Vec<String> {
        records(&self.broker, topic).await.into_iter().map(|(_, value)| value).collect()
    }

    async fn committed_offset(&self, group: &str, topic: &str) -> Option<u64> {
        let request = FetchOffsetsRequest {
            group: group.to_owned(),
            partitions: vec![partition(topic)],
            ..Default::default()
        };
        let mut offsets = self.broker.node.api().groups.fetch_offsets(&context(), request).await.unwrap();
        offsets.remove(0).result.unwrap().map(|committed| committed.offset.0)
    }

    /// Returns a timestamp that is later than all previous writes and earlier than all subsequent ones.
    async fn time_boundary(&self) -> i64 {
        let api = self.broker.node.api();
        let boundary_ms = api.access.now_ms() + 2;
        while api.access.now_ms() <= boundary_ms + 1 {
            sleep(Duration::from_millis(1)).await;
        }
        boundary_ms
    }

    async fn produce(&self, topic: &str, key: &str, value: &str) {
        run_ok(&self.broker, &format!("produce {topic} --key {key} {value}")).await;
    }

    /// Compacts a topic, and waits until `superseded` is gone.
    async fn compact(&self, topic: &str, superseded: &str) {
        run_ok(&self.broker, &format!("topic compact {topic}")).await;
        let deadline = Instant::now() + TEST_TIMEOUT;
        while self.values(topic).await.iter().any(|value| value == superseded) {
            assert!(Instant::now() < deadline, "timed out waiting for compaction of {topic}");
        }
    }
}

fn parse_point_in_time(rows: &str) -> i64 {
    serde_json::from_str::<Value>(rows.lines().next().unwrap()).unwrap()["moment_ms"].as_i64().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_includes_transaction_committed_after_open_one() {
    let fixture = BackupFixture::new(&["in", "x", "y"]).await;
    fixture.produce("in", "k", "order").await;
    let mut slow = TestTxnProducer::new(&fixture.broker, "slow").await;
    let mut fast = TestTxnProducer::new(&fixture.broker, "fast").await;
    slow.send("x", "pending").await;
    fast.send("x", "aborted").await;
    fast.end(Abort).await;
    fast.send("x", "debit").await;
    fast.send("y", "credit").await;
    fast.send_offset(1).await;
    fast.end(Commit).await;
    fixture.backup().await;
    assert_eq!(fixture.restore("x", None).await.values, ["debit"]);
    assert_eq!(fixture.restore("y", None).await.values, ["credit"]);
    assert_eq!(fixture.committed_offset("fast", &fixture.restore("in", None).await.name).await, Some(1));

    let before_commit = fixture.time_boundary().await;
    slow.end(Commit).await;
    let after_commit = fixture.time_boundary().await;
    fixture.backup().await;
    assert_eq!(fixture.restore("x", Some(before_commit)).await.values, ["debit"]);
    for until_ms in [Some(after_commit), None] {
        assert_eq!(fixture.restore("x", until_ms).await.values, ["pending", "debit"]);
    }
    fixture.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn point_in_time_restore_stops_at_transaction_boundary_or_reports_earlier_time() {
    let fixture = BackupFixture::new(&["in", "x"]).await;
    let mut producer = TestTxnProducer::new(&fixture.broker, "app").await;
    producer.send("x", "1").await;
    producer.end(Commit).await;
    producer.send("x", "2a").await;
    fixture.produce("x", "k", "early").await;
    let mid_transaction = fixture.time_boundary().await;
    fixture.produce("x", "k", "late").await;
    producer.send("x", "2b").await;
    producer.end(Commit).await;
    fixture.backup().await;
    let restored = fixture.restore("x", Some(mid_transaction)).await;
    assert_eq!(
        (restored.values, restored.point_in_time_ms),
        (vec!["1".into(), "early".into()], mid_transaction)
    );

    // No backup contains the group's committed offset between these two transactions.
    let mut timestamps = Vec::new();
    for offset in [3, 4] {
        producer.send("x", &offset.to_string()).await;
        producer.send_offset(offset).await;
        producer.end(Commit).await;
        timestamps.push(fixture.time_boundary().await);
    }
    fixture.backup().await;
    let restored = fixture.restore("x", Some(timestamps[0])).await;
    assert_eq!(restored.values, ["1", "2a", "early", "late", "2b"]);
    assert!(
        restored.point_in_time_ms < timestamps[0] && restored.stderr.contains("group offsets"),
        "{restored:?}"
    );
    let restored = fixture.restore("x", Some(timestamps[1])).await;
    assert_eq!((restored.values.len(), restored.point_in_time_ms), (7, timestamps[1]));
    fixture.broker.stop().await;
}

/// Runs transactions 1, 2, ... that write `name:n` to `x` and `y`, until `commits` is `None`. Every third
/// transaction is aborted.
async fn run_transactions(
    broker: &TestBroker,
    name: &str,
    with_offsets: bool,
    commits: &watch::Sender<Option<u64>>,
) {
    let mut producer = TestTxnProducer::new(broker, name).await;
    for n in 1.. {
        producer.send("x", &format!("{name}:{n}")).await;
        producer.send("y", &format!("{name}:{n}")).await;
        if with_offsets {
            producer.send_offset(n).await;
        }
        producer.end(if n % 3 == 0 { Abort } else { Commit }).await;
        commits.send_modify(|count| *count = count.map(|count| count + u64::from(n % 3 != 0)));
        if commits.borrow().is_none() {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_under_load_contain_only_complete_transactions() {
    for with_offsets in [true, false] {
        let fixture = BackupFixture::new(&["in", "x", "y"]).await;
        // A restore clamps group offsets to the end of their topic, so the topic needs enough records.
        assert!(run(&fixture.broker, "produce in", &"i\n".repeat(10_000)).await.status.success());
        let (commits, mut progress) = watch::channel(Some(0));
        let backups = async {
            let mut times = Vec::new();
            for _ in 0..2 {
                let target = progress.borrow().map(|count| count + 6);
                drop(progress.wait_for(|count| *count >= target).await.unwrap());
                times.push((fixture.time_boundary().await, fixture.backup().await));
            }
            commits.send_replace(None);
            times
        };
        let load = |name| run_transactions(&fixture.broker, name, with_offsets, &commits);
        let (times, ..) = tokio::join!(backups, load("a"), load("b"), load("c"));
        let mut counts = Vec::new();
        for until_ms in [Some(times[0].1), Some(times[1].0), None] {
            let (x, y) = (fixture.restore("x", until_ms).await, fixture.restore("y", until_ms).await);
            let values = BTreeSet::from_iter(x.values);
            assert_eq!(values, BTreeSet::from_iter(y.values), "until {until_ms:?}");
            let input = if with_offsets { Some(fixture.restore("in", until_ms).await.name) } else { None };
            for name in ["a", "b", "c"] {
                let numbers = values.iter().filter_map(|value| value.strip_prefix(&format!("{name}:")));
                let numbers: BTreeSet<u64> = numbers.map(|number| number.parse().unwrap()).collect();
                let last = numbers.last().copied();
                assert_eq!(numbers, (1..=last.unwrap_or(0)).filter(|n| n % 3 != 0).collect());
                if let Some(input) = &input {
                    assert_eq!(
                        fixture.committed_offset(name, input).await,
                        last,
                        "{name} until {until_ms:?}"
                    );
                }
            }
            counts.push(values.len());
        }
        assert!(counts.is_sorted() && counts[0] >= 6 && counts[2] > counts[0], "{counts:?}");
        assert!(
            with_offsets || counts[1] > counts[0],
            "without offset commits, the restore should reach the exact time: {counts:?}"
        );
        fixture.broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn point_in_time_restore_of_compacted_topic_is_exact_or_reports_earlier_time() {
    let fixture = BackupFixture::new(&[]).await;
    run_ok(&fixture.broker, "topic create c --partitions 1 --cleanup compact").await;
    fixture.produce("c", "a", "a1").await;
    fixture.backup().await;
    fixture.produce("c", "b", "b1").await;
    let uncompacted = fixture.time_boundary().await;
    fixture.produce("c", "c", "c1").await;
    fixture.backup().await;
    let restored = fixture.restore("c", Some(uncompacted)).await;
    assert_eq!((restored.values, restored.point_in_time_ms), (vec!["a1".into(), "b1".into()], uncompacted));

    fixture.produce("c", "d", "d1").await;
    fixture.produce("c", "a", "a2").await;
    let superseded = fixture.time_boundary().await;
    fixture.produce("c", "a", "a3").await;
    fixture.compact("c", "a2").await;
    let after_compaction = fixture.time_boundary().await;
    fixture.produce("c", "e", "e1").await;
    fixture.backup().await;
    let restored = fixture.restore("c", Some(superseded)).await;
    assert_eq!(restored.values, ["a1", "b1", "c1", "d1"]);
    assert!(restored.point_in_time_ms < superseded && restored.stderr.contains("compaction"), "{restored:?}");
    let restored = fixture.restore("c", Some(after_compaction)).await;
    assert_eq!(restored.values, ["b1", "c1", "d1", "a3"]);
    assert_eq!(restored.point_in_time_ms, after_compaction);
    fixture.broker.stop().await;
}

/// The cleanup policy is `delete` at both backups, so only the partition's history shows that it was
/// compacted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incremental_backup_does_not_reuse_files_after_compaction() {
    let fixture = BackupFixture::new(&["c"]).await;
    fixture.produce("c", "gone", "secret").await;
    fixture.produce("c", "stays", "1").await;
    fixture.backup().await;
    run_ok(&fixture.broker, "topic update c --cleanup compact --yes").await;
    let tombstone = r#"{"key":"gone","value":null}"#;
    assert!(run(&fixture.broker, "produce c --format json", tombstone).await.status.success());
    fixture.compact("c", "secret").await;
    run_ok(&fixture.broker, "topic update c --cleanup delete --yes").await;
    fixture.backup().await;
    assert_eq!(fixture.restore("c", None).await.values, ["1", ""]);
    fixture.broker.stop().await;
}

/// A partition whose log start offset is inside a batch (as after Kafka's DeleteRecords) is restored
/// unchanged. A trial restore under another name does not create group offsets that no consumer would ever
/// advance.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_reproduces_topic_and_trial_restore_leaves_groups_unchanged() {
    let (broker, dir) = (start().await, tempfile::tempdir().unwrap());
    broker.topic("bills", 1).await;
    assert!(run(&broker, "produce bills", "0\n1\n2\n3\n4\n5\n").await.status.success());
    run_ok(&broker, "consume bills --group billing").await;
    broker.node.api().records.delete_records(&context(), partition("bills"), Some(Offset(4))).await.unwrap();
    let original = [(4, "4".to_owned()), (5, "5".to_owned())];
    assert_eq!(records(&broker, "bills").await, original);

    let dir = dir.path().display();
    run_ok(&broker, &format!("backup create n --to {dir}")).await;
    let restore = format!("backup restore n --from {dir} --topic bills");
    run_ok(&broker, &format!("{restore} --as tried")).await;
    assert_eq!(records(&broker, "tried").await, original);
    assert_eq!(run_ok(&broker, "group lag billing --partitions -o name").await, "bills/0\n");
    run_ok(&broker, &format!("{restore} --as moved --groups")).await;
    assert!(run_ok(&broker, "group lag billing --partitions -o name").await.contains("moved/0\n"));

    run_ok(&broker, "topic delete bills --yes").await;
    run_ok(&broker, &restore).await;
    assert_eq!(records(&broker, "bills").await, original);
    run_ok(&broker, "produce bills 6").await;
    assert_eq!(run_ok(&broker, "consume bills --group billing").await.trim(), "6");
    broker.stop().await;
}
