//! Restricts a connection above the connection limits to the administrative commands of `altair-cli`.

use std::time::Duration;

use std::sync::Arc;
use tokio::sync::Notify;
use wire::api_error::ApiError;

/// The connection accepts calls for this long. The CLI then reconnects.
const MAX_AGE: Duration = Duration::from_secs(2);
/// The beginnings of the names of the calls that transfer records, or that keep a consumer in its group.
const DATA_CALLS: [&str; 11] = [
    "Backup/",
    "Broker/Fetch",
    "Broker/GetKey",
    "Broker/Produce",
    "Broker/PutKey",
    "Groups/Heartbeat",
    "Groups/Join",
    "Key",
    "MirrorReplication/",
    "Queues/Receive",
    "Transactions/Produce",
];

/// A connection that the limits have rejected.
#[derive(Debug, Clone)]
pub(super) struct ExcessConnection {
    pub(super) rejection: ApiError,
    /// Closes the connection once its calls have ended.
    pub(super) close: Arc<Notify>,
}

impl ExcessConnection {
    /// Returns when the connection should accept no further calls, which is never for an ordinary one.
    pub(super) async fn expired(connection: Option<Self>) {
        match connection {
            Some(connection) => drop(tokio::time::timeout(MAX_AGE, connection.close.notified()).await),
            None => std::future::pending().await,
        }
    }

    /// The user agent only keeps applications from using up the reserve. Authentication and ACLs apply as usual.
    pub(super) fn check<B>(&self, request: &http::Request<B>) -> Result<(), ApiError> {
        let is_cli = request
            .headers()
            .get(http::header::USER_AGENT)
            .is_some_and(|agent| agent.as_bytes().starts_with(wire::headers::CLI_CLIENT_ID.as_bytes()));
        let call = request.uri().path().trim_start_matches("/altair.v1.");
        if is_cli && !DATA_CALLS.iter().any(|prefix| call.starts_with(prefix)) {
            return Ok(());
        }
        self.close.notify_one();
        Err(self.rejection.clone())
    }
}
