//! What a broker may say about the cluster: before it has joined, or without a majority of the metadata voters, it may be wrong.

use std::time::Duration;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::Access;

/// When to ask again a broker that does not know yet.
const RETRY_AFTER_MS: u32 = 200;

/// Why this broker can only say that there was none.
pub(crate) struct Doubt(String);

impl Doubt {
    /// Turns "there is none" into "not known".
    pub(crate) fn about(&self, error: &ApiError) -> ApiError {
        ApiError::new(ErrorCode::NotReady, format!("{}, as far as this broker knows", error.message))
            .reason(self.0.clone())
            .retry_after_ms(RETRY_AFTER_MS)
    }
}

/// That there is none, as sure as this broker is of it.
pub(crate) fn told(error: ApiError, doubt: Option<&Doubt>) -> ApiError {
    match doubt {
        Some(doubt) => doubt.about(&error),
        None => error,
    }
}

impl Access {
    /// Age of what this broker knows about topics, groups and brokers; `None` while it is current.
    #[must_use]
    pub fn stale_for(&self) -> Option<Duration> {
        let metadata = &self.parts().metadata;
        let lost_for = metadata.quorum().lost_for;
        // Until a broker has joined its cluster again, it only knows what it knew when it stopped.
        lost_for.or_else(|| (!metadata.is_joined()).then(|| self.started.elapsed()))
    }

    /// Fails until this broker has found its cluster: it can say neither that a topic exists nor that it does not.
    ///
    /// # Errors
    /// `NotReady`, with what it waits for.
    pub fn check_joined(&self) -> Result<(), ApiError> {
        let metadata = &self.parts().metadata;
        if metadata.is_joined() || metadata.knows_own_disk(&metadata.image()) {
            return Ok(());
        }
        let message = format!("broker {} has not joined its cluster yet", self.me);
        Err(ApiError::new(ErrorCode::NotReady, message)
            .reason(self.waits_for())
            .retry_after_ms(RETRY_AFTER_MS))
    }

    /// What a broker that has not joined its cluster waits for.
    pub(crate) fn waits_for(&self) -> String {
        match self.parts().metadata.waits_for() {
            what if what.is_empty() => "the broker has just started".to_owned(),
            what => format!("the broker is waiting for {what}"),
        }
    }

    /// What there is to doubt about this broker's knowledge; `None` while it is current.
    pub(crate) fn doubt(&self) -> Option<Doubt> {
        self.stale_for().map(|_| self.why_in_doubt())
    }

    fn why_in_doubt(&self) -> Doubt {
        let metadata = &self.parts().metadata;
        Doubt(metadata.quorum().trouble().unwrap_or_else(|| match metadata.is_joined() {
            true => "this broker's metadata is lagging behind the cluster".to_owned(),
            false => self.waits_for(),
        }))
    }

    /// Turns "there is none" into "not known", if this broker's knowledge is old.
    pub(crate) fn in_doubt(&self, error: ApiError) -> ApiError {
        let denies = matches!(
            error.code,
            ErrorCode::UnknownTopic
                | ErrorCode::UnknownPartition
                | ErrorCode::UnknownBroker
                | ErrorCode::UnknownGroup
        );
        if denies { told(error, self.doubt().as_ref()) } else { error }
    }

    /// Turns "there is none" into "not known".
    pub(crate) fn as_far_as_known(&self, error: &ApiError) -> ApiError {
        self.why_in_doubt().about(error)
    }
}
