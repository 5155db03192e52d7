//! Who is at the other end of a connection.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::{Api, Connection, Credentials, Principal, Safety};
use wire::api_error::ApiError;

use crate::order::Order;

/// A connection's login, and the order of its requests.
#[derive(Debug)]
pub(crate) struct Session {
    /// Name of the listener that the client came to: other brokers are told it by theirs of the same name.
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
    /// Mechanism of the login in progress.
    mechanism: Option<&'static str>,
    /// First message of a login that has two, and its answer: the second has to be for that.
    first: Option<(String, String)>,
    /// True if the messages of the login in progress have no header.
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

    /// Finds out who it is, by `authorization` as HTTP has it, or by the certificate. Whoever that is, has the connection from now on.
    ///
    /// # Errors
    /// As [`Api::identify`].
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

    /// Begins a login by this mechanism. `is_bare`: its messages come without the header of a request.
    pub(crate) fn begin(&self, mechanism: &'static str, is_bare: bool) {
        let mut state = self.state();
        (state.mechanism, state.first, state.is_bare) = (Some(mechanism), None, is_bare);
    }

    /// True if what comes next is a message of a login, and no request.
    pub(crate) fn sends_tokens(&self) -> bool {
        let state = self.state();
        state.is_bare && state.mechanism.is_some()
    }

    /// The mechanism of the login in progress, and its first message with the answer if there was one.
    pub(crate) fn progress(&self) -> Option<(&'static str, Option<(String, String)>)> {
        let state = self.state();
        state.mechanism.map(|mechanism| (mechanism, state.first.clone()))
    }

    /// Keeps the first message of a login and its answer until the second comes; `None` ends the login.
    pub(crate) fn go_on(&self, first: Option<(String, String)>) {
        let mut state = self.state();
        if first.is_none() {
            state.mechanism = None;
        }
        state.first = first;
    }
}
