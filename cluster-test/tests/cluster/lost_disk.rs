//! A broker loses its entire data directory, restarts with the same ID and rebuilds its replicas
//! automatically.

use std::time::Duration;

use anyhow::{Context, Result};
use cluster_test::harness::{TestCluster, Writer, eventually};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::partition_offset_query::At;

const RUN: Duration = Duration::from_secs(2);
const PARTITIONS: u32 = 3;
/// Generous upper bound on the time to rebuild three small replicas, so that only a hang exceeds it.
const REBUILT: Duration = Duration::from_secs(60);

async fn acks_for(time: Duration) {
    // This sleep sets the duration of the load. It does not wait for a condition.
    tokio::time::sleep(time).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_whose_data_directory_was_removed_is_rebuilt_and_then_carries_the_cluster() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", PARTITIONS, 3).await?;
    let writer = Writer::start(&client, "orders", PARTITIONS)?;
    acks_for(RUN).await;

    let victim = cluster.leader(&client, "orders", 0, None).await?;
    cluster.brokers.kill(victim).await?;
    std::fs::remove_dir_all(cluster.brokers.dir(victim)?.join("data"))?;
    cluster.restart(victim).await?;
    for partition in 0..PARTITIONS {
        eventually("a full ISR", REBUILT, || async {
            let partition = cluster.describe(&client, "orders", partition).await?;
            (partition.isr.len() == 3).then_some(())
        })
        .await?;
    }
    cluster.healthy(&client).await?;

    // Kill another broker, so that the quorum depends on the rebuilt one.
    let other = cluster.brokers.ids().find(|id| *id != victim).unwrap_or(victim);
    cluster.brokers.kill(other).await?;
    acks_for(RUN).await;
    cluster.restart(other).await?;
    let ledger = writer.finish().await?;
    assert!(ledger.acked() > 100, "only {} records were acked", ledger.acked());
    ledger.check(&client).await?;
    cluster.healthy(&client).await
}

/// A client that still considers the wiped broker the leader must not be told that the partition is empty.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_not_rebuilt_yet_answers_no_readers() -> Result<()> {
    // With five brokers the metadata group keeps its quorum, so the replica is recreated but has no peer to
    // copy from.
    let mut cluster = TestCluster::start(5).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 1, 2).await?;
    let carriers =
        cluster.describe(&client, "orders", 0).await.context("failed to describe the partition")?.replicas;
    for id in &carriers {
        cluster.brokers.kill(*id).await?;
    }
    let empty = carriers[0];
    std::fs::remove_dir_all(cluster.brokers.dir(empty)?.join("data"))?;
    cluster.restart(empty).await?;
    let brokers = client.admin().brokers().await?;
    let broker = client.pinned(
        &brokers.iter().find(|one| one.id == empty).context("the wiped broker is not listed")?.address,
    );

    let code = |error: Option<pb::ErrorDetail>| error.map(|detail| ApiError::from(detail).code);
    let leads_not = |code| matches!(code, Some(ErrorCode::NoLeader | ErrorCode::NotLeader));
    for at in [At::Earliest(true), At::Latest(true), At::TimestampMs(0)] {
        let query = pb::PartitionOffsetQuery { topic: "orders".into(), partition: 0, at: Some(at) };
        let request = pb::ListOffsetsRequest { partitions: vec![query], linearizable: false };
        let answer = eventually("a response from the recreated replica", REBUILT, || async {
            let answer = code(broker.list_offsets(request.clone()).await.ok()?.partitions.pop()?.error);
            (answer != Some(ErrorCode::NotReady)).then_some(answer)
        })
        .await?;
        assert!(leads_not(answer), "{at:?}: {answer:?}");
    }
    let partitions = vec![pb::PartitionFetch { topic: "orders".into(), ..Default::default() }];
    let mut fetched = broker.fetch(pb::FetchRequest { partitions, ..Default::default() }).await?;
    let answer = code(fetched.partitions.pop().context("the fetch response has no partitions")?.error);
    assert!(leads_not(answer), "fetch: {answer:?}");
    Ok(())
}
