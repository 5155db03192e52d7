//! The flags of `dlq`.

use clap::{Args, Subcommand, ValueEnum};
use clap_complete::ArgValueCompleter;
use wire::place::Place;

use crate::candidates;
use crate::convert;
use crate::watch::Watch;

/// What is done with dead letters.
#[derive(Debug, Subcommand)]
pub(crate) enum Dlq {
    /// List the topics that have dead letters, or the dead letters of one topic
    List {
        /// Topic with dead letters [default: list all such topics]
        #[arg(add = ArgValueCompleter::new(candidates::topics))]
        topic: Option<String>,
        #[command(flatten)]
        which: Which,
        /// List at most this many
        #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 100)]
        count: usize,
        #[command(flatten)]
        watch: Watch,
    },
    /// Show dead letters with all that is in them, and why each was given up
    #[command(
        after_help = "Examples:\n  altair-cli dlq inspect orders.dlq --reason rejected -n 3\n  altair-cli dlq inspect \
         orders.dlq -o ndjson | jq -c .record >fixed; altair-cli produce orders --format json --file fixed"
    )]
    Inspect {
        /// Topic with dead letters
        #[arg(add = ArgValueCompleter::new(candidates::topics))]
        topic: String,
        #[command(flatten)]
        which: Which,
        /// Show at most this many
        #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 10)]
        count: usize,
    },
    /// Write dead letters to the topics that they came from, so that they are worked on again
    #[command(
        after_help = "Example: altair-cli dlq redrive orders.dlq --reason attempts --from @-1h --dry-run"
    )]
    Redrive(Settle),
    /// Drop dead letters, for good
    #[command(after_help = "Example: altair-cli dlq drop orders.dlq --key customer-7 --yes")]
    Drop(Settle),
}

/// Why a record was given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Reason {
    /// It failed too often
    Attempts,
    /// It became too old
    Expired,
    /// A worker rejected it
    Rejected,
}

/// Which dead letters are meant. All that is given must hold.
#[derive(Debug, Clone, Default, PartialEq, Args)]
pub(crate) struct Which {
    /// Only records that were given up for this reason
    #[arg(long, value_enum)]
    pub(crate) reason: Option<Reason>,
    /// Only records with this key
    #[arg(long, value_name = "KEY")]
    pub(crate) key: Option<String>,
    /// Only records that were given up at this time (@2026-11-20T10:00Z, @-15m) or later
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = convert::time)]
    pub(crate) from: Option<Place>,
    /// Only records that were given up before this time
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = convert::time)]
    pub(crate) until: Option<Place>,
    /// Only these, separated by commas, for example orders.dlq/0@12
    #[arg(long = "id", value_name = "ID", value_delimiter = ',')]
    pub(crate) ids: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Settle {
    /// Topic with dead letters
    #[arg(add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) topic: String,
    #[command(flatten)]
    pub(crate) which: Which,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// Only count them; change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}
