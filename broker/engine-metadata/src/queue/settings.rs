//! Queue configuration.
//!
//! Settings are stored as JSON, keyed by field name. Later versions may add fields, and missing fields take
//! their defaults. A broker that does not know a field must not rewrite the settings; the feature level
//! enforces this.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::delivery_rate::DeliveryRate;
use wire::ids::{GroupId, TopicId, TopicIdPartition};

use crate::group::Subscription;

/// Maximum size of one queue's settings, in bytes.
pub const SETTINGS_BYTES_MAX: usize = 256 << 10;
/// The size up to which expired offsets may fill the settings. The rest is reserved for later updates.
const SETTINGS_WITH_ORIGIN_BYTES_MAX: usize = SETTINGS_BYTES_MAX / 4 * 3;

/// URL prefix of a push destination that is a topic in this cluster, as in `topic:orders.eu`.
pub const TOPIC_URL_PREFIX: &str = "topic:";

/// Unique id of a queue. Unlike the name, it is never reused after the queue is deleted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct QueueId(pub Uuid);

impl fmt::Debug for QueueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "QueueId({})", self.0)
    }
}

/// A queue as stored in the cluster metadata.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueDefinition {
    /// The unique id of the queue.
    pub id: QueueId,
    /// The queue name, which is also its group id.
    pub name: GroupId,
    /// Version of the queue. Starts at 1 and increases with every change.
    pub version: u64,
    /// Creation time, in Unix milliseconds.
    pub created_ms: i64,
    /// The queue's configuration.
    pub settings: QueueSettings,
}

impl QueueDefinition {
    /// The id that the queue's webhook IDs start with. A mirrored queue has that of the original.
    #[must_use]
    pub fn original_id(&self) -> QueueId {
        self.settings.origin.id.unwrap_or(self.id)
    }
}

/// The state that a mirrored queue inherits from the queue in the source cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueOrigin {
    /// The source queue's [`QueueDefinition::original_id`].
    pub id: Option<QueueId>,
    /// By topic and partition, the offset below which the TTL had expired in the source. The append times of a
    /// copy are later, so they do not show this.
    pub expired_ends: BTreeMap<TopicId, BTreeMap<u32, u64>>,
}

impl QueueOrigin {
    /// The offset below which the records of a partition had expired in the source.
    #[must_use]
    pub fn expired_end(&self, id: TopicIdPartition) -> u64 {
        self.expired_ends.get(&id.topic).and_then(|ends| ends.get(&id.partition.0)).copied().unwrap_or(0)
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// How a queue distributes records among workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum QueueMode {
    /// Any worker can receive any record.
    #[default]
    Queue,
    /// Records with the same key are delivered in FIFO order. Different keys are processed concurrently.
    KeyedQueue,
}

impl QueueMode {
    /// The user-facing name of the mode.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::KeyedQueue => "keyed-queue",
        }
    }
}

/// Where a new queue starts in existing partitions. In partitions created later, it always starts at the
/// first record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum QueueStartPosition {
    /// At the log start offset.
    #[default]
    Earliest,
    /// After the last record.
    Latest,
}

/// Exponential retry backoff: starts at `first_ms` and doubles after each attempt, up to `max_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backoff {
    /// Backoff after the first attempt, in milliseconds.
    pub first_ms: u64,
    /// Maximum backoff, in milliseconds.
    #[serde(rename = "most_ms")]
    pub max_ms: u64,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { first_ms: 1_000, max_ms: 600_000 }
    }
}

impl Backoff {
    /// The backoff after this many attempts, in milliseconds. `jitter` selects a value between half and all
    /// of the nominal backoff, so that records that failed together are not retried together.
    #[must_use]
    pub fn delay_ms(&self, attempts: u32, jitter: u64) -> u64 {
        let doublings = attempts.saturating_sub(1).min(40);
        let nominal = self.first_ms.saturating_mul(1 << doublings).min(self.max_ms.max(self.first_ms));
        let half = nominal / 2;
        nominal - half + jitter % (half + 1)
    }
}

/// Why and since when a queue is paused. A paused queue delivers no records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PauseInfo {
    /// Human-readable reason for the pause.
    pub reason: String,
    /// When the queue was paused, in Unix milliseconds.
    pub since_ms: i64,
}

