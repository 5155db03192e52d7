//! Wildcard patterns for topic names. In `orders.*` the wildcard matches exactly one dot-separated segment,
//! and in `orders.>` it matches one or more.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::api_error::ApiError;
use crate::error_code::ErrorCode;
use crate::limits::TOPIC_NAME_LEN_MAX;
use crate::topic_name;

/// The wildcard that matches exactly one segment.
const SINGLE_WILDCARD: &str = "*";
/// The wildcard that matches one or more segments. It is only allowed as the last segment.
const TAIL_WILDCARD: &str = ">";

/// A validated topic pattern, made of segments separated by dots.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TopicPattern(String);

impl TopicPattern {
    /// Parses and validates a pattern. It must have 1 to 249 bytes and no empty segment. `*` must be a whole
    /// segment, and `>` must be the whole last segment. Other segments use the same characters as topic
    /// names.
    ///
    /// # Errors
    /// [`ErrorCode::InvalidTopicPattern`], with the reason.
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        match validation_error(text) {
            None => Ok(Self(text.to_owned())),
            Some(reason) => {
                let truncated: String = text.chars().take(60).collect();
                let message = format!("invalid topic pattern {truncated:?}");
                Err(ApiError::new(ErrorCode::InvalidTopicPattern, message).reason(reason))
            }
        }
    }

    /// Returns true if the text contains a wildcard character, which a topic name never does.
    #[must_use]
    pub fn is_pattern(text: &str) -> bool {
        text.contains(['*', '>'])
    }

    /// Returns true if the topic name matches the pattern. Internal topics never match.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        if topic_name::is_internal(name) {
            return false;
        }
        let mut segments = name.split('.');
        for expected in self.0.split('.') {
            let segment = segments.next();
            match (expected, segment) {
                (_, None) => return false,
                (TAIL_WILDCARD, Some(_)) => return true,
                (SINGLE_WILDCARD, Some(segment)) if !segment.is_empty() => {}
                (expected, Some(segment)) if expected == segment => {}
                _ => return false,
            }
        }
        segments.next().is_none()
    }

    /// The pattern as it was written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TopicPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn validation_error(text: &str) -> Option<String> {
    if text.is_empty() {
        return Some("the pattern is empty".to_owned());
    }
    if text.len() > TOPIC_NAME_LEN_MAX {
        return Some(format!(
            "the pattern is {} bytes long, but the maximum is {TOPIC_NAME_LEN_MAX}",
            text.len()
        ));
    }
    let segment_count = text.split('.').count();
    for (number, segment) in (1..).zip(text.split('.')) {
        match segment {
            "" => return Some("the pattern has an empty segment".to_owned()),
            SINGLE_WILDCARD => {}
            TAIL_WILDCARD if number == segment_count => {}
            TAIL_WILDCARD => return Some("\">\" is only allowed as the last segment".to_owned()),
            segment if TopicPattern::is_pattern(segment) => {
                return Some(format!("\"*\" and \">\" must be a whole segment, not part of {segment:?}"));
            }
            segment => {
                let invalid_char =
                    segment.chars().find(|c| !(c.is_ascii_alphanumeric() || matches!(c, '_' | '-')));
                if let Some(c) = invalid_char {
                    return Some(format!("{c:?} is not one of a-z A-Z 0-9 . _ - * >"));
                }
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn patterns_match_whole_segments_only() {
        let cases = [
            ("orders", "orders", true),
            ("orders", "orders.eu", false),
            ("orders.*", "orders.eu", true),
            ("orders.*", "orders", false),
            ("orders.*", "orders.eu.de", false),
            ("orders.*", "orders.", false),
            ("*.eu", "orders.eu", true),
            ("*.eu", "orders.us", false),
            ("orders.*.v1", "orders.eu.v1", true),
            ("orders.>", "orders.eu", true),
            ("orders.>", "orders.eu.de.berlin", true),
            ("orders.>", "orders", false),
            ("orders.>", "ordersx.eu", false),
            (">", "anything.at.all", true),
            (">", "__schedule", false),
            (">", "__debezium-heartbeat.shop", true),
            ("*", "one", true),
            ("*", "one.two", false),
        ];
        for (pattern, name, should_match) in cases {
            assert_eq!(TopicPattern::parse(pattern).unwrap().matches(name), should_match, "{pattern} {name}");
        }
    }

    #[test]
    fn invalid_patterns_are_rejected_with_a_reason() {
        let long = "x".repeat(250);
        for text in ["", ".", "a..b", "a.", ".a", "a*", "*a", "a.>.b", ">>", "**", "a b", "ü.*", "a/*", &long]
        {
            let error = TopicPattern::parse(text).unwrap_err();
            assert_eq!(error.code, ErrorCode::InvalidTopicPattern, "{text:?}");
            assert!(!error.reason.is_empty(), "{text:?}");
            assert!(error.to_string().len() < 1_000);
        }
    }

    proptest! {
        #[test]
        fn pattern_without_wildcard_matches_only_itself(name in "[a-z]{1,3}(\\.[a-z]{1,3}){0,3}", other in "[a-z.]{0,8}") {
            let pattern = TopicPattern::parse(&name).unwrap();
            prop_assert!(pattern.matches(&name));
            prop_assert_eq!(pattern.matches(&other), name == other);
        }

        #[test]
        fn parsing_and_matching_never_panic(text: String, name: String) {
            if let Ok(pattern) = TopicPattern::parse(&text) {
                let _ = pattern.matches(&name);
                prop_assert_eq!(pattern.as_str(), text);
            }
        }
    }
}
