//! `altair-cli log dump --records` on the data directory of a broker that was killed.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use client::admin::Undelete;
use client::{ProducerConfig, ProducerRecord};
use cluster_test::harness::{TestCluster, altair_cli, run};
use raft_store::data_dir_layout;
use serde_json::Value;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_dump_prints_records_with_their_current_topic_names() -> Result<()> {
    let mut cluster = TestCluster::start(1).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 2, 1).await?;
    cluster.create_topic(&client, "old", 1, 1).await?;
    client.admin().delete_topic("old").await?;
    client.admin().undelete_topic(Undelete::new("old").named("audit")).await?;
    let producer = client.producer(ProducerConfig::default())?;
    for (topic, partition, value) in [("orders", 1, "tea"), ("orders", 0, "cake"), ("audit", 0, "a\x1b[2J")] {
        producer.send(ProducerRecord::new(topic, value).key("7").partition(partition)).await?.await?;
    }
    cluster.brokers.kill(1).await?;

    let data_dir = cluster.brokers.dir(1)?.join("data").display().to_string();
    let dump = async |options: &str| {
        let args = ["log", "dump", &data_dir, "--records"].into_iter().chain(options.split_whitespace());
        let output = run(altair_cli(), args, None).await?;
        anyhow::Ok((output.status.code(), String::from_utf8(output.stdout)?))
    };
    let (code, json) = dump("--topic orders -o json").await?;
    let records: Vec<Value> = json.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let describe =
        |record: &Value| format!("{} {} {}", record["topic"], record["partition"], record["value"]);
    let records: Vec<String> = records.iter().map(describe).collect();
    ensure!(code == Some(0) && records == [r#""orders" 0 "cake""#, r#""orders" 1 "tea""#], "{json}");
    let (_, table) = dump("").await?;
    ensure!(table.lines().any(|row| row.starts_with("audit ") && row.ends_with(r"a\u{1b}[2J")), "{table}");
    ensure!(dump("--topic old").await?.0 == Some(3), "the topic's former name must not be found");
    Ok(())
}

/// Returns the offsets and values that a dump of `dir` prints.
async fn dump_records(dir: &Path) -> Result<Vec<String>> {
    let args = ["log", "dump", &dir.display().to_string(), "--records", "--topic=orders", "--output=json"];
    let output = run(altair_cli(), args, None).await?;
    ensure!(output.status.success(), "{output:?}");
    let records = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    records
        .map(|record| Ok(record.map(|record| format!("{}={}", record["offset"], record["value"]))?))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_dump_prints_the_records_that_only_the_write_ahead_log_has() -> Result<()> {
    let mut cluster = TestCluster::start(1).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 1, 1).await?;
    let producer = client.producer(ProducerConfig::default())?;
    for value in ["a", "b", "c"] {
        producer.send(ProducerRecord::new("orders", value)).await?.await?;
    }
    cluster.brokers.kill(1).await?;

    // Without checkpoints, nothing counts as flushed.
    let dir = cluster.brokers.dir(1)?.join("data");
    for checkpoint in fs::read_dir(data_dir_layout::checkpoint_dir(&dir))? {
        fs::remove_file(checkpoint?.path())?;
    }
    let segment = data_dir_layout::group_dir(&dir, 1, 1).join(format!("{:020}.log", 0));
    let (batches, expected) = (fs::read(&segment)?, [r#"0="a""#, r#"1="b""#, r#"2="c""#]);
    for len in [batches.len(), 0, batches.len() / 3] {
        fs::write(&segment, &batches[..len])?;
        assert_eq!(dump_records(&dir).await?, expected, "with a segment of {len} bytes");
    }
    // A quarantined replica has those batches in a file.
    fs::remove_dir_all(data_dir_layout::wal_dir(&dir))?;
    fs::write(segment.with_extension("unflushed"), batches)?;
    assert_eq!(dump_records(&dir).await?, expected);
    Ok(())
}
