//! The `core` suite: Altair's main performance targets, with one benchmark per workload.

use std::time::Duration;

use super::altair::bench;
use super::brokers::failover;
use super::contest::{ALTAIR, Contest, FSYNC_ALL, Plan, Row, Side};
use super::nats::Sync;
use super::nats_load::{Load, consume, publish};
use super::single::{self, Door};
use super::{kafka, keep_alive, program, queues, raw, scale, secured, slow_links};

const ALTAIR_ALL: &str = "Altair, acks=all";
const ALTAIR_UNPROBED: &str = "Altair, never probed";
const ALTAIR_SECURED: &str = "Altair, secured";
const NATS: &str = "NATS";
const NATS_SYNC: &str = "NATS, sync always";
const KAFKA: &str = "Kafka";
const MACHINE: &str = "this machine";

/// Returns all benchmarks of the suite. Benchmarks that write at full speed start measuring after a warm-up
/// of eight seconds on every system (`nats_load::WARMUP_UNDER_LOAD`).
pub(super) fn contests(plan: Plan) -> Vec<Contest> {
    let span = plan.span;
    let mut all = vec![machine(span), one_broker(span)];
    all.extend(produce(span));
    all.push(one_partition(span));
    all.extend(kafka::is_there().then(kafka_1k));
    all.extend([consume_1k(), tail_1k(span), e2e_1k(span), acks_leader(span)]);
    all.extend(singles(span));
    all.extend([
        secured_1k(span),
        logins(span),
        queues::keyed(),
        failover(),
        scale::idle(plan),
        keep_alive(span),
    ]);
    if program("nats-server").is_none() {
        for contest in &mut all {
            contest.sides.retain(|side| side.name != NATS && side.name != NATS_SYNC);
        }
    }
    all
}

/// Altair as a system under test, driven by `altair-cli bench`.
fn ours(durability: &'static str, brokers: u32, args: &'static str, span: Option<Duration>) -> Side {
    Side::new(ALTAIR, durability, move || bench(brokers, args, span.map(|span| span.as_secs())))
}

/// NATS as a system under test, driven by an equivalent load.
fn theirs(sync: Sync, load: Load, span: Duration) -> Side {
    let (name, durability) = match sync {
        Sync::Default => (NATS, "no fsync before the ack"),
        Sync::Always => (NATS_SYNC, FSYNC_ALL),
    };
    Side::new(name, durability, move || publish(sync, load, span))
}

fn machine(span: Duration) -> Contest {
    let side = Side::new(MACHINE, "fdatasync", move || async move {
        let mut figures = raw::syncs(span).await?;
        figures.extend(raw::loopback(span).await?);
        Ok(figures)
    });
    Contest::new(
        "machine",
        "4 KiB fsync rate and loopback throughput, without a broker",
        vec![side],
        vec![
            Row::new("records", "/s", "write of 4 KiB and fdatasync").of(MACHINE),
            Row::new("mib", "MiB/s", "one connection over loopback").of(MACHINE),
        ],
    )
}

fn one_broker(span: Duration) -> Contest {
    let ours = ours("fsync before the ack", 1, "produce --partitions 1 --rf 1 --warmup 8s", Some(span));
    let bare = "one sync per sixteen 64 KiB batches, checksum, segment write";
    let rate = Row::new("mib", "MiB/s", "produce, one broker RF 1, 1 partition, 64 KiB batches");
    Contest::new(
        "one-broker",
        "one broker, one partition, 64 KiB batches, compared with the raw disk write path",
        vec![ours, Side::new(MACHINE, bare, move || raw::pipeline(span))],
        vec![rate.against(MACHINE).at_least(0.5)],
    )
}

fn produce(span: Duration) -> [Contest; 3] {
    let ours = |args| ours(FSYNC_ALL, 3, args, Some(span));
    let theirs = |sync, size| theirs(sync, Load { size, ..Load::default() }, span);
    let rate = Row::new("mib", "MiB/s", "produce, 12 partitions, 1 KiB records, one producer");
    let small = Row::new("records", "records/s", "produce, 12 partitions, 100 B records, one producer");
    let cost = |what| Row::new("cpu", "CPU-s/GB", what);
    [
        Contest::new(
            "produce-1k",
            "three brokers, RF 3, acks=all, 12 partitions, records of 1 KiB, batches of 64 KiB",
            vec![
                ours("produce --partitions 12 --rf 3 --record-size 1KiB --warmup 8s"),
                theirs(Sync::Default, 1 << 10),
                theirs(Sync::Always, 1 << 10),
            ],
            vec![
                Row::new("records", "records/s", "… in records per second"),
                rate.against(NATS).at_least(7.0),
                rate.against(NATS_SYNC).at_least(4.0),
                cost("client and cluster, 1 KiB records, 64 KiB batches").at_most(5.0),
            ],
        ),
        Contest::new(
            "produce-100",
            "three brokers, RF 3, acks=all, 12 partitions, records of 100 bytes",
            vec![
                ours("produce --partitions 12 --rf 3 --record-size 100 --warmup 8s"),
                theirs(Sync::Default, 100),
            ],
            vec![small.against(NATS).at_least(6.0)],
        ),
        Contest::new(
            "produce-1m",
            "records of 1 KiB in batches of 1 MiB",
            vec![ours("produce --partitions 12 --rf 3 --record-size 1KiB --batch-size 1MiB --warmup 8s")],
            vec![
                Row::new("mib", "MiB/s", "produce, 12 partitions, 1 KiB records, 1 MiB batches"),
                cost("client and cluster, 1 KiB records, 1 MiB batches").at_most(5.0),
            ],
        ),
    ]
}

