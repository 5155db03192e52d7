//! Single sign-on (SSO) for browsers: the OpenID Connect authorization code flow with PKCE.
//!
//! Brokers keep no state, so any broker can serve any step. The browser keeps a random *login ticket*, from
//! which the cluster's signing key derives `state`, `nonce` and the PKCE verifier. A client therefore cannot
//! complete a login without its ticket, or alter the expiry time in a ticket.

use std::sync::Arc;

use aws_lc_rs::{constant_time, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use engine::metadata::feature_level;
use engine::security::{SecurityState, SessionSigningKey, TokenIdentity};
use futures::future::{BoxFuture, FutureExt as _};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::AccessLayer;
use crate::access::audit::pending_entries::AuditActor;
use crate::access::auth::authenticate::users_not_loaded;
use crate::access::auth::broker_auth_caches::login_failed;
use crate::access::auth::sso_provider::{SsoCallback, SsoLoginParameters, SsoProvider};
use crate::access::auth::sso_session;
use crate::access::request_context::AuthMethod;
use crate::{Principal, RequestContext};

/// Time that a user has to log in at the provider.
const LOGIN_TIMEOUT_MS: i64 = 10 * 60_000;

/// The result of a single sign-on.
pub struct SsoSession {
    /// The user who logged in.
    pub principal: Principal,
    /// The session token for subsequent requests.
    pub token: String,
    /// The ID token, which the provider expects as a hint at logout.
    pub id_token: String,
}

impl AccessLayer {
    /// Enables single sign-on. Only the first call has an effect.
    pub fn enable_sso(&self, provider: Arc<dyn SsoProvider>) {
        self.auth_state.sso.get_or_init(|| provider);
    }

    /// The URL of the console that offers single sign-on, or `None` if it is disabled.
    pub fn sso_console_url(&self) -> Option<String> {
        self.auth_state.sso.get().map(|provider| provider.console_url().to_owned())
    }

    /// Starts a login. Returns the provider's URL for the browser to open, and the login ticket.
    ///
    /// # Errors
    /// `InvalidRequest` if single sign-on is disabled; `NotReady` if the provider is unavailable.
    pub fn start_sso_login(&self) -> BoxFuture<'_, Result<(String, String), ApiError>> {
        async move {
            let (provider, key) = self.require_sso()?;
            let expires_ms = self.now_ms().saturating_add(LOGIN_TIMEOUT_MS);
            let ticket = format!("{expires_ms}.{}", BASE64.encode(self.random_secret()));
            let url = provider.authorization_url(derive_parameters(&key, &ticket)).await?;
            Ok((url, ticket))
        }
        .boxed()
    }

    /// Completes a login, and records the outcome in the audit log.
    ///
    /// # Errors
    /// `LoginFailed`, and the errors of [`Self::start_sso_login`].
    pub fn finish_sso_login(
        &self,
        context: &RequestContext,
        callback: SsoCallback,
    ) -> BoxFuture<'_, Result<SsoSession, ApiError>> {
        let actor = AuditActor { user: String::new(), ..AuditActor::from_context(context) };
        async move {
            match self.create_sso_session(callback).await {
                Ok(session) => {
                    self.audit_login(AuditActor { user: session.principal.name().to_owned(), ..actor }, None);
                    Ok(session)
                }
                Err(error) => self.clone().reject_login(actor, error).await,
            }
        }
        .boxed()
    }

    /// The URL that ends the caller's session at the provider, if the caller may have one. `id_token` is the
    /// browser's logout hint, which outlasts an expired session.
    pub fn sso_logout_url(
        &self,
        context: &RequestContext,
        id_token: Option<String>,
    ) -> BoxFuture<'_, Option<String>> {
        let used_sso = match &context.principal {
            Principal::User(login) => matches!(login.auth_method, AuthMethod::SsoSession { .. }),
            Principal::Anonymous | Principal::Broker => id_token.is_some(),
        };
        match self.auth_state.sso.get() {
            Some(provider) if used_sso => provider.logout_url(id_token),
            _ => std::future::ready(None).boxed(),
        }
    }

    /// Rejects the name of a stored user or of a certificate. Every use of a session is checked, because a stored user
    /// can be newer.
    pub(super) fn check_sso_user_name(&self, security: &SecurityState, name: &str) -> Result<(), ApiError> {
        let is_allowed = self.auth_state.sso.get().is_some_and(|provider| provider.allows_local_users());
        if is_allowed || !self.is_local_name(security, name) {
            return Ok(());
        }
        Err(login_failed(&format!(
            "single sign-on cannot use the name {name:?}, which belongs to a local user or a certificate"
        ))
        .hint("log in with that user's password or certificate, or set security.sso.allow_local_users"))
    }

    fn require_sso(&self) -> Result<(Arc<dyn SsoProvider>, SessionSigningKey), ApiError> {
        let provider = self.auth_state.sso.get().cloned().ok_or_else(|| {
            ApiError::new(ErrorCode::InvalidRequest, "single sign-on is not configured")
                .hint("set security.enabled and security.sso.client_id on every broker")
        })?;
        Ok((provider, self.security().signing_key.clone().ok_or_else(users_not_loaded)?))
    }

    async fn create_sso_session(&self, callback: SsoCallback) -> Result<SsoSession, ApiError> {
        let (provider, key) = self.require_sso()?;
        let parameters = verify_ticket(&key, &callback.ticket, &callback.state, self.now_ms())?;
        let (identity, id_token) = provider.redeem_code(callback, parameters, self.now_ms()).await?;
        // The ID token's expiry limits only when it is accepted, and is often just minutes away.
        let now_ms = self.now_ms();
        let expires_ms = now_ms.saturating_add(provider.session_ttl_ms());
        let level = self.deps().metadata.image().feature_level;
        let issued_ms = (level >= feature_level::SSO_SESSION_DETAILS).then_some(now_ms);
        let issuer = &self.deps().config.oidc.issuer;
        let token = sso_session::issue(&key, issuer, &TokenIdentity { expires_ms, ..identity }, issued_ms)?;
        Ok(SsoSession { principal: Principal::User(self.verify_broker_token(&token)?), token, id_token })
    }
}

