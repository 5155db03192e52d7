//! Copies the source's schema registry with its IDs.
//!
//! The mirror never removes a local version that conflicts with the source, because copied records may need it.

use std::time::Duration;

use api::{ImportedVersion, parse_guid};
use bytes::Bytes;
use client::admin::references_first;
use client::{Client, ClientError};
use engine::schema::{
    DeleteVersions, RegistryMode, RegistrySettings, SchemaRegistry, SettingsChange, SubjectVersion,
    VersionSelector,
};
use futures::TryFutureExt as _;
use futures::future::try_join3;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::context::{MirrorContext, call_source, prefix_error};
use crate::schema_conflicts::{RejectedSchema, SchemaConflicts};

/// Number of versions per import, which must finish within one deadline.
const VERSIONS_PER_IMPORT: usize = 100;
/// Interval at which records that are held back cause another import of their schema.
const CONFLICT_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Copies the registry if a fetch has reported a schema ID that this broker has not copied.
pub(crate) async fn catch_up(context: &MirrorContext) -> Result<(), ApiError> {
    let Some(altair) = context.source.altair.as_ref().filter(|_| context.spec.schemas) else { return Ok(()) };
    let required = altair.last_schema_id();
    let mut conflicts = context.schemas.lock().await;
    if conflicts.last_id < required {
        let source = SourceRegistry::read(&altair.client).await?;
        let import = context.fence(context.mirror()?.state).scope(source.import_versions(context));
        let imported = import.await.map_err(|error| prefix_error("the schemas", error))?;
        *conflicts = SchemaConflicts { last_id: required, ..imported };
    }
    Ok(())
}

/// Returns the index of the first batch that uses a schema that could not be copied, and the reason.
pub(crate) async fn first_blocked_batch(
    context: &MirrorContext,
    batches: &[Bytes],
) -> Option<(usize, ApiError)> {
    let mut conflicts = context.schemas.lock().await;
    let image = context.image();
    let blocked = batches
        .iter()
        .enumerate()
        .find_map(|(index, batch)| Some((index, conflicts.blocking_error(&image.schemas, batch)?.clone())))?;
    if conflicts.checked_at.is_some_and(|time| time.elapsed() >= CONFLICT_RETRY_INTERVAL) {
        conflicts.last_id = 0;
    }
    Some(blocked)
}

/// Copies the versions, soft deletions and compatibility settings of the registry. Continues after a rejected
/// change, and returns the first error.
pub(crate) async fn sync(context: &MirrorContext) -> Result<(), ApiError> {
    let Some(altair) = context.source.altair.as_ref().filter(|_| context.spec.schemas) else { return Ok(()) };
    let source = SourceRegistry::read(&altair.client).await?;
    let imported =
        source.import_versions(context).await.map_err(|error| prefix_error("the schemas", error))?;
    let mut result = imported.rejected.first().map_or(Ok(()), |schema| Err(schema.error.clone()));
    {
        let mut conflicts = context.schemas.lock().await;
        if conflicts.checked_at <= imported.checked_at {
            *conflicts = SchemaConflicts { last_id: conflicts.last_id, ..imported };
        }
    }
    // A version can only be deleted after the versions that reference it.
    for version in references_first(&source.versions).into_iter().rev() {
        if version.deleted
            && is_copied(&context.image().schemas, version)
            && local_version(&context.image().schemas, version).is_some_and(|local| !local.deleted)
        {
            let (subject, selector) = (version.subject.clone(), VersionSelector::Number(version.version));
            let request = DeleteVersions { subject, version: Some(selector), permanent: false };
            let deleted = context.api.schemas.delete_subject(&context.local_request()?, request).await;
            result = result.and(deleted.map(drop));
        }
    }
    for (subject, config) in source.configs {
        // The mode is not copied, because a read-only mode would reject the next import.
        let set = RegistrySettings {
            compatibility: non_empty(&config.compatibility).map(str::parse).transpose()?,
            policy: non_empty(&config.compatibility_policy).map(str::parse).transpose()?,
            mode: None,
        };
        let local = context.image().schemas.own_settings(subject.as_deref());
        if (local.compatibility, local.policy) != (set.compatibility, set.policy) {
            let change = SettingsChange { subject, set, reset_compatibility: true, ..Default::default() };
            let altered = context
                .api
                .schemas
                .alter_schema_settings(&context.local_request()?, change, Default::default())
                .await;
            result = result.and(altered.map(drop));
        }
    }
    result
}

