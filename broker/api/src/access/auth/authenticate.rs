//! Client authentication by password, SCRAM, session token, API key, OIDC token or client certificate.
//! Frontends only pass on the credentials that the client sent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD as BASE64, URL_SAFE_NO_PAD as URL_BASE64};
use engine::metadata::command::SecurityEntryPrecondition;
use engine::runtime::CertificateUser;
use engine::security::{
    API_KEY_PREFIX, RevokedSession, SESSION_PREFIX, SESSION_TTL_MS, SecurityEntry, SecurityState,
    SessionSigningKey, is_valid_user_name, key_digest, looks_like_jwt, revocation_cutoff_id,
    revoked_session_path, session_id, subject_principals,
};
use futures::future::{BoxFuture, FutureExt as _, ready};
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::scram::{ClientFirst, ClientLast, Hash, ITERATIONS, SALT_BYTES, ScramError, Verifier};

use crate::access::AccessLayer;
use crate::access::audit::pending_entries::AuditActor;
use crate::access::auth::authorize::may_administer;
use crate::access::auth::broker_auth_caches::login_failed;
use crate::access::auth::security_admin::{put_entry, remove_entry};
use crate::access::auth::sso_session;
use crate::access::connection_auth::ConnectionAuth;
use crate::access::request_context::{AuthMethod, AuthenticatedUser};
use crate::{Principal, RequestContext};

/// Maximum size of the `authorization` header. Tokens that list hundreds of groups are about 10 KiB.
const HEADER_BYTES_MAX: usize = 32 << 10;
/// Maximum time between the two steps of a SCRAM exchange, in seconds.
const SCRAM_TIMEOUT_S: i64 = 60;
/// Maximum number of revoked sessions that are stored individually per user.
const MAX_REVOKED_SESSIONS: usize = 100;
/// Maximum time that a throttled login attempt waits before it is rejected.
const THROTTLE_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The credentials that a client presented, and the connection that they arrived on.
#[derive(Debug, Clone, Copy, Default)]
pub struct PresentedCredentials<'a> {
    /// The value of the `authorization` header.
    pub authorization: Option<&'a [u8]>,
    /// The user named in the client certificate.
    pub certificate: Option<&'a CertificateUser>,
    /// True if third parties cannot read the connection. Loopback connections are treated as private
    /// regardless of this flag.
    pub is_private: bool,
    /// The client's IP address.
    pub host: Option<IpAddr>,
    /// The client ID.
    pub client_id: &'a str,
    /// Name of the listener.
    pub listener: &'a str,
    /// The connection's authentication state.
    pub connection: Option<&'a Arc<ConnectionAuth>>,
}

/// A request to log in with a plaintext password.
#[derive(Clone, Default)]
pub struct PasswordLoginRequest {
    /// The user name.
    pub user: String,
    /// The password.
    pub password: String,
    /// True if third parties cannot read the connection.
    pub is_private: bool,
    /// The client's IP address.
    pub host: Option<IpAddr>,
}

/// One step of a SCRAM exchange, as sent by the client.
#[derive(Debug, Clone, Default)]
pub struct ScramRequest {
    /// `SCRAM-SHA-256` or `SCRAM-SHA-512`.
    pub mechanism: String,
    /// The client-first message.
    pub client_first: String,
    /// The client-final message, present in the second step.
    pub client_final: Option<String>,
    /// The server-first message that the frontend sent on this connection, or an empty string if it has not
    /// sent one yet. This binds the exchange to the connection, so that a captured exchange cannot be
    /// replayed on another connection or frontend. `None` for gRPC, where the two steps may use different
    /// connections and an eavesdropper would see the session token anyway.
    pub server_first: Option<String>,
    /// The client's IP address.
    pub host: Option<IpAddr>,
}

/// The broker's response to one step of a SCRAM exchange.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScramResponse {
    /// The server's SCRAM message, or empty if security is disabled.
    pub message: String,
    /// The session token, to be sent as `authorization: Bearer …`. Empty until the exchange is complete.
    pub session: String,
    /// Expiry time of the session, as Unix time in milliseconds.
    pub expires_ms: i64,
}

/// A retriable error for a broker that has no users yet. The initial administrator is created as soon as the
/// cluster has formed.
pub(crate) fn users_not_loaded() -> ApiError {
    ApiError::new(ErrorCode::NotReady, "this broker has not loaded the cluster's users yet")
        .retry_after_ms(200)
}

