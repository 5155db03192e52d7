//! The topic settings that make the broker validate records against the schema registry.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::setting_table::{
    KEY_SCHEMA_VALIDATION, KEY_SUBJECT_NAME_STRATEGY, VALUE_SCHEMA_VALIDATION, VALUE_SUBJECT_NAME_STRATEGY,
    override_value,
};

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

    /// Parses a canonical value.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        [Self::None, Self::Id, Self::Full].into_iter().find(|known| known.name() == text)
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

    /// Parses a canonical value.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        [Self::Topic, Self::Record, Self::TopicRecord].into_iter().find(|known| known.name() == text)
    }

    /// The name shown to users.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Record => "record",
            Self::TopicRecord => "topic_record",
        }
    }
}
