//! Tests how a cluster configures, identifies, encrypts and empties its remote storage.

mod health;
mod quarantine;
mod restore;
mod scrub;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use broker::config::{BrokerConfig, ConfigLoadInputs, StorageMode};
use broker::frontends::frontends;
use disk::faulty::FaultyDisk;
use engine::runtime::{Clock, TcpNet};
use object_storage::{MemoryStore, ObjectStore as _};
use serde_json::{Value, json};

use crate::support::rest::{call, get, http, send};
use crate::support::single_topic::{alter_configs, list_offset, rest_values};
use crate::support::{self, TestBroker, poll_until};

const INVALID_CONFIG: i16 = 40;
const EARLIEST_LOCAL: i64 = -4;

/// What a broker keeps across restarts.
struct BrokerMachine {
    config: BrokerConfig,
    disk: Arc<FaultyDisk>,
}

impl BrokerMachine {
    /// Returns a broker that forms a cluster, and one that joins it.
    fn pair() -> [Self; 2] {
        let peers: Vec<SocketAddr> = local_cluster::supervise::free_addresses(2).unwrap();
        let mut machines = [(1, peers[0]), (2, peers[1])].map(|(id, peer)| {
            let mut config = support::config();
            (config.node.id, config.peer.addr, config.cluster.rebalance) = (id, peer, false);
            (config.peer.dead_ms, config.topics.delete_retention_ms) = (60_000, 0);
            Self { config, disk: Arc::new(FaultyDisk::without_crashes()) }
        });
        let joining = &mut machines[1].config.cluster;
        (joining.seeds, joining.bootstrap_expect) = (vec![peers[0].to_string()], Some(2));
        machines
    }

    async fn start(&self, url: &str, store: &Arc<MemoryStore>) -> TestBroker {
        let mut config = self.config.clone();
        url.clone_into(&mut config.remote_storage.url);
        let mut env = support::environment(self.disk.clone(), Clock::system(), Arc::new(TcpNet));
        env.remote_store = Some(store.clone());
        env.remote_tuning.probe_interval = Duration::from_millis(250);
        env.remote_tuning.upload_check_interval = Duration::from_millis(50);
        env.remote_tuning.chunk_bytes = 1;
        Box::pin(support::start_in(frontends(&config), config, env)).await.unwrap()
    }
}

async fn update(broker: &TestBroker, config: Value) -> Value {
    send(http(broker), "PATCH /api/v1/topics/t", json!({ "config": config })).await.1
}

async fn enable(broker: &TestBroker) -> Value {
    update(broker, json!({ "remote_storage_enable": "true", "local_retention_ms": "0" })).await
}

async fn produce(broker: &TestBroker, value: &str) {
    let (status, body) =
        send(http(broker), "POST /api/v1/messages", json!({ "topic": "t", "value": value })).await;
    assert!(status < 300, "{body}");
}

async fn wait_for_local_start(broker: &TestBroker, offset: i64) {
    poll_until(async || list_offset(broker, 0, false, EARLIEST_LOCAL).await, |start| *start == offset).await;
}

/// Omits the process markers and the descriptions, which a broker can write at any time.
async fn object_names(store: &MemoryStore) -> Vec<String> {
    let names = store.list_files(String::new()).await.unwrap().into_iter().map(|file| file.name);
    names
        .filter(|name| {
            !["/process-marker-", "/directory-markers/", "/descriptions/"]
                .iter()
                .any(|part| name.contains(part))
        })
        .collect()
}

#[track_caller]
fn assert_mentions(response: &Value, text: &str) {
    assert!(response.to_string().contains(text), "expected {text:?} in {response}");
}

#[test]
fn invalid_url_or_endpoint_is_rejected_by_name() {
    for (url, endpoint, rejected) in [
        ("s3://bucket/prod/", "http://127.0.0.1:9000", None),
        ("file:///mnt/a b", "", None),
        ("/mnt/altair", "", Some("url")),
        ("s3://bucket/pr\rod", "", Some("url")),
        ("s3://bucket", "127.0.0.1:9000", Some("endpoint")),
        ("file:///mnt", "http://127.0.0.1:9000", Some("endpoint")),
    ] {
        let flags = [("url", url), ("endpoint", endpoint)]
            .map(|(key, value)| (format!("remote_storage.{key}"), value.to_owned(), "--set".to_owned()));
        let loaded = broker::config::load(&ConfigLoadInputs { flags: flags.to_vec(), ..Default::default() });
        let error = loaded.err().map(|error| error.to_string());
        assert_eq!(error.is_some(), rejected.is_some(), "{url} {endpoint}: {error:?}");
        assert!(
            error.zip(rejected).is_none_or(|(error, key)| error.contains(&format!("remote_storage.{key}")))
        );
    }
}