impl AccessLayer {
    /// Authenticates a request and returns its principal. If security is disabled, the principal is
    /// anonymous.
    ///
    /// # Errors
    /// `LoginFailed`, after a delay that grows with each failure from the address; `LoginExpired`;
    /// `QuotaExceeded` if the user has too many connections.
    pub fn authenticate(
        &self,
        credentials: PresentedCredentials<'_>,
    ) -> BoxFuture<'static, Result<Principal, ApiError>> {
        if !self.is_security_enabled() && self.security().quotas.is_empty() {
            return ready(Ok(Principal::Anonymous)).boxed();
        }
        let (resolving, api) = (self.resolve_principal(credentials), self.clone());
        let (connection, client_id, listener) = (
            credentials.connection.cloned(),
            credentials.client_id.to_owned(),
            credentials.listener.to_owned(),
        );
        async move {
            let principal = resolving.await?;
            let Some(connection) = connection else { return Ok(principal) };
            let login = if let Principal::User(login) = &principal { Some(login) } else { None };
            let security = api.security();
            let is_new = match connection.set_identity(login, &client_id, &security.quotas) {
                // Administrators are exempt from connection quotas, so that they can always change the
                // quotas.
                Err(_) if login.is_some_and(|login| may_administer(&security, &login.name, &login.roles)) => {
                    false
                }
                result => result?,
            };
            if is_new {
                let actor = AuditActor {
                    listener,
                    ..AuditActor::from_login_attempt(principal.name(), credentials.host, &client_id)
                };
                api.audit_login(actor, None);
            }
            Ok(principal)
        }
        .boxed()
    }

    /// True if plaintext passwords are also accepted on unencrypted connections.
    pub fn allows_cleartext_passwords(&self) -> bool {
        self.deps().config.security.clear_passwords
    }

    fn resolve_principal(
        &self,
        credentials: PresentedCredentials<'_>,
    ) -> BoxFuture<'static, Result<Principal, ApiError>> {
        if !self.is_security_enabled() {
            return ready(Ok(Principal::Anonymous)).boxed();
        }
        let Some(header) = credentials.authorization else {
            let certificate_principal = |user: &CertificateUser| {
                Principal::User(Arc::new(AuthenticatedUser {
                    name: user.name.clone(),
                    auth_method: AuthMethod::Certificate,
                    expires_ms: None,
                    roles: subject_principals(&user.distinguished_name),
                }))
            };
            // A certificate may only name a user, never a role.
            let certificate_user = credentials.certificate.filter(|user| is_valid_user_name(&user.name));
            return ready(Ok(certificate_user.map_or(Principal::Anonymous, certificate_principal))).boxed();
        };
        let actor = |user: &str| AuditActor {
            listener: credentials.listener.to_owned(),
            ..AuditActor::from_login_attempt(user, credentials.host, credentials.client_id)
        };
        let (scheme, value) = match parse_authorization(header) {
            Ok(parts) => parts,
            Err(error) => return self.clone().reject_login(actor(""), error).boxed(),
        };
        if scheme.eq_ignore_ascii_case("bearer") {
            return match self.authenticate_bearer(value) {
                Some(Ok(login)) => ready(Ok(Principal::User(login))).boxed(),
                Some(Err(error)) => self.clone().reject_login(actor(""), error).boxed(),
                None => self.clone().login_with_oidc(value.to_owned(), actor("")).boxed(),
            };
        }
        let is_private =
            credentials.is_private || credentials.host.is_some_and(|host| host.to_canonical().is_loopback());
        let error = if !scheme.eq_ignore_ascii_case("basic") {
            login_failed("unsupported authentication scheme").hint("use Basic or Bearer authentication")
        } else if let Some((name, password)) = parse_basic_auth(value) {
            if is_private || self.allows_cleartext_passwords() {
                let actor = actor(&name);
                return self.clone().login_with_password(name, password, actor).boxed();
            }
            login_failed("plaintext passwords are not accepted on unencrypted connections")
                .hint("use TLS or SCRAM, or set security.clear_passwords")
        } else {
            login_failed("malformed authorization header")
        };
        self.clone().reject_login(actor(""), error).boxed()
    }

    /// Rejects a login, after a delay that grows with each failure. If this broker may not have the cluster's
    /// users yet, returns `NotReady` instead and does not count a failure.
    pub(crate) async fn reject_login<T>(self, actor: AuditActor, error: ApiError) -> Result<T, ApiError> {
        if !matches!(error.code, ErrorCode::LoginFailed | ErrorCode::LoginExpired) {
            return Err(error);
        }
        if self.security().users.is_empty() || !self.deps().metadata.is_joined() {
            return Err(users_not_loaded());
        }
        if error.code == ErrorCode::LoginFailed {
            let host = actor.host;
            let delay = self.auth_state.throttle.record_failure(host, &actor.user, Instant::now());
            self.audit_login(actor, Some(&error));
            tracing::info!(from = ?host, error = %format_args!("{error:#}"), "authentication failed");
            tokio::time::sleep(delay).await;
        }
        Err(error)
    }

    /// Waits until the login throttle allows an attempt for `user` from `host`. Fails if that would take
    /// until after `deadline`.
    async fn wait_for_login_throttle(
        &self,
        host: Option<IpAddr>,
        user: &str,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        loop {
            let now = Instant::now();
            let wait = self.auth_state.throttle.required_wait(host, user, now);
            if wait.is_zero() {
                return Ok(());
            }
            if now + wait > deadline {
                return Err(ApiError::new(
                    ErrorCode::Overloaded,
                    "too many failed login attempts for this user",
                )
                .reason(
                    "wrong passwords are being sent repeatedly from this address, or from many other \
                         addresses",
                )
                .hint("stop the clients that use an outdated password, then retry")
                .retry_after_ms(u32::try_from(wait.as_millis()).unwrap_or(u32::MAX)));
            }
            tokio::time::sleep(wait).await;
        }
    }

    /// Waits for the login throttle, then for a permit to run the CPU-intensive password hash.
    async fn acquire_hash_permit(
        &self,
        host: Option<IpAddr>,
        user: &str,
    ) -> Result<Option<SemaphorePermit<'_>>, ApiError> {
        let deadline = Instant::now() + THROTTLE_WAIT_TIMEOUT;
        loop {
            self.wait_for_login_throttle(host, user, deadline).await?;
            let permit = self.auth_state.hash_permits.acquire().await.ok();
            // Check again: other attempts may have failed while this one waited for the permit.
            if self.auth_state.throttle.required_wait(host, user, Instant::now()).is_zero() {
                return Ok(permit);
            }
        }
    }

    async fn login_with_oidc(self, token: String, actor: AuditActor) -> Result<Principal, ApiError> {
        match self.authenticate_oidc(&token).await {
            Ok(login) => Ok(Principal::User(login)),
            Err(error) => self.reject_login(actor, error).await,
        }
    }

    /// Authenticates a session token or an API key. Returns `None` if `token` is neither but looks like a JWT
    /// from an OIDC issuer.
    fn authenticate_bearer(&self, token: &str) -> Option<Result<Arc<AuthenticatedUser>, ApiError>> {
        let is_broker_issued =
            token.starts_with(API_KEY_PREFIX) || token.starts_with(SESSION_PREFIX) || !looks_like_jwt(token);
        is_broker_issued.then(|| self.verify_broker_token(token))
    }

    pub(crate) fn verify_broker_token(&self, token: &str) -> Result<Arc<AuthenticatedUser>, ApiError> {
        let security = self.security();
        let login = match token.strip_prefix(API_KEY_PREFIX) {
            Some(rest) => {
                let id = rest.split_once('_').map_or("", |(id, _)| id);
                let key = security.api_keys.get(id).filter(|key| key.digest == key_digest(token));
                let key = key.ok_or_else(|| login_failed("invalid API token"))?;
                let (name, auth_method) = (key.user.clone(), AuthMethod::ApiKey(id.to_owned()));
                AuthenticatedUser { name, auth_method, expires_ms: key.expires_ms, roles: Vec::new() }
            }
            None if token.starts_with(sso_session::PREFIX) => {
                let issuer = &self.deps().config.oidc.issuer;
                let user =
                    security.signing_key.as_ref().and_then(|key| sso_session::verify(key, issuer, token));
                let user = user.ok_or_else(|| login_failed("invalid bearer token"))?;
                self.check_sso_user_name(&security, &user.name)?;
                user
            }
            None => {
                let session =
                    security.signing_key.as_ref().and_then(|signing_key| signing_key.verify_session(token));
                let (name, stamp, expires_ms) =
                    session.ok_or_else(|| login_failed("invalid bearer token"))?;
                let auth_method = AuthMethod::Session(stamp, session_id(token));
                AuthenticatedUser { name, auth_method, expires_ms: Some(expires_ms), roles: Vec::new() }
            }
        };
        super::authorize::check_not_revoked(&security, &login, self.now_ms()).map_err(|error| match login
            .auth_method
        {
            // An API key cannot be renewed by logging in again, so report a failure instead of an expiry.
            AuthMethod::ApiKey(_) => login_failed(&error.message),
            _ => error,
        })?;
        Ok(Arc::new(login))
    }

    async fn login_with_password(
        self,
        name: String,
        password: String,
        actor: AuditActor,
    ) -> Result<Principal, ApiError> {
        let (security, host) = (self.security(), actor.host);
        if security.users.is_empty() {
            return Err(users_not_loaded());
        }
        let digest =
            digest::digest(&digest::SHA256, format!("{name}\0{password}").as_bytes()).as_ref().to_vec();
        let stamp = security.users.get(&name).map(|user| user.stamp);
        let is_cached = || stamp.is_some_and(|stamp| self.auth_state.is_password_cached(&digest, stamp));
        if !is_cached() {
            let permit = self.acquire_hash_permit(host, &name).await?;
            // A user created with Kafka's tools may have a credential for only one of the hash algorithms.
            let first = security.users.get(&name).and_then(|user| user.verifiers.first());
            let verifiers =
                verifiers_or_dummy(&security, &name, first.map_or(Hash::Sha256, |stored| stored.hash));
            // A concurrent request may have verified the same password while this one waited for the permit.
            let is_valid = is_cached()
                || self
                    .deps()
                    .env
                    .io
                    .run(move || verifiers.iter().any(|stored| stored.matches_password(&password)))
                    .await;
            drop(permit);
            if !is_valid {
                return self.reject_login(actor, login_failed("invalid user name or password")).await;
            }
            self.auth_state.cache_password(digest, stamp.unwrap_or_default());
            self.auth_state.throttle.record_success(host, &name);
        }
        let auth_method = AuthMethod::Password(stamp.unwrap_or_default());
        Ok(Principal::User(Arc::new(AuthenticatedUser {
            name,
            auth_method,
            expires_ms: None,
            roles: Vec::new(),
        })))
    }

    /// Logs in with a plaintext password. Returns the principal and a session token for subsequent requests.
    ///
    /// # Errors
    /// `LoginFailed`.
    pub fn log_in(
        &self,
        request: PasswordLoginRequest,
    ) -> BoxFuture<'_, Result<(Principal, String), ApiError>> {
        if !self.is_security_enabled() {
            return ready(Ok((Principal::Anonymous, String::new()))).boxed();
        }
        let PasswordLoginRequest { user, password, is_private, host } = request;
        async move {
            let encoded = BASE64.encode(format!("{user}:{password}"));
            let header = format!("Basic {encoded}");
            let authorization = Some(header.as_bytes());
            let credentials =
                PresentedCredentials { authorization, is_private, host, ..PresentedCredentials::default() };
            let principal = self.authenticate(credentials).await?;
            self.audit_login(AuditActor::from_login_attempt(&user, host, ""), None);
            let security = self.security();
            let stamp = security.users.get(&user).map(|user| user.stamp).unwrap_or_default();
            let expires_ms = self.now_ms().saturating_add(SESSION_TTL_MS);
            let nonce = self.deps().env.random.u64();
            let session = security
                .signing_key
                .as_ref()
                .map(|signing_key| signing_key.issue_session(&user, stamp, expires_ms, nonce));
            Ok((principal, session.unwrap_or_default()))
        }
        .boxed()
    }

    /// Revokes the caller's session on all brokers. Does nothing if the caller did not authenticate with a
    /// session token.
    ///
    /// # Errors
    /// Only the errors common to all metadata changes.
    pub fn log_out(&self, context: &RequestContext) -> BoxFuture<'_, Result<(), ApiError>> {
        let Principal::User(login) = &context.principal else { return ready(Ok(())).boxed() };
        let (login, deadline) = (login.clone(), context.deadline);
        async move {
            let (AuthMethod::Session(_, id) | AuthMethod::SsoSession { id, .. }) = &login.auth_method else {
                return Ok(());
            };
            let (security, now_ms) = (self.security(), self.now_ms());
            let revocation = |expires_ms| {
                SecurityEntry::Revoked(RevokedSession { user: login.name.clone(), until_ms: expires_ms })
            };
            let mut revoked =
                BTreeMap::from([(id.clone(), revocation(login.revocation_expiry_ms().unwrap_or_default()))]);
            // Only a user's latest revocations are stored individually. Older ones are replaced by a cutoff
            // that revokes every session that started no later than they did.
            let mut user_sessions: Vec<_> =
                security.revoked_sessions.iter().filter(|(_, session)| session.user == login.name).collect();
            user_sessions.sort_by_key(|(_, session)| std::cmp::Reverse(session.until_ms));
            let earlier = user_sessions.split_off(user_sessions.len().min(MAX_REVOKED_SESSIONS - 1));
            revoked.extend(
                earlier
                    .first()
                    .map(|(_, last)| (revocation_cutoff_id(&login.name), revocation(last.until_ms))),
            );
            // Drop the revocations of sessions that have expired anyway.
            let expired = security.revoked_sessions.iter().filter(|(_, session)| session.until_ms <= now_ms);
            let obsolete: BTreeSet<&String> = earlier.into_iter().chain(expired).map(|(id, _)| id).collect();
            let obsolete = obsolete.into_iter().filter(|id| !revoked.contains_key(*id));
            let obsolete =
                obsolete.map(|id| remove_entry(revoked_session_path(id), SecurityEntryPrecondition::Any));
            let revoked = revoked.iter().map(|(id, entry)| {
                put_entry(revoked_session_path(id), entry, SecurityEntryPrecondition::Any)
            });
            let changes = revoked.chain(obsolete).collect();
            self.commit_security_changes(changes, deadline).await
        }
        .boxed()
    }

    /// Handles one step of a SCRAM exchange. The broker keeps no state between the two steps.
    ///
    /// # Errors
    /// `LoginFailed`, `InvalidRequest`.
    pub fn scram_login(&self, request: ScramRequest) -> BoxFuture<'_, Result<ScramResponse, ApiError>> {
        if !self.is_security_enabled() {
            return ready(Ok(ScramResponse::default())).boxed();
        }
        async move {
            let user = ClientFirst::parse(&request.client_first).map(|first| first.user).unwrap_or_default();
            if request.client_final.is_some() {
                self.wait_for_login_throttle(request.host, &user, Instant::now() + THROTTLE_WAIT_TIMEOUT)
                    .await?;
            }
            match self.scram_step(&request) {
                Ok(reply) => {
                    if !reply.session.is_empty() {
                        self.auth_state.throttle.record_success(request.host, &user);
                    }
                    Ok(reply)
                }
                Err(error) => {
                    let actor = AuditActor::from_login_attempt(&user, request.host, "");
                    self.clone().reject_login(actor, error).await
                }
            }
        }
        .boxed()
    }

    fn scram_step(&self, request: &ScramRequest) -> Result<ScramResponse, ApiError> {
        let hash = Hash::of_mechanism(&request.mechanism).ok_or_else(|| {
            ApiError::new(ErrorCode::InvalidRequest, "unsupported SASL mechanism")
                .hint("use SCRAM-SHA-256 or SCRAM-SHA-512")
        })?;
        let security = self.security();
        let signing_key = security
            .signing_key
            .as_ref()
            .filter(|_| !security.users.is_empty())
            .ok_or_else(users_not_loaded)?;
        let first = ClientFirst::parse(&request.client_first).map_err(|error| scram_failed(&error))?;
        let verifiers = verifiers_or_dummy(&security, &first.user, hash);
        let verifier = verifiers.first().ok_or_else(users_not_loaded)?;
        let now_s = self.now_ms() / 1_000;
        let Some(last) = &request.client_final else {
            let nonce_body =
                format!("{now_s}.{}", URL_BASE64.encode(self.deps().env.random.uuid().as_bytes()));
            let nonce =
                format!("{}{nonce_body}.{}", first.nonce, nonce_mac(signing_key, request, &nonce_body));
            return Ok(ScramResponse { message: verifier.server_first(&nonce), ..ScramResponse::default() });
        };
        let mut last = ClientLast::parse(last).map_err(|error| scram_failed(&error))?;
        if let Some(stripped) =
            last.nonce.strip_prefix(first.nonce).filter(|stripped| stripped.starts_with(first.nonce))
        {
            // librdkafka before 2.6.1 prepends its own nonce to the one that it received, and Kafka brokers
            // accept that.
            last.nonce = stripped;
        }
        let sent = request.server_first.as_deref().map(|sent| sent.strip_prefix("r=")?.split(',').next());
        if sent.is_some_and(|nonce| nonce != Some(last.nonce)) {
            return Err(login_failed("the SCRAM nonce was not issued on this connection"));
        }
        let server_nonce =
            last.nonce.strip_prefix(first.nonce).and_then(|server_nonce| server_nonce.rsplit_once('.'));
        let (nonce_body, mac) = server_nonce.ok_or_else(|| login_failed("invalid SCRAM nonce"))?;
        let issued_s: i64 =
            nonce_body.split_once('.').and_then(|(time, _)| time.parse().ok()).unwrap_or_default();
        if mac != nonce_mac(signing_key, request, nonce_body) || (now_s - issued_s).abs() > SCRAM_TIMEOUT_S {
            return Err(login_failed("invalid or expired SCRAM nonce"));
        }
        let message = verifiers.iter().find_map(|verifier| verifier.finish(&first, &last).ok());
        let message = message.ok_or_else(|| scram_failed(&ScramError::Wrong))?;
        let user = security.users.get(&first.user).ok_or_else(|| scram_failed(&ScramError::Wrong))?;
        let expires_ms = self.now_ms().saturating_add(SESSION_TTL_MS);
        let session_nonce = self.deps().env.random.u64();
        Ok(ScramResponse {
            message,
            session: signing_key.issue_session(&first.user, user.stamp, expires_ms, session_nonce),
            expires_ms,
        })
    }
}

