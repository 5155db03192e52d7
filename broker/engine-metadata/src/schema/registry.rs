//! The registry's state, its queries and its snapshot parts.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use raft_store::envelope_codec::split_by_size;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::command::VersionSelector;
use super::error::{SchemaError, SchemaErrorKind};
use super::settings::{ConfigFlags, RegistryMode, RegistrySettings};
use super::stored_schema::StoredSchema;

/// Maximum stored size of all schemas and subjects. Every metadata snapshot contains them.
pub const REGISTRY_BYTES_MAX: usize = 32 << 20;
/// The highest schema id and version number. Confluent's clients use signed 32-bit integers.
pub const ID_MAX: u32 = i32::MAX.unsigned_abs();

/// Estimated size of a subject's or a version's fixed fields and index entries, in bytes.
pub(super) const SUBJECT_OVERHEAD_BYTES: usize = 96;
pub(super) const VERSION_BYTES: usize = 48;

/// All schemas and subjects. A clone shares them, and a change copies only the indexes that it touches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SchemaRegistry {
    pub(super) header: RegistryHeader,
    pub(super) global_flags: ConfigFlags,
    pub(super) schemas: Arc<BTreeMap<u32, Arc<StoredSchema>>>,
    /// Includes subjects without versions, which keep their settings and their highest version number.
    pub(super) subjects: Arc<BTreeMap<Arc<str>, Arc<Subject>>>,
    /// The ids by fingerprint and by GUID. An import can give one schema several ids.
    by_fingerprint: Arc<BTreeSet<([u8; 32], u32)>>,
    by_guid: Arc<BTreeSet<(Uuid, u32)>>,
    /// The id, subject and number of every version. Each schema has at least one.
    usage: Arc<BTreeSet<(u32, Arc<str>, u32)>>,
    stored_bytes: usize,
}

/// The state that belongs to no schema or subject.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RegistryHeader {
    /// The registry assigns only ids above this one, so it never reuses an id.
    pub(super) last_id: u32,
    pub(super) settings: RegistrySettings,
    /// Log index of the last change to `settings`.
    pub(super) changed_at: u64,
}

/// A named sequence of schema versions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// The versions by number, including soft-deleted ones.
    pub versions: BTreeMap<u32, SubjectVersion>,
    /// The highest version number that the subject ever had.
    pub last_version: u32,
    /// The settings that the subject overrides.
    pub settings: RegistrySettings,
    /// Log index of the last change.
    pub changed_at: u64,
    /// The flags that the subject overrides. A snapshot stores them in a part of their own.
    #[serde(skip)]
    pub flags: ConfigFlags,
}

/// One version of a subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubjectVersion {
    /// The schema id.
    pub id: u32,
    /// True if the version is soft-deleted.
    pub deleted: bool,
}

/// A section of a metadata snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SchemaSnapshotPart {
    Header(RegistryHeader),
    Schemas(Vec<(u32, Arc<StoredSchema>)>),
    Subjects(Vec<(Arc<str>, Arc<Subject>)>),
    /// The flags by subject. The global flags have none.
    Flags(Vec<(Option<Arc<str>>, ConfigFlags)>),
}

impl Subject {
    /// Iterates over the versions and their numbers in ascending order.
    pub fn list(&self, include_deleted: bool) -> impl DoubleEndedIterator<Item = (u32, SubjectVersion)> {
        let all = self.versions.iter().map(|(number, version)| (*number, *version));
        all.filter(move |(_, version)| include_deleted || !version.deleted)
    }

    /// True if a version is not soft-deleted.
    pub fn is_live(&self) -> bool {
        self.list(false).next_back().is_some()
    }

    fn stored_bytes(&self, name: &str) -> usize {
        SUBJECT_OVERHEAD_BYTES + name.len() + self.versions.len() * VERSION_BYTES
    }
}

impl SchemaRegistry {
    /// Looks up a schema by id.
    pub fn schema(&self, id: u32) -> Option<&Arc<StoredSchema>> {
        self.schemas.get(&id)
    }

    /// The ids of the schemas with this GUID, in ascending order.
    pub fn ids_with_guid(&self, guid: Uuid) -> impl Iterator<Item = u32> {
        self.by_guid.range((guid, 0)..=(guid, u32::MAX)).map(|(_, id)| *id)
    }

    /// The ids of the schemas with this fingerprint.
    pub fn ids_with_fingerprint(&self, fingerprint: [u8; 32]) -> impl Iterator<Item = u32> {
        self.by_fingerprint.range((fingerprint, 0)..=(fingerprint, u32::MAX)).map(|(_, id)| *id)
    }

