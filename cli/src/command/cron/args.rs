//! Command-line arguments of `cron`.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use clap::{Args, Subcommand};
use clap_complete::ArgValueCompleter;

use crate::completion_candidates;
use crate::value_syntax::{parse_duration_ms, parse_header};
use crate::watch_flag::WatchArgs;

/// Subcommands of `cron`.
#[derive(Debug, Subcommand)]
pub(crate) enum CronCommand {
    /// Create a schedule that writes one record to a topic at every tick
    #[command(
        mut_arg("topic", |arg| arg.required(true)),
        mut_arg("schedule", |arg| arg.required(true)),
        after_help = "Examples:\n  \
        altair-cli cron create sweep --topic chores --schedule '@every 10s' --value sweep\n  \
        altair-cli cron create nightly --topic reports --schedule '30 2 * * *' --time-zone Europe/Berlin"
    )]
    Create {
        #[command(flatten)]
        definition: CronDefinitionArgs,
        /// Create the schedule in the paused state
        #[arg(long)]
        paused: bool,
    },
    /// List the schedules with their next tick
    #[command(after_help = "Example: altair-cli cron list --topic reports")]
    List {
        /// Only the schedules of this topic
        #[arg(long, value_name = "TOPIC", add = ArgValueCompleter::new(completion_candidates::topics))]
        topic: Option<String>,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show a schedule and its next five ticks
    #[command(after_help = "Example: altair-cli cron describe nightly")]
    Describe {
        /// Name of the schedule
        name: String,
    },
    /// Change the given settings of a schedule
    #[command(after_help = "Example: altair-cli cron update nightly --schedule '0 3 * * *'")]
    Update {
        #[command(flatten)]
        definition: CronDefinitionArgs,
        /// Reset a setting to its default; repeatable
        #[arg(long, value_name = "SETTING", value_parser = ["key", "value", "headers", "ttl"])]
        reset: Vec<String>,
    },
    /// Skip all ticks until the schedule is resumed
    #[command(after_help = "Example: altair-cli cron pause nightly")]
    Pause(CronNames),
    /// Resume schedules at their next tick
    #[command(after_help = "Example: altair-cli cron resume nightly")]
    Resume(CronNames),
    /// Write one extra record now, even if the schedule is paused
    #[command(after_help = "Example: altair-cli cron trigger nightly")]
    Trigger {
        /// Name of the schedule
        name: String,
    },
    /// Delete schedules; their records are kept
    #[command(after_help = "Example: altair-cli cron delete nightly")]
    Delete {
        #[command(flatten)]
        names: CronNames,
        /// Check the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct CronNames {
    /// Names of the schedules
    #[arg(required = true, value_name = "NAME")]
    pub(crate) names: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct CronDefinitionArgs {
    /// Name of the schedule
    pub(crate) name: String,
    /// Topic that receives the records
    #[arg(long, value_name = "TOPIC", add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topic: Option<String>,
    /// Five fields (minute, hour, day of month, month, day of week), an alias such as @daily, or '@every 10s'
    #[arg(long, value_name = "EXPRESSION")]
    pub(crate) schedule: Option<String>,
    /// IANA time zone of the expression, such as Europe/Berlin; a new schedule uses UTC
    #[arg(long, value_name = "ZONE")]
    pub(crate) time_zone: Option<String>,
    /// Key of each record
    #[arg(long)]
    pub(crate) key: Option<String>,
    /// Binary key of each record
    #[arg(long, value_name = "BASE64", value_parser = parse_base64, conflicts_with = "key")]
    pub(crate) key_base64: Option<Bytes>,
    /// Value of each record
    #[arg(long)]
    pub(crate) value: Option<String>,
    /// Binary value of each record, such as one that is encoded with a schema
    #[arg(long, value_name = "BASE64", value_parser = parse_base64, conflicts_with = "value")]
    pub(crate) value_base64: Option<Bytes>,
    /// Header of each record; repeatable; an update replaces all headers
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = parse_header)]
    pub(crate) headers: Vec<(String, String)>,
    /// Time after its tick at which a record expires for queues
    #[arg(long, value_name = "DURATION", value_parser = |text: &str| parse_duration_ms(wire::units::none_as_zero(text)))]
    pub(crate) ttl: Option<u64>,
    /// After an outage, write the newest missed tick and those within this time; a new schedule uses 1m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_ms)]
    pub(crate) catch_up: Option<u64>,
    /// Check the request and print the next ticks without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}

fn parse_base64(text: &str) -> Result<Bytes, String> {
    BASE64_STANDARD.decode(text).map(Bytes::from).map_err(|_| "expected base64".to_owned())
}
