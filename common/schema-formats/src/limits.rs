//! The limits that bound stack, memory and CPU time (I14). docs/schema-formats.md lists them for users.

use crate::error::PayloadError;

/// Maximum size of the text of one schema.
pub const MAX_SCHEMA_BYTES: usize = 1 << 20;
/// Maximum number of schemas that one schema references, directly or transitively.
pub const MAX_DEPENDENCIES: usize = 1000;
/// Maximum size of a schema together with the schemas that it references.
pub const MAX_TOTAL_BYTES: usize = 4 << 20;
/// Maximum length of a subject name. It has room for a topic name and a record name.
pub const MAX_SUBJECT_BYTES: usize = 512;
/// Maximum length of a reference's name.
pub const MAX_REFERENCE_NAME_BYTES: usize = 256;
/// Maximum number of fields, types, enum values and subschemas in a schema and its references.
pub(crate) const MAX_ELEMENTS: usize = 50_000;
/// Maximum length of a fully qualified name. Every element stores one, so a long namespace multiplies.
pub(crate) const MAX_NAME_BYTES: usize = 512;
/// Maximum nesting of a payload.
pub(crate) const MAX_DEPTH: usize = 100;
/// Maximum number of reasons that a compatibility check returns.
pub(crate) const MAX_REASONS: usize = 50;
/// Maximum number of steps in a compatibility check.
pub(crate) const MAX_COMPARISON_STEPS: usize = 1_000_000;
/// The reason that a compatibility check returns when it exceeds a limit.
pub(crate) const TOO_COMPLEX: &str = "the schemas are too complex to compare";

/// The budget that one value consumes in addition to its text: roughly its size in memory.
pub(crate) const VALUE_COST: usize = 64;

/// Bounds the values that a payload expands to. Without it, a few bytes could claim billions of nulls.
pub(crate) struct ExpansionBudget {
    remaining: usize,
}

impl ExpansionBudget {
    /// For validation, which keeps no values.
    pub(crate) fn for_validating(payload_bytes: usize) -> Self {
        Self { remaining: payload_bytes.saturating_mul(1024).saturating_add(256 << 10) }
    }

    /// For decoding and encoding, which keep their whole output in memory.
    pub(crate) fn for_converting(payload_bytes: usize) -> Self {
        Self { remaining: Self::for_validating(payload_bytes).remaining.min(64 << 20) }
    }

    pub(crate) fn charge(&mut self, cost: usize) -> Result<(), PayloadError> {
        self.remaining = self.remaining.saturating_sub(cost);
        if self.is_exhausted() {
            Err(PayloadError::new("the payload expands to too many values"))
        } else {
            Ok(())
        }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.remaining == 0
    }
}

/// Returns the depth of the values inside a container at `depth`.
pub(crate) fn descend(depth: usize) -> Result<usize, PayloadError> {
    if depth < MAX_DEPTH {
        Ok(depth + 1)
    } else {
        Err(PayloadError::new(format_args!("the payload is nested more than {MAX_DEPTH} levels deep")))
    }
}

/// Checks the depth of a JSON value, and returns a lower bound of its size as text.
pub(crate) fn measure(value: &serde_json::Value, depth: usize) -> Result<usize, PayloadError> {
    use serde_json::Value;
    match value {
        Value::Array(items) => {
            let depth = descend(depth)?;
            items.iter().try_fold(2, |size, item| Ok(size + measure(item, depth)?))
        }
        Value::Object(members) => {
            let depth = descend(depth)?;
            members.iter().try_fold(2, |size, (name, member)| Ok(size + name.len() + measure(member, depth)?))
        }
        Value::String(text) => Ok(2 + text.len()),
        _ => Ok(1),
    }
}