/// The SCRAM verifiers for `name`, which share their salt. For an unknown user, returns a deterministic dummy
/// that no password matches, so that the response does not reveal whether the user exists.
fn verifiers_or_dummy(security: &SecurityState, name: &str, hash: Hash) -> Vec<Verifier> {
    let stored = security.users.get(name).into_iter().flat_map(|user| &user.verifiers);
    let known: Vec<Verifier> = stored.filter(|stored| stored.hash == hash).cloned().collect();
    let dummy = || {
        let signing_key = security.signing_key.as_ref()?;
        let mut salt = signing_key.mac("salt", name);
        // Copy the salt length and iteration count of a real user, because imported credentials may differ
        // from the defaults.
        let parameters =
            security.users.values().flat_map(|user| &user.verifiers).filter(|stored| stored.hash == hash);
        let parameters: Vec<_> = parameters.map(|stored| (stored.salt_bytes(), stored.iterations)).collect();
        let index = salt.iter().map(|byte| usize::from(*byte)).sum::<usize>() % parameters.len().max(1);
        let (bytes, iterations) = parameters.get(index).copied().unwrap_or((SALT_BYTES, ITERATIONS));
        while salt.len() < bytes {
            salt.extend(signing_key.mac("salt", &URL_BASE64.encode(&salt)));
        }
        salt.truncate(bytes);
        Some(Verifier::dummy(hash, salt, iterations))
    };
    if known.is_empty() { dummy().into_iter().collect() } else { known }
}

