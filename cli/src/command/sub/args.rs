//! Command-line arguments of `sub`.

use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use clap_complete::ArgValueCompleter;
use wire::place::LogPosition;

use super::super::group::args::NewGroupStartPosition;
use super::super::queue::delivery_policy_args::DeliveryPolicyArgs;
use crate::completion_candidates;
use crate::value_syntax;
use crate::watch_flag::WatchArgs;

/// Subcommands of `sub`.
#[derive(Debug, Subcommand)]
pub(crate) enum SubscriptionCommand {
    /// Create a webhook subscription with at-least-once delivery to an HTTP endpoint and print its signing
    /// secret, or create a route, which copies records to another topic
    #[command(
        after_help = "An HTTP status from 200 to 299 acknowledges a record. After any other response, the delivery \
             is retried. -o value \
             prints only the signing secret.\nExamples:\n  altair-cli sub create billing --topic orders \
             --url https://shop.example/orders\n  altair-cli sub create billing --topic orders --url \
             https://shop.example/orders \\\n    --order-by key --max-attempts 20 --backoff 1s..10m --dlq \
             orders.dlq\n  altair-cli sub create billing --topic 'orders.>' --url \
             https://shop.example/orders \\\n    --header-env authorization=SHOP_TOKEN\n  altair-cli sub create \
             orders-eu --topic orders --to orders.eu --filter 'header.region = eu'"
    )]
    Create(Box<SubscriptionCreateArgs>),
    /// List subscriptions and the status of their endpoints
    #[command(after_help = "Example: altair-cli sub list --watch")]
    List {
        /// Only subscriptions whose name contains this text
        filter: Option<String>,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Show the details of subscriptions, including the circuit breaker state and recent delivery attempts
    #[command(after_help = "Example: altair-cli sub describe billing")]
    Describe {
        /// Names of subscriptions
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::subscriptions))]
        names: Vec<String>,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Send one test record to the webhook and show the response. Exits with code 1 if the endpoint does not
    /// accept it
    #[command(after_help = "Example: altair-cli sub test billing")]
    Test {
        /// Name of the subscription
        #[arg(add = ArgValueCompleter::new(completion_candidates::subscriptions))]
        name: String,
    },
    /// Pause delivery until `sub resume`
    #[command(after_help = "Example: altair-cli sub pause billing")]
    Pause {
        /// Names of subscriptions
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::subscriptions))]
        names: Vec<String>,
    },
    /// Resume delivery for paused subscriptions
    #[command(after_help = "Example: altair-cli sub resume billing")]
    Resume {
        /// Names of subscriptions
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::subscriptions))]
        names: Vec<String>,
    },
    /// Redeliver all records from a position onward; earlier records are skipped
    #[command(
        after_help = "A POSITION is earliest, latest, an offset (4711), -100 (the last 100 records of each \
             partition), a time in UTC (@2026-11-20T10:00Z), or a relative time (@-15m).\nExample: \
             altair-cli sub replay billing --from @-1h --dry-run"
    )]
    Replay(SubscriptionReplayArgs),
    /// Update a subscription. Omitted settings keep their values; defaults apply only to new subscriptions
    #[command(
        after_help = "Examples:\n  altair-cli sub update billing --url https://shop.example/new --rate 50\n  \
        altair-cli sub update billing --rate 100/m --log-topic deliveries"
    )]
    Update(Box<SubscriptionUpdateArgs>),
    /// Delete subscriptions. The records in their topics are kept
    #[command(after_help = "Example: altair-cli sub delete billing --dry-run")]
    Delete {
        /// Names of subscriptions
        #[arg(required = true, add = ArgValueCompleter::new(completion_candidates::subscriptions))]
        names: Vec<String>,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        /// Validate the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Generate and print a new signing secret. During the overlap period, requests are signed with both
    /// secrets
    #[command(after_help = "Example: altair-cli sub rotate-secret billing --overlap 1h")]
    RotateSecret {
        /// Name of the subscription
        #[arg(add = ArgValueCompleter::new(completion_candidates::subscriptions))]
        name: String,
        /// How long the old secret stays valid
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = value_syntax::parse_duration)]
        overlap: Duration,
    },
}

/// The ordering guarantee of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum DeliveryOrderArg {
    /// FIFO per key: records with the same key are delivered one at a time
    Key,
    /// No ordering: every record is delivered as soon as possible
    None,
}

impl DeliveryOrderArg {
    /// Returns the queue mode that provides this ordering.
    pub(super) fn mode(self) -> String {
        match self {
            Self::Key => "keyed-queue",
            Self::None => "queue",
        }
        .to_owned()
    }
}

