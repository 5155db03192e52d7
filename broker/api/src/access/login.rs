//! How somebody proves who they are: the same for all doors, which only pass on what the client sent.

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

/// The longest `authorization` that is looked at. Tokens that list hundreds of groups have some 10 KiB.
const HEADER_BYTES_MAX: usize = 32 << 10;
/// Time between the messages of a login. Unit: s.
const ANSWERED_WITHIN_S: i64 = 60;
/// Sessions of one user that are remembered one by one because they were ended.
const ENDED_MAX: usize = 100;
/// How long somebody waits who may not guess yet.
const TURN_WITHIN: Duration = Duration::from_secs(5);

/// What a client sent to say who it is.
#[derive(Debug, Clone, Copy, Default)]
pub struct Credentials<'a> {
    /// The header `authorization`.
    pub authorization: Option<&'a [u8]>,
    /// The user of its certificate.
    pub certificate: Option<&'a str>,
    /// True if nobody else can read the connection. Nor can anybody where both ends are on one machine.
    pub is_private: bool,
    /// Where it comes from.
    pub host: Option<IpAddr>,
    /// What the client calls itself.
    pub client: &'a str,
    /// The listener.
    pub door: &'a str,
    /// The connection.
    pub connection: Option<&'a Arc<Connection>>,
}

/// A user who logs in with the password itself.
#[derive(Clone, Default)]
pub struct LoginByPassword {
    /// The name.
    pub user: String,
    /// The password.
    pub password: String,
    /// True if nobody else can read the connection.
    pub is_private: bool,
    /// Where it comes from.
    pub host: Option<IpAddr>,
}

/// A message of a client that logs in by SCRAM.
#[derive(Debug, Clone, Default)]
pub struct LoginRequest {
    /// `SCRAM-SHA-256` or `SCRAM-SHA-512`.
    pub mechanism: String,
    /// Its first message.
    pub first: String,
    /// Its last message, once it has the answer to the first.
    pub last: Option<String>,
    /// That answer, where the door knows which one it gave on this connection, and empty before there is one: a login that was overheard
    /// is then good for no other connection, and for no other door. `None` = over gRPC, where the two messages may come by different
    /// ways, and whoever overhears them has the session as well.
    pub answered: Option<String>,
    /// Where it comes from.
    pub host: Option<IpAddr>,
}

/// The answer to such a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoginReply {
    /// The server's message; empty if no login is needed.
    pub message: String,
    /// What is sent as `authorization: Bearer …` from now on; empty until the login is complete.
    pub session: String,
    /// When that ends. Unit: ms since 1970.
    pub until_ms: i64,
}

/// The first user is made as soon as the cluster is there.
fn no_users() -> ApiError {
    ApiError::new(ErrorCode::NotReady, "this broker has not loaded the cluster's users yet")
        .retry_after_ms(200)
}

impl Access {
    /// Finds out who a request is from. Without security it is from nobody in particular.
    ///
    /// # Errors
    /// `LoginFailed`, after a pause that grows with each failure of the address; `LoginExpired`; `QuotaExceeded` if the user has too
    /// many connections.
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
                // Whoever may change the quotas must be able to.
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

    /// True if passwords are taken also where others can read them.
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
            // Whoever signs certificates gives names, and no roles.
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

    /// Answers a login that was refused, later each time. Where this broker may not know the cluster's users yet, it says so, and nobody was
    /// wrong.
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

    /// Waits until somebody may guess at the password of a user, but not beyond `until`.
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

    /// The same, and until there is a core for the password.
    async fn turn(&self, host: Option<IpAddr>, user: &str) -> Result<Option<SemaphorePermit<'_>>, ApiError> {
        let until = Instant::now() + TURN_WITHIN;
        loop {
            self.may_guess(host, user, until).await?;
            let turn = self.logins.turns.acquire().await.ok();
            // Others may have guessed meanwhile.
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

    /// A session or a key; `None` if it is neither, but has the form of an issuer's token.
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
            // Nobody can renew it.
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
            // Kafka's tools may have given one for another hash only.
            let first = vault.users.get(&name).and_then(|user| user.verifiers.first());
            let verifier = verifier(&vault, &name, first.map_or(Hash::Sha256, |one| one.hash));
            // Others may have had the same password, and the turn before.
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

    /// A login with the password itself: who it is, and a session that is sent from then on.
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

    /// Ends the session of the one who asks, at all brokers. Whoever proves by other means who they are has none.
    ///
    /// # Errors
    /// Those of every change.
    pub fn log_out(&self, context: &RequestContext) -> BoxFuture<'_, Result<(), ApiError>> {
        let Principal::User(login) = &context.principal else { return ready(Ok(())).boxed() };
        let (login, deadline) = (login.clone(), context.deadline);
        async move {
            let Proof::Session(_, id) = &login.proof else { return Ok(()) };
            let (vault, now_ms) = (self.vault(), self.now_ms());
            let ended = |until_ms| Entry::Ended(EndedSession { user: login.name.clone(), until_ms });
            let mut noted = BTreeMap::from([(id.clone(), ended(login.until_ms.unwrap_or_default()))]);
            // Whoever logs in and out all the time has only the last ones noted. All that would end before those are over, too.
            let mut own: Vec<_> = vault.ended.iter().filter(|(_, one)| one.user == login.name).collect();
            own.sort_by_key(|(_, one)| std::cmp::Reverse(one.until_ms));
            let earlier = own.split_off(own.len().min(ENDED_MAX - 1));
            noted.extend(earlier.first().map(|(_, last)| (ended_before(&login.name), ended(last.until_ms))));
            // What has ended by itself need not be remembered.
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

    /// A step of a login by SCRAM. The broker keeps nothing between the two steps.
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
            // librdkafka before 2.6.1 puts its own nonce before the one that it was sent, and Kafka's brokers take that.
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

/// What checks the password of a name; for a name that nobody has one that nothing fits, and the same each time.
fn verifier(vault: &Vault, name: &str, hash: Hash) -> Option<Verifier> {
    let user = vault.users.get(name);
    let known = user.and_then(|user| user.verifiers.iter().find(|one| one.hash == hash).cloned());
    known.or_else(|| {
        let seal = vault.seal.as_ref()?;
        let mut salt = seal.code("salt", name);
        // It looks like that of some user: passwords that came salted have salts of other lengths, and were hashed more or less often.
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

/// Shows the broker that the nonce is its own, for this first message at this kind of door.
fn mark(seal: &Seal, request: &LoginRequest, told: &str) -> String {
    let purpose = if request.answered.is_some() { "nonce of a connection" } else { "nonce" };
    let code = seal.code(purpose, &format!("{told}\0{}", request.first));
    URL_BASE64.encode(code.get(..12).unwrap_or_default())
}

/// The kind of a login, and what is said.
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
