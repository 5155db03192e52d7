//! The topic settings that make the broker validate records against the schema registry.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::cleanup_policy::override_value;

/// Key of the setting that validates record keys.
pub const KEY_SCHEMA_VALIDATION: &str = "key_schema_validation";
/// Key of the setting that validates record values.
pub const VALUE_SCHEMA_VALIDATION: &str = "value_schema_validation";
/// Key of the setting that selects the subjects for record keys.
pub const KEY_SUBJECT_NAME_STRATEGY: &str = "key_subject_name_strategy";
/// Key of the setting that selects the subjects for record values.
pub const VALUE_SUBJECT_NAME_STRATEGY: &str = "value_subject_name_strategy";

/// The key or the value of a record. The variant order is part of the stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordPart {
    /// The record's key.
    Key,
    /// The record's value.
    Value,
}

impl RecordPart {
    /// Both parts.
    pub const ALL: [Self; 2] = [Self::Key, Self::Value];

    /// The name shown to users, which is also the suffix of a topic's subject.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Value => "value",
        }
    }

    /// Key of the topic setting that validates this part.
    pub const fn setting_key(self) -> &'static str {
        match self {
            Self::Key => KEY_SCHEMA_VALIDATION,
            Self::Value => VALUE_SCHEMA_VALIDATION,
        }
    }

    /// Key of the topic setting that has this part's [`SubjectNameStrategy`].
    pub const fn strategy_key(self) -> &'static str {
        match self {
            Self::Key => KEY_SUBJECT_NAME_STRATEGY,
            Self::Value => VALUE_SUBJECT_NAME_STRATEGY,
        }
    }

    /// Returns the part whose [`SubjectNameStrategy`] the topic setting `key` has.
    pub fn from_strategy_key(key: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|part| part.strategy_key() == key)
    }

    /// Returns the part that the topic setting `key` validates.
    pub fn from_setting_key(key: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|part| part.setting_key() == key)
    }
}

/// How much of a record's key or value is validated. The variant order is part of the stored format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SchemaValidation {
    /// Nothing is validated.
    #[default]
    None,
    /// The data must carry the schema id of a live version of the topic's subject.
    Id,
    /// The data must also conform to that schema.
    Full,
}

impl SchemaValidation {
    /// Reads the mode for `part` from a topic's overridden settings.
    pub fn from_overrides(overridden: &BTreeSet<String>, part: RecordPart) -> Self {
        override_value(overridden, part.setting_key()).and_then(Self::parse).unwrap_or_default()
    }

    /// Parses a setting's value. Confluent's equivalent setting is a boolean.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let names = [
            ("id", Self::Id),
            ("full", Self::Full),
            ("none", Self::None),
            ("true", Self::Id),
            ("false", Self::None),
        ];
        names.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(text)).map(|(_, mode)| mode)
    }

    /// The name shown to users.
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Id => "id",
            Self::Full => "full",
        }
    }
}

/// The subject that must contain a record's schema. The variant order is part of the stored format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubjectNameStrategy {
    /// `TOPIC-key` or `TOPIC-value`.
    #[default]
    Topic,
    /// The full name of the record type.
    Record,
    /// The topic, a hyphen and the full name of the record type.
    TopicRecord,
}

impl SubjectNameStrategy {
    /// Reads the strategy for `part` from a topic's overridden settings.
    pub fn from_overrides(overridden: &BTreeSet<String>, part: RecordPart) -> Self {
        override_value(overridden, part.strategy_key()).and_then(Self::parse).unwrap_or_default()
    }

    /// Parses a name, or a class name with or without its package.
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Topic, Self::Record, Self::TopicRecord].into_iter().find(|strategy| {
            let class = strategy.class_name();
            strategy.name().eq_ignore_ascii_case(text)
                || class == text
                || class.rsplit('.').next() == Some(text)
        })
    }

    /// The name shown to users.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Record => "record",
            Self::TopicRecord => "topic_record",
        }
    }

    /// The value of Confluent's equivalent setting.
    pub const fn class_name(self) -> &'static str {
        match self {
            Self::Topic => "io.confluent.kafka.serializers.subject.TopicNameStrategy",
            Self::Record => "io.confluent.kafka.serializers.subject.RecordNameStrategy",
            Self::TopicRecord => "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
        }
    }
}
