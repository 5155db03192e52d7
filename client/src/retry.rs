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
const NOT_ENOUGH_BROKERS_TIMEOUT: Duration = Duration::from_secs(10);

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
    pub(crate) fn next_delay(
        &mut self,
        config: &RetryConfig,
        random: &Random,
        retry_after_ms: u32,
    ) -> Duration {
        let doubled = u64::from(config.backoff_ms).saturating_mul(1 << self.attempts.min(20));
        let ceiling = doubled.min(u64::from(config.backoff_max_ms));
        self.attempts = self.attempts.saturating_add(1);
        let delay = ceiling - random.below(ceiling / 2 + 1);
        Duration::from_millis(delay.max(u64::from(retry_after_ms)))
    }
}

/// Determines when a failed call may be retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryCondition {
    /// The call is read-only. Retry it after any retriable failure.
    Always,
    /// The call modifies state but is idempotent. Retry it after any retriable failure. Its outcome may be
    /// unknown.
    Idempotent,
    /// The call modifies state, and brokers detect duplicates. Retry it after any retriable failure, but send
    /// it to only one broker at a time, because concurrent copies would block each other.
    Deduplicated,
    /// The call modifies state. Retry it only if the failed attempt definitely had no effect.
    IfDefinite,
}

/// Runs `call` until it succeeds, fails permanently, or the deadline passes.
pub(crate) async fn retry<T, F, Fut>(
    config: &RetryConfig,
    random: &Random,
    deadline: Instant,
    policy: RetryCondition,
    mut call: F,
) -> Result<T, CallFailure>
where
    F: FnMut(u32) -> Fut,
    Fut: Future<Output = Result<T, CallFailure>>,
{
    let (mut not_enough_brokers_since, mut backoff) = (None, Backoff::default());
    let mut all_definite = true;
    loop {
        let mut failure = match call(backoff.attempts()).await {
            Ok(response) => return Ok(response),
            Err(failure) => failure,
        };
        // A definite rejection does not resolve an earlier attempt whose outcome is unknown.
        all_definite &= failure.definite;
        failure.definite = all_definite;
        let may_retry = failure.definite || policy != RetryCondition::IfDefinite;
        let code = failure.error.code;
        let broker_wait_expired = code == ErrorCode::NotEnoughBrokers
            && not_enough_brokers_since.get_or_insert_with(Instant::now).elapsed()
                >= NOT_ENOUGH_BROKERS_TIMEOUT;
        if !may_retry || !code.retriable() || broker_wait_expired || backoff.attempts() >= config.retries {
            return Err(final_failure(failure, policy));
        }
        let delay = backoff.next_delay(config, random, failure.error.retry_after_ms);
        if Instant::now() + delay >= deadline {
            return Err(final_failure(failure, policy));
        }
        tokio::time::sleep(delay).await;
    }
}

fn final_failure(failure: CallFailure, policy: RetryCondition) -> CallFailure {
    match policy {
        RetryCondition::Always => CallFailure::definite(read_only_error(failure.error)),
        RetryCondition::Idempotent | RetryCondition::Deduplicated | RetryCondition::IfDefinite => failure,
    }
}

/// Converts the error of a read-only request that got no response. Such a request has no side effects, so an
/// unknown outcome becomes `Unavailable`.
pub(crate) fn read_only_error(error: ApiError) -> ApiError {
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
    fn read_without_response_fails_definitely() {
        let timed_out =
            ApiError::new(ErrorCode::OutcomeUnknown, "broker a:1 did not respond").retry_after_ms(7);
        let reported = read_only_error(timed_out.clone());
        assert_eq!((reported.code, &reported.message), (ErrorCode::Unavailable, &timed_out.message));
        assert!(reported.retriable() && reported.definite());
        let rejected = ApiError::new(ErrorCode::UnknownTopic, "topic does not exist");
        assert_eq!(read_only_error(rejected.clone()), rejected);
    }

    #[test]
    fn write_without_response_has_unknown_outcome() {
        let timed_out =
            CallFailure::unknown(ApiError::new(ErrorCode::OutcomeUnknown, "broker a:1 did not respond"));
        assert!(final_failure(timed_out.clone(), RetryCondition::Always).definite);
        for policy in [RetryCondition::Idempotent, RetryCondition::IfDefinite] {
            assert!(!final_failure(timed_out.clone(), policy).definite, "{policy:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn rejection_after_timeout_keeps_outcome_unknown() {
        let config = RetryConfig::default();
        let deadline = Instant::now() + Duration::from_secs(60);
        let timed_out =
            CallFailure::unknown(ApiError::new(ErrorCode::OutcomeUnknown, "broker a:1 did not respond"));
        let rejected = CallFailure::definite(ApiError::new(ErrorCode::UnknownTopic, "topic does not exist"));
        let failures = [timed_out, rejected.clone()];
        for (first, definite) in [(0, false), (1, true)] {
            let call = |attempt: u32| {
                let failure = failures[first + attempt as usize].clone();
                async move { Err::<(), _>(failure) }
            };
            let random = Random::new(Some(1));
            let failure =
                retry(&config, &random, deadline, RetryCondition::Idempotent, call).await.unwrap_err();
            assert_eq!((failure.error, failure.definite), (rejected.error.clone(), definite));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn not_enough_brokers_stops_retries_before_deadline() {
        let started_at = Instant::now();
        let startup_time = 2 * NOT_ENOUGH_BROKERS_TIMEOUT;
        let call = |_| async move {
            let code = if started_at.elapsed() < startup_time {
                ErrorCode::Unavailable
            } else {
                ErrorCode::NotEnoughBrokers
            };
            Err::<(), _>(CallFailure::definite(ApiError::new(code, "the topic requires 5 replicas")))
        };
        let deadline = started_at + Duration::from_secs(60);
        let random = Random::new(Some(1));
        let rejected =
            retry(&RetryConfig::default(), &random, deadline, RetryCondition::IfDefinite, call).await;
        assert_eq!(rejected.unwrap_err().error.code, ErrorCode::NotEnoughBrokers);
        let waited = started_at.elapsed() - startup_time;
        assert!(
            waited >= NOT_ENOUGH_BROKERS_TIMEOUT && waited < 2 * NOT_ENOUGH_BROKERS_TIMEOUT,
            "{waited:?}"
        );
    }

    proptest! {
        #[test]
        fn backoff_is_between_half_and_full_ceiling(
            seed: u64, base in 1_u32..10_000, factor in 1_u32..1_000, tries in 0_u32..40, retry_after_ms in 0_u32..5_000,
        ) {
            let config = RetryConfig { backoff_ms: base, backoff_max_ms: base.saturating_mul(factor), ..RetryConfig::default() };
            let random = Random::new(Some(seed));
            let mut backoff = Backoff { attempts: tries };
            let delay = backoff.next_delay(&config, &random, retry_after_ms).as_millis();
            let ceiling = u128::from(base).saturating_mul(1 << tries.min(20)).min(u128::from(config.backoff_max_ms));
            prop_assert!(delay <= ceiling.max(u128::from(retry_after_ms)));
            prop_assert!(delay >= u128::from(retry_after_ms));
            prop_assert!(delay >= ceiling / 2);
            prop_assert_eq!(backoff.attempts(), tries + 1);
        }
    }
}
