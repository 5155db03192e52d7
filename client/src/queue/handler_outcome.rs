//! The outcome of processing a queue record, as returned by a handler.

use std::fmt::Display;
use std::time::Duration;

/// Maximum length in characters of a failure reason. Longer reasons are truncated, because brokers store only
/// the beginning.
const MAX_REASON_CHARS: usize = 1_000;

/// The outcome of processing a queue record.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// Acknowledge the record: it was processed successfully.
    Done,
    /// Release the record without counting a failure. It is redelivered to any worker after this delay.
    Release(Duration),
    /// Processing failed for this reason (nack). The record is redelivered after the queue's retry backoff,
    /// unless it has reached the maximum number of attempts.
    Failed(String),
    /// The record can never be processed, for this reason. It is dead-lettered immediately. If the queue has
    /// no dead-letter topic, the record fails instead.
    Rejected(String),
}

impl Outcome {
    pub(crate) fn truncate_reason(self) -> Self {
        let truncate = |reason: String| reason.chars().take(MAX_REASON_CHARS).collect();
        match self {
            Self::Failed(reason) => Self::Failed(truncate(reason)),
            Self::Rejected(reason) => Self::Rejected(truncate(reason)),
            Self::Done | Self::Release(_) => self,
        }
    }
}

/// A valid return type for a handler of [`QueueWorker::run`](super::QueueWorker::run): `()`, an [`Outcome`],
/// or a `Result` of either with any error that implements `Display`.
pub trait IntoOutcome {
    /// Converts the handler's return value into the record's outcome.
    fn into_outcome(self) -> Outcome;
}

impl IntoOutcome for () {
    fn into_outcome(self) -> Outcome {
        Outcome::Done
    }
}

impl IntoOutcome for Outcome {
    fn into_outcome(self) -> Outcome {
        self
    }
}

impl<T: IntoOutcome, E: Display> IntoOutcome for Result<T, E> {
    fn into_outcome(self) -> Outcome {
        match self {
            Ok(outcome) => outcome.into_outcome(),
            // Many error types print their cause chain only in the alternate format.
            Err(error) => Outcome::Failed(format!("{error:#}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handler_return_values_convert_to_outcomes() {
        assert_eq!(().into_outcome(), Outcome::Done);
        assert_eq!(Ok::<(), String>(()).into_outcome(), Outcome::Done);
        assert_eq!(Err::<(), _>("no paper").into_outcome(), Outcome::Failed("no paper".into()));
        let busy = anyhow::anyhow!("busy").context("printing");
        assert_eq!(Err::<Outcome, _>(busy).into_outcome(), Outcome::Failed("printing: busy".into()));
        let rejected = Outcome::Rejected("no amount".into());
        assert_eq!(Ok::<_, String>(rejected.clone()).into_outcome(), rejected);
    }
}
