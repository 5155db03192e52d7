//! The command line of `quota`.

use clap::{Args, Subcommand};
use clap_complete::ArgValueCompleter;

use crate::candidates;

/// What is done with quotas.
#[derive(Debug, Subcommand)]
pub(crate) enum Quota {
    /// Limit what a user, a client or a topic uses at each broker. Limits that are not named stay as they are
    #[command(
        after_help = "Each limit falls back to that of '*' separately: a user with only --fetch keeps the --produce limit of '*'.\n\n\
        Examples:\n  \
        altair-cli quota set --principal alice --produce 10MiB --fetch 50MiB\n  \
        altair-cli quota set --principal '*' --connections 100\n  \
        altair-cli quota set --topic orders --produce none"
    )]
    Set {
        #[command(flatten)]
        whose: Whose,
        /// Bytes written in a second, such as 10MiB; none = no limit
        #[arg(long, value_name = "BYTES", value_parser = bytes)]
        produce: Option<Limit>,
        /// Bytes read in a second
        #[arg(long, value_name = "BYTES", value_parser = bytes)]
        fetch: Option<Limit>,
        /// Requests in a second
        #[arg(long, value_name = "COUNT", value_parser = count)]
        requests: Option<Limit>,
        /// Open connections; for users and clients
        #[arg(long, value_name = "COUNT", value_parser = count)]
        connections: Option<Limit>,
    },
    /// List quotas
    List,
    /// Remove a quota
    Delete {
        #[command(flatten)]
        whose: Whose,
    },
}

/// A limit, or none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limit(pub(crate) Option<u64>);

fn bytes(text: &str) -> Result<Limit, String> {
    if text == "none" { Ok(Limit(None)) } else { crate::convert::size(text).map(|bytes| Limit(Some(bytes))) }
}

fn count(text: &str) -> Result<Limit, String> {
    if text == "none" {
        return Ok(Limit(None));
    }
    text.parse().map(|count| Limit(Some(count))).map_err(|_| "expected a number or none".to_owned())
}

/// Whom a quota holds.
#[derive(Debug, Clone, Default, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Whose {
    /// A user, or '*' for the default of each user
    #[arg(long = "principal", value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// What a client calls itself, or '*'
    #[arg(long, value_name = "NAME")]
    pub(crate) client: Option<String>,
    /// A topic, or '*'
    #[arg(long, value_name = "TOPIC", add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) topic: Option<String>,
}
