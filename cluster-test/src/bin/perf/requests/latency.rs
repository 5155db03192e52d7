//! The `latency` benchmark: end-to-end latency at fixed shares of the slower system's highest rate.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::sync::OnceCell;

use super::load_client::run_load;
use super::warm_cluster::{LATENCY_FLAGS, WarmCluster};
use crate::benchmark_framework::{Benchmark, Measurements, ResultTableRowSpec, SystemUnderTest};
use crate::kafka_comparison::{KAFKA, jit};

/// Each share of the highest rate, with the metric and description of its p50 and p99 rows.
const LOAD_LEVELS: [(f64, [(&str, &str); 2]); 3] = [
    (0.25, [("p50_at_25", "end to end at 25% of the lower rate, p50"), ("p99_at_25", "… p99")]),
    (0.5, [("p50_at_50", "end to end at 50% of the lower rate, p50"), ("p99_at_50", "… p99")]),
    (0.75, [("p50_at_75", "end to end at 75% of the lower rate, p50"), ("p99_at_75", "… p99")]),
];

struct LatencyComparison {
    clusters: Vec<Rc<WarmCluster>>,
    duration: Duration,
    /// Records per second by system. They are measured once, so that all runs offer the same load.
    highest_rates: OnceCell<BTreeMap<&'static str, f64>>,
}

pub(super) fn benchmark(clusters: &[Rc<WarmCluster>], peer: &'static str, duration: Duration) -> Benchmark {
    let comparison =
        Rc::new(LatencyComparison { clusters: clusters.to_vec(), duration, highest_rates: OnceCell::new() });
    let system = |cluster: &Rc<WarmCluster>| {
        let (comparison, cluster) = (comparison.clone(), cluster.clone());
        SystemUnderTest::new(cluster.name(), cluster.durability(), move || {
            comparison.clone().measure(cluster.clone())
        })
    };
    let row =
        |metric, unit, description| ResultTableRowSpec::new(metric, unit, description).relative_to(peer);
    let mut rows = vec![row("highest_rate", "records/s", "highest rate with a consumer")];
    for (_, percentiles) in LOAD_LEVELS {
        rows.extend(percentiles.map(|(metric, description)| row(metric, "ms", description)));
    }
    rows.push(jit::table_row(KAFKA));
    let description = "end-to-end latency at 25%, 50% and 75% of the slower system's highest rate";
    Benchmark::new("latency", description, clusters.iter().map(system).collect(), rows)
}

impl LatencyComparison {
    async fn measure(self: Rc<Self>, cluster: Rc<WarmCluster>) -> Result<Measurements> {
        let rates = self.highest_rates.get_or_try_init(|| self.measure_highest_rates()).await?;
        let own_rate = *rates.get(cluster.name()).context("the highest rate was not measured")?;
        let lowest_rate = rates.values().copied().fold(own_rate, f64::min);
        let mut measurements = Measurements::from([("highest_rate", own_rate)]);
        for (share, [(p50, _), (p99, _)]) in LOAD_LEVELS {
            let flags = format!("{LATENCY_FLAGS} -warmup 500ms -rate {}", (lowest_rate * share).ceil());
            let result = run_load(cluster.get().await?, &flags, self.duration)?;
            measurements.extend([(p50, result.client.p50_ms), (p99, result.client.p99_ms)]);
            *measurements.entry("jit_percent").or_default() +=
                result.jit_percent() / LOAD_LEVELS.len() as f64;
        }
        Ok(measurements)
    }

    async fn measure_highest_rates(&self) -> Result<BTreeMap<&'static str, f64>> {
        let mut rates = BTreeMap::new();
        for cluster in &self.clusters {
            let result = run_load(cluster.get().await?, LATENCY_FLAGS, self.duration)?;
            rates.insert(cluster.name(), result.records_per_second());
            crate::wait_for_idle_disks::wait_until_idle().await;
        }
        Ok(rates)
    }
}
