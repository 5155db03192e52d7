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
    /// Check whether a broker can be stopped or erased now; if not, the exit code is 10
    ///
    /// The check covers the metadata group, all partitions including internal ones, rebuilds and unrepaired damage. Its
    /// answer holds for one broker at a time.
    #[command(after_help = "Example: altair-cli broker can-stop 3 --wait --timeout 10m")]
    CanStop(CanStopArgs),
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

#[derive(Debug, clap::Args)]
pub(crate) struct CanStopArgs {
    /// Broker ID
    pub(super) id: u32,
    /// Check whether the broker's data directory can be erased or replaced
    #[arg(long)]
    pub(super) erase: bool,
    /// Accept that writes fail where too few replicas are configured to tolerate any stop; never accepts a loss
    #[arg(long)]
    pub(super) allow_downtime: bool,
    /// Wait until the answer is yes, but no longer than --timeout
    #[arg(long)]
    pub(super) wait: bool,
}
