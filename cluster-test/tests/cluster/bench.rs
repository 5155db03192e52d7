//! Runs `altair-cli bench` against real brokers and checks that its results are plausible and that it deletes
//! its topics.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster_test::harness::{TestCluster, altair_cli, eventually, run};
use serde_json::Value;

/// Generous upper bound on the time for a topic deletion to reach every broker.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs one benchmark and returns its JSON result.
async fn run_bench(cluster: &TestCluster, args: &[&str]) -> Result<Value> {
    let addr = cluster.brokers.bootstrap().join(",");
    let full_args = [&["bench"], args, &["--addr", &addr, "-o", "json"]].concat();
    let output = run(altair_cli(), full_args, None).await?;
    ensure!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).context("the result is not valid JSON")
}

fn number_at(result: &Value, pointer: &str) -> f64 {
    result.pointer(pointer).and_then(Value::as_f64).unwrap_or(f64::NAN)
}

/// Runs a benchmark at 200 records per second, for at least twice its longest latency. A shorter run may count no
/// record, because the rates include only what arrives before its end.
async fn run_beyond_latency(cluster: &TestCluster, args: &[&str], latency: &str) -> Result<Value> {
    for secs in [1, 8, 64] {
        let duration = format!("{secs}s");
        let options = ["--rate", "200", "--duration", &duration, "--warmup", "0s", "--partitions", "3"];
        let result = run_bench(cluster, &[args, &options].concat()).await?;
        if 2.0 * number_at(&result, &format!("/{latency}/max")) <= f64::from(secs * 1_000) {
            return Ok(result);
        }
    }
    bail!("{args:?} reports no latency, or one of over half a minute")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn benchmarks_measure_real_records_and_delete_their_topics() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;

    let produce = run_beyond_latency(&cluster, &["produce", "--acks", "leader"], "ack_ms").await?;
    // A slow machine may not reach the requested rate, but it must not be exceeded.
    let max_records = 202.0 * number_at(&produce, "/seconds");
    ensure!((1.0..=max_records).contains(&number_at(&produce, "/records")), "{produce}");
    ensure!(number_at(&produce, "/ack_ms/p50") > 0.0 && produce["corrected"] == true, "{produce}");
    ensure!(number_at(&produce, "/local_brokers") >= 3.0, "{produce}");

    let consume_args = ["consume", "--preload", "2MiB", "--record-size", "1000", "--partitions", "3"];
    let consume = run_bench(&cluster, &consume_args).await?;
    ensure!(number_at(&consume, "/bytes") >= f64::from(2 << 20), "{consume}");
    ensure!(number_at(&consume, "/bytes") == number_at(&consume, "/records") * 1000.0, "{consume}");

    let e2e = run_beyond_latency(&cluster, &["e2e"], "end_to_end_ms").await?;
    ensure!(number_at(&e2e, "/end_to_end_ms/p50") > 0.0, "{e2e}");
    ensure!(number_at(&e2e, "/arrived_bytes_per_second") > 0.0, "{e2e}");
    ensure!(number_at(&e2e, "/end_to_end_ms/max") >= number_at(&e2e, "/ack_ms/p50") / 2.0, "{e2e}");

    // The broker that serves this request may apply the deletion slightly later than the one that executed
    // it.
    eventually("all benchmark topics to be deleted", TIMEOUT, || async {
        client.admin().metadata(Vec::new()).await.ok().filter(|metadata| metadata.topics.is_empty())
    })
    .await?;
    Ok(())
}
