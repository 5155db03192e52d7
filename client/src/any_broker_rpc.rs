//! RPCs that any broker can serve: broker selection, hedging and retries.

use std::any::Any;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tonic::{Response, Status};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::connection_pool::CheckedOutConnection;
use crate::error::{CallFailure, ClientError};
use crate::hedged_requests::{self, HedgeDelayAndTimeout};
use crate::retry::{RetryCondition, retry};
use crate::shared_client_state::ClientCore;
use crate::time::ms;

/// Sends an RPC to any available broker. See [`ClientCore::call_any_broker`].
macro_rules! call_any_broker {
    ($core:expr, $repeat:ident, $service:ident.$call:ident($request:expr) $(, $wait:expr)?) => {{
        let wait = std::time::Duration::ZERO $(+ $wait)?;
        let call = |connection: crate::connection_pool::CheckedOutConnection, request| async move {
            connection.$service().$call(request).await
        };
        $core.call_any_broker(crate::retry::RetryCondition::$repeat, wait, call, $request).await
    }};
}

pub(crate) use call_any_broker;

/// A response of any type. Hedging and retries handle responses in this form, so that their code is compiled once
/// and not for every RPC.
type UntypedResponse = Box<dyn Any + Send>;
type UntypedAttempt<'a> = BoxFuture<'a, Result<Response<UntypedResponse>, Status>>;
type UntypedCall<'a> = Box<dyn Fn(CheckedOutConnection) -> UntypedAttempt<'a> + Send + Sync + 'a>;

/// Timeouts for a single attempt and for the whole call, including retries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallTimeouts {
    pub(crate) attempt: Duration,
    pub(crate) total: Duration,
}

/// The broker to try first for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FirstBrokerPreference {
    Any,
    /// The consumer group coordinator, if it is known.
    Coordinator,
}

impl ClientCore {
    /// Returns the ID and address of the consumer group coordinator, unless it is unknown or recently failed
    /// to respond.
    pub(crate) fn coordinator(&self) -> Option<(u32, String)> {
        let id = self.coordinator.preferred_broker(Instant::now())?;
        Some((id, self.metadata.view().brokers.get(&id)?.address.clone()))
    }

    /// Triggers automatic creation of a topic (`topics.auto_create`) and returns whether the topic exists
    /// afterwards.
    ///
    /// Brokers create a topic on the first produce request for it. Records cannot be partitioned before the
    /// partition count is known, so this sends a request without records, which the broker rejects.
    pub(crate) async fn try_auto_create_topic(&self, topic: &str) -> bool {
        let empty_produce =
            pb::PartitionProduce { topic: topic.to_owned(), ..pb::PartitionProduce::default() };
        let timeout_ms = self.config.request_timeout_ms;
        let request = pb::ProduceRequest {
            partitions: vec![empty_produce],
            timeout_ms,
            ..pb::ProduceRequest::default()
        };
        let response = call_any_broker!(self, IfDefinite, broker.produce(request));
        let rejection = response.ok().and_then(|response| response.results.into_iter().next()?.error);
        rejection.is_some_and(|error| ApiError::from(error).code != ErrorCode::UnknownTopic)
    }

