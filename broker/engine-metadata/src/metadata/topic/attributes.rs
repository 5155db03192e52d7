//! Topic attributes besides the settings: labels, deletion protection, the tiering epoch and the initial offset.

use std::collections::BTreeMap;

use raft_store::envelope_codec::CodecError;
use serde::{Deserialize, Serialize};
use wire::ids::Offset;

use crate::metadata::storage::tagged_fields::TaggedFields;

/// Tag of the topic field with the labels, a map of strings.
const LABELS_TAG: u32 = 1;
/// Tag of the topic field with the protection flag, a `bool`. If it is absent, the topic is not protected.
const PROTECTED_TAG: u32 = 2;
/// Tag of the topic field with the tiering epoch, a `u32`. If it is absent, the topic was never tiered.
const TIERING_EPOCH_TAG: u32 = 3;
/// Tag of the topic field with the initial offset, a `u64`. If it is absent, the offset is 0.
const INITIAL_OFFSET_TAG: u32 = 4;
/// Tag of the topic field with the flag for manual placement, a `bool`. If it is absent, the flag is not set.
const MANUAL_PLACEMENT_TAG: u32 = 5;
/// Tag of the topic field with the number of renames, a `u32`. If it is absent, the number is 0.
const RENAMES_TAG: u32 = 6;
/// Tag of the topic field with the flag for a copy's epochs, a `bool`. If it is absent, the flag is not set.
const TRANSLATED_COPY_TAG: u32 = 7;
/// Tag of the topic field with the flag for a possibly lost undelete, a `bool`. If it is absent, the flag is not set.
const LOST_UNDELETE_TAG: u32 = 8;

/// A topic's labels and protection flag. They are stored as tagged fields because they were added after the
/// topic format was released.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TopicAttributes {
    /// Label values by name.
    pub labels: BTreeMap<String, String>,
    /// If true, the topic cannot be deleted and its retention cannot be reduced.
    pub protected: bool,
    /// How often tiered storage was switched on or off. The state machine maintains it.
    pub(crate) tiering_epoch: u32,
    /// The offset at which every partition starts. The state machine sets it when it creates the topic.
    pub initial_offset: Offset,
    /// True if a client has chosen the brokers of some partitions. The state machine sets it.
    pub(crate) is_placed_manually: bool,
    /// How often the topic was renamed at feature level 14 or later. The state machine maintains it.
    pub renames: u32,
    /// True for a mirrored or restored topic that has given Kafka clients only translated leader epochs beyond its copied
    /// records. The state machine sets it when it creates the topic, or when the mirror stops writing it.
    pub is_translated_copy: bool,
    /// True for a deleted topic whose undelete a recovery may have lost. The state machine maintains it from level 16.
    pub(crate) may_have_lost_undelete: bool,
    /// Fields written by a later version, preserved unchanged.
    unknown_fields: TaggedFields,
}

/// An update of a topic's attributes. Field order is part of the storage format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicAttributesChange {
    /// Labels to set. A value of `None` removes the label.
    pub labels: BTreeMap<String, Option<String>>,
    /// The new protection flag, or `None` to leave it unchanged.
    pub protected: Option<bool>,
}

impl TopicAttributesChange {
    /// Returns true if this update changes nothing.
    pub fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.protected.is_none()
    }
}

impl TopicAttributes {
    /// Creates the attributes of a new topic.
    pub fn new(labels: BTreeMap<String, String>, protected: bool) -> Self {
        Self { labels, protected, ..Self::default() }
    }

    /// Returns true if tiered storage is enabled for the topic.
    pub fn is_tiered(&self) -> bool {
        self.tiering_epoch % 2 == 1
    }