    /// The subject and number of each version that has the schema `id`.
    pub fn versions_of(&self, id: u32, include_deleted: bool) -> impl Iterator<Item = (&str, u32)> {
        let all = self.usage.range((id, Arc::default(), 0)..).take_while(move |entry| entry.0 == id);
        all.map(|(_, subject, number)| (&**subject, *number)).filter(move |(subject, number)| {
            include_deleted || self.entry(subject, *number).is_some_and(|version| !version.deleted)
        })
    }

    /// Looks up a subject, which may have no versions.
    pub fn subject(&self, name: &str) -> Option<&Arc<Subject>> {
        self.subjects.get(name)
    }

    fn entry(&self, subject: &str, number: u32) -> Option<&SubjectVersion> {
        self.subject(subject)?.versions.get(&number)
    }

    /// Looks up a subject that has a live version, or with `include_deleted` any version.
    ///
    /// # Errors
    /// `UnknownSubject`.
    pub fn existing_subject(&self, name: &str, include_deleted: bool) -> Result<&Arc<Subject>, SchemaError> {
        let subject =
            self.subject(name).filter(|subject| subject.list(include_deleted).next_back().is_some());
        subject.ok_or_else(|| SchemaErrorKind::UnknownSubject.error(format!("subject {name:?} not found")))
    }

