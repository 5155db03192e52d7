//! Client authentication by password, SCRAM, session token, API key, OIDC token or client certificate.
//! Frontends only pass on the credentials that the client sent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD as BASE64, URL_SAFE_NO_PAD as URL_BASE64};
use engine::metadata::command::Expected;
use engine::security::{
    EndedSession, Entry, KEY, SESSION, SESSION_MS, Seal, Vault, ended_at, ended_before, is_token, is_user,
    key_digest, session_id,
};
use futures::future::{BoxFuture, FutureExt as _, ready};
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::scram::{ClientFirst, ClientLast, Hash, ITERATIONS, SALT_BYTES, ScramError, Verifier};

use crate::access::Access;
use crate::access::connection::Connection;
use crate::access::context::{Login, Proof};
use crate::access::logins::failed;
use crate::access::rights::may_administer;
use crate::access::trail::Actor;
use crate::access::users::{put, remove};
use crate::{Principal, RequestContext};

/// Maximum size of the `authorization` header. Tokens that list hundreds of groups are about 10 KiB.
const HEADER_BYTES_MAX: usize = 32 << 10;
/// Maximum time between the two steps of a SCRAM exchange, in seconds.
const ANSWERED_WITHIN_S: i64 = 60;
/// Maximum number of revoked sessions that are stored individually per user.
const ENDED_MAX: usize = 100;
/// Maximum time that a throttled login attempt waits before it is rejected.
const TURN_WITHIN: Duration = Duration::from_secs(5);

/// The credentials that a client presented, and the connection that they arrived on.
#[derive(Debug, Clone, Copy, Default)]
pub struct Credentials<'a> {
    /// The value of the `authorization` header.
    pub authorization: Option<&'a [u8]>,
    /// The user named in the client certificate.
    pub certificate: Option<&'a str>,
    /// True if third parties cannot read the connection. Loopback connections are treated as private
    /// regardless of this flag.
    pub is_private: bool,
    /// The client's IP address.
    pub host: Option<IpAddr>,
    /// The client ID.
    pub client: &'a str,
    /// Name of the listener.
    pub door: &'a str,
    /// The connection's authentication state.
    pub connection: Option<&'a Arc<Connection>>,
}

/// A request to log in with a plaintext password.
#[derive(Clone, Default)]
pub struct LoginByPassword {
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
pub struct LoginRequest {
    /// `SCRAM-SHA-256` or `SCRAM-SHA-512`.
    pub mechanism: String,
    /// The client-first message.
    pub first: String,
    /// The client-final message, present in the second step.
    pub last: Option<String>,
    /// The server-first message that the frontend sent on this connection, or an empty string if it has not
    /// sent one yet. This binds the exchange to the connection, so that a captured exchange cannot be
    /// replayed on another connection or frontend. `None` for gRPC, where the two steps may use different
    /// connections and an eavesdropper would see the session token anyway.
    pub answered: Option<String>,
    /// The client's IP address.
    pub host: Option<IpAddr>,
}

/// The broker's response to one step of a SCRAM exchange.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoginReply {
    /// The server's SCRAM message, or empty if security is disabled.
    pub message: String,
    /// The session token, to be sent as `authorization: Bearer …`. Empty until the exchange is complete.
    pub session: String,
    /// Expiry time of the session, as Unix time in milliseconds.
    pub until_ms: i64,
}

/// A retriable error for a broker that has no users yet. The initial administrator is created as soon as the
/// cluster has formed.
fn no_users() -> ApiError {
    ApiError::new(ErrorCode::NotReady, "this broker has not loaded the cluster's users yet")
        .retry_after_ms(200)
}

