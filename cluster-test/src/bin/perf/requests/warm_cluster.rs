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
use crate::nats_load::FULL_SPEED_WARMUP;

/// The client's flags for bulk writes, and for end-to-end latency.
pub(super) const BULK_FLAGS: &str = "-linger 5ms";
pub(super) const LATENCY_FLAGS: &str = "-linger 1ms -consume";
/// The topic that the warm-up of Altair fills.
pub(super) const WARMUP_TOPIC: &str = "warmup";

pub(super) struct WarmCluster {
    name: &'static str,
    kind: BrokerKind,
    cluster: OnceCell<BenchmarkCluster>,
}

enum BrokerKind {
    Altair { binary: PathBuf },
    Kafka { max_warmup: Duration },
}

impl WarmCluster {
    pub(super) fn altair(name: &'static str, binary: PathBuf) -> Rc<Self> {
        Rc::new(Self { name, kind: BrokerKind::Altair { binary }, cluster: OnceCell::new() })
    }

    pub(super) fn kafka(max_warmup: Duration) -> Rc<Self> {
        Rc::new(Self { name: KAFKA, kind: BrokerKind::Kafka { max_warmup }, cluster: OnceCell::new() })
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
                run_load(&cluster, &flags, FULL_SPEED_WARMUP)?;
                cluster
            }
            BrokerKind::Kafka { max_warmup } => {
                let cluster = BenchmarkCluster::start_kafka()?;
                jit::repeat_until_warm(*max_warmup, |number| run_kafka_warmup_round(&cluster, number))?;
                cluster
            }
        };
        crate::wait_for_idle_disks::wait_until_idle().await;
        Ok(cluster)
    }
}

/// Returns the JIT compilers' CPU usage. A JVM warms up with the number of requests, so most of a round sends
/// small batches.
fn run_kafka_warmup_round(cluster: &BenchmarkCluster, number: u32) -> Result<f64> {
    let small = run_load(cluster, &format!("{LATENCY_FLAGS} -warmup 0s -rate 5000"), Duration::from_secs(4))?;
    let bulk = run_load(cluster, &format!("{BULK_FLAGS} -warmup 0s"), Duration::from_secs(1))?;
    let jit_percent = small.jit_percent().max(bulk.jit_percent());
    let rate = bulk.records_per_second();
    print_err(&format!("  warm-up {number}: {rate:.0} records/s, JIT compilers: {jit_percent:.0}% of a CPU"));
    Ok(jit_percent)
}
