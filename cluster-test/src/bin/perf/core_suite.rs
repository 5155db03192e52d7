//! The `core` suite: Altair's main performance targets, with one benchmark per workload.

use std::time::Duration;

use cluster_test::harness;

use super::altair_bench_runner::bench_new_cluster;
use super::benchmark_framework::{
    ALTAIR, Benchmark, FSYNC_ALL, ResultTableRowSpec, RunOptions, SystemUnderTest,
};
use super::brokers_suite::failover_benchmark;
use super::nats_cluster::NatsFsyncPolicy;
use super::nats_load::{NatsPublishParams, consume, publish};
use super::unbatched_clients::{self, Protocol};
use super::{
    hardware_limits, keep_alive_cpu_cost, partition_scale_suite, queues, record_size, security_overhead,
    slow_links,
};

const ALTAIR_ACKS_ALL: &str = "Altair, acks=all";
const ALTAIR_NO_KEEP_ALIVE: &str = "Altair, never probed";
const ALTAIR_SECURED: &str = "Altair, secured";
const NATS: &str = "NATS";
const NATS_SYNC: &str = "NATS, sync always";
const MACHINE: &str = "this machine";
pub(super) const PRODUCE_1K_ARGS: &str = "produce --partitions 12 --rf 3 --record-size 1KiB --warmup 8s";
const SINGLE_RECORD_WARMUP: Duration = Duration::from_secs(3);

/// Returns the suite's own benchmarks. Those that write at full speed start measuring after a warm-up
/// of eight seconds on every system (`nats_load::FULL_SPEED_WARMUP`).
pub(super) fn benchmarks(options: RunOptions) -> Vec<Benchmark> {
    let duration = options.duration;
    let mut all = vec![machine_limits(duration), one_broker(duration)];
    all.extend(produce_benchmarks(duration));
    all.push(one_partition(duration));
    all.extend([consume_1k(), tail_1k(duration), e2e_1k(duration), acks_leader(duration)]);
    all.extend(unbatched_benchmarks(duration));
    all.extend([
        secured_1k(duration),
        login_rate(duration),
        queues::keyed_benchmark(),
        failover_benchmark(),
        partition_scale_suite::idle_benchmark(options),
        keep_alive(duration),
        record_size::benchmark(),
    ]);
    all
}

/// Altair as a system under test, driven by `altair-cli bench`.
fn altair_system(
    durability: &'static str,
    brokers: u32,
    args: &'static str,
    duration: Option<Duration>,
) -> SystemUnderTest {
    SystemUnderTest::new(ALTAIR, durability, move || {
        bench_new_cluster(brokers, args, duration.map(|duration| duration.as_secs()))
    })
}

/// NATS as a system under test, driven by an equivalent load.
pub(super) fn nats_system(
    sync: NatsFsyncPolicy,
    load: NatsPublishParams,
    duration: Duration,
) -> SystemUnderTest {
    let (name, durability) = match sync {
        NatsFsyncPolicy::Default => (NATS, "no fsync before the ack"),
        NatsFsyncPolicy::Always => (NATS_SYNC, FSYNC_ALL),
    };
    SystemUnderTest::new(name, durability, move || publish(sync, load, duration))
}

fn machine_limits(duration: Duration) -> Benchmark {
    let system = SystemUnderTest::new(MACHINE, "fdatasync", move || async move {
        let mut measurements = hardware_limits::measure_sync_rate(duration).await?;
        measurements.extend(hardware_limits::measure_loopback(duration).await?);
        Ok(measurements)
    });
    Benchmark::new(
        "machine",
        "4 KiB fsync rate and loopback throughput, without a broker",
        vec![system],
        vec![
            ResultTableRowSpec::new("records", "/s", "write of 4 KiB and fdatasync").for_system(MACHINE),
            ResultTableRowSpec::new("mib", "MiB/s", "one connection over loopback").for_system(MACHINE),
        ],
    )
}

