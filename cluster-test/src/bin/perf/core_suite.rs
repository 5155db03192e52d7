//! The `core` suite: loads of the Rust SDK, which `altair-cli bench` drives unless a benchmark has its own module.

use std::time::Duration;

use super::altair_bench_runner::bench_new_cluster;
use super::benchmark_framework::{ALTAIR, Benchmark, FSYNC_ALL, ResultTableRowSpec, SystemUnderTest};
use super::{offset_commits, record_size, security_overhead};

const ALTAIR_SECURED: &str = "Altair, secured";
const PRODUCE_1K_ARGS: &str = "produce --partitions 12 --rf 3 --record-size 1KiB --warmup 8s";
const CPU_ROW: ResultTableRowSpec = ResultTableRowSpec::new("cpu", "CPU-s/GB", "… client and cluster");

pub(super) fn benchmarks(duration: Duration) -> Vec<Benchmark> {
    let benchmark = |name, args, duration, rate: ResultTableRowSpec| {
        Benchmark::new(name, rate.description, vec![altair_system(args, duration)], vec![rate, CPU_ROW])
    };
    vec![
        benchmark(
            "produce-1k",
            PRODUCE_1K_ARGS,
            Some(duration),
            ResultTableRowSpec::new("mib", "MiB/s", "one producer, 12 partitions, records of 1 KiB"),
        ),
        benchmark(
            "produce-100",
            "produce --partitions 12 --rf 3 --record-size 100 --warmup 8s",
            Some(duration),
            ResultTableRowSpec::new(
                "records",
                "records/s",
                "one producer, 12 partitions, records of 100 bytes",
            ),
        ),
        benchmark(
            "consume-1k",
            "consume --partitions 12 --rf 3 --record-size 1KiB --preload 256MiB",
            None,
            ResultTableRowSpec::new(
                "mib",
                "MiB/s",
                "one consumer reads records of 1 KiB from the page cache",
            ),
        ),
        secured_1k(duration),
        offset_commits::benchmark(),
        record_size::benchmark(),
    ]
}

fn altair_system(args: &'static str, duration: Option<Duration>) -> SystemUnderTest {
    SystemUnderTest::new(ALTAIR, FSYNC_ALL, move || {
        bench_new_cluster(args, duration.map(|duration| duration.as_secs()))
    })
}

fn secured_1k(duration: Duration) -> Benchmark {
    let rate = ResultTableRowSpec::new("mib", "MiB/s", "produce with TLS, authentication and a quota");
    let rows = [rate.at_least(0.75), CPU_ROW.at_most(1.25)];
    Benchmark::new(
        "secured-1k",
        "records of 1 KiB with and without TLS, authentication and a quota",
        vec![
            altair_system(PRODUCE_1K_ARGS, Some(duration)),
            SystemUnderTest::new(ALTAIR_SECURED, FSYNC_ALL, move || {
                security_overhead::measure_produce(PRODUCE_1K_ARGS, duration)
            }),
        ],
        rows.map(|row| row.for_system(ALTAIR_SECURED).relative_to(ALTAIR)).into(),
    )
}
