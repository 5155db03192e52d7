//! Sends many requests at a time, and decides which failures are worth a retry.

use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// Concurrent requests share commits of the metadata log.
const REQUESTS_IN_FLIGHT: usize = 16;
/// The number of ACLs, claims or validations in one request.
pub(crate) const BATCH_SIZE: usize = 1_000;

/// Returns the responses in order, or the first error.
pub(crate) fn send_all<'a, T: Send + 'a, E: Send + 'a>(
    requests: Vec<BoxFuture<'a, Result<T, E>>>,
) -> BoxFuture<'a, Result<Vec<T>, E>> {
    Box::pin(stream::iter(requests).buffered(REQUESTS_IN_FLIGHT).try_collect())
}

/// True if the error is caused by the cluster's availability instead of the request.
pub(crate) fn is_transient(error: &ApiError) -> bool {
    let is_rejection = matches!(error.code.http_status(), 400..=412);
    error.code == ErrorCode::Timeout || !error.definite() || error.retriable() && !is_rejection
}
