//! Bulk writes that compete for the disk with a lagging consumer or with retention, compared with the same
//! writes alone.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use cluster_test::harness::altair;
use rustix::fs::{Advice, Mode, OFlags};
use rustix::io::Errno;

use super::load_client::run_load;
use super::warm_cluster::{BULK_FLAGS, WARMUP_TOPIC, WarmCluster};
use crate::benchmark_framework::{
    ALTAIR, Benchmark, Measurements, ResultTableRowSpec, RunOptions, SystemUnderTest,
};
use crate::kafka_comparison::cluster::BenchmarkCluster;

const WRITES_ALONE: &str = "Altair, writes alone";
/// Brokers enforce retention at this interval, so a run of this length includes one round of deletions.
const RETENTION_INTERVAL: Duration = Duration::from_secs(10);
/// The segment size, and also the retention limit of a partition.
const SEGMENT_BYTES: u32 = 8 << 20;

pub(super) fn benchmarks(options: RunOptions) -> [Benchmark; 2] {
    let cluster = WarmCluster::altair(ALTAIR, altair());
    [backlog(&cluster, options.duration), retention(&cluster, options)]
}

fn backlog(cluster: &Rc<WarmCluster>, duration: Duration) -> Benchmark {
    let alone = cluster.system(move |cluster| Ok(run_load(cluster, BULK_FLAGS, duration)?.measurements()));
    let draining = cluster.system(move |cluster| write_while_draining(cluster, duration));
    let mut rows = write_rows("bulk writes while a consumer drains a backlog");
    rows.extend([
        ResultTableRowSpec::new("drained_mib", "MiB/s", "… consumer"),
        ResultTableRowSpec::new("disk_percent", "%", "… disk reads, relative to the backlog").at_least(80.0),
    ]);
    let systems = vec![SystemUnderTest { name: WRITES_ALONE, ..alone }, draining];
    Benchmark::new("backlog", "bulk writes while a consumer drains a backlog from disk", systems, rows)
}

fn write_rows(description: &'static str) -> Vec<ResultTableRowSpec> {
    vec![
        ResultTableRowSpec::new("records", "records/s", description).relative_to(WRITES_ALONE),
        ResultTableRowSpec::new("p99", "ms", "… p99 ack latency").relative_to(WRITES_ALONE),
    ]
}

fn write_while_draining(cluster: &BenchmarkCluster, duration: Duration) -> Result<Measurements> {
    evict_from_page_cache(cluster.dir())?;
    let result = run_load(cluster, &format!("{BULK_FLAGS} -drain {WARMUP_TOPIC}"), duration)?;
    let mut measurements = result.measurements();
    measurements.extend([
        ("drained_mib", result.client.drained_bytes / f64::from(1 << 20) / result.client.seconds),
        ("disk_percent", 100.0 * result.brokers.disk_read_bytes / result.client.drained_bytes),
    ]);
    Ok(measurements)
}

/// Evicts the files under `dir`, and leaves the rest of the machine's page cache alone. Only clean pages are
/// evicted, but every run starts after a `sync`.
fn evict_from_page_cache(dir: &Path) -> Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let file_type = entry.file_type()?;
        if file_type.is_dir() {
            evict_from_page_cache(&entry.path())?;
        } else if file_type.is_file() {
            match rustix::fs::open(entry.path(), OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()) {
                // The brokers rename and delete files at any time.
                Err(Errno::NOENT) => {}
                file => rustix::fs::fadvise(file?, 0, None, Advice::DontNeed)?,
            }
        }
    }
    Ok(())
}

fn retention(cluster: &Rc<WarmCluster>, options: RunOptions) -> Benchmark {
    let write = |cluster: &BenchmarkCluster, flags: &str, limit: i64| {
        let settings = format!("segment.bytes={SEGMENT_BYTES},retention.bytes={limit}");
        let flags = format!("{BULK_FLAGS} {flags} -settings {settings}");
        anyhow::Ok(run_load(cluster, &flags, RETENTION_INTERVAL)?.measurements())
    };
    let alone = cluster.system(move |cluster| write(cluster, "-topic unlimited", -1));
    // The longer warm-up fills the topic to its limit.
    let limited = cluster.system(move |cluster| {
        write(cluster, "-topic limited -warmup 5s -expect-deletion", SEGMENT_BYTES.into())
    });
    let systems = vec![SystemUnderTest { name: WRITES_ALONE, ..alone }, limited];
    // The total time follows the options, although the length of a run is fixed.
    let runs = (options.duration * options.runs).as_secs().div_ceil(RETENTION_INTERVAL.as_secs());
    let description = "bulk writes at the retention limit";
    let mut rows = write_rows(description);
    rows[0] = rows[0].at_least(0.9);
    let benchmark = Benchmark::new("retention", description, systems, rows);
    Benchmark { runs: runs.try_into().ok(), ..benchmark }
}
