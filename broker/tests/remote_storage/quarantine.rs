//! Tests that a copied or recovered cluster keeps and reports the remote records that it does not know.

use std::path::Path;

use api::TransactionOutcome;
use disk::{Disk as _, OpenOptions};

use super::*;
use crate::support::cli::run;
use crate::support::single_topic::write_transaction;

const URL: &str = "s3://a";
const SEGMENTS: &str = "/api/v1/quarantined-segments";

impl BrokerMachine {
    fn copy(&self) -> Self {
        let copy = Self { config: self.config.clone(), disk: Arc::new(FaultyDisk::without_crashes()) };
        copy_dir(&self.disk, &copy.disk, Path::new("/altair"));
        copy
    }
}

fn copy_dir(from: &FaultyDisk, to: &FaultyDisk, dir: &Path) {
    to.create_dir_all(dir).unwrap();
    for entry in from.list(dir).unwrap() {
        let path = dir.join(&entry.name);
        if entry.is_dir {
            copy_dir(from, to, &path);
            continue;
        }
        let mut bytes = vec![0; usize::try_from(entry.len).unwrap()];
        from.open(&path, OpenOptions::default()).unwrap().read_exact_at(&mut bytes, 0).unwrap();
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        to.open(&path, options).unwrap().write_at(&bytes, 0).unwrap();
    }
}

/// Returns a stopped broker whose topic has the remote record `a`, its copy, and their store.
pub(super) async fn original_and_copy() -> (BrokerMachine, BrokerMachine, Arc<MemoryStore>) {
    let ([original, _], store) = (BrokerMachine::pair(), Arc::<MemoryStore>::default());
    let broker = original.start(URL, &store).await;
    broker.topic("t", 1).await;
    enable(&broker).await;
    upload_and_stop(broker, "a", 1).await;
    let copy = original.copy();
    (original, copy, store)
}

pub(super) async fn upload_and_stop(broker: TestBroker, value: &str, end: i64) {
    produce(&broker, value).await;
    wait_for_local_start(&broker, end).await;
    broker.stop().await;
}

/// Waits until the quarantined segments have `count` records, and returns the segments' IDs and the records.
async fn wait_for_quarantine(broker: &TestBroker, count: usize) -> (Vec<String>, Vec<Value>) {
    let read = async || {
        let (mut ids, mut records) = (Vec::new(), Vec::new());
        for segment in get(http(broker), SEGMENTS).await.1["segments"].as_array().unwrap() {
            let (id, mut cursor) = (segment["id"].as_str().unwrap(), json!(0));
            while !cursor.is_null() {
                let (_, page) = get(http(broker), &format!("{SEGMENTS}/{id}/messages?cursor={cursor}")).await;
                records.extend(page["messages"].as_array().unwrap().clone());
                cursor = page["next_cursor"].clone();
            }
            ids.push(id.to_owned());
        }
        (ids, records)
    };
    poll_until(read, |(_, records)| records.len() == count).await
}

/// Returns true if the segment's objects were deleted.
async fn discard(broker: &TestBroker, id: &str) -> bool {
    let (status, _, body) = call(http(broker), &format!("DELETE {SEGMENTS}/{id}"), "", "").await;
    assert_eq!(status, 200, "{body}");
    body.contains("true")
}

pub(super) async fn wait_for_report(broker: &TestBroker, is_reported: bool) {
    poll_until(
        async || broker.get("/health").await.1,
        |health| health.contains("quarantined") == is_reported,
    )
    .await;
}

pub(super) async fn confirm_ownership(broker: &TestBroker) {
    let (status, _, body) = call(http(broker), "POST /api/v1/cluster/confirm-ownership", "", "").await;
    assert_eq!(status, 200, "{body}");
}

/// Cleanups and purges become due several times during these probes, which outlast the wait for a running copy.
async fn assert_nothing_is_removed(store: &MemoryStore) {
    let target_gets = store.count("get") + 36;
    poll_until(async || store.count("get"), |count| *count >= target_gets).await;
    assert_eq!(store.count("remove"), 0);
}

