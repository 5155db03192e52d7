//! Most replicas are gone for good: an operator lets the cluster go on with what is left.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Client, ProducerConfig, ProducerRecord};
use cluster_test::harness::{TestCluster, altair_cli, eventually, run};

/// Far more than anything here takes, so that only a hang exceeds it.
const PATIENCE: Duration = Duration::from_secs(60);
/// Records of one round.
const ROUND: usize = 200;

/// Exit code and everything that a command of `altair-cli` wrote.
async fn cli(cluster: &TestCluster, line: &str) -> Result<(i32, String)> {
    let addresses = cluster.brokers.bootstrap().join(",");
    let output = run(altair_cli(), line.split(' ').chain(["--addr", &addresses]), None).await?;
    let text = [output.stdout, output.stderr].concat();
    Ok((output.status.code().unwrap_or(-1), String::from_utf8_lossy(&text).into_owned()))
}

/// Runs a command that has to end with this code and say this.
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

/// Reads as many records as were written, and makes sure that there are no more.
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

/// Waits until the survivors know that the others are gone, and recovers the cluster with broker 1.
async fn recover_cluster(cluster: &TestCluster) -> Result<()> {
    eventually("the loss of the quorum to be detected", PATIENCE, || async {
        cli(cluster, "cluster recover --dry-run").await.ok().filter(|(code, _)| *code == 0)
    })
    .await?;
    expect(cluster, "cluster recover --unsafe --gone 2", 4, "missing: 2, 3").await?;
    expect(cluster, "cluster recover --unsafe --gone 2,3", 0, "with the metadata of broker 1").await?;
    // Broker 1 starts anew, and places no topic on the others once it has found them silent.
    eventually("brokers 2 and 3 to be reported as down", PATIENCE, || async {
        let (_, text) = cli(cluster, "cluster status").await.ok()?;
        (text.contains("broker 2 is down") && text.contains("broker 3 is down")).then_some(())
    })
    .await
}

/// Old brokers come back first, then empty ones in their place.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_goes_on_with_its_last_broker_and_takes_the_others_back_as_new_ones() -> Result<()> {
    // What only broker 1 has is to stay there.
    let mut cluster = TestCluster::start_with(3, &[("cluster.rebalance", "false")]).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 1, 3).await?;
    cluster.topic(&client, "bills", 1, 3).await?;
    write(&client, "orders").await?;
    write(&client, "bills").await?;
    expect(&cluster, "cluster recover --unsafe --gone 2,3", 4, "has a majority").await?;

    lose(&mut cluster, &[2, 3]).await?;
    // A survivor may have been started again before anybody looks.
    cluster.brokers.kill(1).await?;
    cluster.brokers.start(1)?;
    recover_cluster(&cluster).await?;
    expect(&cluster, "partition recover orders/0 --unsafe", 0, "goes on at broker 1").await?;
    let ours = cluster.describe(&client, "orders", 0).await.context("failed to describe the partition")?;
    ensure!(ours.replicas == [1], "{ours:?}");
    cluster.topic(&client, "later", 1, 1).await?;
    write(&client, "orders").await?;

    // Together they are the majority that the cluster had.
    cluster.brokers.start(2)?;
    cluster.brokers.start(3)?;
    for broker in [2, 3] {
        cluster.brokers.wait_ready(broker, PATIENCE).await?;
    }
    // The partition that was not recovered has its majority again, and all its records.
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
    // It had got its replicas back since it was recovered.
    expect(&cluster, "partition recover orders/0 --unsafe", 0, "goes on at broker 1").await?;
    write(&client, "bills").await?;
    for broker in [2, 3] {
        cluster.restart(broker).await?;
    }
    holds(&cluster, "bills", 3 * ROUND).await?;
    holds(&cluster, "later", ROUND).await?;
    cluster.healthy(&client).await?;
    // With two new voters the cluster bears the loss of its last old broker.
    eventually("three metadata voters", PATIENCE, || async {
        let brokers = client.admin().list_brokers(wire::pb::ListBrokersRequest {}).await.ok()?.brokers;
        (brokers.iter().filter(|broker| broker.metadata_role == "voter").count() == 3).then_some(())
    })
    .await
}