#[tokio::test]
async fn labels_become_settings_and_an_outage_blocks_only_enabling() {
    let (mut config, parent) = (support::config(), tempfile::tempdir().unwrap());
    let dir = parent.path().join("remote");
    config.remote_storage.url = format!("file://{}", dir.display());
    let broker = Box::pin(support::start_with(config)).await;
    broker.topic("t", 1).await;
    let topic =
        update(&broker, json!({ "local_retention_ms": "6h", "remote_storage_enable": "false" })).await;
    let labels = json!({ "kafka/local.retention.ms": "21600000", "kafka/remote.storage.enable": "false" });
    assert_eq!((&topic["labels"], &topic["overridden"]), (&labels, &json!([])), "{topic}");
    assert_eq!(topic["config"]["local_retention_ms"], "21600000", "{topic}");
    assert_mentions(&enable(&broker).await, "ALT-6006");

    std::fs::create_dir(&dir).unwrap();
    let topic = update(&broker, json!({ "remote_storage_enable": "true" })).await;
    assert_eq!((&topic["labels"], &topic["config"]["local_retention_ms"]), (&json!({}), &json!("21600000")));

    std::fs::remove_dir_all(&dir).unwrap();
    let duplicate = json!({ "name": "t", "config": { "remote_storage_enable": "true" } });
    assert_mentions(&send(http(&broker), "POST /api/v1/topics", duplicate).await.1, "already exists");
    assert_mentions(&update(&broker, json!({ "remote_storage_enable": null })).await, "confirm it with");
    assert_eq!(alter_configs(&broker, &[]).await, INVALID_CONFIG);
    assert_eq!(
        alter_configs(&broker, &[("remote.storage.enable", "true"), ("local.retention.bytes", "-1")]).await,
        0
    );
    let (_, topic) = get(http(&broker), "/api/v1/topics/t").await;
    assert_eq!(topic["overridden"], json!(["local_retention_bytes", "remote_storage_enable"]));
    assert_eq!(alter_configs(&broker, &[("remote.log.delete.on.disable", "true")]).await, 0);
    assert_eq!(get(http(&broker), "/api/v1/topics/t").await.1["overridden"], json!([]));
    broker.stop().await;
}

#[tokio::test]
async fn enabling_names_the_broker_that_does_not_share_the_store() {
    let ([one, two], store, unshared) =
        (BrokerMachine::pair(), Arc::<MemoryStore>::default(), Arc::<MemoryStore>::default());
    let first = one.start("s3://a", &store).await;
    first.topic("t", 1).await;
    for (url, cause) in [
        ("", "remote_storage.url is not set"),
        ("s3://typo", "remote_storage.url is s3://typo instead of s3://a"),
        ("s3://a/", "the marker object s3://a/"),
    ] {
        let second = two.start(url, &unshared).await;
        // The first broker may still be reconnecting.
        let is_answered = |error: &Value| !error.to_string().contains("did not respond");
        let error = poll_until(async || enable(&first).await, is_answered).await;
        assert_mentions(&error, &format!("broker 2 cannot use remote storage: {cause}"));
        assert_mentions(&enable(&second).await, if url.is_empty() { "broker 2" } else { "broker 1" });
        second.stop().await;
    }
    assert!(object_names(&store).await.is_empty() && object_names(&unshared).await.is_empty());
    let second = two.start("s3://a", &store).await;
    assert_eq!(enable(&second).await["config"]["remote_storage_enable"], "true");
    second.stop().await;
    first.stop().await;
}

#[tokio::test]
async fn objects_move_to_a_new_url_and_are_deleted_with_their_topic() {
    let ([machine, _], old, new) =
        (BrokerMachine::pair(), Arc::<MemoryStore>::default(), Arc::<MemoryStore>::default());
    let broker = machine.start("s3://old", &old).await;
    broker.topic("t", 1).await;
    enable(&broker).await;
    produce(&broker, "a").await;
    wait_for_local_start(&broker, 1).await;
    broker.stop().await;

    let broker = machine.start("s3://new", &new).await;
    produce(&broker, "b").await;
    poll_until(async || broker.get("/health").await.1, |health| health.contains("instead of s3://old")).await;
    assert_eq!(new.count("put") + new.count("remove"), 0);
    let names = object_names(&old).await;
    let copy =
        async |name: &String| new.put(name.clone(), old.get(name.clone()).await.unwrap()).await.unwrap();
    for name in &names[1..] {
        copy(name).await;
    }
    let reason = format!("the switch to the new URL waits: t/0: remote object {} is missing", names[0]);
    poll_until(async || broker.get("/health").await.1, |health| health.contains(&reason)).await;
    copy(&names[0]).await;
    wait_for_local_start(&broker, 2).await;
    assert_eq!(rest_values(&broker, "from=earliest").await, "a b");

    let (chunk, marker) = (&names[0], names.last().unwrap());
    let unknown = marker.replace("marker-", "unknown-topic/0/0/");
    new.put(unknown.clone(), "x".into()).await.unwrap();
    assert_eq!(call(http(&broker), "DELETE /api/v1/topics/t", "", "").await.0, 200);
    let is_purged = |names: &Vec<String>| names.iter().eq([marker, &unknown]);
    poll_until(async || object_names(&new).await, is_purged).await;
    broker.stop().await;
    new.put(chunk.clone(), "a late write".into()).await.unwrap();
    let broker = machine.start("s3://new", &new).await;
    poll_until(async || object_names(&new).await, is_purged).await;
    let topic_dir = chunk.rsplitn(4, '/').last().unwrap();
    poll_until(async || new.list_files(topic_dir.to_owned()).await.unwrap(), Vec::is_empty).await;
    broker.stop().await;
}

