//! Command-line arguments of `cluster`.

use clap::Subcommand;

use crate::command::job::args::CommonJobFlags;
use crate::command::upgrade::args::UpgradeCommand;
use crate::watch_flag::WatchArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the brokers, the number of topics and all current problems
    #[command(after_help = "Example: altair-cli cluster status --watch")]
    Status {
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Check whether the cluster is healthy; if not, the exit code is 10
    #[command(after_help = "Example: altair-cli cluster health --wait --timeout 10m")]
    Health {
        /// Wait until the cluster is healthy or has only warnings, but no longer than --timeout
        #[arg(long)]
        wait: bool,
        /// Require at least this many brokers; a broker that has just started may not be known to the others
        /// yet
        #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
        brokers: usize,
    },
    /// Distribute replicas and leaders across the brokers as evenly as possible
    ///
    /// Automatic rebalancing tolerates an imbalance of up to 10% between brokers; this command also corrects
    /// that remaining imbalance. A new controller first measures the traffic for 30 seconds.
    #[command(after_help = "Example: altair-cli cluster rebalance --dry-run")]
    Rebalance {
        #[command(flatten)]
        manner: CommonJobFlags,
    },
    /// Confirm that no copy of this cluster needs the objects in remote storage
    ///
    /// After a start from copied data directories, no object is deleted until you confirm this. Stop the original and
    /// all other copies for good first.
    #[command(after_help = "Example: altair-cli cluster confirm-ownership --yes")]
    ConfirmOwnership {
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// Verify all stored data now, and repair it from intact copies; if damage remains, the exit code is 10
    ///
    /// Each broker reads its files from the disk without a rate limit, and compares its replicas with the others.
    /// If a broker could not verify everything, the exit code is 6. Ctrl-C stops the scrub.
    #[command(after_help = "Examples:\n  \
        altair-cli cluster scrub\n  \
        altair-cli cluster scrub --topic orders --remote -o json\n  \
        altair-cli cluster scrub --status")]
    Scrub(crate::command::scrub::args::ScrubArgs),
    /// Monitor and finalize a rolling upgrade
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Recover the cluster after it has permanently lost a majority of its metadata voters (disaster
    /// recovery)
    ///
    /// The most up-to-date surviving broker becomes the source of the metadata, and the others follow it.
    /// Afterwards, use partition recover for partitions that lost a majority of their replicas.
    #[command(after_help = "Examples:\n  \
        altair-cli cluster recover --dry-run\n  \
        altair-cli cluster recover --unsafe --gone 2,3")]
    Recover {
        /// Confirm that the lost brokers will not return and that changes to topics, groups and offsets may
        /// be lost
        #[arg(long = "unsafe")]
        accepts_loss: bool,
        /// Comma-separated IDs of the brokers that are permanently lost
        #[arg(long, value_name = "BROKER", value_delimiter = ',')]
        gone: Vec<u32>,
        /// Treat all unreachable members of the metadata quorum (voters) as permanently lost, without asking
        /// for confirmation
        #[arg(long, conflicts_with = "gone")]
        yes: bool,
        /// Show which broker's copy of the metadata would be kept and what may be lost, without changing
        /// anything
        #[arg(long)]
        dry_run: bool,
    },
}
