//! The cron workload. Schedules tick every second, while clients update them and add partitions to their topic.
//! Every tick must have exactly one record.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::{ConsumedRecord, ConsumerConfig, NewTopic, Position, TopicChange};
use tokio::time::Instant;
use wire::pb;

use super::workload_client::{STEP_TIMEOUT, WorkloadClient, retry};

const TOPIC: &str = "ticks";
const CRONS: u64 = 6;
const INTERVAL_MS: usize = 1_000;
/// Longer than any outage of a run, so that no tick may be skipped.
const CATCH_UP_MS: u64 = 3_600_000;
/// How long the final read continues after the last record, to find a late duplicate.
const QUIET_TIME: Duration = Duration::from_secs(3);

/// The cron workload. Its operations ignore the errors that faults cause, and return only violations.
#[derive(Debug, Default)]
pub(super) struct CronWorkload {
    /// A tick of each schedule from which on none may be missing.
    first_ticks: Mutex<BTreeMap<String, i64>>,
}

impl CronWorkload {
    pub(super) async fn set_up(&self, client: &WorkloadClient) -> Result<()> {
        client.create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
        for number in 0..CRONS {
            let settings = pb::CronSettings {
                topic: TOPIC.to_owned(),
                schedule: "@every 1s".to_owned(),
                key: (number % 2 == 0).then(|| number.to_string().into()),
                catch_up_ms: Some(CATCH_UP_MS),
                ..Default::default()
            };
            let name = number.to_string();
            let request =
                pb::CreateCronRequest { name: name.clone(), settings: Some(settings), ..Default::default() };
            let cron = retry(async || match client.sdk.crons().create_cron(request.clone()).await {
                Ok(cron) => Ok(cron),
                Err(_) => Ok(client
                    .sdk
                    .crons()
                    .describe_cron(pb::DescribeCronRequest { name: name.clone() })
                    .await?),
            });
            let first_ms = *cron.await?.next_ticks_ms.first().context("the schedule has no tick")?;
            self.first_ticks.lock().unwrap_or_else(PoisonError::into_inner).insert(name, first_ms);
        }
        Ok(())
    }

    pub(super) async fn run(client: &WorkloadClient) -> Result<()> {
        let update = client.repeat(2_000, async || {
            // The expressions have the same ticks, but a new one makes the broker compute the next tick again.
            let schedule =
                if client.random.range(0..2) == 0 { "@every 1s" } else { "@every 1000ms" }.to_owned();
            let request = pb::UpdateCronRequest {
                name: client.random.range(0..CRONS).to_string(),
                settings: Some(pb::CronSettings { schedule, ..Default::default() }),
                fields: vec!["schedule".to_owned()],
                dry_run: false,
            };
            drop(client.sdk.crons().update_cron(request).await);
            Ok(())
        });
        let grow = client.repeat(15_000, async || {
            let change = TopicChange::new(TOPIC).partitions(u32::try_from(client.random.range(2..5))?);
            drop(client.sdk.admin().alter_topic(change).await);
            Ok(())
        });
        tokio::try_join!(biased; update, grow).map(drop)
    }

    /// Waits until the schedules have caught up, pauses them, and counts the records of each tick.
    pub(super) async fn finish(&self, client: &WorkloadClient) -> Result<String> {
        let first_ticks = self.first_ticks.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let status =
            retry(async || Ok(client.sdk.admin().cluster_status(pb::ClusterStatusRequest {}).await?));
        let (now_ms, crons, mut expected) = (status.await?.time_ms, client.sdk.crons(), Vec::new());
        for (name, first_ms) in first_ticks {
            let paused = retry(async || {
                let cron = crons.describe_cron(pb::DescribeCronRequest { name: name.clone() }).await?;
                ensure!(
                    cron.last_tick_ms > Some(now_ms),
                    "schedule {name} is stuck at {:?}",
                    cron.last_tick_ms
                );
                Ok(crons.pause_cron(pb::PauseCronRequest { name: name.clone(), paused: true }).await?)
            });
            let last_ms = paused.await?.last_tick_ms.unwrap_or(now_ms);
            expected.extend((first_ms..=last_ms).step_by(INTERVAL_MS).map(|tick_ms| (name.clone(), tick_ms)));
        }
        let mut consumer = client.sdk.consumer(ConsumerConfig::default())?;
        consumer.assign_topic(TOPIC).await?;
        consumer.seek_all(Position::Earliest);
        let (mut offsets, mut last_read) = (BTreeMap::new(), Instant::now());
        loop {
            for record in consumer.poll(Duration::from_secs(1)).await? {
                let (tick, position) = (parse_tick(&record)?, (record.partition, record.offset));
                let earlier = offsets.insert(tick.clone(), position);
                ensure!(
                    earlier.is_none(),
                    "tick {tick:?} was written twice, at {earlier:?} and {position:?}"
                );
                last_read = Instant::now();
            }
            match expected.iter().find(|tick| !offsets.contains_key(*tick)) {
                Some(tick) => ensure!(last_read.elapsed() < STEP_TIMEOUT, "tick {tick:?} has no record"),
                None if last_read.elapsed() >= QUIET_TIME => return Ok(format!("{} ticks", offsets.len())),
                None => {}
            }
        }
    }
}

/// The schedule and the time of a record.
fn parse_tick(record: &ConsumedRecord) -> Result<(String, i64)> {
    let header = |name: &str| {
        let (_, value) = record
            .headers
            .iter()
            .find(|(key, _)| key == name)
            .with_context(|| format!("no header {name}"))?;
        anyhow::Ok(String::from_utf8(value.to_vec())?)
    };
    Ok((header("altair-cron")?, header("altair-deliver-at")?.parse()?))
}
