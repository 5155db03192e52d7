//! The tiered storage workload. It enables tiering on the topics of the other workloads, whose checks then cover
//! remote records. Each of its own topics loses remote records in a different way.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::{ErrorCode, NewTopic, TopicChange};
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};
use wire::pb;

use super::tiered_topic::{ABORTED_VALUE, DeletionLimit, TieredTopic};
use super::workload_client::{WorkloadClient, retry, run_until};
use crate::sim::kafka_client::delete_records;
use crate::sim::kafka_transaction::KafkaTransaction;
use crate::sim::random::pick;
use crate::sim::remote_storage::{RemoteLogState, SimBucket};
use crate::sim::sim_cluster::SimCluster;
use crate::sim::workload_plan::TOPIC;

/// The topic with `DeleteRecords` requests and aborted transactions.
const TRIMMED: &str = "tiered.trimmed";
/// The topic with a short total retention.
const EXPIRING: &str = "tiered.expiring";
/// The topic whose tiering and uploads are switched off and on.
const SWITCHED: &str = "tiered.switched";
/// The topic that is deleted, restored and deleted permanently.
const DELETED: &str = "tiered.deleted";
const TOPICS: [&str; 4] = [TRIMMED, EXPIRING, SWITCHED, DELETED];

const ENABLE: &str = "remote_storage_enable";
const COPY_DISABLE: &str = "remote_log_copy_disable";
const RETENTION_LIMITS: [DeletionLimit; 2] =
    [DeletionLimit::OlderThan(Duration::from_secs(6)), DeletionLimit::BeyondBytes(8 << 10)];
/// A request that takes longer may have been sent twice, and its first copy may still take effect.
const SINGLE_ATTEMPT_DURATION: Duration = Duration::from_millis(500);

/// The tiered storage workload, which runs on the first client machine.
#[derive(Debug, Default)]
pub(super) struct TieredStorageWorkload {
    topics: OnceLock<Vec<TieredTopic>>,
    /// True if a request that switches tiering off, or that deletes the topic, may still be in flight.
    is_switch_uncertain: AtomicBool,
    is_deletion_uncertain: AtomicBool,
}

impl TieredStorageWorkload {
    pub(super) async fn set_up(&self, client: &WorkloadClient, bucket: &SimBucket) -> Result<()> {
        retry(async || Ok(client.sdk.admin().alter_topic(enable_tiering(client, TOPIC)).await?)).await?;
        let topics = try_join_all(TOPICS.map(|name| create_topic(client, bucket, name))).await?;
        self.topics.get_or_init(|| topics);
        Ok(())
    }

    pub(super) async fn run(&self, client: &WorkloadClient) -> Result<()> {
        let topics = self.for_each_topic(async |topic| {
            let operate = client.repeat(4_000, async || {
                // Faults can make any operation fail.
                drop(self.operate(client, topic).await);
                Ok(())
            });
            tokio::try_join!(biased; run_clients(client, topic), operate).map(drop)
        });
        tokio::try_join!(biased; topics, enable_tiering_on_new_topics(client)).map(drop)
    }

    /// Requires that each topic serves remote records, and then loses them. Returns a summary for the trace.
    pub(super) async fn finish(&self, client: &WorkloadClient) -> Result<String> {
        self.for_each_topic(async |topic| match topic.name {
            TRIMMED => {
                read_remote_records(client, topic).await?;
                retry(async || trim(client, topic).await).await?;
                topic.read_all(client).await
            }
            EXPIRING => {
                wait_for(client, topic, "no record expires", |state| state.log_start > 0).await?;
                topic.read_all(client).await
            }
            SWITCHED => {
                retry(async || self.switch_on(client, topic).await).await?;
                read_remote_records(client, topic).await?;
                retry(async || self.switch_off(client, topic).await).await?;
                wait_for(client, topic, "the remote segments remain", |state| state.remote_end().is_none())
                    .await?;
                topic.read_all(client).await
            }
            _ => {
                wait_for(client, topic, "nothing is uploaded", |_| true).await?;
                retry(async || delete(client, topic).await).await
            }
        })
        .await?;
        let log_starts: Vec<u64> =
            self.topics.get().into_iter().flatten().map(TieredTopic::log_start).collect();
        Ok(format!("{TOPICS:?} start at {log_starts:?}"))
    }