/// Flags for the HTTP requests of a webhook subscription.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct WebhookHttpSettingsArgs {
    /// Send up to this many records per request, as a JSON array [default: 1, the raw record]
    #[arg(long, value_name = "N")]
    pub(crate) batch: Option<u32>,
    /// Write every delivery attempt of a webhook to this topic as JSON; none disables the log [default: none]
    #[arg(long, value_name = "TOPIC", add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) log_topic: Option<String>,
    /// Timeout for the endpoint's response [default: 15s]
    #[arg(long, value_name = "DURATION", value_parser = value_syntax::parse_duration)]
    pub(crate) request_timeout: Option<Duration>,
    /// Maximum number of concurrent requests across all brokers; 0 lets the brokers adapt to the endpoint's
    /// backpressure [default: 0]
    #[arg(long, value_name = "N")]
    pub(crate) max_in_flight: Option<u32>,
    /// Timeout for connecting to the endpoint, including DNS lookup and TLS handshake [default: 3s]
    #[arg(long, value_name = "DURATION", value_parser = value_syntax::parse_duration)]
    pub(crate) connect_timeout: Option<Duration>,
    /// How often to check that the endpoint is reachable while there is nothing to send; none disables the
    /// check [default: 15s]
    #[arg(long, value_name = "DURATION", value_parser = value_syntax::parse_duration_or_none)]
    pub(crate) probe_every: Option<Duration>,
    /// Send records that were written with a registered schema as JSON
    #[arg(long, overrides_with = "no_decode")]
    pub(crate) decode: bool,
    /// Send records as they are stored; the default
    #[arg(long)]
    pub(crate) no_decode: bool,
    /// Header to add to every request, as 'NAME: VALUE', or @FILE with one header per line; can be repeated.
    /// Command lines are visible to other users of this machine, so pass secrets in a file or with
    /// --header-env
    #[arg(long = "header", short = 'H', value_name = "NAME: VALUE")]
    pub(crate) headers: Vec<String>,
    /// Header to add to every request, with its value read from an environment variable; can be repeated
    #[arg(long, value_name = "NAME=VARIABLE", value_parser = value_syntax::parse_header)]
    pub(crate) header_env: Vec<(String, String)>,
}

#[derive(Debug, Args)]
pub(crate) struct SubscriptionCreateArgs {
    /// Name of the new subscription
    pub(crate) name: String,
    /// Topic to read, or a pattern such as 'orders.>'; can be repeated
    #[arg(long = "topic", value_name = "TOPIC", required = true, value_delimiter = ',', add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topics: Vec<String>,
    /// Webhook URL
    #[arg(long, value_name = "URL", required_unless_present = "to")]
    pub(crate) url: Option<String>,
    /// Copy the records to this topic instead of sending them to a webhook
    #[arg(long, value_name = "TOPIC", conflicts_with_all = ["url", "headers", "header_env"], add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) to: Option<String>,
    /// Ordering guarantee [default: none, or key with --to]
    #[arg(long, value_enum)]
    pub(crate) order_by: Option<DeliveryOrderArg>,
    /// Where to start reading the topics [default: latest]
    #[arg(long, value_enum, value_name = "POSITION")]
    pub(crate) from: Option<NewGroupStartPosition>,
    #[command(flatten)]
    pub(crate) rules: DeliveryPolicyArgs,
    #[command(flatten)]
    pub(crate) requests: WebhookHttpSettingsArgs,
    /// Validate the request without creating anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SubscriptionUpdateArgs {
    /// Name of the subscription
    #[arg(add = ArgValueCompleter::new(completion_candidates::subscriptions))]
    pub(crate) name: String,
    /// Replace the subscription's topics or patterns; can be repeated
    #[arg(long = "topic", value_name = "TOPIC", value_delimiter = ',', add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topics: Vec<String>,
    /// New webhook URL
    #[arg(long, value_name = "URL")]
    pub(crate) url: Option<String>,
    /// New destination topic
    #[arg(long, value_name = "TOPIC", conflicts_with_all = ["url", "headers", "header_env"], add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) to: Option<String>,
    #[command(flatten)]
    pub(crate) rules: DeliveryPolicyArgs,
    #[command(flatten)]
    pub(crate) requests: WebhookHttpSettingsArgs,
    /// Remove all custom headers
    #[arg(long, conflicts_with_all = ["headers", "header_env"])]
    pub(crate) no_headers: bool,
    /// Validate the request without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SubscriptionReplayArgs {
    /// Name of the subscription
    #[arg(add = ArgValueCompleter::new(completion_candidates::subscriptions))]
    pub(crate) name: String,
    /// Position to replay from
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true)]
    pub(crate) from: LogPosition,
    /// Only these topics, separated by commas [default: all]
    #[arg(long, value_name = "TOPIC", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    #[arg(add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) topic: Vec<String>,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    pub(crate) yes: bool,
    /// Only show the new offsets; change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
}
