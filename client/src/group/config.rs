//! Settings of a consumer that is a member of a group.

use std::str::FromStr;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::config::{Check, ConsumerConfig, settings};
use crate::error::ConfigProblems;

/// Maximum length of the id of a group or of a static member.
const NAME_BYTES_MAX: usize = 249;

/// When a record counts as processed, which decides what can be lost or repeated when a consumer fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Guarantee {
    /// Records count as processed when the application asks for the next ones, and are committed soon after.
    /// Nothing is lost; after a crash or a lost session, records since the last commit are repeated.
    #[default]
    AtLeastOnce,
    /// Records are committed before the application gets them. Nothing is repeated; records that were
    /// returned but not processed when the consumer failed are lost.
    AtMostOnce,
    /// Only [`commit`](crate::GroupConsumer::commit) commits: the application decides. Records that are
    /// committed before they are processed can be lost; records that are processed but not committed are
    /// repeated.
    Manual,
}

/// How the broker distributes the partitions of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Assignor {
    /// Evenly, with as few moves as possible.
    Sticky,
    /// Ranges of neighbouring partitions of each topic: the same partition of several topics goes to one
    /// member.
    Range,
    /// One by one over all topics.
    RoundRobin,
}

impl Assignor {
    /// The name in the protocol and in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sticky => "sticky",
            Self::Range => "range",
            Self::RoundRobin => "round_robin",
        }
    }
}

impl FromStr for Assignor {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        let all = [Self::Sticky, Self::Range, Self::RoundRobin];
        let plain = |text: &str| text.to_ascii_lowercase().replace(['_', '-'], "");
        all.into_iter().find(|assignor| plain(assignor.name()) == plain(text)).ok_or_else(|| {
            ApiError::new(
                ErrorCode::UnknownAssignor,
                format!("unknown assignor {text:?}: must be one of sticky, range, round_robin"),
            )
        })
    }
}

settings! {
    /// Settings of a [`GroupConsumer`](crate::GroupConsumer).
    GroupConfig {
        /// The group. No default. 1 to 249 bytes. Alias `group.id`.
        group_id: String = String::new();
        /// Name of a static member, which must stay the same when the process restarts: it keeps its partitions
        /// meanwhile. A second living process with the same name is refused with `InstanceIdInUse`, until the first
        /// has been silent for half of its session. Default: none. Alias `group.instance.id`.
        instance_id: Option<String> = None;
        /// How partitions should be distributed; the group uses what most members ask for. Default: no
        /// preference, which means sticky.
        assignor: Option<Assignor> = None;
        /// Time without heartbeats after which the group gives the partitions to others. Unit: ms. Default 0 =
        /// the brokers' own setting (10 s). Range 1_000..=1_800_000. Alias `session.timeout.ms`.
        session_timeout_ms: u32 = 0;
        /// Maximum time between two calls of `poll`; after that the application counts as stuck, and the consumer
        /// leaves the group. Unit: ms. Default 300_000. Range 1_000..=86_400_000. Alias `max.poll.interval.ms`.
        max_poll_interval_ms: u32 = 300_000, in 1_000..=86_400_000;
        /// When a record counts as processed. Default `AtLeastOnce`. Values: `at_least_once`, `at_most_once`,
        /// `manual`.
        guarantee: Guarantee = Guarantee::AtLeastOnce;
        /// Interval of automatic commits with `AtLeastOnce`, which limits what is repeated after a crash. Unit:
        /// ms. Default 1_000. Range 10..=3_600_000. Alias `auto.commit.interval.ms`.
        auto_commit_interval_ms: u32 = 1_000, in 10..=3_600_000;
        /// How partitions are read. Its `offset_reset` decides where a partition without a committed offset
        /// starts. `Latest` is for those that were there when the group began: later ones start at their first
        /// record. With `AtLeastOnce` that place is committed at once, so that the next owner does not start at a
        /// later end.
        consumer: ConsumerConfig = ConsumerConfig::default();
    }
}

impl GroupConfig {
    /// The defaults for a group.
    pub fn new(group_id: impl Into<String>) -> Self {
        Self { group_id: group_id.into(), ..Self::default() }
    }

    /// Finds all invalid settings.
    ///
    /// # Errors
    /// All problems at once.
    pub fn validate(&self) -> Result<(), ConfigProblems> {
        let mut check = Check::default();
        check.that(!self.group_id.is_empty(), "group_id", "a group consumer requires a group ID");
        let names = [("group_id", Some(&self.group_id)), ("instance_id", self.instance_id.as_ref())];
        for (key, name) in names {
            let bytes = name.map_or(0, String::len);
            let message = format!("the ID is {bytes} bytes long, but the maximum is {NAME_BYTES_MAX}");
            check.that(bytes <= NAME_BYTES_MAX, key, &message);
        }
        if self.session_timeout_ms != 0 {
            check.range("session_timeout_ms", self.session_timeout_ms, 1_000..=1_800_000);
        }
        self.check_ranges(&mut check);
        check.and(self.consumer.validate());
        check.done()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_no_broker_takes_are_refused() {
        assert!(GroupConfig::new("g".repeat(249)).validate().is_ok());
        let long = GroupConfig { instance_id: Some("i".repeat(250)), ..GroupConfig::new("g".repeat(300)) };
        let keys: Vec<String> =
            long.validate().unwrap_err().0.into_iter().map(|problem| problem.key).collect();
        assert_eq!(keys, ["group_id", "instance_id"]);
    }
}
