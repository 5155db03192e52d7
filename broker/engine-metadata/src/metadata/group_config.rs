//! Group settings, as in `kafka-configs.sh --entity-type groups`. They are stored by group ID, whether or not
//! such a group exists.
//!
//! Some settings are also queue settings. While the group has a queue, the queue's values apply, and the stored
//! ones only initialize the next queue that a share consumer creates.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::GroupSettingType::{Boolean, Choice, Integer, TopicName};
use crate::config::GroupsConfig;
use crate::queue::{QueueSettings, QueueStartPosition};

/// The definition of a group setting.
#[derive(Debug, Clone, Copy)]
pub struct GroupSetting {
    /// The name in Kafka.
    pub name: &'static str,
    /// The valid values.
    pub value_type: GroupSettingType,
    /// The value that applies unless another one is set.
    pub default: &'static str,
    /// Describes the effect in Altair.
    pub documentation: &'static str,
    queue_field: Option<QueueField>,
}

/// The valid values of a group setting.
#[derive(Debug, Clone, Copy)]
pub enum GroupSettingType {
    /// `true` or `false`.
    Boolean,
    /// A number in this inclusive range.
    Integer(u32, u32),
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A topic name, or empty for none.
    TopicName,
}

/// Reads and writes the queue setting that a group setting maps to.
#[derive(Debug, Clone, Copy)]
struct QueueField {
    get: fn(&QueueSettings) -> String,
    set: fn(&mut QueueSettings, &str),
}

/// The values that are set for one group ID, by name. This is a storage format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupConfig(BTreeMap<String, String>);

macro_rules! group_settings {
    ($($constant:ident = $name:literal, $value_type:expr, $default:literal, $queue_field:expr, $text:literal;)*) => {
        $(#[doc = $text]
        pub const $constant: GroupSetting = GroupSetting {
            name: $name, value_type: $value_type, default: $default, documentation: $text, queue_field: $queue_field,
        };)*
        /// All group settings.
        pub const GROUP_SETTINGS: &[GroupSetting] = &[$($constant),*];
    };
}

group_settings! {
    CONSUMER_SESSION_TIMEOUT = "consumer.session.timeout.ms", Integer(1_000, 1_800_000), "10000", None,
        "a member with `group.protocol=consumer` is removed after this long without a heartbeat";
    CONSUMER_HEARTBEAT_INTERVAL = "consumer.heartbeat.interval.ms", Integer(100, 1_800_000), "3000", None,
        "the interval between the heartbeats of a member with `group.protocol=consumer`";
    CONSUMER_ASSIGNMENT_INTERVAL = "consumer.assignment.interval.ms", Integer(0, 3_600_000), "0", None,
        "has no effect, because partitions are assigned as soon as the group changes";
    CONSUMER_ASSIGNOR_OFFLOAD = "consumer.assignor.offload.enable", Boolean, "false", None,
        "has no effect, because partitions are assigned as soon as the group changes";
    SHARE_AUTO_OFFSET_RESET = "share.auto.offset.reset", Choice(&["earliest", "latest"]), "latest", Some(START),
        "where the group starts in a topic that it has not read yet";
    SHARE_LOCK_DURATION = "share.record.lock.duration.ms", Integer(1_000, 43_200_000), "30000", Some(LEASE),
        "the lease duration of the queue";
    SHARE_DELIVERY_LIMIT = "share.delivery.count.limit", Integer(1, u32::MAX), "5", Some(MAX_ATTEMPTS),
        "the maximum attempts of the queue; a queue without a limit reports 0";
    DEAD_LETTER_TOPIC = "errors.deadletterqueue.topic.name", TopicName, "", Some(DEAD_LETTERS),
        "the dead-letter topic of the queue";
    DEAD_LETTER_COPY = "errors.deadletterqueue.copy.record.enable", Choice(&["true"]), "true", None,
        "a dead letter always includes a copy of the record";
    SHARE_ISOLATION_LEVEL = "share.isolation.level", Choice(&["read_committed"]), "read_committed", None,
        "a queue never delivers records of open or aborted transactions";
    SHARE_MAX_RECORD_LOCKS = "share.partition.max.record.locks", Integer(100, 100_000), "100000", None,
        "the maximum number of leased records in one partition";
    SHARE_RENEW_ENABLE = "share.renew.acknowledge.enable", Boolean, "true", None,
        "whether share consumers can renew their leases";
    SHARE_SESSION_TIMEOUT = "share.session.timeout.ms", Integer(1_000, 3_600_000), "45000", None,
        "a member is removed after this long without a heartbeat";
    SHARE_HEARTBEAT_INTERVAL = "share.heartbeat.interval.ms", Integer(500, 3_600_000), "5000", None,
        "the interval between the heartbeats of a member";
    SHARE_ASSIGNMENT_INTERVAL = "share.assignment.interval.ms", Integer(0, 3_600_000), "0", None,
        "has no effect, because every member is assigned all partitions";
    SHARE_ASSIGNOR_OFFLOAD = "share.assignor.offload.enable", Boolean, "false", None,
        "has no effect, because every member is assigned all partitions";
}

