//! Request bodies for creating and updating queues and subscriptions.
//!
//! An omitted field keeps its current value, or gets its default in a new queue. An explicit null restores
//! the default.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{PushSettings, PushSettingsUpdate, PutQueueRequest, QueueMode, QueueSettings, QueueSettingsUpdate};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};

use super::rate_input::RateInput;
use crate::problem_json::HttpProblem;
use crate::rest::framework::deprecation::merge_alias;
use crate::rest::framework::time_format::{BackoffRange, DurationOrNone, HumanDuration};

/// Returns an error if a body has two fields for the same setting.
macro_rules! check_exclusive {
    ($body:ident, $one:ident, $other:ident) => {
        if $body.$one.is_some() && $body.$other.is_some() {
            let message = concat!(stringify!($one), " and ", stringify!($other), " set the same value");
            return Err(HttpProblem::invalid(message, "remove one of the two fields"));
        }
    };
}

/// Moves the value of an alias to its field. Returns an error if a body has both.
macro_rules! move_alias {
    ($body:ident, $alias:ident => $field:ident) => {
        check_exclusive!($body, $field, $alias);
        $body.$field = $body.$field.take().or($body.$alias.take());
    };
}

/// Declares a request struct. The fields after the braces distinguish an explicit null from an omitted field.
macro_rules! request_body {
    ($(#[$about:meta])* $name:ident { $($(#[$meta:meta])* $field:ident: $kind:ty,)* }
     $($(#[$doc:meta])* $nullable:ident: $value:ty,)*) => {
        $(#[$about])*
        #[derive(Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub(crate) struct $name {
            $($(#[$meta])* pub(in crate::rest) $field: $kind,)*
            $($(#[$doc])* #[serde(default, deserialize_with = "given")] $nullable: Option<Option<$value>>,)*
        }
    };
}

/// Declares a request struct with its own fields plus those common to queues and subscriptions.
/// `#[serde(flatten)]` is not used because it loses error locations.
///
/// Responses have durations in milliseconds. `milliseconds` lists those fields, which requests accept too.
/// `aliases` lists the struct's own fields that resource files spell differently.
macro_rules! settings {
    ($(#[$about:meta])* $name:ident { $($own:tt)* } $(nullable { $($nullable:tt)* })?
     milliseconds { $($ms_field:ident => $unit:ident($duration_field:ident)),* }
     $(aliases { $($alias:ident => $aliased:ident),* })?) => {
        request_body! {
            $(#[$about])*
            $name {
                $($own)*
                /// Validate the request without changing anything.
                dry_run: Option<bool>,
            }
            $($($nullable)*)?
            /// A record is dead-lettered after this many failed attempts. The default, 0, means unlimited.
            max_attempts: u32,
            /// The retry backoff range. The delay doubles after each failure, from the initial value to the
            /// maximum (default: `1s..10m`).
            #[schemars(extend("examples" = ["1s..10m"]))]
            backoff: BackoffRange,
            /// Records older than this are dead-lettered, for example `1d` (default: no limit).
            #[schemars(extend("examples" = ["1d"]))]
            ttl: DurationOrNone,
            /// The dead-letter topic, which must already exist.
            dead_letters: String,
            /// Discard the records that would otherwise be dead-lettered (default: false). Enabling this
            /// clears `dead_letters`, and setting `dead_letters` disables this.
            discard: bool,
            /// Deliver only records that match this filter, such as `key = 7 and header.type ~ "order-*"`.
            filter: String,
            /// Limit on deliveries, or on a subscription's requests, across all workers and brokers: a number per
            /// second, or a string such as `100/m` or `500/h`. Retries count. The default, 0, means unlimited.
            #[schemars(extend("examples" = ["100/m"]))]
            rate: RateInput,
            /// The topic to which a webhook subscription writes its delivery attempts. It must already exist.
            /// Other queues accept only null.
            log_topic: String,
            $(
                /// The setting without the `_ms` suffix, in milliseconds.
                $ms_field: u32,
            )*
            /// The initial value of `backoff`, in milliseconds.
            backoff_initial_ms: u64,
            /// The same setting as `backoff_initial_ms`.
            initial_backoff_ms: u64,
            /// Deprecated: use `backoff_initial_ms`.
            backoff_first_ms: u64,
            /// The maximum of `backoff`, in milliseconds.
            backoff_max_ms: u64,
            /// The same setting as `backoff_max_ms`.
            max_backoff_ms: u64,
            /// Deprecated: use `backoff_max_ms`.
            backoff_most_ms: u64,
            /// `ttl` in milliseconds.
            ttl_ms: u64,
            /// The same setting as `dead_letters`.
            dead_letter_topic: String,
        }

        /// Leaves `name` empty; the caller fills it in.
        impl TryFrom<$name> for PutQueueRequest {
            type Error = HttpProblem;

            fn try_from(mut body: $name) -> Result<Self, HttpProblem> {
                $(
                    check_exclusive!(body, $duration_field, $ms_field);
                    if let Some(ms) = body.$ms_field {
                        body.$duration_field = ms.map(|ms| $unit(Duration::from_millis(ms.into()))).into();
                    }
                )*
                body.backoff_initial_ms =
                    merge_alias(("backoff_initial_ms", body.backoff_initial_ms), ("backoff_first_ms", body.backoff_first_ms))?;
                move_alias!(body, initial_backoff_ms => backoff_initial_ms);
                check_exclusive!(body, backoff, backoff_initial_ms);
                body.backoff_max_ms =
                    merge_alias(("backoff_max_ms", body.backoff_max_ms), ("backoff_most_ms", body.backoff_most_ms))?;
                move_alias!(body, max_backoff_ms => backoff_max_ms);
                check_exclusive!(body, backoff, backoff_max_ms);
                check_exclusive!(body, ttl, ttl_ms);
                move_alias!(body, dead_letter_topic => dead_letters);
                $($(move_alias!(body, $alias => $aliased);)*)?
                let dry_run = body.dry_run.unwrap_or(false);
                Ok(Self { name: String::new(), update: body.into_update(), dry_run })
            }
        }

        impl $name {
            /// Converts the fields that queues and subscriptions have in common.
            fn common(&mut self) -> QueueSettingsUpdate {
                let defaults = QueueSettings::default();
                let ms = Duration::from_millis;
                let full = BackoffRange { first: Some(ms(defaults.backoff.first_ms)), max: Some(ms(defaults.backoff.max_ms)) };
                let backoff = self.backoff.take().map(|range| range.unwrap_or(full));
                let or_default = |field: Option<Option<u64>>, default| field.map(|value| ms(value.unwrap_or(default)));
                QueueSettingsUpdate {
                    max_attempts: self.max_attempts.take().map(|max| max.unwrap_or(defaults.max_attempts)),
                    initial_backoff: backoff.and_then(|range| range.first).or(or_default(self.backoff_initial_ms, defaults.backoff.first_ms)),
                    max_backoff: backoff.and_then(|range| range.max).or(or_default(self.backoff_max_ms, defaults.backoff.max_ms)),
                    ttl: self.ttl.take().map(|ttl| ttl.unwrap_or_default().0).or(or_default(self.ttl_ms, 0)),
                    dead_letters: self.dead_letters.take().map(Option::unwrap_or_default),
                    discard: self.discard.take().map(Option::unwrap_or_default),
                    filter: self.filter.take().map(Option::unwrap_or_default),
                    rate: self.rate.take().map(|rate| rate.unwrap_or_default().into_text()),
                    log_topic: self.log_topic.take().map(Option::unwrap_or_default),
                    topics: Vec::new(),
                    mode: None,
                    start: None,
                    lease: None,
                    push: None,
                    requires_topic_read: false,
                    source_set_by: None,
                }
            }
        }
    };
}

settings! {
    /// A queue to create.
    NewQueue {
        /// The queue name, which must be unique among all groups.
        name: String,
        /// The topics to read, by name or pattern. `orders.>` matches one or more further name segments.
        topics: Vec<String>,
        /// `queue` (default): any worker can receive any record. `keyed-queue`: records with the same key are
        /// delivered one at a time, in order (FIFO per key).
        mode: Option<String>,
        /// The start position: `earliest` (default) or `latest`.
        from: Option<String>,
        /// The same setting as `from`.
        start: Option<String>,
        /// The lease duration (visibility timeout) for workers that do not request one (default: `30s`).
        lease: Option<HumanDuration>,
    }
    milliseconds { lease_ms => HumanDuration(lease) }
    aliases { start => from }
}

settings! {
    /// Changes to a queue.
    QueueChange {
        /// The topics to read. Replaces the current list.
        topics: Option<Vec<String>>,
    }
    nullable {
        /// The delivery mode: `queue` or `keyed-queue`.
        mode: String,
        /// The lease duration (visibility timeout) for workers that do not request one.
        #[schemars(extend("examples" = ["30s"]))]
        lease: HumanDuration,
    }
    milliseconds { lease_ms => HumanDuration(lease) }
}

settings! {
    /// A webhook subscription to create.
    NewSubscription {
        /// The subscription name, which must be unique among all groups.
        name: String,
        /// The topics to send, by name or pattern. `orders.>` matches one or more further name segments.
        topics: Vec<String>,
        /// The destination: an HTTP or HTTPS URL, or `topic:orders.eu` to route the records to that topic.
        url: String,
        /// With `key`, records with the same key are sent one at a time, in order. This always applies to a
        /// topic destination. Otherwise the order is not guaranteed.
        order_by: Option<DeliveryOrdering>,
        /// The start position: `latest` (default) or `earliest`.
        from: Option<String>,
        /// The same setting as `from`.
        start: Option<String>,
        /// Custom headers to send with each request. Their values are never returned.
        headers: Option<BTreeMap<String, String>>,
        /// Maximum number of records per request. With the default, 1, the request body is the plain record
        /// value.
        batch: Option<u32>,
        /// The response timeout (default: `15s`).
        timeout: Option<HumanDuration>,
        /// Maximum number of in-flight requests across the cluster (default: chosen by the brokers).
        max_in_flight: Option<u32>,
        /// Timeout for the DNS lookup, connection and TLS handshake (default: `3s`).
        connect_timeout: Option<HumanDuration>,
        /// Interval at which an idle endpoint is probed by connecting without sending a request (default:
        /// `15s`). `none` disables the probes.
        #[schemars(extend("examples" = ["15s", "none"]))]
        probe_every: Option<DurationOrNone>,
        /// Send records that have a registered schema as JSON (default: false).
        decode: Option<bool>,
        /// Stored like a queue's, but unused: the lease of a delivery follows from `timeout`.
        lease_ms: Option<u32>,
    }
    milliseconds {
        timeout_ms => HumanDuration(timeout),
        connect_timeout_ms => HumanDuration(connect_timeout),
        probe_every_ms => DurationOrNone(probe_every)
    }
    aliases { start => from }
}

settings! {
    /// Changes to a webhook subscription.
    SubscriptionChange {
        /// The topics to send. Replaces the current list.
        topics: Option<Vec<String>>,
        /// The destination URL.
        url: Option<String>,
        /// Stored like a queue's, but unused: the lease of a delivery follows from `timeout`.
        lease_ms: Option<u32>,
    }
    nullable {
        /// Custom headers to send with each request. Replaces the current headers.
        headers: BTreeMap<String, String>,
        /// Maximum number of records per request. With 1, the request body is the plain record value.
        batch: u32,
        /// The response timeout.
        #[schemars(extend("examples" = ["15s"]))]
        timeout: HumanDuration,
        /// Maximum number of in-flight requests across the cluster; null lets the brokers choose.
        max_in_flight: u32,
        /// Timeout for the DNS lookup, connection and TLS handshake.
        #[schemars(extend("examples" = ["3s"]))]
        connect_timeout: HumanDuration,
        /// Interval at which an idle endpoint is probed by connecting without sending a request. `none`
        /// disables the probes.
        #[schemars(extend("examples" = ["15s", "none"]))]
        probe_every: DurationOrNone,
        /// Send records that have a registered schema as JSON (default: false).
        decode: bool,
    }
    milliseconds {
        timeout_ms => HumanDuration(timeout),
        connect_timeout_ms => HumanDuration(connect_timeout),
        probe_every_ms => DurationOrNone(probe_every)
    }
}

/// The ordering guarantee for deliveries to an endpoint.
#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "OrderBy")]
pub(crate) enum DeliveryOrdering {
    /// Records with the same key are delivered in order.
    Key,
}

/// Deserializes a field so that an explicit null can be distinguished from a missing field.
pub(crate) fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

impl NewQueue {
    fn into_update(mut self) -> QueueSettingsUpdate {
        let common = self.common();
        let lease = self.lease.map(|lease| lease.0);
        QueueSettingsUpdate { topics: self.topics, mode: self.mode, start: self.from, lease, ..common }
    }
}

impl QueueChange {
    fn into_update(mut self) -> QueueSettingsUpdate {
        let common = self.common();
        let default_lease = Duration::from_millis(u64::from(QueueSettings::default().lease_ms));
        let lease = self.lease.map(|value| value.map_or(default_lease, |lease| lease.0));
        let mode = self.mode.map(|mode| mode.unwrap_or_else(|| QueueMode::default().name().to_owned()));
        QueueSettingsUpdate { topics: self.topics.unwrap_or_default(), mode, lease, ..common }
    }
}

impl NewSubscription {
    fn into_update(mut self) -> QueueSettingsUpdate {
        let common = self.common();
        let push = PushSettingsUpdate {
            url: Some(self.url),
            secret: None,
            allows_unresolved_host: false,
            decode: self.decode,
            headers: self.headers,
            batch: self.batch,
            rate: None,
            timeout: self.timeout.map(|timeout| timeout.0),
            max_in_flight: self.max_in_flight,
            connect_timeout: self.connect_timeout.map(|timeout| timeout.0),
            probe_every: self.probe_every.map(|interval| interval.0),
        };
        let mode = self.order_by.map(|DeliveryOrdering::Key| QueueMode::KeyedQueue.name().to_owned());
        let lease = self.lease_ms.map(|ms| Duration::from_millis(ms.into()));
        QueueSettingsUpdate { topics: self.topics, mode, start: self.from, lease, push: Some(push), ..common }
    }
}

impl SubscriptionChange {
    fn into_update(mut self) -> QueueSettingsUpdate {
        let common = self.common();
        let defaults = PushSettings::default();
        let ms = |ms: u32| Duration::from_millis(u64::from(ms));
        let terms = &defaults.terms;
        let push = PushSettingsUpdate {
            url: self.url,
            secret: None,
            allows_unresolved_host: false,
            decode: self.decode.map(Option::unwrap_or_default),
            headers: self.headers.map(Option::unwrap_or_default),
            batch: self.batch.map(|batch| batch.unwrap_or(defaults.batch)),
            rate: None,
            timeout: self.timeout.map(|value| value.map_or(ms(defaults.timeout_ms), |value| value.0)),
            max_in_flight: self.max_in_flight.map(|max| max.unwrap_or(terms.max_in_flight)),
            connect_timeout: self
                .connect_timeout
                .map(|value| value.map_or(ms(terms.connect_timeout_ms), |value| value.0)),
            probe_every: self
                .probe_every
                .map(|value| value.map_or(ms(terms.probe_every_ms), |value| value.0)),
        };
        let lease = self.lease_ms.map(|ms| Duration::from_millis(ms.into()));
        QueueSettingsUpdate { topics: self.topics.unwrap_or_default(), lease, push: Some(push), ..common }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rest::framework::json_body_parser;

    #[test]
    fn omitted_field_is_unchanged_and_null_restores_default() {
        let parse_update = |json: &str| {
            json_body_parser::parse::<SubscriptionChange>(json.as_bytes()).unwrap().into_update()
        };
        let kept = parse_update("{}");
        assert!(kept.ttl.is_none() && kept.mode.is_none() && kept.push.unwrap().headers.is_none());
        let reset = parse_update(r#"{"ttl":null,"backoff":null,"headers":null,"timeout":null}"#);
        assert_eq!((reset.ttl, reset.max_backoff), (Some(Duration::ZERO), Some(Duration::from_secs(600))));
        let push = reset.push.unwrap();
        assert_eq!((push.headers, push.timeout), (Some(BTreeMap::new()), Some(Duration::from_secs(15))));
        let set = parse_update(r#"{"backoff":"2s..1m","timeout":"3s"}"#);
        assert_eq!((set.mode, set.initial_backoff), (None, Some(Duration::from_secs(2))));
        let probe_interval = |json: &str| parse_update(json).push.unwrap().probe_every;
        assert_eq!(probe_interval(r#"{"probe_every":"none"}"#), Some(Duration::ZERO));
        assert_eq!(probe_interval(r#"{"probe_every":null}"#), Some(Duration::from_secs(15)));
    }

    #[test]
    fn invalid_setting_is_identified_in_the_error() {
        let error_json = |json: &str| {
            let problem = json_body_parser::parse::<NewQueue>(json.as_bytes())
                .err()
                .expect("the body should be rejected");
            serde_json::to_string(&problem.to_document()).unwrap()
        };
        let error = error_json(r#"{"name":"q","topics":["t"],"backoff":"soon"}"#);
        assert!(error.contains("invalid duration") && error.contains(r#""pointer":"/backoff""#), "{error}");
        assert!(error_json(r#"{"name":"q","topics":["t"],"leese":"1s"}"#).contains("did you mean lease?"));
    }

    #[test]
    fn rate_is_a_number_or_a_string() {
        let parse = |value: &str| {
            let body = json_body_parser::parse::<QueueChange>(format!(r#"{{"rate":{value}}}"#).as_bytes());
            body.ok().map(|body| body.into_update().rate.unwrap())
        };
        for (value, expected) in [("10", "10/s"), (r#""100/min""#, "100/m"), ("0", ""), ("null", "")] {
            assert_eq!(parse(value).as_deref(), Some(expected));
        }
        for value in ["-1", "0.5", "4294967296", "true", "[]", r#""1/d""#] {
            assert_eq!(parse(value), None, "{value}");
        }
    }
}
