//! Client authentication. The client logs in on its first connection and then sends a bearer token with every
//! call.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rand::TryRng as _;
use rand::rngs::SysRng;
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::transport::Channel;
use tonic::{Request, Status};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::security_client::SecurityClient;
use wire::scram;

use crate::sync::Mutex;

/// How long before its expiry a session is renewed.
const RENEWED_BEFORE: Duration = Duration::from_secs(600);
/// The SCRAM hash function used to log in. Brokers support it for every user.
const HASH: scram::Hash = scram::Hash::Sha256;

/// Client credentials: a user name and password, or a bearer token. The `Debug` output omits the secret.
#[derive(Clone)]
pub struct Login(Proof);

#[derive(Clone)]
enum Proof {
    Password(Arc<Password>),
    Token(String),
}

struct Password {
    user: String,
    password: String,
    salted: Mutex<scram::SaltedPassword>,
}

impl Login {
    /// Authenticates with a user name and password using SCRAM, so the password itself is never sent. Hashing
    /// the password takes a few milliseconds, and the result is cached for this value and all its clones.
    pub fn password(user: impl Into<String>, password: impl Into<String>) -> Self {
        Self(Proof::Password(Arc::new(Password {
            user: user.into(),
            password: password.into(),
            salted: Mutex::default(),
        })))
    }

    /// Authenticates with an API token from `altair-cli token create`, or any other bearer token that the
    /// brokers accept. The token is sent as is, so use TLS.
    pub fn token(token: impl Into<String>) -> Self {
        Self(Proof::Token(token.into()))
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Proof::Password(password) => write!(f, "Login({:?})", password.user),
            Proof::Token(_) => f.write_str("Login(token)"),
        }
    }
}

/// A gRPC interceptor that adds the `authorization` header to each call.
#[derive(Debug, Clone, Default)]
pub(crate) struct Identity(Option<MetadataValue<Ascii>>);

impl Interceptor for Identity {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

impl Identity {
    fn bearer(token: &str) -> Result<Self, ApiError> {
        let value = MetadataValue::try_from(format!("Bearer {token}"));
        let mut value = value
            .map_err(|_| failed("the token contains characters that are not allowed in an HTTP header"))?;
        value.set_sensitive(true);
        Ok(Self(Some(value)))
    }
}

/// An authenticated session, shared by all connections of a client.
#[derive(Debug, Clone, Default)]
pub(crate) struct Session {
    pub(crate) identity: Identity,
    /// When the session must be renewed, or `None` if it never needs renewal.
    until: Option<Instant>,
}

impl Session {
    /// Returns true if the session is not yet due for renewal.
    pub(crate) fn is_fresh(&self) -> bool {
        self.until.is_none_or(|until| Instant::now() < until)
    }
}

/// Caches the client's current session, if it has one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sessions(Arc<Mutex<Option<Session>>>);

impl Sessions {
    fn known(&self) -> Option<Session> {
        let known = self.0.lock().clone();
        known.filter(Session::is_fresh)
    }

    /// Discards the cached session after a broker has rejected it.
    pub(crate) fn forget(&self) {
        *self.0.lock() = None;
    }

    /// Returns the session for a new connection, logging in over that connection if no valid session is
    /// cached.
    pub(crate) async fn get(&self, channel: &Channel, login: Option<&Login>) -> Result<Session, ApiError> {
        let password = match login.map(|login| &login.0) {
            None => return Ok(Session::default()),
            Some(Proof::Token(token)) => {
                return Ok(Session { identity: Identity::bearer(token)?, until: None });
            }
            Some(Proof::Password(password)) => password,
        };
        if let Some(known) = self.known() {
            return Ok(known);
        }
        let session = log_in(channel, password).await?;
        if session.until.is_none() {
            // This broker does not require authentication, but others may, so do not cache the empty session.
            return Ok(session);
        }
        *self.0.lock() = Some(session.clone());
        Ok(session)
    }
}

fn failed(message: &str) -> ApiError {
    ApiError::new(ErrorCode::LoginFailed, message)
}

async fn log_in(
    channel: &Channel,
    Password { user, password, salted }: &Password,
) -> Result<Session, ApiError> {
    let mut security = SecurityClient::new(channel.clone());
    let random = || {
        SysRng
            .try_next_u64()
            .map_err(|_| failed("the operating system's random number generator is unavailable"))
    };
    let nonce = format!("{:016x}{:016x}", random()?, random()?);
    let login = scram::Login::new(HASH, user, password, &nonce);
    let first = pb::LoginRequest {
        mechanism: HASH.mechanism().to_owned(),
        first: login.first(),
        last: String::new(),
    };
    let answer =
        security.login(first.clone()).await.map_err(|status| ApiError::from_status(&status))?.into_inner();
    if answer.message.is_empty() {
        // This broker does not require authentication.
        return Ok(Session::default());
    }
    // Clone the cached value so that the lock is not held while the password is hashed.
    let mut known = salted.lock().clone();
    let (last, expected) =
        login.last_with(&answer.message, &mut known).map_err(|error| failed(&error.to_string()))?;
    *salted.lock() = known;
    let last = pb::LoginRequest { last, ..first };
    let answer = security.login(last).await.map_err(|status| ApiError::from_status(&status))?.into_inner();
    if answer.message != expected {
        return Err(failed("invalid SCRAM server signature: the broker could not prove its identity"));
    }
    // Broker and client clocks may differ, so measure the session lifetime on the local clock, starting now.
    let until = Instant::now() + SESSION.saturating_sub(RENEWED_BEFORE);
    Ok(Session { identity: Identity::bearer(&answer.session)?, until: Some(until) })
}

/// How long brokers accept a session.
const SESSION: Duration = Duration::from_secs(12 * 3_600);
