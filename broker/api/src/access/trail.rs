//! The in-memory buffer of audit log entries (logins, denials and changes) that are waiting to be written.
//!
//! A repeated event is written once, followed later by a summary entry with the number of repetitions.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Serialize;
use serde_json::Value;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::access::connections::counted_as;
use crate::{Operation, RequestContext};

/// Minimum time before the repetitions of an event are written as a summary entry.
const REFUSALS_TOLD_EVERY: Duration = Duration::from_secs(60);
const LOGINS_TOLD_EVERY: Duration = Duration::from_secs(3_600);
/// Maximum number of distinct logins or denials that are tracked for deduplication, in total and per address.
const REMEMBERED_MAX: usize = 10_000;
const OF_ADDRESS_MAX: usize = 200;
/// Maximum number of buffered entries. Further entries are dropped and counted.
const WAITING_MAX: usize = 50_000;
/// A write batch is closed once it reaches this many entries or this many bytes.
const WRITTEN_AT_ONCE: usize = 500;
const BYTES_AT_ONCE: usize = 1 << 20;

/// The outcome of an audited operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    /// The operation succeeded.
    Done,
    /// Authentication or authorization failed.
    Refused,
    /// The operation failed and had no effect.
    Failed,
    /// The operation may or may not have taken effect.
    Unknown,
}

/// The user who performed an audited operation, and where the request came from.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Actor {
    /// The user name, or empty if the client was not authenticated.
    pub(crate) user: String,
    pub(crate) host: Option<IpAddr>,
    /// Name of the listener.
    pub(crate) door: String,
    /// The client ID.
    pub(crate) client: String,
}

impl Actor {
    /// Creates the actor for a login attempt, from the user name that the client claims.
    pub(crate) fn who_says(user: &str, host: Option<IpAddr>, client: &str) -> Self {
        let user = user.chars().take(wire::limits::TOPIC_NAME_LEN_MAX).collect();
        let host = host.map(|host| host.to_canonical());
        Self { user, host, door: String::new(), client: client.to_owned() }
    }

    pub(crate) fn of(context: &RequestContext) -> Self {
        Self {
            user: context.principal.name().to_owned(),
            host: context.host.map(|host| host.to_canonical()),
            door: context.listener.to_string(),
            client: context.client_id.to_string(),
        }
    }
}

/// One entry of the audit log, stored as JSON.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Entry {
    pub(crate) time_ms: i64,
    #[serde(flatten)]
    pub(crate) actor: Actor,
    pub(crate) operation: String,
    pub(crate) resource: &'static str,
    pub(crate) names: Vec<String>,
    pub(crate) outcome: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub(crate) before: Value,
    #[serde(skip_serializing_if = "Value::is_null")]
    pub(crate) after: Value,
    /// Number of occurrences since the event was last written.
    #[serde(skip_serializing_if = "is_one")]
    pub(crate) times: u64,
}

impl Entry {
    fn sameness(&self) -> Sameness {
        (self.actor.clone(), self.operation.clone(), self.names.clone(), self.outcome)
    }
}

fn is_one(times: &u64) -> bool {
    *times == 1
}

/// The fields that identify repetitions of the same login or denial.
type Sameness = (Actor, String, Vec<String>, Outcome);

struct Again {
    since: Instant,
    last: Entry,
    more: u64,
}

/// Buffers audit entries until the audit writer takes them.
#[derive(Default)]
pub(crate) struct AuditLog {
    inner: Mutex<Inner>,
    pub(crate) news: Notify,
}

/// A serialized audit entry: its Unix time in milliseconds, and its JSON text.
pub(crate) type Written = (i64, String);

/// An audit entry that is waiting to be written.
pub(crate) struct Waiting {
    pub(crate) entry: Written,
    /// Notifies the waiting request once the entry has been written.
    pub(crate) written: Option<oneshot::Sender<()>>,
}

/// Recently seen events, tracked for deduplication.
#[derive(Default)]
struct Known {
    again: BTreeMap<Sameness, Again>,
    /// Number of tracked events per client address.
    of_host: BTreeMap<Option<IpAddr>, usize>,
}

