//! The rate limit of a queue, as users write it. Shared by the broker and the CLI.

use std::fmt;
use std::num::NonZeroU32;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The spellings of each period, with its length in seconds. The first spelling is the canonical one.
const PERIODS: [([&str; 3], u32); 3] =
    [(["s", "sec", "second"], 1), (["m", "min", "minute"], 60), (["h", "hr", "hour"], 3_600)];

/// A number of deliveries per second, minute or hour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryRate {
    count: NonZeroU32,
    period_s: u32,
}

impl DeliveryRate {
    /// The rate of `count` deliveries per second, or `None` for 0, which means unlimited.
    #[must_use]
    pub fn per_second(count: u32) -> Option<Self> {
        NonZeroU32::new(count).map(|count| Self { count, period_s: 1 })
    }

    /// Parses `10`, `10/s`, `100/m` or `500/h`. An empty text, `none` and a count of 0 mean unlimited.
    ///
    /// # Errors
    /// Returns a message that shows the valid forms.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        if matches!(text.trim(), "" | "none") {
            return Ok(None);
        }
        let (count, unit) = text.split_once('/').unwrap_or((text, "s"));
        let period = PERIODS.iter().find(|(spellings, _)| spellings.contains(&unit.trim()));
        match (count.trim().parse(), period) {
            (Ok(count), Some(&(_, period_s))) => {
                Ok(NonZeroU32::new(count).map(|count| Self { count, period_s }))
            }
            _ => {
                Err("a rate is a whole number per second, minute or hour, such as 10, 100/m or 500/h".into())
            }
        }
    }

    /// The count, if the period is one second.
    #[must_use]
    pub fn as_per_second(self) -> Option<u32> {
        (self.period_s == 1).then_some(self.count.get())
    }

    /// The time between two deliveries. Never zero.
    #[must_use]
    pub fn interval(self) -> Duration {
        (Duration::from_secs(self.period_s.into()) / self.count.get()).max(Duration::from_nanos(1))
    }
}

impl fmt::Display for DeliveryRate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match PERIODS.iter().find(|(_, period_s)| *period_s == self.period_s) {
            Some(([unit, ..], _)) => write!(f, "{}/{unit}", self.count),
            None => write!(f, "{}/{}s", self.count, self.period_s),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_parsed_or_rejected() {
        let interval_ms =
            |text| DeliveryRate::parse(text).map(|rate| rate.map(|rate| rate.interval().as_millis()));
        assert_eq!(
            ["10", "100/min", " 2 / h"].map(interval_ms),
            [100, 600, 1_800_000].map(|ms| Ok(Some(ms)))
        );
        for text in ["", "none", "0", "0/m"] {
            assert_eq!(interval_ms(text), Ok(None), "{text}");
        }
        for text in ["-1", "0.5", "10/", "/s", "10/d", "10/ms", "4294967296", "1/s/s"] {
            assert!(interval_ms(text).is_err(), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn printed_rate_parses_to_itself(text in "[0-9]{0,11}(/[smh]?)?|\\PC{0,8}") {
            if let Ok(Some(rate)) = DeliveryRate::parse(&text) {
                proptest::prop_assert!(!rate.interval().is_zero());
                proptest::prop_assert_eq!(DeliveryRate::parse(&rate.to_string()), Ok(Some(rate)));
            }
        }
    }
}
