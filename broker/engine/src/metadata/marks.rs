//! What people say of a topic: its labels, and whether it may be deleted.

use std::collections::BTreeMap;

use raft_store::codec::CodecError;
use serde::{Deserialize, Serialize};

use super::fields::Fields;

/// Field of a topic: its labels, a map of texts.
const LABELS: u32 = 1;
/// Field of a topic: whether it is protected, a `bool`; absent = it is not.
const PROTECTED: u32 = 2;

/// What a topic gained after its stored form was released.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Marks {
    /// Values by name.
    pub labels: BTreeMap<String, String>,
    /// It can neither be deleted nor told to keep less.
    pub protected: bool,
    /// Fields of a later version, as they came.
    others: Fields,
}

/// A change of a topic's marks. Field order is part of the stored format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarksChange {
    /// Labels to put in place; `None` removes one.
    pub labels: BTreeMap<String, Option<String>>,
    /// `None` leaves it as it is.
    pub protected: Option<bool>,
}

impl MarksChange {
    /// True if nothing is to be changed.
    pub fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.protected.is_none()
    }
}

impl Marks {
    /// Marks that a new topic gets.
    pub fn new(labels: BTreeMap<String, String>, protected: bool) -> Self {
        Self { labels, protected, others: Fields::default() }
    }

    /// Marks out of the fields in which they are stored.
    pub(crate) fn read(mut fields: Fields) -> Self {
        let labels = fields.take(LABELS).unwrap_or_default();
        let protected = fields.take(PROTECTED).unwrap_or_default();
        Self { labels, protected, others: fields }
    }

    /// The fields in which they are stored; none if there is nothing to tell.
    ///
    /// # Errors
    /// Never in practice: labels are bounded.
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

    /// The marks after a change.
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
