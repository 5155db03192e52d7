//! The flags that say what a queue does with its records, the same for `group` and `sub`.

use std::time::Duration;

use clap::Args;
use clap_complete::ArgValueCompleter;
use wire::pb;

use crate::candidates;
use crate::convert;

/// Retries, dead letters, and which records are meant.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct Rules {
    /// Give up a record after this many failed attempts, and write it to the topic of --dlq; 0 means never [default: 0]
    #[arg(long, value_name = "N")]
    pub(crate) max_attempts: Option<u32>,
    /// Topic for records that are given up; '' means none
    #[arg(long, value_name = "TOPIC", add = ArgValueCompleter::new(candidates::topics))]
    pub(crate) dlq: Option<String>,
    /// Pause after the first failure, which doubles with each further one, and the longest pause [default: 1s..10m]
    #[arg(long, value_name = "FIRST..LONGEST")]
    pub(crate) backoff: Option<Backoff>,
    /// Give up records that are older than this, for example 1d, or none
    #[arg(long, value_name = "DURATION", value_parser = convert::duration_or_none)]
    pub(crate) ttl: Option<Duration>,
    /// Only records with this key or these headers, for example 'key = 7 and header.type ~ "order-*"'; '' means all
    #[arg(long, value_name = "FILTER")]
    pub(crate) filter: Option<String>,
}

impl Rules {
    /// As a request carries them: what is not given is as before, or has its default.
    pub(crate) fn settings(&self) -> pb::QueueSettings {
        pb::QueueSettings {
            max_attempts: self.max_attempts,
            dead_letters: self.dlq.clone(),
            backoff_first_ms: self.backoff.and_then(|backoff| backoff.first_ms),
            backoff_most_ms: self.backoff.and_then(|backoff| backoff.longest_ms),
            ttl_ms: self.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
            filter: self.filter.clone(),
            ..Default::default()
        }
    }
}

/// Pauses between attempts. A side that is not named stays as it is. Unit: ms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Backoff {
    first_ms: Option<u64>,
    longest_ms: Option<u64>,
}

impl std::str::FromStr for Backoff {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some((first, longest)) = text.split_once("..") else {
            let always = Some(convert::duration_ms(text)?);
            return Ok(Self { first_ms: always, longest_ms: always });
        };
        let side = |text: &str| if text.is_empty() { Ok(None) } else { convert::duration_ms(text).map(Some) };
        let (first_ms, longest_ms) = (side(first)?, side(longest)?);
        match (first_ms, longest_ms) {
            (None, None) => Err("no duration specified; for example 1s..10m or 30s".to_owned()),
            (Some(first), Some(longest)) if first > longest => {
                Err("the initial backoff must not exceed the maximum; for example 1s..10m".to_owned())
            }
            _ => Ok(Self { first_ms, longest_ms }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_are_a_range_or_always_the_same() {
        let backoff =
            |text: &str| text.parse::<Backoff>().map(|backoff| (backoff.first_ms, backoff.longest_ms));
        assert_eq!(backoff("1s..10m"), Ok((Some(1_000), Some(600_000))));
        assert_eq!(backoff("30s"), Ok((Some(30_000), Some(30_000))));
        assert_eq!(backoff("5s.."), Ok((Some(5_000), None)));
        assert_eq!(backoff("..1h"), Ok((None, Some(3_600_000))));
        for wrong in ["", "..", "10m..1s", "1s..soon", "1..2..3"] {
            assert!(backoff(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn what_is_not_given_is_not_sent() {
        assert_eq!(Rules::default().settings(), pb::QueueSettings::default());
        let rules = Rules { ttl: Some(Duration::ZERO), dlq: Some(String::new()), ..Rules::default() };
        let settings = rules.settings();
        assert_eq!((settings.ttl_ms, settings.dead_letters.as_deref()), (Some(0), Some("")));
    }
}
