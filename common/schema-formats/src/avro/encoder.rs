//! Converts JSON to Avro's binary encoding.

use std::collections::HashSet;

use apache_avro::BigDecimal;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value};

use super::types::{AvroTypeTable, Decimal, Field, MAX_DECIMAL_DIGITS, Type, TypeId};
use crate::error::PayloadError;
use crate::frame::{write_length, write_zigzag};
use crate::limits::{ExpansionBudget, VALUE_COST, descend};

type Outcome = Result<(), PayloadError>;

/// Number of decimal digits that survive parsing as an `f64`.
const MAX_EXACT_FLOAT_DIGITS: u64 = 15;

pub(super) struct Encoder<'a> {
    types: &'a AvroTypeTable,
    budget: ExpansionBudget,
    /// Whether the value is a default from the schema, in which each character of a string stands for a byte.
    in_default: bool,
}

impl<'a> Encoder<'a> {
    pub(super) fn new(types: &'a AvroTypeTable, budget: ExpansionBudget) -> Self {
        Self { types, budget, in_default: false }
    }

    pub(super) fn write_default(
        &mut self,
        ty: TypeId,
        value: &Value,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> Outcome {
        let outer = std::mem::replace(&mut self.in_default, true);
        let outcome = self.write(ty, value, depth, out);
        self.in_default = outer;
        outcome
    }

    pub(super) fn write(&mut self, ty: TypeId, value: &Value, depth: usize, out: &mut Vec<u8>) -> Outcome {
        self.budget.charge(VALUE_COST + value.as_str().map_or(0, str::len) + type_cost(&self.types[ty]))?;
        match (&self.types[ty], value) {
            (Type::Union(branches), _) => self.write_union(branches, value, depth, out),
            (Type::Record(_, fields), Value::Object(members)) => {
                self.write_record(fields, members, descend(depth)?, out)
            }
            (Type::Array(ty), Value::Array(items)) => {
                write_length(items.len(), out);
                for (index, item) in items.iter().enumerate() {
                    self.write(*ty, item, descend(depth)?, out).map_err(|error| error.in_item(index))?;
                }
                out.extend((!items.is_empty()).then_some(0));
                Ok(())
            }
            (Type::Map(ty), Value::Object(entries)) => {
                write_length(entries.len(), out);
                for (key, entry) in entries {
                    self.budget.charge(key.len())?;
                    write_prefixed(key.as_bytes(), out);
                    self.write(*ty, entry, descend(depth)?, out).map_err(|error| error.in_field(key))?;
                }
                out.extend((!entries.is_empty()).then_some(0));
                Ok(())
            }
            (ty, _) => self.write_scalar(ty, value, out).ok_or_else(|| mismatch(&describe(ty), value)),
        }
    }

    /// Returns `None` if the value does not have the type.
    fn write_scalar(&self, ty: &Type, value: &Value, out: &mut Vec<u8>) -> Option<()> {
        match ty {
            Type::Null => value.as_null()?,
            Type::Boolean => out.push(value.as_bool()?.into()),
            Type::Int => write_zigzag(i32::try_from(value.as_i64()?).ok()?.into(), out),
            Type::Long => write_zigzag(value.as_i64()?, out),
            Type::Float => {
                let double = to_float(value)?;
                #[expect(
                    clippy::cast_possible_truncation,
                    reason = "rounding is intended, and overflow is checked"
                )]
                let float = double as f32;
                (float.is_finite() == double.is_finite()).then(|| out.extend(float.to_le_bytes()))?;
            }
            Type::Double => out.extend(to_float(value)?.to_le_bytes()),
            Type::String => write_prefixed(value.as_str()?.as_bytes(), out),
            Type::Bytes(decimal) => write_prefixed(&self.to_bytes(value, *decimal)?, out),
            Type::Fixed(_, size, decimal) => {
                let bytes = self.to_bytes(value, *decimal)?;
                let padding =
                    size.checked_sub(bytes.len()).filter(|&padding| padding == 0 || decimal.is_some())?;
                let sign = if bytes.first().is_some_and(|byte| byte & 0x80 != 0) { 0xff } else { 0 };
                out.extend(std::iter::repeat_n(sign, padding).chain(bytes));
            }
            Type::Enum { symbols, .. } => {
                write_length(symbols.iter().position(|symbol| value == symbol)?, out)
            }
            Type::Array(_) | Type::Map(_) | Type::Union(_) | Type::Record(..) => return None,
        }
        Some(())
    }

    fn to_bytes(&self, value: &Value, decimal: Option<Decimal>) -> Option<Vec<u8>> {
        match decimal {
            _ if self.in_default => value.as_str()?.chars().map(|c| u8::try_from(c).ok()).collect(),
            Some(decimal) => to_unscaled(value, decimal),
            None => BASE64_STANDARD.decode(value.as_str()?).ok(),
        }
    }

    fn write_record(
        &mut self,
        fields: &[Field],
        members: &Map<String, Value>,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> Outcome {
        self.budget.charge(fields.len() + members.len())?;
        let known = fields.iter().filter(|field| members.contains_key(&field.name)).count();
        if known < members.len() && !self.in_default {
            let names: HashSet<&String> = fields.iter().map(|field| &field.name).collect();
            let unknown = members.keys().find(|name| !names.contains(name)).map_or("", String::as_str);
            return Err(PayloadError::new("the schema has no such field").in_field(unknown));
        }
        for field in fields {
            match (members.get(&field.name), &field.default) {
                (Some(value), _) => self.write(field.ty, value, depth, out),
                (None, Some(default)) => self.write_default(field.ty, default, depth, out),
                (None, None) => Err(PayloadError::new("the field is missing and has no default")),
            }
            .map_err(|error| error.in_field(&field.name))?;
        }
        Ok(())
    }

    /// Uses the first branch that fits the value, or else the branch that `{"type name": value}` selects.
    fn write_union(
        &mut self,
        branches: &[TypeId],
        value: &Value,
        depth: usize,
        out: &mut Vec<u8>,
    ) -> Outcome {
        self.budget.charge(branches.len())?;
        let types = self.types;
        let all = || branches.iter().copied().enumerate();
        let mut candidates: Vec<_> = all()
            .filter(|&(_, ty)| may_hold(&types[ty], value))
            .map(|(index, ty)| (index, ty, value))
            .collect();
        if !self.in_default {
            candidates.sort_by_key(|&(_, ty, _)| precedence(&types[ty]));
        }
        if let Some((label, inner)) = value.as_object().filter(|o| o.len() == 1).and_then(|o| o.iter().next())
        {
            let has_label = |ty: &Type| ty.name().map_or(ty.keyword(), |name| &name.full) == label;
            candidates
                .extend(all().find(|&(_, ty)| has_label(&types[ty])).map(|(index, ty)| (index, ty, inner)));
        }
        let start = out.len();
        let mut first_error = None;
        for (index, ty, value) in candidates {
            write_length(index, out);
            match self.write(ty, value, depth, out) {
                Err(error) if !self.budget.is_exhausted() => first_error = first_error.or(Some(error)),
                outcome => return outcome,
            }
            out.truncate(start);
            self.budget.charge(4 * VALUE_COST)?;
        }
        Err(first_error.unwrap_or_else(|| {
            let names: Vec<String> = branches.iter().take(10).map(|&ty| types[ty].to_string()).collect();
            mismatch(&names.join(" or "), value)
        }))
    }
}

