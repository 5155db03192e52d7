//! The in-memory buffer of audit log entries (logins, denials and changes) that are waiting to be written.
//!
//! A repeated event is written once, followed later by a summary entry with the number of repetitions.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Serialize;
use serde_json::Value;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::redaction::redact;

use crate::access::connection_limits::address_limit_key;
use crate::{Operation, RequestContext};

/// Minimum time before the repetitions of an event are written as a summary entry.
const DENIAL_SUMMARY_INTERVAL: Duration = Duration::from_secs(60);
const LOGIN_SUMMARY_INTERVAL: Duration = Duration::from_secs(3_600);
/// Maximum number of distinct logins or denials that are tracked for deduplication, in total and per address.
const MAX_TRACKED_EVENTS: usize = 10_000;
const MAX_TRACKED_PER_ADDRESS: usize = 200;
/// Maximum number of buffered entries. Further entries are dropped and counted.
const MAX_PENDING_ENTRIES: usize = 50_000;
/// A write batch is closed once it reaches this many entries or this many bytes.
const MAX_BATCH_ENTRIES: usize = 500;
const MAX_BATCH_BYTES: usize = 1 << 20;

/// The outcome of an audited operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AuditOutcome {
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
pub(crate) struct AuditActor {
    /// The user name, or empty if the client was not authenticated.
    pub(crate) user: String,
    pub(crate) host: Option<IpAddr>,
    /// Name of the listener.
    #[serde(rename = "door")]
    pub(crate) listener: String,
    /// The client ID.
    pub(crate) client: String,
}

impl AuditActor {
    /// Creates the actor for a login attempt, from the user name that the client claims.
    pub(crate) fn from_login_attempt(user: &str, host: Option<IpAddr>, client: &str) -> Self {
        let user = user.chars().take(wire::limits::TOPIC_NAME_LEN_MAX).collect();
        let host = host.map(|host| host.to_canonical());
        Self { user, host, listener: String::new(), client: client.to_owned() }
    }

    pub(crate) fn from_context(context: &RequestContext) -> Self {
        Self {
            user: context.principal.name().to_owned(),
            host: context.host.map(|host| host.to_canonical()),
            listener: context.listener.to_string(),
            client: context.client_id.to_string(),
        }
    }
}

/// One entry of the audit log, stored as JSON.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct AuditEntry {
    pub(crate) time_ms: i64,
    #[serde(flatten)]
    pub(crate) actor: AuditActor,
    pub(crate) operation: String,
    pub(crate) resource: &'static str,
    pub(crate) names: Vec<String>,
    pub(crate) outcome: AuditOutcome,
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

impl AuditEntry {
    fn dedup_key(&self) -> AuditDedupKey {
        (self.actor.clone(), self.operation.clone(), self.names.clone(), self.outcome)
    }
}

fn is_one(times: &u64) -> bool {
    *times == 1
}

/// The fields that identify repetitions of the same login or denial.
type AuditDedupKey = (AuditActor, String, Vec<String>, AuditOutcome);

struct AuditRepeatCounter {
    since: Instant,
    last: AuditEntry,
    repeats: u64,
}

/// Buffers audit entries until the audit writer takes them.
#[derive(Default)]
pub(crate) struct AuditBuffer {
    state: Mutex<AuditBufferState>,
    pub(crate) entry_added: Notify,
}

/// A serialized audit entry: its Unix time in milliseconds, and its JSON text.
pub(crate) type EncodedAuditEntry = (i64, String);

/// An audit entry that is waiting to be written.
pub(crate) struct PendingAuditEntry {
    pub(crate) entry: EncodedAuditEntry,
    /// Notifies the waiting request once the entry has been written.
    pub(crate) on_written: Option<oneshot::Sender<()>>,
}

/// Recently seen events, tracked for deduplication.
#[derive(Default)]
struct AuditDedupTable {
    events: BTreeMap<AuditDedupKey, AuditRepeatCounter>,
    /// Number of tracked events per client address.
    count_by_host: BTreeMap<Option<IpAddr>, usize>,
}

impl AuditDedupTable {
    /// Removes the events first seen at least `min_age` ago, and returns summary entries for those that were
    /// repeated.
    fn take_expired(&mut self, min_age: Duration) -> Vec<PendingAuditEntry> {
        let expired = self.events.extract_if(.., |_, event| event.since.elapsed() >= min_age);
        let expired: Vec<AuditRepeatCounter> = expired.map(|(_, event)| event).collect();
        let mut summaries = Vec::new();
        for AuditRepeatCounter { last, repeats, .. } in expired {
            let host = last.actor.host.map(address_limit_key);
            match self.count_by_host.get_mut(&host) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.count_by_host.remove(&host),
            }
            if repeats > 0 {
                summaries.push(PendingAuditEntry {
                    entry: encode_entry(&AuditEntry { times: repeats, ..last }),
                    on_written: None,
                });
            }
        }
        summaries
    }
}

#[derive(Default)]
struct AuditBufferState {
    pending: VecDeque<PendingAuditEntry>,
    logins: AuditDedupTable,
    denials: AuditDedupTable,
    /// Number of entries dropped because the buffer was full.
    lost: u64,
}

