//! Handling of stale metadata. A broker that has not joined its cluster, or cannot reach a majority of the
//! metadata voters, reports `NotReady` instead of a not-found error that may be wrong.

use std::time::Duration;

use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::AccessLayer;

/// Retry delay reported to clients while this broker's metadata may be stale.
const RETRY_AFTER_MS: u32 = 200;

/// The reason why the local metadata may be stale. Used to turn not-found errors into `NotReady`.
pub(crate) struct StaleMetadataReason(String);

impl StaleMetadataReason {
    /// Converts a not-found error into a retriable `NotReady` error.
    pub(crate) fn to_not_ready(&self, error: &ApiError) -> ApiError {
        ApiError::new(ErrorCode::NotReady, format!("{}, as far as this broker knows", error.message))
            .reason(self.0.clone())
            .retry_after_ms(RETRY_AFTER_MS)
    }
}

/// Converts a not-found error into `NotReady` if `stale` is set, and returns it unchanged otherwise.
pub(crate) fn qualify_not_found(error: ApiError, stale: Option<&StaleMetadataReason>) -> ApiError {
    match stale {
        Some(stale) => stale.to_not_ready(&error),
        None => error,
    }
}

impl AccessLayer {
    /// How long this broker's metadata has been stale, or `None` if it is current.
    #[must_use]
    pub fn stale_for(&self) -> Option<Duration> {
        let metadata = &self.deps().metadata;
        let lost_for = metadata.quorum().lost_for;
        // Until a restarted broker has rejoined its cluster, it only has the metadata from before it stopped.
        lost_for.or_else(|| (!metadata.is_joined()).then(|| self.started.elapsed()))
    }

    /// Waits until the local metadata includes every acknowledged change. Call it before deriving a change
    /// from that metadata.
    ///
    /// # Errors
    /// `NoQuorum`.
    pub fn require_current_metadata(&self, deadline: Instant) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(self.deps().metadata.refresh(deadline).map_err(|_| {
            ApiError::new(ErrorCode::NoQuorum, "this broker cannot confirm that its metadata is current")
                .reason("nothing was changed")
                .hint("start the missing brokers: a majority of the metadata voters must be running")
                .retry_after_ms(RETRY_AFTER_MS)
        }))
    }

    /// Fails until this broker has joined its cluster, because until then it cannot tell whether a topic
    /// exists.
    ///
    /// # Errors
    /// `NotReady`, with a reason that says what the broker is waiting for.
    pub fn check_joined(&self) -> Result<(), ApiError> {
        let metadata = &self.deps().metadata;
        if metadata.is_joined() || metadata.has_own_incarnation(&metadata.image()) {
            return Ok(());
        }
        let message = format!("broker {} has not joined its cluster yet", self.broker_id);
        Err(ApiError::new(ErrorCode::NotReady, message)
            .reason(self.join_wait_reason())
            .retry_after_ms(RETRY_AFTER_MS))
    }

    /// Waits until a restarted broker has current metadata, but only for twice the time in which it would withdraw.
    pub fn wait_until_rejoined(&self) -> BoxFuture<'_, ()> {
        const FAILURE_TIMEOUTS: u32 = 10;
        let deadline =
            self.started + Duration::from_millis(self.deps().config.peer.dead_ms) * FAILURE_TIMEOUTS;
        Box::pin(async move {
            drop(tokio::time::timeout_at(deadline, self.deps().metadata.wait_until_joined()).await)
        })
    }

    /// Describes why this broker has not joined its cluster yet.
    pub(crate) fn join_wait_reason(&self) -> String {
        match self.deps().metadata.wait_reason() {
            awaited if awaited.is_empty() => "the broker has just started".to_owned(),
            awaited => format!("the broker is waiting for {awaited}"),
        }
    }

    /// The reason why this broker's metadata may be stale, or `None` if it is current.
    pub(crate) fn stale_metadata(&self) -> Option<StaleMetadataReason> {
        self.stale_for().map(|_| self.staleness_reason())
    }

    fn staleness_reason(&self) -> StaleMetadataReason {
        let metadata = &self.deps().metadata;
        StaleMetadataReason(metadata.quorum().describe_problem().unwrap_or_else(
            || match metadata.is_joined() {
                true => "this broker's metadata is lagging behind the cluster".to_owned(),
                false => self.join_wait_reason(),
            },
        ))
    }

    /// Converts a not-found error into `NotReady` if this broker's metadata is stale. Other errors are
    /// returned unchanged.
    pub(crate) fn not_ready_if_stale(&self, error: ApiError) -> ApiError {
        let is_not_found = matches!(
            error.code,
            ErrorCode::UnknownTopic
                | ErrorCode::UnknownPartition
                | ErrorCode::UnknownBroker
                | ErrorCode::UnknownMirror
                | ErrorCode::UnknownGroup
        );
        if is_not_found { qualify_not_found(error, self.stale_metadata().as_ref()) } else { error }
    }

    /// Unconditionally converts a not-found error into `NotReady`, with the reason why the metadata may be
    /// stale.
    pub(crate) fn stale_metadata_error(&self, error: &ApiError) -> ApiError {
        self.staleness_reason().to_not_ready(error)
    }
}
