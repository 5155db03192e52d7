//! RPCs that any broker can serve: broker selection, hedging and retries.

use std::time::Duration;

use tokio::time::Instant;
use tonic::{Response, Status};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::connection::Connection;
use crate::core::ClientCore;
use crate::error::{CallFailure, ClientError};
use crate::race::{self, Pace};
use crate::retry::{Repeat, retry};
use crate::time::ms;

/// Sends an RPC to any available broker. See [`ClientCore::call_any_broker`].
macro_rules! ask {
    ($core:expr, $repeat:ident, $service:ident.$call:ident($request:expr) $(, $wait:expr)?) => {{
        let wait = std::time::Duration::ZERO $(+ $wait)?;
        let call = |connection: crate::connection::Connection, request| async move {
            connection.$service().$call(request).await
        };
        $core.any_broker(crate::retry::Repeat::$repeat, wait, call, $request).await
    }};
}

pub(crate) use ask;

/// Timeouts for a single attempt and for the whole call, including retries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Patience {
    pub(crate) attempt: Duration,
    pub(crate) whole: Duration,
}

/// The broker to try first for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum First {
    Any,
    /// The consumer group coordinator, if it is known.
    Coordinator,
}

impl ClientCore {
    /// Returns the ID and address of the consumer group coordinator, unless it is unknown or recently failed
    /// to respond.
    pub(crate) fn coordinator(&self) -> Option<(u32, String)> {
        let id = self.coordinator.broker(Instant::now())?;
        Some((id, self.metadata.view().brokers.get(&id)?.address.clone()))
    }

    /// Triggers automatic creation of a topic (`topics.auto_create`) and returns whether the topic exists
    /// afterwards.
    ///
    /// Brokers create a topic on the first produce request for it. Records cannot be partitioned before the
    /// partition count is known, so this sends a request without records, which the broker rejects.
    pub(crate) async fn is_made_for_writing(&self, topic: &str) -> bool {
        let first = pb::PartitionProduce { topic: topic.to_owned(), ..pb::PartitionProduce::default() };
        let timeout_ms = self.config.request_timeout_ms;
        let request =
            pb::ProduceRequest { partitions: vec![first], timeout_ms, ..pb::ProduceRequest::default() };
        let answer = ask!(self, IfDefinite, broker.produce(request));
        let refusal = answer.ok().and_then(|answer| answer.results.into_iter().next()?.error);
        refusal.is_some_and(|error| ApiError::from(error).code != ErrorCode::UnknownTopic)
    }

    /// Sends a request to any broker, failing over to another broker on retry. `wait` is the time that the
    /// broker may spend on the request, and is added to the timeout.
    pub(crate) async fn any_broker<Q, T, F, Fut>(
        &self,
        repeat: Repeat,
        wait: Duration,
        call: F,
        request: Q,
    ) -> Result<T, ClientError>
    where
        Q: Clone,
        F: Fn(Connection, Q) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let attempt = ms(self.config.request_timeout_ms) + wait;
        let patience = Patience { attempt, whole: attempt * 3 };
        let call = |connection| call(connection, request.clone());
        self.any_broker_within(patience, repeat, First::Any, call).await
    }

    /// Like `call_any_broker`, but with explicit timeouts.
    ///
    /// A request that is safe to duplicate is hedged: it is also sent to the next broker as soon as one is
    /// slow. Any other request is sent to a single broker that has just responded to a probe, because its
    /// outcome would be unknown if it were sent to a stalled broker.
    pub(crate) async fn any_broker_within<T, F, Fut>(
        &self,
        patience: Patience,
        repeat: Repeat,
        first: First,
        call: F,
    ) -> Result<T, ClientError>
    where
        F: Fn(Connection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let call = &call;
        let attempt = |number: u32| async move {
            match repeat {
                Repeat::Always | Repeat::Idempotent => {
                    let coordinator =
                        self.coordinator().filter(|_| first == First::Coordinator && number == 0);
                    self.ask(patience.attempt, coordinator, call).await
                }
                Repeat::Recognised | Repeat::IfDefinite => {
                    let address = self.metadata.living_broker().await.map_err(unsent)?;
                    self.connections.call(&address, patience.attempt, call).await
                }
            }
        };
        let deadline = Instant::now() + patience.whole;
        Ok(retry(&self.config.retry, &self.random, deadline, repeat, attempt).await?)
    }

    /// Sends a hedged request to the brokers one after another, starting with the coordinator if one is
    /// given.
    pub(crate) async fn ask<T, F, Fut>(
        &self,
        attempt: Duration,
        coordinator: Option<(u32, String)>,
        call: &F,
    ) -> Result<T, CallFailure>
    where
        F: Fn(Connection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let mut addresses = self.metadata.addresses();
        if let Some((_, first)) = &coordinator {
            addresses.retain(|address| address != first);
            addresses.insert(0, first.clone());
        }
        let pace = Pace { head_start: HEAD_START, attempt };
        let answer = race::first_answer(&self.connections, addresses, pace, call).await;
        if let Some((id, first)) = coordinator {
            let did_answer = match &answer {
                Ok((address, _)) => *address == first,
                Err(failure) => !failure.error.retriable(),
            };
            if !did_answer {
                self.coordinator.shun(id, Instant::now());
            }
        }
        answer.map(|(_, answer)| answer)
    }
}

/// Delay before a request is also sent to the next broker. Longer than most responses take, even those that
/// need an RPC between brokers.
const HEAD_START: Duration = Duration::from_millis(500);

/// Converts a failed broker probe into a definite failure: the actual request was never sent, so it had no
/// effect.
fn unsent(failure: CallFailure) -> CallFailure {
    if failure.definite {
        return failure;
    }
    let error =
        ApiError::new(ErrorCode::ConnectionFailed, "no broker responded, so the request was not sent")
            .reason(format!("{:#}", failure.error));
    CallFailure::definite(error)
}
