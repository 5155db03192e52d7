//! Regular expression subscriptions of consumer group members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use engine::metadata::image::MetadataImage;
use regex::{Regex, RegexBuilder};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberId};

/// Maximum length of a pattern, as in Kafka. Parsing takes many times as much memory.
const MAX_PATTERN_BYTES: usize = 32_767;
/// Maximum memory size of one compiled regular expression.
const MAX_REGEX_BYTES: usize = 256 << 10;
/// Maximum number of distinct regular expressions held at a time, which limits their memory to 64 MiB.
const MAX_REGEXES: usize = 256;

/// The compiled subscription regex of each member. Kept only in memory, because clients resend theirs to a
/// new coordinator.
#[derive(Debug, Default)]
pub(crate) struct CompiledRegexByMember(Mutex<BTreeMap<(GroupId, MemberId), Arc<Regex>>>);

impl CompiledRegexByMember {
    /// Updates a member's regex and returns the one in effect. A `pattern` of `None` keeps the current regex,
    /// and an empty one removes it.
    pub(crate) fn update(
        &self,
        image: &MetadataImage,
        key: (GroupId, MemberId),
        pattern: Option<&str>,
    ) -> Result<Option<Arc<Regex>>, ApiError> {
        let mut by_member = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(pattern) = pattern else { return Ok(by_member.get(&key).cloned()) };
        by_member.remove(&key);
        if pattern.is_empty() {
            return Ok(None);
        }
        let anchored = anchor_pattern(pattern);
        // Members of a group usually send the same pattern, so share the compiled regex.
        let shared = by_member.values().find(|regex| regex.as_str() == anchored).cloned();
        let regex = match shared {
            Some(regex) => regex,
            None => {
                by_member.retain(|(group, member), _| image.consumer_groups.member(group, *member).is_some());
                let distinct: BTreeSet<&str> = by_member.values().map(|regex| regex.as_str()).collect();
                if distinct.len() >= MAX_REGEXES {
                    return Err(engine::group::GroupError::limit(
                        "distinct regular expressions across all groups",
                        MAX_REGEXES,
                    )
                    .into());
                }
                Arc::new(compile_kafka_regex(pattern)?)
            }
        };
        by_member.insert(key, regex.clone());
        Ok(Some(regex))
    }

    pub(crate) fn remove(&self, key: &(GroupId, MemberId)) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(key);
    }
}

/// Compiles a Kafka client's regular expression, which must match a whole name.
///
/// # Errors
/// `InvalidTopicPattern` if the expression is invalid or too large.
pub fn compile_kafka_regex(pattern: &str) -> Result<Regex, ApiError> {
    if pattern.len() > MAX_PATTERN_BYTES {
        let message = format!("a regular expression can have at most {MAX_PATTERN_BYTES} bytes");
        return Err(ApiError::new(ErrorCode::InvalidTopicPattern, message));
    }
    let build = |text: &str| RegexBuilder::new(text).size_limit(MAX_REGEX_BYTES).build();
    // Anchoring would make an unbalanced pattern such as `a)|(b` valid.
    build(pattern).and_then(|_| build(&anchor_pattern(pattern))).map_err(|error| {
        let message = "invalid regular expression";
        ApiError::new(ErrorCode::InvalidTopicPattern, message).reason(error.to_string())
    })
}

/// Anchors a pattern so that it must match the whole topic name, as in Kafka.
fn anchor_pattern(text: &str) -> String {
    format!("^(?:{text})$")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regex_must_match_whole_name_and_fit_size_limit() {
        let regex = compile_kafka_regex("a|b.*").unwrap();
        let matches = ["a", "bc", "ab", "cb"].map(|name| regex.is_match(name));
        assert_eq!(matches, [true, true, false, false]);
        let overlong = format!("[{}]", "a".repeat(MAX_PATTERN_BYTES));
        for invalid in ["(", "a)|(b", "a{1000}{1000}{1000}", overlong.as_str()] {
            assert_eq!(
                compile_kafka_regex(invalid).unwrap_err().code,
                ErrorCode::InvalidTopicPattern,
                "{invalid}"
            );
        }
    }
}
