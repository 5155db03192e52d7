//! The routes under `/schemas`.

use api::{ListSchemasQuery, RegisteredSchema, SchemaId, parse_guid};
use engine::schema::SchemaErrorKind;
use serde_json::{Value, json};
use wire::api_error::ApiError;

use super::documents::{schema_document, version_document};
use super::parameters::{flag, page, page_bounds, subject_prefix, text_form};
use crate::problem_json::HttpProblem;
use crate::rest::framework::operation_definition::RestRequest;
use crate::rest::framework::query_params::quote_input;

/// Maximum size of the schemas in one response.
const LIST_BYTES_MAX: usize = 64 << 20;

pub(super) async fn list(req: RestRequest) -> Result<Value, HttpProblem> {
    let (offset, limit) = page_bounds(&req);
    let query = ListSchemasQuery {
        prefix: subject_prefix(&req),
        include_deleted: flag(&req, "deleted"),
        latest_only: flag(&req, "latestOnly"),
        offset,
        limit,
        max_bytes: LIST_BYTES_MAX,
        ..ListSchemasQuery::default()
    };
    let listed = req.api.schemas.list_schemas(&req.context, query).await?;
    if listed.has_more {
        // The response has no way to say that it is incomplete.
        let message =
            format!("the schemas exceed {} MiB; list them with offset and limit", LIST_BYTES_MAX >> 20);
        return Err(ApiError::from(SchemaErrorKind::TooLarge.error(message)).into());
    }
    Ok(listed.versions.into_iter().map(version_document).collect())
}

pub(super) async fn get(req: RestRequest) -> Result<Value, HttpProblem> {
    let mut document = schema_document(find(&req).await?);
    if flag(&req, "fetchMaxId") {
        let settings = req.api.schemas.schema_settings(&req.context, None).await?;
        document["maxId"] = json!(settings.last_id);
    }
    Ok(document)
}

pub(super) async fn get_text(req: RestRequest) -> Result<String, HttpProblem> {
    Ok(find(&req).await?.definition.text)
}

pub(super) async fn subjects(req: RestRequest) -> Result<Value, HttpProblem> {
    let mut subjects: Vec<String> = usage(&req).await?.into_iter().map(|(subject, _)| subject).collect();
    subjects.dedup();
    Ok(json!(page(&req, subjects)))
}

pub(super) async fn versions(req: RestRequest) -> Result<Value, HttpProblem> {
    let versions = page(&req, usage(&req).await?).into_iter();
    Ok(versions.map(|(subject, version)| json!({"subject": subject, "version": version})).collect())
}

// These functions return the futures of `api`, because `RestRequest` cannot be borrowed across an await.
fn find(req: &RestRequest) -> impl Future<Output = Result<RegisteredSchema, ApiError>> + Send {
    let id = match req.http_request.path_param("guid") {
        "" => path_id(req).map(SchemaId::Id),
        guid => parse_guid(guid).map(|guid| SchemaId::Guid(guid.into_bytes())),
    };
    let found = id.map(|id| req.api.schemas.get_schema(&req.context, id, text_form(req)));
    async { found?.await }
}

fn usage(req: &RestRequest) -> impl Future<Output = Result<Vec<(String, u32)>, ApiError>> + Send {
    let found = path_id(req).map(|id| req.api.schemas.schema_usage(&req.context, id, flag(req, "deleted")));
    async { found?.await }
}

fn path_id(req: &RestRequest) -> Result<u32, ApiError> {
    let text = req.http_request.path_param("id");
    let unknown =
        |_| SchemaErrorKind::UnknownSchema.error(format!("schema id {} not found", quote_input(text)));
    Ok(text.parse().map_err(unknown)?)
}