    /// Decodes the attributes from their tagged fields.
    pub(crate) fn from_fields(mut fields: TaggedFields) -> Self {
        let labels = fields.take(LABELS_TAG).unwrap_or_default();
        let protected = fields.take(PROTECTED_TAG).unwrap_or_default();
        let tiering_epoch = fields.take(TIERING_EPOCH_TAG).unwrap_or_default();
        let initial_offset = Offset(fields.take(INITIAL_OFFSET_TAG).unwrap_or_default());
        let is_placed_manually = fields.take(MANUAL_PLACEMENT_TAG).unwrap_or_default();
        let renames = fields.take(RENAMES_TAG).unwrap_or_default();
        let is_translated_copy = fields.take(TRANSLATED_COPY_TAG).unwrap_or_default();
        let may_have_lost_undelete = fields.take(LOST_UNDELETE_TAG).unwrap_or_default();
        Self {
            labels,
            protected,
            tiering_epoch,
            initial_offset,
            is_placed_manually,
            renames,
            is_translated_copy,
            may_have_lost_undelete,
            unknown_fields: fields,
        }
    }

    /// Encodes the attributes as tagged fields. Attributes with default values are omitted.
    ///
    /// # Errors
    /// If the labels are too large, which does not happen in practice because their size is limited.
    pub fn to_fields(&self) -> Result<TaggedFields, CodecError> {
        let mut fields = self.unknown_fields.clone();
        if !self.labels.is_empty() {
            fields = fields.with(LABELS_TAG, &self.labels)?;
        }
        if self.protected {
            fields = fields.with(PROTECTED_TAG, &true)?;
        }
        if self.initial_offset > Offset(0) {
            fields = fields.with(INITIAL_OFFSET_TAG, &self.initial_offset.0)?;
        }
        if self.is_placed_manually {
            fields = fields.with(MANUAL_PLACEMENT_TAG, &true)?;
        }
        if self.renames > 0 {
            fields = fields.with(RENAMES_TAG, &self.renames)?;
        }
        if self.is_translated_copy {
            fields = fields.with(TRANSLATED_COPY_TAG, &true)?;
        }
        if self.may_have_lost_undelete {
            fields = fields.with(LOST_UNDELETE_TAG, &true)?;
        }
        if self.tiering_epoch > 0 {
            fields = fields.with(TIERING_EPOCH_TAG, &self.tiering_epoch)?;
        }
        Ok(fields)
    }

    /// True if there is nothing to store.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the attributes with `change` applied.
    pub(crate) fn with_change(&self, change: &TopicAttributesChange) -> Self {
        let mut changed = self.clone();
        for (key, value) in &change.labels {
            match value {
                Some(value) => _ = changed.labels.insert(key.clone(), value.clone()),
                None => _ = changed.labels.remove(key),
            }
        }
        changed.protected = change.protected.unwrap_or(self.protected);
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flag_for_a_lost_undelete_round_trips() {
        let attributes = TopicAttributes { may_have_lost_undelete: true, ..TopicAttributes::default() };
        assert_eq!(TopicAttributes::from_fields(attributes.to_fields().unwrap()), attributes);
    }

    #[test]
    fn attributes_round_trip_and_preserve_unknown_fields() {
        let labels = BTreeMap::from([("team".to_owned(), "shop".to_owned())]);
        let attributes = TopicAttributes::new(labels, true);
        let fields = attributes.to_fields().unwrap().with(900, &"a later version's").unwrap();
        let decoded = TopicAttributes::from_fields(fields.clone());
        assert_eq!(
            (&decoded.labels, decoded.protected, decoded.to_fields().unwrap()),
            (&attributes.labels, true, fields)
        );

        let clear =
            TopicAttributesChange { labels: [("team".to_owned(), None)].into(), protected: Some(false) };
        let cleared = decoded.with_change(&clear);
        assert!(
            cleared.labels.is_empty() && !cleared.protected && !cleared.is_empty(),
            "the unknown field is preserved"
        );
        assert!(
            attributes.with_change(&clear).is_empty()
                && TopicAttributes::default().to_fields().unwrap().is_empty()
        );
    }
}
