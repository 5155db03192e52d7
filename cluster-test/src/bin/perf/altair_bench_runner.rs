//! Runs `altair-cli bench` against Altair, with a new cluster for each run.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, altair_cli, run};
use serde_json::Value;

use super::benchmark_framework::Measurements;

/// Measures the total CPU usage of all brokers over `duration`, in percent of one core.
///
/// # Errors
/// Fails if a broker process exits during the measurement.
pub(super) async fn measure_cpu_percent(cluster: &TestCluster, duration: Duration) -> Result<f64> {
    let before = cluster.usage()?.cpu_seconds;
    tokio::time::sleep(duration).await;
    Ok((cluster.usage()?.cpu_seconds - before) / duration.as_secs_f64() * 100.0)
}

/// Starts three brokers, runs `altair-cli bench` with the given arguments, and stops the cluster.
///
/// # Errors
/// Fails if the cluster does not start or the benchmark fails.
pub(super) async fn bench_new_cluster(args: &str, seconds: Option<u64>) -> Result<Measurements> {
    let cluster = TestCluster::start(3).await?;
    bench_cluster(&cluster.brokers.bootstrap(), &args.split(' ').collect::<Vec<_>>(), seconds).await
}

/// Runs `altair-cli bench` against an existing cluster. `seconds` is the measurement duration, for benchmarks
/// that accept one.
///
/// # Errors
/// Fails if the benchmark fails.
pub(super) async fn bench_cluster(
    bootstrap: &[String],
    bench_args: &[&str],
    seconds: Option<u64>,
) -> Result<Measurements> {
    bench_with_options(&altair_cli(), (Vec::new(), Vec::new()), bootstrap, bench_args, seconds).await
}

/// Like [`bench_cluster`], with the given `altair-cli`, and additional global arguments and environment variables.
///
/// # Errors
/// Fails if the benchmark fails.
pub(super) async fn bench_with_options(
    cli: &Path,
    (global_args, environment): (Vec<String>, Vec<String>),
    bootstrap: &[String],
    bench_args: &[&str],
    seconds: Option<u64>,
) -> Result<Measurements> {
    let mut args = environment;
    let cli_path = cli.display().to_string();
    args.extend([&cli_path, "--addr", &bootstrap.join(","), "-o", "json"].map(str::to_owned));
    args.extend(global_args);
    args.extend(["bench"].iter().chain(bench_args).map(|arg| (*arg).to_owned()));
    if let Some(seconds) = seconds {
        args.extend(["--duration".to_owned(), format!("{seconds}s")]);
    }
    let output = run("env".into(), args, None).await?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    parse_report(
        &serde_json::from_str(&text)
            .with_context(|| format!("failed to parse the output of bench: {text}"))?,
    )
}

/// Extracts the measurements from a JSON report of `altair-cli bench`, keyed by the metric names that rows
/// use.
fn parse_report(report: &Value) -> Result<Measurements> {
    let report = report.get("results").and_then(|results| results.get(0)).unwrap_or(report);
    let number =
        |path: &[&str]| path.iter().try_fold(report, |value, key| value.get(key)).and_then(Value::as_f64);
    let bytes = number(&["bytes_per_second"]).context("bytes_per_second")?;
    let mut measurements = Measurements::from([("mib", bytes / f64::from(1 << 20))]);
    measurements.insert("records", number(&["records_per_second"]).context("records_per_second")?);
    let latency_key = if number(&["end_to_end_ms", "p50"]).is_some() { "end_to_end_ms" } else { "ack_ms" };
    for (name, field) in [("p50", "p50"), ("p99", "p99")] {
        measurements.extend(number(&[latency_key, field]).map(|ms| (name, ms)));
    }
    measurements.extend(number(&["cpu_seconds_per_gb"]).map(|cpu| ("cpu", cpu)));
    measurements.extend(number(&["broker_rss_bytes"]).map(|bytes| ("rss", bytes / f64::from(1 << 20))));
    Ok(measurements)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bench_report_is_parsed_into_measurements() {
        let report = serde_json::json!({
            "bytes_per_second": 2_097_152.0, "records_per_second": 2_048.0, "cpu_seconds_per_gb": 9.5,
            "broker_rss_bytes": 1_048_576, "ack_ms": {"p50": 1.0, "p99": 2.0},
            "end_to_end_ms": {"p50": 3.0, "p99": 4.0},
        });
        let parsed = parse_report(&report).expect("the report is complete");
        let expected =
            [("cpu", 9.5), ("mib", 2.0), ("p50", 3.0), ("p99", 4.0), ("records", 2_048.0), ("rss", 1.0)];
        assert_eq!(parsed, Measurements::from(expected));
        assert!(parse_report(&serde_json::json!({"bench": "produce"})).is_err());
    }
}
