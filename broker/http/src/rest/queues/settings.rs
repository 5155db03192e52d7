//! Request bodies for creating and updating queues and subscriptions.
//!
//! An omitted field keeps its current value, or gets its default in a new queue. An explicit null restores
//! the default.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{Mode, PushSettings, PushWishes, PutQueueRequest, QueueSettings, QueueWishes};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};

use crate::rest::times::{Every, Pauses, Span};

/// Declares a request struct with its own fields plus those common to queues and subscriptions.
/// `#[serde(flatten)]` is not used because it loses error locations.
macro_rules! settings {
    ($(#[$about:meta])* $name:ident { $($(#[$meta:meta])* $field:ident: $kind:ty,)* }) => {
        $(#[$about])*
        #[derive(Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub(in crate::rest) struct $name {
            $($(#[$meta])* pub(in crate::rest) $field: $kind,)*
            /// A record is dead-lettered after this many failed attempts. The default, 0, means unlimited.
            #[serde(default, deserialize_with = "given")]
            #[schemars(with = "Option<u32>")]
            max_attempts: Option<Option<u32>>,
            /// The retry backoff range. The delay doubles after each failure, from the initial value to the
            /// maximum (default: `1s..10m`).
            #[serde(default, deserialize_with = "given")]
            #[schemars(with = "Option<String>", extend("examples" = ["1s..10m"]))]
            backoff: Option<Option<BackoffRange>>,
            /// Records older than this are dead-lettered, for example `1d` (default: no limit).
            #[serde(default, deserialize_with = "given")]
            #[schemars(with = "Option<String>", extend("examples" = ["1d"]))]
            ttl: Option<Option<HumanDuration>>,
            /// The dead-letter topic, which must already exist.
            #[serde(default, deserialize_with = "given")]
            #[schemars(with = "Option<String>")]
            dead_letters: Option<Option<String>>,
            /// Deliver only records that match this filter, such as `key = 7 and header.type ~ "order-*"`.
            #[serde(default, deserialize_with = "given")]
            #[schemars(with = "Option<String>")]
            filter: Option<Option<String>>,
            /// Validate the request without changing anything.
            dry_run: Option<bool>,
        }

        /// Leaves `name` empty; the caller fills it in.
        impl From<$name> for PutQueueRequest {
            fn from(body: $name) -> Self {
                let dry_run = body.dry_run.unwrap_or(false);
                Self { name: String::new(), wishes: body.into_update(), dry_run }
            }
        }

        impl $name {
            /// Converts the fields that queues and subscriptions have in common.
            fn common(&mut self) -> QueueWishes {
                let defaults = QueueSettings::default();
                let ms = Duration::from_millis;
                let full = BackoffRange { first: Some(ms(defaults.backoff.first_ms)), max: Some(ms(defaults.backoff.most_ms)) };
                let backoff = self.backoff.take().map(|range| range.unwrap_or(full));
                QueueWishes {
                    max_attempts: self.max_attempts.take().map(|max| max.unwrap_or(defaults.max_attempts)),
                    backoff_first: backoff.and_then(|range| range.first),
                    backoff_most: backoff.and_then(|range| range.max),
                    ttl: self.ttl.take().map(|ttl| ttl.unwrap_or_default().0),
                    dead_letters: self.dead_letters.take().map(Option::unwrap_or_default),
                    filter: self.filter.take().map(Option::unwrap_or_default),
                    ..QueueWishes::default()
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
        /// The lease duration (visibility timeout) for workers that do not request one (default: `30s`).
        lease: Option<Span>,
    }
}

settings! {
    /// Changes to a queue.
    QueueChange {
        /// The topics to read. Replaces the current list.
        topics: Option<Vec<String>>,
        /// The delivery mode: `queue` or `keyed-queue`.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<String>")]
        mode: Option<Option<String>>,
        /// The lease duration (visibility timeout) for workers that do not request one.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<String>", extend("examples" = ["30s"]))]
        lease: Option<Option<Span>>,
    }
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
        order_by: Option<OrderBy>,
        /// The start position: `latest` (default) or `earliest`.
        from: Option<String>,
        /// Custom headers to send with each request. Their values are never returned.
        headers: Option<BTreeMap<String, String>>,
        /// Maximum number of records per request. With the default, 1, the request body is the plain record
        /// value.
        batch: Option<u32>,
        /// Rate limit in requests per second (default: unlimited).
        rate: Option<u32>,
        /// The response timeout (default: `15s`).
        timeout: Option<Span>,
        /// Maximum number of in-flight requests across the cluster (default: chosen by the brokers).
        max_in_flight: Option<u32>,
        /// Timeout for the DNS lookup, connection and TLS handshake (default: `3s`).
        connect_timeout: Option<Span>,
        /// Interval at which an idle endpoint is probed by connecting without sending a request (default:
        /// `15s`). `none` disables the probes.
        #[schemars(extend("examples" = ["15s", "none"]))]
        probe_every: Option<Every>,
    }
}

settings! {
    /// Changes to a webhook subscription.
    SubscriptionChange {
        /// The topics to send. Replaces the current list.
        topics: Option<Vec<String>>,
        /// The destination URL.
        url: Option<String>,
        /// Custom headers to send with each request. Replaces the current headers.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<BTreeMap<String, String>>")]
        headers: Option<Option<BTreeMap<String, String>>>,
        /// Maximum number of records per request. With 1, the request body is the plain record value.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<u32>")]
        batch: Option<Option<u32>>,
        /// Rate limit in requests per second; null means unlimited.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<u32>")]
        rate: Option<Option<u32>>,
        /// The response timeout.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<String>", extend("examples" = ["15s"]))]
        timeout: Option<Option<Span>>,
        /// Maximum number of in-flight requests across the cluster; null lets the brokers choose.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<u32>")]
        max_in_flight: Option<Option<u32>>,
        /// Timeout for the DNS lookup, connection and TLS handshake.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<String>", extend("examples" = ["3s"]))]
        connect_timeout: Option<Option<Span>>,
        /// Interval at which an idle endpoint is probed by connecting without sending a request. `none`
        /// disables the probes.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<String>", extend("examples" = ["15s", "none"]))]
        probe_every: Option<Option<Every>>,
    }
}

/// The ordering guarantee for deliveries to an endpoint.
#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(in crate::rest) enum OrderBy {
    /// Records with the same key are delivered in order.
    Key,
}

/// Deserializes a field so that an explicit null can be distinguished from a missing field.
fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

impl NewQueue {
    fn wishes(mut self) -> QueueWishes {
        let common = self.common();
        let lease = self.lease.map(|lease| lease.0);
        QueueWishes { topics: self.topics, mode: self.mode, start: self.from, lease, ..common }
    }
}

impl QueueChange {
    fn wishes(mut self) -> QueueWishes {
        let common = self.common();
        let usual = Duration::from_millis(u64::from(QueueSettings::default().lease_ms));
        let lease = self.lease.map(|given| given.map_or(usual, |lease| lease.0));
        let mode = self.mode.map(|mode| mode.unwrap_or_else(|| Mode::default().name().to_owned()));
        QueueWishes { topics: self.topics.unwrap_or_default(), mode, lease, ..common }
    }
}

impl NewSubscription {
    fn wishes(mut self) -> QueueWishes {
        let common = self.common();
        let push = PushWishes {
            url: Some(self.url),
            headers: self.headers,
            batch: self.batch,
            rate: self.rate,
            timeout: self.timeout.map(|timeout| timeout.0),
            max_in_flight: self.max_in_flight,
            connect_timeout: self.connect_timeout.map(|timeout| timeout.0),
            probe_every: self.probe_every.map(|every| every.0),
        };
        let mode = self.order_by.map(|OrderBy::Key| Mode::KeyedQueue.name().to_owned());
        QueueWishes { topics: self.topics, mode, start: self.from, push: Some(push), ..common }
    }
}

impl SubscriptionChange {
    fn wishes(mut self) -> QueueWishes {
        let common = self.common();
        let usual = PushSettings::default();
        let ms = |ms: u32| Duration::from_millis(u64::from(ms));
        let terms = &usual.terms;
        let push = PushWishes {
            url: self.url,
            headers: self.headers.map(Option::unwrap_or_default),
            batch: self.batch.map(|batch| batch.unwrap_or(usual.batch)),
            rate: self.rate.map(|rate| rate.unwrap_or(usual.rate)),
            timeout: self.timeout.map(|given| given.map_or(ms(usual.timeout_ms), |given| given.0)),
            max_in_flight: self.max_in_flight.map(|most| most.unwrap_or(terms.max_in_flight)),
            connect_timeout: self
                .connect_timeout
                .map(|given| given.map_or(ms(terms.connect_timeout_ms), |given| given.0)),
            probe_every: self
                .probe_every
                .map(|given| given.map_or(ms(terms.probe_every_ms), |given| given.0)),
        };
        QueueWishes { topics: self.topics.unwrap_or_default(), push: Some(push), ..common }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rest::body;

    #[test]
    fn what_is_missing_stays_and_null_is_the_default() {
        let wishes = |json: &str| body::read::<SubscriptionChange>(json.as_bytes()).unwrap().wishes();
        let kept = wishes("{}");
        assert!(kept.ttl.is_none() && kept.mode.is_none() && kept.push.unwrap().headers.is_none());
        let reset = wishes(r#"{"ttl":null,"backoff":null,"headers":null,"timeout":null}"#);
        assert_eq!((reset.ttl, reset.backoff_most), (Some(Duration::ZERO), Some(Duration::from_secs(600))));
        let push = reset.push.unwrap();
        assert_eq!((push.headers, push.timeout), (Some(BTreeMap::new()), Some(Duration::from_secs(15))));
        let set = wishes(r#"{"backoff":"2s..1m","timeout":"3s"}"#);
        assert_eq!((set.mode, set.backoff_first), (None, Some(Duration::from_secs(2))));
        let probed = |json: &str| wishes(json).push.unwrap().probe_every;
        assert_eq!(probed(r#"{"probe_every":"none"}"#), Some(Duration::ZERO));
        assert_eq!(probed(r#"{"probe_every":null}"#), Some(Duration::from_secs(15)));
    }

    #[test]
    fn a_wrong_setting_is_named() {
        let refused = |json: &str| {
            let problem = body::read::<NewQueue>(json.as_bytes()).err().expect("the body should be rejected");
            serde_json::to_string(&problem.document()).unwrap()
        };
        let wrong = refused(r#"{"name":"q","topics":["t"],"backoff":"soon"}"#);
        assert!(wrong.contains("invalid duration") && wrong.contains(r#""pointer":"/backoff""#), "{wrong}");
        assert!(refused(r#"{"name":"q","topics":["t"],"leese":"1s"}"#).contains("did you mean lease?"));
    }
}
