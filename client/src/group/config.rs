//! Configuration of a group consumer.

use std::str::FromStr;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::config::{ConfigValidator, ConsumerConfig, settings};
use crate::error::ConfigProblems;

/// Maximum length in bytes of a group ID or a static member's instance ID.
const NAME_BYTES_MAX: usize = wire::limits::TOPIC_NAME_LEN_MAX;

/// The delivery guarantee: when a record counts as processed, and therefore whether records can be lost or
/// redelivered if a consumer fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Guarantee {
    /// Records count as processed at the next poll and are committed shortly after. No record is lost. After
    /// a crash or session expiry, records since the last commit are redelivered.
    #[default]
    AtLeastOnce,
    /// Records are committed before they are returned. No record is redelivered. Records that were returned
    /// but not processed when the consumer failed are lost.
    AtMostOnce,
    /// Offsets are committed only when the application calls [`commit`](crate::GroupConsumer::commit).
    /// Records committed before processing can be lost, and records processed but not committed are
    /// redelivered.
    Manual,
}

/// The strategy that the broker uses to assign partitions to group members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Assignor {
    /// Balances partitions evenly while moving as few as possible.
    Sticky,
    /// Assigns a contiguous range of each topic's partitions to each member, so the same partition number of
    /// several topics goes to the same member.
    Range,
    /// Assigns the partitions of all topics to the members in turn.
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
        let normalize = |text: &str| text.to_ascii_lowercase().replace(['_', '-'], "");
        all.into_iter().find(|assignor| normalize(assignor.name()) == normalize(text)).ok_or_else(|| {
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
        /// The consumer group ID, 1 to 249 bytes. Required. Alias `group.id`.
        group_id: String = String::new();
        /// The ID of a static member, which keeps its partitions across process restarts. The ID must stay
        /// the same across restarts. A second process with the same ID is rejected with `InstanceIdInUse`
        /// until the first has sent no heartbeat for half of its session timeout. Default: none. Alias
        /// `group.instance.id`.
        instance_id: Option<String> = None;
        /// The preferred partition assignor. The group uses the assignor that most members prefer. Default:
        /// no preference, which means sticky.
        assignor: Option<Assignor> = None;
        /// Time without heartbeats after which the group reassigns this member's partitions, in milliseconds.
        /// Default 0, which uses the broker setting (10 s). Range 1_000..=1_800_000. Alias
        /// `session.timeout.ms`.
        session_timeout_ms: u32 = 0;
        /// Maximum time between two calls to `poll`, in milliseconds. If it is exceeded, the application is
        /// considered stuck and the consumer leaves the group. Default 300_000. Range 1_000..=86_400_000.
        /// Alias `max.poll.interval.ms`.
        max_poll_interval_ms: u32 = 300_000, in 1_000..=86_400_000;
        /// The delivery guarantee. Default `AtLeastOnce`. Values: `at_least_once`, `at_most_once`, `manual`.
        guarantee: Guarantee = Guarantee::AtLeastOnce;
        /// The auto-commit interval for `AtLeastOnce`, in milliseconds. It bounds how many records are
        /// redelivered after a crash. Default 1_000. Range 10..=3_600_000. Alias `auto.commit.interval.ms`.
        auto_commit_interval_ms: u32 = 1_000, in 10..=3_600_000;
        /// Fetch settings. Their `offset_reset` determines where a partition without a committed offset
        /// starts. `Latest` applies only to partitions that existed when the group started; partitions added
        /// later start at their first record. With `AtLeastOnce`, the resolved start offset is auto-committed
        /// even if no record arrives, so that the next owner does not skip ahead to a later end offset.
        consumer: ConsumerConfig = ConsumerConfig::default();
    }
}

impl GroupConfig {
    /// Creates the default configuration for the given group.
    pub fn new(group_id: impl Into<String>) -> Self {
        Self { group_id: group_id.into(), ..Self::default() }
    }

    /// Validates all settings.
    ///
    /// # Errors
    /// Returns every problem found, not just the first.
    pub fn validate(&self) -> Result<(), ConfigProblems> {
        let mut check = ConfigValidator::default();
        check.require(!self.group_id.is_empty(), "group_id", "a group consumer requires a group ID");
        let names = [("group_id", Some(&self.group_id)), ("instance_id", self.instance_id.as_ref())];
        for (key, name) in names {
            let bytes = name.map_or(0, String::len);
            let message = format!("the ID is {bytes} bytes long, but the maximum is {NAME_BYTES_MAX}");
            check.require(bytes <= NAME_BYTES_MAX, key, &message);
        }
        if self.session_timeout_ms != 0 {
            check.range("session_timeout_ms", self.session_timeout_ms, 1_000..=1_800_000);
        }
        self.check_ranges(&mut check);
        check.merge(self.consumer.validate());
        check.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlong_group_and_instance_ids_are_rejected() {
        assert!(GroupConfig::new("g".repeat(249)).validate().is_ok());
        let long = GroupConfig { instance_id: Some("i".repeat(250)), ..GroupConfig::new("g".repeat(300)) };
        let keys: Vec<String> =
            long.validate().unwrap_err().0.into_iter().map(|problem| problem.key).collect();
        assert_eq!(keys, ["group_id", "instance_id"]);
    }
}