fn one_broker(duration: Duration) -> Benchmark {
    let altair =
        altair_system("fsync before the ack", 1, "produce --partitions 1 --rf 1 --warmup 8s", Some(duration));
    let baseline_durability = "one sync per sixteen 64 KiB batches, checksum, segment write";
    let rate =
        ResultTableRowSpec::new("mib", "MiB/s", "produce, one broker RF 1, 1 partition, 64 KiB batches");
    Benchmark::new(
        "one-broker",
        "one broker, one partition, 64 KiB batches, compared with the raw disk write path",
        vec![
            altair,
            SystemUnderTest::new(MACHINE, baseline_durability, move || {
                hardware_limits::measure_write_path(duration)
            }),
        ],
        vec![rate.relative_to(MACHINE).at_least(0.5)],
    )
}

fn produce_benchmarks(duration: Duration) -> [Benchmark; 3] {
    let altair = |args| altair_system(FSYNC_ALL, 3, args, Some(duration));
    let nats =
        |sync, size| nats_system(sync, NatsPublishParams { size, ..NatsPublishParams::default() }, duration);
    let rate = ResultTableRowSpec::new("mib", "MiB/s", "produce, 12 partitions, 1 KiB records, one producer");
    let small_record_rate = ResultTableRowSpec::new(
        "records",
        "records/s",
        "produce, 12 partitions, 100 B records, one producer",
    );
    let cpu_cost = |description| ResultTableRowSpec::new("cpu", "CPU-s/GB", description);
    [
        Benchmark::new(
            "produce-1k",
            "three brokers, RF 3, acks=all, 12 partitions, records of 1 KiB, batches of 64 KiB",
            vec![
                altair(PRODUCE_1K_ARGS),
                nats(NatsFsyncPolicy::Default, 1 << 10),
                nats(NatsFsyncPolicy::Always, 1 << 10),
            ],
            vec![
                ResultTableRowSpec::new("records", "records/s", "… in records per second"),
                rate.relative_to(NATS).at_least(7.0),
                rate.relative_to(NATS_SYNC).at_least(4.0),
                cpu_cost("client and cluster, 1 KiB records, 64 KiB batches").at_most(5.0),
            ],
        ),
        Benchmark::new(
            "produce-100",
            "three brokers, RF 3, acks=all, 12 partitions, records of 100 bytes",
            vec![
                altair("produce --partitions 12 --rf 3 --record-size 100 --warmup 8s"),
                nats(NatsFsyncPolicy::Default, 100),
            ],
            vec![small_record_rate.relative_to(NATS).at_least(6.0)],
        ),
        Benchmark::new(
            "produce-1m",
            "records of 1 KiB in batches of 1 MiB",
            vec![altair("produce --partitions 12 --rf 3 --record-size 1KiB --batch-size 1MiB --warmup 8s")],
            vec![
                ResultTableRowSpec::new(
                    "mib",
                    "MiB/s",
                    "produce, 12 partitions, 1 KiB records, 1 MiB batches",
                ),
                cpu_cost("client and cluster, 1 KiB records, 1 MiB batches").at_most(5.0),
            ],
        ),
    ]
}

/// Follows the benchmark setup of Apache Iggy. Iggy itself is not measured, because its server is not
/// available from any package registry.
fn one_partition(duration: Duration) -> Benchmark {
    const ALTAIR_BATCH_100: &str = "Altair, batches of 100";
    const ALTAIR_READ: &str = "Altair, read";
    let system = |name, durability, args, duration| SystemUnderTest {
        name,
        ..altair_system(durability, 3, args, duration)
    };
    let rows = |system_name, description| {
        [
            ResultTableRowSpec::new("mib", "MiB/s", description).for_system(system_name),
            ResultTableRowSpec::new("cpu", "CPU-s/GB", "… client and cluster").for_system(system_name),
        ]
    };
    Benchmark::new(
        "one-partition",
        "one producer, one partition, RF 3, records of 1 KiB in batches of 1,000 and of 100",
        vec![
            system(
                ALTAIR,
                FSYNC_ALL,
                "produce --partitions 1 --rf 3 --batch-size 1012KiB --warmup 8s",
                Some(duration),
            ),
            system(
                ALTAIR_BATCH_100,
                FSYNC_ALL,
                "produce --partitions 1 --rf 3 --batch-size 101KiB --warmup 8s",
                Some(duration),
            ),
            system(
                ALTAIR_READ,
                "page cache",
                "consume --partitions 1 --rf 3 --batch-size 1012KiB --preload 1GiB",
                None,
            ),
        ],
        [
            rows(ALTAIR, "produce to one partition, batches of 1,000"),
            rows(ALTAIR_BATCH_100, "produce to one partition, batches of 100"),
            rows(ALTAIR_READ, "consume from one partition, batches of 1,000"),
        ]
        .concat(),
    )
}

