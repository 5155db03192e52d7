//! The interface through which the JWKS refresh task supplies the OIDC issuer's keys, and OIDC token
//! authentication.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::security::SecurityState;
use engine::security::{OidcIssuer, TokenError};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use wire::api_error::ApiError;

use crate::access::AccessLayer;
use crate::access::auth::broker_auth_caches::login_failed;
use crate::access::auth::oidc_tokens::{IssuerKeysAndTokenCache, jwks_unavailable};
use crate::access::request_context::AuthenticatedUser;

impl AccessLayer {
    /// Records that a JWKS refresh has started.
    pub fn begin_jwks_refresh(&self) {
        self.auth_state.oidc.refreshes.send_modify(|progress| progress.started += 1);
    }

    /// Completes a JWKS refresh: tokens are validated against the keys of `issuer` from here on. Pass `None`
    /// if the refresh failed, which keeps the previous keys.
    pub fn finish_jwks_refresh(&self, issuer: Option<OidcIssuer>) {
        let tokens = &self.auth_state.oidc;
        let succeeded = issuer.is_some();
        if let Some(issuer) = issuer {
            let mut trusted = tokens.trusted();
            if trusted.as_ref().is_none_or(|trusted| *trusted.issuer != issuer) {
                *trusted =
                    Some(IssuerKeysAndTokenCache { issuer: Arc::new(issuer), validated: BTreeMap::new() });
            }
        }
        tokens.refreshes.send_modify(|progress| {
            (progress.finished, progress.last_succeeded) = (progress.started, succeeded)
        });
    }

    /// Waits until a client presents a token that is signed with a key missing from the JWKS.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub fn wait_for_unknown_jwk(&self) -> BoxFuture<'_, ()> {
        self.auth_state.oidc.unknown_key.notified().boxed()
    }

    /// Authenticates an OIDC token, refreshing the JWKS if its key is unknown. Validated tokens are cached.
    pub(crate) async fn authenticate_oidc(&self, token: &str) -> Result<Arc<AuthenticatedUser>, ApiError> {
        if self.deps().config.oidc.issuer.is_empty() {
            return Err(login_failed("OIDC authentication is not configured"));
        }
        let tokens = &self.auth_state.oidc;
        let mut result = tokens.validate(token, self.now_ms())?;
        if result == Err(TokenError::UnknownKey) {
            let refreshed = tokens.refresh_jwks().await;
            result = tokens.validate(token, self.now_ms())?;
            if result == Err(TokenError::UnknownKey) && !refreshed {
                return Err(jwks_unavailable());
            }
        }
        let user = result.map_err(|error| login_failed(&error.to_string()))?;
        self.check_token_user_name(&self.security(), &user.name)?;
        Ok(user)
    }

    /// Rejects an access token that has the name of a stored user or of a certificate.
    pub(crate) fn check_token_user_name(&self, security: &SecurityState, name: &str) -> Result<(), ApiError> {
        if self.deps().config.oidc.allow_local_users || !self.is_local_name(security, name) {
            return Ok(());
        }
        Err(login_failed(&format!(
            "an access token cannot use the name {name:?}, which belongs to a local user or a certificate"
        ))
        .hint("log in with that user's password or certificate, or set security.oidc.allow_local_users"))
    }

    pub(super) fn is_local_name(&self, security: &SecurityState, name: &str) -> bool {
        security.users.contains_key(name)
            || self.deps().tls.as_ref().is_some_and(|tls| tls.user_for_subject(name).is_some())
    }
}
