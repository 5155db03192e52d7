//! Tests what real brokers report and refuse after an operator's mistake.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_test::harness::{TestCluster, eventually};
use local_cluster::supervise::http_get;

use crate::health::{cli, combined_output};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Repeats a command through broker 1 until it has this exit code and prints `text`.
async fn expect(cluster: &TestCluster, command: &str, code: i32, text: &str) -> Result<()> {
    let last = std::sync::Mutex::new(None);
    let result = eventually(&format!("{text:?} from {command}"), TIMEOUT, || async {
        let output = cli(cluster, &[1], command).await.ok()?;
        let matches = output.status.code() == Some(code) && combined_output(&output).contains(text);
        *disk::locked(&last) = Some(output);
        matches.then_some(())
    })
    .await;
    result.map_err(|error| error.context(format!("{last:?}")))
}

/// Opens a connection, and fails unless the broker responds on it.
fn open_kafka_connection(address: SocketAddr) -> Result<TcpStream> {
    const API_VERSIONS_REQUEST: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0, 0];
    let mut connection = TcpStream::connect(address)?;
    connection.set_read_timeout(Some(TIMEOUT))?;
    connection.write_all(&API_VERSIONS_REQUEST)?;
    connection.read_exact(&mut [0; 4])?;
    Ok(connection)
}