#[tokio::test]
async fn operator_can_accept_a_new_url_that_lacks_segments() {
    let ((machine, _, old), new) = (quarantine::original_and_copy().await, Arc::<MemoryStore>::default());
    let marker = object_names(&old).await.pop().unwrap();
    let waiver = format!("{}/accept-missing-segments", marker.split('/').next().unwrap());
    for name in [&marker, &waiver] {
        new.put(name.clone(), "".into()).await.unwrap();
    }
    let broker = machine.start("s3://new", &new).await;
    let explain = async || get(http(&broker), "/api/v1/explain/cluster").await.1.to_string();
    poll_until(explain, |report| report.contains("remote-object-unreadable")).await;
    assert_eq!(object_names(&new).await, [marker]);
    broker.stop().await;
}

#[tokio::test]
async fn read_only_broker_neither_uploads_nor_deletes() {
    let ([mut machine, _], store) = (BrokerMachine::pair(), Arc::<MemoryStore>::default());
    let broker = machine.start("s3://a", &store).await;
    broker.topic("t", 1).await;
    enable(&broker).await;
    produce(&broker, "a").await;
    wait_for_local_start(&broker, 1).await;
    broker.stop().await;

    machine.config.remote_storage.read_only = true;
    let (names, puts) = (object_names(&store).await, store.count("put"));
    let broker = machine.start("s3://a", &store).await;
    assert_eq!(call(http(&broker), "DELETE /api/v1/topics/t", "", "").await.0, 200);
    broker.topic("t", 1).await;
    assert_eq!(enable(&broker).await["config"]["remote_storage_enable"], "true");
    produce(&broker, "b").await;
    // An upload and a purge become due several times during these probes.
    let probes = store.count("get") + 16;
    poll_until(async || store.count("get"), |count| *count >= probes).await;
    assert_eq!((object_names(&store).await, store.count("put")), (names, puts));
    broker.stop().await;
}

#[tokio::test]
async fn one_encrypted_broker_makes_all_uploads_encrypted() {
    let ([plain, mut encrypted], store) = (BrokerMachine::pair(), Arc::<MemoryStore>::default());
    let first = plain.start("s3://a", &store).await;
    first.topic("t", 1).await;
    enable(&first).await;
    produce(&first, "public").await;
    wait_for_local_start(&first, 1).await;

    let keys = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&keys, encryption::generate_key_line(&encryption::system_random())).unwrap();
    encrypted.config.encryption.keys_file = keys.path().display().to_string();
    let storage = &mut encrypted.config.storage;
    (storage.mode, storage.wal_file_bytes, storage.wal_pool_files) = (StorageMode::Disk, 32 << 20, 1);
    // A separate copy shows when this broker's first probe, which creates the key, is over.
    let (copy, marker) = (Arc::new(MemoryStore::default()), object_names(&store).await.pop().unwrap());
    copy.put(marker, "".into()).await.unwrap();
    let second = encrypted.start("s3://a", &copy).await;
    poll_until(async || copy.count("get"), |probes| *probes >= 3).await;
    for end in [2, 3] {
        produce(&first, "secret").await;
        wait_for_local_start(&first, end).await;
        assert_eq!(call(http(&second), "POST /api/v1/encryption/rotate", "", "").await.0, 200);
    }
    let mut key_ids = BTreeSet::new();
    for name in object_names(&store).await {
        let content = store.get(name).await.unwrap();
        assert!(!String::from_utf8_lossy(&content).contains("secret"));
        key_ids.extend(encryption::sealed::key_id(&content));
    }
    assert_eq!(key_ids.len(), 2);
    assert_eq!(rest_values(&first, "from=earliest").await, "public secret secret");
    second.stop().await;
    first.stop().await;
}
