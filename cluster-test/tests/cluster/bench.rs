//! Runs `altair-cli bench` against real brokers and checks that its results are plausible and that it deletes
//! its topics.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, altair_cli, eventually, run};
use serde_json::Value;

/// Generous upper bound on the time for a topic deletion to reach every broker.
const PATIENCE: Duration = Duration::from_secs(30);

/// Runs one benchmark and returns its JSON result.
async fn bench(cluster: &TestCluster, args: &[&str]) -> Result<Value> {
    let addr = cluster.brokers.bootstrap().join(",");
    let all = [&["bench"], args, &["--addr", &addr, "-o", "json"]].concat();
    let output = run(altair_cli(), all, None).await?;
    ensure!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).context("the result is not valid JSON")
}

fn number(result: &Value, field: &str) -> f64 {
    result.pointer(field).and_then(Value::as_f64).unwrap_or(f64::NAN)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn benchmarks_measure_real_records_and_delete_their_topics() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    let short = ["--duration", "1s", "--warmup", "0s", "--partitions", "3"];

    let paced =
        bench(&cluster, &[&["produce", "--rate", "200", "--acks", "leader"], &short[..]].concat()).await?;
    // A slow machine may not reach the requested rate, but it must not be exceeded.
    ensure!((1.0..=202.0).contains(&number(&paced, "/records")), "{paced}");
    ensure!(number(&paced, "/ack_ms/p50") > 0.0 && paced["corrected"] == true, "{paced}");
    ensure!(number(&paced, "/local_brokers") >= 3.0, "{paced}");

    let written = ["consume", "--preload", "2MiB", "--record-size", "1000", "--partitions", "3"];
    let read = bench(&cluster, &written).await?;
    ensure!(number(&read, "/bytes") >= f64::from(2 << 20), "{read}");
    ensure!(number(&read, "/bytes") == number(&read, "/records") * 1000.0, "{read}");

    let through = bench(&cluster, &[&["e2e", "--rate", "200"], &short[..]].concat()).await?;
    ensure!(number(&through, "/end_to_end_ms/p50") > 0.0, "{through}");
    ensure!(number(&through, "/arrived_bytes_per_second") > 0.0, "{through}");
    ensure!(number(&through, "/end_to_end_ms/max") >= number(&through, "/ack_ms/p50") / 2.0, "{through}");

    // The broker that serves this request may apply the deletion slightly later than the one that executed
    // it.
    eventually("all benchmark topics to be deleted", PATIENCE, || async {
        client.admin().metadata(Vec::new()).await.ok().filter(|all| all.topics.is_empty())
    })
    .await?;
    Ok(())
}
