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
fn index(dir: &Path) -> Result<PathBuf> {
    let own = Command::new("apt-cache").arg("dumpavail").output();
    let text = match own {
        Ok(output) if output.status.success() && output.stdout.len() > 1_000_000 => output.stdout,
        _ => std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("data/packages.txt"))?,
    };
    let path = dir.join("packages.txt");
    std::fs::write(&path, text)?;
    Ok(path)
}

/// Splits an index into stanzas in the same way as `--delimiter '\n\n'`.
fn stanzas(text: &str) -> Vec<&str> {
    text.split("\n\n").filter(|stanza| !stanza.is_empty()).collect()
}

fn package(stanza: &str) -> Option<&str> {
    stanza.lines().find_map(|line| line.strip_prefix("Package: "))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_package_index_comes_back_byte_for_byte_though_a_leader_dies() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "packages", PARTITIONS, 3).await?;
    let path = index(cluster.dir())?;
    let text = std::fs::read_to_string(&path)?;
    let wanted = stanzas(&text);
    ensure!(wanted.len() > 100, "only {} stanzas", wanted.len());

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
            let ends = consumer.end_offsets(&partitions).await.ok()?;
            (ends.values().sum::<u64>() >= RECORDS_BEFORE_KILL).then_some(())
        })
        .await?;
        let victim = cluster.leader(&client, "packages", 0, None).await?;
        cluster.brokers.kill(victim).await?;
        cluster.leader(&client, "packages", 0, Some(victim)).await?;
        cluster.restart(victim).await
    };
    let (produced, killed) = tokio::join!(produced, kill);
    killed?;
    let produced = produced?;
    ensure!(produced.status.success(), "{}", String::from_utf8_lossy(&produced.stderr));

    let read = by_key(&mut consumer, wanted.len()).await?;
    let ends = consumer.end_offsets(&partitions).await?;
    ensure!(ends.values().sum::<u64>() == wanted.len() as u64, "{ends:?} for {} stanzas", wanted.len());

    let mut expected: BTreeMap<String, Vec<Vec<u8>>> = BTreeMap::new();
    for stanza in wanted {
        let key = package(stanza).with_context(|| format!("no package name in {stanza:?}"))?;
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
async fn by_key(consumer: &mut client::Consumer, count: usize) -> Result<BTreeMap<String, Vec<Vec<u8>>>> {
    let mut read: BTreeMap<String, Vec<Vec<u8>>> = BTreeMap::new();
    let mut came = 0;
    let mut silent = 0;
    while came < count && silent < 60 {
        let records = consumer.poll(Duration::from_millis(500)).await?;
        silent = if records.is_empty() { silent + 1 } else { 0 };
        for record in records {
            came += 1;
            let key = String::from_utf8(record.key.as_deref().context("a record has no key")?.to_vec())?;
            read.entry(key).or_default().push(record.value.as_deref().unwrap_or_default().to_vec());
        }
    }
    Ok(read)
}
