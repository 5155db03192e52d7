//! The client's retry loop: exponential backoff with jitter, bounded by a deadline.

use std::time::Duration;

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::config::RetryConfig;
use crate::error::CallFailure;
use crate::random::Random;

/// How long a call is retried while it fails with `NotEnoughBrokers`. A restarting broker is back within this
/// time, and waiting longer will not add brokers.
const BROKERS_COME_BACK: Duration = Duration::from_secs(10);

/// Counts failed attempts and computes the backoff before the next one.
#[derive(Debug, Clone, Default)]
pub(crate) struct Backoff {
    attempts: u32,
}

impl Backoff {
    /// Returns the number of failed attempts so far.
    pub(crate) fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Resets the backoff after a success.
    pub(crate) fn reset(&mut self) {
        self.attempts = 0;
    }

    /// Records a failure and returns the delay before the next attempt. The upper bound doubles from
    /// `backoff_ms` to `backoff_max_ms`. The delay is chosen at random from the upper half of that bound, so
    /// that clients do not retry in lockstep, and is never shorter than the broker's `retry_after_ms`.
    pub(crate) fn next(&mut self, config: &RetryConfig, random: &Random, retry_after_ms: u32) -> Duration {
        let doubled = u64::from(config.backoff_ms).saturating_mul(1 << self.attempts.min(20));
        let ceiling = doubled.min(u64::from(config.backoff_max_ms));
        self.attempts = self.attempts.saturating_add(1);
        let wait = ceiling - random.below(ceiling / 2 + 1);
        Duration::from_millis(wait.max(u64::from(retry_after_ms)))
    }
}

/// Determines when a failed call may be retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// The call is read-only. Retry it after any retriable failure.
    Always,
    /// The call modifies state but is idempotent. Retry it after any retriable failure. Its outcome may be
    /// unknown.
    Idempotent,
    /// The call modifies state, and brokers detect duplicates. Retry it after any retriable failure, but send
    /// it to only one broker at a time, because concurrent copies would block each other.
    Recognised,
    /// The call modifies state. Retry it only if the failed attempt definitely had no effect.
    IfDefinite,
}

/// Runs `call` until it succeeds, fails permanently, or the deadline passes.
pub(crate) async fn retry<T, F, Fut>(
    config: &RetryConfig,
    random: &Random,
    deadline: Instant,
    repeat: Repeat,
    mut call: F,
) -> Result<T, CallFailure>
where
    F: FnMut(u32) -> Fut,
    Fut: Future<Output = Result<T, CallFailure>>,
{
    let (mut too_few_since, mut backoff) = (None, Backoff::default());
    let mut all_definite = true;
    loop {
        let mut failure = match call(backoff.attempts()).await {
            Ok(answer) => return Ok(answer),
            Err(failure) => failure,
        };
        // A definite rejection does not resolve an earlier attempt whose outcome is unknown.
        all_definite &= failure.definite;
        failure.definite = all_definite;
        let may_repeat = failure.definite || repeat != Repeat::IfDefinite;
        let code = failure.error.code;
        let in_vain = code == ErrorCode::NotEnoughBrokers
            && too_few_since.get_or_insert_with(Instant::now).elapsed() >= BROKERS_COME_BACK;
        if !may_repeat || !code.retriable() || in_vain || backoff.attempts() >= config.retries {
            return Err(told(failure, repeat));
        }
        let wait = backoff.next(config, random, failure.error.retry_after_ms);
        if Instant::now() + wait >= deadline {
            return Err(told(failure, repeat));
        }
        tokio::time::sleep(wait).await;
    }
}

fn told(failure: CallFailure, repeat: Repeat) -> CallFailure {
    match repeat {
        Repeat::Always => CallFailure::definite(unanswered(failure.error)),
        Repeat::Idempotent | Repeat::Recognised | Repeat::IfDefinite => failure,
    }
}

