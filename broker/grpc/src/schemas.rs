//! The `altair.v1.Schemas` service: the schema registry.

use api::{
    DEFAULT_METADATA_TIMEOUT, ImportedVersion, ListSchemasQuery, RegisterSchemaRequest, RegisteredSchema,
    SchemaId, SchemaTextForm, SchemaVersion, ScopeSettings, SubjectDescription, VersionQuery, parse_guid,
};
use engine::schema::{
    CompatibilityLevel, CompatibilityPolicy, DeleteVersions, RegistryMode, RegistrySettings, SchemaFormat,
    SchemaReference, SettingsChange, VersionSelector,
};
use wire::api_error::ApiError;
use wire::pb;
use wire::pb::schemas_server::Schemas;

use super::convert::non_empty;
use super::shared_service_impl::calls;

/// A page of versions is closed once it has this size.
const PAGE_BYTES: usize = 1 << 20;

calls! {
    Schemas, |api, context|

    register_schema(pb::RegisterSchemaRequest { subject, schema })
        -> pb::SchemaVersion within DEFAULT_METADATA_TIMEOUT {
        let definition = schema.unwrap_or_default().try_into()?;
        let request = RegisterSchemaRequest { subject, definition, id: None, version: None };
        version_to_proto(api.schemas.register_schema(&context, request).await?)
    }
    lookup_schema(pb::LookupSchemaRequest { subject, schema, include_deleted })
        -> pb::SchemaVersion within DEFAULT_METADATA_TIMEOUT {
        let definition = schema.unwrap_or_default().try_into()?;
        version_to_proto(api.schemas.lookup_schema(&context, subject, definition, include_deleted).await?)
    }
    check_compatibility(pb::CheckCompatibilityRequest { subject, schema, version })
        -> pb::CheckCompatibilityResponse within DEFAULT_METADATA_TIMEOUT {
        let version = (version != 0).then_some(VersionSelector::Number(version));
        let definition = schema.unwrap_or_default().try_into()?;
        let check = api.schemas.check_compatibility(&context, subject, version, definition);
        pb::CheckCompatibilityResponse { incompatibilities: check.await? }
    }
    get_schema(pb::GetSchemaRequest { id, guid }) -> pb::Schema within DEFAULT_METADATA_TIMEOUT {
        let id = if guid.is_empty() { SchemaId::Id(id) } else { SchemaId::Guid(parse_guid(&guid)?.into_bytes()) };
        schema_to_proto(api.schemas.get_schema(&context, id, SchemaTextForm::Stored).await?)
    }
    get_schema_version(pb::GetSchemaVersionRequest { subject, version, include_deleted })
        -> pb::SchemaVersion within DEFAULT_METADATA_TIMEOUT {
        let form = SchemaTextForm::Stored;
        let query = VersionQuery { subject, version: selector(version), include_deleted, form };
        version_to_proto(api.schemas.get_schema_version(&context, query).await?)
    }
    list_subjects(pb::ListSubjectsRequest { prefix, include_deleted })
        -> pb::ListSubjectsResponse within DEFAULT_METADATA_TIMEOUT {
        let subjects = api.schemas.list_subjects(&context, prefix, include_deleted).await?;
        pb::ListSubjectsResponse { subjects: subjects.into_iter().map(subject_to_proto).collect() }
    }
    list_schemas(pb::ListSchemasRequest { prefix, include_deleted, after_subject, after_version })
        -> pb::ListSchemasResponse within DEFAULT_METADATA_TIMEOUT {
        let after = (after_subject, after_version);
        let query = ListSchemasQuery { prefix, include_deleted, after, max_bytes: PAGE_BYTES, ..Default::default() };
        let page = api.schemas.list_schemas(&context, query).await?;
        let versions = page.versions.into_iter().map(version_to_proto).collect();
        pb::ListSchemasResponse { versions, has_more: page.has_more }
    }
    delete_subject(pb::DeleteSubjectRequest { subject, version, permanent })
        -> pb::DeleteSubjectResponse within DEFAULT_METADATA_TIMEOUT {
        let request = DeleteVersions { subject, version: version.map(selector), permanent };
        pb::DeleteSubjectResponse { versions: api.schemas.delete_subject(&context, request).await? }
    }
    get_schema_config(pb::GetSchemaConfigRequest { subject })
        -> pb::GetSchemaConfigResponse within DEFAULT_METADATA_TIMEOUT {
        settings_to_proto(api.schemas.schema_settings(&context, non_empty(subject)).await?)
    }
    alter_schema_config(pb::AlterSchemaConfigRequest { subject, config, reset_compatibility, reset_mode, force })
        -> pb::GetSchemaConfigResponse within DEFAULT_METADATA_TIMEOUT {
        let set = settings_from_proto(config)?;
        let change = SettingsChange { subject: non_empty(subject), set, reset_compatibility, reset_mode, force };
        settings_to_proto(api.schemas.alter_schema_settings(&context, change, Default::default()).await?)
    }
    import_schemas(pb::ImportSchemasRequest { versions, last_id })
        -> pb::ImportSchemasResponse within DEFAULT_METADATA_TIMEOUT {
        let versions = versions.into_iter().map(ImportedVersion::try_from).collect::<Result<_, _>>()?;
        pb::ImportSchemasResponse { imported: api.schemas.import_schemas(&context, versions, last_id).await? }
    }
}

