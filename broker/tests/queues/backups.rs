//! Tests of `altair cli backup` against a broker: restored data must match the original.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::TransactionOutcome::{Abort, Commit};
use api::{
    Acks, BeginProducerRequest, FetchOffsetsRequest, Identity, KafkaCommitRequest, PartitionCommit,
    ProduceItem, ProducePayload, ProduceRequest, RequestContext, TransactionOutcome,
};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use wire::ids::{Offset, PartitionIndex, TopicPartition};
use wire::pb;
use wire::place::time_text;
use wire::record::{Compression, RecordBatchBuilder, set_transaction};

use super::commands::{fine, run};
use crate::support::{PATIENCE, TestBroker, config, start, start_on};

/// Returns the offsets and values of a single-partition topic.
async fn records(broker: &TestBroker, topic: &str) -> Vec<(u64, String)> {
    let lines = fine(broker, &format!("consume {topic} --from earliest -o json")).await;
    let records = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    records
        .map(|record| {
            (record["offset"].as_u64().unwrap(), record["value"].as_str().unwrap_or_default().to_owned())
        })
        .collect()
}

fn context() -> RequestContext {
    RequestContext::anonymous("test", Instant::now() + PATIENCE)
}

fn partition(topic: &str) -> TopicPartition {
    TopicPartition { topic: topic.to_owned(), partition: PartitionIndex(0) }
}

/// A transactional producer that keeps its epoch across transactions, as Kafka clients do.
struct Producer<'a> {
    broker: &'a TestBroker,
    id: (String, Identity),
    sequences: BTreeMap<String, u32>,
}

impl<'a> Producer<'a> {
    async fn new(broker: &'a TestBroker, id: &str) -> Self {
        let request = BeginProducerRequest { id: id.to_owned(), known: None, timeout_ms: 600_000 };
        let by = broker.node.api().begin_producer(&context(), request).await.unwrap();
        Self { broker, id: (id.to_owned(), by), sequences: BTreeMap::new() }
    }

    async fn send(&mut self, topic: &str, value: &str) {
        let (api, by) = (self.broker.node.api(), self.id.1);
        assert_eq!(
            api.join_transaction(&context(), self.id.clone(), vec![partition(topic)]).await,
            Ok(vec![])
        );
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(api.now_ms(), Some(value.as_bytes()), Some(value.as_bytes()), &[]);
        let mut batch = Vec::from(builder.build().unwrap());
        let sequence = self.sequences.entry(topic.to_owned()).or_default();
        set_transaction(&mut batch, by.id, by.epoch, *sequence);
        *sequence += 1;
        let payload = ProducePayload::Batches(batch.into());
        let items =
            vec![ProduceItem { topic: topic.to_owned(), partition: Some(PartitionIndex(0)), payload }];
        let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
        api.produce(&context(), request).await.unwrap().pop().unwrap().result.unwrap();
    }

    /// Adds an offset commit for the topic `in` to the open transaction. The group id is the transactional
    /// id.
    async fn send_offset(&self, offset: u64) {
        let (of, offset) = (partition("in"), Offset(offset));
        let offsets = vec![PartitionCommit { of, offset, leader_epoch: None, metadata: String::new() }];
        let request = KafkaCommitRequest { group: self.id.0.clone(), by: None, offsets };
        let refused =
            self.broker.node.api().commit_in_transaction(&context(), self.id.clone(), request).await;
        assert_eq!(refused, Ok(vec![]));
    }

