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
const LINES_BEFORE: usize = 20;
/// Number of consecutive empty polls after which the test stops reading.
const SILENT_POLLS: usize = 60;

/// Record values by partition and offset.
type Places = BTreeMap<(u32, u64), String>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_python_example_writes_each_line_once_though_a_leader_dies() -> Result<()> {
    let environment = match environment().await? {
        Ok(folder) => folder,
        Err(why) => {
            ensure!(
                std::env::var_os("CI").is_none(),
                "the dependencies of the Python example are missing: {why}"
            );
            eprintln!("skipped: the dependencies of the Python example are missing: {why}");
            return Ok(());
        }
    };
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    let mut tour = start(&environment, &cluster.brokers.bootstrap().join(","))?;
    let mut input = tour.stdin.take().context("stdin is not piped")?;
    let mut output = BufReader::new(tour.stdout.take().context("stdout is not piped")?).lines();

    (0..LINES_BEFORE).try_for_each(|line| writeln!(input, "{line}"))?;
    let mut said: Vec<String> =
        block_in_place(|| output.by_ref().take(LINES_BEFORE).collect::<Result<_, _>>())?;
    ensure!(said.len() == LINES_BEFORE, "the example exited early: {}", complaint(&mut tour));
    let victim = cluster.leader(&client, "numbers", 0, None).await?;
    cluster.brokers.kill(victim).await?;
    (LINES_BEFORE..LINES).try_for_each(|line| writeln!(input, "{line}"))?;
    drop(input);
    said.extend(block_in_place(|| output.collect::<Result<Vec<_>, _>>())?);
    ensure!(block_in_place(|| tour.wait())?.success(), "the example failed: {}", complaint(&mut tour));

    let stored = stored(&client).await?;
    ensure!(stored.values().collect::<BTreeSet<_>>().len() == LINES, "{stored:?}");
    ensure!(
        places(&said, "read")? == stored,
        "the example read different records than the topic contains: {said:?}"
    );
    ensure!(
        places(&said, "wrote")?.keys().eq(stored.keys()),
        "the example reported different offsets than the topic contains: {said:?}"
    );
    for ((partition, _), line) in &stored {
        ensure!(
            partition_for_key(line.as_bytes(), 3).0 == *partition,
            "{line:?} is in partition {partition}"
        );
    }
    for wanted in
        ["error ALT-2001 unknown_topic: ", "error ALT-3009 unknown_producer: ", "reason: ", "hint: "]
    {
        let told = said.iter().any(|line| line.strip_prefix(wanted).is_some_and(|text| !text.is_empty()));
        ensure!(told, "no text after {wanted:?}: {said:?}");
    }
    Ok(())
}

/// Sets up the Python packages and generated code that the example needs. Returns their directory, or the
/// reason why they are not available on this machine.
async fn environment() -> Result<Result<PathBuf, String>> {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("python");
    let made = run("bash".into(), [&root().join(".ci/python"), &folder], None).await?;
    Ok(if made.status.success() { Ok(folder) } else { Err(String::from_utf8(made.stderr)?) })
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("")
}

fn start(environment: &Path, addresses: &str) -> Result<Child> {
    // The generous timeout ensures that the example exits even if the test does not wait for it.
    let mut command = Command::new("timeout");
    command.arg("180").arg(environment.join("venv/bin/python")).arg(root().join("examples/python/tour.py"));
    command.args([addresses, "numbers"]).env("PYTHONPATH", environment).env("PYTHONDONTWRITEBYTECODE", "1");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().context("starting the example")
}

/// Returns the stderr output of the example.
fn complaint(tour: &mut Child) -> String {
    let mut text = String::new();
    if let Some(mut errors) = tour.stderr.take() {
        // The text is only used in failure messages, so read errors are ignored.
        let _ = block_in_place(|| errors.read_to_string(&mut text));
    }
    text
}

/// Parses the output lines that start with `verb`, such as `read numbers/2@17 text`.
fn places(said: &[String], verb: &str) -> Result<Places> {
    let lines = said.iter().filter_map(|line| line.strip_prefix(verb)?.strip_prefix(" numbers/"));
    lines
        .map(|line| {
            let (place, text) = line.split_once(' ').unwrap_or((line, ""));
            let (partition, offset) =
                place.split_once('@').with_context(|| format!("no partition and offset in {line:?}"))?;
            Ok(((partition.parse()?, offset.parse()?), text.to_owned()))
        })
        .collect()
}

/// Reads the contents of the topic with the Rust SDK.
async fn stored(client: &Client) -> Result<Places> {
    let mut consumer = client.consumer(ConsumerConfig::default())?;
    consumer.assign_topic("numbers").await?;
    let partition = |number: u32| TopicPartition { topic: "numbers".to_owned(), partition: number.into() };
    let ends = consumer.end_offsets(&(0..3).map(partition).collect::<Vec<_>>()).await?;
    ensure!(ends.values().sum::<u64>() == LINES as u64, "the end offsets do not add up to {LINES}: {ends:?}");
    let (mut stored, mut silent) = (Places::new(), 0);
    while stored.len() < LINES && silent < SILENT_POLLS {
        let records = consumer.poll(Duration::from_millis(500)).await?;
        silent = if records.is_empty() { silent + 1 } else { 0 };
        for record in records {
            let text = String::from_utf8(record.value.unwrap_or_default().to_vec())?;
            stored.insert((record.partition, record.offset), text);
        }
    }
    Ok(stored)
}
