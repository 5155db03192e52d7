//! Measures the steps of a sweep on one cluster.

use std::time::Duration;

use anyhow::Result;
use client::Client;
use cluster_test::harness::{TestCluster, print_err};

use super::axis::Axis;
use super::series::{Series, Step};
use crate::kafka_comparison::cluster::BenchmarkCluster;
use crate::requests::run_load;
use crate::wait_for_idle_disks::wait_until_idle;

const TOPIC: &str = "sweep";
const MAX_REPLICAS: u32 = 3;
const TOPIC_WARMUP: Duration = Duration::from_secs(1);

pub(crate) struct StepRunner {
    client: Client,
    cluster: BenchmarkCluster,
    replicas: u32,
    base_rate: u32,
    duration: Duration,
    /// The axis and the partitions of the current topic. It is replaced when either changes.
    topic: Option<(Axis, u32)>,
}

impl StepRunner {
    pub(crate) async fn start(brokers: u32, base_rate: u32, duration: Duration) -> Result<Self> {
        let cluster = TestCluster::start(brokers).await?;
        let (client, cluster) = (cluster.client().await?, BenchmarkCluster::Altair(Box::new(cluster)));
        Ok(Self { client, cluster, replicas: brokers.min(MAX_REPLICAS), base_rate, duration, topic: None })
    }

    pub(super) async fn measure(&mut self, series: &Series, value: u32) -> Result<Step> {
        print_err(&format!("sweep: {value} {}, {}", series.axis.label(), series.codec));
        let load = series.axis.load(value, self.base_rate);
        let flags = format!(
            "-topic {TOPIC} -partitions {} -replicas {} {}",
            load.partitions, self.replicas, load.flags
        );
        let previous_topic = self.topic.replace((series.axis, load.partitions));
        if previous_topic != self.topic {
            if previous_topic.is_some() {
                self.client.admin().delete_topic(TOPIC).await?;
            }
            // Creates the topic and the files of its partitions.
            run_load(&self.cluster, &flags, TOPIC_WARMUP)?;
            wait_until_idle().await;
        }
        let result =
            run_load(&self.cluster, &format!("{flags} -compression {}", series.codec), self.duration)?;
        let measurements = result.measurements();
        Ok(Step {
            value,
            runs: 1,
            p50_ms: measurements["p50"],
            p99_ms: measurements["p99"],
            cpu_micros: measurements["cpu"],
            achieved_percent: 100.0 * measurements["records"] / f64::from(load.rate),
            idle_percent: measurements["idle_percent"],
        })
    }
}
