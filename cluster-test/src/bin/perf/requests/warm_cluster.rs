//! A cluster that is started and warmed up on first use, and stays up until its last benchmark ends.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use cluster_test::harness::print_err;
use tokio::sync::OnceCell;

use super::load_client::run_load;
use crate::benchmark_framework::{FSYNC_ALL, Measurements, SystemUnderTest};
use crate::kafka_comparison::cluster::BenchmarkCluster;
use crate::kafka_comparison::{KAFKA, jit};

/// The client's flags for bulk writes, and for end-to-end latency.
pub(super) const BULK_FLAGS: &str = "-linger 5ms";
pub(super) const LATENCY_FLAGS: &str = "-linger 1ms -consumers 1";
/// The topic that the warm-up of Altair fills.
pub(super) const WARMUP_TOPIC: &str = "warmup";
/// Until the WAL reuses its files, the disk is partly busy creating them.
const ALTAIR_WARMUP: Duration = Duration::from_secs(8);
/// A JVM warms up with the number of requests, so most of a round sends small batches.
const UNCOMPRESSED_WARMUP: WarmupLoads = &[("-linger 1ms -consumers 1 -rate 5000", 4), (BULK_FLAGS, 1)];

/// The client's flags and the seconds of each load in one round of Kafka's warm-up.
pub(super) type WarmupLoads = &'static [(&'static str, u64)];

pub(super) struct WarmCluster {
    name: &'static str,
    kind: BrokerKind,
    cluster: OnceCell<BenchmarkCluster>,
}

enum BrokerKind {
    Altair { binary: PathBuf },
    Kafka { loads: WarmupLoads, max_warmup: Duration },
}

impl WarmCluster {
    pub(super) fn altair(name: &'static str, binary: PathBuf) -> Rc<Self> {
        Rc::new(Self { name, kind: BrokerKind::Altair { binary }, cluster: OnceCell::new() })
    }

    pub(super) fn kafka(max_warmup: Duration) -> Rc<Self> {
        Self::kafka_with_warmup(UNCOMPRESSED_WARMUP, max_warmup)
    }

    pub(super) fn kafka_with_warmup(loads: WarmupLoads, max_warmup: Duration) -> Rc<Self> {
        Rc::new(Self { name: KAFKA, kind: BrokerKind::Kafka { loads, max_warmup }, cluster: OnceCell::new() })
    }

    pub(super) fn name(&self) -> &'static str {
        self.name
    }

    pub(super) fn durability(&self) -> &'static str {
        match self.kind {
            BrokerKind::Altair { .. } => FSYNC_ALL,
            BrokerKind::Kafka { .. } => "no fsync before the ack",
        }
    }

    /// Returns a system whose runs call `measure` on this cluster.
    pub(super) fn system(
        self: &Rc<Self>,
        measure: impl Fn(&BenchmarkCluster) -> Result<Measurements> + Copy + 'static,
    ) -> SystemUnderTest {
        let cluster = self.clone();
        SystemUnderTest::new(self.name, self.durability(), move || {
            let cluster = cluster.clone();
            async move { measure(cluster.get().await?) }
        })
    }

    pub(super) async fn get(&self) -> Result<&BenchmarkCluster> {
        self.cluster.get_or_try_init(|| Box::pin(self.start())).await
    }

    async fn start(&self) -> Result<BenchmarkCluster> {
        let cluster = match &self.kind {
            BrokerKind::Altair { binary } => {
                let cluster = BenchmarkCluster::start_altair(binary).await?;
                let flags = format!("{BULK_FLAGS} -warmup 0s -topic {WARMUP_TOPIC}");
                run_load(&cluster, &flags, ALTAIR_WARMUP)?;
                cluster
            }
            BrokerKind::Kafka { loads, max_warmup } => {
                let cluster = BenchmarkCluster::start_kafka()?;
                jit::repeat_until_warm(*max_warmup, |number| {
                    run_kafka_warmup_round(&cluster, loads, number)
                })?;
                cluster
            }
        };
        crate::wait_for_idle_disks::wait_until_idle().await;
        Ok(cluster)
    }
}

/// Returns the JIT compilers' highest CPU usage during any of the loads.
fn run_kafka_warmup_round(cluster: &BenchmarkCluster, loads: WarmupLoads, number: u32) -> Result<f64> {
    let mut percents = Vec::new();
    for (flags, seconds) in loads {
        percents.push(
            run_load(cluster, &format!("{flags} -warmup 0s"), Duration::from_secs(*seconds))?.jit_percent(),
        );
    }
    print_err(&format!("  warm-up {number}: JIT compilers during each load: {percents:.0?}% of a CPU"));
    Ok(percents.into_iter().fold(0.0, f64::max))
}
