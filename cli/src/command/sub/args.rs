//! The flags of `sub`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use clap_complete::ArgValueCompleter;
use wire::place::Place;

use super::super::queue::args::Start;
use super::super::queue::rules::Rules;
use crate::candidates;
use crate::convert;
use crate::watch::Watch;

/// What is done with subscriptions.
#[derive(Debug, Subcommand)]
pub(crate) enum Sub {
    /// Send the records of topics to an HTTP endpoint, each until the endpoint accepts it, and print the secret that requests
    /// are signed with; or write them to another topic
    #[command(
        after_help = "Any status from 200 to 299 acknowledges a record. All other responses are retried. -o value \
             prints only the signing secret.\nExamples:\n  altair-cli sub create billing --topic orders \
             --url https://shop.example/orders\n  altair-cli sub create billing --topic orders --url \
             https://shop.example/orders --order-by key --max-attempts 20 --backoff 1s..10m --dlq \
             orders.dlq\n  altair-cli sub create billing --topic 'orders.>' --url \
             https://shop.example/orders --header-env authorization=SHOP_TOKEN\n  altair-cli sub create \
             orders-eu --topic orders --to orders.eu --filter 'header.region = eu'"
    )]
    Create(Box<SubCreate>),
    /// List subscriptions, and how their endpoints do
    List {
        /// Only subscriptions whose name contains this
        filter: Option<String>,
        #[command(flatten)]
        watch: Watch,
    },
    /// Show everything about subscriptions, with the last answers of their endpoints
    Describe {
        /// Names of subscriptions
        #[arg(required = true, add = ArgValueCompleter::new(candidates::subscriptions))]
        names: Vec<String>,
        #[command(flatten)]
        watch: Watch,
    },
    /// Send a made-up record to the endpoint, once, and show the answer. If the endpoint does not accept it, the exit code is 1
    Test {
        /// Name of the subscription
        #[arg(add = ArgValueCompleter::new(candidates::subscriptions))]
        name: String,
    },
    /// Send nothing until `sub resume`
    Pause {
        /// Names of subscriptions
        #[arg(required = true, add = ArgValueCompleter::new(candidates::subscriptions))]
        names: Vec<String>,
    },
    /// Let paused subscriptions send again
    Resume {
        /// Names of subscriptions
        #[arg(required = true, add = ArgValueCompleter::new(candidates::subscriptions))]
        names: Vec<String>,
    },
    /// Send everything from a place on once more, and nothing before it
    #[command(
        after_help = "A POSITION is earliest, latest, an offset (4711), -100 (the last 100 records of each \
             partition), a time in UTC (@2026-11-20T10:00Z), or a relative time (@-15m).\nExample: \
             altair-cli sub replay billing --from @-1h --dry-run"
    )]
    Replay(SubReplay),
    /// Change a subscription; what is not named stays as it is
    #[command(after_help = "Example: altair-cli sub update billing --url https://shop.example/new --rate 50")]
    Update(Box<SubUpdate>),
    /// Delete subscriptions; the records of their topics stay
    Delete {
        /// Names of subscriptions
        #[arg(required = true, add = ArgValueCompleter::new(candidates::subscriptions))]
        names: Vec<String>,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        /// Only check whether it would work; change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Sign requests with a new secret, and print it. For a while they are signed with the old one as well
    RotateSecret {
        /// Name of the subscription
        #[arg(add = ArgValueCompleter::new(candidates::subscriptions))]
        name: String,
        /// How long the old secret stays valid
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = convert::duration)]
        overlap: Duration,
    },
}

/// What keeps its order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OrderBy {
    /// Records with the same key are sent one after the other
    Key,
    /// Every record is sent as soon as possible
    None,
}

impl OrderBy {
    /// The mode of the queue.
    pub(super) fn mode(self) -> String {
        match self {
            Self::Key => "keyed-queue",
            Self::None => "queue",
        }
        .to_owned()
    }
}

