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

use crate::non_poisoning_locks::Mutex;

/// How long before its expiry a session is renewed.
const SESSION_RENEWAL_MARGIN: Duration = Duration::from_secs(600);
/// The SCRAM hash function used to log in. Brokers support it for every user.
const SCRAM_HASH: scram::Hash = scram::Hash::Sha256;

/// Client credentials: a user name and password, or a bearer token. The `Debug` output omits the secret.
#[derive(Clone)]
pub struct Login(Credentials);

#[derive(Clone)]
enum Credentials {
    Password(Arc<PasswordCredentials>),
    Token(String),
}

struct PasswordCredentials {
    user: String,
    password: String,
    salted: Mutex<scram::SaltedPassword>,
}

impl Login {
    /// Authenticates with a user name and password using SCRAM, so the password itself is never sent. Hashing
    /// the password takes a few milliseconds, and the result is cached for this value and all its clones.
    pub fn password(user: impl Into<String>, password: impl Into<String>) -> Self {
        Self(Credentials::Password(Arc::new(PasswordCredentials {
            user: user.into(),
            password: password.into(),
            salted: Mutex::default(),
        })))
    }

    /// Authenticates with an API token from `altair-cli token create`, or any other bearer token that the
    /// brokers accept. The token is sent as is, so use TLS.
    pub fn token(token: impl Into<String>) -> Self {
        Self(Credentials::Token(token.into()))
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Credentials::Password(password) => write!(f, "Login({:?})", password.user),
            Credentials::Token(_) => f.write_str("Login(token)"),
        }
    }
}

/// A gRPC interceptor that adds the `authorization` header to each call.
#[derive(Debug, Clone, Default)]
pub(crate) struct AuthInterceptor(Option<MetadataValue<Ascii>>);

impl Interceptor for AuthInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

impl AuthInterceptor {
    fn bearer(token: &str) -> Result<Self, ApiError> {
        let value = MetadataValue::try_from(format!("Bearer {token}"));
        let mut value = value.map_err(|_| {
            login_error("the token contains characters that are not allowed in an HTTP header")
        })?;
        value.set_sensitive(true);
        Ok(Self(Some(value)))
    }
}

/// An authenticated session, shared by all connections of a client.
#[derive(Debug, Clone, Default)]
pub(crate) struct AuthSession {
    pub(crate) interceptor: AuthInterceptor,
    /// When the session must be renewed, or `None` if it never needs renewal.
    renew_at: Option<Instant>,
}

impl AuthSession {
    /// Returns true if the session is not yet due for renewal.
    pub(crate) fn is_fresh(&self) -> bool {
        self.renew_at.is_none_or(|renew_at| Instant::now() < renew_at)
    }
}

/// Caches the client's current session, if it has one.
#[derive(Debug, Clone, Default)]
pub(crate) struct SessionCache(Arc<Mutex<Option<AuthSession>>>);

impl SessionCache {
    fn cached(&self) -> Option<AuthSession> {
        let cached = self.0.lock().clone();
        cached.filter(AuthSession::is_fresh)
    }

    /// Discards the cached session after a broker has rejected it.
    pub(crate) fn invalidate(&self) {
        *self.0.lock() = None;
    }

    /// Returns the session for a new connection, logging in over that connection if no valid session is
    /// cached.
    pub(crate) async fn get(
        &self,
        channel: &Channel,
        login: Option<&Login>,
    ) -> Result<AuthSession, ApiError> {
        let password = match login.map(|login| &login.0) {
            None => return Ok(AuthSession::default()),
            Some(Credentials::Token(token)) => {
                return Ok(AuthSession { interceptor: AuthInterceptor::bearer(token)?, renew_at: None });
            }
            Some(Credentials::Password(password)) => password,
        };
        if let Some(cached) = self.cached() {
            return Ok(cached);
        }
        let session = log_in(channel, password).await?;
        if session.renew_at.is_none() {
            // This broker does not require authentication, but others may, so do not cache the empty session.
            return Ok(session);
        }
        *self.0.lock() = Some(session.clone());
        Ok(session)
    }
}

fn login_error(message: &str) -> ApiError {
    ApiError::new(ErrorCode::LoginFailed, message)
}

async fn log_in(
    channel: &Channel,
    PasswordCredentials { user, password, salted }: &PasswordCredentials,
) -> Result<AuthSession, ApiError> {
    let mut security = SecurityClient::new(channel.clone());
    let random = || {
        SysRng
            .try_next_u64()
            .map_err(|_| login_error("the operating system's random number generator is unavailable"))
    };
    let nonce = format!("{:016x}{:016x}", random()?, random()?);
    let login = scram::Login::new(SCRAM_HASH, user, password, &nonce);
    let first = pb::LoginRequest {
        mechanism: SCRAM_HASH.mechanism().to_owned(),
        first: login.first(),
        last: String::new(),
    };
    let response =
        security.login(first.clone()).await.map_err(|status| ApiError::from_status(&status))?.into_inner();
    if response.message.is_empty() {
        // This broker does not require authentication.
        return Ok(AuthSession::default());
    }
    // Clone the cached value so that the lock is not held while the password is hashed.
    let mut salted_password = salted.lock().clone();
    let (last, expected) = login
        .last_with(&response.message, &mut salted_password)
        .map_err(|error| login_error(&error.to_string()))?;
    *salted.lock() = salted_password;
    let last = pb::LoginRequest { last, ..first };
    let response = security.login(last).await.map_err(|status| ApiError::from_status(&status))?.into_inner();
    if response.message != expected {
        return Err(login_error("invalid SCRAM server signature: the broker could not prove its identity"));
    }
    // Broker and client clocks may differ, so measure the session lifetime on the local clock, starting now.
    let renew_at = Instant::now() + SESSION_LIFETIME.saturating_sub(SESSION_RENEWAL_MARGIN);
    Ok(AuthSession { interceptor: AuthInterceptor::bearer(&response.session)?, renew_at: Some(renew_at) })
}

/// How long brokers accept a session.
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3_600);