/// Follows the benchmark setup of Apache Iggy. Iggy itself is not measured, because its server is not
/// available from any package registry.
fn one_partition(span: Duration) -> Contest {
    const HUNDRED: &str = "Altair, batches of 100";
    const READ: &str = "Altair, read";
    let side = |name, durability, args, span| Side { name, ..ours(durability, 3, args, span) };
    let rows = |of, what| {
        [Row::new("mib", "MiB/s", what).of(of), Row::new("cpu", "CPU-s/GB", "… client and cluster").of(of)]
    };
    Contest::new(
        "one-partition",
        "one producer, one partition, RF 3, records of 1 KiB in batches of 1,000 and of 100",
        vec![
            side(
                ALTAIR,
                FSYNC_ALL,
                "produce --partitions 1 --rf 3 --batch-size 1012KiB --warmup 8s",
                Some(span),
            ),
            side(
                HUNDRED,
                FSYNC_ALL,
                "produce --partitions 1 --rf 3 --batch-size 101KiB --warmup 8s",
                Some(span),
            ),
            side(
                READ,
                "page cache",
                "consume --partitions 1 --rf 3 --batch-size 1012KiB --preload 1GiB",
                None,
            ),
        ],
        [
            rows(ALTAIR, "produce to one partition, batches of 1,000"),
            rows(HUNDRED, "produce to one partition, batches of 100"),
            rows(READ, "consume from one partition, batches of 1,000"),
        ]
        .concat(),
    )
}

fn secured_1k(span: Duration) -> Contest {
    const ARGS: &str = "produce --partitions 12 --rf 3 --record-size 1KiB --warmup 8s";
    let row = |figure, unit, what| Row::new(figure, unit, what).of(ALTAIR_SECURED).against(ALTAIR);
    Contest::new(
        "secured-1k",
        "records of 1 KiB with and without TLS, authentication and a quota",
        vec![
            ours(FSYNC_ALL, 3, ARGS, Some(span)),
            Side::new(ALTAIR_SECURED, FSYNC_ALL, move || secured::produce(ARGS, span)),
        ],
        vec![
            row("mib", "MiB/s", "produce with TLS, authentication and a quota").at_least(0.75),
            row("cpu", "CPU-s/GB", "… client and cluster").at_most(1.25),
        ],
    )
}

fn logins(span: Duration) -> Contest {
    Contest::new(
        "logins",
        "clients connect over TLS, authenticate with a cached password hash and disconnect, while \
             20,000 records/s are produced",
        vec![Side::new(ALTAIR, FSYNC_ALL, move || secured::logins(span))],
        vec![
            Row::new("logins", "/s", "logins over new TLS connections, with a cached password hash")
                .at_least(1_000.0),
            Row::new("p99_alone", "ms", "… p99 ack latency without logins"),
            Row::new("p99_beside", "ms", "… p99 ack latency during logins"),
        ],
    )
}

fn kafka_1k() -> Contest {
    let rate = |figure, what| Row::new(figure, "MiB/s", what).against(KAFKA);
    Contest::new(
        "kafka-1k",
        "Kafka's performance tools against Altair and Kafka: 500,000 records of 1 KiB, 6 partitions, \
             acks=all",
        vec![
            Side::new(ALTAIR, FSYNC_ALL, || kafka::measure("altair")),
            Side::new(KAFKA, "no fsync before the ack", || kafka::measure("kafka")),
        ],
        vec![
            rate("written", "Kafka Java producer, 1 KiB records").at_least(5.0),
            rate("read", "Kafka Java consumer, 1 KiB records").at_least(3.0),
        ],
    )
}