    /// The subjects whose names start with `prefix` and are not below `first`, ordered by name.
    pub fn subjects(&self, prefix: &str, first: &str) -> impl Iterator<Item = (&str, &Arc<Subject>)> {
        let range = self.subjects.range::<str, _>((Bound::Included(prefix.max(first)), Bound::Unbounded));
        range.map(|(name, subject)| (&**name, subject)).take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// Looks up a version and its number.
    ///
    /// # Errors
    /// `UnknownSubject` or `UnknownVersion`.
    pub fn version(
        &self,
        name: &str,
        selector: VersionSelector,
        include_deleted: bool,
    ) -> Result<(u32, SubjectVersion), SchemaError> {
        let subject = self.existing_subject(name, include_deleted)?;
        let found = match selector {
            VersionSelector::Latest => subject.list(include_deleted).next_back(),
            VersionSelector::Number(number) => {
                subject.versions.get(&number).map(|version| (number, *version))
            }
        };
        found.filter(|(_, version)| include_deleted || !version.deleted).ok_or_else(|| {
            SchemaErrorKind::UnknownVersion.error(format!("version {selector} of subject {name:?} not found"))
        })
    }

    /// The highest version of a subject whose schema has this fingerprint.
    pub fn find_version(
        &self,
        name: &str,
        fingerprint: [u8; 32],
        include_deleted: bool,
    ) -> Option<(u32, SubjectVersion)> {
        let ids: Vec<u32> = self.ids_with_fingerprint(fingerprint).collect();
        self.subject(name)?.list(include_deleted).rfind(|(_, version)| ids.contains(&version.id))
    }

    /// The ids of the schemas that reference a version of `subject` for which `is_selected` returns true.
    pub fn referencing_ids(
        &self,
        subject: &str,
        is_selected: impl Fn(u32) -> bool,
    ) -> impl Iterator<Item = u32> {
        let referencing = self.schemas.iter().filter(move |(_, schema)| {
            schema.references.iter().any(|used| used.subject == subject && is_selected(used.version))
        });
        referencing.map(|(id, _)| *id)
    }

    /// The explicit settings of a subject, or the global ones.
    pub fn own_settings(&self, subject: Option<&str>) -> RegistrySettings {
        let Some(name) = subject else { return self.header.settings };
        self.subject(name).map(|subject| subject.settings).unwrap_or_default()
    }

    /// The settings of a subject, or the global ones, including inherited values.
    pub fn effective_settings(&self, subject: Option<&str>) -> RegistrySettings {
        let global = self.header.settings;
        let mode = global.mode.filter(|mode| *mode == RegistryMode::ReadOnlyOverride);
        RegistrySettings { mode, ..RegistrySettings::default() }.or(self.own_settings(subject)).or(global)
    }

    /// The explicit flags of a subject, or the global ones.
    pub fn own_flags(&self, subject: Option<&str>) -> ConfigFlags {
        let Some(name) = subject else { return self.global_flags };
        self.subject(name).map(|subject| subject.flags).unwrap_or_default()
    }

    /// Number of schemas.
    pub fn schema_count(&self) -> usize {
        self.schemas.len()
    }

    /// The size that counts toward [`REGISTRY_BYTES_MAX`].
    pub fn stored_bytes(&self) -> usize {
        self.stored_bytes
    }

    pub(super) fn insert_schema(&mut self, id: u32, schema: Arc<StoredSchema>) {
        self.stored_bytes += schema.stored_bytes();
        Arc::make_mut(&mut self.by_fingerprint).insert((schema.fingerprint, id));
        Arc::make_mut(&mut self.by_guid).insert((schema.guid, id));
        let previous = Arc::make_mut(&mut self.schemas).insert(id, schema);
        assert!(previous.is_none(), "a schema id must not change its meaning");
    }

    /// Replaces a subject, or removes it if `new` is `None`. Schemas that lose their last version are removed.
    pub(super) fn put_subject(&mut self, name: &str, new: Option<Arc<Subject>>) {
        let subjects = Arc::make_mut(&mut self.subjects);
        let (name, old) = match subjects.remove_entry(name) {
            Some((name, old)) => (name, Some(old)),
            None => (Arc::from(name), None),
        };
        subjects.extend(new.clone().map(|new| (name.clone(), new)));
        self.stored_bytes += new.as_ref().map_or(0, |new| new.stored_bytes(&name));
        self.stored_bytes -= old.as_ref().map_or(0, |old| old.stored_bytes(&name));
        let (old, new) = (old.unwrap_or_default(), new.unwrap_or_default());
        for (number, version) in new.list(true).filter(|(number, _)| !old.versions.contains_key(number)) {
            Arc::make_mut(&mut self.usage).insert((version.id, name.clone(), number));
        }
        for (number, version) in old.list(true).filter(|(number, _)| !new.versions.contains_key(number)) {
            Arc::make_mut(&mut self.usage).remove(&(version.id, name.clone(), number));
            if self.versions_of(version.id, true).next().is_none()
                && let Some(schema) = Arc::make_mut(&mut self.schemas).remove(&version.id)
            {
                self.stored_bytes -= schema.stored_bytes();
                Arc::make_mut(&mut self.by_fingerprint).remove(&(schema.fingerprint, version.id));
                Arc::make_mut(&mut self.by_guid).remove(&(schema.guid, version.id));
            }
        }
    }

    /// Splits the registry into snapshot parts. A registry that was never used has none, so brokers that do not
    /// know the registry can read the snapshot.
    pub(crate) fn to_parts(&self) -> Vec<SchemaSnapshotPart> {
        let header = Some(self.header).filter(|header| *header != RegistryHeader::default());
        let schemas = self.schemas.iter().map(|(id, schema)| (*id, schema.clone()));
        let subjects = self.subjects.iter().map(|(name, subject)| (name.clone(), subject.clone()));
        let mut parts: Vec<_> = header.into_iter().map(SchemaSnapshotPart::Header).collect();
        parts.extend(split_by_size(schemas).map(SchemaSnapshotPart::Schemas));
        parts.extend(split_by_size(subjects).map(SchemaSnapshotPart::Subjects));
        let flags = (self.subjects.iter().map(|(name, subject)| (Some(name), subject.flags)))
            .chain([(None, self.global_flags)])
            .filter(|(_, flags)| *flags != ConfigFlags::default())
            .map(|(name, flags)| (name.cloned(), flags));
        parts.extend(split_by_size(flags).map(SchemaSnapshotPart::Flags));
        parts
    }

    /// Adds a part from [`Self::to_parts`]. Returns false if it contradicts the earlier parts.
    pub(crate) fn add_part(&mut self, part: SchemaSnapshotPart) -> bool {
        match part {
            SchemaSnapshotPart::Header(header) => self.header = header,
            SchemaSnapshotPart::Schemas(schemas) => {
                for (id, schema) in schemas {
                    if self.schemas.contains_key(&id) {
                        return false;
                    }
                    self.insert_schema(id, schema);
                }
            }
            SchemaSnapshotPart::Flags(scopes) => {
                let subjects = Arc::make_mut(&mut self.subjects);
                for (name, flags) in scopes {
                    let Some(name) = name else {
                        self.global_flags = flags;
                        continue;
                    };
                    let Some(subject) = subjects.get_mut(&name) else { return false };
                    Arc::make_mut(subject).flags = flags;
                }
            }
            SchemaSnapshotPart::Subjects(subjects) => {
                for (name, subject) in subjects {
                    if subject.versions.values().any(|version| !self.schemas.contains_key(&version.id)) {
                        return false;
                    }
                    self.put_subject(&name, Some(subject));
                }
            }
        }
        true
    }
}
