//! The `scale` suite: the resource cost of 0 to 1,000 partitions with replication factor 3 on three brokers,
//! and of 10,000 idle partitions on a single broker.

use std::time::Duration;

use anyhow::{Context, Result};
use cluster_test::harness::{TestCluster, Usage};
use local_cluster::supervise::http_get;
use tokio::time::Instant;

use super::altair::bench_at;
use super::contest::{Contest, Figures, Plan, Row};

const MIB: f64 = 1024.0 * 1024.0;
const TOPIC: &str = "scale";
/// Delay after startup and topic creation, so that their background work is excluded from the measurement.
const SETTLE: Duration = Duration::from_secs(5);
const HTTP: Duration = Duration::from_secs(5);

/// One cluster configuration to measure: a number of brokers and partitions.
#[derive(Debug, Clone, Copy)]
struct Point {
    name: &'static str,
    what: &'static str,
    brokers: u32,
    partitions: u32,
}

const POINTS: [Point; 6] = [
    Point { name: "partitions-0", what: "three brokers without a topic", brokers: 3, partitions: 0 },
    Point { name: "partitions-10", what: "10 partitions, RF 3", brokers: 3, partitions: 10 },
    Point { name: "partitions-100", what: "100 partitions, RF 3", brokers: 3, partitions: 100 },
    Point { name: "partitions-300", what: "300 partitions, RF 3", brokers: 3, partitions: 300 },
    Point { name: "partitions-1000", what: "1,000 partitions, RF 3", brokers: 3, partitions: 1_000 },
    Point {
        name: "one-broker-10000",
        what: "10,000 idle partitions on one broker",
        brokers: 1,
        partitions: 10_000,
    },
];

/// Returns one benchmark per configuration.
pub(super) fn contests(plan: Plan) -> Vec<Contest> {
    POINTS.map(|point| contest(point, plan)).into()
}

/// Returns the benchmark of three idle brokers without a topic.
pub(super) fn idle(plan: Plan) -> Contest {
    contest(POINTS[0], plan)
}

fn contest(point: Point, plan: Plan) -> Contest {
    let most = |row: Row, most: f64| if point.partitions == 1_000 { row.at_most(most) } else { row };
    let rss = Row::new("idle_rss", "MiB", "idle: memory of the largest broker");
    let cpu = Row::new("idle_cpu", "% of a core", "idle: CPU of the busiest broker");
    let mut rows = match point.partitions {
        0 => {
            let all = Row::new("idle_all", "MiB", "idle: memory of all brokers, shared pages counted once");
            vec![rss.at_most(30.0), all.at_most(60.0), cpu.at_most(1.0)]
        }
        _ => vec![
            most(rss, 300.0),
            most(cpu, 5.0),
            most(Row::new("created", "s", "topic creation time"), 15.0),
        ],
    };
    if point.is_written() {
        let trickle = "1 record/s per partition, 20 ms linger: CPU of all brokers";
        let amortised = Row::new("amortised", "", "… appends per fsync");
        rows.extend([
            most(Row::new("trickle_cpu", "% of a core", trickle), 50.0),
            most(Row::new("trickle_p99", "ms", "… p99 ack latency"), 50.0),
            Row::new("trickle_rss", "MiB", "… memory of the largest broker"),
            Row::new("prompt_cpu", "% of a core", "1 record/s per partition, no linger: CPU of all brokers"),
            Row::new("prompt_p99", "ms", "… p99 ack latency"),
            Row::new("busy", "records/s", "throughput at full speed"),
            if point.partitions == 1_000 { amortised.at_least(20.0) } else { amortised },
            Row::new("busy_rss", "MiB", "… memory of the largest broker"),
        ]);
    }
    Contest::alone(point.name, point.what, (1, move || measure(point, plan.span)), rows)
}

impl Point {
    fn is_written(self) -> bool {
        self.brokers == 3 && self.partitions > 0
    }
}

