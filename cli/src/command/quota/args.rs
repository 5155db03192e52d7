//! Command-line arguments of `quota`.

use clap::{Args, Subcommand};
use clap_complete::ArgValueCompleter;

use crate::completion_candidates;

/// Subcommands of `quota`.
#[derive(Debug, Subcommand)]
pub(crate) enum QuotaCommand {
    /// Set per-broker rate limits for a user, client or topic. Limits that are not specified stay unchanged
    #[command(
        after_help = "The name '*' sets the default quota, which supplies every limit that a more specific quota \
             omits: a user with only a --fetch limit still has the default --produce limit.\n\n\
        Examples:\n  \
        altair-cli quota set --principal alice --produce 10MiB --fetch 50MiB\n  \
        altair-cli quota set --principal '*' --connections 100\n  \
        altair-cli quota set --topic orders --produce none"
    )]
    Set {
        #[command(flatten)]
        whose: QuotaEntity,
        /// Produce throughput in bytes per second, such as 10MiB; none removes the limit
        #[arg(long, value_name = "BYTES", value_parser = parse_byte_limit)]
        produce: Option<QuotaFlagValue>,
        /// Fetch throughput in bytes per second
        #[arg(long, value_name = "BYTES", value_parser = parse_byte_limit)]
        fetch: Option<QuotaFlagValue>,
        /// Requests per second
        #[arg(long, value_name = "COUNT", value_parser = parse_count_limit)]
        requests: Option<QuotaFlagValue>,
        /// Maximum number of open connections; for users and clients only
        #[arg(long, value_name = "COUNT", value_parser = parse_count_limit)]
        connections: Option<QuotaFlagValue>,
    },
    /// List quotas
    #[command(after_help = "Example: altair-cli quota list")]
    List,
    /// Remove a quota
    #[command(after_help = "Example: altair-cli quota delete --principal alice")]
    Delete {
        #[command(flatten)]
        whose: QuotaEntity,
    },
}

/// The value of a quota flag. `None` removes the limit, so the default of `*` applies if there is one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct QuotaFlagValue(pub(crate) Option<u64>);

fn parse_byte_limit(text: &str) -> Result<QuotaFlagValue, String> {
    if text == "none" {
        Ok(QuotaFlagValue(None))
    } else {
        crate::value_syntax::parse_size(text).map(|bytes| QuotaFlagValue(Some(bytes)))
    }
}

fn parse_count_limit(text: &str) -> Result<QuotaFlagValue, String> {
    if text == "none" {
        return Ok(QuotaFlagValue(None));
    }
    text.parse().map(|count| QuotaFlagValue(Some(count))).map_err(|_| "expected a number or none".to_owned())
}

/// The user, client or topic that a quota applies to.
#[derive(Debug, Clone, Default, Args)]
#[group(required = true)]
pub(crate) struct QuotaEntity {
    /// A user name, or '*' for the default per-user quota
    #[arg(long = "principal", value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// A client name, as reported by the client, or '*'
    #[arg(long, value_name = "NAME")]
    pub(crate) client: Option<String>,
    /// A topic, or '*'
    #[arg(long, conflicts_with_all = ["user", "client"], value_name = "TOPIC", add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topic: Option<String>,
}
