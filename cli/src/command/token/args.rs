//! Command-line arguments of `token`.

use std::time::Duration;

use clap::Subcommand;

use crate::value_syntax;

/// Subcommands of `token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create an API token for authentication as a user. The token is printed only once
    #[command(
        after_help = "Example: export ALTAIR_TOKEN=$(altair-cli token create billing --expires 90d -o value)"
    )]
    Create {
        /// User that the token authenticates as
        user: String,
        /// Lifetime of the token [default: no expiry]
        #[arg(long, value_name = "DURATION", value_parser = value_syntax::parse_duration)]
        expires: Option<Duration>,
        /// Note that describes the token's purpose
        #[arg(long, default_value = "", hide_default_value = true)]
        note: String,
    },
    /// List API tokens, without their secrets. Without describe on the cluster, list only your own
    #[command(after_help = "Example: altair-cli token list")]
    List,
    /// Revoke API tokens. Sessions that use them end within seconds
    #[command(after_help = "Example: altair-cli token delete 79df2b274f0f")]
    Delete {
        /// Token IDs, or the tokens themselves
        #[arg(required = true)]
        ids: Vec<String>,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
    },
}
