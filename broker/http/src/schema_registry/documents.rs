//! The JSON documents that carry a schema.

use api::{RegisteredSchema, SchemaDefinition, SchemaVersion};
use engine::schema::{SchemaErrorKind, SchemaReference};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use wire::api_error::ApiError;

use super::parameters::unqualified;
use crate::problem_json::HttpProblem;
use crate::rest::framework::json_body_parser;
use crate::rest::framework::operation_definition::RestRequest;

/// The body of a registration, a lookup or a compatibility check. Clients send `null` for absent fields.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SchemaBody {
    schema: Option<String>,
    schema_type: Option<String>,
    references: Option<Vec<ReferenceBody>>,
    id: Option<i64>,
    version: Option<i64>,
    metadata: Option<Value>,
    rule_set: Option<Value>,
}

#[derive(Deserialize)]
struct ReferenceBody {
    name: Option<String>,
    subject: Option<String>,
    version: Option<i64>,
}

/// Parses a request body, which may start with a byte order mark.
pub(super) fn parse_body<T: DeserializeOwned>(req: &RestRequest) -> Result<T, HttpProblem> {
    json_body_parser::parse(req.body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&req.body))
}

/// False for the values that clients send for an unused feature, such as `{"domainRules": []}`.
pub(super) fn has_content(value: &Value) -> bool {
    match value {
        Value::Object(members) => members.values().any(has_content),
        Value::Array(items) => !items.is_empty(),
        other => !other.is_null() && other != "",
    }
}

/// Converts an id or a version. Clients send 0 or -1 for "none" and "latest".
fn positive(number: Option<i64>) -> Option<u32> {
    number.filter(|number| *number > 0).map(|number| u32::try_from(number).unwrap_or(u32::MAX))
}

impl SchemaBody {
    /// The id and the version that an import names.
    pub(super) fn id_and_version(&self) -> (Option<u32>, Option<u32>) {
        (positive(self.id), positive(self.version))
    }

    pub(super) fn into_definition(self) -> Result<SchemaDefinition, ApiError> {
        // Ignoring a rule could make a client send plaintext that the rule was meant to encrypt.
        if self.metadata.iter().chain(&self.rule_set).any(has_content) {
            return Err(SchemaErrorKind::InvalidSchema
                .error("schema metadata and rules are not supported")
                .into());
        }
        let text =
            self.schema.ok_or_else(|| SchemaErrorKind::InvalidSchema.error("the request has no schema"))?;
        let format = self.schema_type.filter(|name| !name.is_empty()).map(|name| name.parse()).transpose()?;
        let reference = |ReferenceBody { name, subject, version }| SchemaReference {
            name: name.unwrap_or_default(),
            subject: unqualified(&subject.unwrap_or_default()),
            version: positive(version).unwrap_or(0),
        };
        let references = self.references.into_iter().flatten().map(reference).collect();
        Ok(SchemaDefinition { format: format.unwrap_or_default(), text, references, ..Default::default() })
    }
}

pub(super) fn schema_document(RegisteredSchema { id, guid, definition }: RegisteredSchema) -> Value {
    let SchemaDefinition { format, text, references, .. } = definition;
    let reference = |SchemaReference { name, subject, version }| json!({"name": name, "subject": subject, "version": version});
    let references: Vec<Value> = references.into_iter().map(reference).collect();
    json!({"id": id, "guid": guid, "schemaType": format.name(), "references": references, "schema": text})
}

pub(super) fn version_document(SchemaVersion { subject, version, deleted, schema }: SchemaVersion) -> Value {
    let mut document = schema_document(schema);
    (document["subject"], document["version"]) = (json!(subject), json!(version));
    if deleted {
        document["deleted"] = json!(true);
    }
    document
}
