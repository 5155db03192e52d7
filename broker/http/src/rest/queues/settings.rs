//! What the owner of a queue or of a subscription sends: how it shall be.
//!
//! A field that is missing keeps its value, or has its default in a new queue; null is the default.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{Mode, PushSettings, PushWishes, PutQueueRequest, QueueSettings, QueueWishes};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer};

use crate::rest::times::{Every, Pauses, Span};

/// A document with fields of its own, and those that queues and subscriptions have in common. Flattened, their errors would not
/// say where they are.
macro_rules! settings {
    ($(#[$about:meta])* $name:ident { $($(#[$meta:meta])* $field:ident: $kind:ty,)* }) => {
        $(#[$about])*
        #[derive(Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub(in crate::rest) struct $name {
            $($(#[$meta])* pub(in crate::rest) $field: $kind,)*
            /// A message that failed this often is given up; 0 = never, as unless told.
            #[serde(default, deserialize_with = "given")]
            #[schemars(with = "Option<u32>")]
            max_attempts: Option<Option<u32>>,
            /// The pause after a failure, from the first to the longest: it doubles with each. `1s..10m` unless told.
            #[serde(default, deserialize_with = "given")]
            #[schemars(with = "Option<String>", extend("examples" = ["1s..10m"]))]
            backoff: Option<Option<BackoffRange>>,
            /// An older message is given up, for example after `1d`; never unless told.
            #[serde(default, deserialize_with = "given")]
            #[schemars(with = "Option<String>", extend("examples" = ["1d"]))]
            ttl: Option<Option<HumanDuration>>,
            /// The topic for messages that are given up; it must be there.
            #[serde(default, deserialize_with = "given")]
            #[schemars(with = "Option<String>")]
            dead_letters: Option<Option<String>>,
            /// Only messages that pass are handed out: `key = 7 and header.type ~ "order-*"`.
            #[serde(default, deserialize_with = "given")]
            #[schemars(with = "Option<String>")]
            filter: Option<Option<String>>,
            /// Check everything, change nothing.
            dry_run: Option<bool>,
        }

        /// The name of the queue stands elsewhere.
        impl From<$name> for PutQueueRequest {
            fn from(body: $name) -> Self {
                let dry_run = body.dry_run.unwrap_or(false);
                Self { name: String::new(), wishes: body.into_update(), dry_run }
            }
        }

        impl $name {
            /// The fields that all of these have.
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
        /// The name of the group; no other may have it.
        name: String,
        /// The topics that it reads, by name or pattern: `orders.>` is one part or more.
        topics: Vec<String>,
        /// `queue`, as unless told: any worker gets any message. `keyed-queue`: messages of one key come one after the other.
        mode: Option<String>,
        /// Where it begins: `earliest`, as unless told, or `latest`.
        from: Option<String>,
        /// How long a worker has for a message if it does not say; `30s` unless told.
        lease: Option<Span>,
    }
}

settings! {
    /// What to change of a queue.
    QueueChange {
        /// The topics that it reads, in the place of those before.
        topics: Option<Vec<String>>,
        /// `queue` or `keyed-queue`.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<String>")]
        mode: Option<Option<String>>,
        /// How long a worker has for a message if it does not say.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<String>", extend("examples" = ["30s"]))]
        lease: Option<Option<Span>>,
    }
}

settings! {
    /// A subscription to create.
    NewSubscription {
        /// The name of the group; no other may have it.
        name: String,
        /// The topics whose messages are sent, by name or pattern: `orders.>` is one part or more.
        topics: Vec<String>,
        /// Where messages are sent: http or https, or `topic:orders.eu` to write them to that topic.
        url: String,
        /// `key`: messages of one key are sent one after the other, as always to a topic. Else any may overtake another.
        order_by: Option<OrderBy>,
        /// Where it begins: `latest`, as unless told, or `earliest`.
        from: Option<String>,
        /// Headers of each request. No answer repeats their values.
        headers: Option<BTreeMap<String, String>>,
        /// Messages in one request; 1 unless told: each by itself, as its plain value.
        batch: Option<u32>,
        /// Requests a second; as many as the endpoint takes unless told.
        rate: Option<u32>,
        /// Time for an answer; `15s` unless told.
        timeout: Option<Span>,
        /// Requests that wait for an answer at a time, from the whole cluster; as the brokers find right unless told.
        max_in_flight: Option<u32>,
        /// Time to find the endpoint, to connect and to make the connection safe; `3s` unless told.
        connect_timeout: Option<Span>,
        /// An endpoint that gets no messages is connected to this often, without a request; `15s` unless told, `none` = never.
        #[schemars(extend("examples" = ["15s", "none"]))]
        probe_every: Option<Every>,
    }
}

settings! {
    /// What to change of a subscription.
    SubscriptionChange {
        /// The topics whose messages are sent, in the place of those before.
        topics: Option<Vec<String>>,
        /// Where messages are sent.
        url: Option<String>,
        /// Headers of each request, in the place of those before.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<BTreeMap<String, String>>")]
        headers: Option<Option<BTreeMap<String, String>>>,
        /// Messages in one request; 1 = each by itself, as its plain value.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<u32>")]
        batch: Option<Option<u32>>,
        /// Requests a second; null = as many as the endpoint takes.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<u32>")]
        rate: Option<Option<u32>>,
        /// Time for an answer.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<String>", extend("examples" = ["15s"]))]
        timeout: Option<Option<Span>>,
        /// Requests that wait for an answer at a time, from the whole cluster; null = as the brokers find right.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<u32>")]
        max_in_flight: Option<Option<u32>>,
        /// Time to find the endpoint, to connect and to make the connection safe.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<String>", extend("examples" = ["3s"]))]
        connect_timeout: Option<Option<Span>>,
        /// An endpoint that gets no messages is connected to this often, without a request; `none` = never.
        #[serde(default, deserialize_with = "given")]
        #[schemars(with = "Option<String>", extend("examples" = ["15s", "none"]))]
        probe_every: Option<Option<Every>>,
    }
}

/// What keeps its order on the way to an endpoint.
#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(in crate::rest) enum OrderBy {
    /// Messages of one key.
    Key,
}

/// Tells null from a field that is missing.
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
