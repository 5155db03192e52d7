//! Validation of consumer group requests. Every error from this module is definite: nothing was changed.

use std::collections::BTreeSet;

use engine::group::{
    Assignor, GroupError, NAME_BYTES_MAX, SUBSCRIPTION_BYTES_MAX, SUBSCRIPTIONS_MAX, Subscription,
};
use engine::metadata::image::MetadataImage;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberId, TopicIdPartition, TopicPartition};
use wire::topic_name;
use wire::topic_pattern::TopicPattern;

use crate::routes::route;

/// The allowed range of session timeouts, in milliseconds.
pub(crate) const SESSION_TIMEOUT_MS: std::ops::RangeInclusive<u32> = 1_000..=1_800_000;
/// Maximum number of partitions in one request.
pub(crate) const PARTITIONS_MAX: usize = 10_000;
/// Maximum number of characters of a rejected value that an error message quotes.
const SHOWN: usize = 60;

fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

fn shown(text: &str) -> String {
    text.chars().take(SHOWN).collect()
}

/// Returns the reason why `text` is not a valid name, or `None` if it is valid.
fn fault(text: &str) -> Option<String> {
    if text.len() > NAME_BYTES_MAX {
        return Some(format!("the value is {} bytes long, but the limit is {NAME_BYTES_MAX}", text.len()));
    }
    if let Some(c) = text.chars().find(|c| c.is_control()) {
        return Some(format!("the value contains the control character {c:?}"));
    }
    (text.trim() != text).then(|| "the value starts or ends with whitespace".to_owned())
}

pub(crate) fn group_id(text: &str) -> Result<GroupId, ApiError> {
    let reason = if text.is_empty() { Some("the value is empty".to_owned()) } else { fault(text) };
    match reason {
        None => Ok(GroupId(text.to_owned())),
        Some(reason) => {
            let message = format!("invalid group id {:?}", shown(text));
            Err(ApiError::new(ErrorCode::InvalidGroupId, message).reason(reason))
        }
    }
}

pub(super) fn member_id(text: &str) -> Result<MemberId, ApiError> {
    let id = Uuid::try_parse(text).ok().filter(|id| !id.is_nil());
    id.map(MemberId).ok_or_else(|| {
        invalid(format!("invalid member_id {:?}: must be a UUID", shown(text)))
            .hint("send the member_id that JoinGroup returned")
    })
}

/// Validates a user-chosen name, which may be empty.
pub(crate) fn name(field: &str, text: String) -> Result<String, ApiError> {
    match fault(&text) {
        None => Ok(text),
        Some(reason) => Err(invalid(format!("invalid {field} {:?}", shown(&text))).reason(reason)),
    }
}

/// Like [`validate_name`], but treats an empty name as absent.
pub(crate) fn optional_name(field: &str, text: Option<String>) -> Result<Option<String>, ApiError> {
    text.filter(|text| !text.is_empty()).map(|text| name(field, text)).transpose()
}

pub(super) fn session_timeout(asked_ms: Option<u32>, default_ms: u32) -> Result<u32, ApiError> {
    match asked_ms {
        None => Ok(default_ms),
        Some(ms) if SESSION_TIMEOUT_MS.contains(&ms) => Ok(ms),
        Some(ms) => {
            let (least, most) = (SESSION_TIMEOUT_MS.start(), SESSION_TIMEOUT_MS.end());
            Err(invalid(format!("invalid session_timeout_ms {ms}: must be between {least} and {most}")))
        }
    }
}

pub(super) fn assignor(name: Option<&str>) -> Result<Option<Assignor>, ApiError> {
    name.map(str::parse).transpose()
}

/// Checks the limit on the number of topics and patterns in one subscription.
pub(super) fn subscriptions(count: usize) -> Result<(), ApiError> {
    if count <= SUBSCRIPTIONS_MAX {
        return Ok(());
    }
    let message = format!("the subscription has {count} topics and patterns");
    let reason = format!("at most {SUBSCRIPTIONS_MAX} are allowed");
    Err(ApiError::new(ErrorCode::GroupLimit, message).reason(reason))
}

/// Rejects a subscription that the metadata state machine would reject. Checking here avoids a failing
/// proposal on each of the member's heartbeats.
pub(super) fn fits(subscription: &Subscription) -> Result<(), ApiError> {
    subscriptions(subscription.len())?;
    let bytes = subscription.bytes();
    if bytes <= SUBSCRIPTION_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the names in the subscription total {bytes} bytes");
    let reason = format!("at most {SUBSCRIPTION_BYTES_MAX} are allowed");
    Err(ApiError::new(ErrorCode::GroupLimit, message).reason(reason))
}

