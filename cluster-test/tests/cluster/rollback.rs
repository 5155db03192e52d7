//! Upgrade rollback: the brokers of a cluster on a released version are upgraded to the current build one at
//! a time and then downgraded again. A workload runs throughout, and its history is checked at the end.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Client, ClientConfig, NewQueue};
use cluster_test::harness::{TestCluster, altair, altair_cli, eventually, run};
use engine::metadata::feature_level::QUEUES;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use verify::check::check;
use verify::history::HistoryRecorder;
use verify::workload::{
    FinalReadSpec, GroupDrainSpec, GroupMemberSpec, ProgressCountersHandle, RawWriterSpec, Workload,
    WorkloadProgressSnapshot, WorkloadSpec, WorkloadTopic, drain_group, final_read,
};
use wire::error_code::ErrorCode;
use wire::pb;

use crate::upgrade::{OLDEST_RELEASE, released_binary};

const TOPIC: &str = "orders";
const PARTITIONS: u32 = 3;
const BROKERS: u32 = 3;
/// Generous, so that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A released build to roll back to.
struct Release {
    commit: &'static str,
    /// The version that `cluster upgrade status` offers for a rollback.
    version: &'static str,
    level: u32,
}

fn workload_spec(bootstrap: Vec<String>, topics: Vec<WorkloadTopic>) -> WorkloadSpec {
    let clients = Arc::new(move |worker| ClientConfig {
        random_seed: Some(u64::from(worker)),
        ..ClientConfig::new(bootstrap.clone())
    });
    let member = GroupMemberSpec { session_timeout_ms: 10_000, ..GroupMemberSpec::default() };
    let mut spec = WorkloadSpec::new(5, clients, topics);
    (spec.members, spec.raw_writers) = (vec![member; 2], vec![RawWriterSpec::default()]);
    spec
}

/// Waits until every worker and every partition has made progress.
async fn wait_for_progress(progress: &ProgressCountersHandle) -> Result<()> {
    let before = progress.snapshot();
    let has_progressed = |current: &WorkloadProgressSnapshot| {
        current.idle_workers(&before).is_empty() && current.idle_partitions(&before).is_empty()
    };
    eventually("progress of every worker and partition", TIMEOUT, || async {
        has_progressed(&progress.snapshot()).then_some(())
    })
    .await
}

/// Waits until all replicas are in sync. Only then may the next broker be stopped.
async fn wait_for_full_isr(cluster: &TestCluster, client: &Client) -> Result<()> {
    eventually("replicas in sync on every broker", TIMEOUT, || async {
        for partition in 0..PARTITIONS {
            let current = cluster.describe_partition(client, TOPIC, partition).await?;
            current.leader.filter(|_| current.isr.len() == 3)?;
        }
        Some(())
    })
    .await?;
    cluster.wait_healthy(client).await
}

async fn restart_with_binary(
    cluster: &mut TestCluster,
    client: &Client,
    id: u32,
    binary: &Path,
) -> Result<()> {
    ensure!(cluster.brokers.stop(id, TIMEOUT).await?, "broker {id} had to be killed");
    cluster.set_binary(id, binary)?;
    cluster.restart(id).await?;
    wait_for_full_isr(cluster, client).await
}

async fn upgrade_phase(client: &Client, release: &Release) -> Result<(String, BTreeSet<u32>)> {
    let status = client.admin().upgrade_status(pb::UpgradeStatusRequest {}).await?;
    // A broker of the release can respond too. It knows neither the new features nor its own release name.
    let is_from_release = status.phase == "rolling" && status.gains.is_empty();
    let back_to = (!is_from_release).then_some(release.version);
    ensure!(status.feature_level == release.level && status.back_to.as_deref() == back_to, "{status:?}");
    let is_upgraded = |broker: &&pb::BrokerVersion| broker.feature_level > Some(status.feature_level);
    let upgraded = status.brokers.iter().filter(is_upgraded).map(|broker| broker.id).collect();
    Ok((status.phase, upgraded))
}

/// Checks that features of the new version are rejected with a hint before finalization, and that the command
/// named in the hint explains the next step.
async fn assert_new_features_rejected(cluster: &TestCluster, client: &Client) -> Result<()> {
    let queue = client.queues().create_queue(NewQueue::new("billing").topic(TOPIC)).await;
    let user = pb::PutUserRequest { name: "alice".to_owned(), ..Default::default() };
    let user = client.security().put_user(user).await.map(drop);
    let topic = pb::UndeleteTopicRequest { name: "gone".to_owned(), ..Default::default() };
    let topic = client.admin().undelete_topic(topic).await.map(drop);
    for result in [queue.map(drop), user, topic] {
        let error = result.err().context("a feature that the old version lacks was accepted")?.into_api();
        let has_hint = error.code.command() == Some("altair-cli cluster upgrade status");
        ensure!(error.code == ErrorCode::NotSupported && has_hint, "{error:?}");
    }
    let addresses = cluster.brokers.bootstrap().join(",");
    let output = run(altair_cli(), ["--addr", &addresses, "cluster", "upgrade", "status"], None).await?;
    let (table, next_step) = (String::from_utf8(output.stdout)?, String::from_utf8(output.stderr)?);
    ensure!(table.contains("queues") && table.contains("can be downgraded"), "{table}");
    ensure!(next_step.contains("cluster upgrade finalize"), "{next_step}");
    Ok(())
}

