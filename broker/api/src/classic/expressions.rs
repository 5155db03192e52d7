//! Regular expression subscriptions of consumer group members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use engine::metadata::image::MetadataImage;
use regex::{Regex, RegexBuilder};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberId};

/// Maximum memory size of one compiled regular expression.
const EXPRESSION_BYTES: usize = 256 << 10;
/// Maximum number of distinct regular expressions held at a time, which limits their memory to 64 MiB.
const EXPRESSIONS: usize = 256;

/// The compiled subscription regex of each member. Kept only in memory, because clients resend theirs to a
/// new coordinator.
#[derive(Debug, Default)]
pub(crate) struct Expressions(Mutex<BTreeMap<(GroupId, MemberId), Arc<Regex>>>);

impl Expressions {
    /// Updates a member's regex and returns the one in effect. A `pattern` of `None` keeps the current regex,
    /// and an empty one removes it.
    pub(crate) fn told(
        &self,
        image: &MetadataImage,
        key: (GroupId, MemberId),
        said: Option<&str>,
    ) -> Result<Option<Arc<Regex>>, ApiError> {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(said) = said else { return Ok(known.get(&key).cloned()) };
        known.remove(&key);
        if said.is_empty() {
            return Ok(None);
        }
        let whole = whole_name(said);
        // Members of a group usually send the same pattern, so share the compiled regex.
        let shared = known.values().find(|expression| expression.as_str() == whole).cloned();
        let expression = match shared {
            Some(expression) => expression,
            None => {
                known.retain(|(group, member), _| image.consumer_groups.member(group, *member).is_some());
                let different: BTreeSet<&str> =
                    known.values().map(|expression| expression.as_str()).collect();
                if different.len() >= EXPRESSIONS {
                    return Err(engine::group::GroupError::limit(
                        "distinct regular expressions across all groups",
                        EXPRESSIONS,
                    )
                    .into());
                }
                compile(&whole)?
            }
        };
        known.insert(key, expression.clone());
        Ok(Some(expression))
    }

    pub(crate) fn forget(&self, key: &(GroupId, MemberId)) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(key);
    }
}

fn compile(whole: &str) -> Result<Arc<Regex>, ApiError> {
    let built = RegexBuilder::new(whole).size_limit(EXPRESSION_BYTES).build();
    built.map(Arc::new).map_err(|error| {
        let message = "invalid regular expression";
        ApiError::new(ErrorCode::InvalidTopicPattern, message).reason(error.to_string())
    })
}

/// Anchors a pattern so that it must match the whole topic name, as in Kafka.
fn whole_name(text: &str) -> String {
    format!("^(?:{text})$")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expression_has_to_match_the_whole_name_and_to_be_small() {
        let expression = compile(&whole_name("a|b.*")).unwrap();
        let matches = ["a", "bc", "ab", "cb"].map(|name| expression.is_match(name));
        assert_eq!(matches, [true, true, false, false]);
        for wrong in ["(", "a{1000}{1000}{1000}"] {
            assert_eq!(compile(wrong).unwrap_err().code, ErrorCode::InvalidTopicPattern, "{wrong}");
        }
    }
}
