//! Tests `backup restore-tiered` with the objects of a stopped broker.

use std::collections::BTreeMap;

use api::TransactionOutcome::{Abort, Commit};
use bytes::Bytes;
use encryption::{RootKeys, generate_key_line, sealed, system_random};
use remote_log::{RemotePartitionDescription, decode_description};
use tempfile::NamedTempFile;

use super::*;
use crate::support::cli::run;
use crate::support::single_topic::{delete_records, write_transaction};

const URL: &str = "s3://a";

type Objects = BTreeMap<String, Bytes>;

async fn snapshot(store: &MemoryStore) -> Objects {
    let mut objects = Objects::new();
    for file in store.list_files(String::new()).await.unwrap() {
        objects.extend(store.get(file.name.clone()).await.ok().map(|content| (file.name, content)));
    }
    objects
}

/// Waits until an unencrypted object contains each of the texts.
async fn snapshot_with(store: &MemoryStore, texts: &[&str]) -> Objects {
    let has = |objects: &Objects, text| {
        objects.values().any(|content| String::from_utf8_lossy(content).contains(text))
    };
    poll_until(async || snapshot(store).await, |objects| texts.iter().all(|text| has(objects, *text))).await
}

fn find(objects: &Objects, suffix: &str) -> String {
    objects.keys().find(|name| name.ends_with(suffix)).unwrap().clone()
}

/// Runs the command on a directory with these objects, and returns everything that it printed.
async fn restore(target: &TestBroker, objects: &Objects, flags: &str, exit_code: i32) -> Value {
    let dir = tempfile::tempdir().unwrap();
    for (name, content) in objects {
        std::fs::create_dir_all(dir.path().join(name).parent().unwrap()).unwrap();
        std::fs::write(dir.path().join(name), content).unwrap();
    }
    let output =
        run(target, format!("backup restore-tiered --from {} {flags}", dir.path().display()).trim(), "")
            .await;
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    assert_eq!(output.status.code(), Some(exit_code), "{flags}: {text}");
    assert!(objects.iter().all(|(name, content)| std::fs::read(dir.path().join(name)).unwrap() == *content));
    assert!(!text.contains("backup verify"), "{text}");
    text.into()
}

