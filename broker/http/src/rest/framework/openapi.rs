//! Generates the OpenAPI document from the same operation table that defines the routes.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt as _;
use http::{Method, StatusCode};
use schemars::generate::SchemaSettings;
use schemars::{SchemaGenerator, generate::Contract};
use serde_json::{Map, Value, json};

use super::deprecation::mark_deprecated;
use super::operation_definition::{BodySchema, JSON, OperationSpec, REQUEST_TIMEOUT};
use super::query_params::{ParameterSpec, ParameterValueType};
use crate::problem_json::{PROBLEM_JSON, ProblemDocument};
use crate::request::SESSION_COOKIE;
use crate::response::full_response;
use crate::router::Route;

/// Returns the route that serves the OpenAPI document for `operations`.
pub(crate) fn route(operations: Vec<OperationSpec>) -> Route {
    let operations: Arc<[OperationSpec]> = operations.into();
    Route::new(Method::GET, "/api/openapi.json", REQUEST_TIMEOUT, move |_| {
        let text = build_document(&operations).to_string();
        std::future::ready(full_response(StatusCode::OK, JSON, text)).boxed()
    })
}

/// Separate schema generators for request and response bodies.
struct BodySchemaGenerators {
    request: SchemaGenerator,
    response: SchemaGenerator,
}

impl BodySchemaGenerators {
    fn new() -> Self {
        let generator = |contract: Contract| {
            let settings = SchemaSettings::draft2020_12().with(|settings| {
                settings.definitions_path = "/components/schemas".into();
                settings.meta_schema = None;
                settings.contract = contract;
            });
            settings.into_generator()
        };
        Self { request: generator(Contract::Deserialize), response: generator(Contract::Serialize) }
    }
}

fn build_document(operations: &[OperationSpec]) -> Value {
    let mut schemas = BodySchemaGenerators::new();
    let mut paths: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    let mut tags: Vec<Value> = Vec::new();
    for spec in operations {
        let tag = json!({ "name": spec.tag });
        if !tags.contains(&tag) {
            tags.push(tag);
        }
        let method = spec.method.as_str().to_lowercase();
        paths.entry(spec.path).or_default().insert(method, operation_object(spec, &mut schemas));
    }
    let mut components = schemas.response.take_definitions(true);
    components.extend(schemas.request.take_definitions(true));
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Altair",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Manage the topics, records, consumer groups and queues of an Altair cluster. Any broker \
                 can serve any request.",
        },
        // The empty entry covers clusters that do not require authentication.
        "security": [{ "token": [] }, { "password": [] }, { "session": [] }, {}],
        "tags": tags,
        "paths": paths,
        "components": {
            "schemas": components,
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer" },
                "password": { "type": "http", "scheme": "basic" },
                "session": { "type": "apiKey", "in": "cookie", "name": SESSION_COOKIE },
            },
        },
    });
    mark_deprecated(&mut document);
    document
}

fn operation_object(spec: &OperationSpec, schemas: &mut BodySchemaGenerators) -> Value {
    let path_params = spec.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let parameters = path_params
        .map(|name| {
            let kind = if matches!(name, "broker" | "partition" | "offset") {
                json!({ "type": "integer", "minimum": 0 })
            } else {
                json!({ "type": "string", "minLength": 1 })
            };
            json!({ "name": name, "in": "path", "required": true, "schema": kind })
        })
        .chain(spec.parameters.iter().map(|parameter| parameter_object(parameter, "query")))
        .chain(spec.headers.iter().map(|parameter| parameter_object(parameter, "header")));
    let mut responses = Map::new();
    for (status, contents) in &spec.responses {
        let response = json!({
            "description": status.canonical_reason().unwrap_or_default(),
            "content": content_object(contents, &mut schemas.response),
        });
        responses.insert(status.as_str().to_owned(), response);
    }
    let problem = [BodySchema::new::<ProblemDocument>(PROBLEM_JSON)];
    let error_response = json!({
        "description": "An error, with a hint on how to fix it",
        "content": content_object(&problem, &mut schemas.response),
    });
    responses.insert("default".to_owned(), error_response);
    let mut operation = json!({
        "operationId": operation_id(spec),
        "tags": [spec.tag],
        "summary": spec.summary,
        "parameters": parameters.collect::<Vec<Value>>(),
        "responses": responses,
    });
    if let (Some(fields), false) = (operation.as_object_mut(), spec.body.is_empty()) {
        let body = json!({ "required": true, "content": content_object(&spec.body, &mut schemas.request) });
        fields.insert("requestBody".to_owned(), body);
    }
    operation
}

