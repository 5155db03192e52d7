//! Imports another registry. Every version is checked before the first write, and one that cannot be stored does
//! not block unrelated ones.

use std::collections::BTreeSet;

use client::admin::references_first;
use client::{Client, SchemaRegistry};
use schema_formats::{
    Format, MAX_DEPENDENCIES, MAX_REFERENCE_NAME_BYTES, MAX_SCHEMA_BYTES, MAX_SUBJECT_BYTES, MAX_TOTAL_BYTES,
    Schema,
};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::registry_snapshot::{
    RegistrySnapshot, SettingsCopy, VersionCopy, VersionIndex, configure, reject_conflicts,
};

/// The content of another registry, to be imported.
#[derive(Debug, Default)]
pub struct RegistryImport {
    pub(crate) snapshot: RegistrySnapshot,
    /// False if the source is an Altair cluster, whose compatibility policies are copied unchanged.
    pub(crate) has_confluent_rules: bool,
    /// The findings so far, which remain useful if [`Self::apply`] fails.
    pub report: ImportReport,
}

/// The outcome of an import or of its dry run.
#[derive(Debug, Default)]
pub struct ImportReport {
    /// Number of subjects in the source.
    pub subjects: usize,
    /// Number of versions in the source, including soft-deleted ones.
    pub versions: usize,
    /// Number of versions that the cluster did not have.
    pub imported: usize,
    /// Describes each subject or version that is not imported.
    pub skipped: Vec<String>,
    /// Describes each restriction of what is imported.
    pub warnings: Vec<String>,
}

impl RegistryImport {
    /// Adds the versions that a cluster's registry lacks, and completes the report.
    ///
    /// # Errors
    /// `SchemaConflict` with every conflict, and `NotSupported` if the cluster must be upgraded, both before anything
    /// is written; any other error from the cluster.
    pub async fn apply(&mut self, client: &Client, dry_run: bool) -> Result<(), ApiError> {
        let registry = &client.schemas();
        self.check_versions();
        let existing = RegistrySnapshot::read(registry).await?;
        reject_conflicts(&[self.snapshot.conflicts(&existing), self.read_only_subjects(&existing)].concat())?;
        self.report.imported = self.snapshot.apply(client, dry_run).await?;
        if self.has_confluent_rules && !dry_run {
            self.select_confluent_policies(registry, &existing).await?;
        }
        Ok(())
    }

    /// Removes the versions that cannot be stored, and those that reference them.
    fn check_versions(&mut self) {
        let (all, mut storable) = (self.snapshot.index(), VersionIndex::new());
        let versions: Vec<_> = self.snapshot.versions.iter().map(VersionCopy::to_proto).collect();
        for version in references_first(&versions) {
            let copy = all[&(version.subject.as_str(), i64::from(version.version))];
            match parse_storable(copy, &storable) {
                Ok(schema) => {
                    self.report.warnings.extend(describe_defect(copy, &schema));
                    storable.insert(copy.key(), copy);
                }
                Err(reason) => self.report.skipped.push(format!("{}: {reason}", copy.describe())),
            }
        }
        let subjects: BTreeSet<String> = storable.values().map(|copy| copy.subject.clone()).collect();
        let versions = storable.into_values().cloned().collect();
        self.snapshot.versions = versions;
        self.snapshot.settings.retain(|subject, _| subject.is_empty() || subjects.contains(subject));
    }

    /// Describes each subject that lacks a version, and whose mode forbids adding it.
    fn read_only_subjects(&self, existing: &RegistrySnapshot) -> Vec<String> {
        let is_read_only = |subject: &&str| {
            let [own, global] = [*subject, ""].map(|scope| own_settings(existing, scope).mode);
            let mode = if own.is_empty() || global == "READONLY_OVERRIDE" { global } else { own };
            mode.starts_with("READONLY")
        };
        let present = existing.index();
        let missing = self.snapshot.versions.iter().filter(|copy| !present.contains_key(&copy.key()));
        let subjects: BTreeSet<&str> =
            missing.map(|copy| copy.subject.as_str()).filter(is_read_only).collect();
        subjects.into_iter().map(|subject| format!("subject {subject:?} is in read-only mode")).collect()
    }