/// Returns `offset=value` for each record of a topic.
async fn records(broker: &TestBroker, topic: &str) -> String {
    let (_, page) = get(http(broker), &format!("/api/v1/topics/{topic}/messages?from=earliest")).await;
    let show = |record: &Value| format!("{}={}", record["offset"], record["value"].as_str().unwrap());
    page["messages"]
        .as_array()
        .unwrap_or_else(|| panic!("{page}"))
        .iter()
        .map(show)
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns the objects of a topic with three partitions. The first has one segment, with a chunk for each of the
/// offsets 0 to 8, of which offset 0 is deleted.
async fn transactional_objects() -> (Objects, Value) {
    let ([machine, _], store) = (BrokerMachine::pair(), Arc::<MemoryStore>::default());
    let broker = machine.start(URL, &store).await;
    let topic = json!({ "name": "t", "partitions": 3, "config": { "retention_ms": "400d" }, "labels": { "team": "a" } });
    send(http(&broker), "POST /api/v1/topics", topic).await;
    let plain = async |value| {
        send(http(&broker), "POST /api/v1/messages", json!({ "topic": "t", "partition": 0, "value": value }))
            .await
    };
    plain("deleted").await;
    plain("a").await;
    for (value, outcome) in [(2, Some(Abort)), (4, Some(Commit)), (6, None)] {
        write_transaction(&broker, 0, &[value], outcome).await;
    }
    write_transaction(&broker, 0, &[7], None).await;
    plain("b").await;
    let topic = enable(&broker).await;
    wait_for_local_start(&broker, 6).await;
    assert_eq!(delete_records(&broker, 1).await, (1, 0));
    let objects = snapshot_with(&store, &[r#""log_start":1,"segments":[[0,9,"#, r#""name":"t""#]).await;
    broker.stop().await;
    (objects, topic)
}

#[tokio::test]
async fn topic_keeps_its_settings_and_offsets_and_only_committed_records() {
    let (mut objects, original) = transactional_objects().await;
    let target = BrokerMachine::pair()[0].start(URL, &Arc::default()).await;
    restore(&target, &objects, "--dry-run", 0).await;
    assert_eq!(get(http(&target), "/api/v1/topics/t").await.0, 404);
    assert_mentions(
        &restore(&target, &objects, "", 0).await,
        "the transaction at offset 6 of t/0 is left out",
    );
    assert_eq!(records(&target, "t").await, "1=a 4=v4 8=b");
    let (_, topic) = get(http(&target), "/api/v1/topics/t").await;
    for field in ["config", "overridden", "labels"] {
        assert_eq!(topic[field], original[field]);
    }
    assert_eq!(
        (topic["partitions"].as_array().unwrap().len(), list_offset(&target, 0, false, -2).await),
        (3, 1)
    );

    // The cluster was lost before it described the upload, which followed a duplicate and an abandoned one.
    let (description, index) = (find(&objects, "/partition-0"), find(&objects, "/index"));
    let outdated = RemotePartitionDescription { log_start: 1, ..Default::default() };
    objects.insert(description.clone(), remote_log::encode_description(description, &outdated, None).content);
    let (range, upload_id) = index.trim_end_matches("/index").rsplit_once('-').unwrap();
    for (id, file) in [(0, "index"), (0, "000002"), (u64::MAX, "000000"), (u64::MAX, "000004")] {
        objects.insert(
            format!("{range}-{id:016x}/{file}"),
            objects[&format!("{range}-{upload_id}/{file}")].clone(),
        );
    }
    restore(&target, &objects, "--topic t --as outdated", 0).await;
    assert_eq!(records(&target, "outdated").await, "1=a 4=v4 8=b");

    // A cluster below feature level 14 stores no descriptions.
    objects.retain(|name, _| !name.contains("/descriptions/"));
    let by_id = format!("--topic {} --as", index.split('/').nth(1).unwrap());
    assert_mentions(&restore(&target, &objects, "--dry-run", 10).await, &by_id);
    restore(&target, &objects, &format!("{by_id} old"), 0).await;
    assert_eq!(records(&target, "old").await, "0=deleted 1=a 4=v4 8=b");
    target.stop().await;
}

#[tokio::test]
async fn damage_stops_a_restore_which_then_resumes_or_skips_it() {
    let ((intact, _), target) = (transactional_objects().await, support::start().await);
    let (mut objects, chunk) = (intact.clone(), find(&intact, "/000004"));
    objects.insert(chunk.clone(), vec![0; intact[&chunk].len()].into());
    assert_mentions(&restore(&target, &objects, "", 1).await, "offsets 4 to 4 of t/0 cannot be restored");
    // The resumed restore does not read the earlier chunks again.
    let (mut repaired, copied) = (intact.clone(), find(&intact, "/000001"));
    repaired.insert(copied.clone(), vec![0; intact[&copied].len()].into());
    restore(&target, &repaired, "", 0).await;
    assert_eq!(records(&target, "t").await, "1=a 4=v4 8=b");
    assert_mentions(
        &restore(&target, &objects, "--as skipped --skip-damaged", 10).await,
        "000004 is corrupt",
    );
    assert_eq!(records(&target, "skipped").await, "1=a 8=b");

    // The description has the outcomes of the transactions whose markers are lost.
    objects = intact;
    for (lost, name) in [(["/000003", "/000005"], "markers"), (["/index", "/000000"], "index")] {
        objects.retain(|name, _| !lost.iter().any(|suffix| name.ends_with(suffix)));
        assert_mentions(&restore(&target, &objects, "--as x --dry-run", 10).await, "offsets 5 to 5 of t/0");
        restore(&target, &objects, &format!("--as {name} --skip-damaged"), 10).await;
        assert_eq!(records(&target, name).await, "1=a 4=v4 8=b");
    }
    target.stop().await;
}

#[tokio::test]
async fn repeated_restore_leaves_an_opened_topic_unchanged() {
    let ([machine, _], store) = (BrokerMachine::pair(), Arc::<MemoryStore>::default());
    let (broker, target) = (machine.start(URL, &store).await, support::start().await);
    let empty = json!({ "name": "a", "partitions": 1, "config": { "remote_storage_enable": "true" } });
    send(http(&broker), "POST /api/v1/topics", empty).await;
    broker.topic("t", 1).await;
    enable(&broker).await;
    produce(&broker, "x").await;
    let intact = snapshot_with(&store, &[r#""name":"a""#, r#""name":"t""#, r#"]],"stable_offset":1"#]).await;
    broker.stop().await;

    let (mut damaged, chunk) = (intact.clone(), find(&intact, "/000000"));
    damaged.insert(chunk.clone(), vec![0; intact[&chunk].len()].into());
    restore(&target, &damaged, "", 1).await;
    restore(&target, &intact, "--topic a", 0).await;
    send(http(&target), "POST /api/v1/messages", json!({ "topic": "a", "value": "new" })).await;
    assert_mentions(&restore(&target, &intact, "", 0).await, "topic a was restored by an earlier attempt");
    assert_eq!([records(&target, "a").await, records(&target, "t").await], ["0=new", "0=x"]);
    target.stop().await;
}

#[tokio::test]
async fn quarantined_segments_and_deleted_topics_are_restored_only_on_request() {
    let ((original, copy, store), target) = (quarantine::original_and_copy().await, support::start().await);
    quarantine::upload_and_stop(original.start(URL, &store).await, "b", 2).await;
    let broker = copy.start(URL, &store).await;
    quarantine::wait_for_report(&broker, true).await;
    produce(&broker, "x").await;
    produce(&broker, "y").await;
    let is_described = |objects: &Objects| {
        let stored = objects[&find(objects, "/partition-0")].clone();
        decode_description::<RemotePartitionDescription>("", stored, None)
            .unwrap()
            .segments
            .iter()
            .any(|segment| segment.1 == 3)
    };
    let objects = poll_until(async || snapshot(&store).await, is_described).await;
    assert_mentions(&restore(&target, &objects, "--as own", 0).await, "skipped the quarantined segments");
    restore(&target, &objects, "--as lost --prefer-quarantined", 0).await;
    assert_eq!([records(&target, "own").await, records(&target, "lost").await], ["0=a 1=x 2=y", "0=a 1=b"]);

    // The quarantine keeps the objects of the purged topic.
    let by_id = format!("--topic {} --as", find(&objects, "/index").split('/').nth(1).unwrap());
    assert_eq!(call(http(&broker), "DELETE /api/v1/topics/t", "", "").await.0, 200);
    broker.topic("t", 1).await;
    enable(&broker).await;
    produce(&broker, "new").await;
    let objects =
        snapshot_with(&store, &[r#""is_deleted":true"#, r#""is_deleted":false"#, r#"]],"stable_offset":1"#])
            .await;
    broker.stop().await;
    assert_mentions(&restore(&target, &objects, "", 0).await, &by_id);
    restore(&target, &objects, &format!("{by_id} deleted"), 0).await;
    assert_eq!([records(&target, "t").await, records(&target, "deleted").await], ["0=new", "0=a 1=x 2=y"]);
    target.stop().await;
}

#[tokio::test]
async fn error_for_a_lost_only_replica_names_the_restore_instead_of_deletion() {
    let ([one, two], store) = (BrokerMachine::pair(), Arc::<MemoryStore>::default());
    let (first, second) = (one.start(URL, &store).await, two.start(URL, &store).await);
    send(
        http(&second),
        "POST /api/v1/topics",
        json!({ "name": "t", "partitions": 2, "replication_factor": 1 }),
    )
    .await;
    let topic = enable(&second).await;
    let lost = topic["partitions"]
        .as_array()
        .unwrap()
        .iter()
        .position(|partition| partition["replicas"] == json!([2]));
    second.stop().await;
    let output = run(&first, &format!("partition recover t/{} --dry-run", lost.unwrap()), "").await;
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("restore-tiered") && !error.contains("delete"), "{error}");
    first.stop().await;
}

#[tokio::test]
async fn newest_root_key_restores_everything_and_plaintext_replacements_are_refused() {
    let ([mut machine, _], store) = (BrokerMachine::pair(), Arc::<MemoryStore>::default());
    let (key_file, lines) =
        (NamedTempFile::new().unwrap(), [(); 2].map(|()| generate_key_line(&system_random())));
    std::fs::write(&key_file, &lines[0]).unwrap();
    machine.config.encryption.keys_file = key_file.path().display().to_string();
    let storage = &mut machine.config.storage;
    (storage.mode, storage.wal_file_bytes, storage.wal_pool_files) = (StorageMode::Disk, 32 << 20, 1);
    let broker = machine.start(URL, &store).await;
    broker.topic("t", 1).await;
    enable(&broker).await;
    produce(&broker, "a").await;
    wait_for_local_start(&broker, 1).await;
    std::fs::write(&key_file, &lines[1]).unwrap();
    assert_eq!(call(http(&broker), "POST /api/v1/encryption/rotate", "", "").await.0, 200);
    produce(&broker, "b").await;
    wait_for_local_start(&broker, 2).await;
    let (objects, target) = (snapshot(&store).await, support::start().await);
    assert!(objects.iter().all(|(name, content)| name.contains("marker") || sealed::key_id(content).is_ok()));
    let (root, with_keys) =
        (RootKeys::parse(lines[1].as_bytes()).unwrap(), format!("--keys-file {}", key_file.path().display()));
    assert_mentions(&restore(&target, &objects, "", 4).await, &root.to_string());
    restore(&target, &objects, &with_keys, 0).await;
    assert_eq!(records(&target, "t").await, "0=a 1=b");

    // The first segment gets a plaintext chunk, and the second a plaintext index as well.
    let key_files =
        objects.iter().filter_map(|(name, content)| sealed::unseal(&root, name, content.to_vec()).ok());
    let keys = RootKeys::parse(&key_files.collect::<Vec<_>>().join(&b'\n')).unwrap();
    let names: Vec<_> = objects.keys().filter(|name| name.contains("/0/")).collect();
    for name in [names[0], names[2], names[3]] {
        store
            .put(name.clone(), sealed::unseal(&keys, name, objects[name].to_vec()).unwrap().into())
            .await
            .unwrap();
    }
    for (offset, problem) in [(0, "/000000 is corrupt: it must be encrypted"), (1, "/index is corrupt")] {
        let path = format!("/api/v1/topics/t/messages?partition=0&from={offset}");
        assert_mentions(&get(http(&broker), &path).await.1, problem);
    }
    restore(&target, &snapshot(&store).await, &format!("{with_keys} --as forged --skip-damaged"), 10).await;
    assert_eq!(records(&target, "forged").await, "");
    broker.stop().await;
    target.stop().await;
}
