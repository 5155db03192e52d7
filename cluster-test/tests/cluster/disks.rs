//! Broker behavior when the disk is full or `fsync` fails.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use client::{ProducerConfig, ProducerRecord};
use cluster_test::harness::{TestCluster, eventually};
use disk::Disk;
use wire::error_code::ErrorCode;

/// Free space that remains after the test fills the disk: less than 5% of the filesystem, but enough for the
/// broker to keep running.
const REMAINING_FREE_BYTES: u64 = 60 << 20;

/// A small separate filesystem, unmounted when dropped.
struct TempFilesystemMount(std::path::PathBuf);

impl TempFilesystemMount {
    /// `None` if this machine does not allow mounts.
    fn tmpfs(path: &std::path::Path, size: &str) -> Result<Option<Self>> {
        std::fs::create_dir_all(path)?;
        let output = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"])
            .arg(path)
            .output()?;
        Ok(output.status.success().then(|| Self(path.to_owned())))
    }
}

impl Drop for TempFilesystemMount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_rejects_writes_serves_reads_and_recovers() -> Result<()> {
    let mut cluster = TestCluster::prepare(1, &[])?;
    let data = cluster.brokers.dir(1)?.join("data");
    let Some(_mount) = TempFilesystemMount::tmpfs(&data, "2500m")? else {
        test_support::skip("this test needs permission to mount a tmpfs");
        return Ok(());
    };
    cluster.brokers.start_all(Duration::from_secs(60)).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 1, 1).await?;
    // A limit on retries ends a rejected write. A deadline could pass during an attempt, whose outcome is then unknown.
    let mut config = client::ClientConfig::new(cluster.brokers.bootstrap());
    config.retry.retries = 5;
    let producer = client::Client::connect(config).await?.producer(ProducerConfig::default())?;
    let record = || ProducerRecord::new("orders", Bytes::from_static(b"one")).partition(0);
    producer.send(record()).await?.await?;

    // Fill the disk from outside the broker until the free space is below the broker's reserve (5% here).
    let ballast = data.join("ballast");
    // An attempt fails if the broker allocates a spare WAL file after the free space was read.
    eventually("the disk to be filled", Duration::from_secs(30), || async {
        let free = disk::OsDisk::new().space(&data).ok()?.free;
        let size = free.saturating_sub(REMAINING_FREE_BYTES).to_string();
        Command::new("fallocate").args(["-l", &size]).arg(&ballast).status().ok()?.success().then_some(())
    })
    .await?;
    let error = eventually("a write to be rejected", Duration::from_secs(30), || async {
        let delivery = producer.send(record()).await.ok()?;
        delivery.await.err()
    })
    .await?;
    // The producer has used up its retries; the reason contains the broker's error.
    ensure!(error.to_string().contains(ErrorCode::StorageFull.code()), "{error}");
    ensure!(error.definite(), "a write that is rejected before the append must fail definitely: {error}");

    let mut consumer = client.consumer(client::ConsumerConfig::default())?;
    consumer.assign([("orders", 0)]).await?;
    let records = consumer.poll(Duration::from_secs(10)).await?;
    ensure!(!records.is_empty(), "reads must succeed while the disk is full");

    std::fs::remove_file(&ballast)?;
    eventually("writes to resume", Duration::from_secs(30), || async {
        let delivery = producer.send(record()).await.ok()?;
        delivery.await.ok()
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fsync_error_stops_the_broker_and_logs_the_cause() -> Result<()> {
    if Command::new("strace").arg("-V").output().is_err() {
        test_support::skip("this test needs strace");
        return Ok(());
    }
    let mut cluster = TestCluster::start(1).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 1, 1).await?;
    let local_cluster::supervise::ProcessState::Running { pid } = cluster.brokers.state(1)? else {
        panic!("the broker is not running")
    };
    let mut tracer = Command::new("strace")
        .args([
            "-f",
            "-qq",
            "-o",
            "/dev/null",
            "-e",
            "trace=fdatasync",
            "-e",
            "inject=fdatasync:error=EIO",
            "-p",
        ])
        .arg(pid.to_string())
        .spawn()?;
    let producer =
        client.producer(ProducerConfig { delivery_timeout_ms: 1_000, ..ProducerConfig::default() })?;
    let exit_code = eventually("the broker to exit", Duration::from_secs(30), || async {
        let record = ProducerRecord::new("orders", Bytes::from_static(b"one")).partition(0);
        if let Ok(delivery) = producer.send(record).await {
            let _ = delivery.await;
        }
        match cluster.brokers.state(1).ok()? {
            local_cluster::supervise::ProcessState::Exited { code, .. } => Some(code),
            _ => None,
        }
    })
    .await;
    let _ = tracer.kill();
    let _ = tracer.wait();
    ensure!(exit_code? == Some(1), "the broker must exit on its own with code 1");
    let log = cluster.brokers.log_tail(1);
    let last_line = log.lines().last().unwrap_or_default();
    ensure!(
        last_line.contains("fdatasync") || last_line.contains("sync"),
        "the last log line does not name the cause: {log}"
    );
    cluster.restart(1).await
}