/// A MAC that proves that the cluster issued the nonce for this client-first message and this kind of
/// frontend.
fn nonce_mac(signing_key: &SessionSigningKey, request: &ScramRequest, nonce_body: &str) -> String {
    let purpose = if request.server_first.is_some() { "nonce of a connection" } else { "nonce" };
    let mac = signing_key.mac(purpose, &format!("{nonce_body}\0{}", request.client_first));
    URL_BASE64.encode(mac.get(..12).unwrap_or_default())
}

/// Splits an `authorization` header into its scheme and its credentials.
fn parse_authorization(header: &[u8]) -> Result<(&str, &str), ApiError> {
    if header.len() > HEADER_BYTES_MAX {
        let message = format!(
            "the authorization header is too long: {} bytes, the limit is {HEADER_BYTES_MAX}",
            header.len()
        );
        return Err(login_failed(&message).hint("configure the issuer to include fewer claims in its tokens"));
    }
    let text = std::str::from_utf8(header).map_err(|_| login_failed("malformed authorization header"))?;
    let (scheme, value) = text.trim().split_once(' ').unwrap_or_default();
    Ok((scheme, value.trim()))
}

fn scram_failed(error: &ScramError) -> ApiError {
    login_failed(&error.to_string())
}

fn parse_basic_auth(encoded: &str) -> Option<(String, String)> {
    let decoded = String::from_utf8(BASE64.decode(encoded).ok()?).ok()?;
    decoded.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()))
}
