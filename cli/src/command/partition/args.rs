//! Command-line arguments of `partition`.

use clap::Subcommand;
use clap_complete::ArgValueCompleter;

use crate::command::job::args::CommonJobFlags;
use crate::completion_candidates;
use crate::watch_flag::WatchArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum PartitionCommand {
    /// List partitions with leader, replicas, offsets and size
    #[command(after_help = "Example: altair-cli partition list orders")]
    List {
        /// List only the partitions of this topic
        #[arg(add = ArgValueCompleter::new(completion_candidates::topics))]
        topic: Option<String>,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Transfer the leadership of a partition to another replica
    #[command(after_help = "Example: altair-cli partition transfer-leader orders/3 --to 2")]
    TransferLeader {
        /// The partition, for example orders/3
        partition: String,
        /// ID of the broker that becomes the leader [default: the preferred leader]
        #[arg(long, value_name = "BROKER")]
        to: Option<u32>,
    },
    /// Recover a partition that has permanently lost a majority of its replicas (unclean recovery)
    ///
    /// The most up-to-date surviving replica becomes the leader. The other replicas are permanently excluded,
    /// even if their brokers come back. Acknowledged records may be lost; --dry-run shows what is known.
    #[command(after_help = "Examples:\n  \
        altair-cli partition recover orders/0 --dry-run\n  \
        altair-cli partition recover orders/0 --unsafe\n  \
        altair-cli partition recover --all --unsafe")]
    Recover {
        /// Partitions, for example orders/3; a topic name selects all its partitions that have no quorum
        #[arg(required_unless_present = "all")]
        names: Vec<String>,
        /// Recover all partitions in the cluster that have no quorum
        #[arg(long, conflicts_with = "names")]
        all: bool,
        /// Confirm that the lost brokers are gone permanently and that records may be lost
        #[arg(long = "unsafe")]
        accepts_loss: bool,
        /// Show which replica would survive and what may be lost, without changing anything
        #[arg(long)]
        dry_run: bool,
        /// Number of offsets to skip, so that new records do not reuse those of lost ones; 0 for none [default: 2^31
        /// after the highest known offset, or none if nothing is lost]
        #[arg(long, value_name = "OFFSETS")]
        gap: Option<u64>,
    },
    /// Leave a gap in the offsets, so that new records do not reuse those that a failover or a restore has lost
    ///
    /// Run it before the producers start. Consumers that store their own offsets could otherwise skip new records.
    /// It deletes nothing, but cannot be undone, and each run leaves another gap.
    #[command(after_help = "Example: altair-cli partition skip-offsets orders bills/3")]
    SkipOffsets {
        /// Topics or partitions, for example orders or orders/3
        #[arg(required_unless_present = "all")]
        names: Vec<String>,
        /// Skip offsets in all topics
        #[arg(long, conflicts_with = "names")]
        all: bool,
        /// Number of offsets to skip [default: 2^31 after the highest known offset]
        #[arg(long, value_name = "OFFSETS")]
        gap: Option<u64>,
    },
    /// Reassign the replicas of a partition to other brokers
    #[command(after_help = "Example: altair-cli partition move orders/3 --to 1,2,4")]
    Move {
        /// The partition, for example orders/3
        partition: String,
        /// IDs of all brokers that should host a replica, with the leader first
        #[arg(long, value_name = "BROKER", value_delimiter = ',', required = true)]
        to: Vec<u32>,
        #[command(flatten)]
        manner: CommonJobFlags,
    },
}