impl Known {
    /// Removes the events first seen at least `min_age` ago, and returns summary entries for those that were
    /// repeated.
    fn old(&mut self, than: Duration) -> Vec<Waiting> {
        let old = self.again.extract_if(.., |_, again| again.since.elapsed() >= than);
        let old: Vec<Again> = old.map(|(_, again)| again).collect();
        let mut told = Vec::new();
        for Again { last, more, .. } in old {
            let host = last.actor.host.map(counted_as);
            match self.of_host.get_mut(&host) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.of_host.remove(&host),
            }
            if more > 0 {
                told.push(Waiting { entry: text(&Entry { times: more, ..last }), written: None });
            }
        }
        told
    }
}

#[derive(Default)]
struct Inner {
    waiting: VecDeque<Waiting>,
    logins: Known,
    refusals: Known,
    /// Number of entries dropped because the buffer was full.
    lost: u64,
}

impl AuditLog {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, entry: &Entry, written: Option<oneshot::Sender<()>>) {
        let waiting = Waiting { entry: text(entry), written };
        let mut inner = self.lock();
        if inner.waiting.len() < WAITING_MAX {
            inner.waiting.push_back(waiting);
        } else {
            inner.lost += 1;
        }
        drop(inner);
        self.news.notify_one();
    }

    /// Adds an entry for an event that may repeat often. Beyond a per-address limit, distinct events are
    /// merged into one aggregate entry, so that an attacker who invents events cannot crowd out those of
    /// other clients.
    pub(crate) fn add_once(&self, mut entry: Entry) {
        let mut inner = self.lock();
        let Inner { logins, refusals, .. } = &mut *inner;
        let known = if entry.outcome == Outcome::Done { logins } else { refusals };
        if !known.again.contains_key(&entry.sameness()) {
            let host = entry.actor.host.map(counted_as);
            let is_full = known.again.len() >= REMEMBERED_MAX;
            if is_full || known.of_host.get(&host).copied().unwrap_or_default() >= OF_ADDRESS_MAX {
                let actor = Actor { host: host.filter(|_| !is_full), ..Actor::default() };
                entry = Entry { actor, operation: "others".to_owned(), names: Vec::new(), ..entry };
            }
        }
        let key = entry.sameness();
        if let Some(again) = known.again.get_mut(&key) {
            (again.last, again.more) = (entry, again.more + 1);
            return;
        }
        *known.of_host.entry(entry.actor.host.map(counted_as)).or_default() += 1;
        known.again.insert(key, Again { since: Instant::now(), last: entry.clone(), more: 0 });
        drop(inner);
        self.add(&entry, None);
    }

    /// Queues summaries for repeated events whose interval has elapsed, and stops tracking all events that
    /// old. If `is_final` is set, does so regardless of age.
    pub(crate) fn look(&self, is_last: bool) {
        let after = |usual| if is_last { Duration::ZERO } else { usual };
        let mut inner = self.lock();
        let mut told = inner.logins.old(after(LOGINS_TOLD_EVERY));
        told.extend(inner.refusals.old(after(REFUSALS_TOLD_EVERY)));
        inner.waiting.extend(told);
    }

    /// Takes the next batch of entries to write, and the number of entries dropped since the last call.
    pub(crate) fn take(&self) -> (Vec<Waiting>, u64) {
        let mut inner = self.lock();
        let (mut next, mut bytes) = (Vec::new(), 0);
        while next.len() < WRITTEN_AT_ONCE && bytes < BYTES_AT_ONCE {
            let Some(waiting) = inner.waiting.pop_front() else { break };
            bytes += waiting.entry.1.len();
            next.push(waiting);
        }
        (next, std::mem::take(&mut inner.lost))
    }
}

/// Returned when a request is admitted. Holds the change to audit, if the request is audited.
#[derive(Default)]
pub(crate) struct AuditNote(pub(crate) Option<Box<Note>>);

/// A change that is about to be made, with the state before it.
pub(crate) struct Note {
    pub(crate) actor: Actor,
    pub(crate) operation: Operation,
    pub(crate) names: Vec<String>,
    pub(crate) before: Value,
}

impl AuditNote {
    /// True if the request is not audited.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

fn text(entry: &Entry) -> Written {
    // Serializing plain values cannot fail.
    (entry.time_ms, serde_json::to_string(entry).unwrap_or_default())
}
