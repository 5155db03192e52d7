//! Delivery policy flags, shared by `group` and `sub`.

use std::time::Duration;

use clap::Args;
use clap_complete::ArgValueCompleter;
use wire::delivery_rate::DeliveryRate;
use wire::pb;
use wire::topic_name::DISCARD_DEAD_LETTERS;

use crate::completion_candidates;
use crate::value_syntax;

/// Flags for retries, dead-lettering, expiry, filtering and rate limiting.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct DeliveryPolicyArgs {
    /// Dead-letter a record to the --dlq topic after this many failed attempts; 0 means unlimited attempts
    /// [default: 0]
    #[arg(long, value_name = "N")]
    pub(crate) max_attempts: Option<u32>,
    /// Dead-letter topic (DLQ); '' means none
    #[arg(long, value_name = "TOPIC", add = ArgValueCompleter::new(completion_candidates::topics))]
    pub(crate) dlq: Option<String>,
    /// Discard records that are rejected or reach --max-attempts, instead of dead-lettering them; --dlq
    /// turns this off again
    #[arg(long, conflicts_with = "dlq")]
    pub(crate) discard: bool,
    /// Initial and maximum retry backoff; the delay doubles after each failure [default: 1s..10m]
    #[arg(long, value_name = "FIRST..LONGEST")]
    pub(crate) backoff: Option<BackoffRange>,
    /// Time to live (TTL), for example 1d, or none: older records are dead-lettered, or dropped if there is
    /// no dead-letter topic
    #[arg(long, value_name = "DURATION", value_parser = value_syntax::parse_duration_or_none)]
    pub(crate) ttl: Option<Duration>,
    /// Deliver only records that match this key or header filter, for example 'key = 7 and header.type ~
    /// "order-*"'; '' means all
    #[arg(long, value_name = "FILTER")]
    pub(crate) filter: Option<String>,
    /// Rate limit across all workers and brokers, for example 10 (per second), 100/m or 500/h; none or 0 means
    /// unlimited. It counts deliveries including retries, or the requests of a webhook [default: none]
    #[arg(long, value_name = "RATE")]
    pub(crate) rate: Option<RateLimitArg>,
}

impl DeliveryPolicyArgs {
    /// Converts the flags to request settings. Omitted flags stay unset, so the broker keeps the current or
    /// default value.
    pub(crate) fn settings(&self) -> pb::QueueSettings {
        let Self { max_attempts, dlq, discard, backoff, ttl, filter, rate: _ } = self;
        pb::QueueSettings {
            max_attempts: *max_attempts,
            dead_letters: discard.then(|| DISCARD_DEAD_LETTERS.to_owned()).or_else(|| dlq.clone()),
            backoff_first_ms: backoff.and_then(|backoff| backoff.first_ms),
            backoff_most_ms: backoff.and_then(|backoff| backoff.max_ms),
            ttl_ms: ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
            filter: filter.clone(),
            topics: Vec::new(),
            mode: None,
            start: None,
            lease_ms: None,
            push: None,
        }
    }

    /// Converts the remaining flags of a queue to request options. Returns `None` if all are omitted.
    pub(crate) fn options(&self) -> Option<pb::QueueOptions> {
        queue_options(self.rate, None)
    }

    /// Returns `--rate` if the `PushSettings` of a subscription can express it. Every broker supports that form.
    pub(crate) fn requests_per_second(&self) -> Option<u32> {
        self.rate?.0.map_or(Some(0), DeliveryRate::as_per_second)
    }

    /// Like [`Self::options`], but without a rate that [`Self::requests_per_second`] returns.
    pub(crate) fn subscription_options(&self, log_topic: Option<&str>) -> Option<pb::QueueOptions> {
        queue_options(self.rate.filter(|_| self.requests_per_second().is_none()), log_topic)
    }
}

/// In the options, an empty string removes a setting.
fn queue_options(rate: Option<RateLimitArg>, log_topic: Option<&str>) -> Option<pb::QueueOptions> {
    let mut options = pb::QueueOptions::default();
    options.rate = rate.map(|limit| limit.0.map(|rate| rate.to_string()).unwrap_or_default());
    options.log_topic = log_topic.map(|topic| if topic == "none" { String::new() } else { topic.to_owned() });
    (rate.is_some() || log_topic.is_some()).then_some(options)
}

/// The value of `--rate`. `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RateLimitArg(Option<DeliveryRate>);

impl std::str::FromStr for RateLimitArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // An unset shell variable must not remove a limit.
        if text.trim().is_empty() {
            return Err("no rate specified; for example 10, 100/m or none".to_owned());
        }
        DeliveryRate::parse(text).map(Self)
    }
}

/// The initial and maximum retry backoff, in milliseconds. An omitted bound is left unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BackoffRange {
    first_ms: Option<u64>,
    max_ms: Option<u64>,
}

impl std::str::FromStr for BackoffRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some((first, longest)) = text.split_once("..") else {
            let fixed = Some(value_syntax::parse_duration_ms(text)?);
            return Ok(Self { first_ms: fixed, max_ms: fixed });
        };
        let parse_bound = |text: &str| {
            if text.is_empty() { Ok(None) } else { value_syntax::parse_duration_ms(text).map(Some) }
        };
        let (first_ms, max_ms) = (parse_bound(first)?, parse_bound(longest)?);
        match (first_ms, max_ms) {
            (None, None) => Err("no duration specified; for example 1s..10m or 30s".to_owned()),
            (Some(first), Some(longest)) if first > longest => {
                Err("the initial backoff must not exceed the maximum; for example 1s..10m".to_owned())
            }
            _ => Ok(Self { first_ms, max_ms }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_parses_as_range_or_fixed_duration() {
        let backoff =
            |text: &str| text.parse::<BackoffRange>().map(|backoff| (backoff.first_ms, backoff.max_ms));
        assert_eq!(backoff("1s..10m"), Ok((Some(1_000), Some(600_000))));
        assert_eq!(backoff("30s"), Ok((Some(30_000), Some(30_000))));
        assert_eq!(backoff("5s.."), Ok((Some(5_000), None)));
        assert_eq!(backoff("..1h"), Ok((None, Some(3_600_000))));
        for invalid in ["", "..", "10m..1s", "1s..soon", "1..2..3"] {
            assert!(backoff(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn subscription_uses_the_rate_option_only_if_the_period_is_not_a_second() {
        for (text, option, per_second) in
            [("10", "10/s", Some(10)), ("none", "", Some(0)), ("9/min", "9/m", None)]
        {
            let rules = DeliveryPolicyArgs { rate: text.parse().ok(), ..DeliveryPolicyArgs::default() };
            assert_eq!(rules.options().unwrap().rate.as_deref(), Some(option));
            assert_eq!(rules.requests_per_second(), per_second);
            assert_eq!(rules.subscription_options(None).is_some(), per_second.is_none());
        }
        assert!("".parse::<RateLimitArg>().is_err());
    }

    #[test]
    fn omitted_flags_are_unset_in_the_request() {
        assert_eq!(DeliveryPolicyArgs::default().settings(), pb::QueueSettings::default());
        let rules = DeliveryPolicyArgs {
            ttl: Some(Duration::ZERO),
            dlq: Some(String::new()),
            ..DeliveryPolicyArgs::default()
        };
        let settings = rules.settings();
        assert_eq!((settings.ttl_ms, settings.dead_letters.as_deref()), (Some(0), Some("")));
    }
}
