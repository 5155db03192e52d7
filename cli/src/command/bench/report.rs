//! The result of a benchmark, and its table and JSON output.

use serde_json::{Value, json};

use super::args::Writing;
use super::measure::{Arrivals, Tally, Times, whole};
use super::process::Cost;
use super::topic::Stage;
use crate::context::Context;
use crate::convert::{count_text, size_text};
use crate::exit::{ERROR, Failure};
use crate::output::{Column, Kind, Row, View};

pub(super) const RESULT: Kind = Kind {
    many: "results",
    columns: &[
        Column::text("BENCH"),
        Column::number("RECORDS/S"),
        Column::number("BYTES/S"),
        Column::number("P50 MS"),
        Column::number("P99 MS"),
        Column::number("P99.9 MS"),
        Column::number("MAX MS"),
        Column::number("FAILED"),
        Column::number("CPU-S/GB"),
        Column::number("RECORDS").wide(),
        Column::number("SECONDS").wide(),
        Column::number("BROKER RSS").wide(),
    ],
    fields: &[
        ("bench", "string", "produce, consume or e2e"),
        ("topic", "string", "topic used by the benchmark"),
        ("partitions", "number", "partition count of the topic"),
        (
            "settings",
            "object or null",
            "record_size, batch_size, linger_ms, in_flight, acks, compression, producers",
        ),
        ("seconds", "number", "duration of the measurement"),
        ("records", "number", "records acknowledged or read during the measurement"),
        ("bytes", "number", "total size of the record values (consume: values and keys)"),
        ("records_per_second", "number", "records / seconds"),
        ("bytes_per_second", "number", "bytes / seconds"),
        ("failed", "number", "records that were definitely not written"),
        ("unknown", "number", "records that may or may not have been written"),
        ("ack_ms", "object or null", "latency from send to acknowledgement: p50, p90, p99, p999, max, mean"),
        (
            "end_to_end_ms",
            "object or null",
            "latency from send to arrival at the consumer, with the same fields as ack_ms",
        ),
        (
            "arrived_bytes_per_second",
            "number or null",
            "bytes that reached the consumer during the measurement / seconds, regardless of when they \
                 were sent",
        ),
        ("corrected", "boolean", "true if latency is measured from each record's scheduled send time"),
        ("client_cpu_seconds", "number", "CPU time of this command"),
        ("broker_cpu_seconds", "number", "CPU time of all brokers on this machine"),
        ("broker_rss_bytes", "number", "resident memory of all brokers on this machine"),
        ("local_brokers", "number", "number of brokers found on this machine"),
        (
            "cpu_seconds_per_gb",
            "number or null",
            "CPU time of this command and all local brokers, per 10^9 bytes",
        ),
    ],
};

/// The outcome of one benchmark.
#[derive(Debug)]
pub(super) struct Result {
    pub(super) bench: &'static str,
    pub(super) stage: Stage,
    /// The producer settings, if the benchmark wrote the records itself.
    pub(super) settings: Option<Writing>,
    pub(super) seconds: f64,
    pub(super) tally: Tally,
    /// Statistics of the consumer, for an end-to-end run.
    pub(super) arrived: Option<Arrivals>,
    /// True if latency is measured from each record's scheduled send time, which corrects for coordinated
    /// omission.
    pub(super) corrected: bool,
    pub(super) cost: Cost,
}

impl Result {
    /// Prints the result. Returns an error if any record failed or had an unknown outcome.
    pub(super) fn show(self, context: &Context, next: &str) -> std::result::Result<(), Failure> {
        let lost = self.tally.failed + self.tally.unknown;
        context.out.show(View::one(&RESULT, self.row()).note(next))?;
        if lost > 0 { Err(Failure::Told(ERROR)) } else { Ok(()) }
    }

    fn rate(&self, count: u64) -> f64 {
        count as f64 / self.seconds.max(f64::EPSILON)
    }

    /// Returns CPU seconds per 10^9 bytes, or `None` if no bytes were transferred.
    fn cpu_per_gb(&self) -> Option<f64> {
        let spent = self.cost.client_cpu_seconds + self.cost.broker_cpu_seconds;
        (self.tally.bytes > 0).then(|| spent / (self.tally.bytes as f64 / 1e9))
    }

    fn row(&self) -> Row {
        // The table shows only one latency: end-to-end if it was measured, and acknowledgement latency
        // otherwise.
        let times = self.arrived.as_ref().map_or(&self.tally.times, |arrived| &arrived.times);
        let cell = |ms: f64| if times.count() == 0 { "-".to_owned() } else { format!("{ms:.2}") };
        Row {
            name: self.bench.to_owned(),
            cells: vec![
                self.bench.to_owned(),
                count_text(whole(self.rate(self.tally.records))),
                size_text(whole(self.rate(self.tally.bytes))),
                cell(times.quantile_ms(0.5)),
                cell(times.quantile_ms(0.99)),
                cell(times.quantile_ms(0.999)),
                cell(times.max_ms()),
                (self.tally.failed + self.tally.unknown).to_string(),
                self.cpu_per_gb().map_or_else(|| "-".to_owned(), |figure| format!("{figure:.1}")),
                count_text(self.tally.records),
                format!("{:.1}", self.seconds),
                size_text(self.cost.broker_rss_bytes),
            ],
            json: self.json(),
        }
    }

    fn json(&self) -> Value {
        json!({
            "bench": self.bench,
            "topic": self.stage.name,
            "partitions": self.stage.partitions,
            "settings": self.settings.as_ref().map(settings),
            "seconds": self.seconds,
            "records": self.tally.records,
            "bytes": self.tally.bytes,
            "records_per_second": self.rate(self.tally.records),
            "bytes_per_second": self.rate(self.tally.bytes),
            "failed": self.tally.failed,
            "unknown": self.tally.unknown,
            "ack_ms": quantiles(&self.tally.times),
            "end_to_end_ms": self.arrived.as_ref().map_or(Value::Null, |arrived| quantiles(&arrived.times)),
            "arrived_bytes_per_second": self.arrived.as_ref().map(|arrived| self.rate(arrived.bytes)),
            "corrected": self.corrected,
            "client_cpu_seconds": self.cost.client_cpu_seconds,
            "broker_cpu_seconds": self.cost.broker_cpu_seconds,
            "broker_rss_bytes": self.cost.broker_rss_bytes,
            "local_brokers": self.cost.brokers,
            "cpu_seconds_per_gb": self.cpu_per_gb(),
        })
    }
}

fn settings(writing: &Writing) -> Value {
    json!({
        "record_size": writing.record_size,
        "batch_size": writing.batch_size,
        "linger_ms": u64::try_from(writing.linger.as_millis()).unwrap_or(u64::MAX),
        "in_flight": writing.in_flight,
        "acks": writing.acks,
        "compression": writing.compression.to_string(),
        "producers": writing.producers,
    })
}

fn quantiles(times: &Times) -> Value {
    if times.count() == 0 {
        return Value::Null;
    }
    json!({
        "p50": times.quantile_ms(0.5),
        "p90": times.quantile_ms(0.9),
        "p99": times.quantile_ms(0.99),
        "p999": times.quantile_ms(0.999),
        "max": times.max_ms(),
        "mean": times.mean_ms(),
    })
}
