//! A copy of a schema registry, which is read from a cluster and applied to another.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use client::{Client, ClientError, SchemaRegistry};
use schema_formats::{Dependency, Format, Reference, Schema, declare_map_entries};
use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::pb;

/// The feature level that introduced the registry. It cannot store everything that later levels can.
const FIRST_REGISTRY_LEVEL: u32 = 12;

/// The versions and settings of a registry. Fields may only be added, each with a default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RegistrySnapshot {
    pub(crate) versions: Vec<VersionCopy>,
    /// The explicit settings by subject. The global settings have the empty name.
    pub(crate) settings: BTreeMap<String, SettingsCopy>,
    /// The highest id that the registry has assigned, if it is known. Its schema may be deleted permanently.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_id: Option<u32>,
}

/// One version of a subject. The field names are those of Confluent's API.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct VersionCopy {
    pub(crate) subject: String,
    pub(crate) version: u32,
    pub(crate) deleted: bool,
    pub(crate) id: u32,
    pub(crate) guid: Option<String>,
    pub(crate) schema_type: Option<String>,
    pub(crate) schema: String,
    pub(crate) references: Option<Vec<ReferenceCopy>>,
    /// See [`pb::Schema::text_indexes`]. Confluent's API lacks this field.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) text_indexes: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReferenceCopy {
    pub(crate) name: String,
    pub(crate) subject: String,
    /// -1 means the latest version.
    pub(crate) version: i64,
}

/// The settings of a subject or a registry. An empty field is not set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SettingsCopy {
    pub(crate) compatibility: String,
    pub(crate) compatibility_policy: String,
    pub(crate) mode: String,
}

/// Versions by subject and number.
pub(crate) type VersionIndex<'a> = BTreeMap<(&'a str, i64), &'a VersionCopy>;

