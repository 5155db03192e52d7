//! In-memory authentication state. Verified credentials are cached, so that clients can send them with every
//! request.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use engine::runtime::worker_count;
use tokio::sync::Semaphore;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::auth::login_throttle::LoginThrottle;
use crate::access::auth::oidc_tokens::OidcValidator;
use crate::access::auth::sso_provider::SsoProvider;

/// Maximum number of verified passwords to cache.
const MAX_CACHED_PASSWORDS: usize = 10_000;

/// This broker's authentication state: credential caches, the login throttle and the password hashing
/// permits.
pub(crate) struct BrokerAuthCaches {
    passwords: Mutex<VerifiedPasswordCache>,
    pub(crate) throttle: LoginThrottle,
    pub(crate) hash_permits: Semaphore,
    pub(crate) oidc: OidcValidator,
    pub(crate) sso: OnceLock<Arc<dyn SsoProvider>>,
}

#[derive(Default)]
struct VerifiedPasswordCache {
    /// Maps the digest of a user name and password to the password's stamp.
    stamps: BTreeMap<Vec<u8>, u64>,
    insertion_order: VecDeque<Vec<u8>>,
}

impl Default for BrokerAuthCaches {
    fn default() -> Self {
        Self {
            passwords: Mutex::default(),
            throttle: LoginThrottle::default(),
            hash_permits: Semaphore::new(max_concurrent_hashes(worker_count())),
            oidc: OidcValidator::default(),
            sso: OnceLock::new(),
        }
    }
}

/// Each password hash takes milliseconds of CPU time, so logins get half of the cores. The number is capped
/// because concurrent attempts all pass the login throttle before the first of them fails.
fn max_concurrent_hashes(workers: usize) -> usize {
    (workers / 2).clamp(2, 8)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl BrokerAuthCaches {
    pub(crate) fn is_password_cached(&self, digest: &[u8], stamp: u64) -> bool {
        lock(&self.passwords).stamps.get(digest) == Some(&stamp)
    }

    pub(crate) fn cache_password(&self, digest: Vec<u8>, stamp: u64) {
        let mut passwords = lock(&self.passwords);
        if passwords.stamps.insert(digest.clone(), stamp).is_none() {
            passwords.insertion_order.push_back(digest);
        }
        if passwords.insertion_order.len() > MAX_CACHED_PASSWORDS
            && let Some(oldest) = passwords.insertion_order.pop_front()
        {
            passwords.stamps.remove(&oldest);
        }
    }
}

pub(crate) fn login_failed(message: &str) -> ApiError {
    ApiError::new(ErrorCode::LoginFailed, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_hashes_grow_with_the_workers_up_to_a_cap() {
        assert_eq!([1, 2, 8, 16, 256].map(max_concurrent_hashes), [2, 2, 4, 8, 8]);
    }
}
