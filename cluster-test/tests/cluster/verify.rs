//! Tests of `altair-cli verify` against real brokers: a run passes although a broker is killed, and later
//! tampering with its history is detected.

#[path = "../../../cli/verify/tests/fixtures/write.rs"]
mod write;

use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use client::Client;
use cluster_test::harness::{TestCluster, altair_cli, eventually, run};
use rustix::process::{Pid, Signal, kill_process};
use verify::history::{CallOutcome, History, Op, Response};
use wire::pb;

const TIMEOUT: Duration = Duration::from_secs(120);
const TOPIC_PREFIX: &str = "proof";

fn to_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

async fn cli(cluster: &TestCluster, args: &[&str]) -> Result<Output> {
    let addresses = cluster.brokers.bootstrap().join(",");
    run(altair_cli(), ["--addr", addresses.as_str()].iter().chain(args), None).await
}

/// Starts `verify run` in the background. It runs until it receives SIGINT.
fn start_verify_run(cluster: &TestCluster, history_dir: &Path) -> Result<Child> {
    let addresses = cluster.brokers.bootstrap().join(",");
    let command = "verify run --minutes 60 --partitions 3 --with transfers --yes -o json --topic-prefix";
    Command::new(altair_cli())
        .args(["--addr", addresses.as_str()])
        .args(command.split(' '))
        .arg(TOPIC_PREFIX)
        .arg("--keep")
        .arg(history_dir)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("starting altair-cli")
}

/// Returns the names of the topics that `verify run` created.
async fn verify_topics(client: &Client) -> Option<Vec<String>> {
    let response = client.admin().describe_topics(pb::DescribeTopicsRequest::default()).await.ok()?;
    let mut names: Vec<String> = response.topics.into_iter().map(|topic| topic.name).collect();
    names.retain(|name| name.starts_with(TOPIC_PREFIX));
    Some(names)
}

/// Returns the sum of the high watermarks and the sum of the leader epochs over all partitions, or `None` if
/// any partition is still empty.
async fn progress(client: &Client, topic: &str) -> Option<(u64, u64)> {
    let request = pb::DescribePartitionsRequest { topic: topic.to_owned(), ..Default::default() };
    let replicas = client.admin().describe_partitions(request).await.ok()?.replicas;
    let partition_progress = |partition: u32| {
        let partition_replicas = replicas.iter().filter(move |replica| replica.partition == partition);
        partition_replicas.map(|replica| (replica.high_watermark, replica.term)).max()
    };
    let per_partition: Option<Vec<(u64, u64)>> = (0..3).map(partition_progress).collect();
    let per_partition =
        per_partition.filter(|per_partition| per_partition.iter().all(|(records, _)| *records > 0))?;
    Some((
        per_partition.iter().map(|(records, _)| records).sum(),
        per_partition.iter().map(|(_, epoch)| epoch).sum(),
    ))
}

