//! The path and query parameters of the registry's routes.

use api::SchemaTextForm;
use engine::schema::{ID_MAX, SchemaErrorKind, VersionSelector};
use wire::api_error::ApiError;

use crate::problem_json::HttpProblem;
use crate::rest::framework::operation_definition::RestRequest;
use crate::rest::framework::query_params::{ParameterSpec, quote_input};

/// Every route accepts every parameter as text, because clients send values such as `False` and `-1`.
pub(super) const ACCEPTED: &[ParameterSpec] = &[
    ParameterSpec::text("defaultToGlobal", "Return the global setting if the subject has none").repeated(),
    ParameterSpec::text("deleted", "Include soft-deleted subjects and versions").repeated(),
    ParameterSpec::text("deletedOnly", "List only soft-deleted subjects or versions").repeated(),
    ParameterSpec::text("fetchMaxId", "Also return the highest assigned schema id").repeated(),
    ParameterSpec::text("force", "Enter IMPORT mode even if schema versions already exist").repeated(),
    ParameterSpec::text("format", "`serialized` for Protobuf descriptors, `resolved` for inlined Avro")
        .repeated(),
    ParameterSpec::text("latestOnly", "List only the latest version of each subject").repeated(),
    ParameterSpec::text("limit", "Maximum number of entries; negative for all").repeated(),
    ParameterSpec::text("normalize", "Do not count map entry types in Protobuf message indexes").repeated(),
    ParameterSpec::text("offset", "Number of entries to skip").repeated(),
    ParameterSpec::text("permanent", "Permanently remove versions that are already soft-deleted").repeated(),
    ParameterSpec::text("subjectPrefix", "List only subjects with this prefix").repeated(),
    ParameterSpec::text("verbose", "Return the reasons for an incompatibility").repeated(),
    ParameterSpec::IGNORE_OTHERS,
];

/// The qualifiers of the default context and of all contexts. There are no other contexts.
const CONTEXT_QUALIFIERS: [&str; 2] = [":.:", ":*:"];

pub(super) fn flag(req: &RestRequest, name: &'static str) -> bool {
    req.query.text(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

pub(super) fn text_form(req: &RestRequest) -> SchemaTextForm {
    match req.query.text("format").map(str::to_ascii_lowercase).as_deref() {
        Some("serialized") => SchemaTextForm::Serialized,
        Some("resolved") => SchemaTextForm::Resolved,
        _ => SchemaTextForm::Stored,
    }
}

pub(super) fn unqualified(name: &str) -> String {
    CONTEXT_QUALIFIERS.iter().find_map(|qualifier| name.strip_prefix(qualifier)).unwrap_or(name).to_owned()
}

/// The subject in the path. It is empty for the global routes.
pub(super) fn subject(req: &RestRequest) -> String {
    unqualified(req.http_request.path_param("subject"))
}

pub(super) fn subject_prefix(req: &RestRequest) -> String {
    unqualified(req.query.text("subjectPrefix").unwrap_or_default())
}

/// The version in the path, or `None` if the route has none.
pub(super) fn version(req: &RestRequest) -> Result<Option<VersionSelector>, HttpProblem> {
    let text = req.http_request.path_param("version").trim();
    match text.parse() {
        Ok(number @ 1..=ID_MAX) => Ok(Some(VersionSelector::Number(number))),
        _ if req.http_request.path_param("version").is_empty() => Ok(None),
        _ if text == "-1" || text.eq_ignore_ascii_case("latest") => Ok(Some(VersionSelector::Latest)),
        _ => {
            let message = format!("invalid version {}: expected 1 to {ID_MAX}, or latest", quote_input(text));
            Err(ApiError::from(SchemaErrorKind::InvalidVersion.error(message)).into())
        }
    }
}

/// The `offset` and `limit` parameters.
pub(super) fn page_bounds(req: &RestRequest) -> (usize, Option<usize>) {
    (req.query.count("offset").unwrap_or(0), req.query.count("limit").filter(|limit| *limit > 0))
}

/// Applies the `offset` and `limit` parameters.
pub(super) fn page<T>(req: &RestRequest, entries: impl IntoIterator<Item = T>) -> Vec<T> {
    let (offset, limit) = page_bounds(req);
    entries.into_iter().skip(offset).take(limit.unwrap_or(usize::MAX)).collect()
}
