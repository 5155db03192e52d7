//! Generates the OpenAPI document from the same operation table that defines the routes.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt as _;
use http::{Method, StatusCode};
use schemars::generate::SchemaSettings;
use schemars::{SchemaGenerator, generate::Contract};
use serde_json::{Map, Value, json};

use super::operation::{About, Content, JSON, WITHIN};
use super::query::{Kind, Parameter};
use crate::answer::whole;
use crate::problem::{PROBLEM, ProblemDocument};
use crate::request::SESSION;
use crate::router::Route;

/// Returns the route that serves the OpenAPI document for `operations`.
pub(super) fn route(operations: Vec<About>) -> Route {
    let operations: Arc<[About]> = operations.into();
    Route::new(Method::GET, "/api/openapi.json", WITHIN, move |_| {
        let text = document(&operations).to_string();
        std::future::ready(whole(StatusCode::OK, JSON, text)).boxed()
    })
}

/// Separate schema generators for request and response bodies.
struct Schemas {
    sent: SchemaGenerator,
    answered: SchemaGenerator,
}

impl Schemas {
    fn new() -> Self {
        let generator = |contract: Contract| {
            let settings = SchemaSettings::draft2020_12().with(|settings| {
                settings.definitions_path = "/components/schemas".into();
                settings.meta_schema = None;
                settings.contract = contract;
            });
            settings.into_generator()
        };
        Self { sent: generator(Contract::Deserialize), answered: generator(Contract::Serialize) }
    }
}

fn document(operations: &[About]) -> Value {
    let mut schemas = Schemas::new();
    let mut paths: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    let mut tags: Vec<Value> = Vec::new();
    for about in operations {
        let tag = json!({ "name": about.tag });
        if !tags.contains(&tag) {
            tags.push(tag);
        }
        let method = about.method.as_str().to_lowercase();
        paths.entry(about.path).or_default().insert(method, operation(about, &mut schemas));
    }
    let mut components = schemas.answered.take_definitions(true);
    components.extend(schemas.sent.take_definitions(true));
    json!({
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
                "session": { "type": "apiKey", "in": "cookie", "name": SESSION },
            },
        },
    })
}

fn operation(about: &About, schemas: &mut Schemas) -> Value {
    let in_path = about.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let parameters = in_path
        .map(|name| {
            let kind = if matches!(name, "broker" | "partition" | "offset") {
                json!({ "type": "integer", "minimum": 0 })
            } else {
                json!({ "type": "string", "minLength": 1 })
            };
            json!({ "name": name, "in": "path", "required": true, "schema": kind })
        })
        .chain(about.parameters.iter().map(|parameter| described(parameter, "query")))
        .chain(about.headers.iter().map(|parameter| described(parameter, "header")));
    let mut answers = Map::new();
    for (status, contents) in &about.answers {
        let answer = json!({
            "description": status.canonical_reason().unwrap_or_default(),
            "content": content(contents, &mut schemas.answered),
        });
        answers.insert(status.as_str().to_owned(), answer);
    }
    let problem = [Content::of::<ProblemDocument>(PROBLEM)];
    let refusal = json!({
        "description": "An error, with a hint on how to fix it",
        "content": content(&problem, &mut schemas.answered),
    });
    answers.insert("default".to_owned(), refusal);
    let mut operation = json!({
        "operationId": id(about),
        "tags": [about.tag],
        "summary": about.summary,
        "parameters": parameters.collect::<Vec<Value>>(),
        "responses": answers,
    });
    if let (Some(fields), false) = (operation.as_object_mut(), about.body.is_empty()) {
        let body = json!({ "required": true, "content": content(&about.body, &mut schemas.sent) });
        fields.insert("requestBody".to_owned(), body);
    }
    operation
}

fn content(contents: &[Content], generator: &mut SchemaGenerator) -> Value {
    let one = |content: &Content| {
        let schema = (content.schema)(generator).to_value();
        (content.media_type.to_owned(), json!({ "schema": schema }))
    };
    Value::Object(contents.iter().map(one).collect())
}

fn described(parameter: &Parameter, place: &str) -> Value {
    let one = match parameter.kind {
        Kind::Text => json!({ "type": "string" }),
        // Omit the maximum, because many JSON parsers cannot represent such a large number.
        Kind::Number { least, most: u64::MAX } => json!({ "type": "integer", "minimum": least }),
        Kind::Number { least, most } => json!({ "type": "integer", "minimum": least, "maximum": most }),
        Kind::Flag => json!({ "type": "boolean" }),
    };
    let schema = if parameter.repeats { json!({ "type": "array", "items": one }) } else { one };
    json!({ "name": parameter.name, "in": place, "description": parameter.about, "schema": schema })
}

/// Returns the `operationId`, for example `get_topics_topic_messages`.
fn id(about: &About) -> String {
    let parts = about.path.trim_start_matches("/api/v1/").split('/');
    let names = parts.map(|part| part.trim_matches(['{', '}']));
    let method = about.method.as_str().to_lowercase();
    std::iter::once(method.as_str()).chain(names).collect::<Vec<_>>().join("_")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every `$ref` in the document resolves, and every operation has a unique ID.
    #[test]
    fn the_description_is_whole() {
        let operations = crate::rest::operations();
        let about: Vec<About> = operations.iter().map(|operation| operation.about().clone()).collect();
        let document = document(&about);
        let mut references = Vec::new();
        collect(&document, &mut references);
        assert!(references.len() > 20, "{references:?}");
        for reference in references {
            let found = document.pointer(reference.trim_start_matches('#'));
            assert!(found.is_some(), "{reference} does not resolve");
        }
        let mut ids: Vec<String> = about.iter().map(id).collect();
        ids.sort();
        ids.dedup();
        assert_eq!(ids.len(), about.len());
        let create = &document["paths"]["/api/v1/topics"]["post"];
        assert_eq!(
            (&create["responses"]["201"]["description"], &create["tags"][0]),
            (&json!("Created"), &json!("Topics"))
        );
        assert_eq!(document["tags"][0], json!({ "name": "Topics" }));
        for way in document["security"].as_array().unwrap() {
            for name in way.as_object().unwrap().keys() {
                assert!(document["components"]["securitySchemes"][name]["type"].is_string(), "{name}");
            }
        }
    }

    fn collect(value: &Value, references: &mut Vec<String>) {
        match value {
            Value::Object(fields) => {
                references.extend(fields.get("$ref").and_then(Value::as_str).map(str::to_owned));
                fields.values().for_each(|field| collect(field, references));
            }
            Value::Array(items) => items.iter().for_each(|item| collect(item, references)),
            _ => {}
        }
    }
}