/// Waits until more than 100 further records are committed and a leader has changed.
async fn wait_for_progress(client: &Client, topic: &str) -> Result<()> {
    let before = eventually("records in every partition", TIMEOUT, || progress(client, topic)).await?;
    eventually("more records and a leader change", TIMEOUT, || async {
        let current = progress(client, topic).await?;
        (current.0 > before.0 + 100 && current.1 > before.1).then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_passes_with_a_killed_broker_and_detects_a_tampered_history() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    let history_dir = cluster.dir().join("kept");
    let child = start_verify_run(&cluster, &history_dir)?;
    let pid = Pid::from_child(&child);
    let fault_result = kill_and_restart_leader(&mut cluster, &client).await;
    // Stop the run even if the fault injection failed.
    kill_process(pid, Signal::INT)?;
    let output = tokio::task::spawn_blocking(move || child.wait_with_output()).await??;
    fault_result.with_context(|| to_text(&output.stderr))?;

    ensure!(output.status.code() == Some(0), "{}{}", to_text(&output.stdout), to_text(&output.stderr));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    ensure!(report["verdict"] == "clean" && report["interrupted"] == true, "{report}");
    ensure!(report["acked"].as_u64() > Some(100) && report["topic_kept"] == false, "{report}");
    ensure!(report["faults"]["transfer"]["installed"].as_u64() > Some(0), "{report}");
    ensure!(report["expectations"]["replicas"] == 3 && report["unread"] == serde_json::json!([]), "{report}");
    // This client may query a broker that has not applied the deletion yet.
    eventually("the deletion of the run's topic", TIMEOUT, || async {
        verify_topics(&client).await.filter(Vec::is_empty)
    })
    .await?;

    recheck_saved_history(&cluster, &history_dir).await
}

/// Kills and restarts the leader of one partition of the verification topic while writes continue.
async fn kill_and_restart_leader(cluster: &mut TestCluster, client: &Client) -> Result<()> {
    let topic = eventually("the verification topic to be created", TIMEOUT, || async {
        verify_topics(client).await?.pop()
    })
    .await?;
    wait_for_progress(client, &topic).await?;
    let victim = cluster.wait_for_leader(client, &topic, 0, None).await?;
    cluster.brokers.kill(victim).await?;
    wait_for_progress(client, &topic).await.context("with one broker down")?;
    cluster.restart(victim).await?;
    wait_for_progress(client, &topic).await.context("after the broker restarted")?;
    cluster.wait_healthy(client).await
}

/// Checks that `verify report` reproduces the report from the saved history, finds a violation in a tampered
/// copy, and rejects an incomplete copy.
async fn recheck_saved_history(cluster: &TestCluster, history_dir: &Path) -> Result<()> {
    let report = |path: &Path| {
        let path = path.to_string_lossy().into_owned();
        async move { cli(cluster, &["verify", "report", &path]).await }
    };
    let clean = report(history_dir).await?;
    ensure!(clean.status.code() == Some(0), "{}{}", to_text(&clean.stdout), to_text(&clean.stderr));
    ensure!(to_text(&clean.stdout) == std::fs::read_to_string(history_dir.join("report.txt"))?);

    let file = history_dir.join("history.jsonl");
    let original = std::fs::read_to_string(&file)?;
    let tampered = cluster.dir().join("doctored");
    std::fs::create_dir(&tampered)?;
    let (history, lost_offset) = drop_one_acked_record(&file)?;
    write::write(&history, &tampered)?;
    let output = report(&tampered).await?;
    let stdout = to_text(&output.stdout);
    ensure!(output.status.code() == Some(10), "{stdout}{}", to_text(&output.stderr));
    ensure!(stdout.starts_with("verdict      VIOLATED") && stdout.contains("\nlost-write: "), "{stdout}");
    ensure!(stdout.contains(&format!("at offset {lost_offset} was acknowledged in send #")), "{stdout}");

    let incomplete = cluster.dir().join("holed.jsonl");
    let mut lines: Vec<&str> = original.split_inclusive('\n').collect();
    lines.remove(lines.len() / 2);
    std::fs::write(&incomplete, lines.concat())?;
    let output = report(&incomplete).await?;
    ensure!(output.status.code() == Some(2), "{}", to_text(&output.stdout));
    ensure!(to_text(&output.stderr).starts_with("error[ALT-7007]: "), "{}", to_text(&output.stderr));
    Ok(())
}

/// Removes one acknowledged record from the final read of every replica. Returns the modified history and the
/// offset of that record.
fn drop_one_acked_record(file: &Path) -> Result<(History, u64)> {
    let mut history = History::read(&[file])?;
    let committed = |call: &verify::history::CallWithOutcome| match (&call.op, &call.outcome) {
        (Op::Send(send), CallOutcome::Ok(Response::Send(receipt))) => {
            Some((send.vals[0], *receipt.off.first()?))
        }
        _ => None,
    };
    let (value, offset) = history.calls.iter().find_map(committed).context("no acknowledged record")?;
    for call in &mut history.calls {
        if let CallOutcome::Ok(Response::FinalRead(read)) = &mut call.outcome {
            read.recs.retain(|record| record.val != value);
        }
    }
    Ok((history, offset))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_verify_run_is_rejected_without_side_effects() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let client = cluster.client().await?;
    let occupied = cluster.dir().join("occupied");
    std::fs::create_dir(&occupied)?;
    std::fs::write(occupied.join("history.jsonl"), "of another run")?;
    let occupied = occupied.to_string_lossy().into_owned();
    let path_under_file = format!("{occupied}/history.jsonl/kept");
    for (flags, exit_code, expected) in [
        (["--rf", "3"], 4, "needs 3 replicas, but only 1 broker can host one"),
        (["--keep", &occupied], 4, "already exists"),
        (["--keep", &path_under_file], 1, "failed to write"),
        (["--topic-prefix", "a b"], 2, "invalid topic name"),
    ] {
        let output = cli(&cluster, &[&["verify", "run", "--duration", "1s"], &flags[..]].concat()).await?;
        let stderr = to_text(&output.stderr);
        ensure!(output.status.code() == Some(exit_code), "{flags:?}: {stderr}{}", to_text(&output.stdout));
        ensure!(stderr.contains(expected) && stderr.contains("\n  try: "), "{flags:?}: {stderr}");
    }
    let created_topics = client.admin().describe_topics(pb::DescribeTopicsRequest::default()).await?.topics;
    ensure!(created_topics.is_empty(), "{created_topics:?}");
    ensure!(std::fs::read_to_string(format!("{occupied}/history.jsonl"))? == "of another run");
    Ok(())
}
