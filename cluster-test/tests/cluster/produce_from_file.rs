//! `altair-cli` produces a file of multi-line records to a replicated topic while a leader is killed and restarted. The
//! records must be read back byte for byte.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::TopicPartition;
use cluster_test::harness::{TestCluster, altair_cli, eventually, run};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

const PARTITIONS: u32 = 12;
/// Number of written records after which the leader is killed, so that this happens in the middle.
const RECORDS_BEFORE_KILL: u64 = 200;
/// Enough for the producer to be running still when the leader is killed.
const RECORDS: usize = 30_000;
const KEYS: u32 = 10_000;

/// Returns the key and the text of a record. Most records are short, and a few have tens of kilobytes.
fn generate_record(random: &mut StdRng) -> (String, String) {
    const WORDS: [&str; 8] = ["tea", "Größe", "茶", "a: b", "\t", "\"quoted\"", "\\n", "\n continued"];
    let key = format!("item-{}", random.random_range(0..KEYS));
    let max_words = if random.random_ratio(1, 500) { 10_000 } else { 200 };
    let words: Vec<_> =
        (0..random.random_range(0..max_words)).filter_map(|_| WORDS.choose(random).copied()).collect();
    let text = format!("Serial: {}\nItem: {key}\nDescription: {}.", random.random::<u64>(), words.join(" "));
    (key, text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_round_trips_byte_for_byte_across_a_leader_failure() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "items", PARTITIONS, 3).await?;
    let mut random = StdRng::seed_from_u64(1);
    let records: Vec<_> = (0..RECORDS).map(|_| generate_record(&mut random)).collect();
    let path = cluster.dir().join("items.txt");
    std::fs::write(&path, records.iter().flat_map(|(_, text)| [text, "\n\n"]).collect::<String>())?;

    let partitions: Vec<TopicPartition> = (0..PARTITIONS)
        .map(|number| TopicPartition { topic: "items".to_owned(), partition: number.into() })
        .collect();
    let mut consumer = client.consumer(client::ConsumerConfig::default())?;
    consumer.assign_topic("items").await?;

    let addresses = cluster.brokers.bootstrap().join(",");
    let file = path.display().to_string();
    let produce = [
        "--addr",
        &addresses,
        "produce",
        "items",
        "--delimiter",
        "\\n\\n",
        "--key-field",
        "Item",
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
        let victim = cluster.wait_for_leader(&client, "items", 0, None).await?;
        cluster.brokers.kill(victim).await?;
        cluster.wait_for_leader(&client, "items", 0, Some(victim)).await?;
        cluster.restart(victim).await
    };
    let (produced, killed) = tokio::join!(produced, kill);
    killed?;
    let produced = produced?;
    ensure!(produced.status.success(), "{}", String::from_utf8_lossy(&produced.stderr));

    let read = consume_by_key(&mut consumer, RECORDS).await?;
    let end_offsets = consumer.end_offsets(&partitions).await?;
    ensure!(end_offsets.values().sum::<u64>() == RECORDS as u64, "{end_offsets:?} for {RECORDS} records");

    let mut expected: BTreeMap<String, Vec<Vec<u8>>> = BTreeMap::new();
    for (key, text) in records {
        expected.entry(key).or_default().push(text.into_bytes());
    }
    for (key, values) in &expected {
        ensure!(
            read.get(key) == Some(values),
            "the records of {key} are modified, missing, duplicated or out of order"
        );
    }
    ensure!(read.len() == expected.len(), "read {} keys, expected {}", read.len(), expected.len());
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
