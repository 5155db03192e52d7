//! Per-connection session state: the client's identity and the progress of its SASL exchange.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::{Api, Connection, Credentials, Principal, Safety};
use wire::api_error::ApiError;

use crate::order::Order;

/// The authentication state and request order of one connection.
#[derive(Debug)]
pub(crate) struct Session {
    /// Name of the listener that the client connected to. Other brokers are advertised with their address on
    /// the listener of the same name.
    pub(crate) listener: &'static str,
    pub(crate) from: SocketAddr,
    pub(crate) safety: Safety,
    connection: Arc<Connection>,
    state: Mutex<State>,
    pub(crate) order: Order,
}

#[derive(Debug, Default)]
struct State {
    principal: Principal,
    /// Mechanism of the SASL exchange in progress.
    mechanism: Option<&'static str>,
    /// The SCRAM client-first and server-first messages. The client-final message is verified against them.
    first: Option<(String, String)>,
    /// True if the client sends raw SASL tokens without a request header.
    is_bare: bool,
}

impl Session {
    pub(crate) fn new(
        (listener, from): (&'static str, SocketAddr),
        safety: Safety,
        connection: Arc<Connection>,
    ) -> Self {
        Self { listener, from, safety, connection, state: Mutex::default(), order: Order::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn principal(&self) -> Principal {
        self.state().principal.clone()
    }

    /// Authenticates the client with `authorization`, which has the format of an HTTP `Authorization` header,
    /// or with its TLS certificate. The resulting principal applies to all later requests on the connection.
    ///
    /// # Errors
    /// Same as [`Api::identify`].
    pub(crate) async fn identify(
        &self,
        api: &Api,
        authorization: Option<&str>,
        client: &str,
    ) -> Result<Principal, ApiError> {
        let credentials = Credentials {
            authorization: authorization.map(str::as_bytes),
            certificate: self.safety.user.as_deref(),
            is_private: self.safety.is_private,
            host: Some(self.from.ip()),
            client,
            door: self.listener,
            connection: Some(&self.connection),
        };
        let principal = api.identify(credentials).await?;
        self.state().principal = principal.clone();
        Ok(principal)
    }

    /// Starts a SASL exchange. If `raw_tokens` is true, the client sends its tokens without a request header.
    pub(crate) fn begin(&self, mechanism: &'static str, is_bare: bool) {
        let mut state = self.state();
        (state.mechanism, state.first, state.is_bare) = (Some(mechanism), None, is_bare);
    }

    /// Returns true if the next frame is a raw SASL token rather than a request.
    pub(crate) fn sends_tokens(&self) -> bool {
        let state = self.state();
        state.is_bare && state.mechanism.is_some()
    }

    /// Returns the mechanism of the SASL exchange in progress, and the SCRAM first messages if they have been
    /// exchanged.
    pub(crate) fn progress(&self) -> Option<(&'static str, Option<(String, String)>)> {
        let state = self.state();
        state.mechanism.map(|mechanism| (mechanism, state.first.clone()))
    }

    /// Stores the SCRAM first messages until the client-final message arrives. `None` ends the SASL exchange.
    pub(crate) fn go_on(&self, first: Option<(String, String)>) {
        let mut state = self.state();
        if first.is_none() {
            state.mechanism = None;
        }
        state.first = first;
    }
}