/// How requests are made.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct Requests {
    /// Send up to this many records in one request, as a JSON list [default: 1, each record as it is]
    #[arg(long, value_name = "N")]
    pub(crate) batch: Option<u32>,
    /// Send at most this many requests per second; 0 means as many as the endpoint can take [default: 0]
    #[arg(long, value_name = "N")]
    pub(crate) rate: Option<u32>,
    /// How long the endpoint has for an answer [default: 15s]
    #[arg(long, value_name = "DURATION", value_parser = convert::duration)]
    pub(crate) request_timeout: Option<Duration>,
    /// How many requests may wait for an answer at a time, from all brokers together; 0 means as many as the brokers find right
    /// [default: 0]
    #[arg(long, value_name = "N")]
    pub(crate) max_in_flight: Option<u32>,
    /// How long a connection to the endpoint may take, with its name and TLS [default: 3s]
    #[arg(long, value_name = "DURATION", value_parser = convert::duration)]
    pub(crate) connect_timeout: Option<Duration>,
    /// While there is nothing to send, connect this often to see whether the endpoint is there; or none [default: 15s]
    #[arg(long, value_name = "DURATION", value_parser = convert::duration_or_none)]
    pub(crate) probe_every: Option<Duration>,
    /// Header of every request, as 'NAME: VALUE', or @FILE with such lines; can be repeated. Other users of this machine can
    /// see command lines: for a secret use a file or --header-env
    #[arg(long = "header", short = 'H', value_name = "NAME: VALUE")]
    pub(crate) headers: Vec<String>,
    /// Header of every request, with its value from an environment variable; can be repeated
    #[arg(long, value_name = "NAME=VARIABLE", value_parser = convert::header)]
    pub(crate) header_env: Vec<(String, String)>,
}

#[derive(Debug, Args)]
pub(crate) struct SubCreate {
    /// Name of the new subscription
    pub(crate) name: String,
    /// Topic to read, or a pattern such as 'orders.>'; can be repeated
    #[arg(long = "topic", value_name = "TOPIC", required = true, value_delimiter = ',', add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) topics: Vec<String>,
    /// Address of the endpoint
    #[arg(long, value_name = "URL", required_unless_present = "to")]
    pub(crate) url: Option<String>,
    /// Topic to write the records to, in place of an endpoint
    #[arg(long, value_name = "TOPIC", conflicts_with_all = ["url", "headers", "header_env"], add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) to: Option<String>,
    /// What keeps its order [default: none, or key with --to]
    #[arg(long, value_enum)]
    pub(crate) order_by: Option<OrderBy>,
    /// Where it begins [default: latest]
    #[arg(long, value_enum, value_name = "POSITION")]
    pub(crate) from: Option<Start>,
    #[command(flatten)]
    pub(crate) rules: Rules,
    #[command(flatten)]
    pub(crate) requests: Requests,
    /// Only check whether it would work; create nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SubUpdate {
    /// Name of the subscription
    #[arg(add = ArgValueCompleter::new(candidates::subscriptions))]
    pub(crate) name: String,
    /// Topics or patterns to read instead of the present ones; can be repeated
    #[arg(long = "topic", value_name = "TOPIC", value_delimiter = ',', add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) topics: Vec<String>,
    /// New address of the endpoint
    #[arg(long, value_name = "URL")]
    pub(crate) url: Option<String>,
    /// Topic to write the records to from now on
    #[arg(long, value_name = "TOPIC", conflicts_with_all = ["url", "headers", "header_env"], add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) to: Option<String>,
    #[command(flatten)]
    pub(crate) rules: Rules,
    #[command(flatten)]
    pub(crate) requests: Requests,
    /// Send no headers of your own any more
    #[arg(long, conflicts_with_all = ["headers", "header_env"])]
    pub(crate) no_headers: bool,
    /// Only check whether it would work; change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SubReplay {
    /// Name of the subscription
    #[arg(add = ArgValueCompleter::new(candidates::subscriptions))]
    pub(crate) name: String,
    /// Where to begin
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    pub(crate) from: Place,
    /// Only these topics, separated by commas [default: all]
    #[arg(long, value_name = "TOPIC", value_delimiter = ',', add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) topic: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// Only show where it would begin; change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}
