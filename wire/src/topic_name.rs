//! What a topic may be called.

use crate::api_error::ApiError;
use crate::error_code::ErrorCode;
use crate::limits::TOPIC_NAME_LEN_MAX;

/// What names of the brokers' own topics and queues begin with. Other programs have topics with such names, too: [`is_own`] tells whose
/// a topic is.
pub const INTERNAL_PREFIX: &str = "__";

/// The audit trail: who did what.
pub const AUDIT: &str = "__audit";
/// Records that appear later.
pub const SCHEDULE: &str = "__schedule";
/// Beginning of names that are kept for the brokers' own topics to come.
const OWN_PREFIX: &str = "__altair";
/// What Kafka's brokers keep for themselves. Programs take topics of these names for theirs.
const OF_KAFKA: [&str; 5] = [
    "__cluster_metadata",
    "__consumer_offsets",
    "__remote_log_metadata",
    "__share_group_state",
    "__transaction_state",
];

/// True if a topic of this name is the brokers' own.
#[must_use]
pub fn is_own(name: &str) -> bool {
    matches!(name, AUDIT | SCHEDULE) || name.starts_with(OWN_PREFIX)
}

/// Checks a name that a user gives to a new topic: 1 to 249 characters of `[a-zA-Z0-9._-]`, neither `.` nor `..`, and none that brokers
/// keep for themselves.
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
    } else if let Some(c) = name.chars().find(|c| !allowed(*c)) {
        format!("{c:?} is not one of a-z A-Z 0-9 . _ -")
    } else if is_own(name) || OF_KAFKA.contains(&name) {
        "the name is reserved for an internal topic".to_owned()
    } else {
        return Ok(());
    };
    Err(ApiError::new(ErrorCode::InvalidTopicName, format!("invalid topic name {:?}", shown(name)))
        .reason(reason))
}

fn allowed(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')
}

/// A refused name can be megabytes long; its beginning is enough to recognise it.
fn shown(name: &str) -> String {
    match name.char_indices().nth(60) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_names_pass() {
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
    fn other_names_are_refused_with_a_reason() {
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
    fn a_huge_name_makes_a_small_error() {
        assert!(validate(&"ü".repeat(1 << 20)).unwrap_err().to_string().len() < 1_000);
    }
}
