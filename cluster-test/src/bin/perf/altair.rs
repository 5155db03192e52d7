//! Runs `altair-cli bench` against Altair, with a new cluster for each run.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, altair_cli, run};
use serde_json::Value;

use super::contest::Figures;

/// Measures the total CPU usage of all brokers over `duration`, in percent of one core.
///
/// # Errors
/// Fails if a broker process exits during the measurement.
pub(super) async fn processor(cluster: &TestCluster, span: Duration) -> Result<f64> {
    let before = cluster.usage()?.cpu_seconds;
    tokio::time::sleep(span).await;
    Ok((cluster.usage()?.cpu_seconds - before) / span.as_secs_f64() * 100.0)
}

/// Starts a cluster, runs `altair-cli bench` with the given arguments, and stops the cluster.
///
/// # Errors
/// Fails if the cluster does not start or the benchmark fails.
pub(super) async fn bench(brokers: u32, args: &str, seconds: Option<u64>) -> Result<Figures> {
    let cluster = TestCluster::start(brokers).await?;
    bench_at(&cluster.brokers.bootstrap(), &args.split(' ').collect::<Vec<_>>(), seconds).await
}

/// Runs `altair-cli bench` against an existing cluster. `seconds` is the measurement duration, for benchmarks
/// that accept one.
///
/// # Errors
/// Fails if the benchmark fails.
pub(super) async fn bench_at(bootstrap: &[String], what: &[&str], seconds: Option<u64>) -> Result<Figures> {
    bench_as((Vec::new(), Vec::new()), bootstrap, what, seconds).await
}

/// Like [`bench_cluster`], with additional global arguments and environment variables.
///
/// # Errors
/// Fails if the benchmark fails.
pub(super) async fn bench_as(
    (more, environment): (Vec<String>, Vec<String>),
    bootstrap: &[String],
    what: &[&str],
    seconds: Option<u64>,
) -> Result<Figures> {
    let mut args = environment;
    let program = altair_cli().display().to_string();
    args.extend([&program, "--addr", &bootstrap.join(","), "-o", "json"].map(str::to_owned));
    args.extend(more);
    args.extend(["bench"].iter().chain(what).map(|arg| (*arg).to_owned()));
    if let Some(seconds) = seconds {
        args.extend(["--duration".to_owned(), format!("{seconds}s")]);
    }
    let output = run("env".into(), args, None).await?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    figures(
        &serde_json::from_str(&text)
            .with_context(|| format!("failed to parse the output of bench: {text}"))?,
    )
}

/// Extracts the measurements from a JSON report of `altair-cli bench`, keyed by the metric names that rows
/// use.
fn figures(report: &Value) -> Result<Figures> {
    let report = report.get("results").and_then(|all| all.get(0)).unwrap_or(report);
    let number =
        |path: &[&str]| path.iter().try_fold(report, |value, key| value.get(key)).and_then(Value::as_f64);
    let bytes = number(&["bytes_per_second"]).context("bytes_per_second")?;
    let mut figures = Figures::from([("mib", bytes / f64::from(1 << 20))]);
    figures.insert("records", number(&["records_per_second"]).context("records_per_second")?);
    figures.extend(
        number(&["arrived_bytes_per_second"]).map(|bytes| ("arrived_mib", bytes / f64::from(1 << 20))),
    );
    let times = if number(&["end_to_end_ms", "p50"]).is_some() { "end_to_end_ms" } else { "ack_ms" };
    for (name, field) in [("p50", "p50"), ("p99", "p99")] {
        figures.extend(number(&[times, field]).map(|ms| (name, ms)));
    }
    figures.extend(number(&["cpu_seconds_per_gb"]).map(|cpu| ("cpu", cpu)));
    figures.extend(number(&["broker_rss_bytes"]).map(|bytes| ("rss", bytes / f64::from(1 << 20))));
    Ok(figures)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_becomes_figures() {
        let report = serde_json::json!({
            "bytes_per_second": 2_097_152.0, "records_per_second": 2_048.0, "cpu_seconds_per_gb": 9.5,
            "broker_rss_bytes": 1_048_576, "ack_ms": {"p50": 1.0, "p99": 2.0},
            "end_to_end_ms": {"p50": 3.0, "p99": 4.0}, "arrived_bytes_per_second": 1_048_576.0,
        });
        let read = figures(&report).expect("the report is complete");
        let wanted = [
            ("arrived_mib", 1.0),
            ("cpu", 9.5),
            ("mib", 2.0),
            ("p50", 3.0),
            ("p99", 4.0),
            ("records", 2_048.0),
            ("rss", 1.0),
        ];
        assert_eq!(read, Figures::from(wanted));
        assert!(figures(&serde_json::json!({"bench": "produce"})).is_err());
    }
}