fn secured_1k(duration: Duration) -> Benchmark {
    let row = |metric, unit, description| {
        ResultTableRowSpec::new(metric, unit, description).for_system(ALTAIR_SECURED).relative_to(ALTAIR)
    };
    Benchmark::new(
        "secured-1k",
        "records of 1 KiB with and without TLS, authentication and a quota",
        vec![
            altair_system(FSYNC_ALL, 3, PRODUCE_1K_ARGS, Some(duration)),
            SystemUnderTest::new(ALTAIR_SECURED, FSYNC_ALL, move || {
                security_overhead::measure_produce(PRODUCE_1K_ARGS, duration)
            }),
        ],
        vec![
            row("mib", "MiB/s", "produce with TLS, authentication and a quota").at_least(0.75),
            row("cpu", "CPU-s/GB", "… client and cluster").at_most(1.25),
        ],
    )
}

fn login_rate(duration: Duration) -> Benchmark {
    Benchmark::new(
        "logins",
        "clients connect over TLS, authenticate with a cached password hash and disconnect, while \
             20,000 records/s are produced",
        vec![SystemUnderTest::new(ALTAIR, FSYNC_ALL, move || security_overhead::measure_logins(duration))],
        vec![
            ResultTableRowSpec::new(
                "logins",
                "/s",
                "logins over new TLS connections, with a cached password hash",
            )
            .at_least(1_000.0),
            ResultTableRowSpec::new("p99_alone", "ms", "… p99 ack latency without logins"),
            ResultTableRowSpec::new("p99_beside", "ms", "… p99 ack latency during logins"),
        ],
    )
}

fn consume_1k() -> Benchmark {
    let args = "consume --partitions 12 --rf 3 --record-size 1KiB --preload 256MiB";
    let rate =
        ResultTableRowSpec::new("mib", "MiB/s", "consume from page cache, 1 KiB records, one consumer");
    Benchmark::new(
        "consume-1k",
        "one consumer reads 256 MiB of recently written 1 KiB records from start to end",
        vec![
            altair_system("page cache", 3, args, None),
            SystemUnderTest::new(NATS, "page cache", || consume(1 << 10)),
        ],
        vec![
            rate.relative_to(NATS).at_least(2.0),
            ResultTableRowSpec::new("cpu", "CPU-s/GB", "… client and cluster"),
        ],
    )
}

fn tail_1k(duration: Duration) -> Benchmark {
    let args = "e2e --partitions 12 --rf 3 --record-size 1KiB --rate 0 --warmup 8s";
    let description = "one consumer tails the log during writes, 1 KiB records";
    Benchmark::new(
        "tail-1k",
        "records of 1 KiB, produced at full speed while one consumer tails the log",
        vec![
            altair_system(FSYNC_ALL, 3, args, Some(duration)),
            nats_system(
                NatsFsyncPolicy::Default,
                NatsPublishParams { with_consumer: true, ..NatsPublishParams::default() },
                duration,
            ),
        ],
        vec![ResultTableRowSpec::new("arrived_mib", "MiB/s", description).relative_to(NATS).at_least(2.0)],
    )
}