impl RegistrySnapshot {
    pub(crate) fn index(&self) -> VersionIndex<'_> {
        self.versions.iter().map(|copy| (copy.key(), copy)).collect_map()
    }

    /// Describes every id and version number that `existing` uses for another schema.
    pub(crate) fn conflicts(&self, existing: &Self) -> Vec<String> {
        let (own, by_name) = (self.index(), existing.index());
        let by_id: BTreeMap<u32, &VersionCopy> =
            existing.versions.iter().map(|copy| (copy.id, copy)).collect_map();
        let conflict = |copy: &VersionCopy| {
            let differs = |found: &&VersionCopy| {
                (found.format(), &found.schema, found.references(), found.text_indexes)
                    != (copy.format(), &copy.schema, copy.references(), copy.text_indexes)
                    && found.fingerprint(&by_name) != copy.fingerprint(&own)
            };
            if by_id.get(&copy.id).is_some_and(differs) {
                return Some(format!(
                    "schema id {} belongs to a different schema than {}",
                    copy.id,
                    copy.describe()
                ));
            }
            let found = by_name.get(&copy.key()).filter(|found| found.id != copy.id)?;
            Some(format!("{} already has schema id {}", copy.describe(), found.id))
        };
        self.versions.iter().filter_map(conflict).collect()
    }

    /// Returns the subjects that are referenced but have no version in the snapshot, because the user may not read
    /// them.
    pub(crate) fn missing_subjects(&self) -> BTreeSet<&str> {
        let present: BTreeSet<&str> = self.versions.iter().map(|copy| copy.subject.as_str()).collect();
        let references = self.versions.iter().flat_map(|copy| copy.references.iter().flatten());
        references.map(|used| used.subject.as_str()).filter(|subject| !present.contains(subject)).collect()
    }

    /// Reads the part of a cluster's registry that the user may read. It is empty if the brokers have no registry.
    pub(crate) async fn read(registry: &SchemaRegistry) -> Result<Self, ApiError> {
        let read = async {
            let request = pb::ListSubjectsRequest { prefix: String::new(), include_deleted: true };
            let subjects = registry.list_subjects(request).await?.subjects;
            let global = registry.get_schema_config(pb::GetSchemaConfigRequest::default()).await?;
            let (global, last_id) = (global.config, Some(global.last_id).filter(|id| *id > 0));
            let configs = subjects.into_iter().map(|subject| (subject.name, subject.config));
            let settings = configs.chain([(String::new(), global)]).filter_map(|(name, config)| {
                let pb::SchemaConfig { compatibility, compatibility_policy, mode } = config?;
                let settings = SettingsCopy { compatibility, compatibility_policy, mode };
                (settings != SettingsCopy::default()).then_some((name, settings))
            });
            let versions = registry.export().await?.into_iter().map(VersionCopy::from_proto).collect();
            Ok::<_, ClientError>(Self { versions, settings: settings.collect_map(), last_id })
        };
        match read.await.map_err(ClientError::into_api) {
            Err(error) if matches!(error.code, ErrorCode::NotSupported | ErrorCode::UnsupportedVersion) => {
                Ok(Self::default())
            }
            result => result,
        }
    }

    /// Adds the versions that a cluster's registry lacks, under their ids, and returns their number. Settings are
    /// applied only to a subject or registry that has neither versions nor settings, except that a repeated call
    /// sets the modes that an interrupted one did not.
    ///
    /// # Errors
    /// `SchemaConflict` if an id or version number belongs to another schema, and `NotSupported` if the cluster
    /// must be upgraded, both before anything is written; any other error from the cluster.
    pub(crate) async fn apply(&self, client: &Client, dry_run: bool) -> Result<usize, ApiError> {
        let registry = &client.schemas();
        let existing = Self::read(registry).await?;
        reject_conflicts(&self.conflicts(&existing))?;
        let by_name = existing.index();
        // Importing requires more permissions than restoring a topic, so it is avoided if nothing is missing.
        let is_missing = |copy: &&VersionCopy| !by_name.contains_key(&copy.key());
        let missing: Vec<pb::SchemaVersion> =
            self.versions.iter().filter(is_missing).map(VersionCopy::to_proto).collect();
        if !missing.is_empty() && has_first_registry_level(client).await? {
            self.check_first_registry_level(&by_name)?;
        }
        if dry_run {
            return Ok(missing.len());
        }
        // The ids are reserved first, so that no other schema gets one of them after an interruption.
        if let Some(last_id) = self.last_id.filter(|id| Some(*id) > existing.last_id) {
            let request = pb::ImportSchemasRequest { versions: Vec::new(), last_id };
            match registry.import_schemas(request).await.map_err(ClientError::into_api) {
                // A user who may not import can still restore topics if the backup has no schemas to import.
                Err(error) if error.code == ErrorCode::Denied && self.versions.is_empty() => {}
                result => result.map(drop)?,
            }
        }
        let mut used: BTreeSet<&str> = by_name.keys().map(|(subject, _)| *subject).collect();
        used.extend(existing.settings.keys().map(String::as_str));
        used.extend((!existing.versions.is_empty()).then_some(""));
        let new_settings = self.settings.iter().filter(|(subject, _)| !used.contains(subject.as_str()));
        // Levels are set first, so that an interrupted import has them. Modes come last, because they can forbid it.
        for (subject, SettingsCopy { compatibility, compatibility_policy, .. }) in new_settings {
            let (compatibility, compatibility_policy) = (compatibility.clone(), compatibility_policy.clone());
            let config = pb::SchemaConfig { compatibility, compatibility_policy, mode: String::new() };
            configure(registry, subject, config).await?;
        }
        let imported = registry.import(&missing).await.map_err(ClientError::into_api)?;
        let is_pending = |(subject, settings): &(&String, &SettingsCopy)| {
            !settings.mode.is_empty()
                && (!used.contains(subject.as_str()) || self.lacks_only_mode(&existing, subject))
        };
        let modes: Vec<_> = self.settings.iter().filter(is_pending).collect();
        for (subject, SettingsCopy { mode, .. }) in modes {
            configure(registry, subject, pb::SchemaConfig { mode: mode.clone(), ..Default::default() })
                .await?;
        }
        Ok(usize::try_from(imported).unwrap_or(usize::MAX))
    }

    /// Fails with a list of the missing versions and the policies that [`FIRST_REGISTRY_LEVEL`] cannot store.
    fn check_first_registry_level(&self, existing: &VersionIndex<'_>) -> Result<(), ApiError> {
        let (index, mut reasons) = (self.index(), Vec::new());
        for copy in self.versions.iter().filter(|copy| !existing.contains_key(&copy.key())) {
            let Some(format) = copy.format() else { continue };
            if Schema::parse_stored(format, &copy.schema, &copy.dependencies(&index)).is_nonconforming() {
                reasons.push(format!("{} is a nonconforming schema", copy.describe()));
            } else if copy.text_indexes && declare_map_entries(&copy.schema).is_some() {
                reasons.push(format!("{} nests a message after a map", copy.describe()));
            }
        }
        let policies: BTreeSet<&str> =
            self.settings.values().map(|settings| settings.compatibility_policy.as_str()).collect();
        for policy in policies.into_iter().filter(|policy| policy.starts_with("CONFLUENT")) {
            reasons.push(format!("the compatibility policy {policy} is in use"));
        }
        if reasons.is_empty() {
            return Ok(());
        }
        let message = "the schemas cannot be imported until the cluster upgrade is finalized";
        Err(ApiError::new(ErrorCode::NotSupported, message)
            .reason(reasons.join("; "))
            .hint("upgrade all brokers, finalize the upgrade, and run the command again"))
    }

    /// True if `existing` has what an interrupted [`Self::apply`] leaves of a subject, or of the registry if
    /// `subject` is empty: the snapshot's levels, no mode, and no version that the snapshot lacks.
    fn lacks_only_mode(&self, existing: &Self, subject: &str) -> bool {
        let settings = |snapshot: &Self| snapshot.settings.get(subject).cloned().unwrap_or_default();
        let versions = |snapshot: &Self| -> BTreeSet<(String, u32, u32)> {
            let in_scope =
                snapshot.versions.iter().filter(|copy| subject.is_empty() || copy.subject == subject);
            in_scope.map(|copy| (copy.subject.clone(), copy.version, copy.id)).collect()
        };
        let levels = SettingsCopy { mode: String::new(), ..settings(self) };
        settings(existing) == levels && versions(existing).is_subset(&versions(self))
    }
}

