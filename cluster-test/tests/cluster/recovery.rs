//! Unclean recovery: a majority of replicas is permanently lost, and an operator restores availability from
//! the surviving replicas.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Client, ProducerConfig, ProducerRecord};
use cluster_test::harness::{TestCluster, altair_cli, eventually, run};

/// Generous, so that only a hang exceeds it.
const PATIENCE: Duration = Duration::from_secs(60);
/// Number of records that each call of `produce_records` writes.
const ROUND: usize = 200;

/// Runs an `altair-cli` command and returns its exit code and its combined stdout and stderr.
async fn cli(cluster: &TestCluster, line: &str) -> Result<(i32, String)> {
    let addresses = cluster.brokers.bootstrap().join(",");
    let output = run(altair_cli(), line.split(' ').chain(["--addr", &addresses]), None).await?;
    let text = [output.stdout, output.stderr].concat();
    Ok((output.status.code().unwrap_or(-1), String::from_utf8_lossy(&text).into_owned()))
}

/// Runs a command, and checks that it exits with `code` and that its output contains `fragment`.
async fn expect(cluster: &TestCluster, line: &str, code: i32, words: &str) -> Result<String> {
    let (ended, text) = cli(cluster, line).await?;
    ensure!(
        ended == code && text.contains(words),
        "{line}: exit code {ended}, expected {code} and {words:?} in the output:\n{text}"
    );
    Ok(text)
}

async fn write(client: &Client, topic: &str) -> Result<()> {
    let producer = client.producer(ProducerConfig::default())?;
    for number in 0..ROUND {
        drop(producer.send(ProducerRecord::new(topic, format!("value-{number}"))).await?);
    }
    Ok(producer.flush().await?)
}

