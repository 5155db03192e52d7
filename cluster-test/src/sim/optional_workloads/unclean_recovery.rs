//! Unclean recovery with tiered storage. It loses acknowledged records, so it follows the final checks of a run.
//!
//! A broker misses some records of a tiered topic, which reach the bucket. All other brokers are then lost. The
//! segments with those records must be quarantined, and no segment of the topic may be removed, although the
//! survivor covers their offsets with a gap or with other records, restarts, and deletes its records.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::{NewTopic, ProducerRecord};
use disk::Disk as _;
use raft_store::data_dir_layout;
use tokio::time::sleep;
use wire::pb;

use super::workload_client::{WorkloadClient, retry};
use crate::sim::broker_machine::{BrokerPhase, DATA_DIR};
use crate::sim::client_machine_tasks::client_config;
use crate::sim::fault_kinds::FaultKind;
use crate::sim::kafka_client::delete_records;
use crate::sim::random::pick;
use crate::sim::remote_storage::{ActiveStoreFault, SimBucket};
use crate::sim::sim_cluster::SimCluster;
use crate::sim::world::{CrashKind, World};

const TOPIC: &str = "tiered.recovered";
const LOST_TOPIC: &str = "lost";
const WORKER: u32 = 400_000;
/// How long the recovered leader gets to delete objects wrongly, in simulated time.
const CLEANUP_PERIOD: Duration = Duration::from_secs(5);
/// Simulated time within which a running rebalance completes its next move.
const REBALANCE_PERIOD: Duration = Duration::from_secs(3);

/// Runs the scenario if the seed has the fault. Fails if a step fails.
pub(in crate::sim) fn run_if_planned(world: &mut World) -> Result<()> {
    if !world.plan.faults.store_kinds.contains(&FaultKind::UncleanRecovery) {
        return Ok(());
    }
    let bucket = world.monitor.bucket().clone();
    let (topic_id, survivor) = run_step(world, "create", create_topic)?;
    let shared_end = run_step(world, "write-shared", write_remote_records)?;
    let machine = world.machine(survivor);
    world.crash(&machine, CrashKind::Kill);
    let lost_end = run_step(world, "write-lost", write_remote_records)?;
    run_step(world, "create-lost", create_lost_topic)?;

    world.monitor.stop_checking();
    bucket.state().checker.protect_only(&topic_id);
    for lost in world.machines.clone().iter().filter(|lost| lost.id != survivor) {
        world.crash(lost, CrashKind::Kill);
    }
    // In an outage, the log grows past the lost segments before any leader sees them.
    if world.plan.seed % 2 == 1 {
        let outage = ActiveStoreFault { kind: FaultKind::StoreOutage, broker: None, ends_at: Duration::MAX };
        bucket.state().faults.push(outage);
    }
    world.start(&machine);
    let gap = (world.plan.seed % 4 < 2).then_some(0);
    run_step(world, "recover", async move |client, _| recover(client, lost_end, gap).await)?;
    world.start(&machine);
    bucket.state().faults.clear();

    let mut lost = bucket.state().checker.committed_state(&topic_id).unwrap_or_default().segments;
    lost.retain(|segment| segment.next.0 > shared_end);
    run_step(world, "expire", async move |_, bucket| {
        for segment in lost {
            let mark = format!("/quarantine/{topic_id}_0/{segment}");
            let find_mark = || bucket.list("").into_iter().find(|file| file.name.ends_with(&mark));
            retry(async || find_mark().with_context(|| format!("lost-segments-reported: no {mark}"))).await?;
        }
        retry(async || {
            ensure!(delete_records(survivor, TOPIC, 0, lost_end).await?, "failed to delete the records");
            Ok(())
        })
        .await?;
        sleep(CLEANUP_PERIOD).await;
        bucket.state().checker.count("unclean_recoveries");
        Ok(())
    })?;
    check_lost_topic_is_kept(world)
}

/// Creates a topic that the survivor's metadata lacks, and writes to it.
async fn create_lost_topic(client: &WorkloadClient, _: &SimBucket) -> Result<()> {
    // The controller must have fenced the survivor, or it could place the replica there.
    sleep(REBALANCE_PERIOD).await;
    let topic = NewTopic::new(LOST_TOPIC).partitions(1).replication_factor(1);
    client.create_topic(topic.config("min_insync_replicas", 1)).await?;
    retry(async || Ok(client.write(ProducerRecord::new(LOST_TOPIC, "last copy")).await.map(drop)?)).await
}

