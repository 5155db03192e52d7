//! Reasons about the keywords of JSON Schema that contain no subschema: types, enums and bounds.

use std::cmp::Ordering;
use std::collections::HashSet;

use serde_json::Value;

use super::graph::Node;
use crate::policy::Policy;

/// A set of JSON types, with one bit for each of [`TYPE_NAMES`].
pub(super) type TypeSet = u8;

/// Here `number` means a number with a fraction, so that the types do not overlap.
const TYPE_NAMES: [&str; 7] = ["null", "boolean", "integer", "number", "string", "array", "object"];
const INTEGER: TypeSet = 1 << 2;
const NUMERIC: TypeSet = INTEGER | 1 << 3;
const STRING: TypeSet = 1 << 4;
pub(super) const ARRAY: TypeSet = 1 << 5;
pub(super) const OBJECT: TypeSet = 1 << 6;
pub(super) const ALL_TYPES: TypeSet = (1 << 7) - 1;

/// The types that the node's own `type`, `enum` and `const` allow.
pub(super) fn allowed_types(node: &Node) -> TypeSet {
    let named = |name: &Value| match TYPE_NAMES.iter().position(|known| name == known) {
        _ if name == "number" => NUMERIC,
        position => position.map_or(0, |position| 1 << position),
    };
    let declared = match node.assertions.get("type") {
        _ if node.is_false => 0,
        Some(Value::Array(names)) => names.iter().map(named).fold(0, |set, bit| set | bit),
        Some(name) => named(name),
        None => ALL_TYPES,
    };
    declared
        & allowed_values(node)
            .map_or(ALL_TYPES, |values| values.iter().fold(0, |set, value| set | type_of(value)))
}

fn type_of(value: &Value) -> TypeSet {
    match value {
        Value::Null => 1,
        Value::Bool(_) => 1 << 1,
        Value::Number(number) if number.as_f64().is_some_and(|n| n.fract() == 0.0) => INTEGER,
        Value::Number(_) => NUMERIC & !INTEGER,
        Value::String(_) => STRING,
        Value::Array(_) => ARRAY,
        Value::Object(_) => OBJECT,
    }
}

/// The node's `const` or `enum`.
pub(super) fn allowed_values(node: &Node) -> Option<&[Value]> {
    let constant = node.assertions.get("const").map(std::slice::from_ref);
    constant.or_else(|| node.assertions.get("enum")?.as_array().map(Vec::as_slice))
}

pub(super) fn required_names(node: &Node) -> impl Iterator<Item = &str> {
    node.assertions.get("required").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str)
}

/// Returns the reader's assertions that a value of one of `types` can violate although it matches all `writers`.
/// The `exempt` properties do not count as required.
pub(super) fn violations(
    reader: &Node,
    writers: &[&Node],
    types: TypeSet,
    policy: Policy,
    exempt: &[&str],
) -> Vec<String> {
    let extra = types & !allowed_types(reader);
    if extra != 0 {
        let names = TYPE_NAMES.iter().enumerate().filter(|(bit, _)| extra & (1 << bit) != 0);
        let names: Vec<&str> = names.map(|(_, name)| *name).collect();
        return vec![format!("the writer allows the type {}, but the reader does not", names.join(", "))];
    }
    let mut reasons = Vec::new();
    for (keyword, value) in &reader.assertions {
        match keyword.as_str() {
            "type" => {}
            "format" | "contentEncoding" | "contentMediaType" if policy.is_confluent() => {}
            "enum" | "const" => {
                let allowed = value.as_array().filter(|_| keyword == "enum");
                reasons.extend(missing_value(
                    allowed.map_or(std::slice::from_ref(value), Vec::as_slice),
                    writers,
                    types,
                ));
            }
            _ if types & constrained_types(keyword) == 0 => {}
            "required" => {
                let written: HashSet<&str> = writers
                    .iter()
                    .flat_map(|writer| required_names(writer))
                    .chain(exempt.iter().copied())
                    .collect();
                let optional = required_names(reader).filter(|name| !written.contains(name));
                reasons.extend(
                    optional.map(|name| format!("the reader requires `{name}`, but the writer does not")),
                );
            }
            _ if is_implied(keyword, value, writers, types) => {}
            _ => reasons
                .push(format!("the reader's `{keyword}` of {value} rejects values that the writer allows")),
        }
    }
    reasons
}

