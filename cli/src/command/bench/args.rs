//! Command-line arguments of `bench`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use crate::value_syntax;

/// Subcommands of `bench`.
#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Measure write throughput and acknowledgement latency
    #[command(after_help = "Examples:\n  \
        altair-cli bench produce\n  \
        altair-cli bench produce --record-size 100 --acks leader --duration 30s\n  \
        altair-cli bench produce --rate 1000 --linger 0ms\n  \
        altair-cli bench produce --scenario realistic -o json")]
    Produce(BenchProduceCommandArgs),
    /// Measure read throughput. Without --topic, first writes the records to a new topic
    #[command(after_help = "Examples:\n  \
        altair-cli bench consume --preload 1GiB\n  \
        altair-cli bench consume --topic orders")]
    Consume(BenchConsumeCommandArgs),
    /// Measure end-to-end latency from producer to consumer
    #[command(after_help = "Example: altair-cli bench e2e --rate 1000 --record-size 1KiB --duration 30s")]
    E2e(BenchE2eCommandArgs),
}

/// A predefined workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum WorkloadPreset {
    /// Maximum throughput with full batches
    Size,
    /// 10 records per second, one record per batch
    Time,
    /// 2,000 keyed records per second with mixed sizes
    Realistic,
}

/// Flags that select or create the benchmark topic.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Topic")]
pub(crate) struct BenchTopicArgs {
    /// Use this existing topic, and do not delete it [default: a new topic that is deleted at the end]
    #[arg(long, value_name = "NAME")]
    pub(crate) topic: Option<String>,
    /// Number of partitions of the new topic
    #[arg(long, short, value_name = "N", default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) partitions: u32,
    /// Replication factor of the new topic [default: the broker's topics.default_rf]
    #[arg(
        long = "rf",
        visible_alias = "replication-factor",
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    pub(crate) rf: Option<u32>,
    /// Do not delete the new topic
    #[arg(long)]
    pub(crate) keep: bool,
}

/// Producer settings for a benchmark.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Records")]
pub(crate) struct ProducerTuningArgs {
    /// Size of the value of each record
    #[arg(long, value_name = "SIZE", default_value = "1KiB", value_parser = value_syntax::parse_size)]
    pub(crate) record_size: u64,
    /// Size of a full batch
    #[arg(long, value_name = "SIZE", default_value = "64KiB", value_parser = value_syntax::parse_size)]
    pub(crate) batch_size: u64,
    /// How long a batch waits for more records
    #[arg(long, value_name = "DURATION", default_value = "5ms", value_parser = value_syntax::parse_duration)]
    pub(crate) linger: Duration,
    /// Maximum number of batches per partition that a producer sends without an acknowledgement
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=16))]
    pub(crate) in_flight: u32,
    /// When a record counts as written: all (a majority of the replicas have it on disk), leader (the leader
    /// has it on disk), or none (as soon as it is sent)
    #[arg(long, default_value = "all", value_parser = ["all", "leader", "none", "-1", "1", "0"])]
    pub(crate) acks: String,
    /// Compression: none, gzip, snappy, lz4 or zstd
    #[arg(long, short = 'z', default_value = "none", value_parser = clap::value_parser!(wire::record::Compression))]
    pub(crate) compression: wire::record::Compression,
    /// Number of producers, each with its own connections; `bench consume` and `bench e2e` always use one
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) producers: u32,
}

/// Flags that control the measurement period.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Measurement")]
pub(crate) struct MeasurementPeriodArgs {
    /// How long to measure
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = value_syntax::parse_duration)]
    pub(crate) duration: Duration,
    /// How long to run before measuring
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = value_syntax::parse_duration)]
    pub(crate) warmup: Duration,
    /// Do not show progress
    #[arg(long)]
    pub(crate) no_progress: bool,
}

/// Arguments of `bench produce`.
#[derive(Debug, Args)]
pub(crate) struct BenchProduceCommandArgs {
    #[command(flatten)]
    pub(crate) target: BenchTopicArgs,
    #[command(flatten)]
    pub(crate) writing: ProducerTuningArgs,
    #[command(flatten)]
    pub(crate) span: MeasurementPeriodArgs,
    /// Total records per second across all producers. Latency is then measured from each record's scheduled
    /// send time, so it includes time spent waiting during a stall [default: as fast as possible]
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    pub(crate) rate: u32,
    /// Use a predefined workload instead of --rate, --record-size and --linger
    #[arg(long, value_enum, conflicts_with_all = ["rate", "record_size", "linger"])]
    pub(crate) scenario: Option<WorkloadPreset>,
}

/// Arguments of `bench consume`.
#[derive(Debug, Args)]
pub(crate) struct BenchConsumeCommandArgs {
    #[command(flatten)]
    pub(crate) target: BenchTopicArgs,
    #[command(flatten)]
    pub(crate) writing: ProducerTuningArgs,
    /// How much data to write to the new topic before reading it
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = value_syntax::parse_size)]
    pub(crate) preload: u64,
    /// Stop after this time, even if unread records remain
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = value_syntax::parse_duration)]
    pub(crate) duration: Duration,
    /// Do not show progress
    #[arg(long)]
    pub(crate) no_progress: bool,
}

/// Arguments of `bench e2e`.
#[derive(Debug, Args)]
pub(crate) struct BenchE2eCommandArgs {
    #[command(flatten)]
    pub(crate) target: BenchTopicArgs,
    #[command(flatten)]
    pub(crate) writing: ProducerTuningArgs,
    #[command(flatten)]
    pub(crate) span: MeasurementPeriodArgs,
    /// Records per second; 0 means as fast as possible, in which case latency is mostly queueing time in the
    /// producer
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    pub(crate) rate: u32,
}
