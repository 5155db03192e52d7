//! Command-line arguments of `user`.

use clap::Subcommand;

pub(crate) use super::password_input::PasswordSourceArgs;

/// Subcommands of `user`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Create a user for authentication, for example with SASL. Grant permissions with ACLs
    #[command(after_help = "Examples:\n  \
        altair-cli user create alice\n  \
        altair-cli user create ops --role admin --password-stdin")]
    Create {
        /// Name of the new user
        name: String,
        /// Role of the user; can be repeated. The admin role grants all permissions
        #[arg(long = "role", value_name = "ROLE")]
        roles: Vec<String>,
        /// Create the user without a password; it can then authenticate only with API tokens or client
        /// certificates (mTLS)
        #[arg(long, conflicts_with = "password_stdin")]
        no_password: bool,
        #[command(flatten)]
        password: PasswordSourceArgs,
    },
    /// Change the roles of a user
    #[command(after_help = "Example: altair-cli user update alice --role ops")]
    Update {
        /// Name of the user
        name: String,
        /// Replace the user's roles; can be repeated, and '' removes all roles
        #[arg(long = "role", value_name = "ROLE", required = true)]
        roles: Vec<String>,
    },
    /// Change the password of a user. Every user may change their own password
    #[command(after_help = "Example: altair-cli user passwd alice")]
    Passwd {
        /// Name of the user
        name: String,
        #[command(flatten)]
        password: PasswordSourceArgs,
    },
    /// List users
    #[command(after_help = "Example: altair-cli user list")]
    List,
    /// Show the user that you are authenticated as
    #[command(after_help = "Example: altair-cli user whoami")]
    Whoami,
    /// Delete users with their API tokens and allow ACLs. Their sessions end within seconds
    #[command(after_help = "Example: altair-cli user delete alice")]
    Delete {
        /// Names of users
        #[arg(required = true)]
        names: Vec<String>,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
    },
}
