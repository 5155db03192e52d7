//! Flags of `produce` that say how records stand in a file, and when they are meant to be read.

use std::time::Duration;

use clap::{Args, ValueEnum};
use wire::place::Place;

use crate::convert;
use crate::input::columns::Columns;

#[derive(Debug, Clone, Args)]
pub(crate) struct InputArgs {
    /// Format of the input
    #[arg(long, value_enum, value_name = "FORMAT")]
    pub(crate) format: Option<InputFormat>,
    /// Encoding of a text, csv or json input, for example windows-1252 [default: UTF-8 or UTF-16, as the input shows]
    #[arg(long, value_name = "NAME")]
    pub(crate) encoding: Option<String>,
    /// Character between the columns of a csv input [default: comma, semicolon or tab, as the first line shows]
    #[arg(long, value_name = "CHARACTER")]
    pub(crate) separator: Option<String>,
    #[command(flatten)]
    pub(crate) columns: Columns,
    /// Skip everything before this line of the input. With --delimiter, count records instead of lines
    #[arg(long, value_name = "N", default_value_t = 1, hide_default_value = true, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) start_at: u64,
}

/// When records appear, and how long they are of use.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct TimeArgs {
    /// Let the records appear in the topic only after this time, for example 10m
    #[arg(long, value_name = "DURATION", value_parser = convert::duration, conflicts_with = "at")]
    pub(crate) delay: Option<Duration>,
    /// Let the records appear in the topic at this time (UTC), for example 2026-12-24T18:00Z
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = moment)]
    pub(crate) at: Option<i64>,
    /// How long the records are of use: queues and subscriptions give them up after this time
    #[arg(long, value_name = "DURATION", value_parser = convert::duration)]
    pub(crate) ttl: Option<Duration>,
}

/// A time that may lie ahead. Unit: ms since 1970.
fn moment(text: &str) -> Result<i64, String> {
    match convert::time(text)? {
        Place::Time(ms) => Ok(ms),
        _ => {
            Err("a relative time in the past is not allowed; use --delay for a time relative to now"
                .to_owned())
        }
    }
}

/// Formats of an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum InputFormat {
    /// Everything up to the next --delimiter, byte for byte. This is the default, except for files marked as UTF-16, which
    /// are read as text
    Lines,
    /// Lines of text, in UTF-8 or UTF-16; byte-order marks and Windows line ends are removed
    Text,
    /// Rows of a table; the first line names the columns
    Csv,
    /// JSON objects, as `consume -o json` prints them, or in a list
    Json,
    /// The whole input is one record
    Whole,
}