    async fn for_each_topic(&self, phase: impl AsyncFn(&TieredTopic) -> Result<()>) -> Result<()> {
        let (topics, phase) = (self.topics.get().context("the topics were not created")?, &phase);
        let runs = topics.iter().map(|topic| async move { Box::pin(phase(topic)).await.context(topic.name) });
        try_join_all(runs).await.map(drop)
    }

    async fn operate(&self, client: &WorkloadClient, topic: &TieredTopic) -> Result<()> {
        let pause = |max_ms| sleep(Duration::from_millis(client.random.range(0..max_ms)));
        topic.committed_state().context("nothing is uploaded yet")?;
        match topic.name {
            TRIMMED => trim(client, topic).await,
            SWITCHED => {
                if client.random.range(0..4) == 0 {
                    drop(
                        client
                            .sdk
                            .admin()
                            .alter_topic(TopicChange::new(SWITCHED).config(COPY_DISABLE, true))
                            .await,
                    );
                } else {
                    drop(self.switch_off(client, topic).await);
                }
                pause(2_000).await;
                retry(async || self.switch_on(client, topic).await).await?;
                pause(4_000).await;
                Ok(())
            }
            DELETED => {
                track_uncertainty(&self.is_deletion_uncertain, delete(client, topic)).await?;
                // The pause can exceed the undelete period.
                pause(4_000).await;
                let request = pb::UndeleteTopicRequest { name: DELETED.to_owned(), ..Default::default() };
                client.sdk.admin().undelete_topic(request).await?;
                topic.count("restored_topics");
                if !self.is_deletion_uncertain.load(Ordering::Relaxed) {
                    topic.bucket.state().checker.on_topic_restored(&topic.id);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    async fn switch_off(&self, client: &WorkloadClient, topic: &TieredTopic) -> Result<()> {
        topic.ledger().limit = DeletionLimit::BelowOffset(u64::MAX);
        let change =
            TopicChange::new(topic.name).config(ENABLE, false).config("remote_log_delete_on_disable", true);
        let request = async { Ok(client.sdk.admin().alter_topic(change).await.map(drop)?) };
        track_uncertainty(&self.is_switch_uncertain, request).await?;
        topic.count("switches_off");
        Ok(())
    }

    /// Switches tiering on. No earlier switch may discard the records that are written afterwards.
    async fn switch_on(&self, client: &WorkloadClient, topic: &TieredTopic) -> Result<()> {
        let change = TopicChange::new(topic.name).config(ENABLE, true).config(COPY_DISABLE, false);
        client.sdk.admin().alter_topic(change).await?;
        let mut ledger = topic.ledger();
        if matches!(ledger.limit, DeletionLimit::BelowOffset(u64::MAX))
            && !self.is_switch_uncertain.load(Ordering::Relaxed)
        {
            ledger.limit = DeletionLimit::BelowOffset(ledger.sent);
        }
        Ok(())
    }
}

fn enable_tiering(client: &WorkloadClient, name: &str) -> TopicChange {
    let (key, value) = pick(
        &client.random,
        &[("local_retention_ms", 1), ("local_retention_ms", 2_000), ("local_retention_bytes", 1_024)],
    );
    let change = TopicChange::new(name).config(ENABLE, true).config("local_retention_ms", 4_000);
    change.config(key, value)
}

async fn create_topic(
    client: &WorkloadClient,
    bucket: &SimBucket,
    name: &'static str,
) -> Result<TieredTopic> {
    let limit = if name == EXPIRING {
        pick(&client.random, &RETENTION_LIMITS)
    } else {
        DeletionLimit::BelowOffset(0)
    };
    let topic = NewTopic::new(name).partitions(1).config(ENABLE, true).config("local_retention_ms", 500);
    let topic = match limit {
        // After a restart, a segment that was written without tiering can look up to ten minutes younger.
        DeletionLimit::BelowOffset(_) if name == SWITCHED => topic.config("local_retention_bytes", 1_024),
        DeletionLimit::BelowOffset(_) => topic,
        DeletionLimit::OlderThan(age) => topic.config("retention_ms", age.as_millis()),
        DeletionLimit::BeyondBytes(bytes) => topic.config("retention_bytes", bytes),
    };
    client.create_topic(topic).await?;
    let id = retry(async || Ok(client.sdk.admin().topic(name).await?.id)).await?;
    Ok(TieredTopic::new(name, id, bucket.clone(), limit))
}

/// Enables tiering on the other topics, which already have records. Compacted topics reject it.
async fn enable_tiering_on_new_topics(client: &WorkloadClient) -> Result<()> {
    let mut done: BTreeSet<String> = TOPICS.into_iter().chain([TOPIC]).map(str::to_owned).collect();
    loop {
        sleep(Duration::from_secs(2)).await;
        for topic in client.sdk.admin().topics().await.unwrap_or_default() {
            if !done.contains(&topic.name) {
                let result = client.sdk.admin().alter_topic(enable_tiering(client, &topic.name)).await;
                done.extend((!result.is_err_and(|error| error.retriable())).then_some(topic.name));
            }
        }
    }
}

/// Writes and reads until a check fails.
async fn run_clients(client: &WorkloadClient, topic: &TieredTopic) -> Result<()> {
    let write = client.repeat(400, async || topic.write(client).await);
    let read = client.repeat(800, async || topic.read_random(client).await);
    let abort = client.repeat(2_000, async || {
        if topic.name == TRIMMED
            && let Ok(transaction) = KafkaTransaction::write(
                &client.sdk,
                SimCluster::Original,
                TRIMMED,
                TRIMMED,
                b"",
                ABORTED_VALUE,
            )
            .await
        {
            sleep(Duration::from_millis(client.random.range(0..1_500))).await;
            drop(transaction.end(false).await);
        }
        Ok(())
    });
    tokio::try_join!(biased; write, read, abort).map(drop)
}

async fn wait_for(
    client: &WorkloadClient,
    topic: &TieredTopic,
    problem: &str,
    condition: impl Fn(&RemoteLogState) -> bool,
) -> Result<()> {
    run_until(run_clients(client, topic), || {
        let state = topic.committed_state();
        ensure!(state.as_ref().is_some_and(&condition), "{problem}: {}", state.unwrap_or_default());
        Ok(())
    })
    .await
}

/// Waits until the records that were written so far are only in remote storage, and reads them.
async fn read_remote_records(client: &WorkloadClient, topic: &TieredTopic) -> Result<()> {
    let end = topic.ledger().acked_end();
    let is_remote = |state: &RemoteLogState| state.local_start >= end.max(state.log_start + 1);
    wait_for(client, topic, "the records stay local", is_remote).await?;
    topic.read_all(client).await
}

/// Deletes some of the remote records, or all records, which overtakes a running upload.
async fn trim(client: &WorkloadClient, topic: &TieredTopic) -> Result<()> {
    let leader = topic.partition_info(client).await?.leader.context("the partition has no leader")?;
    let state = topic.committed_state().unwrap_or_default();
    let remote = client.random.range(state.log_start + 1..state.local_start);
    let offset = {
        let mut ledger = topic.ledger();
        let offset = pick(&client.random, &[remote, remote, ledger.acked_end()]);
        if let DeletionLimit::BelowOffset(limit) = &mut ledger.limit {
            *limit = offset.max(*limit);
        }
        offset
    };
    ensure!(
        delete_records(leader, topic.name, 0, offset).await?,
        "failed to delete the records below {offset}"
    );
    topic.count("record_deletions");
    Ok(())
}

async fn delete(client: &WorkloadClient, topic: &TieredTopic) -> Result<()> {
    topic.bucket.state().checker.on_topic_deleting(&topic.id);
    let request = pb::DeleteTopicRequest { name: topic.name.to_owned(), dry_run: false };
    match client.sdk.admin().delete_topic(request).await {
        Err(error) if error.code() != ErrorCode::UnknownTopic => Err(error.into()),
        _ => Ok(()),
    }
}

/// Sets `is_uncertain` unless the request succeeds at its first attempt, also if the future is dropped.
async fn track_uncertainty(
    is_uncertain: &AtomicBool,
    request: impl Future<Output = Result<()>>,
) -> Result<()> {
    let (was_uncertain, started_at) = (is_uncertain.swap(true, Ordering::Relaxed), Instant::now());
    Box::pin(request).await?;
    is_uncertain.store(was_uncertain || started_at.elapsed() > SINGLE_ATTEMPT_DURATION, Ordering::Relaxed);
    Ok(())
}