    async fn end(&self, outcome: TransactionOutcome) {
        let api = self.broker.node.api();
        api.end_transaction(&context(), self.id.clone(), (outcome, false)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_that_end_with_a_transaction_keep_their_offsets() {
    let (broker, place) = (start().await, tempfile::tempdir().unwrap());
    let cases = [
        ("commit", vec![Some(Abort), Some(Commit)], vec![2]),
        ("abort", vec![Some(Commit), Some(Abort)], vec![0]),
        ("only-aborted", vec![Some(Abort)], vec![]),
        ("open", vec![Some(Commit), None], vec![0]),
    ];
    for (topic, outcomes, _) in &cases {
        broker.topic(topic, 1).await;
        let mut producer = Producer::new(&broker, topic).await;
        for outcome in outcomes {
            producer.send(topic, "v").await;
            if let Some(outcome) = outcome {
                producer.end(*outcome).await;
            }
        }
    }
    let place = place.path().display();
    for _ in 0..2 {
        fine(&broker, &format!("backup create n --to {place}")).await;
    }
    fine(&broker, &format!("backup verify n --from {place}")).await;
    for (topic, _, offsets) in cases {
        fine(&broker, &format!("backup restore n --from {place} --topic {topic} --as {topic}2")).await;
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
async fn a_restored_topic_that_ended_with_a_marker_can_be_read_to_its_end() {
    let (disk, place) = (Arc::new(disk::faulty::FaultyDisk::quiet()), tempfile::tempdir().unwrap());
    let (broker, place) = (start_on(config(), disk.clone()).await.unwrap(), place.path().display());
    broker.topic("t", 1).await;
    assert!(run(&broker, "produce t --atomic", "v\n").await.status.success());
    fine(&broker, &format!("backup create n --to {place}")).await;
    fine(&broker, &format!("backup restore n --from {place} --as r")).await;
    broker.stop().await;

    let broker = start_on(config(), disk).await.unwrap();
    fine(&broker, &format!("backup create n --to {place} --topic r --timeout 40s")).await;
    fine(&broker, &format!("backup restore n --from {place} --as again")).await;
    assert_eq!(records(&broker, "again").await, [(0, "v".to_owned())]);
    broker.stop().await;
}

/// A broker and a directory for its backup.
struct Site {
    broker: TestBroker,
    directory: tempfile::TempDir,
    restores: std::cell::Cell<u32>,
}

/// A topic that was restored under another name.
#[derive(Debug)]
struct Restored {
    name: String,
    values: Vec<String>,
    moment_ms: i64,
    stderr: String,
}

impl Site {
    async fn new(topics: &[&str]) -> Self {
        let broker = start().await;
        for topic in topics {
            broker.topic(topic, 1).await;
        }
        Self { broker, directory: tempfile::tempdir().unwrap(), restores: 0.into() }
    }

    /// Creates a backup and returns its point in time, in Unix milliseconds.
    async fn backup(&self) -> i64 {
        let line = format!("backup create n --to {} -o ndjson", self.directory.path().display());
        moment_ms(&fine(&self.broker, &line).await)
    }

    async fn restore(&self, topic: &str, until_ms: Option<i64>) -> Restored {
        let name = format!("{topic}-{}", self.restores.replace(self.restores.get() + 1));
        let until = until_ms.map(|ms| format!(" --until {}", time_text(ms))).unwrap_or_default();
        let place = self.directory.path().display();
        let line =
            format!("backup restore n --from {place} --topic {topic} --as {name} --groups -o ndjson{until}");
        let output = run(&self.broker, &line, "").await;
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{line}: {stderr}");
        let moment_ms = moment_ms(&String::from_utf8(output.stdout).unwrap());
        Restored { values: self.values(&name).await, name, moment_ms, stderr }
    }

    async fn values(&self, topic: &str) -> Vec<String> {
        records(&self.broker, topic).await.into_iter().map(|(_, value)| value).collect()
    }

    async fn offset(&self, group: &str, topic: &str) -> Option<u64> {
        let request = FetchOffsetsRequest {
            group: group.to_owned(),
            partitions: vec![partition(topic)],
            ..Default::default()
        };
        let mut offsets = self.broker.node.api().fetch_offsets(&context(), request).await.unwrap();
        offsets.remove(0).result.unwrap().map(|committed| committed.offset.0)
    }

    /// Returns a timestamp that is later than all previous writes and earlier than all subsequent ones.
    async fn instant(&self) -> i64 {
        let api = self.broker.node.api();
        let instant = api.now_ms() + 2;
        while api.now_ms() <= instant + 1 {
            sleep(Duration::from_millis(1)).await;
        }
        instant
    }

    async fn produce(&self, topic: &str, key: &str, value: &str) {
        fine(&self.broker, &format!("produce {topic} --key {key} {value}")).await;
    }

    /// Compacts a topic, and waits until `superseded` is gone.
    async fn compact(&self, topic: &str, superseded: &str) {
        fine(&self.broker, &format!("topic compact {topic}")).await;
        let deadline = Instant::now() + PATIENCE;
        while self.values(topic).await.iter().any(|value| value == superseded) {
            assert!(Instant::now() < deadline, "timed out waiting for compaction of {topic}");
        }
    }
}

fn moment_ms(rows: &str) -> i64 {
    serde_json::from_str::<Value>(rows.lines().next().unwrap()).unwrap()["moment_ms"].as_i64().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_behind_an_open_one_is_backed_up_completely() {
    let site = Site::new(&["in", "x", "y"]).await;
    site.produce("in", "k", "order").await;
    let mut slow = Producer::new(&site.broker, "slow").await;
    let mut fast = Producer::new(&site.broker, "fast").await;
    slow.send("x", "pending").await;
    fast.send("x", "aborted").await;
    fast.end(Abort).await;
    fast.send("x", "debit").await;
    fast.send("y", "credit").await;
    fast.send_offset(1).await;
    fast.end(Commit).await;
    site.backup().await;
    assert_eq!(site.restore("x", None).await.values, ["debit"]);
    assert_eq!(site.restore("y", None).await.values, ["credit"]);
    assert_eq!(site.offset("fast", &site.restore("in", None).await.name).await, Some(1));

    let before_commit = site.instant().await;
    slow.end(Commit).await;
    let after_commit = site.instant().await;
    site.backup().await;
    assert_eq!(site.restore("x", Some(before_commit)).await.values, ["debit"]);
    for until_ms in [Some(after_commit), None] {
        assert_eq!(site.restore("x", until_ms).await.values, ["pending", "debit"]);
    }
    site.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn until_cuts_between_transactions_or_reports_an_earlier_time() {
    let site = Site::new(&["in", "x"]).await;
    let mut producer = Producer::new(&site.broker, "app").await;
    producer.send("x", "1").await;
    producer.end(Commit).await;
    producer.send("x", "2a").await;
    site.produce("x", "k", "early").await;
    let within = site.instant().await;
    site.produce("x", "k", "late").await;
    producer.send("x", "2b").await;
    producer.end(Commit).await;
    site.backup().await;
    let restored = site.restore("x", Some(within)).await;
    assert_eq!((restored.values, restored.moment_ms), (vec!["1".into(), "early".into()], within));

    // No backup contains the group's committed offset between these two transactions.
    let mut instants = Vec::new();
    for offset in [3, 4] {
        producer.send("x", &offset.to_string()).await;
        producer.send_offset(offset).await;
        producer.end(Commit).await;
        instants.push(site.instant().await);
    }
    site.backup().await;
    let restored = site.restore("x", Some(instants[0])).await;
    assert_eq!(restored.values, ["1", "2a", "early", "late", "2b"]);
    assert!(restored.moment_ms < instants[0] && restored.stderr.contains("group offsets"), "{restored:?}");
    let restored = site.restore("x", Some(instants[1])).await;
    assert_eq!((restored.values.len(), restored.moment_ms), (7, instants[1]));
    site.broker.stop().await;
}

/// Runs transactions 1, 2, ... that write `name:n` to `x` and `y`, until `commits` is `None`. Every third
/// transaction is aborted.
async fn transfer(broker: &TestBroker, name: &str, with_offsets: bool, commits: &watch::Sender<Option<u64>>) {
    let mut producer = Producer::new(broker, name).await;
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
async fn backups_under_transactional_load_have_complete_transactions() {
    for with_offsets in [true, false] {
        let site = Site::new(&["in", "x", "y"]).await;
        // A restore clamps group offsets to the end of their topic, so the topic needs enough records.
        assert!(run(&site.broker, "produce in", &"i\n".repeat(10_000)).await.status.success());
        let (commits, mut progress) = watch::channel(Some(0));
        let backups = async {
            let mut times = Vec::new();
            for _ in 0..2 {
                let wanted = progress.borrow().map(|count| count + 6);
                drop(progress.wait_for(|count| *count >= wanted).await.unwrap());
                times.push((site.instant().await, site.backup().await));
            }
            commits.send_replace(None);
            times
        };
        let load = |name| transfer(&site.broker, name, with_offsets, &commits);
        let (times, ..) = tokio::join!(backups, load("a"), load("b"), load("c"));
        let mut counts = Vec::new();
        for until_ms in [Some(times[0].1), Some(times[1].0), None] {
            let (x, y) = (site.restore("x", until_ms).await, site.restore("y", until_ms).await);
            let values = BTreeSet::from_iter(x.values);
            assert_eq!(values, BTreeSet::from_iter(y.values), "until {until_ms:?}");
            let input = if with_offsets { Some(site.restore("in", until_ms).await.name) } else { None };
            for name in ["a", "b", "c"] {
                let numbers = values.iter().filter_map(|value| value.strip_prefix(&format!("{name}:")));
                let numbers: BTreeSet<u64> = numbers.map(|number| number.parse().unwrap()).collect();
                let last = numbers.last().copied();
                assert_eq!(numbers, (1..=last.unwrap_or(0)).filter(|n| n % 3 != 0).collect());
                if let Some(input) = &input {
                    assert_eq!(site.offset(name, input).await, last, "{name} until {until_ms:?}");
                }
            }
            counts.push(values.len());
        }
        assert!(counts.is_sorted() && counts[0] >= 6 && counts[2] > counts[0], "{counts:?}");
        assert!(
            with_offsets || counts[1] > counts[0],
            "without offset commits, the restore should reach the exact time: {counts:?}"
        );
        site.broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn until_on_a_compacted_topic_is_exact_or_reports_an_earlier_time() {
    let site = Site::new(&[]).await;
    fine(&site.broker, "topic create c --partitions 1 --cleanup compact").await;
    site.produce("c", "a", "a1").await;
    site.backup().await;
    site.produce("c", "b", "b1").await;
    let uncompacted = site.instant().await;
    site.produce("c", "c", "c1").await;
    site.backup().await;
    let restored = site.restore("c", Some(uncompacted)).await;
    assert_eq!((restored.values, restored.moment_ms), (vec!["a1".into(), "b1".into()], uncompacted));

    site.produce("c", "d", "d1").await;
    site.produce("c", "a", "a2").await;
    let superseded = site.instant().await;
    site.produce("c", "a", "a3").await;
    site.compact("c", "a2").await;
    let after_compaction = site.instant().await;
    site.produce("c", "e", "e1").await;
    site.backup().await;
    let restored = site.restore("c", Some(superseded)).await;
    assert_eq!(restored.values, ["a1", "b1", "c1", "d1"]);
    assert!(restored.moment_ms < superseded && restored.stderr.contains("compaction"), "{restored:?}");
    let restored = site.restore("c", Some(after_compaction)).await;
    assert_eq!(restored.values, ["b1", "c1", "d1", "a3"]);
    assert_eq!(restored.moment_ms, after_compaction);
    site.broker.stop().await;
}

/// The cleanup policy is `delete` at both backups, so only the partition's history shows that it was
/// compacted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_are_not_reused_after_compaction() {
    let site = Site::new(&["c"]).await;
    site.produce("c", "gone", "secret").await;
    site.produce("c", "stays", "1").await;
    site.backup().await;
    fine(&site.broker, "topic update c --cleanup compact --yes").await;
    let tombstone = r#"{"key":"gone","value":null}"#;
    assert!(run(&site.broker, "produce c --format json", tombstone).await.status.success());
    site.compact("c", "secret").await;
    fine(&site.broker, "topic update c --cleanup delete --yes").await;
    site.backup().await;
    assert_eq!(site.restore("c", None).await.values, ["1", ""]);
    site.broker.stop().await;
}

/// A partition whose log start offset is inside a batch (as after Kafka's DeleteRecords) is restored
/// unchanged. A trial restore under another name does not create group offsets that no consumer would ever
/// advance.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_comes_back_as_it_was_and_a_trial_changes_no_group() {
    let (broker, place) = (start().await, tempfile::tempdir().unwrap());
    broker.topic("bills", 1).await;
    assert!(run(&broker, "produce bills", "0\n1\n2\n3\n4\n5\n").await.status.success());
    fine(&broker, "consume bills --group billing").await;
    broker.node.api().delete_records(&context(), partition("bills"), Some(Offset(4))).await.unwrap();
    let was = [(4, "4".to_owned()), (5, "5".to_owned())];
    assert_eq!(records(&broker, "bills").await, was);

    let place = place.path().display();
    fine(&broker, &format!("backup create n --to {place}")).await;
    let restore = format!("backup restore n --from {place} --topic bills");
    fine(&broker, &format!("{restore} --as tried")).await;
    assert_eq!(records(&broker, "tried").await, was);
    assert_eq!(fine(&broker, "group lag billing --partitions -o name").await, "bills/0\n");
    fine(&broker, &format!("{restore} --as moved --groups")).await;
    assert!(fine(&broker, "group lag billing --partitions -o name").await.contains("moved/0\n"));

    fine(&broker, "topic delete bills --yes").await;
    fine(&broker, &restore).await;
    assert_eq!(records(&broker, "bills").await, was);
    fine(&broker, "produce bills 6").await;
    assert_eq!(fine(&broker, "consume bills --group billing").await.trim(), "6");
    broker.stop().await;
}
