//! Key lookups and conditional writes with real processes and a real sled database.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::{
    Client, ClientError, Condition, ErrorCode, NewTopic, ProducerConfig, ProducerRecord, TopicChange,
};
use cluster_test::harness::{TestCluster, altair_cli, eventually, run};
use futures::future::try_join_all;
use local_cluster::supervise::http_get;

const TIMEOUT: Duration = Duration::from_secs(60);
const TOPIC: &str = "table";
const COUNTER: &str = "counter";
const KEYS: u64 = 200;

async fn create_indexed_topic(client: &Client, replicas: u32) -> Result<()> {
    let topic = NewTopic::new(TOPIC).partitions(1).replication_factor(replicas).ready_within(TIMEOUT);
    client.admin().create_topic(topic.config("cleanup_policy", "compact").config("key_index", true)).await?;
    Ok(())
}

/// Returns the value of the counter and the offset of its record.
async fn read_counter(client: &Client) -> Result<(u64, u64)> {
    let record = client.get(TOPIC, COUNTER).await?.context("the counter is absent")?;
    Ok((std::str::from_utf8(&record.value.unwrap_or_default())?.parse()?, record.offset))
}

/// Increments the counter until `stop` is set. The SDK must resolve every unknown outcome by itself.
async fn increment_until(client: &Client, acknowledged: &AtomicU64, stop: &AtomicBool) -> Result<()> {
    while !stop.load(Ordering::Relaxed) {
        let (count, offset) = read_counter(client).await?;
        let record = ProducerRecord::new(TOPIC, (count + 1).to_string()).key(COUNTER);
        match client.put_if(record, Condition::Offset(offset)).await {
            Ok(_) => _ = acknowledged.fetch_add(1, Ordering::Relaxed),
            Err(ClientError::Failed(error)) if error.code == ErrorCode::ConditionFailed => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_conditional_increments_lose_no_update_while_leaders_are_killed() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    create_indexed_topic(&client, 3).await?;
    client.put_if(ProducerRecord::new(TOPIC, "0").key(COUNTER), Condition::Absent).await?;
    let (acknowledged, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let wait_for_increments = async || {
        let target = acknowledged.load(Ordering::Relaxed) + 15;
        let is_reached = || async { (acknowledged.load(Ordering::Relaxed) >= target).then_some(()) };
        eventually("more increments", TIMEOUT, is_reached).await
    };
    let kill_leaders = async {
        for _ in 0..2 {
            wait_for_increments().await?;
            let leader = cluster.wait_for_leader(&client, TOPIC, 0, None).await?;
            cluster.brokers.kill(leader).await?;
            wait_for_increments().await?;
            cluster.restart(leader).await?;
        }
        stop.store(true, Ordering::Relaxed);
        Ok(())
    };
    let workers = try_join_all((0..4).map(|_| increment_until(&client, &acknowledged, &stop)));
    tokio::try_join!(workers, kill_leaders)?;
    // The offset also counts the records, so it reveals one that was written twice or reported as failed.
    let acknowledged = acknowledged.into_inner();
    assert_eq!(read_counter(&client).await?, (acknowledged, acknowledged));
    Ok(())
}

async fn read_metric(cluster: &TestCluster, name: &str) -> Option<u64> {
    let response = http_get(cluster.brokers.addresses(1).ok()?.http, "/metrics", TIMEOUT).await.ok()?;
    response.body.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}

/// Writes a version of every key, and deletes every tenth key.
async fn write_version(client: &Client, version: u64) -> Result<()> {
    let producer = client.producer(ProducerConfig::default())?;
    for number in 0..KEYS {
        let value = (number % 10 != version % 10).then(|| format!("secret-value-{version}").into());
        let record =
            ProducerRecord { value, ..ProducerRecord::tombstone(TOPIC, format!("secret-key-{number}")) };
        drop(producer.send(record).await?);
    }
    Ok(producer.close().await?)
}

/// Checks some keys at once, and again when all lookups go through the index.
async fn check_version(cluster: &TestCluster, client: &Client, version: u64) -> Result<()> {
    for _ in 0..2 {
        for number in (0..KEYS).step_by(7) {
            let value =
                client.get(TOPIC, format!("secret-key-{number}")).await?.and_then(|record| record.value);
            let expected = (number % 10 != version % 10).then(|| format!("secret-value-{version}").into());
            assert_eq!(value, expected, "key {number}");
        }
        let is_indexed =
            || async { read_metric(cluster, "altair_key_index_lag_records").await.filter(|lag| *lag == 0) };
        eventually("the index to catch up", TIMEOUT, is_indexed).await?;
    }
    Ok(())
}

fn list_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        files.extend(if path.is_dir() { list_files(&path)? } else { vec![path] });
    }
    Ok(files)
}

fn overwrite_database(dir: &Path) -> Result<()> {
    let path = dir.join("db/db");
    Ok(std::fs::write(&path, vec![0xa5; std::fs::read(&path)?.len()])?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookups_are_unchanged_after_the_index_is_lost_or_corrupted() -> Result<()> {
    // The small cache makes every version reach sled's files.
    let mut cluster = TestCluster::start_with(1, &[("storage.key_index_cache_bytes", "1KiB")]).await?;
    let (client, dir) = (cluster.client().await?, cluster.brokers.dir(1)?.join("data/key-index"));
    cluster.create_topic(&client, "plain", 1, 1).await?;
    ensure!(!dir.exists(), "a broker without an indexed topic has no index");
    create_indexed_topic(&client, 1).await?;
    type Fault = fn(&Path) -> Result<()>;
    let (nothing, delete): (Fault, Fault) = (|_| Ok(()), |dir| Ok(std::fs::remove_dir_all(dir)?));
    // The fault while the broker runs, whether the broker is killed, and the fault while it is down.
    let rounds: [(Fault, bool, Fault); 5] = [
        (nothing, false, nothing),
        (nothing, true, nothing),
        (nothing, false, overwrite_database),
        (overwrite_database, false, nothing),
        (delete, false, nothing),
    ];
    for (version, (while_running, is_killed, while_down)) in (0..).zip(rounds) {
        write_version(&client, version).await?;
        check_version(&cluster, &client, version).await?;
        while_running(&dir)?;
        check_version(&cluster, &client, version).await?;
        match is_killed {
            true => cluster.brokers.kill(1).await?,
            false => ensure!(cluster.brokers.stop(1, TIMEOUT).await?, "the broker should stop gracefully"),
        }
        if version < 2 {
            ensure!(dir.join("manifest").exists(), "the index should survive a stop and a kill");
            for path in list_files(&dir)? {
                ensure!(!std::fs::read(&path)?.windows(6).any(|bytes| bytes == b"secret"), "{path:?}");
            }
        }
        while_down(&dir)?;
        cluster.restart(1).await?;
        check_version(&cluster, &client, version).await?;
    }
    client.admin().alter_topic(TopicChange::new(TOPIC).reset("key_index")).await?;
    eventually("the index to be deleted", TIMEOUT, || async { (!dir.exists()).then_some(()) }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_an_index_passes_lookups_to_a_follower() -> Result<()> {
    let cluster = TestCluster::start(2).await?;
    let client = cluster.client().await?;
    let topic = NewTopic::new(TOPIC).partitions(1).replication_factor(2).config("cleanup_policy", "compact");
    client.admin().create_topic(topic.config("min_compaction_lag_ms", "1h")).await?;
    let leader = cluster.wait_for_leader(&client, TOPIC, 0, None).await?;
    // A file in place of the directory keeps this broker from ever building its index.
    std::fs::write(cluster.brokers.dir(leader)?.join("data/key-index"), "")?;
    client.admin().alter_topic(TopicChange::new(TOPIC).config("key_index", true)).await?;
    // Write more than a lookup scans.
    for _ in 0..18 {
        client.put(ProducerRecord::new(TOPIC, vec![7; 1_000_000]).key("filler")).await?;
    }
    for count in 0..3 {
        let written = client.put(ProducerRecord::new(TOPIC, count.to_string()).key(COUNTER)).await?;
        assert_eq!(read_counter(&client).await?, (count, written.offset));
    }
    let metrics = http_get(cluster.brokers.addresses(leader)?.http, "/metrics", TIMEOUT).await?.body;
    ensure!(metrics.contains("altair_key_index_lag_records 21\n"), "the leader should have indexed nothing");
    assert_eq!(cluster.wait_for_leader(&client, TOPIC, 0, None).await?, leader);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_reports_absence_and_failed_conditions_in_its_exit_code() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    create_indexed_topic(&cluster.client().await?, 1).await?;
    let (address, input) = (cluster.brokers.bootstrap().join(","), cluster.dir().join("input"));
    std::fs::write(&input, "two\nlines")?;
    for (command, exit_code, printed) in [
        ("get table milk", 3, "ALT-4003"),
        ("produce table --key milk 1.20 --if-absent -q", 0, "table/0@0"),
        ("produce table --key milk 1.25 --if-absent", 4, "is at offset 0"),
        ("produce table --key milk 1.30 --if-offset 0 -q", 0, "table/0@1"),
        ("produce table --key milk 1.40 --if-offset 0", 4, "is at offset 1"),
        ("get table milk --min-offset 1", 0, "1.30\n"),
        ("get table bWlsaw== --base64 -o json", 0, "\"offset\": 1"),
        ("produce table 1.50 --if-offset 1", 2, "needs a key"),
        ("produce table --key milk 1.50 --if-offset 1 --delay 1m", 2, "--delay"),
        ("produce table --key milk --if-offset 1", 2, "exactly one record"),
        ("produce table --key milk --if-offset 1 --format whole -q", 0, "table/0@2"),
        ("get table milk", 0, "two\nlines\n"),
        ("delete table milk --if-offset 1", 4, "is at offset 2"),
        ("delete table bWlsaw== --base64 --if-offset 2 -q", 0, "table/0@3"),
        ("get table milk", 3, "ALT-4003"),
        ("delete table milk --if-offset 2 --if-exists", 0, "nothing was deleted"),
        ("delete table milk -q", 0, "table/0@4"),
        ("delete table ? --base64", 2, "not valid base64"),
        ("produce table --key lock me --if-absent --ttl 0s", 2, "greater than zero"),
        ("produce table --key lock me --if-offset 4 --ttl 0ms", 2, "greater than zero"),
        ("produce table --key lock me --if-absent --ttl 1h -q", 0, "table/0@5"),
        ("get table lock -o json", 0, "altair-expires-at"),
        ("produce table --key tea 2.10 -q", 0, "table/0@6"),
        ("keys table -q", 0, "lock\ntea\n"),
        ("keys table --prefix dA== --base64 --limit 1", 0, "2.10"),
    ] {
        let args = command.split(' ').chain(["--addr", &address]);
        let output = run(altair_cli(), args, Some(input.clone())).await?;
        let text = String::from_utf8(if exit_code == 0 { output.stdout } else { output.stderr })?;
        ensure!(output.status.code() == Some(exit_code) && text.contains(printed), "{command}: {text}");
    }
    Ok(())
}