fn missing_value(allowed: &[Value], writers: &[&Node], types: TypeSet) -> Option<String> {
    let Some(written) =
        writers.iter().filter_map(|writer| allowed_values(writer)).min_by_key(|values| values.len())
    else {
        return Some("the reader allows only listed values, but the writer has no such list".to_owned());
    };
    let allowed: HashSet<&Value> = allowed.iter().collect();
    let missing = written.iter().find(|value| type_of(value) & types != 0 && !allowed.contains(value))?;
    Some(format!("the writer allows the value {missing}, but the reader does not"))
}

fn constrained_types(keyword: &str) -> TypeSet {
    match keyword {
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => NUMERIC,
        "minLength" | "maxLength" | "pattern" | "format" | "contentEncoding" | "contentMediaType" => STRING,
        "minItems" | "maxItems" | "uniqueItems" => ARRAY,
        "minProperties" | "maxProperties" | "required" | "dependencies" | "dependentRequired" => OBJECT,
        _ => ALL_TYPES,
    }
}

fn is_implied(keyword: &str, limit: &Value, writers: &[&Node], types: TypeSet) -> bool {
    let any = |keyword: &str, test: &dyn Fn(&Value) -> bool| {
        writers.iter().filter_map(|writer| writer.assertions.get(keyword)).any(test)
    };
    let is_bounded =
        |keyword, test: fn(Ordering) -> bool| any(keyword, &|bound| compare(bound, limit).is_some_and(test));
    match keyword {
        "uniqueItems" | "exclusiveMinimum" | "exclusiveMaximum" if limit == false => true,
        "minimum" => {
            is_bounded("minimum", Ordering::is_ge) || is_bounded("exclusiveMinimum", Ordering::is_ge)
        }
        "maximum" => {
            is_bounded("maximum", Ordering::is_le) || is_bounded("exclusiveMaximum", Ordering::is_le)
        }
        "exclusiveMinimum" => is_bounded("minimum", Ordering::is_gt) || is_bounded(keyword, Ordering::is_ge),
        "exclusiveMaximum" => is_bounded("maximum", Ordering::is_lt) || is_bounded(keyword, Ordering::is_le),
        "minLength" | "minItems" | "minProperties" => limit == 0 || is_bounded(keyword, Ordering::is_ge),
        "maxLength" | "maxItems" | "maxProperties" => is_bounded(keyword, Ordering::is_le),
        "multipleOf" => {
            let divides = |step: &Value| is_multiple(step, limit) == Some(true);
            any(keyword, &divides) || (types & NUMERIC == INTEGER && divides(&1.into()))
        }
        "dependencies" | "dependentRequired" => {
            limit.as_object().into_iter().flatten().all(|(name, needed)| {
                any(keyword, &|written| {
                    let written: HashSet<&Value> = written[name].as_array().into_iter().flatten().collect();
                    needed.as_array().is_some_and(|needed| needed.iter().all(|other| written.contains(other)))
                })
            })
        }
        _ => any(keyword, &|written| written == limit),
    }
}

/// Divides in decimal, because 0.05 is not a multiple of 0.01 in binary floating point.
fn is_multiple(value: &Value, divisor: &Value) -> Option<bool> {
    let ((value, exponent), (divisor, divisor_exponent)) = (decimal(value)?, decimal(divisor)?);
    let remainder =
        (divisor_exponent..exponent).fold(value.checked_rem(divisor)?, |rest, _| rest * 10 % divisor);
    Some(exponent >= divisor_exponent && remainder == 0)
}

/// The digits of a positive number, without trailing zeros, and the power of ten to multiply them by.
fn decimal(number: &Value) -> Option<(u128, i32)> {
    let text = match number.as_u64() {
        Some(integer) => format!("{integer:e}"),
        None => format!("{:e}", number.as_f64()?),
    };
    let (mantissa, exponent) = text.split_once('e')?;
    let digits = mantissa.replace('.', "");
    Some((digits.parse().ok()?, exponent.parse::<i32>().ok()? + 1 - i32::try_from(digits.len()).ok()?))
}

/// Compares integers exactly, because bounds near 2^63 are common and `f64` would round them.
fn compare(a: &Value, b: &Value) -> Option<Ordering> {
    let (a, b) = (a.as_number()?, b.as_number()?);
    a.as_i128().zip(b.as_i128()).map(|(a, b)| a.cmp(&b)).or_else(|| a.as_f64()?.partial_cmp(&b.as_f64()?))
}
