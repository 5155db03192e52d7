//! Invalid input on every port, and operator mistakes. The broker must return a clear error or close the
//! connection, and a running broker must keep running.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, altair, run};
use disk::OsDisk;
use local_cluster::supervise::{ProcessState, http_get};
use raft_store::{DATA_DIR_FORMAT, ENCRYPTED_DATA_DIR_FORMAT, NodeIdentity};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Maximum time for which the broker may keep a connection open after receiving invalid input.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(40);

/// Returns random bytes and malformed HTTP/1, HTTP/2, TLS and Kafka requests.
fn malformed_payloads() -> Vec<Vec<u8>> {
    let mut noise = Vec::new();
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    for _ in 0..65_536 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        noise.push(state.to_le_bytes()[0]);
    }
    let mut preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    preface.extend_from_slice(&settings);
    // An HTTP/2 HEADERS frame that declares a length of 16 MiB minus one byte and is then truncated.
    let mut oversized = preface.clone();
    oversized.extend_from_slice(&[0xff, 0xff, 0xff, 1, 4, 0, 0, 0, 1]);
    oversized.extend_from_slice(&noise[..1000]);
    let mut truncated = preface.clone();
    truncated.extend_from_slice(&[0, 1, 0, 1, 4, 0]);
    vec![
        noise.clone(),
        vec![0; 100_000],
        vec![0xff; 100_000],
        b"GET / HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999999999999999\r\n\r\n".to_vec(),
        b"GET /health HTTP/9.9\r\n\r\n".to_vec(),
        b"POST /altair.v1.Broker/Produce HTTP/1.1\r\nHost: \xff\xfe\r\n\r\n".to_vec(),
        [b"GET /".to_vec(), vec![b'a'; 100_000], b" HTTP/1.1\r\n\r\n".to_vec()].concat(),
        preface,
        oversized,
        truncated,
        [b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(), noise[..500].to_vec()].concat(),
        // A Kafka request that declares a length of 2 GiB.
        [vec![0x7f, 0xff, 0xff, 0xff, 0, 18, 0, 3], noise[..100].to_vec()].concat(),
        Vec::new(),
    ]
}

/// Sends `payload`, then waits until the broker closes the connection, with or without a response.
async fn send_and_await_close(address: SocketAddr, payload: &[u8]) -> Result<()> {
    let mut stream = TcpStream::connect(address).await.with_context(|| format!("connecting to {address}"))?;
    // The broker may close the connection during the write, which is acceptable.
    let _ = stream.write_all(payload).await;
    let _ = stream.shutdown().await;
    let mut response = Vec::new();
    let read = tokio::time::timeout(CLOSE_TIMEOUT, stream.take(1 << 20).read_to_end(&mut response)).await;
    ensure!(
        read.is_ok(),
        "{address} kept the connection open for {CLOSE_TIMEOUT:?} after the client closed it"
    );
    Ok(())
}

