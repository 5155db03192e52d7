//! The routes under `/subjects` and `/compatibility`.

use api::{
    MessageNumbering, RegisterSchemaRequest, SchemaDefinition, SchemaId, SchemaTextForm, SchemaVersion,
    VersionQuery,
};
use engine::schema::{DeleteVersions, VersionSelector};
use serde_json::{Value, json};

use super::documents::{SchemaBody, parse_body, version_document};
use super::parameters::{flag, page, subject, subject_prefix, text_form, version};
use crate::problem_json::HttpProblem;
use crate::rest::framework::operation_definition::RestRequest;

pub(super) async fn list(req: RestRequest) -> Result<Value, HttpProblem> {
    let deleted_only = flag(&req, "deletedOnly");
    let include_deleted = deleted_only || flag(&req, "deleted");
    let subjects = req.api.schemas.list_subjects(&req.context, subject_prefix(&req), include_deleted).await?;
    let listed = subjects.into_iter().filter(|subject| {
        let is_live = subject.versions.iter().any(|(_, version)| !version.deleted);
        !(subject.versions.is_empty() || deleted_only && is_live)
    });
    Ok(json!(page(&req, listed.map(|subject| subject.name))))
}

pub(super) async fn list_versions(req: RestRequest) -> Result<Value, HttpProblem> {
    let deleted_only = flag(&req, "deletedOnly");
    let include_deleted = deleted_only || flag(&req, "deleted");
    let described = req.api.schemas.describe_subject(&req.context, subject(&req), include_deleted).await?;
    let listed = described.versions.into_iter().filter(|(_, version)| version.deleted || !deleted_only);
    Ok(json!(page(&req, listed.map(|(number, _)| number))))
}

pub(super) async fn register(req: RestRequest) -> Result<Value, HttpProblem> {
    let body: SchemaBody = parse_body(&req)?;
    let (id, version) = body.id_and_version();
    let request = RegisterSchemaRequest {
        subject: subject(&req),
        definition: numbered_definition(&req, body)?,
        id,
        version,
    };
    let SchemaVersion { version, schema, .. } =
        req.api.schemas.register_schema(&req.context, request).await?;
    // Serializers that put the GUID into a record header take it from this response.
    Ok(json!({"id": schema.id, "version": version, "guid": schema.guid}))
}

pub(super) async fn lookup(req: RestRequest) -> Result<Value, HttpProblem> {
    let (definition, schemas) = (numbered_definition(&req, parse_body(&req)?)?, &req.api.schemas);
    let mut found =
        schemas.lookup_schema(&req.context, subject(&req), definition, flag(&req, "deleted")).await?;
    let form = text_form(&req);
    if form != SchemaTextForm::Stored {
        found.schema = schemas.get_schema(&req.context, SchemaId::Id(found.schema.id), form).await?;
    }
    Ok(version_document(found))
}

pub(super) async fn check(req: RestRequest) -> Result<Value, HttpProblem> {
    let (version, definition) = (version(&req)?, parse_body::<SchemaBody>(&req)?.into_definition()?);
    let reasons =
        req.api.schemas.check_compatibility(&req.context, subject(&req), version, definition).await?;
    let mut document = json!({"is_compatible": reasons.is_empty()});
    if flag(&req, "verbose") {
        document["messages"] = json!(reasons);
    }
    Ok(document)
}

pub(super) async fn get_version(req: RestRequest) -> Result<Value, HttpProblem> {
    let query = version_query(&req)?;
    Ok(version_document(req.api.schemas.get_schema_version(&req.context, query).await?))
}

pub(super) async fn get_version_text(req: RestRequest) -> Result<String, HttpProblem> {
    let query = version_query(&req)?;
    Ok(req.api.schemas.get_schema_version(&req.context, query).await?.schema.definition.text)
}

pub(super) async fn referenced_by(req: RestRequest) -> Result<Value, HttpProblem> {
    let VersionQuery { subject, version, .. } = version_query(&req)?;
    let ids = req.api.schemas.referencing_schemas(&req.context, subject, version).await?;
    Ok(json!(page(&req, ids)))
}

pub(super) async fn delete(req: RestRequest) -> Result<Value, HttpProblem> {
    let version = version(&req)?;
    let request = DeleteVersions { subject: subject(&req), version, permanent: flag(&req, "permanent") };
    let deleted = req.api.schemas.delete_subject(&req.context, request).await?;
    Ok(if version.is_some() { json!(deleted.first()) } else { json!(deleted) })
}

fn numbered_definition(req: &RestRequest, body: SchemaBody) -> Result<SchemaDefinition, HttpProblem> {
    let numbering =
        if flag(req, "normalize") { MessageNumbering::Normalized } else { MessageNumbering::Text };
    Ok(SchemaDefinition { numbering, ..body.into_definition()? })
}

fn version_query(req: &RestRequest) -> Result<VersionQuery, HttpProblem> {
    Ok(VersionQuery {
        subject: subject(req),
        version: version(req)?.unwrap_or(VersionSelector::Latest),
        include_deleted: flag(req, "deleted"),
        form: text_form(req),
    })
}
