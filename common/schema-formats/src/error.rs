//! The errors for invalid schemas and payloads.

use std::fmt::Display;

/// Longest text from a schema, a payload or a library that an error repeats, in characters.
const MAX_MESSAGE_CHARS: usize = 600;

/// Why a schema was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    /// The schema exceeds a limit.
    #[error("{0}")]
    TooLarge(String),
    /// The schema is malformed, or refers to something that is not defined.
    #[error("{0}")]
    Invalid(String),
}

impl SchemaError {
    pub(crate) fn invalid(reason: impl Display) -> Self {
        Self::Invalid(printable(reason))
    }

    pub(crate) fn more_than(limit: usize, what: &str) -> Self {
        Self::TooLarge(format!("the schema has more than {limit} {what}"))
    }
}

/// Why a key or value does not conform to its schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{reason}", if field.is_empty() { String::new() } else { format!("field `{field}`: ") })]
pub struct PayloadError {
    /// The path of the field, such as `items[2].price`. Empty if the error concerns the whole payload.
    pub field: String,
    /// The violation.
    pub reason: String,
}

impl PayloadError {
    pub(crate) fn new(reason: impl Display) -> Self {
        Self { field: String::new(), reason: printable(reason) }
    }

    pub(crate) fn unusable_schema(defect: &SchemaError) -> Self {
        Self::new(format_args!("Altair cannot apply this imported schema to records: {defect}"))
    }

    /// Prepends the name of the enclosing field to the path.
    pub(crate) fn in_field(mut self, name: &str) -> Self {
        let separator = if self.field.is_empty() || self.field.starts_with('[') { "" } else { "." };
        self.field = printable(format_args!("{}{separator}{}", printable(name), self.field));
        self
    }

    /// Prepends the index in the enclosing array to the path.
    pub(crate) fn in_item(self, index: usize) -> Self {
        self.in_field(&format!("[{index}]"))
    }
}

/// Truncates a message and replaces its control characters, so that it is safe in logs and terminals.
pub(crate) fn printable(message: impl Display) -> String {
    let message = message.to_string();
    let mut chars = message.chars().map(|c| if c.is_control() { ' ' } else { c });
    let mut text: String = chars.by_ref().take(MAX_MESSAGE_CHARS).collect();
    text.extend(chars.next().map(|_| '…'));
    text
}
