//! Calls that any broker answers: which is asked first, and when the next.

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

/// Makes a call of the protocol through any broker: see [`ClientCore::any_broker`].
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

/// Time for one attempt and for all of them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Patience {
    pub(crate) attempt: Duration,
    pub(crate) whole: Duration,
}

/// Which broker a question goes to first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum First {
    Any,
    /// The one that coordinates consumer groups, as far as it is known.
    Coordinator,
}

impl ClientCore {
    /// The broker that coordinates consumer groups, with its address, if it is known and worth asking.
    pub(crate) fn coordinator(&self) -> Option<(u32, String)> {
        let id = self.coordinator.broker(Instant::now())?;
        Some((id, self.metadata.view().brokers.get(&id)?.address.clone()))
    }

    /// Makes brokers create a topic that is about to be written, if they do that (`topics.auto_create`). True if it exists then.
    ///
    /// They create it for the first write. This one has no records, because their partition is not known yet, and is refused.
    pub(crate) async fn is_made_for_writing(&self, topic: &str) -> bool {
        let first = pb::PartitionProduce { topic: topic.to_owned(), ..pb::PartitionProduce::default() };
        let timeout_ms = self.config.request_timeout_ms;
        let request =
            pb::ProduceRequest { partitions: vec![first], timeout_ms, ..pb::ProduceRequest::default() };
        let answer = ask!(self, IfDefinite, broker.produce(request));
        let refusal = answer.ok().and_then(|answer| answer.results.into_iter().next()?.error);
        refusal.is_some_and(|error| ApiError::from(error).code != ErrorCode::UnknownTopic)
    }

    /// Calls one broker, the next attempt another one. `wait` is time that the broker itself may take.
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

    /// The same with bounds of its own.
    ///
    /// A question goes to the next broker as soon as one is slow. A change goes to one broker only, which has just answered:
    /// sent to a stopped one, nobody could say whether it was made.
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

    /// Asks all brokers in turn, the coordinator before the others if there is one.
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

/// Time for one broker until the next is asked as well: longer than most answers take, even those for which brokers ask each
/// other.
const HEAD_START: Duration = Duration::from_millis(500);

/// No broker was found to send a change to, so nothing was changed.
fn unsent(failure: CallFailure) -> CallFailure {
    if failure.definite {
        return failure;
    }
    let error =
        ApiError::new(ErrorCode::ConnectionFailed, "no broker responded, so the request was not sent")
            .reason(format!("{:#}", failure.error));
    CallFailure::definite(error)
}
