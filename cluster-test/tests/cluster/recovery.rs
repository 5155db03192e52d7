//! Unclean recovery: a majority of replicas is permanently lost, and an operator restores availability from
//! the surviving replicas.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Client, ProducerConfig, ProducerRecord};
use cluster_test::harness::{TestCluster, altair_cli, eventually, run};

/// Generous, so that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Number of records that each call of `produce_records` writes.
const RECORDS_PER_WRITE: usize = 200;

/// Runs an `altair-cli` command and returns its exit code and its combined stdout and stderr.
async fn cli(cluster: &TestCluster, command: &str) -> Result<(i32, String)> {
    let addresses = cluster.brokers.bootstrap().join(",");
    let output = run(altair_cli(), command.split(' ').chain(["--addr", &addresses]), None).await?;
    let text = [output.stdout, output.stderr].concat();
    Ok((output.status.code().unwrap_or(-1), String::from_utf8_lossy(&text).into_owned()))
}

/// Runs a command, and checks that it exits with `code` and that its output contains `fragment`.
async fn expect_cli(cluster: &TestCluster, command: &str, code: i32, fragment: &str) -> Result<String> {
    let (exit_code, text) = cli(cluster, command).await?;
    ensure!(
        exit_code == code && text.contains(fragment),
        "{command}: exit code {exit_code}, expected {code} and {fragment:?} in the output:\n{text}"
    );
    Ok(text)
}

async fn produce_records(client: &Client, topic: &str) -> Result<()> {
    let producer = client.producer(ProducerConfig::default())?;
    for number in 0..RECORDS_PER_WRITE {
        drop(producer.send(ProducerRecord::new(topic, format!("value-{number}"))).await?);
    }
    Ok(producer.flush().await?)
}

/// Consumes the topic and checks that it contains exactly `records` records.
async fn assert_record_count(cluster: &TestCluster, topic: &str, records: usize) -> Result<()> {
    let read = expect_cli(cluster, &format!("consume {topic} --from earliest"), 0, "value-0").await?;
    let found = read.lines().filter(|line| line.contains("value-")).count();
    ensure!(found == records, "{topic} has {found} records, expected {records}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_recovers_from_its_last_replica_and_fences_the_lost_one() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 1, 2).await?;
    produce_records(&client, "orders").await?;
    expect_cli(&cluster, "partition recover orders/0 --unsafe", 4, "has a majority").await?;
    expect_cli(&cluster, "partition recover orders/7 --unsafe", 3, "no partition 7").await?;

    let lost = cluster.wait_for_leader(&client, "orders", 0, None).await?;
    cluster.brokers.kill(lost).await?;
    expect_cli(&cluster, "partition recover orders/0 --dry-run", 0, "missing: no acknowledged record")
        .await?;
    expect_cli(&cluster, "partition recover orders/0", 2, "--unsafe").await?;
    expect_cli(&cluster, "partition recover orders/0 --unsafe", 0, "orders/0 was recovered from broker")
        .await?;
    assert_record_count(&cluster, "orders", RECORDS_PER_WRITE).await?;
    produce_records(&client, "orders").await?;

    let shards = std::fs::read_dir(cluster.brokers.dir(lost)?.join("data/groups"))?;
    let mut replicas = shards.flatten().filter_map(|shard| std::fs::read_dir(shard.path()).ok()).flatten();
    let fenced = replicas.next().context("the lost broker has no replica")??.path();
    cluster.restart(lost).await?;
    let partition =
        cluster.describe_partition(&client, "orders", 0).await.context("failed to describe the partition")?;
    ensure!(partition.leader != Some(lost), "the lost replica became leader again: {partition:?}");
    // The partition's new replica can be placed on the same broker.
    eventually("the files of the fenced replica to be deleted", TIMEOUT, || async {
        (!fenced.exists()).then_some(())
    })
    .await?;
    produce_records(&client, "orders").await?;
    assert_record_count(&cluster, "orders", 3 * RECORDS_PER_WRITE).await?;
    cluster.wait_healthy(&client).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consume_waits_for_a_leader_until_its_timeout() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 1, 2).await?;
    produce_records(&client, "orders").await?;
    let leader = cluster.wait_for_leader(&client, "orders", 0, None).await?;
    cluster.brokers.kill(leader).await?;

    let addresses = cluster.brokers.bootstrap().join(",");
    let patient = run(altair_cli(), ["consume", "orders", "--timeout=60s", "--addr", &addresses], None);
    let (output, restarted) = tokio::join!(patient, async {
        expect_cli(&cluster, "consume orders --timeout=5s", 6, "could not be read").await?;
        cluster.restart(leader).await
    });
    restarted?;
    let output = output?;
    let records = String::from_utf8_lossy(&output.stdout).matches("value-").count();
    ensure!(output.status.success() && records == RECORDS_PER_WRITE, "{output:?}");
    Ok(())
}

