//! Flags of `produce` for the input format, delayed delivery and expiry.

use std::time::Duration;

use clap::{Args, ValueEnum};
use wire::place::LogPosition;

use crate::input::csv_column_mapping::CsvColumnArgs;
use crate::value_syntax;

#[derive(Debug, Clone, Args)]
pub(crate) struct InputFormatArgs {
    /// Format of the input
    #[arg(long, value_enum, value_name = "FORMAT")]
    pub(crate) format: Option<InputFormat>,
    /// Encoding of text, csv or json input, for example windows-1252 [default: detect UTF-8 or UTF-16]
    #[arg(long, value_name = "NAME")]
    pub(crate) encoding: Option<String>,
    /// Column separator of csv input [default: detect comma, semicolon or tab from the first line]
    #[arg(long, value_name = "CHARACTER")]
    pub(crate) separator: Option<String>,
    #[command(flatten)]
    pub(crate) columns: CsvColumnArgs,
    /// Skip everything before this line of the input. With --delimiter, count records instead of lines
    #[arg(long, value_name = "N", default_value_t = 1, hide_default_value = true, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) start_at: u64,
}

/// Flags for delayed delivery and record expiry.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct DelayAndTtlArgs {
    /// Delay delivery: the records appear in the topic after this duration, for example 10m
    #[arg(long, value_name = "DURATION", value_parser = value_syntax::parse_duration, conflicts_with = "at")]
    pub(crate) delay: Option<Duration>,
    /// Schedule delivery: the records appear in the topic at this time (UTC), for example 2026-12-24T18:00Z
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_absolute_time)]
    pub(crate) at: Option<i64>,
    /// Time to live (TTL): after this duration, queues and subscriptions dead-letter the records, or drop
    /// them if they have no dead-letter topic, and key lookups treat their keys as absent
    #[arg(long, value_name = "DURATION", value_parser = value_syntax::parse_duration_or_none)]
    pub(crate) ttl: Option<Duration>,
}

/// Parses an absolute time, which may be in the future, into Unix time in milliseconds.
fn parse_absolute_time(text: &str) -> Result<i64, String> {
    match value_syntax::parse_time(text)? {
        LogPosition::Time(ms) => Ok(ms),
        _ => {
            Err("a relative time in the past is not allowed; use --delay for a time relative to now"
                .to_owned())
        }
    }
}

/// Input formats of `produce`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum InputFormat {
    /// Raw bytes, split at each --delimiter. This is the default, except for files with a UTF-16 byte-order
    /// mark, which are read as text
    Lines,
    /// Lines of text, in UTF-8 or UTF-16; byte-order marks and Windows line ends are removed
    Text,
    /// CSV rows; the first line contains the column names
    Csv,
    /// JSON objects, as printed by `consume -o json`, or a JSON array of them
    Json,
    /// The whole input is one record
    Whole,
}
