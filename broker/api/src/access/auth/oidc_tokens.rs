//! Validates and caches OpenID Connect (OIDC) tokens. The signing keys (JWKS) are fetched from the issuer.
//! While they are missing or may be outdated, a token is not reported as invalid, and the client gets
//! `NotReady` instead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aws_lc_rs::digest;
use engine::security::OidcIssuer;
use engine::security::{TokenError, TokenIdentity};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::request_context::{AuthMethod, AuthenticatedUser};

/// Maximum number of validated tokens to cache. Clients send a token with every request.
const MAX_CACHED_TOKENS: usize = 10_000;
/// Maximum time that a request waits for a JWKS refresh.
const JWKS_REFRESH_TIMEOUT: Duration = Duration::from_secs(15);

/// The OIDC issuer's keys, the tokens validated with them, and the progress of JWKS refreshes.
#[derive(Default)]
pub(crate) struct OidcValidator {
    pub(crate) trusted: Mutex<Option<IssuerKeysAndTokenCache>>,
    /// Notified when a token is signed with a key that is not in the JWKS.
    pub(crate) unknown_key: Notify,
    pub(crate) refreshes: watch::Sender<JwksRefreshProgress>,
    /// The warnings about roles claims that were logged. Each is logged only for the first token.
    logged_warnings: Mutex<BTreeSet<&'static str>>,
}

pub(crate) struct IssuerKeysAndTokenCache {
    pub(crate) issuer: Arc<OidcIssuer>,
    pub(crate) validated: BTreeMap<Vec<u8>, Arc<AuthenticatedUser>>,
}

/// Counts of started and finished JWKS refreshes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct JwksRefreshProgress {
    pub(crate) started: u64,
    pub(crate) finished: u64,
    /// True if the most recent refresh succeeded.
    pub(crate) last_succeeded: bool,
}

impl OidcValidator {
    pub(crate) fn trusted(&self) -> MutexGuard<'_, Option<IssuerKeysAndTokenCache>> {
        self.trusted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Validates a token against the issuer's keys. The outer error means that no keys have been loaded yet.
    pub(crate) fn validate(
        &self,
        token: &str,
        now_ms: i64,
    ) -> Result<Result<Arc<AuthenticatedUser>, TokenError>, ApiError> {
        let digest = digest::digest(&digest::SHA256, token.as_bytes()).as_ref().to_vec();
        let is_expired =
            |user: &AuthenticatedUser| user.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms);
        let (issuer, cached) = {
            let trusted = self.trusted();
            let trusted = trusted.as_ref().ok_or_else(jwks_unavailable)?;
            (trusted.issuer.clone(), trusted.validated.get(&digest).cloned())
        };
        if let Some(user) = cached {
            return Ok(if is_expired(&user) { Err(TokenError::Expired) } else { Ok(user) });
        }
        // Verify outside the lock, because the signature check is the most expensive step.
        let result = issuer.validate(token, now_ms).map(|identity| {
            let TokenIdentity { user: name, roles, expires_ms, roles_warning, .. } = identity;
            if let Some(reason) = roles_warning
                && self.logged_warnings.lock().unwrap_or_else(PoisonError::into_inner).insert(reason)
            {
                tracing::warn!(user = %name, reason, "an access token may have the wrong roles");
            }
            Arc::new(AuthenticatedUser {
                name,
                auth_method: AuthMethod::OidcToken,
                expires_ms: Some(expires_ms),
                roles,
            })
        });
        let mut trusted = self.trusted();
        if let Ok(user) = &result
            && let Some(trusted) = trusted.as_mut().filter(|trusted| Arc::ptr_eq(&trusted.issuer, &issuer))
        {
            if trusted.validated.len() >= MAX_CACHED_TOKENS {
                trusted.validated.retain(|_, user| !is_expired(user));
            }
            if trusted.validated.len() < MAX_CACHED_TOKENS {
                trusted.validated.insert(digest, user.clone());
            }
        }
        Ok(result)
    }

    /// Requests a JWKS refresh and waits for it. Returns true if it succeeded.
    pub(crate) async fn refresh_jwks(&self) -> bool {
        let mut refreshes = self.refreshes.subscribe();
        // Wait for the next refresh, because one that has already started may miss the new key.
        let next = refreshes.borrow().started + 1;
        self.unknown_key.notify_one();
        let outcome =
            timeout(JWKS_REFRESH_TIMEOUT, refreshes.wait_for(|refreshes| refreshes.finished >= next)).await;
        matches!(outcome, Ok(Ok(refreshes)) if refreshes.last_succeeded)
    }
}

/// The error returned while tokens cannot be validated because the JWKS is unavailable.
pub(crate) fn jwks_unavailable() -> ApiError {
    ApiError::new(ErrorCode::NotReady, "the OIDC issuer's signing keys (JWKS) are not available yet")
        .hint("retry shortly; if the error persists, check the broker log for why the keys cannot be fetched")
        .retry_after_ms(1_000)
}
