//! Tests of `altair-cli consume --group` and `altair-cli group` against a real broker.

use std::process::Output;

use anyhow::{Context, Result, ensure};
use client::{Client, GroupConfig, ProducerConfig, ProducerRecord};
use cluster_test::harness::{BackgroundMember, TestCluster, altair_cli, eventually, run};
use serde_json::{Value, json};

async fn cli(cluster: &TestCluster, command: &str) -> Result<Output> {
    let addresses = cluster.brokers.bootstrap().join(",");
    run(altair_cli(), ["--addr", addresses.as_str()].into_iter().chain(command.split(' ')), None).await
}

/// Runs a command that must succeed and returns its stdout.
async fn cli_stdout(cluster: &TestCluster, command: &str) -> Result<String> {
    let output = cli(cluster, command).await?;
    ensure!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

async fn cli_json(cluster: &TestCluster, command: &str) -> Result<Value> {
    serde_json::from_str(&cli_stdout(cluster, &format!("{command} -o json")).await?)
        .context("the output is not valid JSON")
}

async fn cli_exit_code(cluster: &TestCluster, command: &str) -> Result<Option<i32>> {
    Ok(cli(cluster, command).await?.status.code())
}

/// Produces ten distinct records to each of the two partitions.
async fn produce_records(client: &Client) -> Result<()> {
    let producer = client.producer(ProducerConfig::default())?;
    for number in 0..20 {
        // The delivery handle is not needed, because `flush` reports any failure.
        drop(producer.send(ProducerRecord::new("orders", number.to_string()).partition(number % 2)).await?);
    }
    producer.flush().await?;
    Ok(producer.close().await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_commands_consume_describe_seek_and_delete() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 2, 1).await?;
    produce_records(&client).await?;

    // The two runs share the committed offsets of the group, so no record is returned twice.
    let mut lines = cli_stdout(&cluster, "consume orders --group billing -n 7").await?;
    ensure!(lines.lines().count() == 7, "{lines}");
    lines.push_str(&cli_stdout(&cluster, "consume orders --group billing").await?);
    let mut numbers: Vec<u32> = lines.lines().map(str::parse).collect::<Result<_, _>>()?;
    numbers.sort_unstable();
    ensure!(numbers.into_iter().eq(0..20), "{lines}");
    ensure!(
        cli_stdout(&cluster, "consume orders --group billing").await?.is_empty(),
        "all records must already be consumed"
    );

    let list = cli_json(&cluster, "group list").await?;
    ensure!(list["groups"][0]["group_id"] == "billing" && list["groups"][0]["state"] == "empty", "{list}");
    ensure!(cli_stdout(&cluster, "group list -o name").await? == "billing\n");
    let lag = cli_json(&cluster, "group lag billing").await?;
    ensure!(lag["groups"][0]["lag_records"] == 0, "{lag}");

    let preview = cli_json(&cluster, "group seek billing --to -3 --dry-run").await?;
    let offsets = json!([preview["partitions"][0]["before"], preview["partitions"][0]["after"]]);
    ensure!(offsets == json!([10, 7]), "{preview}");
    ensure!(
        cli_stdout(&cluster, "consume orders --group billing").await?.is_empty(),
        "a dry run must not change the offsets"
    );
    cli_stdout(&cluster, "group seek billing --to -3 --yes").await?;
    cli_stdout(&cluster, "group seek billing --shift -2 --partition orders/1 --yes").await?;
    let lag = cli_json(&cluster, "group lag billing --partitions").await?;
    let lags: Vec<&Value> = (0..2).map(|partition| &lag["partitions"][partition]["lag_records"]).collect();
    ensure!(lags == [&json!(3), &json!(5)], "{lag}");

    check_commands_with_active_member(&cluster).await?;
    cli_stdout(&cluster, "group delete billing --dry-run").await?;
    cli_stdout(&cluster, "group delete billing --yes").await?;
    ensure!(cli_json(&cluster, "group list").await?["groups"] == json!([]));
    for (command, expected) in [
        ("group describe billing", 3),
        ("group seek billing --to earliest --yes", 3),
        ("group pause billing", 3),
        ("consume a* --group billing", 2),
        ("consume nothing --group billing", 3),
        ("consume orders --group billing --from -5", 2),
    ] {
        let exit_code = cli_exit_code(&cluster, command).await?;
        ensure!(exit_code == Some(expected), "{command}: exit code {exit_code:?}, expected {expected}");
    }
    Ok(())
}

/// Checks the `group` commands while the group has an active member.
async fn check_commands_with_active_member(cluster: &TestCluster) -> Result<()> {
    let member =
        BackgroundMember::start(cluster.brokers.bootstrap(), GroupConfig::new("billing"), "orders").await?;
    eventually("the member to consume the remaining records", std::time::Duration::from_secs(30), || async {
        (member.history().records.len() == 8).then_some(())
    })
    .await?;
    let group = cli_json(cluster, "group describe billing").await?;
    ensure!(group["members"][0]["host"] == "127.0.0.1" && group["coordinator"] == 1, "{group}");
    ensure!(group["partitions"][0]["member_id"] == group["members"][0]["member_id"], "{group}");
    let description = cli_stdout(cluster, "group describe billing").await?;
    for fragment in ["group billing   stable", "joined; 0 partitions moved", "orders/0"] {
        ensure!(description.contains(fragment), "{fragment:?} not found in:\n{description}");
    }
    ensure!(
        cli_exit_code(cluster, "group delete billing --yes").await? == Some(4),
        "a group with a member must not be deleted"
    );
    ensure!(cli_stdout(cluster, "group pause billing").await?.contains("paused"));
    ensure!(cli_json(cluster, "group resume billing").await?["groups"][0]["paused"] == false);
    member.close().await?;
    Ok(())
}
