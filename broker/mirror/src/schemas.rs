//! Copies the source's schema registry with its IDs.

use api::{ImportedVersion, SchemaDefinition, parse_guid};
use client::admin::references_first;
use client::{Client, ClientError};
use engine::schema::{
    DeleteVersions, RegistrySettings, SchemaReference, SchemaRegistry, SettingsChange, SubjectVersion,
    VersionSelector,
};
use futures::TryFutureExt as _;
use futures::future::try_join3;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::context::{MirrorContext, call_source, prefix_error};

/// Number of versions per import, which must finish within one deadline.
const VERSIONS_PER_IMPORT: usize = 100;

/// Copies the registry if a fetch has reported a schema ID that this broker has not copied.
pub(crate) async fn catch_up(context: &MirrorContext) -> Result<(), ApiError> {
    let Some(altair) = context.source.altair.as_ref().filter(|_| context.spec.schemas) else { return Ok(()) };
    let required = altair.last_schema_id();
    let mut copied = context.copied_schema_id.lock().await;
    if *copied < required {
        let source = SourceRegistry::read(&altair.client).await?;
        source.import_versions(context).await.map_err(|error| prefix_error("the schemas", error))?;
        *copied = required;
    }
    Ok(())
}

/// Copies the versions, soft deletions and compatibility settings of the registry.
pub(crate) async fn sync(context: &MirrorContext) -> Result<(), ApiError> {
    let Some(altair) = context.source.altair.as_ref().filter(|_| context.spec.schemas) else { return Ok(()) };
    let source = SourceRegistry::read(&altair.client).await?;
    source.import_versions(context).await.map_err(|error| prefix_error("the schemas", error))?;
    // A version can only be deleted after the versions that reference it.
    for version in references_first(&source.versions).into_iter().rev() {
        if version.deleted
            && local_version(&context.image().schemas, version).is_some_and(|local| !local.deleted)
        {
            let (subject, selector) = (version.subject.clone(), VersionSelector::Number(version.version));
            let request = DeleteVersions { subject, version: Some(selector), permanent: false };
            context.api.schemas.delete_subject(&context.local_request()?, request).await?;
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
            context.api.schemas.alter_schema_settings(&context.local_request()?, change).await?;
        }
    }
    Ok(())
}

/// Fails if `local` uses an ID or a version number of the source's registry for another schema.
pub(crate) async fn check_conflicts(client: &Client, local: &SchemaRegistry) -> Result<(), ApiError> {
    for version in SourceRegistry::read(client).await?.versions {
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

struct SourceRegistry {
    versions: Vec<pb::SchemaVersion>,
    /// The settings of each subject, and the global settings.
    configs: Vec<(Option<String>, pb::SchemaConfig)>,
    last_id: u32,
}

impl SourceRegistry {
    async fn read(client: &Client) -> Result<Self, ApiError> {
        let registry = client.schemas();
        let read = try_join3(
            registry.export(),
            registry.list_subjects(pb::ListSubjectsRequest { prefix: String::new(), include_deleted: true }),
            registry.get_schema_config(pb::GetSchemaConfigRequest::default()),
        );
        let (versions, listed, global) = call_source(read.map_err(ClientError::into_api)).await?;
        let subjects = listed.subjects.into_iter().map(|subject| (Some(subject.name), subject.config));
        let configs =
            subjects.chain([(None, global.config)]).map(|(name, config)| (name, config.unwrap_or_default()));
        Ok(Self { versions, configs: configs.collect(), last_id: global.last_id })
    }

    async fn import_versions(&self, context: &MirrorContext) -> Result<(), ApiError> {
        let (image, mut missing) = (context.image(), Vec::new());
        for version in references_first(&self.versions) {
            let id = version.schema.as_ref().map(|schema| schema.id);
            if local_version(&image.schemas, version).map(|local| local.id) != id {
                missing.push(version_from_proto(version.clone())?);
            }
        }
        for versions in missing.chunks(VERSIONS_PER_IMPORT) {
            context.api.schemas.import_schemas(&context.local_request()?, versions.to_vec(), 0).await?;
        }
        if self.last_id > context.image().schemas.last_id() {
            context.api.schemas.import_schemas(&context.local_request()?, Vec::new(), self.last_id).await?;
        }
        Ok(())
    }
}

fn local_version(local: &SchemaRegistry, version: &pb::SchemaVersion) -> Option<SubjectVersion> {
    local.subject(&version.subject)?.versions.get(&version.version).copied()
}

fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

fn version_from_proto(version: pb::SchemaVersion) -> Result<ImportedVersion, ApiError> {
    let pb::SchemaVersion { subject, version, deleted, schema } = version;
    let pb::Schema { id, guid, schema_type, text, references } = schema.unwrap_or_default();
    let reference =
        |pb::SchemaReference { name, subject, version }| SchemaReference { name, subject, version };
    let references = references.into_iter().map(reference).collect();
    let definition = SchemaDefinition { format: schema_type.parse()?, text, references };
    Ok(ImportedVersion { subject, version, deleted, id, guid: Some(parse_guid(&guid)?), definition })
}