/// Fails if `local` is read-only, or uses an ID or a version number of the source's registry for another schema.
pub(crate) async fn check_conflicts(client: &Client, local: &SchemaRegistry) -> Result<(), ApiError> {
    check_writable(local, None)?;
    for version in SourceRegistry::read(client).await?.versions {
        if !is_copied(local, &version) {
            check_writable(local, Some(&version.subject))?;
        }
        let Some(schema) = &version.schema else { continue };
        let conflict = if local.schema(schema.id).is_some_and(|stored| stored.guid.to_string() != schema.guid)
        {
            format!("schema ID {}", schema.id)
        } else if local_version(local, &version).is_some_and(|stored| stored.id != schema.id) {
            format!("version {} of subject {:?}", version.version, version.subject)
        } else {
            continue;
        };
        let message = format!("{conflict} is a different schema in this cluster than in the source");
        return Err(ApiError::new(ErrorCode::MirrorSource, message)
            .hint("permanently delete that schema in this cluster, or do not mirror the schemas"));
    }
    Ok(())
}

fn check_writable(local: &SchemaRegistry, subject: Option<&str>) -> Result<(), ApiError> {
    let mode = local.effective_settings(subject).mode;
    if !matches!(mode, Some(RegistryMode::ReadOnly | RegistryMode::ReadOnlyOverride)) {
        return Ok(());
    }
    let scope = subject.map_or_else(|| "the schema registry".to_owned(), |name| format!("subject {name:?}"));
    Err(ApiError::new(ErrorCode::MirrorSource, format!("{scope} is in read-only mode in this cluster"))
        .hint("set the mode to READWRITE, or do not mirror the schemas"))
}

struct SourceRegistry {
    read_at: Instant,
    versions: Vec<pb::SchemaVersion>,
    /// The settings of each subject, and the global settings.
    configs: Vec<(Option<String>, pb::SchemaConfig)>,
    last_id: u32,
}

impl SourceRegistry {
    async fn read(client: &Client) -> Result<Self, ApiError> {
        let (registry, read_at) = (client.schemas(), Instant::now());
        let read = try_join3(
            registry.export(),
            registry.list_subjects(pb::ListSubjectsRequest { prefix: String::new(), include_deleted: true }),
            registry.get_schema_config(pb::GetSchemaConfigRequest::default()),
        );
        let (versions, listed, global) = call_source(read.map_err(ClientError::into_api)).await?;
        let subjects = listed.subjects.into_iter().map(|subject| (Some(subject.name), subject.config));
        let configs =
            subjects.chain([(None, global.config)]).map(|(name, config)| (name, config.unwrap_or_default()));
        Ok(Self { read_at, versions, configs: configs.collect(), last_id: global.last_id })
    }

    /// Imports all versions that the registry accepts. Fails only for a transient error.
    async fn import_versions(&self, context: &MirrorContext) -> Result<SchemaConflicts, ApiError> {
        let (image, mut missing, mut rejected) =
            (context.image(), references_first(&self.versions), Vec::new());
        missing.retain(|version| !is_copied(&image.schemas, version));
        for versions in missing.chunks(VERSIONS_PER_IMPORT) {
            if import(context, versions).await?.is_none() {
                continue;
            }
            for version in versions {
                if let (Some(error), Some(schema)) = (import(context, &[*version]).await?, &version.schema) {
                    let error = prefix_error(&format!("schema ID {}", schema.id), error).reason(
                        "to change this cluster's registry, first update the mirror to stop copying schemas",
                    );
                    rejected.push(RejectedSchema {
                        id: schema.id,
                        guid: parse_guid(&schema.guid)?.into_bytes(),
                        error,
                    });
                }
            }
        }
        if self.last_id > context.image().schemas.last_id() {
            context.api.schemas.import_schemas(&context.local_request()?, Vec::new(), self.last_id).await?;
        }
        Ok(SchemaConflicts { last_id: self.last_id, checked_at: Some(self.read_at), rejected })
    }
}

/// Returns the reason if the registry permanently rejects one of the versions.
async fn import(
    context: &MirrorContext,
    versions: &[&pb::SchemaVersion],
) -> Result<Option<ApiError>, ApiError> {
    let versions: Result<Vec<_>, _> =
        versions.iter().copied().cloned().map(ImportedVersion::try_from).collect();
    let imported = match versions {
        Ok(versions) => context.api.schemas.import_schemas(&context.local_request()?, versions, 0).await,
        Err(error) => Err(error),
    };
    match imported {
        Err(error) if error.retriable() || !error.definite() => Err(error),
        imported => Ok(imported.err()),
    }
}

/// Compares the GUID too, because an import in the source can reuse a permanently deleted ID.
fn is_copied(local: &SchemaRegistry, version: &pb::SchemaVersion) -> bool {
    local_version(local, version).zip(version.schema.as_ref()).is_some_and(|(stored, schema)| {
        stored.id == schema.id
            && local.schema(schema.id).is_some_and(|stored| stored.guid.to_string() == schema.guid)
    })
}

fn local_version(local: &SchemaRegistry, version: &pb::SchemaVersion) -> Option<SubjectVersion> {
    local.subject(&version.subject)?.versions.get(&version.version).copied()
}

fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}