/// The configuration of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueSettings {
    /// The topics that the queue reads.
    pub topics: Subscription,
    /// How records are distributed among workers.
    pub mode: QueueMode,
    /// Where the queue starts in partitions that existed when it was created.
    pub start: QueueStartPosition,
    /// Partitions whose Raft group id is at least this value were created after the queue. Set by the
    /// cluster.
    pub next_group: u64,
    /// Default lease duration (visibility timeout), in milliseconds.
    pub lease_ms: u32,
    /// Number of failed deliveries after which a record is dead-lettered; 0 means unlimited.
    pub max_attempts: u32,
    /// The backoff before a failed record is redelivered.
    pub backoff: Backoff,
    /// Time to live, in milliseconds. Older records expire instead of being delivered.
    pub ttl_ms: Option<u64>,
    /// The dead-letter topic.
    pub dead_letters: Option<String>,
    /// A [`super::Filter`] expression. Only matching records are delivered; the others count as acknowledged.
    pub filter: Option<String>,
    /// Set while the queue is paused.
    pub paused: Option<PauseInfo>,
    /// If set, the broker acts as the worker and pushes records to a webhook endpoint or another topic.
    pub push: Option<PushSettings>,
    /// True if records that are rejected or have no attempts left are discarded. Excludes `dead_letters`.
    /// Requires the feature level `SHARE_GROUPS`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub discard: bool,
    /// True if a Kafka share group request created the queue. Such a queue gains the topics that its members
    /// subscribe to, and may have none. Requires the feature level `SHARE_GROUPS`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub auto_created: bool,
    /// Replaces `next_group` for the topics that an automatically created queue gained, if they then had
    /// partitions that were newer than the queue. Requires the feature level `SHARE_GROUPS`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub next_group_by_topic: BTreeMap<String, u64>,
    /// Set by a mirror. Requires the feature level `QUEUE_ORIGINS`.
    #[serde(skip_serializing_if = "QueueOrigin::is_empty")]
    pub origin: QueueOrigin,
    /// True in a restored or mirrored copy of a queue for which [`Self::requires_topic_read`] is true. Requires the
    /// feature level `INHERITED_TOPIC_READ`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub inherits_topic_read: bool,
    /// The user who last set the topics, the URL or the dead-letter topic, only for display. Requires the feature level
    /// `SET_BY`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set_by: Option<String>,
    /// Cluster-wide limit on deliveries, or on the requests of a subscription. Excludes [`PushSettings::rate`].
    /// Requires the feature level `QUEUE_RATES`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<DeliveryRate>,
    /// The topic to which a webhook subscription writes its attempts. Requires the feature level `DELIVERY_LOG`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_topic: Option<String>,
}

impl QueueSettings {
    /// True if the broker sends the records to an HTTP endpoint.
    #[must_use]
    pub fn is_webhook(&self) -> bool {
        self.push.is_some() && self.target_topic().is_none()
    }

    /// The rate limit, from either of its two settings.
    #[must_use]
    pub fn rate_limit(&self) -> Option<DeliveryRate> {
        self.rate.or_else(|| DeliveryRate::per_second(self.push.as_ref()?.rate))
    }

    /// True if workers need permission to read the queue's topics, because no operator chose them.
    #[must_use]
    pub fn requires_topic_read(&self) -> bool {
        self.auto_created || self.inherits_topic_read
    }

