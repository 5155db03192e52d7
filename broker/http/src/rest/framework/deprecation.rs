//! Deprecated names of routes, parameters and fields. As in Go, a name is deprecated if its description starts
//! with `Deprecated:`. `docs/deprecated-names.md` lists them.

use serde_json::Value;

use crate::problem_json::HttpProblem;

/// Returns the value that a request gives under a name or its deprecated alias. Both may be present, because
/// a client can send back an object that it received.
pub(crate) fn merge_alias<T: PartialEq>(
    (name, value): (&str, Option<T>),
    (alias, alias_value): (&str, Option<T>),
) -> Result<Option<T>, HttpProblem> {
    if value.is_some() && alias_value.is_some() && value != alias_value {
        let message = format!("{name} and its deprecated alias {alias} have different values");
        return Err(HttpProblem::invalid(message, "remove one of the two"));
    }
    Ok(value.or(alias_value))
}

/// Sets `deprecated` on the deprecated operations, parameters and properties of an OpenAPI document.
pub(super) fn mark_deprecated(node: &mut Value) {
    let is_deprecated = replacement(node).is_some();
    match node {
        Value::Object(fields) if is_deprecated => {
            fields.extend([("deprecated".to_owned(), Value::Bool(true))])
        }
        Value::Object(fields) => fields.values_mut().for_each(mark_deprecated),
        Value::Array(items) => items.iter_mut().for_each(mark_deprecated),
        _ => {}
    }
}

/// Returns the name to use instead of a deprecated OpenAPI node.
pub(super) fn replacement(node: &Value) -> Option<&str> {
    let text = node["summary"].as_str().or(node["description"].as_str())?;
    text.strip_prefix("Deprecated: use `")?.split('`').next()
}