fn consume_1k() -> Contest {
    let args = "consume --partitions 12 --rf 3 --record-size 1KiB --preload 256MiB";
    let rate = Row::new("mib", "MiB/s", "consume from page cache, 1 KiB records, one consumer");
    Contest::new(
        "consume-1k",
        "one consumer reads 256 MiB of recently written 1 KiB records from start to end",
        vec![ours("page cache", 3, args, None), Side::new(NATS, "page cache", || consume(1 << 10))],
        vec![rate.against(NATS).at_least(2.0), Row::new("cpu", "CPU-s/GB", "… client and cluster")],
    )
}

fn tail_1k(span: Duration) -> Contest {
    let args = "e2e --partitions 12 --rf 3 --record-size 1KiB --rate 0 --warmup 8s";
    let what = "one consumer tails the log during writes, 1 KiB records";
    Contest::new(
        "tail-1k",
        "records of 1 KiB, produced at full speed while one consumer tails the log",
        vec![
            ours(FSYNC_ALL, 3, args, Some(span)),
            theirs(Sync::Default, Load { is_read: true, ..Load::default() }, span),
        ],
        vec![Row::new("arrived_mib", "MiB/s", what).against(NATS).at_least(2.0)],
    )
}

fn e2e_1k(span: Duration) -> Contest {
    let args = "e2e --partitions 12 --rf 3 --record-size 1KiB --rate 1000 --linger 0ms";
    let time = |figure, what| Row::new(figure, "ms", what).against(NATS_SYNC).at_most(1.0);
    Contest::new(
        "e2e-1k",
        "latency from producer to consumer at 1,000 records/s, records of 1 KiB",
        vec![
            ours(FSYNC_ALL, 3, args, Some(span)),
            theirs(Sync::Always, Load { is_read: true, rate: Some(1_000), ..Load::default() }, span),
        ],
        vec![
            time("p50", "end to end at 1,000 records/s, 1 KiB, p50"),
            time("p99", "end to end at 1,000 records/s, 1 KiB, p99"),
        ],
    )
}

fn acks_leader(span: Duration) -> Contest {
    let side =
        |name, durability, acks| Side::new(name, durability, move || slow_links::acks(acks, span.as_secs()));
    Contest::new(
        "acks-leader",
        "single records of 1 KiB with 5 ms of delay on the links between brokers",
        vec![
            side(ALTAIR, "fsync on the leader before the ack", "leader"),
            side(ALTAIR_ALL, FSYNC_ALL, "all"),
        ],
        vec![
            Row::new("p50", "ms", "acks=leader, links with 5 ms of delay, p50")
                .against(ALTAIR_ALL)
                .at_most(0.6),
            Row::new("p99", "ms", "… p99"),
        ],
    )
}

fn singles(span: Duration) -> [Contest; 3] {
    let contest = |name, door, what, rate: Row| {
        let rows = vec![
            rate,
            Row::new("p99", "ms", "… p99 response latency"),
            Row::new("cpu", "µs", "… CPU time per record, client and cluster"),
            Row::new("in_entry", "records", "… records per Raft entry"),
            Row::new("in_sync", "records", "… records per fsync"),
        ];
        Contest::new(
            name,
            what,
            vec![Side::new(ALTAIR, FSYNC_ALL, move || single::measure(door, span))],
            rows,
        )
    };
    let rate = |what| Row::new("records", "/s", what);
    [
        contest(
            "http-single",
            Door::Http,
            "unbatched records over HTTP, on many connections",
            rate("single records of 100 B, 64 connections to one broker's HTTP port").at_least(15_000.0),
        ),
        contest(
            "grpc-single",
            Door::Grpc,
            "unbatched records over gRPC, sent to the leader of one partition",
            rate("single records of 100 B, 64 gRPC connections to one partition"),
        ),
        contest(
            "kafka-single",
            Door::Kafka,
            "unbatched records over the Kafka protocol, sent to the leader of one partition",
            rate("single records of 100 B, 64 Kafka protocol connections to one partition"),
        ),
    ]
}

fn keep_alive(span: Duration) -> Contest {
    let silent =
        |name, every_ms| Side::new(name, "idle connections", move || keep_alive::silence(every_ms, span));
    let default = client::ClientConfig::default().keep_alive_ms;
    let what = "broker CPU with 300 idle clients at the default keep-alive interval";
    Contest::new(
        "keep-alive",
        "300 idle clients that send keep-alive probes to one broker",
        vec![silent(ALTAIR, default), silent(ALTAIR_UNPROBED, 600_000)],
        vec![
            Row::new("cpu", "% of a core", what),
            Row::new("cpu", "% of a core", "… without keep-alive probes").of(ALTAIR_UNPROBED),
        ],
    )
}