fn e2e_1k(duration: Duration) -> Benchmark {
    let args = "e2e --partitions 12 --rf 3 --record-size 1KiB --rate 1000 --linger 0ms";
    let latency_row = |metric, description| {
        ResultTableRowSpec::new(metric, "ms", description).relative_to(NATS_SYNC).at_most(1.0)
    };
    Benchmark::new(
        "e2e-1k",
        "latency from producer to consumer at 1,000 records/s, records of 1 KiB",
        vec![
            altair_system(FSYNC_ALL, 3, args, Some(duration)),
            nats_system(
                NatsFsyncPolicy::Always,
                NatsPublishParams { with_consumer: true, rate: Some(1_000), ..NatsPublishParams::default() },
                duration,
            ),
        ],
        vec![
            latency_row("p50", "end to end at 1,000 records/s, 1 KiB, p50"),
            latency_row("p99", "end to end at 1,000 records/s, 1 KiB, p99"),
        ],
    )
}

fn acks_leader(duration: Duration) -> Benchmark {
    let system = |name, durability, acks| {
        SystemUnderTest::new(name, durability, move || slow_links::acks(acks, duration.as_secs()))
    };
    Benchmark::new(
        "acks-leader",
        "single records of 1 KiB with 5 ms of delay on the links between brokers",
        vec![
            system(ALTAIR, "fsync on the leader before the ack", "leader"),
            system(ALTAIR_ACKS_ALL, FSYNC_ALL, "all"),
        ],
        vec![
            ResultTableRowSpec::new("p50", "ms", "acks=leader, links with 5 ms of delay, p50")
                .relative_to(ALTAIR_ACKS_ALL)
                .at_most(0.6),
            ResultTableRowSpec::new("p99", "ms", "… p99"),
        ],
    )
}

fn unbatched_benchmarks(duration: Duration) -> [Benchmark; 3] {
    let benchmark = |name, protocol, description, rate: ResultTableRowSpec| {
        let rows = vec![
            rate,
            ResultTableRowSpec::new("p99", "ms", "… p99 response latency"),
            ResultTableRowSpec::new("cpu", "µs", "… CPU time per record, client and cluster"),
            ResultTableRowSpec::new("in_entry", "records", "… records per Raft entry"),
            ResultTableRowSpec::new("in_sync", "records", "… records per fsync"),
        ];
        Benchmark::new(
            name,
            description,
            vec![SystemUnderTest::new(ALTAIR, FSYNC_ALL, move || {
                unbatched_clients::measure(harness::altair(), protocol, SINGLE_RECORD_WARMUP, duration)
            })],
            rows,
        )
    };
    let rate = |description| ResultTableRowSpec::new("records", "/s", description);
    [
        benchmark(
            "http-single",
            Protocol::Http,
            "unbatched records over HTTP, on many connections",
            rate("single records of 100 B, 64 connections to one broker's HTTP port").at_least(15_000.0),
        ),
        benchmark(
            "grpc-single",
            Protocol::Grpc,
            "unbatched records over gRPC, sent to the leader of one partition",
            rate("single records of 100 B, 64 gRPC connections to one partition"),
        ),
        benchmark(
            "kafka-single",
            Protocol::Kafka,
            "unbatched records over the Kafka protocol, sent to the leader of one partition",
            rate("single records of 100 B, 64 Kafka protocol connections to one partition"),
        ),
    ]
}

fn keep_alive(duration: Duration) -> Benchmark {
    let idle_system = |name, interval_ms| {
        SystemUnderTest::new(name, "idle connections", move || {
            keep_alive_cpu_cost::measure_idle_cpu(interval_ms, duration)
        })
    };
    let default_interval_ms = client::ClientConfig::default().keep_alive_ms;
    let description = "broker CPU with 300 idle clients at the default keep-alive interval";
    Benchmark::new(
        "keep-alive",
        "300 idle clients that send keep-alive probes to one broker",
        vec![idle_system(ALTAIR, default_interval_ms), idle_system(ALTAIR_NO_KEEP_ALIVE, 600_000)],
        vec![
            ResultTableRowSpec::new("cpu", "% of a core", description),
            ResultTableRowSpec::new("cpu", "% of a core", "… without keep-alive probes")
                .for_system(ALTAIR_NO_KEEP_ALIVE),
        ],
    )
}