/// Converts the error of a read-only request that got no response. Such a request has no side effects, so an
/// unknown outcome becomes `Unavailable`.
pub(crate) fn unanswered(error: ApiError) -> ApiError {
    if error.definite() {
        return error;
    }
    ApiError { code: ErrorCode::Unavailable, ..error }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_question_without_an_answer_has_no_unknown_outcome() {
        let silent = ApiError::new(ErrorCode::OutcomeUnknown, "broker a:1 did not respond").retry_after_ms(7);
        let told = unanswered(silent.clone());
        assert_eq!((told.code, &told.message), (ErrorCode::Unavailable, &silent.message));
        assert!(told.retriable() && told.definite());
        let refused = ApiError::new(ErrorCode::UnknownTopic, "topic does not exist");
        assert_eq!(unanswered(refused.clone()), refused);
    }

    #[test]
    fn a_change_without_an_answer_has_an_unknown_outcome() {
        let silent =
            CallFailure::unknown(ApiError::new(ErrorCode::OutcomeUnknown, "broker a:1 did not respond"));
        assert!(told(silent.clone(), Repeat::Always).definite);
        for change in [Repeat::Idempotent, Repeat::IfDefinite] {
            assert!(!told(silent.clone(), change).definite, "{change:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_does_not_undo_an_attempt_without_an_answer() {
        let config = RetryConfig::default();
        let deadline = Instant::now() + Duration::from_secs(60);
        let silent =
            CallFailure::unknown(ApiError::new(ErrorCode::OutcomeUnknown, "broker a:1 did not respond"));
        let refused = CallFailure::definite(ApiError::new(ErrorCode::UnknownTopic, "topic does not exist"));
        let answers = [silent, refused.clone()];
        for (first, definite) in [(0, false), (1, true)] {
            let call = |attempt: u32| {
                let answer = answers[first + attempt as usize].clone();
                async move { Err::<(), _>(answer) }
            };
            let random = Random::new(Some(1));
            let failure = retry(&config, &random, deadline, Repeat::Idempotent, call).await.unwrap_err();
            assert_eq!((failure.error, failure.definite), (refused.error.clone(), definite));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_waits_a_minute_for_brokers_that_are_not_there() {
        let begun = Instant::now();
        let starts_within = 2 * BROKERS_COME_BACK;
        let call = |_| async move {
            let code = if begun.elapsed() < starts_within {
                ErrorCode::Unavailable
            } else {
                ErrorCode::NotEnoughBrokers
            };
            Err::<(), _>(CallFailure::definite(ApiError::new(code, "the topic requires 5 replicas")))
        };
        let deadline = begun + Duration::from_secs(60);
        let random = Random::new(Some(1));
        let refused = retry(&RetryConfig::default(), &random, deadline, Repeat::IfDefinite, call).await;
        assert_eq!(refused.unwrap_err().error.code, ErrorCode::NotEnoughBrokers);
        let waited = begun.elapsed() - starts_within;
        assert!(waited >= BROKERS_COME_BACK && waited < 2 * BROKERS_COME_BACK, "{waited:?}");
    }

    proptest! {
        #[test]
        fn a_wait_stays_between_half_and_all_of_its_ceiling(
            seed: u64, base in 1_u32..10_000, factor in 1_u32..1_000, tries in 0_u32..40, asked in 0_u32..5_000,
        ) {
            let config = RetryConfig { backoff_ms: base, backoff_max_ms: base.saturating_mul(factor), ..RetryConfig::default() };
            let random = Random::new(Some(seed));
            let mut backoff = Backoff { attempts: tries };
            let wait = backoff.next(&config, &random, asked).as_millis();
            let ceiling = u128::from(base).saturating_mul(1 << tries.min(20)).min(u128::from(config.backoff_max_ms));
            prop_assert!(wait <= ceiling.max(u128::from(asked)));
            prop_assert!(wait >= u128::from(asked));
            prop_assert!(wait >= ceiling / 2);
            prop_assert_eq!(backoff.attempts(), tries + 1);
        }
    }
}