/// Consumes the topic and checks that it contains exactly `records` records.
async fn holds(cluster: &TestCluster, topic: &str, records: usize) -> Result<()> {
    let read = expect(cluster, &format!("consume {topic} --from earliest"), 0, "value-0").await?;
    let found = read.lines().filter(|line| line.contains("value-")).count();
    ensure!(found == records, "{topic} has {found} records, expected {records}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_goes_on_with_its_last_replica_and_the_lost_one_does_not_come_back() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 1, 2).await?;
    write(&client, "orders").await?;
    expect(&cluster, "partition recover orders/0 --unsafe", 4, "has a majority").await?;
    expect(&cluster, "partition recover orders/7 --unsafe", 3, "no partition 7").await?;

    let lost = cluster.leader(&client, "orders", 0, None).await?;
    cluster.brokers.kill(lost).await?;
    expect(&cluster, "partition recover orders/0 --dry-run", 0, "missing: no acknowledged record").await?;
    expect(&cluster, "partition recover orders/0", 2, "--unsafe").await?;
    expect(&cluster, "partition recover orders/0 --unsafe", 0, "orders/0 goes on at broker").await?;
    holds(&cluster, "orders", ROUND).await?;
    write(&client, "orders").await?;

    cluster.restart(lost).await?;
    let partition =
        cluster.describe(&client, "orders", 0).await.context("failed to describe the partition")?;
    ensure!(partition.leader != Some(lost), "the lost replica became leader again: {partition:?}");
    let groups = cluster.brokers.dir(lost)?.join("data/groups");
    eventually("the files of the fenced replica to be deleted", PATIENCE, || async {
        let shards = std::fs::read_dir(&groups).ok()?;
        let files =
            shards.flatten().filter_map(|shard| std::fs::read_dir(shard.path()).ok()).flatten().count();
        (files == 0).then_some(())
    })
    .await?;
    write(&client, "orders").await?;
    holds(&cluster, "orders", 3 * ROUND).await?;
    cluster.healthy(&client).await
}

async fn lose(cluster: &mut TestCluster, brokers: &[u32]) -> Result<()> {
    for broker in brokers {
        cluster.brokers.kill(*broker).await?;
    }
    Ok(())
}

/// Waits until broker 1 has detected the loss of the quorum, then recovers the cluster from its metadata.
async fn recover_cluster(cluster: &TestCluster) -> Result<()> {
    eventually("the loss of the quorum to be detected", PATIENCE, || async {
        cli(cluster, "cluster recover --dry-run").await.ok().filter(|(code, _)| *code == 0)
    })
    .await?;
    expect(cluster, "cluster recover --unsafe --gone 2", 4, "missing: 2, 3").await?;
    expect(cluster, "cluster recover --unsafe --gone 2,3", 0, "with the metadata of broker 1").await?;
    // Broker 1 restarts. Once it has detected that the other brokers are down, it places no new topics on
    // them.
    eventually("brokers 2 and 3 to be reported as down", PATIENCE, || async {
        let (_, text) = cli(cluster, "cluster status").await.ok()?;
        (text.contains("broker 2 is down") && text.contains("broker 3 is down")).then_some(())
    })
    .await
}

/// The lost brokers rejoin first with their old data and, after a second recovery, with empty data
/// directories.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_goes_on_with_its_last_broker_and_takes_the_others_back_as_new_ones() -> Result<()> {
    // Disable rebalancing, so that replicas that exist only on broker 1 stay there.
    let mut cluster = TestCluster::start_with(3, &[("cluster.rebalance", "false")]).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 1, 3).await?;
    cluster.topic(&client, "bills", 1, 3).await?;
    write(&client, "orders").await?;
    write(&client, "bills").await?;
    expect(&cluster, "cluster recover --unsafe --gone 2,3", 4, "has a majority").await?;

    lose(&mut cluster, &[2, 3]).await?;
    // Recovery must also work if the surviving broker was restarted before the operator intervenes.
    cluster.brokers.kill(1).await?;
    cluster.brokers.start(1)?;
    recover_cluster(&cluster).await?;
    expect(&cluster, "partition recover orders/0 --unsafe", 0, "goes on at broker 1").await?;
    let ours = cluster.describe(&client, "orders", 0).await.context("failed to describe the partition")?;
    ensure!(ours.replicas == [1], "{ours:?}");
    cluster.topic(&client, "later", 1, 1).await?;
    write(&client, "orders").await?;

    // Brokers 2 and 3 together form a majority of the cluster as it was before the recovery.
    cluster.brokers.start(2)?;
    cluster.brokers.start(3)?;
    for broker in [2, 3] {
        cluster.brokers.wait_ready(broker, PATIENCE).await?;
    }
    // The partition that was not recovered has regained its majority and still has all its records.
    holds(&cluster, "bills", ROUND).await?;
    write(&client, "bills").await?;
    write(&client, "later").await?;
    holds(&cluster, "orders", 2 * ROUND).await?;
    cluster.healthy(&client).await?;

    lose(&mut cluster, &[2, 3]).await?;
    for broker in [2, 3] {
        std::fs::remove_dir_all(cluster.brokers.dir(broker)?.join("data"))?;
    }
    recover_cluster(&cluster).await?;
    expect(&cluster, "partition recover bills/0 --unsafe", 0, "goes on at broker 1").await?;
    // `orders` has regained its replicas since its first recovery, so it needs to be recovered again.
    expect(&cluster, "partition recover orders/0 --unsafe", 0, "goes on at broker 1").await?;
    write(&client, "bills").await?;
    for broker in [2, 3] {
        cluster.restart(broker).await?;
    }
    holds(&cluster, "bills", 3 * ROUND).await?;
    holds(&cluster, "later", ROUND).await?;
    cluster.healthy(&client).await?;
    // With two new voters, the cluster can tolerate the loss of its last original broker.
    eventually("three metadata voters", PATIENCE, || async {
        let brokers = client.admin().list_brokers(wire::pb::ListBrokersRequest {}).await.ok()?.brokers;
        (brokers.iter().filter(|broker| broker.metadata_role == "voter").count() == 3).then_some(())
    })
    .await
}