/// Starts the broker that has the lost topic, whose replica is the newest. The broker must quarantine it.
fn check_lost_topic_is_kept(world: &mut World) -> Result<()> {
    let (root, mut replicas) = (Path::new(DATA_DIR), Vec::new());
    for machine in &world.machines {
        let groups = data_dir_layout::groups_dir(root);
        for shard in machine.disk.list(&groups).unwrap_or_default() {
            let entries = machine.disk.list(&groups.join(shard.name))?;
            let ids = entries.iter().filter_map(|entry| data_dir_layout::parse_group_name(&entry.name));
            replicas.extend(ids.map(|id| (id, machine.id)));
        }
    }
    let ((group, replica), broker) = replicas.into_iter().max().context("no broker has a replica")?;
    let machine = world.machine(broker);
    world.start(&machine);
    run_step(world, "rejoin", async |_, _| {
        sleep(2 * CLEANUP_PERIOD).await;
        Ok(())
    })?;
    let quarantine = data_dir_layout::quarantine_dir(root).join("fenced-replicas");
    let is_kept = machine.disk.exists(&data_dir_layout::group_dir(&quarantine, group, replica));
    ensure!(
        is_kept,
        "lost-topic-kept: {} has not quarantined the only replica of {LOST_TOPIC}",
        machine.name
    );
    Ok(())
}

/// Runs `step` on a new client machine, and restarts the brokers that exit meanwhile.
fn run_step<T: 'static>(
    world: &mut World,
    name: &str,
    step: impl AsyncFnOnce(&WorkloadClient, &SimBucket) -> Result<T> + 'static,
) -> Result<T> {
    world.trace.record(format_args!("unclean recovery: {name}"));
    let worker = WORKER + u32::try_from(world.elapsed().as_millis())?;
    let config = client_config(&world.plan, &world.clock, SimCluster::Original, worker);
    let (outcome, bucket) = (Rc::new(RefCell::new(None)), world.monitor.bucket().clone());
    let sender = outcome.clone();
    world.sim.client(format!("recovery-{name}"), async move {
        let result = Box::pin(step(&WorkloadClient::new(config)?, &bucket)).await;
        sender.replace(Some(result));
        Ok(())
    });
    loop {
        if let Some(result) = outcome.take() {
            return result.context(name.to_owned());
        }
        ensure!(world.monitor.violation().is_none(), "{name} violated an invariant");
        for machine in world.machines.clone() {
            if matches!(machine.phase(), BrokerPhase::Exited(_)) {
                world.start(&machine);
            }
        }
        world.step()?;
    }
}

/// Returns the topic's ID and the broker of one of its replicas, once they have stopped moving.
async fn create_topic(client: &WorkloadClient, _: &SimBucket) -> Result<(String, u32)> {
    let topic = NewTopic::new(TOPIC).partitions(1).config("min_insync_replicas", 1);
    client
        .create_topic(topic.config("remote_storage_enable", true).config("local_retention_ms", 500))
        .await?;
    let placement = async || {
        let topic =
            client.sdk.admin().metadata(vec![TOPIC.to_owned()]).await?.topics.pop().unwrap_or_default();
        let replicas = topic.partitions.first().context("the topic is unknown")?.replicas.clone();
        anyhow::Ok((topic.topic_id, replicas))
    };
    retry(async || {
        let (topic_id, replicas) = placement().await?;
        sleep(REBALANCE_PERIOD).await;
        ensure!(placement().await?.1 == replicas, "a rebalance is moving the replicas");
        Ok((topic_id, pick(&client.random, &replicas)))
    })
    .await
}

/// Writes a record, and returns the offset after it.
async fn write(client: &WorkloadClient) -> Result<u64> {
    let record = ProducerRecord::new(TOPIC, client.random.u64().to_string()).partition(0);
    retry(async || Ok(client.write(record.clone()).await?.offset.context("the receipt has no offset")? + 1))
        .await
}

/// Writes records, waits until they are only in the bucket, and returns the log end offset.
async fn write_remote_records(client: &WorkloadClient, bucket: &SimBucket) -> Result<u64> {
    write(client).await?;
    let end = write(client).await?;
    let topic_id = retry(async || Ok(client.sdk.admin().topic(TOPIC).await?.id)).await?;
    retry(async || {
        let state = bucket.state().checker.committed_state(&topic_id).unwrap_or_default();
        ensure!(state.local_start >= end, "the records stay local: {state}");
        Ok(end)
    })
    .await
}

/// Recovers the metadata and the partition, and then writes beyond `lost_end`.
async fn recover(client: &WorkloadClient, lost_end: u64, gap: Option<u64>) -> Result<()> {
    let admin = client.sdk.admin();
    retry(async || {
        // The metadata needs no recovery after an earlier attempt, or if the survivor was its only voter.
        if let Ok(plan) =
            admin.recover_cluster(pb::RecoverClusterRequest { dry_run: true, ..Default::default() }).await
        {
            admin
                .recover_cluster(pb::RecoverClusterRequest {
                    gone: plan.gone,
                    accepts_loss: true,
                    dry_run: false,
                })
                .await?;
        }
        let topic = TOPIC.to_owned();
        let request =
            pb::RecoverPartitionRequest { topic, accepts_loss: true, if_needed: true, ..Default::default() };
        let mut with_gap = pb::RecoverPartitionWithGapRequest::default();
        (with_gap.request, with_gap.gap) = (Some(request), gap);
        Ok(admin.recover_partition_with_gap(with_gap).await?)
    })
    .await?;
    sleep(CLEANUP_PERIOD).await;
    while write(client).await? <= lost_end {
        ensure!(gap == Some(0), "offsets-not-reused: a new record has an offset below {lost_end}");
    }
    Ok(())
}
