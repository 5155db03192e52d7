//! Upgrade rollback: the brokers of a cluster on a released version are upgraded to the current build one at
//! a time and then downgraded again. A workload runs throughout, and its history is checked at the end.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Client, ClientConfig, NewQueue};
use cluster_test::harness::{TestCluster, altair, altair_cli, eventually, run};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use verify::check::check;
use verify::history::Recorder;
use verify::workload::{
    BareSpec, DrainSpec, FinalReadSpec, MemberSpec, Progress, ProgressWatch, TopicTarget, Workload,
    WorkloadSpec, drain, final_read,
};
use wire::error_code::ErrorCode;
use wire::pb;

use crate::versions::{FIRST, released};

const TOPIC: &str = "orders";
const PARTITIONS: u32 = 3;
const BROKERS: u32 = 3;
/// Generous, so that only a hang exceeds it.
const PATIENCE: Duration = Duration::from_secs(60);

fn workload(bootstrap: Vec<String>, topics: Vec<TopicTarget>) -> WorkloadSpec {
    let clients = Arc::new(move |worker| ClientConfig {
        random_seed: Some(u64::from(worker)),
        ..ClientConfig::new(bootstrap.clone())
    });
    let member = MemberSpec { session_timeout_ms: 10_000, ..MemberSpec::default() };
    let mut spec = WorkloadSpec::new(5, clients, topics);
    (spec.members, spec.bare) = (vec![member; 2], vec![BareSpec::default()]);
    spec
}

/// Waits until every worker and every partition has made progress.
async fn everyone_moves(progress: &ProgressWatch) -> Result<()> {
    let before = progress.snapshot();
    let moved =
        |now: &Progress| now.idle_workers(&before).is_empty() && now.idle_partitions(&before).is_empty();
    eventually("progress of every worker and partition", PATIENCE, || async {
        moved(&progress.snapshot()).then_some(())
    })
    .await
}

/// Waits until all replicas are in sync. Only then may the next broker be stopped.
async fn in_sync(cluster: &TestCluster, client: &Client) -> Result<()> {
    eventually("replicas in sync on every broker", PATIENCE, || async {
        for partition in 0..PARTITIONS {
            let now = cluster.describe(client, TOPIC, partition).await?;
            now.leader.filter(|_| now.isr.len() == 3)?;
        }
        Some(())
    })
    .await?;
    cluster.healthy(client).await
}

async fn replace(cluster: &mut TestCluster, client: &Client, id: u32, program: &Path) -> Result<()> {
    ensure!(cluster.brokers.stop(id, PATIENCE).await?, "broker {id} had to be killed");
    cluster.run_program(id, program)?;
    cluster.restart(id).await?;
    in_sync(cluster, client).await
}

async fn phase(client: &Client) -> Result<(String, BTreeSet<u32>)> {
    let status = client.admin().upgrade_status(pb::UpgradeStatusRequest {}).await?;
    ensure!(status.feature_level == 1 && status.back_to.as_deref() == Some("0.1.0"), "{status:?}");
    let is_new = |broker: &&pb::BrokerVersion| broker.feature_level > Some(status.feature_level);
    let new = status.brokers.iter().filter(is_new).map(|broker| broker.id).collect();
    Ok((status.phase, new))
}

/// Checks that features of the new version are rejected with a hint before finalization, and that the command
/// named in the hint explains the next step.
async fn refuses_what_is_new(cluster: &TestCluster, client: &Client) -> Result<()> {
    let queue = client.queues().create_queue(NewQueue::new("billing").topic(TOPIC)).await;
    let user = pb::PutUserRequest { name: "alice".to_owned(), ..Default::default() };
    let user = client.security().put_user(user).await.map(drop);
    let topic = pb::UndeleteTopicRequest { name: "gone".to_owned(), ..Default::default() };
    let topic = client.admin().undelete_topic(topic).await.map(drop);
    for refused in [queue.map(drop), user, topic] {
        let error = refused.err().context("a feature that the old version lacks was accepted")?.into_api();
        let says_how = error.code.command() == Some("altair-cli cluster upgrade status");
        ensure!(error.code == ErrorCode::NotSupported && says_how, "{error:?}");
    }
    let addresses = cluster.brokers.bootstrap().join(",");
    let told = run(altair_cli(), ["--addr", &addresses, "cluster", "upgrade", "status"], None).await?;
    let (table, next) = (String::from_utf8(told.stdout)?, String::from_utf8(told.stderr)?);
    ensure!(table.contains("queues") && table.contains("go back"), "{table}");
    ensure!(next.contains("cluster upgrade finalize"), "{next}");
    Ok(())
}

async fn there_and_back(
    (cluster, client): (&mut TestCluster, &Client),
    old: &Path,
    progress: &ProgressWatch,
) -> Result<()> {
    everyone_moves(progress).await.context("before the upgrade")?;
    for id in 1..=BROKERS {
        replace(cluster, client, id, &altair()).await.with_context(|| format!("upgrading broker {id}"))?;
        everyone_moves(progress).await.with_context(|| format!("with broker {id} upgraded"))?;
        let expected = if id == BROKERS { "ready" } else { "rolling" };
        ensure!(phase(client).await? == (expected.to_owned(), (1..=id).collect()));
    }
    refuses_what_is_new(cluster, client).await?;
    for id in 1..=BROKERS {
        replace(cluster, client, id, old).await.with_context(|| format!("rolling back broker {id}"))?;
        everyone_moves(progress).await.with_context(|| format!("with broker {id} rolled back"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upgrade_is_taken_back_under_load_and_no_record_is_lost_or_repeated() -> Result<()> {
    // Use a long failure detection timeout, so that a busy machine does not cause spurious failovers.
    let mut cluster = TestCluster::prepare_programs(BROKERS, &[("peer.dead_ms", "5000")]).await?;
    let Some(old) = released(FIRST, cluster.dir())? else {
        eprintln!(
            "skipped: the released binary ../shared/compat/3974dc9/altair.zst was not found next to \
                 the checkout"
        );
        return Ok(());
    };
    cluster.brokers.ids().try_for_each(|id| cluster.run_program(id, &old))?;
    cluster.brokers.start_all(PATIENCE).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, TOPIC, PARTITIONS, 3).await?;

    let topics = vec![TopicTarget::new(TOPIC, PARTITIONS)];
    let begun = Instant::now();
    let recorder =
        Recorder::memory(Arc::new(move || u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX)));
    let spec = workload(cluster.brokers.bootstrap(), topics.clone());
    let (group, workers) = (spec.members[0].group.clone(), spec.workers());
    let workload = Workload::new(spec, recorder.clone())?;
    let (progress, stop) = (workload.progress(), CancellationToken::new());
    let moves = async {
        let outcome = there_and_back((&mut cluster, &client), &old, &progress).await;
        stop.cancel();
        outcome
    };
    let (_, outcome) = tokio::join!(workload.run(stop.clone()), moves);
    outcome?;

    let reached = || ClientConfig::new(cluster.brokers.bootstrap());
    let rest =
        DrainSpec { client: reached(), worker: workers, group, topics: topics.clone(), patience: PATIENCE };
    drain(&rest, &recorder).await?;
    let read = final_read(&FinalReadSpec::new(reached(), topics), &recorder).await?;
    ensure!(read.troubles.is_empty() && read.replicas == 9, "{read:?}");
    let history = recorder.history()?;
    let verdict = check(&history, &history.expectations.unwrap_or_default());
    ensure!(verdict.findings.is_empty(), "{:#?}", verdict.findings);
    Ok(())
}