pub(super) fn subscription(topics: Vec<String>, patterns: &[String]) -> Result<Subscription, ApiError> {
    let count = topics.len() + patterns.len();
    subscriptions(count)?;
    if count == 0 {
        return Err(invalid("the subscription must include at least one topic or pattern"));
    }
    topics.iter().try_for_each(|name| topic_name::validate(name))?;
    let patterns =
        patterns.iter().map(|text| TopicPattern::parse(text)).collect::<Result<BTreeSet<_>, _>>()?;
    Ok(Subscription { topics: topics.into_iter().collect(), patterns })
}

/// Checks that a request has at least one partition and does not exceed the limit.
pub(super) fn count(partitions: usize) -> Result<(), ApiError> {
    match partitions {
        0 => Err(invalid("the request must include at least one partition")),
        n if n > PARTITIONS_MAX => {
            Err(invalid(format!("the request has {n} partitions, but the limit is {PARTITIONS_MAX}")))
        }
        _ => Ok(()),
    }
}

/// Resolves a topic name and partition index to a partition id.
pub(crate) fn partition(image: &MetadataImage, named: &TopicPartition) -> Result<TopicIdPartition, ApiError> {
    let topic = route::topic(image, &named.topic)?;
    let partition = route::partition(topic, named.partition)?.index;
    Ok(TopicIdPartition { topic: topic.id, partition })
}

/// Resolves partitions by topic name, skipping those that no longer exist.
pub(super) fn known_partitions(
    image: &MetadataImage,
    named: &[TopicPartition],
) -> Result<Vec<TopicIdPartition>, ApiError> {
    count(named.len())?;
    Ok(named.iter().filter_map(|named| partition(image, named).ok()).collect())
}

/// The error for a group that does not exist.
pub(super) fn unknown(group: &GroupId) -> ApiError {
    GroupError::UnknownGroup { group: group.clone() }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_would_confuse_a_person_are_refused() {
        for text in ["", " a", "a ", "a\nb", "\u{7}", &"x".repeat(NAME_BYTES_MAX + 1)] {
            assert_eq!(group_id(text).unwrap_err().code, ErrorCode::InvalidGroupId, "{text:?}");
        }
        for text in ["billing", "eu.fraud-check", "größe 1", &"x".repeat(NAME_BYTES_MAX)] {
            assert_eq!(group_id(text).unwrap().0, text);
        }
        assert_eq!(optional_name("instance_id", Some(String::new())), Ok(None));
        assert_eq!(optional_name("instance_id", Some("pod".into())), Ok(Some("pod".into())));
        assert!(name("client_id", "\0".into()).is_err());
    }

    #[test]
    fn numbers_and_lists_have_bounds() {
        assert_eq!(session_timeout(None, 10_000), Ok(10_000));
        assert_eq!(session_timeout(Some(1_000), 10_000), Ok(1_000));
        assert!(session_timeout(Some(999), 10_000).is_err() && session_timeout(Some(1_800_001), 1).is_err());
        assert!(count(0).is_err() && count(1).is_ok() && count(PARTITIONS_MAX + 1).is_err());
        assert!(member_id("x").is_err() && member_id(&Uuid::nil().to_string()).is_err());
        let code = |topics: &[&str], patterns: &[&str]| {
            let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
            subscription(owned(topics), &owned(patterns)).err().map(|error| error.code)
        };
        assert_eq!(code(&[], &[]), Some(ErrorCode::InvalidRequest));
        assert_eq!(code(&["a b"], &[]), Some(ErrorCode::InvalidTopicName));
        assert_eq!(code(&[], &["a*"]), Some(ErrorCode::InvalidTopicPattern));
        assert_eq!(code(&["a"; SUBSCRIPTIONS_MAX + 1], &[]), Some(ErrorCode::GroupLimit));
        assert_eq!(code(&["orders"], &["pay.>"]), None);
        let of_long_names = |count: usize| {
            let topics = (0..count).map(|at| format!("{at:0>90}")).collect();
            fits(&Subscription { topics, patterns: BTreeSet::new() }).err().map(|error| error.code)
        };
        assert_eq!((of_long_names(600), of_long_names(800)), (None, Some(ErrorCode::GroupLimit)));
    }
}
