//! Topic attributes that operators set: labels and deletion protection.

use std::collections::BTreeMap;

use raft_store::codec::CodecError;
use serde::{Deserialize, Serialize};

use super::fields::Fields;

/// Tag of the topic field with the labels, a map of strings.
const LABELS: u32 = 1;
/// Tag of the topic field with the protection flag, a `bool`. If it is absent, the topic is not protected.
const PROTECTED: u32 = 2;

/// A topic's labels and protection flag. They are stored as tagged fields because they were added after the
/// topic format was released.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Marks {
    /// Label values by name.
    pub labels: BTreeMap<String, String>,
    /// If true, the topic cannot be deleted and its retention cannot be reduced.
    pub protected: bool,
    /// Fields written by a later version, preserved unchanged.
    others: Fields,
}

/// An update of a topic's attributes. Field order is part of the storage format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarksChange {
    /// Labels to set. A value of `None` removes the label.
    pub labels: BTreeMap<String, Option<String>>,
    /// The new protection flag, or `None` to leave it unchanged.
    pub protected: Option<bool>,
}

impl MarksChange {
    /// Returns true if this update changes nothing.
    pub fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.protected.is_none()
    }
}

impl Marks {
    /// Creates the attributes of a new topic.
    pub fn new(labels: BTreeMap<String, String>, protected: bool) -> Self {
        Self { labels, protected, others: Fields::default() }
    }

    /// Decodes the attributes from their tagged fields.
    pub(crate) fn read(mut fields: Fields) -> Self {
        let labels = fields.take(LABELS).unwrap_or_default();
        let protected = fields.take(PROTECTED).unwrap_or_default();
        Self { labels, protected, others: fields }
    }

    /// Encodes the attributes as tagged fields. Attributes with default values are omitted.
    ///
    /// # Errors
    /// If the labels are too large, which does not happen in practice because their size is limited.
    pub fn fields(&self) -> Result<Fields, CodecError> {
        let mut fields = self.others.clone();
        if !self.labels.is_empty() {
            fields = fields.with(LABELS, &self.labels)?;
        }
        if self.protected {
            fields = fields.with(PROTECTED, &true)?;
        }
        Ok(fields)
    }

    /// True if there is nothing to store.
    pub fn is_empty(&self) -> bool {
        self.labels.is_empty() && !self.protected && self.others.is_empty()
    }

    /// Returns the attributes with `change` applied.
    pub(crate) fn changed(&self, change: &MarksChange) -> Self {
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
    fn marks_read_back_and_a_field_of_a_later_version_stays() {
        let labels = BTreeMap::from([("team".to_owned(), "shop".to_owned())]);
        let marks = Marks::new(labels, true);
        let fields = marks.fields().unwrap().with(900, &"a later version's").unwrap();
        let read = Marks::read(fields.clone());
        assert_eq!((&read.labels, read.protected, read.fields().unwrap()), (&marks.labels, true, fields));

        let lifted = MarksChange { labels: [("team".to_owned(), None)].into(), protected: Some(false) };
        let bare = read.changed(&lifted);
        assert!(
            bare.labels.is_empty() && !bare.protected && !bare.is_empty(),
            "the unknown field is preserved"
        );
        assert!(marks.changed(&lifted).is_empty() && Marks::default().fields().unwrap().is_empty());
    }
}
