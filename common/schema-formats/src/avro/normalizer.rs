//! Rewrites an Avro schema in its normal form, and enforces the limits before `apache-avro` parses it.
//!
//! The normal form has full names, sorted attributes and aliases, and primitives without a wrapping object.
//! It keeps field order, documentation, defaults and custom attributes.

use std::collections::HashSet;

use serde_json::{Map, Value};

use crate::error::SchemaError;
use crate::limits::{MAX_ELEMENTS, MAX_NAME_BYTES};

/// The library copies an element once for each record that encloses it. This bounds the number of copies.
const MAX_ELEMENT_COPIES: usize = 4 * MAX_ELEMENTS;

const PRIMITIVES: [&str; 8] = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// One schema text in normal form.
#[derive(Default)]
pub(super) struct Document {
    pub(super) schema: Value,
    /// The full names of the types that the document defines.
    pub(super) defined: HashSet<String>,
    /// The full names that the document uses without having defined them.
    pub(super) external: Vec<String>,
    /// A name that the document defines more than once.
    pub(super) redefined: Option<String>,
}

/// Normalizes a schema and its dependencies, which share the limits.
#[derive(Default)]
pub(super) struct Normalizer {
    document: Document,
    elements: usize,
    element_copies: usize,
    record_depth: usize,
}

impl Normalizer {
    pub(super) fn normalize(&mut self, text: &str) -> Result<Document, SchemaError> {
        // `serde_json` limits the nesting, which bounds the recursion here and in the library.
        let mut schema = serde_json::from_str(text)
            .map_err(|error| SchemaError::invalid(format_args!("the schema is not valid JSON: {error}")))?;
        self.visit(&mut schema, "")?;
        Ok(Document { schema, ..std::mem::take(&mut self.document) })
    }

    fn count(&mut self, elements: usize) -> Result<(), SchemaError> {
        self.elements += elements;
        self.element_copies += elements * self.record_depth;
        if self.elements > MAX_ELEMENTS {
            return Err(SchemaError::more_than(MAX_ELEMENTS, "fields, types, aliases and symbols"));
        }
        if self.element_copies > MAX_ELEMENT_COPIES {
            return Err(SchemaError::TooLarge(
                "the schema has too many fields in deeply nested records".to_owned(),
            ));
        }
        Ok(())
    }

    fn visit(&mut self, schema: &mut Value, namespace: &str) -> Result<(), SchemaError> {
        self.count(1)?;
        match schema {
            Value::String(name) => self.resolve(name, namespace)?,
            Value::Array(branches) => {
                branches.iter_mut().try_for_each(|branch| self.visit(branch, namespace))?
            }
            Value::Object(object) => {
                self.visit_object(object, namespace)?;
                if object.len() == 1
                    && let Some(inner) = object.get_mut("type")
                    && !matches!(inner.as_str(), Some("array" | "map"))
                {
                    *schema = inner.take();
                }
            }
            _ => return Err(SchemaError::invalid(format_args!("`{schema}` is not an Avro type"))),
        }
        Ok(())
    }

    fn resolve(&mut self, name: &mut String, namespace: &str) -> Result<(), SchemaError> {
        if PRIMITIVES.contains(&name.as_str()) {
            return Ok(());
        }
        let full = qualify(name, namespace)?;
        // Like the Java implementation, fall back to a type without a namespace.
        let defined = &self.document.defined;
        if defined.contains(&full) || !defined.contains(name) {
            *name = full;
        }
        if !defined.contains(name) {
            self.document.external.push(name.clone());
        }
        Ok(())
    }

    fn visit_object(&mut self, object: &mut Map<String, Value>, namespace: &str) -> Result<(), SchemaError> {
        let child = match object.get("type").and_then(Value::as_str) {
            Some("record" | "error" | "enum" | "fixed") => return self.visit_named(object, namespace),
            Some("array") => "items",
            Some("map") => "values",
            _ => "type",
        };
        self.visit(required(object, child)?, namespace)
    }