fn content_object(contents: &[BodySchema], generator: &mut SchemaGenerator) -> Value {
    let entry = |content: &BodySchema| {
        let schema = (content.schema)(generator).to_value();
        (content.media_type.to_owned(), json!({ "schema": schema }))
    };
    Value::Object(contents.iter().map(entry).collect())
}

fn parameter_object(parameter: &ParameterSpec, location: &str) -> Value {
    let item_schema = match parameter.kind {
        ParameterValueType::Text => json!({ "type": "string" }),
        // Omit the maximum, because many JSON parsers cannot represent such a large number.
        ParameterValueType::Number { min, max: u64::MAX } => json!({ "type": "integer", "minimum": min }),
        ParameterValueType::Number { min, max } => {
            json!({ "type": "integer", "minimum": min, "maximum": max })
        }
        ParameterValueType::Flag => json!({ "type": "boolean" }),
    };
    let schema =
        if parameter.is_repeatable { json!({ "type": "array", "items": item_schema }) } else { item_schema };
    json!({ "name": parameter.name, "in": location, "description": parameter.description, "schema": schema })
}

/// Returns the `operationId`, for example `get_topics_topic_messages`.
fn operation_id(spec: &OperationSpec) -> String {
    let parts = spec.path.trim_start_matches("/api/v1/").split('/');
    let names = parts.map(|part| part.trim_matches(['{', '}']));
    let method = spec.method.as_str().to_lowercase();
    std::iter::once(method.as_str()).chain(names).collect::<Vec<_>>().join("_")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::rest::framework::deprecation::replacement;

    /// Every `$ref` in the document resolves, and every operation has a unique ID.
    #[test]
    fn openapi_document_is_self_consistent() {
        let operations = crate::rest::operations();
        let specs: Vec<OperationSpec> = operations.iter().map(|operation| operation.spec().clone()).collect();
        let document = build_document(&specs);
        let mut references = Vec::new();
        collect_refs(&document, &mut references);
        assert!(references.len() > 20, "{references:?}");
        for reference in references {
            let found = document.pointer(reference.trim_start_matches('#'));
            assert!(found.is_some(), "{reference} does not resolve");
        }
        let mut ids: Vec<String> = specs.iter().map(operation_id).collect();
        ids.sort();
        ids.dedup();
        assert_eq!(ids.len(), specs.len());
        let create = &document["paths"]["/api/v1/topics"]["post"];
        assert_eq!(
            (&create["responses"]["201"]["description"], &create["tags"][0]),
            (&json!("Created"), &json!("Topics"))
        );
        assert_eq!(document["tags"][0], json!({ "name": "Topics" }));
        for requirement in document["security"].as_array().unwrap() {
            for name in requirement.as_object().unwrap().keys() {
                assert!(document["components"]["securitySchemes"][name]["type"].is_string(), "{name}");
            }
        }
    }

    #[test]
    fn manual_lists_exactly_the_deprecated_names() {
        let specs: Vec<_> =
            crate::rest::operations().iter().map(|operation| operation.spec().clone()).collect();
        let document = build_document(&specs);
        let mut deprecated = BTreeSet::new();
        let mut visit = |name: &str, node: &Value, exists: &dyn Fn(&str) -> bool| {
            if node["deprecated"] == true {
                let standard = replacement(node).unwrap();
                assert!(exists(standard), "{name} refers to {standard}");
                deprecated.insert(format!("| `{name}` | `{standard}`"));
            }
        };
        for (path, methods) in document["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap() {
                visit(path, operation, &|standard| document["paths"][standard][method].is_object());
                let parameters = operation["parameters"].as_array().unwrap();
                for parameter in parameters {
                    let exists = |standard: &str| parameters.iter().any(|other| other["name"] == standard);
                    visit(parameter["name"].as_str().unwrap(), parameter, &exists);
                }
            }
        }
        for schema in document["components"]["schemas"].as_object().unwrap().values() {
            for (name, field) in schema["properties"].as_object().into_iter().flatten() {
                visit(name, field, &|standard| schema["properties"][standard].is_object());
            }
        }
        let page = std::fs::read_to_string("../../docs/deprecated-names.md").unwrap();
        let listed = page.lines().filter_map(|line| Some(line.split_once(" | REST")?.0.to_owned()));
        assert_eq!(deprecated, listed.collect());
    }

    fn collect_refs(value: &Value, references: &mut Vec<String>) {
        match value {
            Value::Object(fields) => {
                references.extend(fields.get("$ref").and_then(Value::as_str).map(str::to_owned));
                fields.values().for_each(|field| collect_refs(field, references));
            }
            Value::Array(items) => items.iter().for_each(|item| collect_refs(item, references)),
            _ => {}
        }
    }
}
