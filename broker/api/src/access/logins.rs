//! In-memory authentication state. Verified credentials are cached, so that clients can send them with every
//! request.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Semaphore;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::guesses::Guesses;
use crate::access::issuer_tokens::IssuerTokens;

/// Maximum number of passwords that are hashed concurrently. Each hash takes milliseconds of CPU time.
const CHECKED_AT_ONCE: usize = 2;
/// Maximum number of verified passwords to cache.
const KNOWN_MAX: usize = 10_000;

/// This broker's authentication state: credential caches, the login throttle and the password hashing
/// permits.
pub(crate) struct Logins {
    known: Mutex<Known>,
    pub(crate) guesses: Guesses,
    pub(crate) turns: Semaphore,
    pub(crate) tokens: IssuerTokens,
}

#[derive(Default)]
struct Known {
    /// Maps the digest of a user name and password to the password's stamp.
    stamps: BTreeMap<Vec<u8>, u64>,
    order: VecDeque<Vec<u8>>,
}

impl Default for Logins {
    fn default() -> Self {
        Self {
            known: Mutex::default(),
            guesses: Guesses::default(),
            turns: Semaphore::new(CHECKED_AT_ONCE),
            tokens: IssuerTokens::default(),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Logins {
    pub(crate) fn knows(&self, digest: &[u8], stamp: u64) -> bool {
        lock(&self.known).stamps.get(digest) == Some(&stamp)
    }

    pub(crate) fn learn(&self, digest: Vec<u8>, stamp: u64) {
        let mut known = lock(&self.known);
        if known.stamps.insert(digest.clone(), stamp).is_none() {
            known.order.push_back(digest);
        }
        if known.order.len() > KNOWN_MAX
            && let Some(oldest) = known.order.pop_front()
        {
            known.stamps.remove(&oldest);
        }
    }
}

pub(crate) fn failed(message: &str) -> ApiError {
    ApiError::new(ErrorCode::LoginFailed, message)
}
