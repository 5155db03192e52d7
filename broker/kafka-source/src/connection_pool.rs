//! Reuses connections to Kafka brokers. Each request in flight has its own connection, because a broker
//! handles the requests of a connection one at a time and a fetch can wait for records.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::timeout;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::connection::KafkaConnection;
use super::connector::KafkaConnector;
use super::requests::ClientRequest;

/// Timeout of one request and its response.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const IDLE_CONNECTIONS_PER_BROKER_MAX: usize = 8;

/// The connections to the brokers of one Kafka cluster. Cancelling a call closes its connection.
pub(super) struct ConnectionPool {
    connector: KafkaConnector,
    idle: Mutex<BTreeMap<String, Vec<KafkaConnection>>>,
}

impl ConnectionPool {
    pub(super) fn new(connector: KafkaConnector) -> Self {
        Self { connector, idle: Mutex::default() }
    }

    /// Returns the newest version of a request that both sides support.
    pub(super) async fn version<Q: ClientRequest>(&self, address: &str) -> Result<i16, ApiError> {
        let connection = match self.take_idle(address) {
            Some(connection) => connection,
            None => self.connector.connect(address).await?,
        };
        let version = connection.version::<Q>();
        self.release(address, connection);
        version
    }

    /// Sends a request in the newest common version.
    pub(super) async fn call<Q: ClientRequest>(
        &self,
        address: &str,
        request: &Q,
    ) -> Result<Q::Response, ApiError> {
        self.call_up_to(address, request, i16::MAX).await
    }

    /// Sends a request in the newest common version that is at most `max_version`. The request may be sent
    /// twice, which is safe because a mirror only reads.
    pub(super) async fn call_up_to<Q: ClientRequest>(
        &self,
        address: &str,
        request: &Q,
        max_version: i16,
    ) -> Result<Q::Response, ApiError> {
        if let Some(connection) = self.take_idle(address) {
            // Kafka closes idle connections and expired sessions, so this failure says little about the broker.
            match self.exchange(address, connection, request, max_version).await {
                Err(error) if error.code == ErrorCode::ConnectionLost => {}
                result => return result,
            }
        }
        let connection = self.connector.connect(address).await?;
        self.exchange(address, connection, request, max_version).await.map_err(|error| match error.code {
            // A SASL listener closes the connection of an unauthenticated client without a response.
            ErrorCode::ConnectionLost if !self.connector.has_credentials() => {
                error.reason("if the listener requires SASL, set the source user and password")
            }
            _ => error,
        })
    }

    /// Closes the idle connections to all other addresses.
    pub(super) fn retain(&self, addresses: &[String]) {
        self.lock_idle().retain(|address, _| addresses.contains(address));
    }

    async fn exchange<Q: ClientRequest>(
        &self,
        address: &str,
        mut connection: KafkaConnection,
        request: &Q,
        max_version: i16,
    ) -> Result<Q::Response, ApiError> {
        let version = connection.version::<Q>()?.min(max_version);
        let result =
            timeout(REQUEST_TIMEOUT, connection.exchange(request, version)).await.unwrap_or_else(|_| {
                let message = format!("the {} request to the Kafka broker at {address} timed out", Q::NAME);
                Err(ApiError::new(ErrorCode::Timeout, message))
            });
        match result {
            Ok(_) => self.release(address, connection),
            // The other connections to this broker are probably broken too.
            Err(_) => drop(self.lock_idle().remove(address)),
        }
        result
    }

    fn take_idle(&self, address: &str) -> Option<KafkaConnection> {
        self.lock_idle().get_mut(address)?.pop()
    }

    fn release(&self, address: &str, connection: KafkaConnection) {
        let mut idle = self.lock_idle();
        let connections = idle.entry(address.to_owned()).or_default();
        if connections.len() < IDLE_CONNECTIONS_PER_BROKER_MAX {
            connections.push(connection);
        }
    }

    fn lock_idle(&self) -> MutexGuard<'_, BTreeMap<String, Vec<KafkaConnection>>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