#[tokio::test]
async fn copy_deletes_nothing_although_its_log_grows_expires_and_is_purged() {
    let (original, copy, store) = original_and_copy().await;
    upload_and_stop(original.start(URL, &store).await, "b", 2).await;

    let broker = copy.start(URL, &store).await;
    wait_for_report(&broker, true).await;
    assert_mentions(&get(http(&broker), "/api/v1/explain/cluster").await.1, "remote-segments-quarantined");
    assert!(broker.get("/metrics").await.1.contains("altair_remote_quarantined_partitions 1"));
    produce(&broker, "x").await;
    wait_for_local_start(&broker, 2).await;
    update(&broker, json!({ "retention_ms": "1000" })).await;
    poll_until(async || list_offset(&broker, 0, false, -2).await, |start| *start == 2).await;
    broker.stop().await;
    let broker = copy.start(URL, &store).await;
    assert_nothing_is_removed(&store).await;
    assert_eq!(call(http(&broker), "DELETE /api/v1/topics/t", "", "").await.0, 200);
    poll_until(async || get(http(&broker), SEGMENTS).await.1, |list| list["segments"][0]["topic"].is_null())
        .await;
    assert_nothing_is_removed(&store).await;
    broker.stop().await;

    // The original finds the copy's segment within its own log, and keeps its own when both are discarded.
    let broker = original.start(URL, &store).await;
    let (ids, records) = wait_for_quarantine(&broker, 2).await;
    for (id, record) in ids.iter().zip(records) {
        assert_eq!(discard(&broker, id).await, record["value"] == "x", "{record}");
    }
    wait_for_report(&broker, false).await;
    assert_eq!(rest_values(&broker, "from=earliest").await, "a b");
    assert_eq!(call(http(&broker), &format!("GET {SEGMENTS}/{}/messages", ids[0]), "", "").await.0, 400);
    confirm_ownership(&broker).await;
    update(&broker, json!({ "retention_ms": "1000" })).await;
    poll_until(async || object_names(&store).await, |names| names.len() == 1).await;
    broker.stop().await;
}

#[tokio::test]
async fn copy_that_purges_a_topic_deletes_nothing_of_an_idle_original() {
    let (original, mut copy, store) = original_and_copy().await;
    copy.config.peer.addr = test_support::free_address();
    let (first, second) = (original.start(URL, &store).await, copy.start(URL, &store).await);
    assert_eq!(call(http(&second), "DELETE /api/v1/topics/t", "", "").await.0, 200);
    assert_nothing_is_removed(&store).await;
    for broker in [&first, &second] {
        poll_until(async || broker.get("/health").await.1, |health| health.contains("a copy of")).await;
        assert_mentions(&get(http(broker), "/api/v1/explain/cluster").await.1, "remote-storage-shared");
    }
    assert!(first.get("/metrics").await.1.contains("altair_remote_shared 1"));
    first.stop().await;
    second.stop().await;
    // This process never sees the original, like a broker whose counterpart is down.
    let second = copy.start(URL, &store).await;
    assert_nothing_is_removed(&store).await;
    second.stop().await;

    let broker = original.start(URL, &store).await;
    poll_until(async || broker.get("/health").await.1, |health| health.contains("a copy of")).await;
    assert_eq!(rest_values(&broker, "from=earliest").await, "a");
    confirm_ownership(&broker).await;
    update(&broker, json!({ "retention_ms": "1000" })).await;
    poll_until(async || object_names(&store).await, |names| names.len() == 1).await;
    broker.stop().await;
}

