//! Command-line arguments of `broker`.

use clap::Subcommand;

use crate::command::job::args::CommonJobFlags;
use crate::watch_flag::WatchArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum BrokerCommand {
    /// List the brokers of the cluster
    #[command(after_help = "Example: altair-cli broker list -o wide")]
    List {
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show one broker and the partitions it leads and follows
    #[command(after_help = "Example: altair-cli broker describe 3")]
    Describe {
        /// Broker ID
        id: u32,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Move all replicas off a broker; it stays in the cluster but gets no new replicas until `undrain`
    #[command(after_help = "Example: altair-cli broker drain 3 --dry-run")]
    Drain {
        /// Broker ID
        id: u32,
        #[command(flatten)]
        manner: CommonJobFlags,
    },
    /// Return a drained broker to service
    #[command(after_help = "Example: altair-cli broker undrain 3")]
    Undrain {
        /// Broker ID
        id: u32,
        /// Validate the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Decommission a broker: move all its replicas and remove it from the cluster permanently; also works if
    /// it is down
    #[command(after_help = "Example: altair-cli broker remove 3 --yes --wait")]
    Remove {
        /// Broker ID
        id: u32,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        #[command(flatten)]
        manner: CommonJobFlags,
    },
}