async fn has_first_registry_level(client: &Client) -> Result<bool, ApiError> {
    match client.admin().upgrade_status(pb::UpgradeStatusRequest {}).await.map_err(ClientError::into_api) {
        // Such a user or cluster cannot import at all, which the first write reports.
        Err(error) if matches!(error.code, ErrorCode::Denied | ErrorCode::UnsupportedVersion) => Ok(false),
        status => Ok(status?.feature_level == FIRST_REGISTRY_LEVEL),
    }
}

pub(crate) fn reject_conflicts(conflicts: &[String]) -> Result<(), ApiError> {
    if conflicts.is_empty() {
        return Ok(());
    }
    Err(ApiError::new(ErrorCode::SchemaConflict, "the schemas conflict with this cluster's registry")
        .reason(conflicts.join("; "))
        .hint("import into a writable registry that has not assigned these ids and versions"))
}

pub(crate) async fn configure(
    registry: &SchemaRegistry,
    subject: &str,
    config: pb::SchemaConfig,
) -> Result<(), ApiError> {
    if config == pb::SchemaConfig::default() {
        return Ok(());
    }
    let (subject, config) = (subject.to_owned(), Some(config));
    let request = pb::AlterSchemaConfigRequest { subject, config, force: true, ..Default::default() };
    registry.alter_schema_config(request).await.map(drop).map_err(ClientError::into_api)
}

impl ReferenceCopy {
    pub(crate) fn key(&self) -> (&str, i64) {
        (&self.subject, self.version)
    }
}

impl VersionCopy {
    pub(crate) fn key(&self) -> (&str, i64) {
        (&self.subject, self.version.into())
    }

    pub(crate) fn describe(&self) -> String {
        format!("version {} of subject {:?}", self.version, self.subject)
    }

    pub(crate) fn references(&self) -> &[ReferenceCopy] {
        self.references.as_deref().unwrap_or_default()
    }

    /// `None` for a custom schema type.
    pub(crate) fn format(&self) -> Option<Format> {
        self.schema_type
            .as_deref()
            .filter(|name| !name.is_empty())
            .map_or(Some(Format::Avro), Format::from_name)
    }

