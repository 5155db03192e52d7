//! The flags of `queue`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use clap_complete::ArgValueCompleter;

use crate::candidates;
use crate::convert;

/// Where a new group begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Start {
    /// At the first record that is stored
    Earliest,
    /// After the last record
    Latest,
}

/// What a worker does.
#[derive(Debug, Subcommand)]
pub(crate) enum Queue {
    /// Take records from a queue. Each has a lease: say what became of it before that ends, or another worker gets the record
    #[command(
        after_help = "The command waits for the first record and then returns the records that are available. \
             Receiving no record is not an error. If the output pipe is closed, the records are released \
             back to the queue.\n\nRecords with the same key may be returned together. To preserve their \
             order, process them sequentially.\n\n-o json prints one object per line, including the lease; \
             -o name prints only the leases.\n\nExamples:\n  altair-cli queue receive billing -o \
             json\n  altair-cli queue receive billing -n 100 --lease 5m -o json | ./work | altair-cli queue \
             ack billing -"
    )]
    Receive(Receive),
    /// Say that records are done, for good
    #[command(
        after_help = "A LEASE is the token returned with a record, for example orders/3@4711:1f000000025e6c1a2b. \
             Records that were received together from one partition can also be given as a range: \
             orders/3@4711-4790:1f000000025e6c1a2b. A rejected lease does not affect the others; the exit \
             code is that of the first rejection.\nExample: altair-cli queue ack billing \
             orders/3@4711:1f000000025e6c1a2b"
    )]
    Ack {
        #[command(flatten)]
        leases: Leases,
    },
    /// Give records back, so that another worker gets them
    #[command(
        after_help = "Example: altair-cli queue release billing orders/3@4711:1f000000025e6c1a2b --after 10s"
    )]
    Release {
        #[command(flatten)]
        leases: Leases,
        /// Let them wait for this time first
        #[arg(long, value_name = "DURATION", default_value = "0s", hide_default_value = true, value_parser = convert::duration)]
        after: Duration,
    },
    /// Say that records failed: they come again after the queue's pause, or are given up if they failed too often
    #[command(
        after_help = "Example: altair-cli queue fail billing orders/3@4711:1f000000025e6c1a2b --reason 'no connection'"
    )]
    Fail {
        #[command(flatten)]
        leases: Leases,
        /// What went wrong; it is kept with the dead letter if this was the last attempt
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        reason: String,
    },
    /// Give records up at once, because no attempt can succeed: they become dead letters
    #[command(
        after_help = "Example: altair-cli queue reject billing orders/3@4711:1f000000025e6c1a2b --reason 'no such customer'"
    )]
    Reject {
        #[command(flatten)]
        leases: Leases,
        /// Why; it is kept with the dead letter
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        reason: String,
    },
    /// Keep records for longer
    #[command(
        after_help = "Example: altair-cli queue extend billing orders/3@4711:1f000000025e6c1a2b --lease 5m"
    )]
    Extend {
        #[command(flatten)]
        leases: Leases,
        /// How long from now
        #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = convert::duration)]
        lease: Duration,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Receive {
    /// Id of the queue
    #[arg(add = ArgValueCompleter::new(candidates::groups))]
    pub(crate) name: String,
    /// Take at most this many records
    #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) count: u64,
    /// How long you have for them [default: as the queue says]
    #[arg(long, value_name = "DURATION", value_parser = convert::duration)]
    pub(crate) lease: Option<Duration>,
    /// How long to wait if there is no record
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = convert::duration)]
    pub(crate) wait: Duration,
}

/// Records, by their leases.
#[derive(Debug, Args)]
pub(crate) struct Leases {
    /// Id of the queue
    #[arg(add = ArgValueCompleter::new(candidates::groups))]
    pub(crate) name: String,
    /// Leases of the records; - reads them from standard input, one on each line, also as `queue receive -o json` prints them
    #[arg(required = true, value_name = "LEASE")]
    pub(crate) leases: Vec<String>,
}