impl Access {
    /// Authenticates a request and returns its principal. If security is disabled, the principal is
    /// anonymous.
    ///
    /// # Errors
    /// `LoginFailed`, after a delay that grows with each failure from the address; `LoginExpired`;
    /// `QuotaExceeded` if the user has too many connections.
    pub fn identify(&self, credentials: Credentials<'_>) -> BoxFuture<'static, Result<Principal, ApiError>> {
        if !self.is_secured() && self.vault().quotas.is_empty() {
            return ready(Ok(Principal::Anonymous)).boxed();
        }
        let (found, api) = (self.find(credentials), self.clone());
        let (connection, client, door) =
            (credentials.connection.cloned(), credentials.client.to_owned(), credentials.door.to_owned());
        async move {
            let principal = found.await?;
            let Some(connection) = connection else { return Ok(principal) };
            let login = if let Principal::User(login) = &principal { Some(login) } else { None };
            let vault = api.vault();
            let is_new = match connection.seat(login, &client, &vault.quotas) {
                // Administrators are exempt from connection quotas, so that they can always change the
                // quotas.
                Err(_) if login.is_some_and(|login| may_administer(&vault, &login.name, &login.roles)) => {
                    false
                }
                seated => seated?,
            };
            if is_new {
                let actor = Actor { door, ..Actor::who_says(principal.name(), credentials.host, &client) };
                api.note_login(actor, None);
            }
            Ok(principal)
        }
        .boxed()
    }

    /// True if plaintext passwords are also accepted on unencrypted connections.
    pub fn takes_clear_passwords(&self) -> bool {
        self.parts().config.security.clear_passwords
    }

    fn find(&self, credentials: Credentials<'_>) -> BoxFuture<'static, Result<Principal, ApiError>> {
        if !self.is_secured() {
            return ready(Ok(Principal::Anonymous)).boxed();
        }
        let Some(header) = credentials.authorization else {
            let of_certificate = |name: &str| {
                let (name, proof) = (name.to_owned(), Proof::Certificate);
                Principal::User(Arc::new(Login { name, proof, until_ms: None, roles: Vec::new() }))
            };
            // A certificate may only name a user, never a role.
            let named = credentials.certificate.filter(|name| is_user(name));
            return ready(Ok(named.map_or(Principal::Anonymous, of_certificate))).boxed();
        };
        let actor = |user: &str| Actor {
            door: credentials.door.to_owned(),
            ..Actor::who_says(user, credentials.host, credentials.client)
        };
        let (kind, rest) = match split(header) {
            Ok(parts) => parts,
            Err(error) => return self.clone().refused_login(actor(""), error).boxed(),
        };
        if kind.eq_ignore_ascii_case("bearer") {
            return match self.bearer(rest) {
                Some(Ok(login)) => ready(Ok(Principal::User(login))).boxed(),
                Some(Err(error)) => self.clone().refused_login(actor(""), error).boxed(),
                None => self.clone().by_token(rest.to_owned(), actor("")).boxed(),
            };
        }
        let is_private =
            credentials.is_private || credentials.host.is_some_and(|host| host.to_canonical().is_loopback());
        let error = if !kind.eq_ignore_ascii_case("basic") {
            failed("unsupported authentication scheme").hint("use Basic or Bearer authentication")
        } else if let Some((name, password)) = basic(rest) {
            if is_private || self.takes_clear_passwords() {
                let actor = actor(&name);
                return self.clone().password(name, password, actor).boxed();
            }
            failed("plaintext passwords are not accepted on unencrypted connections")
                .hint("use TLS, authenticate with SCRAM (as the SDK does), or set security.clear_passwords")
        } else {
            failed("malformed authorization header")
        };
        self.clone().refused_login(actor(""), error).boxed()
    }

    /// Rejects a login, after a delay that grows with each failure. If this broker may not have the cluster's
    /// users yet, returns `NotReady` instead and does not count a failure.
    async fn refused_login<T>(self, actor: Actor, error: ApiError) -> Result<T, ApiError> {
        if !matches!(error.code, ErrorCode::LoginFailed | ErrorCode::LoginExpired) {
            return Err(error);
        }
        if self.vault().users.is_empty() || !self.parts().metadata.is_joined() {
            return Err(no_users());
        }
        if error.code == ErrorCode::LoginFailed {
            let host = actor.host;
            let pause = self.logins.guesses.wrong(host, &actor.user, Instant::now());
            self.note_login(actor, Some(&error));
            tracing::info!(from = ?host, error = %format_args!("{error:#}"), "authentication failed");
            tokio::time::sleep(pause).await;
        }
        Err(error)
    }

    /// Waits until the login throttle allows an attempt for `user` from `host`. Fails if that would take
    /// until after `deadline`.
    async fn may_guess(&self, host: Option<IpAddr>, user: &str, until: Instant) -> Result<(), ApiError> {
        loop {
            let now = Instant::now();
            let wait = self.logins.guesses.wait(host, user, now);
            if wait.is_zero() {
                return Ok(());
            }
            if now + wait > until {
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
    async fn turn(&self, host: Option<IpAddr>, user: &str) -> Result<Option<SemaphorePermit<'_>>, ApiError> {
        let until = Instant::now() + TURN_WITHIN;
        loop {
            self.may_guess(host, user, until).await?;
            let turn = self.logins.turns.acquire().await.ok();
            // Check again: other attempts may have failed while this one waited for the permit.
            if self.logins.guesses.wait(host, user, Instant::now()).is_zero() {
                return Ok(turn);
            }
        }
    }

    async fn by_token(self, text: String, actor: Actor) -> Result<Principal, ApiError> {
        match self.token(&text).await {
            Ok(login) => Ok(Principal::User(login)),
            Err(error) => self.refused_login(actor, error).await,
        }
    }

    /// Authenticates a session token or an API key. Returns `None` if `token` is neither but looks like a JWT
    /// from an OIDC issuer.
    fn bearer(&self, text: &str) -> Option<Result<Arc<Login>, ApiError>> {
        let is_ours = text.starts_with(KEY) || text.starts_with(SESSION) || !is_token(text);
        is_ours.then(|| self.own_token(text))
    }

    fn own_token(&self, text: &str) -> Result<Arc<Login>, ApiError> {
        let vault = self.vault();
        let login = match text.strip_prefix(KEY) {
            Some(rest) => {
                let id = rest.split_once('_').map_or("", |(id, _)| id);
                let key = vault.keys.get(id).filter(|key| key.digest == key_digest(text));
                let key = key.ok_or_else(|| failed("invalid API token"))?;
                let (name, proof) = (key.user.clone(), Proof::Key(id.to_owned()));
                Login { name, proof, until_ms: key.expires_ms, roles: Vec::new() }
            }
            None => {
                let session = vault.seal.as_ref().and_then(|seal| seal.open_session(text));
                let (name, stamp, until_ms) = session.ok_or_else(|| failed("invalid bearer token"))?;
                let proof = Proof::Session(stamp, session_id(text));
                Login { name, proof, until_ms: Some(until_ms), roles: Vec::new() }
            }
        };
        super::rights::check_login(&vault, &login, self.now_ms()).map_err(|ended| match login.proof {
            // An API key cannot be renewed by logging in again, so report a failure instead of an expiry.
            Proof::Key(_) => failed(&ended.message),
            _ => ended,
        })?;
        Ok(Arc::new(login))
    }

    async fn password(self, name: String, password: String, actor: Actor) -> Result<Principal, ApiError> {
        let (vault, host) = (self.vault(), actor.host);
        if vault.users.is_empty() {
            return Err(no_users());
        }
        let digest =
            digest::digest(&digest::SHA256, format!("{name}\0{password}").as_bytes()).as_ref().to_vec();
        let stamp = vault.users.get(&name).map(|user| user.stamp);
        let is_known = || stamp.is_some_and(|stamp| self.logins.knows(&digest, stamp));
        if !is_known() {
            let turn = self.turn(host, &name).await?;
            // A user created with Kafka's tools may have a credential for only one of the hash algorithms.
            let first = vault.users.get(&name).and_then(|user| user.verifiers.first());
            let verifier = verifier(&vault, &name, first.map_or(Hash::Sha256, |one| one.hash));
            // A concurrent request may have verified the same password while this one waited for the permit.
            let fits = is_known()
                || self.parts().seams.io.run(move || verifier.is_some_and(|one| one.fits(&password))).await;
            drop(turn);
            if !fits {
                return self.refused_login(actor, failed("invalid user name or password")).await;
            }
            self.logins.learn(digest, stamp.unwrap_or_default());
            self.logins.guesses.right(host, &name);
        }
        let proof = Proof::Password(stamp.unwrap_or_default());
        Ok(Principal::User(Arc::new(Login { name, proof, until_ms: None, roles: Vec::new() })))
    }

    /// Logs in with a plaintext password. Returns the principal and a session token for subsequent requests.
    ///
    /// # Errors
    /// `LoginFailed`.
    pub fn log_in(&self, login: LoginByPassword) -> BoxFuture<'_, Result<(Principal, String), ApiError>> {
        if !self.is_secured() {
            return ready(Ok((Principal::Anonymous, String::new()))).boxed();
        }
        let LoginByPassword { user, password, is_private, host } = login;
        async move {
            let both = BASE64.encode(format!("{user}:{password}"));
            let header = format!("Basic {both}");
            let authorization = Some(header.as_bytes());
            let credentials = Credentials { authorization, is_private, host, ..Credentials::default() };
            let principal = self.identify(credentials).await?;
            self.note_login(Actor::who_says(&user, host, ""), None);
            let vault = self.vault();
            let stamp = vault.users.get(&user).map(|user| user.stamp).unwrap_or_default();
            let until_ms = self.now_ms().saturating_add(SESSION_MS);
            let session = vault.seal.as_ref().map(|seal| seal.session(&user, stamp, until_ms));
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
            let Proof::Session(_, id) = &login.proof else { return Ok(()) };
            let (vault, now_ms) = (self.vault(), self.now_ms());
            let ended = |until_ms| Entry::Ended(EndedSession { user: login.name.clone(), until_ms });
            let mut noted = BTreeMap::from([(id.clone(), ended(login.until_ms.unwrap_or_default()))]);
            // Only a user's latest revocations are stored individually. Older ones are replaced by a cutoff
            // that revokes every session expiring no later than they do.
            let mut own: Vec<_> = vault.ended.iter().filter(|(_, one)| one.user == login.name).collect();
            own.sort_by_key(|(_, one)| std::cmp::Reverse(one.until_ms));
            let earlier = own.split_off(own.len().min(ENDED_MAX - 1));
            noted.extend(earlier.first().map(|(_, last)| (ended_before(&login.name), ended(last.until_ms))));
            // Drop the revocations of sessions that have expired anyway.
            let over = vault.ended.iter().filter(|(_, one)| one.until_ms <= now_ms);
            let gone: BTreeSet<&String> = earlier.into_iter().chain(over).map(|(id, _)| id).collect();
            let gone = gone.into_iter().filter(|id| !noted.contains_key(*id));
            let gone = gone.map(|id| remove(ended_at(id), Expected::Anything));
            let noted = noted.iter().map(|(id, entry)| put(ended_at(id), entry, Expected::Anything));
            let changes = noted.chain(gone).collect();
            self.secure(changes, deadline).await
        }
        .boxed()
    }

    /// Handles one step of a SCRAM exchange. The broker keeps no state between the two steps.
    ///
    /// # Errors
    /// `LoginFailed`, `InvalidRequest`.
    pub fn login(&self, request: LoginRequest) -> BoxFuture<'_, Result<LoginReply, ApiError>> {
        if !self.is_secured() {
            return ready(Ok(LoginReply::default())).boxed();
        }
        async move {
            let user = ClientFirst::parse(&request.first).map(|first| first.user).unwrap_or_default();
            if request.last.is_some() {
                self.may_guess(request.host, &user, Instant::now() + TURN_WITHIN).await?;
            }
            match self.scram(&request) {
                Ok(reply) => {
                    if !reply.session.is_empty() {
                        self.logins.guesses.right(request.host, &user);
                    }
                    Ok(reply)
                }
                Err(error) => {
                    let actor = Actor::who_says(&user, request.host, "");
                    self.clone().refused_login(actor, error).await
                }
            }
        }
        .boxed()
    }

    fn scram(&self, request: &LoginRequest) -> Result<LoginReply, ApiError> {
        let hash = Hash::of_mechanism(&request.mechanism).ok_or_else(|| {
            ApiError::new(ErrorCode::InvalidRequest, "unsupported SASL mechanism")
                .hint("use SCRAM-SHA-256 or SCRAM-SHA-512")
        })?;
        let vault = self.vault();
        let seal = vault.seal.as_ref().filter(|_| !vault.users.is_empty()).ok_or_else(no_users)?;
        let first = ClientFirst::parse(&request.first).map_err(|error| wrong(&error))?;
        let verifier = verifier(&vault, &first.user, hash).ok_or_else(no_users)?;
        let now_s = self.now_ms() / 1_000;
        let Some(last) = &request.last else {
            let told = format!("{now_s}.{}", URL_BASE64.encode(self.parts().seams.random.uuid().as_bytes()));
            let nonce = format!("{}{told}.{}", first.nonce, mark(seal, request, &told));
            return Ok(LoginReply { message: verifier.server_first(&nonce), ..LoginReply::default() });
        };
        let mut last = ClientLast::parse(last).map_err(|error| wrong(&error))?;
        if let Some(ours) = last.nonce.strip_prefix(first.nonce).filter(|ours| ours.starts_with(first.nonce))
        {
            // librdkafka before 2.6.1 prepends its own nonce to the one that it received, and Kafka brokers
            // accept that.
            last.nonce = ours;
        }
        let sent = request.answered.as_deref().map(|sent| sent.trim_start_matches("r=").split(',').next());
        if sent.is_some_and(|nonce| nonce != Some(last.nonce)) {
            return Err(failed("the SCRAM nonce was not issued on this connection"));
        }
        let own = last.nonce.strip_prefix(first.nonce).and_then(|own| own.rsplit_once('.'));
        let (told, code) = own.ok_or_else(|| failed("invalid SCRAM nonce"))?;
        let begun_s: i64 = told.split_once('.').and_then(|(time, _)| time.parse().ok()).unwrap_or_default();
        if code != mark(seal, request, told) || (now_s - begun_s).abs() > ANSWERED_WITHIN_S {
            return Err(failed("invalid or expired SCRAM nonce"));
        }
        let message = verifier.finish(&first, &last).map_err(|error| wrong(&error))?;
        let user = vault.users.get(&first.user).ok_or_else(|| wrong(&ScramError::Wrong))?;
        let until_ms = self.now_ms().saturating_add(SESSION_MS);
        Ok(LoginReply { message, session: seal.session(&first.user, user.stamp, until_ms), until_ms })
    }
}

/// The SCRAM verifier for `name`. For an unknown user, returns a deterministic dummy that no password
/// matches, so that the response does not reveal whether the user exists.
fn verifier(vault: &Vault, name: &str, hash: Hash) -> Option<Verifier> {
    let user = vault.users.get(name);
    let known = user.and_then(|user| user.verifiers.iter().find(|one| one.hash == hash).cloned());
    known.or_else(|| {
        let seal = vault.seal.as_ref()?;
        let mut salt = seal.code("salt", name);
        // Copy the salt length and iteration count of a real user, because imported credentials may differ
        // from the defaults.
        let kinds = vault.users.values().flat_map(|user| &user.verifiers).filter(|one| one.hash == hash);
        let kinds: Vec<_> = kinds.map(|one| (one.salt_bytes(), one.iterations)).collect();
        let pick = salt.iter().map(|byte| usize::from(*byte)).sum::<usize>() % kinds.len().max(1);
        let (bytes, iterations) = kinds.get(pick).copied().unwrap_or((SALT_BYTES, ITERATIONS));
        while salt.len() < bytes {
            salt.extend(seal.code("salt", &URL_BASE64.encode(&salt)));
        }
        salt.truncate(bytes);
        Some(Verifier::of_nobody(hash, salt, iterations))
    })
}

/// A MAC that proves that the cluster issued the nonce for this client-first message and this kind of
/// frontend.
fn mark(seal: &Seal, request: &LoginRequest, told: &str) -> String {
    let purpose = if request.answered.is_some() { "nonce of a connection" } else { "nonce" };
    let code = seal.code(purpose, &format!("{told}\0{}", request.first));
    URL_BASE64.encode(code.get(..12).unwrap_or_default())
}

/// Splits an `authorization` header into its scheme and its credentials.
fn split(header: &[u8]) -> Result<(&str, &str), ApiError> {
    if header.len() > HEADER_BYTES_MAX {
        let message = format!(
            "the authorization header is too long: {} bytes, the limit is {HEADER_BYTES_MAX}",
            header.len()
        );
        return Err(failed(&message).hint("configure the issuer to include fewer claims in its tokens"));
    }
    let text = std::str::from_utf8(header).map_err(|_| failed("malformed authorization header"))?;
    let (kind, said) = text.trim().split_once(' ').unwrap_or_default();
    Ok((kind, said.trim()))
}

fn wrong(error: &ScramError) -> ApiError {
    failed(&error.to_string())
}

fn basic(text: &str) -> Option<(String, String)> {
    let text = String::from_utf8(BASE64.decode(text).ok()?).ok()?;
    text.split_once(':').map(|(name, password)| (name.to_owned(), password.to_owned()))
}
