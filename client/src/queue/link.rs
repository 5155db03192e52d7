//! RPCs for one queue. All workers of the queue use the same broker until it fails.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tonic::{Response, Status};
use wire::pb;

use crate::any_broker::ask;
use crate::connection::Connection;
use crate::core::ClientCore;
use crate::error::{CallFailure, ClientError};
use crate::retry::Backoff;
use crate::sync::Mutex;
use crate::time::{ms, to_ms};

/// Maximum number of records that a broker delivers in one response.
pub(super) const BATCH_MAX: u32 = 10_000;
/// The long-poll duration of one receive RPC.
const WAIT: Duration = Duration::from_secs(20);
/// Backoff before switching brokers after a long poll returned early with no records, which indicates that
/// the broker is shutting down.
const PAUSE: Duration = Duration::from_millis(100);

/// The RPC client for one queue.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) core: Arc<ClientCore>,
    queue: String,
    /// The address of the broker in use. Cleared after a retriable failure.
    broker: Mutex<Option<String>>,
}

impl Link {
    pub(super) fn new(core: Arc<ClientCore>, queue: String) -> Self {
        Self { core, queue, broker: Mutex::default() }
    }

    /// Returns the queue's default lease duration and whether it preserves per-key order.
    pub(super) async fn terms(&self) -> Result<(Duration, bool), ClientError> {
        let request = pb::DescribeQueueRequest { name: self.queue.clone() };
        let ask = || async { ask!(self.core, Always, queues.describe_queue(request.clone())) };
        let settings = self.insist(ask).await?.settings.unwrap_or_default();
        Ok((ms(settings.lease_ms.unwrap_or(30_000)), settings.mode.as_deref() == Some("keyed-queue")))
    }

    /// Leases records, returning none if the long poll expires. Retries indefinitely while no broker
    /// responds.
    ///
    /// # Errors
    /// Only non-retriable errors.
    pub(super) async fn receive(
        &self,
        most: u32,
        lease: Option<Duration>,
        in_order: bool,
    ) -> Result<pb::ReceiveResponse, ClientError> {
        let request = pb::ReceiveRequest {
            queue: self.queue.clone(),
            max_records: most,
            max_bytes: 0,
            lease_ms: lease.map_or(0, |lease| to_ms(lease).max(1)),
            wait_ms: to_ms(WAIT),
            in_order,
        };
        let ask = || async {
            let (began, request) = (Instant::now(), request.clone());
            let call = |connection: Connection| async move { connection.queues().receive(request).await };
            // Report a definite failure even if the outcome is unknown, because any leased records are
            // redelivered.
            let answer = self.call(WAIT, call).await.map_err(|failure| ClientError::Failed(failure.error))?;
            if answer.records.is_empty() && began.elapsed() < WAIT / 2 {
                *self.broker.lock() = None;
                tokio::time::sleep(PAUSE).await;
            }
            Ok(answer)
        };
        self.insist(ask).await
    }

    /// Sends settlements in a single attempt. After a retriable failure, the next RPC selects a broker again.
    pub(super) async fn send(
        &self,
        settlements: Vec<pb::Settlement>,
    ) -> Result<pb::SettleResponse, CallFailure> {
        let request = pb::SettleRequest { queue: self.queue.clone(), settlements };
        let call = |connection: Connection| async move { connection.queues().settle(request).await };
        self.call(Duration::ZERO, call).await
    }

    /// Makes one RPC. `wait` is the broker's long-poll duration, which is added to the request timeout.
    async fn call<T, F, Fut>(&self, wait: Duration, call: F) -> Result<T, CallFailure>
    where
        F: FnOnce(Connection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let known = self.broker.lock().clone();
        let address = match known {
            Some(address) => address,
            None => {
                let found = self.core.metadata.living_broker().await?;
                self.broker.lock().insert(found).clone()
            }
        };
        let timeout = ms(self.core.config.request_timeout_ms) + wait;
        let answer = self.core.connections.call(&address, timeout, call).await;
        if answer.as_ref().is_err_and(|failure| failure.error.code.retriable()) {
            *self.broker.lock() = None;
        }
        answer
    }

    /// Repeats `attempt` with backoff until it succeeds or fails with a non-retriable error.
    async fn insist<T, Fut>(&self, ask: impl Fn() -> Fut) -> Result<T, ClientError>
    where
        Fut: Future<Output = Result<T, ClientError>>,
    {
        let (core, mut backoff) = (&self.core, Backoff::default());
        loop {
            let error = match ask().await {
                Err(error) if error.retriable() => error.into_api(),
                told => return told,
            };
            if backoff.attempts() == 0 {
                let error = format!("{error:#}");
                tracing::debug!(group = self.queue, error, "queue is unavailable, retrying");
            }
            tokio::time::sleep(backoff.next(&core.config.retry, &core.random, error.retry_after_ms)).await;
        }
    }
}