    /// The direct and transitive references that `index` has.
    pub(crate) fn dependencies(&self, index: &VersionIndex<'_>) -> Vec<Dependency> {
        let mut pending: VecDeque<&ReferenceCopy> = self.references().iter().collect();
        let (mut names, mut found) = (BTreeSet::new(), Vec::new());
        while let Some(used) = pending.pop_front() {
            if names.insert(&used.name)
                && let Some(copy) = index.get(&used.key())
            {
                found.push(Dependency { name: used.name.clone(), text: copy.schema.clone() });
                pending.extend(copy.references());
            }
        }
        found
    }

    fn fingerprint(&self, index: &VersionIndex<'_>) -> Option<[u8; 32]> {
        let references = self.references().iter().map(|used| Reference {
            name: &used.name,
            subject: &used.subject,
            version: i32::try_from(used.version).unwrap_or(0),
        });
        let declared = if self.text_indexes { None } else { declare_map_entries(&self.schema) };
        let text = declared.as_ref().unwrap_or(&self.schema);
        let schema = Schema::parse_stored(self.format()?, text, &self.dependencies(index));
        Some(schema.fingerprint(&references.collect::<Vec<_>>()))
    }

    fn from_proto(pb::SchemaVersion { subject, version, deleted, schema }: pb::SchemaVersion) -> Self {
        let pb::Schema { id, guid, schema_type, text, references, text_indexes } = schema.unwrap_or_default();
        let reference = |pb::SchemaReference { name, subject, version }| ReferenceCopy {
            name,
            subject,
            version: version.into(),
        };
        let references = Some(references.into_iter().map(reference).collect());
        Self {
            subject,
            version,
            deleted,
            id,
            guid: Some(guid),
            schema_type: Some(schema_type),
            schema: text,
            text_indexes,
            references,
        }
    }

    pub(crate) fn to_proto(&self) -> pb::SchemaVersion {
        let Self { subject, version, deleted, id, guid, schema_type, schema: text, references, text_indexes } =
            self.clone();
        let reference = |ReferenceCopy { name, subject, version }| pb::SchemaReference {
            name,
            subject,
            version: u32::try_from(version).unwrap_or(0),
        };
        let (guid, schema_type) = (guid.unwrap_or_default(), schema_type.unwrap_or_default());
        let references = references.into_iter().flatten().map(reference).collect();
        let schema = Some(pb::Schema { id, guid, schema_type, text, references, text_indexes });
        pb::SchemaVersion { subject, version, deleted, schema }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mode_is_completed_only_for_a_subject_without_changes_of_its_own() {
        let snapshot = |ids: &[u32], mode: &str| {
            let copy = |id: &u32| VersionCopy {
                subject: "a".to_owned(),
                version: *id,
                id: *id,
                ..Default::default()
            };
            let settings = SettingsCopy { mode: mode.to_owned(), ..Default::default() };
            let settings = BTreeMap::from([("a".to_owned(), settings)]);
            RegistrySnapshot { versions: ids.iter().map(copy).collect(), settings, last_id: None }
        };
        let backup = snapshot(&[1, 2], "READONLY");
        assert!(backup.lacks_only_mode(&snapshot(&[1], ""), "a"));
        assert!(!backup.lacks_only_mode(&snapshot(&[1, 3], ""), "a"));
        assert!(!backup.lacks_only_mode(&snapshot(&[1], "READWRITE"), "a"));
    }

    #[test]
    fn referenced_subject_without_versions_is_missing() {
        let copy = |subject: &str, used: &str| VersionCopy {
            subject: subject.to_owned(),
            references: Some(vec![ReferenceCopy {
                name: "T".to_owned(),
                subject: used.to_owned(),
                version: 1,
            }]),
            ..Default::default()
        };
        let snapshot =
            RegistrySnapshot { versions: vec![copy("a", "b"), copy("b", "c")], ..Default::default() };
        assert_eq!(snapshot.missing_subjects(), BTreeSet::from(["c"]));
    }

    #[test]
    fn id_counter_matches_golden_json() {
        let snapshot = RegistrySnapshot { last_id: Some(7), ..Default::default() };
        let golden = r#"{"versions":[],"settings":{},"last_id":7}"#;
        assert_eq!(serde_json::to_string(&snapshot).unwrap(), golden);
        assert_eq!(serde_json::from_str::<RegistrySnapshot>(golden).unwrap(), snapshot);
    }
}