async fn kill_brokers(cluster: &mut TestCluster, brokers: &[u32]) -> Result<()> {
    for broker in brokers {
        cluster.brokers.kill(*broker).await?;
    }
    Ok(())
}

/// Waits until broker 1 has detected the loss of the quorum, then recovers the cluster from its metadata.
async fn recover_cluster(cluster: &TestCluster) -> Result<()> {
    eventually("the loss of the quorum to be detected", TIMEOUT, || async {
        cli(cluster, "cluster recover --dry-run").await.ok().filter(|(code, _)| *code == 0)
    })
    .await?;
    expect_cli(cluster, "cluster recover --unsafe --gone 2", 4, "missing: 2, 3").await?;
    expect_cli(cluster, "cluster recover --unsafe --gone 2,3", 0, "from the metadata of broker 1").await?;
    // Broker 1 restarts. Once it has detected that the other brokers are down, it places no new topics on
    // them.
    eventually("brokers 2 and 3 to be reported as down", TIMEOUT, || async {
        let (_, text) = cli(cluster, "cluster status").await.ok()?;
        (text.contains("broker 2 is down") && text.contains("broker 3 is down")).then_some(())
    })
    .await
}

/// The lost brokers rejoin first with their old data and, after a second recovery, with empty data
/// directories.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_recovers_from_its_last_broker_and_readmits_the_others() -> Result<()> {
    // Disable rebalancing, so that replicas that exist only on broker 1 stay there.
    let mut cluster = TestCluster::start_with(3, &[("cluster.rebalance", "false")]).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 1, 3).await?;
    cluster.create_topic(&client, "bills", 1, 3).await?;
    produce_records(&client, "orders").await?;
    produce_records(&client, "bills").await?;
    expect_cli(&cluster, "cluster recover --unsafe --gone 2,3", 4, "has a majority").await?;

    kill_brokers(&mut cluster, &[2, 3]).await?;
    // Recovery must also work if the surviving broker was restarted before the operator intervenes.
    cluster.brokers.kill(1).await?;
    cluster.brokers.start(1)?;
    recover_cluster(&cluster).await?;
    expect_cli(&cluster, "partition recover orders/0 --unsafe", 0, "was recovered from broker 1").await?;
    let recovered =
        cluster.describe_partition(&client, "orders", 0).await.context("failed to describe the partition")?;
    ensure!(recovered.replicas == [1], "{recovered:?}");
    cluster.create_topic(&client, "later", 1, 1).await?;
    produce_records(&client, "orders").await?;

    // Brokers 2 and 3 together form a majority of the cluster as it was before the recovery.
    cluster.brokers.start(2)?;
    cluster.brokers.start(3)?;
    for broker in [2, 3] {
        cluster.brokers.wait_ready(broker, TIMEOUT).await?;
    }
    // The partition that was not recovered has regained its majority and still has all its records.
    assert_record_count(&cluster, "bills", RECORDS_PER_WRITE).await?;
    produce_records(&client, "bills").await?;
    produce_records(&client, "later").await?;
    assert_record_count(&cluster, "orders", 2 * RECORDS_PER_WRITE).await?;
    cluster.wait_healthy(&client).await?;

    kill_brokers(&mut cluster, &[2, 3]).await?;
    for broker in [2, 3] {
        std::fs::remove_dir_all(cluster.brokers.dir(broker)?.join("data"))?;
    }
    recover_cluster(&cluster).await?;
    expect_cli(&cluster, "partition recover bills/0 --unsafe", 0, "was recovered from broker 1").await?;
    // `orders` has regained its replicas since its first recovery, so it needs to be recovered again.
    expect_cli(&cluster, "partition recover orders/0 --unsafe", 0, "was recovered from broker 1").await?;
    produce_records(&client, "bills").await?;
    for broker in [2, 3] {
        cluster.restart(broker).await?;
    }
    assert_record_count(&cluster, "bills", 3 * RECORDS_PER_WRITE).await?;
    assert_record_count(&cluster, "later", RECORDS_PER_WRITE).await?;
    cluster.wait_healthy(&client).await?;
    // With two new voters, the cluster can tolerate the loss of its last original broker.
    eventually("three metadata voters", TIMEOUT, || async {
        let brokers = client.admin().list_brokers(wire::pb::ListBrokersRequest {}).await.ok()?.brokers;
        (brokers.iter().filter(|broker| broker.metadata_role == "voter").count() == 3).then_some(())
    })
    .await
}