const START: QueueField = QueueField {
    get: |queue| {
        if queue.start == QueueStartPosition::Earliest { "earliest".into() } else { "latest".into() }
    },
    set: |queue, value| {
        queue.start =
            if value == "earliest" { QueueStartPosition::Earliest } else { QueueStartPosition::Latest };
    },
};
const LEASE: QueueField = QueueField {
    get: |queue| queue.lease_ms.to_string(),
    set: |queue, value| queue.lease_ms = value.parse().unwrap_or(queue.lease_ms),
};
const MAX_ATTEMPTS: QueueField = QueueField {
    get: |queue| queue.max_attempts.to_string(),
    set: |queue, value| queue.max_attempts = value.parse().unwrap_or(queue.max_attempts),
};
const DEAD_LETTERS: QueueField = QueueField {
    get: |queue| queue.dead_letters.clone().unwrap_or_default(),
    set: |queue, value| {
        // Kafka has no setting for discarding, so it cannot be turned on for a queue that an operator created.
        queue.discard = value.is_empty() && (queue.auto_created || queue.discard);
        queue.dead_letters = (!value.is_empty()).then(|| value.to_owned());
    },
};

impl GroupSetting {
    /// Returns the canonical form of a value, or a description of the valid values.
    fn parse(&self, text: &str) -> Result<String, String> {
        let one_of = |words: &[&str]| {
            let word = words.iter().find(|word| word.eq_ignore_ascii_case(text));
            word.map(|word| (*word).to_owned()).ok_or_else(|| words.join(" or "))
        };
        match self.value_type {
            Boolean => one_of(&["true", "false"]),
            Choice(words) => one_of(words),
            Integer(min, max) => match text.parse::<u32>() {
                Ok(number) if (min..=max).contains(&number) => Ok(number.to_string()),
                _ => Err(format!("a number from {min} to {max}")),
            },
            TopicName if text.is_empty() || wire::topic_name::validate(text).is_ok() => Ok(text.to_owned()),
            TopicName => Err("a topic name".to_owned()),
        }
    }
}

impl GroupConfig {
    pub(crate) const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// True if the setting has an explicit value.
    pub fn is_set(&self, setting: &GroupSetting) -> bool {
        self.0.contains_key(setting.name)
    }

    /// The value of a setting, or its default.
    pub fn value(&self, setting: &GroupSetting) -> &str {
        self.0.get(setting.name).map_or(setting.default, String::as_str)
    }

    /// The value of an integer setting.
    pub fn number(&self, setting: &GroupSetting) -> u32 {
        self.value(setting).parse().unwrap_or_default()
    }

    /// The value of a setting in milliseconds.
    pub fn duration(&self, setting: &GroupSetting) -> Duration {
        Duration::from_millis(self.number(setting).into())
    }

