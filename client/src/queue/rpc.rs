//! RPCs for one queue. All workers of the queue use the same broker until it fails or is impaired.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use tonic::{Response, Status};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::worker_status::{ISOLATE_HEADER, WORKER_HEADER, WorkerState, WorkerStatus};

use super::prefetch_size::ReceiveSize;
use crate::any_broker_rpc::call_any_broker;
use crate::connection_pool::CheckedOutConnection;
use crate::error::{CallFailure, ClientError};
use crate::non_poisoning_locks::Mutex;
use crate::retry::Backoff;
use crate::shared_client_state::ClientCore;
use crate::time::{ms, to_ms};

/// Backoff before switching brokers after a long poll returned early with no records, which indicates that
/// the broker is shutting down.
const BROKER_SWITCH_BACKOFF: Duration = Duration::from_millis(100);

/// The RPC client for one queue.
#[derive(Debug)]
pub(super) struct QueueRpcClient {
    pub(super) core: Arc<ClientCore>,
    pub(super) queue: String,
    /// The address of the broker in use. Cleared after a retriable failure.
    broker: Mutex<Option<String>>,
    /// True once an RPC has succeeded, which proves that the addresses lead to brokers that have queues.
    has_succeeded: AtomicBool,
}

impl QueueRpcClient {
    pub(super) fn new(core: Arc<ClientCore>, queue: String) -> Self {
        Self { core, queue, broker: Mutex::default(), has_succeeded: AtomicBool::new(false) }
    }

    /// Returns the queue's default lease duration and whether it preserves per-key order.
    pub(super) async fn fetch_delivery_settings(&self) -> Result<(Duration, bool), ClientError> {
        let request = pb::DescribeQueueRequest { name: self.queue.clone() };
        let attempt =
            || async { call_any_broker!(self.core, Always, queues.describe_queue(request.clone())) };
        let settings = self.retry_indefinitely(attempt).await?.settings.unwrap_or_default();
        Ok((ms(settings.lease_ms.unwrap_or(30_000)), settings.mode.as_deref() == Some("keyed-queue")))
    }

    /// Leases records, returning none if the long poll expires. Retries indefinitely while no broker
    /// responds, except for an isolating worker. Also returns the isolation time.
    ///
    /// # Errors
    /// Only non-retriable errors.
    pub(super) async fn receive(
        &self,
        ReceiveSize { max_records, in_order }: ReceiveSize,
        lease: Option<Duration>,
        wait: Duration,
        status: Option<&WorkerStatus>,
    ) -> Result<(pb::ReceiveResponse, Option<Duration>), ClientError> {
        let is_isolating = status.is_some_and(|status| status.state != WorkerState::Working);
        let wait = if is_isolating { Duration::ZERO } else { wait };
        let request = pb::ReceiveRequest {
            queue: self.queue.clone(),
            max_records,
            max_bytes: 0,
            lease_ms: lease.map_or(0, |lease| to_ms(lease).max(1)),
            wait_ms: to_ms(wait),
            in_order,
        };
        let attempt = || async {
            let (started_at, mut request) = (Instant::now(), tonic::Request::new(request.clone()));
            if let Some(status) = status.and_then(|status| status.to_string().parse().ok()) {
                request.metadata_mut().insert(WORKER_HEADER, status);
            }
            let call = |connection: CheckedOutConnection| async move {
                let response = connection.queues().receive(request).await?;
                let isolate_ms = response
                    .metadata()
                    .get(ISOLATE_HEADER)
                    .and_then(|text| text.to_str().ok()?.parse::<u32>().ok());
                Ok(response.map(|message| (message, isolate_ms.map(ms))))
            };
            // Report a definite failure even if the outcome is unknown, because any leased records are
            // redelivered.
            let (response, isolation_time) =
                self.call(wait, call).await.map_err(|failure| ClientError::Failed(failure.error))?;
            if response.records.is_empty() && isolation_time.is_none() && started_at.elapsed() < wait / 2 {
                self.switch_broker();
                tokio::time::sleep(BROKER_SWITCH_BACKOFF).await;
            }
            Ok((response, isolation_time))
        };
        if is_isolating {
            return Ok(Box::pin(attempt()).await.unwrap_or_default());
        }
        self.retry_indefinitely(attempt).await
    }

    /// Sends settlements in a single attempt. After a retriable failure, the next RPC selects a broker again.
    pub(super) async fn send_settlements(
        &self,
        settlements: Vec<pb::Settlement>,
    ) -> Result<pb::SettleResponse, CallFailure> {
        let request = pb::SettleRequest { queue: self.queue.clone(), settlements };
        let call =
            |connection: CheckedOutConnection| async move { connection.queues().settle(request).await };
        self.call(Duration::ZERO, call).await
    }

    /// Makes one RPC. `wait` is the broker's long-poll duration, which is added to the request timeout.
    async fn call<T, F, Fut>(&self, wait: Duration, call: F) -> Result<T, CallFailure>
    where
        F: FnOnce(CheckedOutConnection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let cached = self.broker.lock().clone().filter(|address| !self.core.metadata.should_avoid(address));
        let address = match cached {
            Some(address) => address,
            None => {
                let selected = self.core.metadata.find_live_broker().await?;
                self.broker.lock().insert(selected).clone()
            }
        };
        let timeout = ms(self.core.config.request_timeout_ms) + wait;
        let response = Box::pin(self.core.connections.call(&address, timeout, call));
        let response = self.core.metadata.abandon_if_cut_off(&address, response).await;
        let needs_other_broker = |code: ErrorCode| code.retriable() || may_come_from_proxy(code);
        if response.as_ref().is_err_and(|failure| needs_other_broker(failure.error.code)) {
            self.core.connections.mark_unhealthy(&address);
            self.broker.lock().take_if(|current| *current == address);
        }
        response
    }

    /// Makes the next RPC prefer another broker.
    pub(super) fn switch_broker(&self) {
        let address = self.broker.lock().take();
        if let Some(address) = address {
            self.core.connections.mark_unhealthy(&address);
        }
    }

    fn is_transient(&self, error: &ClientError) -> bool {
        error.retriable() || (may_come_from_proxy(error.code()) && self.has_succeeded.load(Ordering::Relaxed))
    }

    /// Repeats `attempt` with backoff until it succeeds or fails with a non-retriable error.
    async fn retry_indefinitely<T, Fut>(&self, attempt: impl Fn() -> Fut) -> Result<T, ClientError>
    where
        Fut: Future<Output = Result<T, ClientError>>,
    {
        let (core, mut backoff) = (&self.core, Backoff::default());
        loop {
            let error = match attempt().await {
                Ok(response) => {
                    self.has_succeeded.store(true, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error) if self.is_transient(&error) => error.into_api(),
                Err(error) => return Err(error),
            };
            if backoff.attempts() == 0 {
                log_retry(&self.queue, &error);
            }
            tokio::time::sleep(backoff.next_delay(&core.config.retry, &core.random, error.retry_after_ms))
                .await;
        }
    }
}

/// Returns true for the non-retriable codes that a proxy's HTTP error, such as 404 or 403, is converted to.
pub(super) fn may_come_from_proxy(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::UnsupportedVersion | ErrorCode::Internal)
}

fn log_retry(group: &str, error: &ApiError) {
    let (is_expected, error) = (error.retriable(), format!("{error:#}"));
    if is_expected {
        tracing::debug!(group, error, "queue is unavailable, retrying");
    } else {
        tracing::warn!(group, error, "unexpected response from a broker or proxy, retrying");
    }
}
