//! A cache of the parsed users, ACLs and API keys, updated incrementally from the metadata image.

use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;
use engine::chunked_map::ChunkedMap;
use engine::metadata::secret_text::SecretText;
use engine::security::{SecurityState, diff_entries};

type UnparsedSecurityEntries = Arc<ChunkedMap<String, SecretText>>;

/// The most recently parsed security state, together with the raw entries that it was parsed from.
pub(crate) struct ParsedSecurityStateCache {
    cached: ArcSwap<(UnparsedSecurityEntries, Arc<SecurityState>)>,
    /// Held while a change is parsed, so that concurrent callers wait instead of repeating the work.
    refresh_lock: Mutex<()>,
}

impl Default for ParsedSecurityStateCache {
    fn default() -> Self {
        Self {
            cached: ArcSwap::from_pointee((UnparsedSecurityEntries::default(), Arc::default())),
            refresh_lock: Mutex::default(),
        }
    }
}

impl ParsedSecurityStateCache {
    /// Returns the security state for `entries`, parsing only the entries that changed since the last call.
    pub(crate) fn get(&self, entries: &UnparsedSecurityEntries) -> Arc<SecurityState> {
        let lookup = || {
            let current = self.cached.load();
            Arc::ptr_eq(&current.0, entries).then(|| current.1.clone())
        };
        if let Some(security) = lookup() {
            return security;
        }
        let _guard = self.refresh_lock.lock().unwrap_or_else(PoisonError::into_inner);
        lookup().unwrap_or_else(|| {
            let before = self.cached.load();
            let security = Arc::new(before.1.with_changes(diff_entries(&before.0, entries)));
            self.cached.store(Arc::new((entries.clone(), security.clone())));
            security
        })
    }
}
