//! Command-line arguments of `quota`.

use clap::{Args, Subcommand};
use clap_complete::ArgValueCompleter;

use crate::candidates;

/// Subcommands of `quota`.
#[derive(Debug, Subcommand)]
pub(crate) enum Quota {
    /// Set per-broker rate limits for a user, client or topic. Limits that are not specified stay unchanged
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
        /// Produce throughput in bytes per second, such as 10MiB; none removes the limit
        #[arg(long, value_name = "BYTES", value_parser = bytes)]
        produce: Option<Limit>,
        /// Fetch throughput in bytes per second
        #[arg(long, value_name = "BYTES", value_parser = bytes)]
        fetch: Option<Limit>,
        /// Requests per second
        #[arg(long, value_name = "COUNT", value_parser = count)]
        requests: Option<Limit>,
        /// Maximum number of open connections; for users and clients only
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

/// The value of a quota flag. `None` means unlimited.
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

/// The user, client or topic that a quota applies to.
#[derive(Debug, Clone, Default, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct Whose {
    /// A user name, or '*' for the default per-user quota
    #[arg(long = "principal", value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// A client name, as reported by the client, or '*'
    #[arg(long, value_name = "NAME")]
    pub(crate) client: Option<String>,
    /// A topic, or '*'
    #[arg(long, value_name = "TOPIC", add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) topic: Option<String>,
}