    /// The session timeout of members with `group.protocol=consumer`, if it overrides the broker's.
    pub fn consumer_session_timeout_ms(&self) -> Option<u32> {
        self.0.get(CONSUMER_SESSION_TIMEOUT.name)?.parse().ok()
    }

    /// The heartbeat interval of members with `group.protocol=consumer`, if it overrides the broker's.
    pub fn consumer_heartbeat_interval_ms(&self) -> Option<u32> {
        self.0.get(CONSUMER_HEARTBEAT_INTERVAL.name)?.parse().ok()
    }

    /// Applies changes in order, here and in the group's queue. A change without a value resets its setting.
    ///
    /// # Errors
    /// A message about the first unknown name or invalid value. Earlier changes stay applied.
    pub fn alter(
        &mut self,
        queue: &mut QueueSettings,
        changes: &[(String, Option<String>)],
    ) -> Result<(), String> {
        let current = self.with_queue(queue);
        for (name, value) in changes {
            let Some(setting) = GROUP_SETTINGS.iter().find(|setting| setting.name == name.as_str()) else {
                if value.is_none() {
                    continue;
                }
                let truncated: String = name.chars().take(100).collect();
                if name.starts_with("streams.") {
                    return Err(format!(
                        "cannot set {truncated:?}: the streams group protocol is not supported"
                    ));
                }
                return Err(format!("unknown or unsupported group config {truncated:?}"));
            };
            let invalid =
                |valid: String| format!("group config {name} must be {valid} ({})", setting.documentation);
            match value.as_deref().map(str::trim) {
                None => self.0.remove(name),
                // Tools write back what they read, and a queue can have a value that Kafka does not allow.
                Some(text) if text == current.value(setting) => self.0.insert(name.clone(), text.to_owned()),
                Some(text) => self.0.insert(name.clone(), setting.parse(text).map_err(invalid)?),
            };
            if let Some(field) = setting.queue_field {
                (field.set)(queue, self.value(setting));
            }
        }
        Ok(())
    }

    /// Like [`Self::alter`], but also resets the settings that `changes` omits.
    ///
    /// # Errors
    /// Also fails if that would change a queue that an operator created, which never had Kafka's defaults.
    pub fn replace(
        &mut self,
        queue: &mut QueueSettings,
        changes: &[(String, Option<String>)],
    ) -> Result<(), String> {
        self.alter(queue, changes)?;
        let requested = queue.clone();
        for GroupSetting { name, .. } in GROUP_SETTINGS {
            if changes.iter().any(|(listed, _)| listed == name) {
                continue;
            }
            self.alter(queue, &[((*name).to_owned(), None)])?;
            if !queue.auto_created && *queue != requested {
                return Err(format!(
                    "the request omits {name}, and would reset it in a queue that an operator created: use \
                     IncrementalAlterConfigs"
                ));
            }
        }
        Ok(())
    }

    /// Checks that each heartbeat interval is less than its session timeout.
    ///
    /// # Errors
    /// A message with both values.
    pub fn check_heartbeat_intervals(&self, broker: &GroupsConfig) -> Result<(), String> {
        let config = self.with_broker_defaults(broker);
        for (interval, timeout) in [
            (SHARE_HEARTBEAT_INTERVAL, SHARE_SESSION_TIMEOUT),
            (CONSUMER_HEARTBEAT_INTERVAL, CONSUMER_SESSION_TIMEOUT),
        ] {
            let (interval_ms, timeout_ms) = (config.number(&interval), config.number(&timeout));
            if interval_ms >= timeout_ms {
                return Err(format!(
                    "{} ({interval_ms}) must be less than {} ({timeout_ms})",
                    interval.name, timeout.name
                ));
            }
        }
        Ok(())
    }

