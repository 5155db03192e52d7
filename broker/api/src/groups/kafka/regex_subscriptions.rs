//! Finds the topics that match the regular expression of a consumer group member.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use disk::locked;
use engine::group::{RegexMatchChange, TopicRegex};
use engine::metadata::image::MetadataImage;
use engine::security::ResourceKind;
use regex::bytes::{Regex, RegexBuilder};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::GroupId;

use crate::RequestContext;
use crate::access::AccessLayer;

/// Maximum length of a pattern, as in Kafka. Parsing takes many times as much memory.
const MAX_PATTERN_BYTES: usize = 32_767;
/// Maximum memory size of one compiled regular expression.
const MAX_REGEX_BYTES: usize = 256 << 10;
/// Maximum number of topic names in one command.
const MAX_NAMES_PER_CHANGE: usize = 256;
/// An expression is evaluated again after this time, because a mirror or a token's roles can also change its matches.
const EVALUATION_INTERVAL: Duration = Duration::from_secs(30);

/// The last evaluation of each expression in each group, so that most heartbeats visit no topic.
#[derive(Debug, Default)]
pub(crate) struct RegexEvaluations(Mutex<BTreeMap<(GroupId, TopicRegex), RegexEvaluation>>);

#[derive(Debug)]
struct RegexEvaluation {
    /// The topic names, the ACLs and the stored matches. A change gives each a new address.
    inputs: [Weak<dyn Send + Sync>; 3],
    expires_at: Instant,
}

impl RegexEvaluations {
    fn inputs(
        image: &MetadataImage,
        group: &GroupId,
        regex: &TopicRegex,
    ) -> Option<[Weak<dyn Send + Sync>; 3]> {
        let inputs: [Arc<dyn Send + Sync>; 3] = [
            image.names.clone(),
            image.security_entries.clone(),
            stored_matches(image, group, regex)?.clone(),
        ];
        Some(inputs.map(|input| Arc::downgrade(&input)))
    }

    fn is_current(&self, image: &MetadataImage, group: &GroupId, regex: &TopicRegex) -> bool {
        let evaluations = locked(&self.0);
        let last = evaluations.get(&(group.clone(), regex.clone()));
        last.zip(Self::inputs(image, group, regex)).is_some_and(|(last, inputs)| {
            Instant::now() < last.expires_at
                && inputs.iter().zip(&last.inputs).all(|(new, old)| new.ptr_eq(old))
        })
    }

    /// Records that the stored matches in `image` need no change, or cannot be changed.
    pub(super) fn record(&self, image: &MetadataImage, group: &GroupId, regex: &TopicRegex) {
        let Some(inputs) = Self::inputs(image, group, regex) else { return };
        let (mut evaluations, now) = (locked(&self.0), Instant::now());
        let evaluation = RegexEvaluation { inputs, expires_at: now + EVALUATION_INTERVAL };
        if evaluations.insert((group.clone(), regex.clone()), evaluation).is_none() {
            evaluations.retain(|_, evaluation| now < evaluation.expires_at);
        }
    }

    /// Returns the changes that bring the stored matches of `regex` up to date, with the removals first.
    pub(super) fn match_changes(
        &self,
        access: &AccessLayer,
        context: &RequestContext,
        image: &MetadataImage,
        group: &GroupId,
        regex: &TopicRegex,
    ) -> Result<Vec<RegexMatchChange>, ApiError> {
        if regex.expression.is_empty() || self.is_current(image, group, regex) {
            return Ok(Vec::new());
        }
        let matching = matching_topics(access, context, image, &regex.expression)?;
        let stored = stored_matches(image, group, regex).cloned().unwrap_or_default();
        let removed = Vec::from_iter(stored.difference(&matching).cloned());
        let added = Vec::from_iter(matching.difference(&stored).cloned());
        let change = |added: &[String], removed: &[String]| RegexMatchChange {
            regex: regex.clone(),
            added: added.to_vec(),
            removed: removed.to_vec(),
        };
        let removals = removed.chunks(MAX_NAMES_PER_CHANGE).map(|names| change(&[], names));
        let additions = added.chunks(MAX_NAMES_PER_CHANGE).map(|names| change(names, &[]));
        let changes = Vec::from_iter(removals.chain(additions));
        if changes.is_empty() {
            self.record(image, group, regex);
        }
        Ok(changes)
    }
}

fn stored_matches<'a>(
    image: &'a MetadataImage,
    group: &GroupId,
    regex: &TopicRegex,
) -> Option<&'a Arc<BTreeSet<String>>> {
    image.consumer_groups.get(group)?.group.members.regex_matches(regex)
}

/// Returns the topics that match the expression, and that the caller may describe.
pub(super) fn matching_topics(
    access: &AccessLayer,
    context: &RequestContext,
    image: &MetadataImage,
    expression: &str,
) -> Result<BTreeSet<String>, ApiError> {
    let regex = compile_kafka_regex(expression)?;
    let matching =
        image.names.keys().filter(|name| regex.is_match(name.as_bytes()) && !image.is_detached(name));
    Ok(matching.filter(|name| access.may_describe(context, ResourceKind::Topic, name)).cloned().collect())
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
    let build = |text: &str| {
        let with_unicode =
            |is_enabled| RegexBuilder::new(text).unicode(is_enabled).size_limit(MAX_REGEX_BYTES).build();
        // A few Unicode classes such as `\w` reach the size limit. In Kafka, they have only ASCII characters.
        with_unicode(true).or_else(|error| with_unicode(false).map_err(|_| error))
    };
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
        let matches = ["a", "bc", "ab", "cb"].map(|name| regex.is_match(name.as_bytes()));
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