    fn visit_named(&mut self, object: &mut Map<String, Value>, enclosing: &str) -> Result<(), SchemaError> {
        let declared = object.remove("namespace").unwrap_or_default();
        let name = required(object, "name")?;
        let short =
            name.as_str().ok_or_else(|| SchemaError::invalid("the `name` of a type must be a string"))?;
        let full = qualify(short, declared.as_str().unwrap_or(enclosing))?;
        if PRIMITIVES.contains(&full.as_str()) {
            return Err(redefined_type(&full));
        }
        if !self.document.defined.insert(full.clone()) {
            self.document.redefined = Some(full.clone());
        }
        *name = full.as_str().into();
        let namespace = full.rsplit_once('.').map_or("", |(namespace, _)| namespace);
        self.sort_aliases(object, namespace)?;
        self.count(object.get("symbols").and_then(Value::as_array).map_or(0, Vec::len))?;

        self.record_depth += 1;
        if is_record(object) {
            for field in object.get_mut("fields").and_then(Value::as_array_mut).into_iter().flatten() {
                let Value::Object(field) = field else { continue };
                self.sort_aliases(field, "")?;
                self.visit(required(field, "type")?, namespace)?;
            }
        }
        self.record_depth -= 1;
        Ok(())
    }

    fn sort_aliases(&mut self, object: &mut Map<String, Value>, namespace: &str) -> Result<(), SchemaError> {
        let Some(aliases) = object.get_mut("aliases") else { return Ok(()) };
        let names: Vec<String> = serde_json::from_value(aliases.take())
            .map_err(|_| SchemaError::invalid("`aliases` must be an array of strings"))?;
        self.count(names.len())?;
        let mut names = names.iter().map(|name| qualify(name, namespace)).collect::<Result<Vec<_>, _>>()?;
        names.sort_unstable();
        *aliases = names.into();
        Ok(())
    }
}

pub(super) fn redefined_type(name: &str) -> SchemaError {
    SchemaError::invalid(format_args!("the type `{name}` is defined twice"))
}

pub(super) fn undefined_type(name: &str) -> SchemaError {
    SchemaError::invalid(format_args!(
        "the type `{name}` is neither defined before its use nor provided by a reference"
    ))
}

fn required<'a>(object: &'a mut Map<String, Value>, attribute: &str) -> Result<&'a mut Value, SchemaError> {
    if !object.contains_key(attribute) {
        let object = Value::Object(std::mem::take(object));
        return Err(SchemaError::invalid(format_args!("the attribute `{attribute}` is missing in {object}")));
    }
    Ok(object.entry(attribute).or_insert(Value::Null))
}

fn is_record(object: &Map<String, Value>) -> bool {
    matches!(object.get("type").and_then(Value::as_str), Some("record" | "error"))
}

fn qualify(name: &str, namespace: &str) -> Result<String, SchemaError> {
    let full = if name.contains('.') || namespace.is_empty() {
        name.strip_prefix('.').unwrap_or(name).to_owned()
    } else {
        format!("{namespace}.{name}")
    };
    if full.len() > MAX_NAME_BYTES {
        return Err(SchemaError::more_than(MAX_NAME_BYTES, "bytes in a name"));
    }
    Ok(full)
}

/// Prepares a schema in normal form for the library, which must not interpret defaults and type aliases: it
/// expands nested defaults without a bound, and copies a type for each alias. Logical types other than
/// `decimal` are removed, because they change neither compatibility nor the JSON mapping.
pub(super) fn shield(mut schema: Value) -> Value {
    let mut pending = vec![&mut schema];
    while let Some(schema) = pending.pop() {
        match schema {
            Value::Array(branches) => pending.extend(branches),
            Value::String(name) => anchor(name),
            Value::Object(object) => {
                object.retain(|key, value| key != "logicalType" || value == "decimal");
                object.remove("aliases");
                if is_record(object) {
                    object.insert("type".to_owned(), "record".into());
                }
                if let Some(Value::String(name)) = object.get_mut("name") {
                    anchor(name);
                }
                let children = match object.get("type").and_then(Value::as_str) {
                    Some("record") => "fields",
                    Some("enum" | "fixed") => continue,
                    Some("array") => "items",
                    Some("map") => "values",
                    _ => "type",
                };
                let Some(child) = object.get_mut(children) else { continue };
                if children != "fields" {
                    pending.push(child);
                    continue;
                }
                for field in child.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut) {
                    field.remove("logicalType");
                    field.remove("default");
                    pending.extend(field.get_mut("type"));
                }
            }
            _ => {}
        }
    }
    schema
}

/// Marks a name without a namespace, so that it does not inherit the enclosing one.
fn anchor(name: &mut String) {
    if !name.contains('.') && !PRIMITIVES.contains(&name.as_str()) {
        name.insert(0, '.');
    }
}