    /// Fills in the settings whose defaults are broker settings.
    #[must_use]
    pub fn with_broker_defaults(&self, broker: &GroupsConfig) -> Self {
        let mut config = self.clone();
        for (setting, value) in [
            (CONSUMER_SESSION_TIMEOUT, broker.session_timeout_ms),
            (CONSUMER_HEARTBEAT_INTERVAL, broker.heartbeat_interval_ms),
        ] {
            config.0.entry(setting.name.to_owned()).or_insert_with(|| value.to_string());
        }
        config
    }

    /// The values that apply while the group has this queue.
    #[must_use]
    pub fn with_queue(&self, queue: &QueueSettings) -> Self {
        let mut config = self.clone();
        for setting in GROUP_SETTINGS {
            let value = setting.queue_field.map(|field| (field.get)(queue));
            if let Some(value) = value.filter(|value| value.as_str() != self.value(setting)) {
                config.0.insert(setting.name.to_owned(), value);
            }
        }
        config
    }

    /// The settings of the queue that the group's first share consumer creates.
    pub fn new_queue_settings(&self) -> QueueSettings {
        let mut queue = QueueSettings::share_group_defaults();
        for setting in GROUP_SETTINGS {
            if let Some(field) = setting.queue_field {
                (field.set)(&mut queue, self.value(setting));
            }
        }
        queue
    }

    /// Resets the share group settings that a queue cannot store, and returns the names of those that differed from
    /// their defaults.
    pub fn reset_share_settings_outside_queue(&mut self) -> Vec<&'static str> {
        let mut names = Vec::new();
        for setting in GROUP_SETTINGS {
            if setting.queue_field.is_none()
                && setting.name.starts_with("share.")
                && self.0.remove(setting.name).is_some_and(|value| value != setting.default)
            {
                names.push(setting.name);
            }
        }
        names
    }

    /// True if a queue can store all values that differ from their defaults.
    pub fn fits_in_queue(&self, broker: &GroupsConfig) -> bool {
        let (config, defaults) =
            (self.with_broker_defaults(broker), Self::new().with_broker_defaults(broker));
        GROUP_SETTINGS
            .iter()
            .all(|setting| setting.queue_field.is_some() || config.value(setting) == defaults.value(setting))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid_and_match_those_of_the_queue() {
        for setting in GROUP_SETTINGS {
            assert_eq!(setting.parse(setting.default), Ok(setting.default.to_owned()));
        }
        assert_eq!(GroupConfig::new().new_queue_settings(), QueueSettings::share_group_defaults());
    }

    #[test]
    fn consumer_timing_is_checked_against_the_settings_of_the_broker() {
        let broker = GroupsConfig { session_timeout_ms: 20_000, ..GroupsConfig::default() };
        for (setting, value, is_valid, is_default) in [
            (CONSUMER_HEARTBEAT_INTERVAL, "19999", true, false),
            (CONSUMER_HEARTBEAT_INTERVAL, "20000", false, false),
            (CONSUMER_SESSION_TIMEOUT, "3000", false, false),
            (CONSUMER_SESSION_TIMEOUT, "10000", true, false),
            (CONSUMER_SESSION_TIMEOUT, "20000", true, true),
        ] {
            let config = GroupConfig([(setting.name.to_owned(), value.to_owned())].into());
            let checks = (config.check_heartbeat_intervals(&broker).is_ok(), config.fits_in_queue(&broker));
            assert_eq!(checks, (is_valid, is_default), "{}={value}", setting.name);
        }
    }

    #[test]
    fn unlimited_attempts_can_be_written_back_but_not_set() {
        let changes = [None, Some("0".to_owned())].map(|value| (SHARE_DELIVERY_LIMIT.name.to_owned(), value));
        let mut unlimited = QueueSettings::default();
        assert_eq!(GroupConfig::new().alter(&mut unlimited, &changes), Ok(()));
        assert_eq!(unlimited, QueueSettings::default());
        GroupConfig::new().alter(&mut QueueSettings::share_group_defaults(), &changes).unwrap_err();
    }
}
