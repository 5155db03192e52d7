//! The connection to the cluster that is backed up or restored into.

use std::time::Duration;

use client::{Client, ClientConfig, ClientError};

/// The clients for one cluster, and the timeout for operations that make no progress.
#[derive(Debug, Clone)]
pub struct ClusterClients {
    /// For requests that any broker serves. The SDK retries them.
    pub client: Client,
    /// For requests to partition leaders. They carry megabytes, so one attempt may take the whole timeout.
    pub(crate) bulk: Client,
    pub(crate) timeout: Duration,
}

impl ClusterClients {
    /// Starts the clients. A backup or restore fails if a partition makes no progress for `timeout`.
    ///
    /// # Errors
    /// As [`Client::start`].
    pub fn connect(config: ClientConfig, timeout: Duration) -> Result<Self, ClientError> {
        let attempt_ms = u32::try_from(timeout.as_millis().min(600_000)).unwrap_or_default();
        let request_timeout_ms = config.request_timeout_ms.max(attempt_ms);
        let bulk = Client::start(ClientConfig { request_timeout_ms, ..config.clone() })?;
        Ok(Self { client: Client::start(config)?, bulk, timeout })
    }
}
