//! Counts recently rejected requests per client and resource, so that `explain` can report them.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use engine::security::ResourceKind;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::redaction::redact;

use crate::RequestContext;

/// Maximum number of tracked denials. At the limit, the least recently seen one is evicted.
const MAX_ENTRIES: usize = 1_000;
/// A denial is dropped after it has not recurred for this many milliseconds.
const RETENTION_MS: i64 = 600_000;
/// Maximum length of each stored string, in characters.
const MAX_TEXT_CHARS: usize = 300;

/// Recently rejected requests, grouped by error, resource and client.
#[derive(Default)]
pub(crate) struct RecentDenials(Mutex<BTreeMap<DenialKey, diagnostics::ClientRejection>>);

/// Identifies repetitions of a denial: error name, resource kind, resource name, client ID and client
/// address.
type DenialKey = (&'static str, &'static str, String, String, String);

/// True for errors that are useful for diagnosis, because clients typically keep retrying after them.
fn is_tracked(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NoDeadLetterTopic
            | ErrorCode::Denied
            | ErrorCode::LoginRequired
            | ErrorCode::QuotaExceeded
            | ErrorCode::RecordTooLarge
            | ErrorCode::SchemaViolation
            | ErrorCode::LeaseLost
            | ErrorCode::GroupLimit
            | ErrorCode::UnsupportedVersion
    )
}

impl RecentDenials {
    /// Records that a client's request was rejected.
    pub(crate) fn record(
        &self,
        now_ms: i64,
        context: &RequestContext,
        (kind, resource): (ResourceKind, &str),
        error: &ApiError,
    ) {
        if !is_tracked(error.code) {
            return;
        }
        let truncate = |text: &str| redact(text).chars().take(MAX_TEXT_CHARS).collect::<String>();
        let name = error.code.name();
        let host = context.host.map(|host| host.to_canonical().to_string()).unwrap_or_default();
        let key = (name, kind.name(), truncate(resource), truncate(&context.client_id), host.clone());
        let mut denials = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(denial) = denials.get_mut(&key).filter(|entry| now_ms - entry.last_ms < RETENTION_MS) {
            denial.times += 1;
            denial.last_ms = now_ms;
            return;
        }
        if denials.len() >= MAX_ENTRIES
            && let Some(oldest) =
                denials.iter().min_by_key(|(_, entry)| entry.last_ms).map(|(key, _)| key.clone())
        {
            denials.remove(&oldest);
        }
        let denial = diagnostics::ClientRejection {
            error: name.to_owned(),
            kind: kind.name().to_owned(),
            about: key.2.clone(),
            client: key.3.clone(),
            user: context.principal.name().to_owned(),
            host,
            times: 1,
            since_ms: now_ms,
            last_ms: now_ms,
            text: truncate(&error.message),
        };
        denials.insert(key, denial);
    }

    /// The denials seen within the last `RETENTION_MS`.
    pub(crate) fn recent(&self, now_ms: i64) -> Vec<diagnostics::ClientRejection> {
        let mut denials = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        denials.retain(|_, entry| now_ms - entry.last_ms < RETENTION_MS);
        denials.values().cloned().collect()
    }
}
