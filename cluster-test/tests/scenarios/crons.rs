//! Cron schedules under broker failures: every tick has exactly one record.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::{Client, ConsumerConfig, Position};
use cluster_test::harness::{TestCluster, eventually, print};
use futures::future::try_join_all;
use tokio::time::Instant;
use wire::pb;

/// Generous, so that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Waits until every schedule has written another tick, and returns the metadata leader. On a busy machine,
/// unoptimized brokers fall behind the clock, so the test does not wait for them to catch up.
async fn wait_for_ticks(client: &Client) -> Result<u32> {
    let list = || async { client.crons().list().await.ok() };
    let before = eventually("the schedules", TIMEOUT, list).await?;
    eventually("a tick of every schedule", TIMEOUT, || async {
        let after = list().await?;
        before.iter().zip(&after).all(|(old, new)| new.last_tick_ms > old.last_tick_ms).then_some(())?;
        client.admin().cluster_status(pb::ClusterStatusRequest {}).await.ok()?.controller_id
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hundred_schedules_write_each_tick_once_while_brokers_are_killed() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    let crons = client.crons();
    cluster.create_topic(&client, "ticks", 3, 3).await?;
    let settings = pb::CronSettings {
        topic: "ticks".to_owned(),
        schedule: "@every 1s".to_owned(),
        catch_up_ms: Some(3_600_000),
        ..Default::default()
    };
    let create = |name: u32| {
        let (name, settings) = (name.to_string(), Some(settings.clone()));
        crons.create_cron(pb::CreateCronRequest { name, settings, ..Default::default() })
    };
    // The first schedule also creates the schedule topic.
    let mut created = vec![create(0).await?];
    created.extend(try_join_all((1..100).map(create)).await?);

    // The wait ends while the ticks of a second are being delivered. The last round kills every broker.
    for kills_all in [false, false, true] {
        let leader = wait_for_ticks(&client).await?;
        let victims = if kills_all { vec![1, 2, 3] } else { vec![leader] };
        for id in &victims {
            cluster.brokers.kill(*id).await?;
        }
        if !kills_all {
            wait_for_ticks(&client).await?;
        }
        victims.iter().try_for_each(|id| cluster.brokers.start(*id))?;
        for id in victims {
            cluster.brokers.wait_ready(id, TIMEOUT).await?;
        }
    }
    wait_for_ticks(&client).await?;

    let mut counts: BTreeMap<(String, i64), u32> = BTreeMap::new();
    let pause =
        |cron: &pb::Cron| crons.pause_cron(pb::PauseCronRequest { name: cron.name.clone(), paused: true });
    for (first, last) in created.iter().zip(try_join_all(created.iter().map(pause)).await?) {
        ensure!(last.skipped_ticks == 0, "{last:?}");
        let ticks = (first.next_ticks_ms[0]..=last.last_tick_ms.context("no tick")?).step_by(1_000);
        counts.extend(ticks.map(|tick_ms| ((first.name.clone(), tick_ms), 0)));
    }
    let mut consumer = client.consumer(ConsumerConfig::default())?;
    consumer.assign_topic("ticks").await?;
    consumer.seek_all(Position::Earliest);
    let deadline = Instant::now() + TIMEOUT;
    loop {
        // Once no delayed record is pending, the topic has every record that it will get.
        let pending = client.queues().list_scheduled(pb::ListScheduledRequest::default()).await?.waiting;
        let records = consumer.poll(Duration::from_millis(500)).await?;
        for record in &records {
            let header = |name: &str| {
                record
                    .headers
                    .iter()
                    .find(|header| header.0 == name)
                    .map(|header| String::from_utf8_lossy(&header.1).into_owned())
            };
            let (name, tick) =
                header("altair-cron").zip(header("altair-deliver-at")).context("a header is missing")?;
            let count = counts.entry((name, tick.parse()?)).or_default();
            *count += 1;
            ensure!(*count == 1, "a tick was written twice: {record:?}");
        }
        let missing = counts.iter().find(|(_, count)| **count == 0);
        if pending == 0 && records.is_empty() && missing.is_none() {
            print(&format!("{} ticks have one record each", counts.len()));
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "{pending} records are pending, and this tick has none: {missing:?}"
        );
    }
}
