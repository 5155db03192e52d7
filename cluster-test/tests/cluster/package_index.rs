//! A test with real-world data. `altair-cli` produces the Debian package index to a replicated topic (one
//! stanza per record, keyed by package name) while a leader is killed and restarted. The data must be read
//! back byte for byte.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::TopicPartition;
use cluster_test::harness::{TestCluster, altair_cli, eventually, run};

const PARTITIONS: u32 = 12;
/// Number of written records after which the leader is killed, so that this happens in the middle.
const RECORDS_BEFORE_KILL: u64 = 200;

/// Writes the package index of this machine to `dir`, or the sample from the repository if the machine has
/// none. Returns the path of the file.
fn write_package_index(dir: &Path) -> Result<PathBuf> {
    let local_index = Command::new("apt-cache").arg("dumpavail").output();
    let text = match local_index {
        Ok(output) if output.status.success() && output.stdout.len() > 1_000_000 => output.stdout,
        _ => std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("data/packages.txt"))?,
    };
    let path = dir.join("packages.txt");
    std::fs::write(&path, text)?;
    Ok(path)
}

/// Splits an index into stanzas in the same way as `--delimiter '\n\n'`.
fn split_stanzas(text: &str) -> Vec<&str> {
    text.split("\n\n").filter(|stanza| !stanza.is_empty()).collect()
}

fn package_name(stanza: &str) -> Option<&str> {
    stanza.lines().find_map(|line| line.strip_prefix("Package: "))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn package_index_round_trips_byte_for_byte_across_a_leader_failure() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "packages", PARTITIONS, 3).await?;
    let path = write_package_index(cluster.dir())?;
    let text = std::fs::read_to_string(&path)?;
    let input_stanzas = split_stanzas(&text);
    ensure!(input_stanzas.len() > 100, "only {} stanzas", input_stanzas.len());

    let partitions: Vec<TopicPartition> = (0..PARTITIONS)
        .map(|number| TopicPartition { topic: "packages".to_owned(), partition: number.into() })
        .collect();
    let mut consumer = client.consumer(client::ConsumerConfig::default())?;
    consumer.assign_topic("packages").await?;

    let addresses = cluster.brokers.bootstrap().join(",");
    let file = path.display().to_string();
    let produce = [
        "--addr",
        &addresses,
        "produce",
        "packages",
        "--delimiter",
        "\\n\\n",
        "--key-field",
        "Package",
        "--file",
        &file,
    ];
    let produced = run(altair_cli(), produce, None);
    let kill = async {
        eventually("the first records", Duration::from_secs(60), || async {
            let end_offsets = consumer.end_offsets(&partitions).await.ok()?;
            (end_offsets.values().sum::<u64>() >= RECORDS_BEFORE_KILL).then_some(())
        })
        .await?;
        let victim = cluster.wait_for_leader(&client, "packages", 0, None).await?;
        cluster.brokers.kill(victim).await?;
        cluster.wait_for_leader(&client, "packages", 0, Some(victim)).await?;
        cluster.restart(victim).await
    };
    let (produced, killed) = tokio::join!(produced, kill);
    killed?;
    let produced = produced?;
    ensure!(produced.status.success(), "{}", String::from_utf8_lossy(&produced.stderr));

    let read = consume_by_key(&mut consumer, input_stanzas.len()).await?;
    let end_offsets = consumer.end_offsets(&partitions).await?;
    ensure!(
        end_offsets.values().sum::<u64>() == input_stanzas.len() as u64,
        "{end_offsets:?} for {} stanzas",
        input_stanzas.len()
    );

    let mut expected: BTreeMap<String, Vec<Vec<u8>>> = BTreeMap::new();
    for stanza in input_stanzas {
        let key = package_name(stanza).with_context(|| format!("no package name in {stanza:?}"))?;
        expected.entry(key.to_owned()).or_default().push(stanza.as_bytes().to_vec());
    }
    for (key, stanzas) in &expected {
        ensure!(
            read.get(key) == Some(stanzas),
            "the records of package {key} are modified, missing, duplicated or out of order"
        );
    }
    ensure!(read.len() == expected.len(), "read {} package names, expected {}", read.len(), expected.len());
    Ok(())
}

/// Consumes until `count` records have arrived or the consumer has been idle for 30 s. Returns the values of
/// each key in the order in which they were read.
async fn consume_by_key(
    consumer: &mut client::Consumer,
    count: usize,
) -> Result<BTreeMap<String, Vec<Vec<u8>>>> {
    let mut read: BTreeMap<String, Vec<Vec<u8>>> = BTreeMap::new();
    let mut received = 0;
    let mut empty_polls = 0;
    while received < count && empty_polls < 60 {
        let records = consumer.poll(Duration::from_millis(500)).await?;
        empty_polls = if records.is_empty() { empty_polls + 1 } else { 0 };
        for record in records {
            received += 1;
            let key = String::from_utf8(record.key.as_deref().context("a record has no key")?.to_vec())?;
            read.entry(key).or_default().push(record.value.as_deref().unwrap_or_default().to_vec());
        }
    }
    Ok(read)
}