#[tokio::test]
async fn copy_keeps_the_originals_upload_of_records_that_both_have() {
    let (mut original, _, store) = original_and_copy().await;
    original.config.remote_storage.read_only = true;
    let broker = original.start(URL, &store).await;
    produce(&broker, "b").await;
    broker.stop().await;
    original.config.remote_storage.read_only = false;
    for machine in [&original, &original.copy(), &original] {
        let broker = machine.start(URL, &store).await;
        // Unlike `ListOffsets`, this request also succeeds before the partition has elected its leader.
        let describe = async || get(http(&broker), "/api/v1/topics/t").await.1.to_string();
        poll_until(describe, |topic| topic.contains(r#""local_start_offset":2"#)).await;
        assert_nothing_is_removed(&store).await;
        assert_eq!(rest_values(&broker, "from=earliest").await, "a b");
        assert_eq!(get(http(&broker), SEGMENTS).await.1["segments"], json!([]));
        broker.stop().await;
    }
}

#[tokio::test]
async fn restored_cluster_reads_and_discards_the_segments_of_an_unknown_topic() {
    let ([original, _], store) = (BrokerMachine::pair(), Arc::<MemoryStore>::default());
    let broker = original.start(URL, &store).await;
    let tiered = json!({ "name": "other", "partitions": 1, "config": { "remote_storage_enable": "true" } });
    send(http(&broker), "POST /api/v1/topics", tiered).await;
    broker.stop().await;
    let (copy, broker) = (original.copy(), original.start(URL, &store).await);
    broker.topic("t", 1).await;
    write_transaction(&broker, 0, &[1], Some(TransactionOutcome::Abort)).await;
    poll_until(async || list_offset(&broker, 0, false, -1).await, |end| *end == 2).await;
    enable(&broker).await;
    upload_and_stop(broker, "b", 3).await;

    let broker = copy.start(URL, &store).await;
    let (ids, records) = wait_for_quarantine(&broker, 3).await;
    assert!(records[0]["transaction_producer_id"].is_u64(), "{records:?}");
    assert_eq!((&records[1]["marker"], &records[2]["value"]), (&json!("abort"), &json!("b")));
    for id in ids {
        assert!(discard(&broker, &id).await);
    }
    wait_for_report(&broker, false).await;
    assert_eq!(object_names(&store).await.len(), 1);
    broker.stop().await;
}

#[tokio::test]
async fn corrupt_batch_hides_no_record_and_stray_object_is_no_mark() {
    let (original, copy, store) = original_and_copy().await;
    let shared = object_names(&store).await;
    upload_and_stop(original.start(URL, &store).await, "b", 2).await;
    let is_new_chunk = |name: &String| !shared.contains(name) && !name.ends_with("index");
    let chunk = object_names(&store).await.into_iter().find(is_new_chunk).unwrap();
    let batch = store.get(chunk.clone()).await.unwrap();
    store.put(chunk.clone(), [&batch[..], &batch[..20]].concat().into()).await.unwrap();
    let cluster = chunk.split('/').next().unwrap();
    store.put(format!("{cluster}/quarantine/stray/object"), "".into()).await.unwrap();

    let broker = copy.start(URL, &store).await;
    let (ids, records) = wait_for_quarantine(&broker, 1).await;
    let (_, page) = get(http(&broker), &format!("{SEGMENTS}/{}/messages", ids[0])).await;
    assert_eq!((&records[0]["value"], page["errors"].as_array().unwrap().len()), (&json!("b"), 1));
    discard(&broker, &ids[0]).await;
    wait_for_report(&broker, false).await;
    broker.stop().await;
}

#[tokio::test]
async fn recovery_dry_run_reports_the_remote_records_that_the_survivor_lacks() {
    let ([one, two], store) = (BrokerMachine::pair(), Arc::<MemoryStore>::default());
    let (first, second) = (one.start(URL, &store).await, two.start(URL, &store).await);
    let topic = json!({ "name": "t", "partitions": 1, "replication_factor": 2 });
    send(http(&second), "POST /api/v1/topics", topic).await;
    enable(&second).await;
    produce(&second, "a").await;
    let names = poll_until(async || object_names(&store).await, |names| names.len() == 3).await;
    poll_until(
        async || get(http(&first), "/api/v1/topics/t").await.1.to_string(),
        |topic| topic.contains(r#""local_start_offset":1"#),
    )
    .await;
    second.stop().await;
    let dry_run = async || {
        let output = run(&first, "partition recover t/0 --dry-run", "").await;
        assert!(output.status.success(), "{output:?}");
        String::from_utf8([output.stderr, output.stdout].concat()).unwrap()
    };
    assert!(!dry_run().await.contains("remote storage"));
    let partition_dir = names[0].rsplitn(3, '/').last().unwrap();
    store.put(format!("{partition_dir}/{:020}-{:020}-{:016}/index", 1, 9, 0), "".into()).await.unwrap();
    let report = dry_run().await.into();
    assert_mentions(&report, "missing: unknown");
    assert_mentions(&report, "remote storage has offsets 1 to 8 of t/0");
    first.stop().await;
}

#[tokio::test]
async fn copy_of_a_stopped_original_deletes_nothing_until_it_owns_the_objects() {
    for protects_copies in [true, false] {
        let (_, mut copy, store) = original_and_copy().await;
        copy.config.peer.advertise = format!("localhost:{}", copy.config.peer.addr.port());
        copy.config.remote_storage.protect_copies = protects_copies;
        let broker = copy.start(URL, &store).await;
        assert_eq!(rest_values(&broker, "from=earliest").await, "a");
        update(&broker, json!({ "retention_ms": "1000" })).await;
        poll_until(async || list_offset(&broker, 0, false, -2).await, |start| *start == 1).await;
        if protects_copies {
            assert_nothing_is_removed(&store).await;
            assert_mentions(&get(http(&broker), "/api/v1/explain/cluster").await.1, "confirm-ownership");
            confirm_ownership(&broker).await;
        }
        poll_until(async || object_names(&store).await, |names| names.len() == 1).await;
        broker.stop().await;
    }
}

#[tokio::test]
async fn lost_segment_within_a_gap_is_quarantined() {
    let (original, copy, store) = original_and_copy().await;
    upload_and_stop(original.start(URL, &store).await, "b", 2).await;
    let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
    copy.disk.open(Path::new("/altair/skip-offsets"), options).unwrap();
    let broker = copy.start(URL, &store).await;
    let topic = async || get(http(&broker), "/api/v1/topics/t").await.1;
    poll_until(topic, |topic| topic["partitions"][0]["high_watermark"].as_u64() > Some(1 << 31)).await;
    assert_eq!(wait_for_quarantine(&broker, 1).await.1[0]["value"], "b");
    broker.stop().await;
}
