//! Command-line arguments of `cluster upgrade`.

use clap::Subcommand;

use crate::watch_flag::WatchArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show the progress of an upgrade, the features that finalizing enables, whether a downgrade is
    /// possible, and the next step
    #[command(after_help = "Example: altair-cli cluster upgrade status --watch")]
    Status {
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Enable the features of the new version. Every broker must run that version, and this cannot be undone
    #[command(after_help = "Example: altair-cli cluster upgrade finalize --dry-run")]
    Finalize {
        /// Validate the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
}