fn derive_parameters(key: &SessionSigningKey, ticket: &str) -> SsoLoginParameters {
    let [state, nonce, code_verifier] =
        ["sso state", "sso nonce", "sso verifier"].map(|purpose| BASE64.encode(key.mac(purpose, ticket)));
    let code_challenge = BASE64.encode(digest::digest(&digest::SHA256, code_verifier.as_bytes()));
    SsoLoginParameters { state, nonce, code_verifier, code_challenge }
}

fn verify_ticket(
    key: &SessionSigningKey,
    ticket: &str,
    state: &str,
    now_ms: i64,
) -> Result<SsoLoginParameters, ApiError> {
    let parameters = derive_parameters(key, ticket);
    if constant_time::verify_slices_are_equal(parameters.state.as_bytes(), state.as_bytes()).is_err() {
        return Err(login_failed("this login was not started in this browser tab").hint("log in again"));
    }
    let expires_ms = ticket.split_once('.').and_then(|(time, _)| time.parse::<i64>().ok());
    if expires_ms.is_none_or(|expires_ms| expires_ms <= now_ms) {
        return Err(login_failed("the login timed out").hint("log in again"));
    }
    Ok(parameters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_valid_only_with_its_unexpired_ticket() {
        let key = SessionSigningKey::new([1; 32]);
        let state = derive_parameters(&key, "1000.a").state;
        assert!(verify_ticket(&key, "1000.a", &state, 999).is_ok());
        for (ticket, now_ms) in [("1000.a", 1_000), ("2000.a", 1_000), ("1000.b", 0), ("", 0)] {
            assert!(verify_ticket(&key, ticket, &state, now_ms).is_err(), "{ticket} at {now_ms}");
        }
    }
}
