//! Command-line arguments of `verify`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

use crate::value_syntax;

#[derive(Debug, Subcommand)]
pub(crate) enum VerifyCommand {
    /// Write and read records for a while, then check that none was lost, duplicated or reordered
    Run(Box<VerifyRunArgs>),
    /// Repeat the checks on the history (the log of requests and responses) that `verify run` saved
    #[command(
        after_help = "Exit codes: 0 no violations, 10 violations found, 2 the history is unreadable or \
             corrupt.\nExample: altair-cli verify report kept/"
    )]
    Report {
        /// History files of one run, or the directory with its .jsonl files
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
}

#[derive(Debug, Args)]
#[command(
    after_help = "The run creates a topic, writes records to it and reads them back. Every request and response is \
     saved in a history. At the end, the run reads every replica and checks the history: no acknowledged \
     record is lost, no record of an idempotent producer is stored twice, ordering is preserved, and all \
     replicas are identical. A request with an unknown outcome, for example after a timeout, counts as \
     neither a success nor a violation. A replica that the cluster knows to be offline at the end is \
     reported and skipped.\n\nThe run uses only its own topic and deletes it at the end. If a violation is \
     found, the topic is kept as evidence. During the run, you can restart brokers or cut network links. \
     With `--with transfers`, the run also transfers the leadership of its partitions. Ctrl-C ends the run \
     early and still checks the history. A second Ctrl-C stops immediately.\n\nExit codes: 0 no violations, \
     10 violations found, 6 the cluster is unreachable or unreadable, or the run is inconclusive because a \
     partition has no leader or nothing was acknowledged, 4 the topic cannot be \
     created.\n\nExamples:\n  altair-cli verify run --minutes 5\n  altair-cli verify run --duration 90s \
     --partitions 12 --with transfers --yes\n  altair-cli verify run --minutes 30 --keep kept/ -o json; \
     altair-cli verify report kept/"
)]
pub(crate) struct VerifyRunArgs {
    /// How long to run, in minutes [default: 1]
    #[arg(long, value_name = "M", value_parser = clap::value_parser!(u32).range(1..=10_080), conflicts_with = "duration")]
    pub(crate) minutes: Option<u32>,
    /// How long to run, for example 90s or 1h
    #[arg(long, value_name = "DURATION", value_parser = value_syntax::parse_duration)]
    pub(crate) duration: Option<Duration>,
    /// Prefix of the topic name; a timestamp and the process ID are appended
    #[arg(long, value_name = "NAME", default_value = "altair-verify")]
    pub(crate) topic_prefix: String,
    /// Number of partitions of the topic
    #[arg(long, short, value_name = "N", default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(crate) partitions: u32,
    /// Replication factor [default: 3, or the number of live brokers if there are fewer]
    #[arg(long = "rf", visible_alias = "replication-factor", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rf: Option<u32>,
    /// Number of writers; each has its own connection and sends about 100 records per second
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=200))]
    pub(crate) writers: u32,
    /// Number of readers; half of them also seek back and forth in the topic
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u32).range(0..=200))]
    pub(crate) readers: u32,
    /// Faults to inject [default: none]
    #[arg(long = "with", value_name = "FAULT", value_delimiter = ',', value_enum)]
    pub(crate) with: Vec<InjectableFaultArg>,
    /// Save the history and the report in this directory
    #[arg(long, value_name = "DIR")]
    pub(crate) keep: Option<PathBuf>,
    /// Do not delete the topic at the end
    #[arg(long)]
    pub(crate) keep_topic: bool,
    /// Do not ask for confirmation before injecting faults
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
}

/// A fault that a run can inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum InjectableFaultArg {
    /// Repeatedly transfer the leadership of the topic's partitions between brokers
    Transfers,
}
