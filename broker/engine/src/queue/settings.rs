//! What its owner says of a queue.
//!
//! Settings are stored as JSON, by the names of their fields: later versions add fields, and those that are missing have their
//! default. Brokers that do not know a field must not write the settings again, which the feature level sees to.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::ids::GroupId;

use crate::group::Subscription;

/// What an endpoint begins with that is a topic of the cluster, as in `topic:orders.eu`.
pub const TO_TOPIC: &str = "topic:";

/// Identity of a queue; its name may be used again after a deletion.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct QueueId(pub Uuid);

impl fmt::Debug for QueueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "QueueId({})", self.0)
    }
}

/// A queue as the metadata has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Queue {
    /// Identity.
    pub id: QueueId,
    /// The group's name.
    pub name: GroupId,
    /// Counts its changes, from 1.
    pub version: u64,
    /// When it was created. Unit: ms since 1970.
    pub created_ms: i64,
    /// What its owner says.
    pub settings: QueueSettings,
}

/// How records are shared out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// Any member gets any record.
    #[default]
    Queue,
    /// Records of one key come one after the other; other keys go on meanwhile.
    KeyedQueue,
}

impl Mode {
    /// The word that users see.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Queue => "queue",
            Self::KeyedQueue => "keyed-queue",
        }
    }
}

/// Where a new queue begins in partitions that are there. In those that come later it begins at their first record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Start {
    /// At the first record that is stored.
    #[default]
    Earliest,
    /// Behind the last one.
    Latest,
}

/// How long a record waits between two attempts: the first time, then twice as long each time, up to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backoff {
    /// After the first attempt. Unit: ms.
    pub first_ms: u64,
    /// At most. Unit: ms.
    pub most_ms: u64,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { first_ms: 1_000, most_ms: 600_000 }
    }
}

impl Backoff {
    /// The pause after this many attempts. `chance` spreads it over its upper half, so that records that failed together do
    /// not come again together. Unit: ms.
    #[must_use]
    pub fn pause_ms(&self, attempts: u32, chance: u64) -> u64 {
        let doubled = attempts.saturating_sub(1).min(40);
        let whole = self.first_ms.saturating_mul(1 << doubled).min(self.most_ms.max(self.first_ms));
        let half = whole / 2;
        whole - half + chance % (half + 1)
    }
}

/// A queue that hands out nothing for now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Paused {
    /// Why, in words for its owner.
    pub reason: String,
    /// Since when. Unit: ms since 1970.
    pub since_ms: i64,
}

/// What the owner of a queue says.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueSettings {
    /// Topics that it reads.
    pub topics: Subscription,
    /// How records are shared out.
    pub mode: Mode,
    /// Where it begins.
    pub start: Start,
    /// Partitions whose Raft group has this number or a higher one came after the queue. The cluster sets it.
    pub next_group: u64,
    /// How long a worker has for a record if it does not say. Unit: ms.
    pub lease_ms: u32,
    /// A record that failed this often is given up; 0 = never.
    pub max_attempts: u32,
    /// How long a record waits before it comes again.
    pub backoff: Backoff,
    /// A record that is older is given up. Unit: ms.
    pub ttl_ms: Option<u64>,
    /// Topic for records that were given up.
    pub dead_letters: Option<String>,
    /// Only records that it lets pass are handed out; the others count as done. In the words of [`super::Filter`].
    pub filter: Option<String>,
    /// Set while nothing is handed out.
    pub paused: Option<Paused>,
    /// The broker itself is the worker, and hands records to an endpoint.
    pub push: Option<PushSettings>,
}

impl QueueSettings {
    /// The topic that its records are written to, if they are not sent to an HTTP endpoint or handed to workers.
    #[must_use]
    pub fn to_topic(&self) -> Option<&str> {
        self.push.as_ref()?.url.strip_prefix(TO_TOPIC)
    }
}

impl Default for QueueSettings {
    fn default() -> Self {
        Self {
            topics: Subscription::default(),
            mode: Mode::default(),
            start: Start::default(),
            next_group: 0,
            lease_ms: 30_000,
            max_attempts: 0,
            backoff: Backoff::default(),
            ttl_ms: None,
            dead_letters: None,
            filter: None,
            paused: None,
            push: None,
        }
    }
}