    /// Sets the origin, without the expired offsets that do not fit. In their partitions, the TTL counts from
    /// when the records were copied.
    pub fn set_origin(&mut self, origin: QueueOrigin) {
        // A quoted UUID, a colon and two braces.
        const TOPIC_BYTES: usize = 41;
        self.origin = QueueOrigin { id: origin.id, expired_ends: BTreeMap::new() };
        let mut bytes = serde_json::to_vec(&*self).map_or(0, |json| json.len());
        for (topic, ends) in origin.expired_ends {
            bytes += TOPIC_BYTES;
            for (partition, end) in ends {
                bytes += format!(r#""{partition}":{end},"#).len();
                if bytes > SETTINGS_WITH_ORIGIN_BYTES_MAX {
                    return;
                }
                self.origin.expired_ends.entry(topic).or_default().insert(partition, end);
            }
        }
    }

    /// The settings of an automatically created queue, which match the defaults of a Kafka share group.
    #[must_use]
    pub fn share_group_defaults() -> Self {
        Self {
            start: QueueStartPosition::Latest,
            max_attempts: 5,
            backoff: Backoff { first_ms: 0, max_ms: 0 },
            discard: true,
            auto_created: true,
            ..Self::default()
        }
    }

    /// True if a rejected record can be dead-lettered or discarded.
    #[must_use]
    pub fn allows_reject(&self) -> bool {
        self.dead_letters.is_some() || self.discard
    }

    /// The topic that this queue routes its records to, or `None` if they go to a webhook endpoint or to
    /// workers.
    #[must_use]
    pub fn target_topic(&self) -> Option<&str> {
        self.push.as_ref()?.url.strip_prefix(TOPIC_URL_PREFIX)
    }
}

impl Default for QueueSettings {
    fn default() -> Self {
        Self {
            topics: Subscription::default(),
            mode: QueueMode::default(),
            start: QueueStartPosition::default(),
            next_group: 0,
            lease_ms: 30_000,
            max_attempts: 0,
            backoff: Backoff::default(),
            ttl_ms: None,
            dead_letters: None,
            filter: None,
            paused: None,
            push: None,
            discard: false,
            auto_created: false,
            next_group_by_topic: BTreeMap::new(),
            origin: QueueOrigin::default(),
            inherits_topic_read: false,
            set_by: None,
            rate: None,
            log_topic: None,
        }
    }
}

/// Settings for pushing records to a webhook endpoint or another topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PushSettings {
    /// The endpoint URL, or [`TOPIC_URL_PREFIX`] followed by the name of the topic that the broker writes the
    /// records to.
    pub url: String,
    /// Secrets that requests are signed with, newest first. Expired secrets are not used.
    pub secrets: Vec<SigningSecret>,
    /// Headers added to each request, such as `authorization`.
    pub headers: BTreeMap<String, Secret>,
    /// Maximum number of records per request. With 1, the request body is the record's plain value.
    pub batch: u32,
    /// Cluster-wide rate limit for the endpoint, in requests per second; 0 means unlimited.
    pub rate: u32,
    /// Response timeout, in milliseconds.
    pub timeout_ms: u32,
    /// Connection options, which brokers below the feature level `PUSH_CONNECTION_OPTIONS` would drop. Not
    /// serialized if all have their defaults.
    #[serde(skip_serializing_if = "WebhookConnectionOptions::is_default")]
    pub terms: WebhookConnectionOptions,
    /// True if records that have a registered schema are sent as JSON. Requires the feature level
    /// `WEBHOOK_DECODING`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub decode: bool,
}

/// Options for connections to a webhook endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct WebhookConnectionOptions {
    /// Cluster-wide limit on concurrent requests; 0 lets the brokers choose.
    pub max_in_flight: u32,
    /// Timeout for DNS resolution, connecting and the TLS handshake, in milliseconds.
    pub connect_timeout_ms: u32,
    /// Interval between connection probes of an idle endpoint, in milliseconds; 0 disables probing.
    pub probe_every_ms: u32,
}

impl Default for WebhookConnectionOptions {
    fn default() -> Self {
        Self { max_in_flight: 0, connect_timeout_ms: 3_000, probe_every_ms: 15_000 }
    }
}

impl WebhookConnectionOptions {
    /// True if all options have their default values.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Default for PushSettings {
    fn default() -> Self {
        Self {
            url: String::new(),
            secrets: Vec::new(),
            headers: BTreeMap::new(),
            batch: 1,
            rate: 0,
            timeout_ms: 15_000,
            terms: WebhookConnectionOptions::default(),
            decode: false,
        }
    }
}

/// A secret that webhook requests are signed with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningSecret {
    /// `whsec_` followed by the base64-encoded key.
    pub secret: Secret,
    /// Expiry time in Unix milliseconds, or `None` if the secret does not expire.
    pub until_ms: Option<i64>,
}

