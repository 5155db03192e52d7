//! Topic labels: user-defined key-value pairs such as `team=shop`.

use std::collections::BTreeMap;

use crate::api_error::ApiError;
use crate::error_code::ErrorCode;

/// Maximum number of labels per topic.
pub const LABELS_MAX: usize = 32;
/// Maximum length of a label key, in bytes.
pub const KEY_BYTES_MAX: usize = 63;
/// Maximum length of a label value, in bytes.
pub const VALUE_BYTES_MAX: usize = 255;

/// Maximum number of characters of invalid input that an error message quotes.
const MAX_QUOTED_CHARS: usize = 60;

/// Validates a label key: 1 to 63 characters of `[a-zA-Z0-9._/-]`, starting and ending with a letter or
/// digit.
///
/// # Errors
/// [`ErrorCode::InvalidConfig`], with the reason.
pub fn validate_key(key: &str) -> Result<(), ApiError> {
    let is_allowed = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '/');
    let reason = if key.is_empty() {
        "the key is empty".to_owned()
    } else if key.len() > KEY_BYTES_MAX {
        format!("the key is {} bytes long, but the maximum is {KEY_BYTES_MAX}", key.len())
    } else if let Some(c) = key.chars().find(|c| !is_allowed(c)) {
        format!("{c:?} is not one of a-z A-Z 0-9 . _ - /")
    } else if !key.starts_with(|c: char| c.is_ascii_alphanumeric())
        || !key.ends_with(|c: char| c.is_ascii_alphanumeric())
    {
        "the key must start and end with a letter or digit".to_owned()
    } else {
        return Ok(());
    };
    Err(invalid_label_error(format!("invalid label key {:?}", truncate_for_error(key)), reason))
}

/// Validates a label value: up to 255 bytes without control characters. The value may be empty.
///
/// # Errors
/// [`ErrorCode::InvalidConfig`], with the reason.
pub fn validate_value(key: &str, value: &str) -> Result<(), ApiError> {
    let reason = if value.len() > VALUE_BYTES_MAX {
        format!("the value is {} bytes long, but the maximum is {VALUE_BYTES_MAX}", value.len())
    } else if let Some(c) = value.chars().find(|c| c.is_control()) {
        format!("the value contains the control character {c:?}")
    } else {
        return Ok(());
    };
    Err(invalid_label_error(
        format!("label {:?} has an invalid value {:?}", truncate_for_error(key), truncate_for_error(value)),
        reason,
    ))
}

fn invalid_label_error(message: String, reason: String) -> ApiError {
    ApiError::new(ErrorCode::InvalidConfig, message).reason(reason).hint(
        "use a label such as team=shop: a key of up to 63 characters and a single-line value of up to \
             255 bytes",
    )
}

/// Truncates text for an error message, because the input may be megabytes long.
fn truncate_for_error(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{}…", text.get(..end).unwrap_or_default()),
        None => text.to_owned(),
    }
}

/// A label selector, which matches topics that have a label key and, optionally, a specific value.
///
/// ```
/// use altair_wire::topic_label::Selector;
/// let labels = [("team".to_owned(), "shop".to_owned())].into();
/// assert!(Selector::parse("team=shop")?.matches(&labels));
/// assert!(Selector::parse("team")?.matches(&labels));
/// assert!(!Selector::parse("team=billing")?.matches(&labels));
/// # Ok::<(), altair_wire::api_error::ApiError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    key: String,
    value: Option<String>,
}

impl Selector {
    /// Parses `team=shop`, or `team` to match any value.
    ///
    /// # Errors
    /// [`ErrorCode::InvalidConfig`] if the key or value is not valid for a label.
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        let (key, value) = match text.split_once('=') {
            Some((key, value)) => (key, Some(value.to_owned())),
            None => (text, None),
        };
        validate_key(key)?;
        value.as_ref().map_or(Ok(()), |value| validate_value(key, value))?;
        Ok(Self { key: key.to_owned(), value })
    }

    /// Returns true if a topic with these labels matches the selector.
    #[must_use]
    pub fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        labels
            .get(&self.key)
            .is_some_and(|value| self.value.as_ref().is_none_or(|expected| expected == value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_labels_are_accepted() {
        for key in ["a", "team", "example.org/cost-centre", "A_b.9", &"x".repeat(63)] {
            validate_key(key).unwrap();
        }
        for value in ["", "shop", "a = b", "Zoë & søn <b>", "-", &"x".repeat(255)] {
            validate_value("team", value).unwrap();
        }
    }

    #[test]
    fn invalid_labels_are_rejected_with_a_short_error() {
        for key in ["", "old-", "-a", ".a", "a b", "ü", "a=b", "a\n", &"x".repeat(64), &"ü".repeat(1 << 20)]
        {
            let error = validate_key(key).unwrap_err();
            assert_eq!(error.code, ErrorCode::InvalidConfig);
            assert!(!error.reason.is_empty() && error.to_string().len() < 1_000, "{key:?}");
        }
        for value in ["two\nlines", "\u{1b}[31m", &"x".repeat(256), &"ü".repeat(1 << 20)] {
            let error = validate_value("team", value).unwrap_err();
            assert!(!error.reason.is_empty() && error.to_string().len() < 1_000, "{value:?}");
        }
    }

    #[test]
    fn selector_matches_by_key_or_key_and_value() {
        let labels = [("team", "shop"), ("empty", "")].map(|(key, value)| (key.to_owned(), value.to_owned()));
        let labels = labels.into();
        let matches = |text| Selector::parse(text).unwrap().matches(&labels);
        assert!(matches("team") && matches("team=shop") && matches("empty=") && matches("empty"));
        assert!(!matches("team=") && !matches("team=shops") && !matches("Team") && !matches("shop"));
        assert!(Selector::parse("=shop").is_err() && Selector::parse("").is_err());
    }
}