fn resident_bytes(pid: u32) -> Result<u64> {
    let statm = std::fs::read_to_string(format!("/proc/{pid}/statm"))?;
    let pages: u64 = statm.split_whitespace().nth(1).context("statm")?.parse()?;
    Ok(pages * 4096)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_input_on_any_port_closes_only_that_connection() -> Result<()> {
    let mut cluster = TestCluster::start(1).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 1, 1).await?;
    let addresses = cluster.brokers.addresses(1)?;
    let ProcessState::Running { pid } = cluster.brokers.state(1)? else {
        panic!("the broker is not running")
    };
    for payload in malformed_payloads() {
        for address in [addresses.grpc, addresses.http, addresses.peer] {
            send_and_await_close(address, &payload).await?;
        }
    }
    let before = resident_bytes(pid)?;
    for _ in 0..20 {
        for payload in malformed_payloads() {
            for address in [addresses.grpc, addresses.http, addresses.peer] {
                send_and_await_close(address, &payload).await?;
            }
        }
    }
    let after = resident_bytes(pid)?;
    ensure!(after < before + (32 << 20), "resident memory grew from {before} to {after} bytes");
    let ready = http_get(addresses.http, "/health/ready", Duration::from_secs(5)).await?;
    ensure!(ready.status == 200, "{ready:?}");
    let log = std::fs::read_to_string(cluster.brokers.dir(1)?.join("broker.log"))?;
    ensure!(!log.contains("panicked"), "{log}");
    cluster.create_topic(&client, "after", 1, 1).await?;
    ensure!(
        cluster.brokers.stop(1, Duration::from_secs(20)).await?,
        "the broker did not shut down gracefully"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_broker_on_the_same_data_directory_fails_to_start() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let data = cluster.brokers.dir(1)?.join("data");
    let args = [
        "serve".to_owned(),
        "--data-dir".to_owned(),
        data.display().to_string(),
        "--set".to_owned(),
        "grpc.addr=127.0.0.1:0".to_owned(),
        "--set".to_owned(),
        "http.addr=127.0.0.1:0".to_owned(),
        "--set".to_owned(),
        "peer.addr=127.0.0.1:0".to_owned(),
    ];
    let output = run(altair(), args, None).await?;
    let printed =
        String::from_utf8_lossy(&output.stderr).into_owned() + &String::from_utf8_lossy(&output.stdout);
    ensure!(!output.status.success(), "the second broker started: {printed}");
    ensure!(printed.contains("another broker is running in"), "{printed}");
    let ready = http_get(cluster.brokers.addresses(1)?.http, "/health/ready", Duration::from_secs(5)).await?;
    ensure!(ready.status == 200, "the first broker is no longer ready: {ready:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_with_data_from_another_cluster_fails_to_start() -> Result<()> {
    // Copy the data directory of a single-broker cluster, then give it to a member of a three-broker cluster.
    let foreign_data = {
        let mut other_cluster = TestCluster::start(1).await?;
        other_cluster.brokers.stop(1, Duration::from_secs(20)).await?;
        let copy_dir = tempfile::tempdir()?;
        let copied = Command::new("cp")
            .arg("-a")
            .arg(other_cluster.brokers.dir(1)?.join("data"))
            .arg(copy_dir.path())
            .status()?;
        ensure!(copied.success());
        copy_dir
    };
    let mut cluster = TestCluster::start(3).await?;
    cluster.brokers.stop(3, Duration::from_secs(20)).await?;
    let data = cluster.brokers.dir(3)?.join("data");
    std::fs::remove_dir_all(&data)?;
    let moved = Command::new("cp").arg("-a").arg(foreign_data.path().join("data")).arg(&data).status()?;
    ensure!(moved.success());
    let properties = std::fs::read_to_string(data.join("meta.properties"))?;
    cluster.brokers.start(3)?;
    let error = cluster.brokers.wait_ready(3, Duration::from_secs(30)).await.unwrap_err().to_string();
    ensure!(error.contains("cluster") || error.contains("node.id"), "{error}");
    ensure!(
        std::fs::read_to_string(data.join("meta.properties"))? == properties,
        "meta.properties was modified"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn missing_meta_properties_fails_startup_with_a_hint() -> Result<()> {
    let mut cluster = TestCluster::start(1).await?;
    cluster.brokers.stop(1, Duration::from_secs(20)).await?;
    let properties = cluster.brokers.dir(1)?.join("data/meta.properties");
    let original = std::fs::read(&properties)?;
    std::fs::remove_file(&properties)?;
    cluster.brokers.start(1)?;
    let error = cluster.brokers.wait_ready(1, Duration::from_secs(30)).await.unwrap_err().to_string();
    ensure!(error.contains("no meta.properties") && error.contains("Restore meta.properties"), "{error}");
    std::fs::write(&properties, original)?;
    cluster.brokers.start(1)?;
    cluster.brokers.wait_ready(1, Duration::from_secs(30)).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_data_format_is_upgraded_and_newer_format_is_rejected() -> Result<()> {
    let mut cluster = TestCluster::start(1).await?;
    cluster.brokers.stop(1, Duration::from_secs(20)).await?;
    let data = cluster.brokers.dir(1)?.join("data");
    let load_identity =
        || -> Result<_> { NodeIdentity::load(&OsDisk, &data)?.context("meta.properties is missing") };
    NodeIdentity { format: 1, ..load_identity()? }.save(&OsDisk, &data)?;
    cluster.brokers.start(1)?;
    cluster.brokers.wait_ready(1, Duration::from_secs(30)).await?;
    ensure!(load_identity()?.format == DATA_DIR_FORMAT);
    cluster.brokers.stop(1, Duration::from_secs(20)).await?;
    let path = raft_store::data_dir_layout::meta_properties(&data);
    let text = std::fs::read_to_string(&path)?;
    let (body, _) = text.split_once("crc32c=").context("meta.properties has no checksum")?;
    let newer = body.replace(
        &format!("format={DATA_DIR_FORMAT}\n"),
        &format!("format={}\n", ENCRYPTED_DATA_DIR_FORMAT + 1),
    );
    std::fs::write(&path, format!("{newer}crc32c={:08x}\n", crc32c::crc32c(newer.as_bytes())))?;
    cluster.brokers.start(1)?;
    let error = cluster.brokers.wait_ready(1, Duration::from_secs(30)).await.unwrap_err().to_string();
    ensure!(error.contains("only supports formats up to"), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_config_is_rejected_with_file_line_and_suggestion() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("altair.yaml");
    for (text, expected) in [
        ("node:\n  id: 1\nstorage:\n  segment_byte: 1MiB\n", ["altair.yaml", "segment_bytes", "4"]),
        ("node:\n  id: seven\n", ["altair.yaml", "id", "2"]),
        ("cluster:\n  seeds: [\"127.0.0.1:1\"]\n", ["cluster.bootstrap_expect", "cluster.seeds", "try:"]),
    ] {
        std::fs::write(&path, text)?;
        let output = run(altair(), ["serve", "--config", &path.display().to_string()], None).await?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.code() == Some(2), "{:?}: {stderr}", output.status);
        for fragment in expected {
            ensure!(stderr.contains(fragment), "{fragment:?} not found in:\n{stderr}");
        }
    }
    Ok(())
}
