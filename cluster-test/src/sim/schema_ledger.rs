//! Checks the responses of the schema registry against all earlier responses.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use wire::pb;

/// A subject and a version number.
pub(super) type VersionKey = (String, u32);

/// The states of a version, in the only order in which it can pass through them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum VersionState {
    Live,
    SoftDeleted,
    Removed,
}

/// A version that a broker has returned. Its state is between `confirmed` and `requested`.
#[derive(Debug, Clone, Copy)]
pub(super) struct KnownVersion {
    pub(super) id: u32,
    pub(super) confirmed: VersionState,
    pub(super) requested: VersionState,
}

/// Every version and schema ID that a broker has returned.
#[derive(Debug, Default)]
pub(super) struct SchemaLedger {
    pub(super) versions: BTreeMap<VersionKey, KnownVersion>,
    texts: BTreeMap<u32, String>,
}

/// Returns a request that registers an Avro schema. The schemas of all numbers are distinct and compatible, and
/// encode a record as one `long`.
pub(super) fn registration(subject: &str, number: u64) -> pb::RegisterSchemaRequest {
    let fields =
        format!(r#"{{"name":"id","type":"long"}},{{"name":"f{number}","type":"null","default":null}}"#);
    let text = format!(r#"{{"type":"record","name":"R","fields":[{fields}]}}"#);
    pb::RegisterSchemaRequest {
        subject: subject.to_owned(),
        schema: Some(pb::Schema { text, ..Default::default() }),
    }
}

impl SchemaLedger {
    /// Fails if the version number or the ID has belonged to another schema.
    pub(super) fn record_version(&mut self, version: &pb::SchemaVersion) -> Result<()> {
        let schema = version.schema.as_ref().context("a version has no schema")?;
        let new =
            KnownVersion { id: schema.id, confirmed: VersionState::Live, requested: VersionState::Live };
        let known = self.versions.entry((version.subject.clone(), version.version)).or_insert(new);
        ensure!(known.id == schema.id, "{version:?} had schema ID {} before", known.id);
        self.record_schema(schema.id, &schema.text)
    }

    /// Fails if the ID has belonged to another schema.
    pub(super) fn record_schema(&mut self, id: u32, text: &str) -> Result<()> {
        let known = self.texts.entry(id).or_insert_with(|| text.to_owned());
        ensure!(known.as_str() == text, "schema ID {id} belongs to both {known} and {text}");
        Ok(())
    }

    /// Allows a version to reach `state`, and returns the request that deletes it.
    pub(super) fn begin_deletion(
        &mut self,
        key: &VersionKey,
        state: VersionState,
    ) -> pb::DeleteSubjectRequest {
        self.versions.entry(key.clone()).and_modify(|known| known.requested = known.requested.max(state));
        pb::DeleteSubjectRequest {
            subject: key.0.clone(),
            version: Some(key.1),
            permanent: state == VersionState::Removed,
        }
    }

    pub(super) fn confirm(&mut self, key: &VersionKey, state: VersionState) {
        self.versions.entry(key.clone()).and_modify(|known| known.confirmed = known.confirmed.max(state));
    }

    pub(super) fn may_have_reached(&self, key: &VersionKey, state: VersionState) -> bool {
        self.versions.get(key).is_some_and(|known| known.requested >= state)
    }

    /// Checks a listing of the whole registry. `before` has the versions as they were known when the listing was
    /// requested.
    pub(super) fn check_listing(
        &mut self,
        before: &BTreeMap<VersionKey, KnownVersion>,
        listing: &[pb::SchemaVersion],
    ) -> Result<()> {
        let mut ids = BTreeMap::new();
        for schema in listing.iter().filter_map(|version| version.schema.as_ref()) {
            let id = *ids.entry(&schema.text).or_insert(schema.id);
            ensure!(id == schema.id, "{schema:?} also has schema ID {id}");
        }
        let mut states = BTreeMap::new();
        for version in listing {
            self.record_version(version)?;
            let state = if version.deleted { VersionState::SoftDeleted } else { VersionState::Live };
            states.insert((version.subject.clone(), version.version), state);
        }
        for (key, known) in before {
            let state = states.get(key).copied().unwrap_or(VersionState::Removed);
            ensure!(
                state >= known.confirmed && self.may_have_reached(key, state),
                "version {key:?} is {state:?}, which contradicts {known:?}"
            );
            self.confirm(key, state);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(version: u32, id: u32, text: &str) -> pb::SchemaVersion {
        let schema = Some(pb::Schema { id, text: text.to_owned(), ..Default::default() });
        pb::SchemaVersion { subject: "s".to_owned(), version, deleted: false, schema }
    }

    /// Checks a listing after version 1 has reached `state`.
    fn accepts(state: VersionState, listing: &[pb::SchemaVersion]) -> bool {
        let (mut ledger, key) = (SchemaLedger::default(), ("s".to_owned(), 1));
        ledger.record_version(&version(1, 1, "a")).unwrap();
        ledger.begin_deletion(&key, state);
        ledger.confirm(&key, state);
        ledger.check_listing(&ledger.versions.clone(), listing).is_ok()
    }

    #[test]
    fn lost_version_or_deletion_is_reported() {
        assert!(accepts(VersionState::Live, &[version(1, 1, "a")]));
        assert!(!accepts(VersionState::Live, &[]));
        assert!(!accepts(VersionState::SoftDeleted, &[version(1, 1, "a")]));
    }

    #[test]
    fn reused_or_duplicate_number_is_reported() {
        assert!(accepts(VersionState::Removed, &[version(2, 2, "b")]));
        assert!(!accepts(VersionState::Removed, &[version(2, 1, "b")]));
        assert!(!accepts(VersionState::Live, &[version(1, 2, "b")]));
        assert!(!accepts(VersionState::Live, &[version(1, 1, "a"), version(2, 2, "a")]));
    }
}