    /// Lets subjects evolve by the source's rules, unless an operator has chosen another policy. The rules for Avro
    /// do not differ.
    async fn select_confluent_policies(
        &mut self,
        registry: &SchemaRegistry,
        existing: &RegistrySnapshot,
    ) -> Result<(), ApiError> {
        let affected =
            self.snapshot.versions.iter().filter(|copy| !copy.deleted && copy.format() != Some(Format::Avro));
        let subjects: BTreeSet<&str> = affected.map(|copy| copy.subject.as_str()).collect();
        for subject in subjects {
            let [own, global] =
                [subject, ""].map(|scope| own_settings(&self.snapshot, scope).compatibility_policy);
            let chosen = own_settings(existing, subject).compatibility_policy;
            if !chosen.is_empty() && chosen != own {
                continue;
            }
            let is_lenient = own == "LENIENT" || own.is_empty() && global == "LENIENT";
            let policy = if is_lenient { "CONFLUENT_LENIENT" } else { "CONFLUENT" };
            let config = pb::SchemaConfig { compatibility_policy: policy.to_owned(), ..Default::default() };
            match configure(registry, subject, config).await {
                // The cluster is not upgraded, or the subject is read-only.
                Err(error)
                    if matches!(
                        error.code,
                        ErrorCode::NotSupported | ErrorCode::InvalidConfig | ErrorCode::SchemaConflict
                    ) =>
                {
                    self.report
                        .warnings
                        .push(format!("subject {subject:?} lacks the policy {policy}: {}", error.message));
                }
                result => result?,
            }
        }
        Ok(())
    }
}

fn own_settings(snapshot: &RegistrySnapshot, subject: &str) -> SettingsCopy {
    snapshot.settings.get(subject).cloned().unwrap_or_default()
}

/// Parses a version, or returns why a broker that has the versions in `stored` would reject it.
fn parse_storable(copy: &VersionCopy, stored: &VersionIndex<'_>) -> Result<Schema, String> {
    let format = copy.format().ok_or("its schema type is not supported")?;
    if !(1..=MAX_SUBJECT_BYTES).contains(&copy.subject.len()) || copy.subject.contains(char::is_control) {
        return Err(format!("a subject name must have 1 to {MAX_SUBJECT_BYTES} bytes of printable text"));
    }
    if copy.id == 0 || copy.version == 0 {
        return Err("ids and version numbers must be positive".to_owned());
    }
    if copy.schema.trim().is_empty() || copy.schema.len() > MAX_SCHEMA_BYTES {
        return Err(format!("a schema must have 1 to {MAX_SCHEMA_BYTES} bytes"));
    }
    for used in copy.references() {
        if !(1..=MAX_REFERENCE_NAME_BYTES).contains(&used.name.len()) {
            return Err(format!("a reference's name must have 1 to {MAX_REFERENCE_NAME_BYTES} bytes"));
        }
        if stored.get(&used.key()).is_none_or(|found| found.format() != Some(format)) {
            let (subject, version) = used.key();
            return Err(format!(
                "it references version {version} of {subject:?}, which is not an imported {format} schema"
            ));
        }
    }
    let dependencies = copy.dependencies(stored);
    let bytes: usize = dependencies.iter().map(|used| used.text.len()).sum();
    if dependencies.len() > MAX_DEPENDENCIES || bytes > MAX_TOTAL_BYTES {
        return Err(format!("its references exceed {MAX_DEPENDENCIES} schemas or {MAX_TOTAL_BYTES} bytes"));
    }
    Ok(Schema::parse_stored(format, &copy.schema, &dependencies))
}

fn describe_defect(copy: &VersionCopy, schema: &Schema) -> Option<String> {
    let effect = match (schema.supports_payloads(), schema.is_opaque()) {
        (true, _) => "is usable, but would be invalid as a new schema",
        (false, false) => "can be fetched, but Altair cannot decode or fully validate its records",
        (false, true) => {
            "can be fetched, but Altair can neither decode its records nor check its compatibility"
        }
    };
    Some(format!("{} {effect}: {}", copy.describe(), schema.defect()?))
}
