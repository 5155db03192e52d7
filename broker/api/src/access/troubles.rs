//! Counts recently rejected requests per client and resource, so that `explain` can report them.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use engine::security::ResourceKind;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::RequestContext;

/// Maximum number of tracked denials. At the limit, the least recently seen one is evicted.
const KNOWN_MAX: usize = 1_000;
/// A denial is dropped after it has not recurred for this many milliseconds.
const FORGOTTEN_AFTER_MS: i64 = 600_000;
/// Maximum length of each stored string, in characters.
const TEXT_MAX: usize = 300;

/// Recently rejected requests, grouped by error, resource and client.
#[derive(Default)]
pub(crate) struct Troubles(Mutex<BTreeMap<Sameness, why::Trouble>>);

/// Identifies repetitions of a denial: error name, resource kind, resource name, client ID and client
/// address.
type Sameness = (&'static str, &'static str, String, String, String);

/// True for errors that are useful for diagnosis, because clients typically keep retrying after them.
fn is_told(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::Denied
            | ErrorCode::LoginRequired
            | ErrorCode::QuotaExceeded
            | ErrorCode::RecordTooLarge
            | ErrorCode::LeaseLost
    )
}

impl Troubles {
    /// Records that a client's request was rejected.
    pub(crate) fn note(
        &self,
        now_ms: i64,
        context: &RequestContext,
        (kind, about): (ResourceKind, &str),
        error: &ApiError,
    ) {
        if !is_told(error.code) {
            return;
        }
        let cut = |text: &str| text.chars().take(TEXT_MAX).collect::<String>();
        let name = error.code.name();
        let host = context.host.map(|host| host.to_canonical().to_string()).unwrap_or_default();
        let key = (name, kind.name(), cut(about), cut(&context.client_id), host.clone());
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(trouble) = known.get_mut(&key).filter(|one| now_ms - one.last_ms < FORGOTTEN_AFTER_MS) {
            trouble.times += 1;
            trouble.last_ms = now_ms;
            return;
        }
        if known.len() >= KNOWN_MAX
            && let Some(oldest) = known.iter().min_by_key(|(_, one)| one.last_ms).map(|(key, _)| key.clone())
        {
            known.remove(&oldest);
        }
        let trouble = why::Trouble {
            error: name.to_owned(),
            kind: kind.name().to_owned(),
            about: key.2.clone(),
            client: key.3.clone(),
            user: context.principal.name().to_owned(),
            host,
            times: 1,
            since_ms: now_ms,
            last_ms: now_ms,
            text: cut(&error.message),
        };
        known.insert(key, trouble);
    }

    /// The denials seen within the last `RETENTION_MS`.
    pub(crate) fn lately(&self, now_ms: i64) -> Vec<why::Trouble> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.retain(|_, one| now_ms - one.last_ms < FORGOTTEN_AFTER_MS);
        known.values().cloned().collect()
    }
}
