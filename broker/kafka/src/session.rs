//! Per-connection session state: the client's identity and the progress of its SASL exchange.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use api::{Api, ConnectionAuth, ConnectionTlsInfo, PresentedCredentials, Principal};
use tokio::time::Instant;
use wire::api_error::ApiError;

use crate::fetch_session_cache::FetchSessionOwner;
use crate::request_ordering::ConnectionOrderState;
use crate::share_sessions::ShareSessionOwner;

/// The authentication state and request order of one connection.
#[derive(Debug)]
pub(crate) struct KafkaConnectionSession {
    /// Name of the listener that the client connected to. Other brokers are advertised with their address on
    /// the listener of the same name.
    pub(crate) listener: &'static str,
    pub(crate) peer_addr: SocketAddr,
    pub(crate) tls_info: ConnectionTlsInfo,
    connection: Arc<ConnectionAuth>,
    state: Mutex<SaslSessionState>,
    /// The connection starts no request before this time, because its client is throttled.
    muted_until: Mutex<Option<Instant>>,
    pub(crate) order: ConnectionOrderState,
    /// True if the client has identified itself as librdkafka or one of Confluent's wrappers.
    pub(crate) is_librdkafka: AtomicBool,
    /// Closes the fetch sessions of this connection when it ends.
    pub(crate) fetch_owner: OnceLock<FetchSessionOwner>,
    /// Closes the share sessions of this connection when it ends.
    pub(crate) share_owner: OnceLock<ShareSessionOwner>,
}

#[derive(Debug, Default)]
struct SaslSessionState {
    principal: Principal,
    /// Mechanism of the SASL exchange in progress.
    mechanism: Option<&'static str>,
    /// The SCRAM client-first and server-first messages. The client-final message is verified against them.
    first_messages: Option<(String, String)>,
    /// True if the client sends raw SASL tokens without a request header.
    raw_tokens: bool,
}

impl KafkaConnectionSession {
    pub(crate) fn new(
        listener: &'static str,
        peer_addr: SocketAddr,
        tls_info: ConnectionTlsInfo,
        connection: Arc<ConnectionAuth>,
    ) -> Self {
        Self {
            listener,
            peer_addr,
            tls_info,
            connection,
            state: Mutex::default(),
            muted_until: Mutex::default(),
            order: ConnectionOrderState::default(),
            is_librdkafka: AtomicBool::new(false),
            fetch_owner: OnceLock::new(),
            share_owner: OnceLock::new(),
        }
    }

    pub(crate) fn mute_until(&self, end: Instant) {
        *self.muted_until.lock().unwrap_or_else(PoisonError::into_inner) = Some(end);
    }

    /// Returns `None` unless the connection is muted now.
    pub(crate) fn muted_until(&self) -> Option<Instant> {
        self.muted_until.lock().unwrap_or_else(PoisonError::into_inner).filter(|end| Instant::now() < *end)
    }

    fn state(&self) -> MutexGuard<'_, SaslSessionState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn principal(&self) -> Principal {
        self.state().principal.clone()
    }

    /// Authenticates the client with `authorization`, which has the format of an HTTP `Authorization` header,
    /// or with its TLS certificate. The resulting principal applies to all later requests on the connection.
    ///
    /// # Errors
    /// Same as [`AccessLayer::authenticate`].
    pub(crate) async fn authenticate(
        &self,
        api: &Api,
        authorization: Option<&str>,
        client_id: &str,
    ) -> Result<Principal, ApiError> {
        let credentials = PresentedCredentials {
            authorization: authorization.map(str::as_bytes),
            certificate: self.tls_info.user.as_deref(),
            is_private: self.tls_info.is_private,
            host: Some(self.peer_addr.ip()),
            client_id,
            listener: self.listener,
            connection: Some(&self.connection),
        };
        let principal = api.access.authenticate(credentials).await?;
        self.state().principal = principal.clone();
        Ok(principal)
    }

    /// Starts a SASL exchange. If `raw_tokens` is true, the client sends its tokens without a request header.
    pub(crate) fn start_sasl(&self, mechanism: &'static str, raw_tokens: bool) {
        let mut state = self.state();
        (state.mechanism, state.first_messages, state.raw_tokens) = (Some(mechanism), None, raw_tokens);
    }

    /// Returns true if the next frame is a raw SASL token rather than a request.
    pub(crate) fn expects_raw_token(&self) -> bool {
        let state = self.state();
        state.raw_tokens && state.mechanism.is_some()
    }

    /// Returns the mechanism of the SASL exchange in progress, and the SCRAM first messages if they have been
    /// exchanged.
    pub(crate) fn sasl_state(&self) -> Option<(&'static str, Option<(String, String)>)> {
        let state = self.state();
        state.mechanism.map(|mechanism| (mechanism, state.first_messages.clone()))
    }

    /// Stores the SCRAM first messages until the client-final message arrives. `None` ends the SASL exchange.
    pub(crate) fn advance_sasl(&self, first_messages: Option<(String, String)>) {
        let mut state = self.state();
        if first_messages.is_none() {
            state.mechanism = None;
        }
        state.first_messages = first_messages;
    }
}