/// How records reach an HTTP endpoint, or another topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PushSettings {
    /// Where requests go; [`TO_TOPIC`] and a name = the broker writes the records to that topic.
    pub url: String,
    /// Keys that requests are signed with, the newest first. Those that ran out are not used.
    pub secrets: Vec<SigningSecret>,
    /// Headers that each request carries, such as `authorization`.
    pub headers: BTreeMap<String, Secret>,
    /// Records in one request; 1 = each has its own, as its plain value.
    pub batch: u32,
    /// Requests a second to the endpoint from the whole cluster; 0 = as many as it takes.
    pub rate: u32,
    /// Time for an answer. Unit: ms.
    pub timeout_ms: u32,
    /// What brokers below the feature level `PUSH_TERMS` would forget; it is not written where it says nothing.
    #[serde(skip_serializing_if = "PushConnectionOptions::is_default")]
    pub terms: PushTerms,
}

/// How an endpoint is reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PushTerms {
    /// Requests that wait for an answer at a time, from the whole cluster; 0 = as the brokers find right.
    pub max_in_flight: u32,
    /// Time to find the endpoint, to connect and to make the connection safe. Unit: ms.
    pub connect_timeout_ms: u32,
    /// An endpoint that gets no records is connected to this often; 0 = never. Unit: ms.
    pub probe_every_ms: u32,
}

impl Default for PushTerms {
    fn default() -> Self {
        Self { max_in_flight: 0, connect_timeout_ms: 3_000, probe_every_ms: 15_000 }
    }
}

impl PushTerms {
    /// True if everything is as unless told.
    #[must_use]
    pub fn is_usual(&self) -> bool {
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
            terms: PushTerms::default(),
        }
    }
}

/// A key that requests are signed with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SigningSecret {
    /// `whsec_` and the key in base64.
    pub secret: Secret,
    /// It is used until then; `None` = without end. Unit: ms since 1970.
    pub until_ms: Option<i64>,
}

/// A text that no log, error or debug output shows.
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
    fn pauses_double_and_are_spread_over_their_upper_half() {
        let backoff = Backoff { first_ms: 1_000, most_ms: 10_000 };
        assert_eq!(
            [1, 2, 3, 4, 5, 1_000].map(|tried| backoff.pause_ms(tried, 0)),
            [500, 1_000, 2_000, 4_000, 5_000, 5_000]
        );
        assert_eq!([0, 500, 501].map(|chance| backoff.pause_ms(1, chance)), [500, 1_000, 500]);
        assert_eq!(Backoff { first_ms: 0, most_ms: 0 }.pause_ms(3, 7), 0);
    }

    #[test]
    fn settings_without_a_field_have_its_default_and_secrets_are_not_shown() {
        let settings: QueueSettings = serde_json::from_str(r#"{"mode":"keyed-queue","later":1}"#).unwrap();
        assert_eq!((settings.mode, settings.lease_ms), (Mode::KeyedQueue, 30_000));
        let secret = SigningSecret { secret: Secret("whsec_planted".into()), until_ms: None };
        let push = PushSettings { secrets: vec![secret], ..PushSettings::default() };
        assert!(!format!("{push:?}").contains("planted"));
        assert_eq!(
            serde_json::from_str::<PushSettings>(&serde_json::to_string(&push).unwrap()).unwrap(),
            push
        );
    }

    #[test]
    fn terms_that_older_brokers_do_not_know_are_written_only_where_they_say_something() {
        let usual = serde_json::to_string(&PushSettings::default()).unwrap();
        assert_eq!(usual, r#"{"url":"","secrets":[],"headers":{},"batch":1,"rate":0,"timeout_ms":15000}"#);
        let terms = PushTerms { max_in_flight: 8, ..PushTerms::default() };
        let push = PushSettings { terms, ..PushSettings::default() };
        let written = serde_json::to_string(&push).unwrap();
        let terms = r#""terms":{"max_in_flight":8,"connect_timeout_ms":3000,"probe_every_ms":15000}}"#;
        assert!(written.ends_with(terms), "{written}");
        assert_eq!(serde_json::from_str::<PushSettings>(&written).unwrap(), push);
    }
}
