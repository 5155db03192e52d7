//! Writes several times the limit of the WAL while the disk of one broker hangs or is slow.
//!
//! With `ALTAIR_FULL_SIZE` set, the tests write 3 GiB with default settings.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Buf;
use client::{
    Client, ClientConfig, ConsumerConfig, NewTopic, Position, Producer, ProducerConfig, ProducerRecord,
};
use cluster_test::chaos::degradation::Degradation;
use cluster_test::chaos::fabric::{ChaosClusterSpec, ClusterWithFaultNetwork, NetworkBackendKind};
use cluster_test::harness::{altair, eventually};
use futures::future::try_join_all;
use tokio::time::{Instant, timeout};
use wire::pb;

const TOPIC: &str = "orders";
const PARTITIONS: u32 = 6;
const FAULTY_BROKER: u32 = 3;
const RECORD_BYTES: usize = 256 << 10;
/// Generous, so that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_continue_past_a_hung_disk() -> Result<()> {
    write_past(Degradation::HungFsync).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_continue_past_a_slow_disk() -> Result<()> {
    write_past(Degradation::SlowFsync(1_500)).await
}

#[expect(clippy::print_stdout, reason = "the run at full size reports its figures")]
async fn write_past(fault: Degradation) -> Result<()> {
    let small_wal = [("storage.wal_outstanding_max", "128MiB"), ("storage.wal_file_bytes", "32MiB")];
    let (total_bytes, catch_up_interval_ms, settings): (usize, _, _) =
        match std::env::var_os("ALTAIR_FULL_SIZE") {
            Some(_) => (3 << 30, 150, BTreeMap::new()),
            None => {
                (256 << 20, 2_000, small_wal.map(|(key, value)| (key.to_owned(), value.to_owned())).into())
            }
        };
    let dir = tempfile::tempdir()?;
    let spec = ChaosClusterSpec {
        brokers: 3,
        dir: dir.path().to_owned(),
        binary: altair(),
        settings,
        adjustable_fsyncs: true,
        ..ChaosClusterSpec::default()
    };
    let mut fabric = ClusterWithFaultNetwork::prepare(NetworkBackendKind::Direct, &spec, 1).await?;
    fabric.cluster.start_all(TIMEOUT).await?;
    let client = Client::connect(ClientConfig::new(fabric.client_config(|_| true).bootstrap)).await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS).replication_factor(3)).await?;
    eventually("a healthy cluster", TIMEOUT, || async {
        has_verdict(&client, "healthy").await.then_some(())
    })
    .await?;
    let mut writer = RoundWriter {
        producer: client.producer(ProducerConfig::default())?,
        rounds: 0,
        slowest: Duration::ZERO,
    };

    fault.set_active(&mut fabric, FAULTY_BROKER, true)?;
    let started = Instant::now();
    for _ in 0..total_bytes / RECORD_BYTES / PARTITIONS as usize {
        writer.write().await?;
    }
    println!(
        "{fault:?}: {total_bytes} bytes in {:?}, slowest write {:?}",
        started.elapsed(),
        std::mem::take(&mut writer.slowest)
    );
    eventually("the fault to be reported", TIMEOUT, || async {
        has_verdict(&client, "degraded").await.then_some(())
    })
    .await?;

    fault.set_active(&mut fabric, FAULTY_BROKER, false)?;
    let (started, mut pace) =
        (Instant::now(), tokio::time::interval(Duration::from_millis(catch_up_interval_ms)));
    while !has_verdict(&client, "healthy").await {
        ensure!(started.elapsed() < 5 * TIMEOUT, "the broker did not catch up under load");
        pace.tick().await;
        writer.write().await?;
    }
    println!("{fault:?}: healthy after {:?}, slowest write {:?}", started.elapsed(), writer.slowest);
    // A disk that is only slow can keep up with unoptimized brokers.
    if fault == Degradation::HungFsync || spec.settings.is_empty() {
        let log = std::fs::read_to_string(fabric.cluster.dir(FAULTY_BROKER)?.join("broker.log"))?;
        ensure!(log.contains("installed snapshot"), "the writes waited for the faulty broker");
    }
    read_from_recovered_broker(&client, writer.rounds).await
}

/// Writes one numbered record to every partition in each round.
struct RoundWriter {
    producer: Producer,
    rounds: u64,
    slowest: Duration,
}

impl RoundWriter {
    async fn write(&mut self) -> Result<()> {
        let (started, value) = (Instant::now(), self.rounds.to_be_bytes().repeat(RECORD_BYTES / 8));
        let send = async |partition| {
            anyhow::Ok(
                self.producer
                    .send(ProducerRecord::new(TOPIC, value.clone()).partition(partition))
                    .await?
                    .await?,
            )
        };
        timeout(TIMEOUT, try_join_all((0..PARTITIONS).map(send))).await.context("the writes stalled")??;
        self.rounds += 1;
        self.slowest = self.slowest.max(started.elapsed());
        Ok(())
    }
}

async fn has_verdict(client: &Client, verdict: &str) -> bool {
    client
        .admin()
        .cluster_status(pb::ClusterStatusRequest {})
        .await
        .is_ok_and(|status| status.verdict == verdict)
}

/// Reads every record. The recovered broker serves the partitions that it leads again.
async fn read_from_recovered_broker(client: &Client, rounds: u64) -> Result<()> {
    eventually("the broker to lead again", TIMEOUT, || async {
        let topics = client.admin().metadata(vec![TOPIC.to_owned()]).await.ok()?.topics;
        topics
            .first()?
            .partitions
            .iter()
            .any(|partition| partition.leader == Some(FAULTY_BROKER))
            .then_some(())
    })
    .await?;
    let mut consumer = client.consumer(ConsumerConfig::default())?;
    consumer.assign_topic(TOPIC).await?;
    consumer.seek_all(Position::Offset(0));
    let mut next = [0; PARTITIONS as usize];
    while next != [rounds; PARTITIONS as usize] {
        let records = consumer.poll(TIMEOUT).await?;
        ensure!(!records.is_empty(), "read only {next:?} of {rounds} records");
        for record in records {
            let expected = &mut next[record.partition as usize];
            ensure!(
                record.value.unwrap_or_default().try_get_u64()? == *expected,
                "record {expected} is missing"
            );
            *expected += 1;
        }
    }
    Ok(())
}
