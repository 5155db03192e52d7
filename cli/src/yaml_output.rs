//! Formats JSON values as block-style YAML. Strings are quoted as in JSON, which is valid YAML 1.2, unless
//! they are unambiguous without quotes.

use serde_json::Value;

/// Formats a value as a YAML document that ends with a newline.
pub(crate) fn to_yaml(value: &Value) -> String {
    to_lines(value).join("\n") + "\n"
}

fn to_lines(value: &Value) -> Vec<String> {
    match value {
        Value::Object(map) if is_block(value) => map
            .iter()
            .flat_map(|(key, value)| entry_lines(&format!("{}:", format_string(key)), value))
            .collect(),
        Value::Array(items) if is_block(value) => items.iter().flat_map(list_item_lines).collect(),
        other => vec![format_scalar(other)],
    }
}

/// Returns true for a non-empty object or array, which is written as an indented block.
fn is_block(value: &Value) -> bool {
    value.as_object().is_some_and(|map| !map.is_empty())
        || value.as_array().is_some_and(|items| !items.is_empty())
}

fn entry_lines(head: &str, value: &Value) -> Vec<String> {
    if !is_block(value) {
        return vec![format!("{head} {}", format_scalar(value))];
    }
    let inner = to_lines(value).into_iter().map(|line| format!("  {line}"));
    std::iter::once(head.to_owned()).chain(inner).collect()
}

/// Formats a list item. The first field of an object goes on the same line as the dash.
fn list_item_lines(value: &Value) -> Vec<String> {
    if !value.is_object() || !is_block(value) {
        return entry_lines("-", value);
    }
    let prefix = |index: usize| if index == 0 { "- " } else { "  " };
    to_lines(value).into_iter().enumerate().map(|(index, line)| prefix(index).to_owned() + &line).collect()
}

fn format_scalar(value: &Value) -> String {
    match value {
        Value::String(string) => format_string(string),
        other => other.to_string(),
    }
}

/// Formats a string, without quotes only if no YAML version could parse it as anything else.
fn format_string(string: &str) -> String {
    let starts_plain = string.starts_with(|c: char| c.is_ascii_alphabetic());
    let is_plain = string.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '/'));
    let lowercase = string.to_ascii_lowercase();
    let is_reserved = ["null", "true", "false", "yes", "no", "on", "off", "y", "n", "nan", "inf"]
        .contains(&lowercase.as_str());
    if starts_plain && is_plain && !is_reserved {
        return string.to_owned();
    }
    // JSON leaves some characters unescaped that YAML parsers reject.
    let escape = |c: char| match c {
        '\u{7f}'..='\u{9f}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => format!("\\u{:04x}", u32::from(c)),
        _ => c.to_string(),
    };
    Value::from(string).to_string().chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn document_matches_golden_text() {
        let value = json!({
            "name": "orders", "empty": [], "none": {}, "absent": null, "flag": true,
            "list": [1, "no", {"a": 1, "b": [2]}], "odd key": "line\nbreak", "version": "1.0",
        });
        // Keys are sorted, because `serde_json`'s map is.
        let expected = "absent: null\nempty: []\nflag: true\nlist:\n  - 1\n  - \"no\"\n  - a: 1\n    b:\n      - 2\n\
                        name: orders\nnone: {}\n\"odd key\": \"line\\nbreak\"\nversion: \"1.0\"\n";
        assert_eq!(to_yaml(&value), expected);
    }

    #[test]
    fn output_round_trips_through_a_yaml_parser() {
        let value = json!({
            "a": ["x", {"deep": [[1, 2], []]}, "~", "- no", "#", ": ", "0x1", "1e3", "", " "], "b": {"c": "é\u{1}\u{7f}\u{9f}\t\"'"},
        });
        let parsed: Value = serde_saphyr::from_str(&to_yaml(&value)).unwrap();
        assert_eq!(parsed, value);
    }
}
