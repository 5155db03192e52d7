//! Calls to the schema registry.

use std::collections::{BTreeMap, BTreeSet};

use wire::collect_map::CollectMap;
use wire::pb;

use super::rpc_macro::calls;
use crate::error::ClientError;

/// Limits of one import request. The broker commits its versions one at a time.
const IMPORT_VERSIONS_MAX: usize = 50;
const IMPORT_BYTES_MAX: usize = 1 << 20;

calls! {
    /// The schema registry. Any broker can serve these requests, and nothing is cached.
    SchemaRegistry, schemas:
    /// Registers a schema under a subject, or returns the version that already has it.
    register_schema(RegisterSchemaRequest) -> SchemaVersion, Deduplicated;
    /// Finds the version of a subject that has a schema.
    lookup_schema(LookupSchemaRequest) -> SchemaVersion, Always;
    /// Checks a schema against a subject's compatibility level, without registering it.
    check_compatibility(CheckCompatibilityRequest) -> CheckCompatibilityResponse, Always;
    /// Returns the schema with an ID or GUID.
    get_schema(GetSchemaRequest) -> Schema, Always;
    /// Returns one version of a subject.
    get_schema_version(GetSchemaVersionRequest) -> SchemaVersion, Always;
    /// Lists subjects with their version numbers and settings.
    list_subjects(ListSubjectsRequest) -> ListSubjectsResponse, Always;
    /// Returns one page of versions with their schemas. [`Self::export`] returns all pages.
    list_schemas(ListSchemasRequest) -> ListSchemasResponse, Always;
    /// Deletes a subject or one of its versions.
    delete_subject(DeleteSubjectRequest) -> DeleteSubjectResponse, IfDefinite;
    /// Returns the settings of a subject or the global settings.
    get_schema_config(GetSchemaConfigRequest) -> GetSchemaConfigResponse, Always;
    /// Changes the settings of a subject or the global settings.
    alter_schema_config(AlterSchemaConfigRequest) -> GetSchemaConfigResponse, IfDefinite;
    /// Stores versions under their IDs and numbers, in the given order. [`Self::import`] accepts any order and size.
    import_schemas(ImportSchemasRequest) -> ImportSchemasResponse, Deduplicated;
}

impl SchemaRegistry {
    /// Returns every version that the caller may read, including soft-deleted ones.
    ///
    /// # Errors
    /// The error of the first page that cannot be read.
    pub async fn export(&self) -> Result<Vec<pb::SchemaVersion>, ClientError> {
        let mut versions: Vec<pb::SchemaVersion> = Vec::new();
        loop {
            let (after_subject, after_version) =
                versions.last().map(|last| (last.subject.clone(), last.version)).unwrap_or_default();
            let request = pb::ListSchemasRequest {
                prefix: String::new(),
                include_deleted: true,
                after_subject,
                after_version,
            };
            let page = self.list_schemas(request).await?;
            versions.extend(page.versions);
            if !page.has_more {
                return Ok(versions);
            }
        }
    }

    /// Stores versions from another registry under their IDs and numbers, each after the versions that it
    /// references. Returns how many did not exist before.
    ///
    /// # Errors
    /// `SchemaConflict` if an ID or version number belongs to another schema. The versions that were imported
    /// before an error remain, and repeating the import skips them.
    pub async fn import(&self, versions: &[pb::SchemaVersion]) -> Result<u32, ClientError> {
        let (mut imported, mut pending) = (0, references_first(versions).into_iter().peekable());
        while pending.peek().is_some() {
            let (mut versions, mut bytes) = (Vec::new(), 0);
            while versions.len() < IMPORT_VERSIONS_MAX
                && bytes < IMPORT_BYTES_MAX
                && let Some(version) = pending.next()
            {
                bytes += version.schema.as_ref().map_or(0, |schema| schema.text.len());
                versions.push(version.clone());
            }
            imported +=
                self.import_schemas(pb::ImportSchemasRequest { versions, last_id: 0 }).await?.imported;
        }
        Ok(imported)
    }
}

/// Orders versions by schema ID, except that each follows the versions that it references. A cycle or a missing
/// reference is left for the broker to report.
pub fn references_first(versions: &[pb::SchemaVersion]) -> Vec<&pb::SchemaVersion> {
    let by_name: BTreeMap<(&str, u32), &pb::SchemaVersion> =
        versions.iter().map(|version| ((version.subject.as_str(), version.version), version)).collect_map();
    // The flag is set once the references of the version are on the stack above it.
    let mut stack: Vec<_> = by_name.values().map(|version| (*version, false)).collect();
    stack.sort_by_key(|(version, _)| std::cmp::Reverse(version.schema.as_ref().map(|schema| schema.id)));
    let (mut ordered, mut visited) = (Vec::with_capacity(versions.len()), BTreeSet::new());
    while let Some((version, is_expanded)) = stack.pop() {
        if is_expanded {
            ordered.push(version);
        } else if visited.insert((&version.subject, version.version)) {
            stack.push((version, true));
            let references = version.schema.iter().flat_map(|schema| &schema.references);
            let used = references.filter_map(|used| by_name.get(&(used.subject.as_str(), used.version)));
            stack.extend(used.map(|used| (*used, false)));
        }
    }
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_order_puts_references_first_and_survives_cycles() {
        let version = |subject: &str, id, used: &[&str]| {
            let reference = |subject: &&str| pb::SchemaReference {
                name: String::new(),
                subject: (*subject).to_owned(),
                version: 1,
            };
            let schema =
                pb::Schema { id, references: used.iter().map(reference).collect(), ..Default::default() };
            pb::SchemaVersion {
                subject: subject.to_owned(),
                version: 1,
                deleted: false,
                schema: Some(schema),
            }
        };
        let versions = [
            version("a", 1, &["b", "c", "missing"]),
            version("b", 2, &["c"]),
            version("c", 3, &[]),
            version("cycle", 4, &["cycle"]),
        ];
        let order: Vec<&str> = references_first(&versions).iter().map(|version| &*version.subject).collect();
        assert_eq!(order, ["c", "b", "a", "cycle"]);
    }
}
