//! A broker loses its entire data directory, restarts with the same ID and rebuilds its replicas
//! automatically.

use std::time::Duration;

use anyhow::{Context, Result};
use cluster_test::harness::{BackgroundWriter, TestCluster, eventually};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::partition_offset_query::At;

const LOAD_DURATION: Duration = Duration::from_secs(2);
const PARTITIONS: u32 = 3;
/// Generous upper bound on the time to rebuild three small replicas, so that only a hang exceeds it.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(60);

async fn run_load_for(duration: Duration) {
    // This sleep sets the duration of the load. It does not wait for a condition.
    tokio::time::sleep(duration).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_broker_is_rebuilt_and_counts_toward_the_quorum() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", PARTITIONS, 3).await?;
    let writer = BackgroundWriter::start(&client, "orders", PARTITIONS)?;
    run_load_for(LOAD_DURATION).await;

    let victim = cluster.wait_for_leader(&client, "orders", 0, None).await?;
    cluster.brokers.kill(victim).await?;
    std::fs::remove_dir_all(cluster.brokers.dir(victim)?.join("data"))?;
    cluster.restart(victim).await?;
    for partition in 0..PARTITIONS {
        eventually("a full ISR", REBUILD_TIMEOUT, || async {
            let partition = cluster.describe_partition(&client, "orders", partition).await?;
            (partition.isr.len() == 3).then_some(())
        })
        .await?;
    }
    cluster.wait_healthy(&client).await?;

    // Kill another broker, so that the quorum depends on the rebuilt one.
    let other = cluster.brokers.ids().find(|id| *id != victim).unwrap_or(victim);
    cluster.brokers.kill(other).await?;
    run_load_for(LOAD_DURATION).await;
    cluster.restart(other).await?;
    let writes = writer.finish().await?;
    assert!(writes.acked() > 100, "only {} records were acked", writes.acked());
    writes.check(&client).await?;
    cluster.wait_healthy(&client).await
}

/// A client that still considers the wiped broker the leader must not be told that the partition is empty.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_rejects_reads_until_it_is_rebuilt() -> Result<()> {
    // With five brokers the metadata group keeps its quorum, so the replica is recreated but has no peer to
    // copy from.
    let mut cluster = TestCluster::start(5).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 1, 2).await?;
    let replicas = cluster
        .describe_partition(&client, "orders", 0)
        .await
        .context("failed to describe the partition")?
        .replicas;
    for id in &replicas {
        cluster.brokers.kill(*id).await?;
    }
    let wiped = replicas[0];
    std::fs::remove_dir_all(cluster.brokers.dir(wiped)?.join("data"))?;
    cluster.restart(wiped).await?;
    let brokers = client.admin().brokers().await?;
    let broker = client.pinned(
        &brokers.iter().find(|info| info.id == wiped).context("the wiped broker is not listed")?.address,
    );

    let error_code = |error: Option<pb::ErrorDetail>| error.map(|detail| ApiError::from(detail).code);
    let is_not_leader = |code| matches!(code, Some(ErrorCode::NoLeader | ErrorCode::NotLeader));
    for at in [At::Earliest(true), At::Latest(true), At::TimestampMs(0)] {
        let query = pb::PartitionOffsetQuery { topic: "orders".into(), partition: 0, at: Some(at) };
        let request = pb::ListOffsetsRequest { partitions: vec![query], linearizable: false };
        let response_code = eventually("a response from the recreated replica", REBUILD_TIMEOUT, || async {
            let response_code =
                error_code(broker.list_offsets(request.clone()).await.ok()?.partitions.pop()?.error);
            (response_code != Some(ErrorCode::NotReady)).then_some(response_code)
        })
        .await?;
        assert!(is_not_leader(response_code), "{at:?}: {response_code:?}");
    }
    let partitions = vec![pb::PartitionFetch { topic: "orders".into(), ..Default::default() }];
    let mut fetched = broker.fetch(pb::FetchRequest { partitions, ..Default::default() }).await?;
    let response_code =
        error_code(fetched.partitions.pop().context("the fetch response has no partitions")?.error);
    assert!(is_not_leader(response_code), "fetch: {response_code:?}");
    Ok(())
}