pub(super) fn settings_from_proto(config: Option<pb::SchemaConfig>) -> Result<RegistrySettings, ApiError> {
    let pb::SchemaConfig { compatibility, compatibility_policy, mode } = config.unwrap_or_default();
    Ok(RegistrySettings {
        compatibility: non_empty(compatibility)
            .map(|name| name.parse())
            .transpose()
            .map_err(ApiError::from)?,
        policy: non_empty(compatibility_policy)
            .map(|name| name.parse())
            .transpose()
            .map_err(ApiError::from)?,
        mode: non_empty(mode).map(|name| name.parse()).transpose().map_err(ApiError::from)?,
    })
}

fn selector(version: u32) -> VersionSelector {
    if version == 0 { VersionSelector::Latest } else { VersionSelector::Number(version) }
}

fn schema_to_proto(RegisteredSchema { id, guid, definition }: RegisteredSchema) -> pb::Schema {
    let reference =
        |SchemaReference { name, subject, version }| pb::SchemaReference { name, subject, version };
    pb::Schema {
        id,
        guid: guid.to_string(),
        schema_type: definition.format.name().to_owned(),
        text: definition.unambiguous_text(),
        text_indexes: definition.format == SchemaFormat::Protobuf,
        references: definition.references.into_iter().map(reference).collect(),
    }
}

fn version_to_proto(SchemaVersion { subject, version, deleted, schema }: SchemaVersion) -> pb::SchemaVersion {
    pb::SchemaVersion { subject, version, deleted, schema: Some(schema_to_proto(schema)) }
}

fn subject_to_proto(
    SubjectDescription { name, versions, format, settings }: SubjectDescription,
) -> pb::Subject {
    let numbers = |deleted| {
        versions.iter().filter(|(_, version)| version.deleted == deleted).map(|(number, _)| *number).collect()
    };
    let pb::GetSchemaConfigResponse { config, effective_config, .. } = settings_to_proto(settings);
    pb::Subject {
        name,
        versions: numbers(false),
        deleted_versions: numbers(true),
        latest_id: versions.last().map_or(0, |(_, version)| version.id),
        schema_type: format.map_or("", SchemaFormat::name).to_owned(),
        config,
        effective_config,
    }
}

fn settings_to_proto(
    ScopeSettings { own, effective, last_id, .. }: ScopeSettings,
) -> pb::GetSchemaConfigResponse {
    let to_proto = |settings: RegistrySettings| pb::SchemaConfig {
        compatibility: settings.compatibility.map_or("", CompatibilityLevel::name).to_owned(),
        compatibility_policy: settings.policy.map_or("", CompatibilityPolicy::name).to_owned(),
        mode: settings.mode.map_or("", RegistryMode::name).to_owned(),
    };
    let defaults = RegistrySettings {
        compatibility: Some(CompatibilityLevel::default()),
        policy: Some(CompatibilityPolicy::default()),
        mode: Some(RegistryMode::default()),
    };
    pb::GetSchemaConfigResponse {
        last_id,
        config: Some(to_proto(own)),
        effective_config: Some(to_proto(effective.or(defaults))),
    }
}