/// Requires that the first answer is no.
async fn expect_refusal(cluster: &TestCluster, arguments: &str, reason: &str) -> Result<()> {
    let command = format!("broker can-stop {arguments}");
    ensure!(!cli(cluster, &[1], &command).await?.status.success(), "{command} must fail");
    expect(cluster, &command, 10, reason).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn internal_topic_gets_more_replicas_unless_that_is_turned_off() -> Result<()> {
    let settings = [("topics.default_rf", "1"), ("topics.grow_internal_topics", "false")];
    let mut cluster = TestCluster::start_with(3, &settings).await?;
    expect(&cluster, "topic create orders --partitions 1 --rf 3", 0, "").await?;
    expect(&cluster, "produce orders value --delay 1h", 0, "").await?;
    expect_refusal(&cluster, "1 --erase", "such as __schedule/").await?;
    cluster.brokers.stop_all(TIMEOUT).await;
    for id in 1..=3 {
        let config = cluster.brokers.dir(id)?.join("altair.yaml");
        std::fs::write(&config, std::fs::read_to_string(&config)?.replace("topics: false", "topics: true"))?;
    }
    cluster.brokers.start_all(TIMEOUT).await?;
    expect(&cluster, "broker can-stop 1 --erase", 0, "yes").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_that_the_cluster_needs_must_not_be_stopped_or_erased() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    expect(&cluster, "topic create orders --partitions 1", 0, "").await?;
    expect(&cluster, "broker can-stop 2 --erase --wait", 0, "yes: broker 2 can be erased").await?;
    expect(&cluster, "broker can-stop 9", 3, "broker 9").await?;
    expect(&cluster, "cluster confirm-ownership --yes", 4, "no objects").await?;
    expect(&cluster, "topic create single --partitions 3 --rf 1", 0, "").await?;
    expect(&cluster, "broker can-stop 2 --allow-downtime", 0, "yes").await?;
    expect_refusal(&cluster, "2 --erase --allow-downtime --wait", "such as single/").await?;
    expect_refusal(&cluster, "2 --erase --wait", "If the disk has already failed").await?;

    cluster.brokers.kill(3).await?;
    let check =
        http_get(cluster.brokers.addresses(1)?.http, "/api/v1/brokers/2/can-stop?allow_downtime", TIMEOUT)
            .await?;
    ensure!(check.body.contains(r#""safe":false"#), "{}", check.body);
    expect_refusal(&cluster, "2 --allow-downtime", "the metadata group would stop").await?;
    expect(&cluster, "broker can-stop 3", 0, "yes").await?;

    // The partition with one replica stays lost.
    let dir = cluster.brokers.dir(3)?.to_owned();
    std::fs::rename(dir.join("data"), dir.join("volume"))?;
    cluster.restart(3).await?;
    expect(&cluster, "cluster scrub", 6, "has not rebuilt 1 of its replicas").await?;
    expect(&cluster, "partition recover --all --unsafe --dry-run", 0, "any records that it had").await?;

    // The returning volume has the only copy of that partition.
    cluster.brokers.stop(3, TIMEOUT).await?;
    std::fs::remove_dir_all(dir.join("data"))?;
    std::fs::rename(dir.join("volume"), dir.join("data"))?;
    cluster.restart(3).await?;
    expect_refusal(&cluster, "3 --erase", "such as single/").await?;
    expect(&cluster, "cluster health", 10, "must be recovered").await?;
    cluster.brokers.stop(2, TIMEOUT).await?;
    ensure!(
        cluster.brokers.log_tail(2).contains("writes will fail until this broker is back"),
        "{}",
        cluster.brokers.log_tail(2)
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_and_administration_work_at_the_connection_limit() -> Result<()> {
    let cluster = TestCluster::start_with(1, &[("limits.connections", "10")]).await?;
    let addresses = cluster.brokers.addresses(1)?;
    // One address may use nine of the connections. A readiness probe can still occupy one of them at first.
    let mut held = Vec::new();
    while held.len() < 9 {
        let connect = || async { open_kafka_connection(addresses.kafka).ok() };
        held.push(eventually("an admitted connection", TIMEOUT, connect).await?);
    }
    let require_limit = async || {
        let response = http_get(addresses.http, "/api/v1/topics", TIMEOUT).await?;
        ensure!(response.body.contains("too many connections"), "{}", response.body);
        Ok(())
    };
    require_limit().await?;
    ensure!(http_get(addresses.http, "/metrics", TIMEOUT).await?.body.contains("altair_health_status"));
    expect(&cluster, "topic create orders --partitions 1", 0, "orders").await?;
    ensure!(!cli(&cluster, &[1], "produce orders value --delivery-timeout 5s").await?.status.success());
    require_limit().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn taken_kafka_port_is_a_health_condition() -> Result<()> {
    // Another test may hold the port already.
    let _taken = TcpListener::bind("127.0.0.1:9092");
    let mut cluster = TestCluster::prepare(1, &[])?;
    let config = cluster.brokers.dir(1)?.join("altair.yaml");
    std::fs::write(&config, std::fs::read_to_string(&config)?.replace("kafka:\n  addr:", "#"))?;
    cluster.restart(1).await?;
    expect(&cluster, "cluster health", 10, "set kafka.addr").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copied_data_directory_needs_an_owner_but_a_restart_does_not() -> Result<()> {
    let store = tempfile::tempdir()?;
    let url = format!("file://{}", store.path().display());
    let settings = [
        ("remote_storage.url", url.as_str()),
        ("remote_storage.cache_bytes", "64MiB"),
        ("remote_storage.upload_bytes_per_second", "1MiB"),
    ];
    let mut cluster = TestCluster::start_with(1, &settings).await?;
    expect(&cluster, "topic create t --partitions 1 --config remote_storage_enable=true", 0, "").await?;
    let dir = cluster.brokers.dir(1)?.to_owned();
    let shell = |script: &str| {
        std::process::Command::new("sh").args(["-c", script]).current_dir(&dir).status().unwrap().success()
    };
    let await_check_of_start = async |number: u32| {
        let script = format!("grep -qs '^{number} ' {}/*/directory-markers/*", store.path().display());
        eventually("the check of the ownership", TIMEOUT, || async { shell(&script).then_some(()) }).await
    };
    await_check_of_start(1).await?;
    for (number, script, code) in
        [(2, "true", 0), (3, "mv data original && cp -a original data", 10), (4, "true", 10)]
    {
        cluster.brokers.stop(1, TIMEOUT).await?;
        ensure!(shell(script));
        cluster.restart(1).await?;
        await_check_of_start(number).await?;
        expect(&cluster, "cluster health", code, if code == 0 { "healthy" } else { "may have been copied" })
            .await?;
    }
    expect(&cluster, "cluster confirm-ownership --yes", 0, "").await?;
    expect(&cluster, "cluster health", 0, "healthy").await
}
