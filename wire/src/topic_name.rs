//! Topic name validation and reserved topic names.

use crate::api_error::ApiError;
use crate::error_code::ErrorCode;
use crate::limits::TOPIC_NAME_LEN_MAX;

/// The name prefix of the brokers' internal topics and queues. Other applications also use this prefix, so
/// call [`is_internal`] to identify an internal topic.
pub const INTERNAL_PREFIX: &str = "__";

/// The value of `QueueSettings.dead_letters` in the gRPC API that makes a queue discard the records that it
/// would otherwise dead-letter. It is not a valid topic name.
pub const DISCARD_DEAD_LETTERS: &str = ":discard";

/// The internal topic that stores the audit log.
pub const AUDIT: &str = "__audit";
/// The internal topic that stores delayed records.
pub const SCHEDULE: &str = "__schedule";
/// The name prefix reserved for future internal topics.
const RESERVED_PREFIX: &str = "__altair";
/// The names of Kafka's internal topics. They are reserved because tools assume that topics with these names
/// are Kafka's.
const KAFKA_INTERNAL_TOPICS: [&str; 5] = [
    "__cluster_metadata",
    "__consumer_offsets",
    "__remote_log_metadata",
    "__share_group_state",
    "__transaction_state",
];

/// Returns true if the name belongs to one of Altair's internal topics.
#[must_use]
pub fn is_internal(name: &str) -> bool {
    matches!(name, AUDIT | SCHEDULE) || name.starts_with(RESERVED_PREFIX)
}

/// Deprecated alias of [`is_internal`].
#[deprecated(note = "use `is_internal`")]
#[must_use]
pub fn is_own(name: &str) -> bool {
    is_internal(name)
}

/// Validates the name of a new user topic: 1 to 249 characters of `[a-zA-Z0-9._-]`, not `.` or `..`, and not
/// reserved for an internal topic.
///
/// # Errors
/// [`ErrorCode::InvalidTopicName`], with the reason.
pub fn validate(name: &str) -> Result<(), ApiError> {
    let reason = if name.is_empty() {
        "the name is empty".to_owned()
    } else if name.len() > TOPIC_NAME_LEN_MAX {
        format!("the name is {} bytes long, but the maximum is {TOPIC_NAME_LEN_MAX}", name.len())
    } else if name == "." || name == ".." {
        "\".\" and \"..\" are reserved directory names".to_owned()
    } else if let Some(c) = name.chars().find(|c| !is_allowed_char(*c)) {
        format!("{c:?} is not one of a-z A-Z 0-9 . _ -")
    } else if is_internal(name) || KAFKA_INTERNAL_TOPICS.contains(&name) {
        "the name is reserved for an internal topic".to_owned()
    } else {
        return Ok(());
    };
    Err(ApiError::new(
        ErrorCode::InvalidTopicName,
        format!("invalid topic name {:?}", truncate_for_error(name)),
    )
    .reason(reason))
}

fn is_allowed_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')
}

/// Truncates a name for an error message, because an invalid name may be megabytes long.
fn truncate_for_error(name: &str) -> String {
    match name.char_indices().nth(60) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_names_are_accepted() {
        for name in [
            "a",
            "orders",
            "orders.eu-1",
            "A_b-c.9",
            "_x",
            "__debezium-heartbeat.shop",
            "...",
            &"x".repeat(249),
        ] {
            validate(name).unwrap();
        }
    }

    #[test]
    fn invalid_names_are_rejected_with_a_reason() {
        for name in [
            "",
            ".",
            "..",
            "a b",
            "ü",
            "a/b",
            "a\0b",
            "__audit",
            "__altair-x",
            "__consumer_offsets",
            "a\n",
            &"x".repeat(250),
        ] {
            let error = validate(name).unwrap_err();
            assert_eq!(error.code, ErrorCode::InvalidTopicName);
            assert!(!error.reason.is_empty(), "{name:?}");
        }
    }

    #[test]
    fn huge_name_is_truncated_in_error() {
        assert!(validate(&"ü".repeat(1 << 20)).unwrap_err().to_string().len() < 1_000);
    }
}
