//! Runs the Python example client, as the author of a new client library would, and kills a leader partway
//! through.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::{Client, ConsumerConfig, TopicPartition};
use cluster_test::harness::{TestCluster, run};
use tokio::task::block_in_place;
use wire::murmur2::partition_for_key;

const LINES: usize = 60;
/// Number of lines that are written before the leader is killed.
const LINES_BEFORE_KILL: usize = 20;
/// Number of consecutive empty polls after which the test stops reading.
const MAX_EMPTY_POLLS: usize = 60;

/// Record values by partition and offset.
type RecordsByOffset = BTreeMap<(u32, u64), String>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn python_example_writes_each_line_once_across_a_leader_failure() -> Result<()> {
    // The first call installs the packages, which must not count toward the example's timeout.
    let setup = run(workspace_root().join("cluster-test/python"), ["-c", ""], None).await?;
    if !setup.status.success() {
        let reason = String::from_utf8(setup.stderr)?;
        test_support::skip(format!("the dependencies of the Python example are missing: {reason}"));
        return Ok(());
    }
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    let mut example = start_example(&cluster.brokers.bootstrap().join(","))?;
    let mut input = example.stdin.take().context("stdin is not piped")?;
    let mut output = BufReader::new(example.stdout.take().context("stdout is not piped")?).lines();

    (0..LINES_BEFORE_KILL).try_for_each(|line| writeln!(input, "{line}"))?;
    let mut printed: Vec<String> =
        block_in_place(|| output.by_ref().take(LINES_BEFORE_KILL).collect::<Result<_, _>>())?;
    ensure!(printed.len() == LINES_BEFORE_KILL, "the example exited early: {}", read_stderr(&mut example));
    let victim = cluster.wait_for_leader(&client, "numbers", 0, None).await?;
    cluster.brokers.kill(victim).await?;
    (LINES_BEFORE_KILL..LINES).try_for_each(|line| writeln!(input, "{line}"))?;
    drop(input);
    printed.extend(block_in_place(|| output.collect::<Result<Vec<_>, _>>())?);
    ensure!(
        block_in_place(|| example.wait())?.success(),
        "the example failed: {}",
        read_stderr(&mut example)
    );

    let stored = read_topic(&client).await?;
    ensure!(stored.values().collect::<BTreeSet<_>>().len() == LINES, "{stored:?}");
    ensure!(
        parse_records(&printed, "read")? == stored,
        "the example read different records than the topic contains: {printed:?}"
    );
    ensure!(
        parse_records(&printed, "wrote")?.keys().eq(stored.keys()),
        "the example reported different offsets than the topic contains: {printed:?}"
    );
    for ((partition, _), line) in &stored {
        ensure!(
            partition_for_key(line.as_bytes(), 3).0 == *partition,
            "{line:?} is in partition {partition}"
        );
    }
    for prefix in
        ["error ALT-2001 unknown_topic: ", "error ALT-3009 unknown_producer: ", "reason: ", "hint: "]
    {
        let has_text =
            printed.iter().any(|line| line.strip_prefix(prefix).is_some_and(|text| !text.is_empty()));
        ensure!(has_text, "no text after {prefix:?}: {printed:?}");
    }
    Ok(())
}

fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("")
}

fn start_example(addresses: &str) -> Result<Child> {
    // The generous timeout ensures that the example exits even if the test does not wait for it.
    let mut command = Command::new("timeout");
    command
        .arg("180")
        .arg(workspace_root().join("cluster-test/python"))
        .arg(workspace_root().join("examples/python/tour.py"));
    command.args([addresses, "numbers"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().context("starting the example")
}

/// Returns the stderr output of the example.
fn read_stderr(example: &mut Child) -> String {
    let mut text = String::new();
    if let Some(mut stderr) = example.stderr.take() {
        // The text is only used in failure messages, so read errors are ignored.
        let _ = block_in_place(|| stderr.read_to_string(&mut text));
    }
    text
}

/// Parses the output lines that start with `verb`, such as `read numbers/2@17 text`.
fn parse_records(printed: &[String], verb: &str) -> Result<RecordsByOffset> {
    let lines = printed.iter().filter_map(|line| line.strip_prefix(verb)?.strip_prefix(" numbers/"));
    lines
        .map(|line| {
            let (position, text) = line.split_once(' ').unwrap_or((line, ""));
            let (partition, offset) =
                position.split_once('@').with_context(|| format!("no partition and offset in {line:?}"))?;
            Ok(((partition.parse()?, offset.parse()?), text.to_owned()))
        })
        .collect()
}

/// Reads the contents of the topic with the Rust SDK.
async fn read_topic(client: &Client) -> Result<RecordsByOffset> {
    let mut consumer = client.consumer(ConsumerConfig::default())?;
    consumer.assign_topic("numbers").await?;
    let partition = |number: u32| TopicPartition { topic: "numbers".to_owned(), partition: number.into() };
    let end_offsets = consumer.end_offsets(&(0..3).map(partition).collect::<Vec<_>>()).await?;
    ensure!(
        end_offsets.values().sum::<u64>() == LINES as u64,
        "the end offsets do not add up to {LINES}: {end_offsets:?}"
    );
    let (mut stored, mut empty_polls) = (RecordsByOffset::new(), 0);
    while stored.len() < LINES && empty_polls < MAX_EMPTY_POLLS {
        let records = consumer.poll(Duration::from_millis(500)).await?;
        empty_polls = if records.is_empty() { empty_polls + 1 } else { 0 };
        for record in records {
            let text = String::from_utf8(record.value.unwrap_or_default().to_vec())?;
            stored.insert((record.partition, record.offset), text);
        }
    }
    Ok(stored)
}