async fn upgrade_and_roll_back(
    cluster: &mut TestCluster,
    client: &Client,
    release: &Release,
    old: &Path,
    progress: &ProgressCountersHandle,
) -> Result<()> {
    wait_for_progress(progress).await.context("before the upgrade")?;
    for id in 1..=BROKERS {
        restart_with_binary(cluster, client, id, &altair())
            .await
            .with_context(|| format!("upgrading broker {id}"))?;
        wait_for_progress(progress).await.with_context(|| format!("with broker {id} upgraded"))?;
        let expected = if id == BROKERS { "ready" } else { "rolling" };
        ensure!(upgrade_phase(client, release).await? == (expected.to_owned(), (1..=id).collect()));
    }
    if release.level < QUEUES {
        assert_new_features_rejected(cluster, client).await?;
    }
    for id in 1..=BROKERS {
        restart_with_binary(cluster, client, id, old)
            .await
            .with_context(|| format!("rolling back broker {id}"))?;
        wait_for_progress(progress).await.with_context(|| format!("with broker {id} rolled back"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_under_load_loses_and_duplicates_no_records() -> Result<()> {
    run_rollback(&Release { commit: OLDEST_RELEASE, version: "0.1.0", level: 1 }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_to_the_previous_release_loses_and_duplicates_no_records() -> Result<()> {
    run_rollback(&Release { commit: "8ed96b16", version: "0.1.0+8ed96b16", level: 16 }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_to_a_release_without_offset_gaps_loses_and_duplicates_no_records() -> Result<()> {
    run_rollback(&Release { commit: "8634c95e", version: "0.1.0+8634c95e", level: 15 }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_to_a_release_without_demotions_loses_and_duplicates_no_records() -> Result<()> {
    run_rollback(&Release { commit: "4d419b84", version: "0.1.0+4d419b84", level: 14 }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rollback_to_a_release_without_scrubs_loses_and_duplicates_no_records() -> Result<()> {
    run_rollback(&Release { commit: "c17f2893", version: "0.1.0+c17f2893", level: 13 }).await
}

async fn run_rollback(release: &Release) -> Result<()> {
    let old = released_binary(release.commit)?;
    // Use a long failure detection timeout, so that a busy machine does not cause spurious failovers.
    let mut cluster = TestCluster::prepare_upgradable(BROKERS, &[("peer.dead_ms", "5000")])?;
    cluster.brokers.ids().try_for_each(|id| cluster.set_binary(id, &old))?;
    cluster.brokers.start_all(TIMEOUT).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, TOPIC, PARTITIONS, 3).await?;

    let topics = vec![WorkloadTopic::new(TOPIC, PARTITIONS)];
    let started_at = Instant::now();
    let recorder = HistoryRecorder::memory(Arc::new(move || {
        u64::try_from(started_at.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }));
    let spec = workload_spec(cluster.brokers.bootstrap(), topics.clone());
    let (group, workers) = (spec.members[0].group.clone(), spec.workers());
    let workload = Workload::new(spec, recorder.clone())?;
    let (progress, stop) = (workload.progress(), CancellationToken::new());
    let rollout = async {
        let outcome = upgrade_and_roll_back(&mut cluster, &client, release, &old, &progress).await;
        stop.cancel();
        outcome
    };
    let (_, outcome) = tokio::join!(workload.run(stop.clone()), rollout);
    outcome?;

    let client_config = || ClientConfig::new(cluster.brokers.bootstrap());
    let drain_spec = GroupDrainSpec {
        client: client_config(),
        worker: workers,
        group,
        topics: topics.clone(),
        timeout: TIMEOUT,
    };
    drain_group(&drain_spec, &recorder).await?;
    let read = final_read(&FinalReadSpec::new(client_config(), topics), &recorder).await?;
    ensure!(read.problems.is_empty() && read.replicas == 9, "{read:?}");
    let history = recorder.history()?;
    let verdict = check(&history, &history.expectations.unwrap_or_default());
    ensure!(verdict.findings.is_empty(), "{:#?}", verdict.findings);
    Ok(())
}
