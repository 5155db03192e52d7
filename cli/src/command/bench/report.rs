//! The result of a benchmark, and its table and JSON output.

use serde_json::{Value, json};

use super::args::ProducerTuningArgs;
use super::resource_usage::ResourceUsage;
use super::statistics::{BenchRecordStats, ConsumedRecordStats, LatencyHistogram, truncate_to_u64};
use super::topic_setup::BenchTopic;
use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, ERROR};
use crate::output::{Column, CommandOutput, OutputSchema, Row};
use crate::value_syntax::{format_count, format_size};

pub(super) const RESULT: OutputSchema = OutputSchema {
    list_key: "results",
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
            "bytes per second that reached the consumer during the measurement, regardless of when they \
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
pub(super) struct BenchCommandResult {
    pub(super) bench: &'static str,
    pub(super) topic: BenchTopic,
    /// The producer settings, if the benchmark wrote the records itself.
    pub(super) settings: Option<ProducerTuningArgs>,
    pub(super) seconds: f64,
    pub(super) stats: BenchRecordStats,
    /// Statistics of the consumer, for an end-to-end run.
    pub(super) arrived: Option<ConsumedRecordStats>,
    /// True if latency is measured from each record's scheduled send time, which corrects for coordinated
    /// omission.
    pub(super) corrected: bool,
    pub(super) usage: ResourceUsage,
}

impl BenchCommandResult {
    /// Prints the result. Returns an error if any record failed or had an unknown outcome.
    pub(super) fn show(
        self,
        context: &CommandContext,
        next: &str,
    ) -> std::result::Result<(), CommandFailure> {
        let lost = self.stats.failed + self.stats.unknown;
        context.out.show(CommandOutput::single(&RESULT, self.row()).note(next))?;
        if lost > 0 { Err(CommandFailure::Reported(ERROR)) } else { Ok(()) }
    }

    fn rate(&self, count: u64) -> f64 {
        count as f64 / self.seconds.max(f64::EPSILON)
    }

    /// Returns CPU seconds per 10^9 bytes, or `None` if no bytes were transferred.
    fn cpu_per_gb(&self) -> Option<f64> {
        let cpu_seconds = self.usage.client_cpu_seconds + self.usage.broker_cpu_seconds;
        (self.stats.bytes > 0).then(|| cpu_seconds / (self.stats.bytes as f64 / 1e9))
    }

    fn row(&self) -> Row {
        // The table shows only one latency: end-to-end if it was measured, and acknowledgement latency
        // otherwise.
        let latencies = self.arrived.as_ref().map_or(&self.stats.latencies, |arrived| &arrived.latencies);
        let cell = |ms: f64| if latencies.count() == 0 { "-".to_owned() } else { format!("{ms:.2}") };
        Row {
            name: self.bench.to_owned(),
            cells: vec![
                self.bench.to_owned(),
                format_count(truncate_to_u64(self.rate(self.stats.records))),
                format_size(truncate_to_u64(self.rate(self.stats.bytes))),
                cell(latencies.quantile_ms(0.5)),
                cell(latencies.quantile_ms(0.99)),
                cell(latencies.quantile_ms(0.999)),
                cell(latencies.max_ms()),
                (self.stats.failed + self.stats.unknown).to_string(),
                self.cpu_per_gb().map_or_else(|| "-".to_owned(), |value| format!("{value:.1}")),
                format_count(self.stats.records),
                format!("{:.1}", self.seconds),
                format_size(self.usage.broker_rss_bytes),
            ],
            json: self.json(),
        }
    }

    fn json(&self) -> Value {
        json!({
            "bench": self.bench,
            "topic": self.topic.name,
            "partitions": self.topic.partitions,
            "settings": self.settings.as_ref().map(settings_json),
            "seconds": self.seconds,
            "records": self.stats.records,
            "bytes": self.stats.bytes,
            "records_per_second": self.rate(self.stats.records),
            "bytes_per_second": self.rate(self.stats.bytes),
            "failed": self.stats.failed,
            "unknown": self.stats.unknown,
            "ack_ms": quantiles_json(&self.stats.latencies),
            "end_to_end_ms": self.arrived.as_ref().map_or(Value::Null, |arrived| quantiles_json(&arrived.latencies)),
            "arrived_bytes_per_second": self.arrived.as_ref().map(|arrived| self.rate(arrived.bytes)),
            "corrected": self.corrected,
            "client_cpu_seconds": self.usage.client_cpu_seconds,
            "broker_cpu_seconds": self.usage.broker_cpu_seconds,
            "broker_rss_bytes": self.usage.broker_rss_bytes,
            "local_brokers": self.usage.brokers,
            "cpu_seconds_per_gb": self.cpu_per_gb(),
        })
    }
}

fn settings_json(args: &ProducerTuningArgs) -> Value {
    json!({
        "record_size": args.record_size,
        "batch_size": args.batch_size,
        "linger_ms": u64::try_from(args.linger.as_millis()).unwrap_or(u64::MAX),
        "in_flight": args.in_flight,
        "acks": args.acks,
        "compression": args.compression.to_string(),
        "producers": args.producers,
    })
}

fn quantiles_json(latencies: &LatencyHistogram) -> Value {
    if latencies.count() == 0 {
        return Value::Null;
    }
    json!({
        "p50": latencies.quantile_ms(0.5),
        "p90": latencies.quantile_ms(0.9),
        "p99": latencies.quantile_ms(0.99),
        "p999": latencies.quantile_ms(0.999),
        "max": latencies.max_ms(),
        "mean": latencies.mean_ms(),
    })
}