/// A string that is redacted in logs, errors and debug output.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_encoding_is_stable() {
        let id = Uuid::from_u128(1);
        let origin =
            QueueOrigin { id: Some(QueueId(id)), expired_ends: [(TopicId(id), [(2, 3)].into())].into() };
        let settings = QueueSettings { origin, ..QueueSettings::default() };
        let json = serde_json::to_string(&settings).unwrap();
        let expected = r#""origin":{"id":"ID","expired_ends":{"ID":{"2":3}}}"#.replace("ID", &id.to_string());
        assert!(json.contains(&expected), "{json}");
        assert_eq!(serde_json::from_str::<QueueSettings>(&json).unwrap(), settings);
    }

    #[test]
    fn origin_of_many_partitions_fits_into_the_settings() {
        for (topics, partitions, min_kept) in [(1, 10_000, 10_000), (3, 10_000, 10_000), (10_000, 1, 3_000)] {
            let ends: BTreeMap<u32, u64> = (0..partitions).map(|index| (index, 9_999_999_999)).collect();
            let expired_ends = (0..topics).map(|id| (TopicId(Uuid::from_u128(id)), ends.clone())).collect();
            let (id, mut settings) = (Some(QueueId(Uuid::from_u128(1))), QueueSettings::default());
            settings.set_origin(QueueOrigin { id, expired_ends });
            let kept: usize = settings.origin.expired_ends.values().map(BTreeMap::len).sum();
            let bytes = serde_json::to_vec(&settings).unwrap().len();
            assert!(kept >= min_kept && bytes <= SETTINGS_WITH_ORIGIN_BYTES_MAX, "{topics}: {kept}, {bytes}");
            assert_eq!(settings.origin.id, id);
        }
    }

    #[test]
    fn backoff_doubles_and_jitters_within_its_upper_half() {
        let backoff = Backoff { first_ms: 1_000, max_ms: 10_000 };
        assert_eq!(
            [1, 2, 3, 4, 5, 1_000].map(|attempts| backoff.delay_ms(attempts, 0)),
            [500, 1_000, 2_000, 4_000, 5_000, 5_000]
        );
        assert_eq!([0, 500, 501].map(|jitter| backoff.delay_ms(1, jitter)), [500, 1_000, 500]);
        assert_eq!(Backoff { first_ms: 0, max_ms: 0 }.delay_ms(3, 7), 0);
    }

    #[test]
    fn missing_fields_use_defaults_and_secrets_are_redacted() {
        let settings: QueueSettings = serde_json::from_str(r#"{"mode":"keyed-queue","later":1}"#).unwrap();
        assert_eq!((settings.mode, settings.lease_ms), (QueueMode::KeyedQueue, 30_000));
        let secret = SigningSecret { secret: Secret("whsec_planted".into()), until_ms: None };
        let push = PushSettings { secrets: vec![secret], ..PushSettings::default() };
        assert!(!format!("{push:?}").contains("planted"));
        assert_eq!(
            serde_json::from_str::<PushSettings>(&serde_json::to_string(&push).unwrap()).unwrap(),
            push
        );
    }

    #[test]
    fn share_group_fields_are_stored_only_if_set() {
        let json = serde_json::to_string(&QueueSettings::default()).unwrap();
        assert!(json.ends_with(r#""paused":null,"push":null}"#), "{json}");
        let golden = concat!(
            r#"{"topics":{"topics":[],"patterns":[]},"mode":"queue","start":"latest","next_group":0,"#,
            r#""lease_ms":30000,"max_attempts":5,"backoff":{"first_ms":0,"most_ms":0},"ttl_ms":null,"#,
            r#""dead_letters":null,"filter":null,"paused":null,"push":null,"discard":true,"auto_created":true}"#
        );
        let settings = QueueSettings::share_group_defaults();
        assert_eq!(serde_json::to_string(&settings).unwrap(), golden);
        assert_eq!(serde_json::from_str::<QueueSettings>(golden).unwrap(), settings);
        let gained = QueueSettings { next_group_by_topic: [("t".to_owned(), 7)].into(), ..settings };
        let json = serde_json::to_string(&gained).unwrap();
        assert!(json.ends_with(r#""auto_created":true,"next_group_by_topic":{"t":7}}"#), "{json}");
        assert_eq!(serde_json::from_str::<QueueSettings>(&json).unwrap(), gained);
        let copy = QueueSettings { inherits_topic_read: true, ..QueueSettings::default() };
        let json = serde_json::to_string(&copy).unwrap();
        assert!(json.ends_with(r#""push":null,"inherits_topic_read":true}"#), "{json}");
        let named = QueueSettings { set_by: Some("ann".into()), ..QueueSettings::default() };
        assert!(serde_json::to_string(&named).unwrap().ends_with(r#""push":null,"set_by":"ann"}"#));
        let (rate, log_topic) = (DeliveryRate::parse("5/m").unwrap(), Some("log".into()));
        let json =
            serde_json::to_string(&QueueSettings { rate, log_topic, ..QueueSettings::default() }).unwrap();
        assert!(json.ends_with(r#""rate":{"count":5,"period_s":60},"log_topic":"log"}"#), "{json}");
    }

    #[test]
    fn default_connection_options_are_not_serialized() {
        let default_json = serde_json::to_string(&PushSettings::default()).unwrap();
        assert_eq!(
            default_json,
            r#"{"url":"","secrets":[],"headers":{},"batch":1,"rate":0,"timeout_ms":15000}"#
        );
        let decoding =
            serde_json::to_string(&PushSettings { decode: true, ..PushSettings::default() }).unwrap();
        assert!(decoding.ends_with(r#""timeout_ms":15000,"decode":true}"#), "{decoding}");
        let terms = WebhookConnectionOptions { max_in_flight: 8, ..WebhookConnectionOptions::default() };
        let push = PushSettings { terms, ..PushSettings::default() };
        let json = serde_json::to_string(&push).unwrap();
        let terms = r#""terms":{"max_in_flight":8,"connect_timeout_ms":3000,"probe_every_ms":15000}}"#;
        assert!(json.ends_with(terms), "{json}");
        assert_eq!(serde_json::from_str::<PushSettings>(&json).unwrap(), push);
    }
}