async fn measure(point: Point, span: Duration) -> Result<Figures> {
    let Point { brokers, partitions, .. } = point;
    let cluster = TestCluster::start(brokers).await?;
    let mut figures = Figures::new();
    if partitions > 0 {
        let client = cluster.client().await?;
        let begun = Instant::now();
        cluster.topic(&client, TOPIC, partitions, brokers).await?;
        figures.insert("created", begun.elapsed().as_secs_f64());
    }
    tokio::time::sleep(SETTLE).await;
    let (cpu, used) = over(&cluster, span).await?;
    figures.insert("idle_cpu", cpu.cpu_seconds_max / span.as_secs_f64() * 100.0);
    figures.insert("idle_rss", used.rss_bytes_max / MIB);
    figures.insert("idle_all", used.memory_bytes / MIB);
    if point.is_written() {
        trickle(&cluster, partitions, span, &mut figures).await?;
        busy(&cluster, span, &mut figures).await?;
    }
    Ok(figures)
}

/// Returns the resources that the brokers use during `duration`, and their cumulative usage at its end.
async fn over(cluster: &TestCluster, span: Duration) -> Result<(Usage, Usage)> {
    let before = cluster.usage()?;
    tokio::time::sleep(span).await;
    let after = cluster.usage()?;
    Ok((since(before, after), after))
}

fn since(before: Usage, after: Usage) -> Usage {
    Usage {
        cpu_seconds: after.cpu_seconds - before.cpu_seconds,
        cpu_seconds_max: after.cpu_seconds_max - before.cpu_seconds_max,
        rss_bytes_max: after.rss_bytes_max,
        memory_bytes: after.memory_bytes,
    }
}

/// Produces one record per second to each partition, with and without linger. With linger, a request carries
/// records for several partitions, which then share wake-ups, replication messages and fsyncs.
async fn trickle(
    cluster: &TestCluster,
    partitions: u32,
    span: Duration,
    figures: &mut Figures,
) -> Result<()> {
    let rate = partitions.to_string();
    for (linger, cpu, p99) in [("20ms", "trickle_cpu", "trickle_p99"), ("0ms", "prompt_cpu", "prompt_p99")] {
        let args = ["produce", "--topic", TOPIC, "--rate", &rate, "--linger", linger];
        let (before, begun) = (cluster.usage()?, Instant::now());
        let told = bench_at(&cluster.brokers.bootstrap(), &args, Some(span.as_secs())).await?;
        let used = since(before, cluster.usage()?);
        figures.insert("trickle_rss", used.rss_bytes_max / MIB);
        figures.insert(cpu, used.cpu_seconds / begun.elapsed().as_secs_f64() * 100.0);
        figures.insert(p99, *told.get("p99").context("p99")?);
    }
    Ok(())
}

async fn busy(cluster: &TestCluster, span: Duration, figures: &mut Figures) -> Result<()> {
    let args = ["produce", "--topic", TOPIC];
    let before = counted(cluster).await?;
    let told = bench_at(&cluster.brokers.bootstrap(), &args, Some(span.as_secs())).await?;
    let after = counted(cluster).await?;
    let (appends, syncs) = (after.0 - before.0, after.1 - before.1);
    figures.insert("busy", *told.get("records").context("records")?);
    figures.insert("amortised", appends / syncs.max(1.0));
    figures.insert("busy_rss", cluster.usage()?.rss_bytes_max / MIB);
    Ok(())
}

/// Returns the total number of write-ahead log entries and fsyncs of all brokers.
pub(super) async fn counted(cluster: &TestCluster) -> Result<(f64, f64)> {
    let (mut appends, mut syncs) = (0.0, 0.0);
    for id in cluster.brokers.ids() {
        let answer = http_get(cluster.brokers.addresses(id)?.http, "/metrics", HTTP).await?;
        appends += total(&answer.body, "altair_wal_entries_total");
        syncs += total(&answer.body, "altair_fsync_seconds_count");
    }
    Ok((appends, syncs))
}

/// Sums a Prometheus metric over all of its label sets.
fn total(metrics: &str, name: &str) -> f64 {
    let of = |line: &str| {
        let rest = line.strip_prefix(name)?;
        rest.starts_with([' ', '{']).then(|| rest.rsplit(' ').next()?.parse::<f64>().ok()).flatten()
    };
    metrics.lines().filter_map(of).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_summed_over_its_labels_and_not_with_others() {
        let metrics =
            "# HELP a_count x\na_count{acks=\"all\"} 3\na_count{acks=\"leader\"} 4\na_counted 9\nb 1\n";
        assert!((total(metrics, "a_count") - 7.0).abs() < 1e-9);
        assert!((total(metrics, "b") - 1.0).abs() < 1e-9);
        assert!(total(metrics, "c").abs() < 1e-9);
    }
}