impl AuditBuffer {
    fn lock(&self) -> MutexGuard<'_, AuditBufferState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, entry: &AuditEntry, on_written: Option<oneshot::Sender<()>>) {
        let pending = PendingAuditEntry { entry: encode_entry(entry), on_written };
        let mut state = self.lock();
        if state.pending.len() < MAX_PENDING_ENTRIES {
            state.pending.push_back(pending);
        } else {
            state.lost += 1;
        }
        drop(state);
        self.entry_added.notify_one();
    }

    /// Adds an entry for an event that may repeat often. Beyond a per-address limit, distinct events are
    /// merged into one aggregate entry, so that an attacker who invents events cannot crowd out those of
    /// other clients.
    pub(crate) fn add_deduplicated(&self, mut entry: AuditEntry) {
        let mut state = self.lock();
        let AuditBufferState { logins, denials, .. } = &mut *state;
        let recent = if entry.outcome == AuditOutcome::Done { logins } else { denials };
        if !recent.events.contains_key(&entry.dedup_key()) {
            let host = entry.actor.host.map(address_limit_key);
            let is_full = recent.events.len() >= MAX_TRACKED_EVENTS;
            if is_full
                || recent.count_by_host.get(&host).copied().unwrap_or_default() >= MAX_TRACKED_PER_ADDRESS
            {
                let actor = AuditActor { host: host.filter(|_| !is_full), ..AuditActor::default() };
                entry = AuditEntry { actor, operation: "others".to_owned(), names: Vec::new(), ..entry };
            }
        }
        let key = entry.dedup_key();
        if let Some(event) = recent.events.get_mut(&key) {
            (event.last, event.repeats) = (entry, event.repeats + 1);
            return;
        }
        *recent.count_by_host.entry(entry.actor.host.map(address_limit_key)).or_default() += 1;
        recent
            .events
            .insert(key, AuditRepeatCounter { since: Instant::now(), last: entry.clone(), repeats: 0 });
        drop(state);
        self.add(&entry, None);
    }

    /// Queues summaries for repeated events whose interval has elapsed, and stops tracking all events that
    /// old. If `is_final` is set, does so regardless of age.
    pub(crate) fn flush_summaries(&self, is_final: bool) {
        let age_limit = |interval| if is_final { Duration::ZERO } else { interval };
        let mut state = self.lock();
        let mut summaries = state.logins.take_expired(age_limit(LOGIN_SUMMARY_INTERVAL));
        summaries.extend(state.denials.take_expired(age_limit(DENIAL_SUMMARY_INTERVAL)));
        state.pending.extend(summaries);
    }

    /// Takes the next batch of entries to write, and the number of entries dropped since the last call.
    pub(crate) fn take_batch(&self) -> (Vec<PendingAuditEntry>, u64) {
        let mut state = self.lock();
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < MAX_BATCH_ENTRIES && bytes < MAX_BATCH_BYTES {
            let Some(pending) = state.pending.pop_front() else { break };
            bytes += pending.entry.1.len();
            batch.push(pending);
        }
        (batch, std::mem::take(&mut state.lost))
    }
}

/// Returned when a request is admitted. Holds the change to audit, if the request is audited.
#[derive(Default)]
pub(crate) struct AdmittedRequestAudit {
    pub(crate) change: Option<Box<ChangeToAudit>>,
    /// The request's deadline, if the request must wait for current metadata before it runs.
    pub(crate) refresh_deadline: Option<tokio::time::Instant>,
}

/// A change that is about to be made, with the state before it.
pub(crate) struct ChangeToAudit {
    pub(crate) actor: AuditActor,
    pub(crate) operation: Operation,
    pub(crate) names: Vec<String>,
    pub(crate) before: Value,
    pub(crate) report: ChangeReporter,
}

/// Lets a running operation report what it has changed so far, so that its entry is also true if the operation fails
/// halfway or is cancelled.
#[derive(Clone, Default)]
pub(crate) struct ChangeReporter(Arc<Mutex<ChangeReport>>);

#[derive(Default)]
pub(super) struct ChangeReport {
    /// Replaces the entry's names, except for the first one.
    pub(super) details: Option<Vec<String>>,
    /// Decides the outcome of a request that succeeds although its items have failed.
    pub(super) error: Option<ApiError>,
}

impl ChangeReporter {
    /// Replaces the previous report. `details` follow the first name of the entry.
    pub(crate) fn report(&self, details: Vec<String>, error: Option<ApiError>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) =
            ChangeReport { details: Some(details), error };
    }

    pub(super) fn take(&self) -> ChangeReport {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl AdmittedRequestAudit {
    /// True if the request is not audited and can run immediately.
    pub(crate) fn is_empty(&self) -> bool {
        self.change.is_none() && self.refresh_deadline.is_none()
    }
}

fn encode_entry(entry: &AuditEntry) -> EncodedAuditEntry {
    // Serializing plain values cannot fail.
    (entry.time_ms, redact(serde_json::to_string(entry).unwrap_or_default()).into_owned())
}
