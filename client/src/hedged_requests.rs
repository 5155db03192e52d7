//! Hedged requests: the same request is sent to the next broker as soon as one fails or is slow, and the
//! first response wins.

use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tonic::{Response, Status};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::connection_pool::{CheckedOutConnection, ConnectionPool};
use crate::error::CallFailure;

/// An invalid topic name, used to request metadata for no topics. An empty list would request all topics.
pub(crate) const NO_TOPIC: &str = ".";

/// Per-broker timing of a hedged request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HedgeDelayAndTimeout {
    /// Delay before the request is also sent to the next broker, so that a stalled broker does not delay the
    /// response.
    pub(crate) hedge_delay: Duration,
    /// Timeout for the request to one broker.
    pub(crate) attempt_timeout: Duration,
}

/// Sends a hedged request to `addresses` in order. Returns the address of the first broker to respond
/// successfully, and its response. Use it only for requests that several brokers can safely receive.
///
/// # Errors
/// Returns a broker's permanent rejection, or the last failure if all brokers fail. The failure is definite
/// only if every attempt failed definitely. If an older broker lacks the call, its failure takes precedence, so
/// that the caller can use an older call while another broker is down.
pub(crate) async fn first_response<T, F, Fut>(
    connections: &ConnectionPool,
    addresses: Vec<String>,
    timing: HedgeDelayAndTimeout,
    call: F,
) -> Result<(String, T), CallFailure>
where
    F: Fn(CheckedOutConnection) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let call = &call;
    let (mut remaining, mut pending_addresses) = (addresses.into_iter(), Vec::new());
    let mut calls = FuturesUnordered::new();
    let (mut last_failure, mut all_definite) = (None::<CallFailure>, true);
    let mut unsupported = Vec::<(String, CallFailure)>::new();
    loop {
        if let Some(address) = remaining.next() {
            pending_addresses.push(address.clone());
            calls.push(async move {
                let result = connections.call(&address, timing.attempt_timeout, call).await;
                (address, result)
            });
        }
        let Ok(next) = tokio::time::timeout(timing.hedge_delay, calls.next()).await else { continue };
        let Some((address, result)) = next else {
            let last = last_failure.unwrap_or_else(|| CallFailure::definite(no_address_error()));
            if last.error.code != ErrorCode::UnsupportedVersion {
                for (address, failure) in unsupported {
                    if is_broker(connections, &address, timing.attempt_timeout).await {
                        return Err(CallFailure { definite: all_definite, ..failure });
                    }
                }
            }
            return Err(last);
        };
        pending_addresses.retain(|other| *other != address);
        match result {
            Ok(response) => {
                pending_addresses.iter().for_each(|slow| connections.mark_unhealthy(slow));
                return Ok((address, response));
            }
            // The outcome is unknown on brokers that have not responded yet.
            Err(failure) if is_permanent_rejection(&failure) => {
                return Err(CallFailure { definite: all_definite && calls.is_empty(), ..failure });
            }
            Err(failure) => {
                all_definite &= failure.definite;
                if failure.error.code == ErrorCode::UnsupportedVersion {
                    unsupported.push((address, failure.clone()));
                }
                last_failure = Some(CallFailure { definite: all_definite, ..failure });
            }
        }
    }
}

/// Distinguishes an older broker from another service, which also reports every call as unimplemented.
fn is_broker<'a>(
    connections: &'a ConnectionPool,
    address: &'a str,
    timeout: Duration,
) -> BoxFuture<'a, bool> {
    let request = pb::GetMetadataRequest { topics: vec![NO_TOPIC.to_owned()] };
    let call =
        |connection: CheckedOutConnection| async move { connection.broker().get_metadata(request).await };
    Box::pin(async move { connections.call(address, timeout, call).await.is_ok() })
}

/// Returns true for a rejection that every other broker would also return. An address that speaks a different
/// protocol, or an internal error on one broker, says nothing about the other brokers.
fn is_permanent_rejection(failure: &CallFailure) -> bool {
    let code = failure.error.code;
    failure.definite && !code.retriable() && code != ErrorCode::UnsupportedVersion
}

pub(crate) fn no_address_error() -> ApiError {
    ApiError::new(ErrorCode::ConnectionFailed, "no broker address is known")
}