    /// Sends a request to any broker, failing over to another broker on retry. `wait` is the time that the
    /// broker may spend on the request, and is added to the timeout.
    pub(crate) fn call_any_broker<'a, Q, T, F, Fut>(
        &'a self,
        policy: RetryCondition,
        wait: Duration,
        call: F,
        request: Q,
    ) -> BoxFuture<'a, Result<T, ClientError>>
    where
        Q: Clone + Send + Sync + 'a,
        T: Send + 'static,
        F: Fn(CheckedOutConnection, Q) -> Fut + Send + Sync + 'a,
        Fut: Future<Output = Result<Response<T>, Status>> + Send + 'a,
    {
        let attempt_timeout = ms(self.config.request_timeout_ms) + wait;
        let timeouts = CallTimeouts { attempt: attempt_timeout, total: attempt_timeout * 3 };
        let call = move |connection| call(connection, request.clone());
        self.call_any_broker_with_timeouts(timeouts, policy, FirstBrokerPreference::Any, call)
    }

    /// Like `call_any_broker`, but with explicit timeouts.
    ///
    /// A request that is safe to duplicate is hedged: it is also sent to the next broker as soon as one is
    /// slow. Any other request is sent to a single broker that has just responded to a probe, because its
    /// outcome would be unknown if it were sent to a stalled broker.
    pub(crate) fn call_any_broker_with_timeouts<'a, T, F, Fut>(
        &'a self,
        timeouts: CallTimeouts,
        policy: RetryCondition,
        preferred: FirstBrokerPreference,
        call: F,
    ) -> BoxFuture<'a, Result<T, ClientError>>
    where
        T: Send + 'static,
        F: Fn(CheckedOutConnection) -> Fut + Send + Sync + 'a,
        Fut: Future<Output = Result<Response<T>, Status>> + Send + 'a,
    {
        let call = Box::new(move |connection| erase_response_type(call(connection).boxed()));
        restore_response_type(self.call_untyped(timeouts, policy, preferred, call))
    }

    fn call_untyped<'a>(
        &'a self,
        timeouts: CallTimeouts,
        policy: RetryCondition,
        preferred: FirstBrokerPreference,
        call: UntypedCall<'a>,
    ) -> BoxFuture<'a, Result<UntypedResponse, ClientError>> {
        Box::pin(async move {
            let call = &|connection| call(connection);
            let attempt = |attempt_index: u32| async move {
                match policy {
                    RetryCondition::Always | RetryCondition::Idempotent => {
                        let coordinator = self.coordinator().filter(|_| {
                            preferred == FirstBrokerPreference::Coordinator && attempt_index == 0
                        });
                        let first = self.call_hedged(timeouts.attempt, coordinator, call).await?;
                        if !matches!(policy, RetryCondition::Always) {
                            return Ok(first.1);
                        }
                        // An impaired broker may be cut off, and its response outdated.
                        let query = || self.call_hedged(timeouts.attempt, None, call);
                        Ok(self.metadata.repeat_while_impaired(first, query).await.1)
                    }
                    RetryCondition::Deduplicated | RetryCondition::IfDefinite => {
                        let address = self.metadata.find_live_broker().await.map_err(not_sent_failure)?;
                        let response = self.connections.call(&address, timeouts.attempt, call);
                        self.metadata.abandon_if_cut_off(&address, response).await
                    }
                }
            };
            let deadline = Instant::now() + timeouts.total;
            Ok(retry(&self.config.retry, &self.random, deadline, policy, attempt).await?)
        })
    }

    /// Sends a hedged request to the brokers one after another, starting with the coordinator if one is
    /// given. Returns the address of the broker that responded, and its response.
    pub(crate) async fn call_hedged<T, F, Fut>(
        &self,
        attempt_timeout: Duration,
        coordinator: Option<(u32, String)>,
        call: &F,
    ) -> Result<(String, T), CallFailure>
    where
        F: Fn(CheckedOutConnection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let mut addresses = self.metadata.addresses();
        if let Some((_, coordinator_address)) = &coordinator {
            addresses.retain(|address| address != coordinator_address);
            addresses.insert(0, coordinator_address.clone());
        }
        let timing = HedgeDelayAndTimeout { hedge_delay: HEDGE_DELAY, attempt_timeout };
        let result = hedged_requests::first_response(&self.connections, addresses, timing, call).await;
        if let Some((id, coordinator_address)) = coordinator {
            let coordinator_responded = match &result {
                Ok((address, _)) => *address == coordinator_address,
                Err(failure) => !failure.error.retriable(),
            };
            if !coordinator_responded {
                self.coordinator.avoid(id, Instant::now());
            }
        }
        result
    }
}

fn erase_response_type<T: Send + 'static>(
    attempt: BoxFuture<'_, Result<Response<T>, Status>>,
) -> UntypedAttempt<'_> {
    Box::pin(async move { Ok(attempt.await?.map(|message| Box::new(message) as UntypedResponse)) })
}

#[expect(clippy::expect_used, reason = "the only caller erases and restores the same type")]
fn restore_response_type<T: 'static>(
    call: BoxFuture<'_, Result<UntypedResponse, ClientError>>,
) -> BoxFuture<'_, Result<T, ClientError>> {
    Box::pin(
        async move { Ok(*call.await?.downcast().expect("the response should have the type of its RPC")) },
    )
}

/// Delay before a request is also sent to the next broker. Longer than most responses take, even those that
/// need an RPC between brokers.
const HEDGE_DELAY: Duration = Duration::from_millis(500);

/// Converts a failed broker probe into a definite failure: the actual request was never sent, so it had no
/// effect.
pub(crate) fn not_sent_failure(failure: CallFailure) -> CallFailure {
    if failure.definite {
        return failure;
    }
    let error =
        ApiError::new(ErrorCode::ConnectionFailed, "no broker responded, so the request was not sent")
            .reason(format!("{:#}", failure.error));
    CallFailure::definite(error)
}
