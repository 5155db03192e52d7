//! Validates and caches OpenID Connect (OIDC) tokens. The signing keys (JWKS) are fetched from the issuer.
//! While they are missing or may be outdated, a token is not reported as invalid, and the client gets
//! `NotReady` instead.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aws_lc_rs::digest;
use engine::security::Issuer;
use engine::security::{Bearer, NoToken};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::context::{Login, Proof};

/// Maximum number of validated tokens to cache. Clients send a token with every request.
const CHECKED_MAX: usize = 10_000;
/// Maximum time that a request waits for a JWKS refresh.
const KEYS_WITHIN: Duration = Duration::from_secs(15);

/// The OIDC issuer's keys, the tokens validated with them, and the progress of JWKS refreshes.
#[derive(Default)]
pub(crate) struct IssuerTokens {
    pub(crate) trusted: Mutex<Option<Trusted>>,
    /// Notified when a token is signed with a key that is not in the JWKS.
    pub(crate) unknown_key: Notify,
    pub(crate) looks: watch::Sender<Looks>,
}

pub(crate) struct Trusted {
    pub(crate) issuer: Arc<Issuer>,
    pub(crate) checked: BTreeMap<Vec<u8>, Arc<Login>>,
}

/// Counts of started and finished JWKS refreshes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Looks {
    pub(crate) begun: u64,
    pub(crate) ended: u64,
    /// True if the most recent refresh succeeded.
    pub(crate) has_found: bool,
}

impl IssuerTokens {
    pub(crate) fn trusted(&self) -> MutexGuard<'_, Option<Trusted>> {
        self.trusted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Validates a token against the issuer's keys. The outer error means that no keys have been loaded yet.
    pub(crate) fn read(&self, text: &str, now_ms: i64) -> Result<Result<Arc<Login>, NoToken>, ApiError> {
        let digest = digest::digest(&digest::SHA256, text.as_bytes()).as_ref().to_vec();
        let ended = |login: &Login| login.until_ms.is_some_and(|until_ms| until_ms <= now_ms);
        let (issuer, known) = {
            let trusted = self.trusted();
            let trusted = trusted.as_ref().ok_or_else(no_keys)?;
            (trusted.issuer.clone(), trusted.checked.get(&digest).cloned())
        };
        if let Some(login) = known {
            return Ok(if ended(&login) { Err(NoToken::Ended) } else { Ok(login) });
        }
        // Verify outside the lock, because the signature check is the most expensive step.
        let read = issuer.read(text, now_ms).map(|Bearer { user, roles, until_ms }| {
            Arc::new(Login { name: user, proof: Proof::Token, until_ms: Some(until_ms), roles })
        });
        let mut trusted = self.trusted();
        if let Ok(login) = &read
            && let Some(trusted) = trusted.as_mut().filter(|trusted| Arc::ptr_eq(&trusted.issuer, &issuer))
        {
            if trusted.checked.len() >= CHECKED_MAX {
                trusted.checked.retain(|_, login| !ended(login));
            }
            if trusted.checked.len() < CHECKED_MAX {
                trusted.checked.insert(digest, login.clone());
            }
        }
        Ok(read)
    }

    /// Requests a JWKS refresh and waits for it. Returns true if it succeeded.
    pub(crate) async fn look_again(&self) -> bool {
        let mut looks = self.looks.subscribe();
        // Wait for the next refresh, because one that has already started may miss the new key.
        let next = looks.borrow().begun + 1;
        self.unknown_key.notify_one();
        let looked = timeout(KEYS_WITHIN, looks.wait_for(|looks| looks.ended >= next)).await;
        matches!(looked, Ok(Ok(looks)) if looks.has_found)
    }
}

/// The error returned while tokens cannot be validated because the JWKS is unavailable.
pub(crate) fn no_keys() -> ApiError {
    ApiError::new(ErrorCode::NotReady, "the OIDC issuer's signing keys (JWKS) are not available yet")
        .hint("retry shortly; if the error persists, check the broker log for why the keys cannot be fetched")
        .retry_after_ms(1_000)
}