/// The cost of a value that does not depend on its text: padding a decimal, or searching the symbols of an enum.
fn type_cost(ty: &Type) -> usize {
    match ty {
        Type::Bytes(Some(decimal)) => usize::try_from(decimal.precision / 2).unwrap_or(MAX_DECIMAL_DIGITS),
        Type::Fixed(_, size, Some(_)) => *size,
        Type::Enum { symbols, .. } => symbols.len() / 16,
        _ => 0,
    }
}

/// Whether a value of this JSON type can have the Avro type.
fn may_hold(ty: &Type, value: &Value) -> bool {
    match ty {
        Type::Null => value.is_null(),
        Type::Boolean => value.is_boolean(),
        Type::Int | Type::Long => value.is_number(),
        Type::Float | Type::Double => to_float(value).is_some(),
        Type::Bytes(Some(_)) | Type::Fixed(_, _, Some(_)) => value.is_number() || value.is_string(),
        Type::String | Type::Bytes(_) | Type::Fixed(..) | Type::Enum { .. } => value.is_string(),
        Type::Array(_) => value.is_array(),
        Type::Map(_) | Type::Record(..) | Type::Union(_) => value.is_object(),
    }
}

/// Branches that would round or reinterpret a value are tried last.
fn precedence(ty: &Type) -> u8 {
    match ty {
        Type::Float | Type::Bytes(_) | Type::Fixed(..) => 2,
        Type::Double => 1,
        _ => 0,
    }
}

fn to_float(value: &Value) -> Option<f64> {
    match value.as_str() {
        Some(text @ ("NaN" | "Infinity" | "-Infinity")) => text.parse().ok(),
        _ => value.as_f64(),
    }
}

/// Returns the two's complement of the unscaled number, unless that would lose digits.
fn to_unscaled(value: &Value, decimal: Decimal) -> Option<Vec<u8>> {
    let text = value.as_str().map(str::to_owned).or_else(|| value.as_number().map(ToString::to_string))?;
    let number: BigDecimal = (text.len() <= 2 * MAX_DECIMAL_DIGITS).then(|| text.parse().ok())??;
    // Rescaling computes a power of ten, so the exponent must be bounded first.
    let is_bounded = number.fractional_digit_count().unsigned_abs() <= 2 * MAX_DECIMAL_DIGITS as u64;
    let scaled = is_bounded.then(|| number.with_scale(decimal.scale))?;
    // The JSON parser may already have rounded a longer number.
    let is_exact = !value.is_f64() || scaled.digits() <= MAX_EXACT_FLOAT_DIGITS;
    (is_exact && scaled == number && scaled.digits() <= decimal.precision)
        .then(|| scaled.into_bigint_and_exponent().0.to_signed_bytes_be())
}

fn write_prefixed(bytes: &[u8], out: &mut Vec<u8>) {
    write_length(bytes.len(), out);
    out.extend_from_slice(bytes);
}

fn describe(ty: &Type) -> String {
    match ty {
        Type::Bytes(Some(decimal)) | Type::Fixed(_, _, Some(decimal)) => {
            let Decimal { precision, scale } = *decimal;
            let mut text = format!("a decimal with precision {precision} and scale {scale}");
            if precision > MAX_EXACT_FLOAT_DIGITS {
                text += &format!(
                    " (in a string if it has more than {MAX_EXACT_FLOAT_DIGITS} digits at that scale)"
                );
            }
            text
        }
        Type::Bytes(None) => "bytes in base64".to_owned(),
        Type::Fixed(_, size, None) => format!("{size} bytes in base64"),
        Type::Enum { .. } => format!("a symbol of {ty}"),
        _ => ty.to_string(),
    }
}

/// Names only the JSON type of the value, because errors must not reveal payloads in logs.
fn mismatch(expected: &str, value: &Value) -> PayloadError {
    let found = match value {
        Value::Null => "null",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "an array",
        Value::Object(_) => "an object",
    };
    PayloadError::new(format_args!("expected {expected}, but found {found}"))
}
