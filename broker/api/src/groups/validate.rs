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

use crate::routing::replica_lookup;

/// The allowed range of session timeouts, in milliseconds.
pub(crate) const SESSION_TIMEOUT_RANGE_MS: std::ops::RangeInclusive<u32> = 1_000..=1_800_000;
/// Maximum number of partitions in one request.
pub(crate) const MAX_REQUEST_PARTITIONS: usize = 10_000;
/// Maximum number of characters of a rejected value that an error message quotes.
const MAX_QUOTED_CHARS: usize = 60;

fn invalid_request(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

fn truncate_for_error(text: &str) -> String {
    text.chars().take(MAX_QUOTED_CHARS).collect()
}

/// Returns the reason why `text` is not a valid name, or `None` if it is valid.
fn invalid_name_reason(text: &str) -> Option<String> {
    if text.len() > NAME_BYTES_MAX {
        return Some(format!("the value is {} bytes long, but the limit is {NAME_BYTES_MAX}", text.len()));
    }
    if let Some(c) = text.chars().find(|c| c.is_control()) {
        return Some(format!("the value contains the control character {c:?}"));
    }
    (text.trim() != text).then(|| "the value starts or ends with whitespace".to_owned())
}

pub(crate) fn parse_group_id(text: &str) -> Result<GroupId, ApiError> {
    let reason =
        if text.is_empty() { Some("the value is empty".to_owned()) } else { invalid_name_reason(text) };
    match reason {
        None => Ok(GroupId(text.to_owned())),
        Some(reason) => {
            let message = format!("invalid group id {:?}", truncate_for_error(text));
            Err(ApiError::new(ErrorCode::InvalidGroupId, message).reason(reason))
        }
    }
}

pub(super) fn parse_member_id(text: &str) -> Result<MemberId, ApiError> {
    let id = Uuid::try_parse(text).ok().filter(|id| !id.is_nil());
    id.map(MemberId).ok_or_else(|| {
        invalid_request(format!("invalid member_id {:?}: must be a UUID", truncate_for_error(text)))
            .hint("send the member_id that JoinGroup returned")
    })
}

/// Validates a user-chosen name, which may be empty.
pub(crate) fn validate_name(field: &str, text: String) -> Result<String, ApiError> {
    match invalid_name_reason(&text) {
        None => Ok(text),
        Some(reason) => {
            Err(invalid_request(format!("invalid {field} {:?}", truncate_for_error(&text))).reason(reason))
        }
    }
}

/// Like [`validate_name`], but treats an empty name as absent.
pub(crate) fn validate_optional_name(field: &str, text: Option<String>) -> Result<Option<String>, ApiError> {
    text.filter(|text| !text.is_empty()).map(|text| validate_name(field, text)).transpose()
}

pub(super) fn resolve_session_timeout(requested_ms: Option<u32>, default_ms: u32) -> Result<u32, ApiError> {
    match requested_ms {
        None => Ok(default_ms),
        Some(ms) if SESSION_TIMEOUT_RANGE_MS.contains(&ms) => Ok(ms),
        Some(ms) => {
            let (min, max) = (SESSION_TIMEOUT_RANGE_MS.start(), SESSION_TIMEOUT_RANGE_MS.end());
            Err(invalid_request(format!("invalid session_timeout_ms {ms}: must be between {min} and {max}")))
        }
    }
}

pub(super) fn parse_assignor(name: Option<&str>) -> Result<Option<Assignor>, ApiError> {
    name.map(str::parse).transpose()
}

/// Checks the limit on the number of topics and patterns in one subscription.
pub(super) fn check_subscription_count(count: usize) -> Result<(), ApiError> {
    if count <= SUBSCRIPTIONS_MAX {
        return Ok(());
    }
    let message = format!("the subscription has {count} topics and patterns");
    let reason = format!("at most {SUBSCRIPTIONS_MAX} are allowed");
    Err(ApiError::new(ErrorCode::GroupLimit, message).reason(reason))
}

/// Rejects a subscription that the metadata state machine would reject. Checking here avoids a failing
/// proposal on each of the member's heartbeats.
pub(super) fn check_subscription_size(subscription: &Subscription) -> Result<(), ApiError> {
    check_subscription_count(subscription.len())?;
    let bytes = subscription.bytes();
    if bytes <= SUBSCRIPTION_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the names in the subscription total {bytes} bytes");
    let reason = format!("at most {SUBSCRIPTION_BYTES_MAX} are allowed");
    Err(ApiError::new(ErrorCode::GroupLimit, message).reason(reason))
}

pub(super) fn parse_subscription(topics: Vec<String>, patterns: &[String]) -> Result<Subscription, ApiError> {
    let count = topics.len() + patterns.len();
    check_subscription_count(count)?;
    if count == 0 {
        return Err(invalid_request("the subscription must include at least one topic or pattern"));
    }
    topics.iter().try_for_each(|name| topic_name::validate(name))?;
    let patterns =
        patterns.iter().map(|text| TopicPattern::parse(text)).collect::<Result<BTreeSet<_>, _>>()?;
    Ok(Subscription { topics: topics.into_iter().collect(), patterns })
}

/// Checks that a request has at least one partition and does not exceed the limit.
pub(super) fn check_partition_count(partitions: usize) -> Result<(), ApiError> {
    match partitions {
        0 => Err(invalid_request("the request must include at least one partition")),
        n if n > MAX_REQUEST_PARTITIONS => Err(invalid_request(format!(
            "the request has {n} partitions, but the limit is {MAX_REQUEST_PARTITIONS}"
        ))),
        _ => Ok(()),
    }
}

/// Resolves a topic name and partition index to a partition id.
pub(crate) fn resolve_partition(
    image: &MetadataImage,
    requested: &TopicPartition,
) -> Result<TopicIdPartition, ApiError> {
    let topic = replica_lookup::topic(image, &requested.topic)?;
    let partition = replica_lookup::partition(topic, requested.partition)?.index;
    Ok(TopicIdPartition { topic: topic.id, partition })
}

/// Resolves partitions by topic name, skipping those that no longer exist.
pub(super) fn resolve_existing_partitions(
    image: &MetadataImage,
    requested: &[TopicPartition],
) -> Result<Vec<TopicIdPartition>, ApiError> {
    check_partition_count(requested.len())?;
    Ok(requested.iter().filter_map(|requested| resolve_partition(image, requested).ok()).collect())
}

/// The error for a group that does not exist.
pub(super) fn unknown_group(group: &GroupId) -> ApiError {
    GroupError::UnknownGroup { group: group.clone() }.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_rejected() {
        for text in ["", " a", "a ", "a\nb", "\u{7}", &"x".repeat(NAME_BYTES_MAX + 1)] {
            assert_eq!(parse_group_id(text).unwrap_err().code, ErrorCode::InvalidGroupId, "{text:?}");
        }
        for text in ["billing", "eu.fraud-check", "größe 1", &"x".repeat(NAME_BYTES_MAX)] {
            assert_eq!(parse_group_id(text).unwrap().0, text);
        }
        assert_eq!(validate_optional_name("instance_id", Some(String::new())), Ok(None));
        assert_eq!(validate_optional_name("instance_id", Some("pod".into())), Ok(Some("pod".into())));
        assert!(validate_name("client_id", "\0".into()).is_err());
    }

    #[test]
    fn timeouts_and_list_sizes_are_limited() {
        assert_eq!(resolve_session_timeout(None, 10_000), Ok(10_000));
        assert_eq!(resolve_session_timeout(Some(1_000), 10_000), Ok(1_000));
        assert!(
            resolve_session_timeout(Some(999), 10_000).is_err()
                && resolve_session_timeout(Some(1_800_001), 1).is_err()
        );
        assert!(
            check_partition_count(0).is_err()
                && check_partition_count(1).is_ok()
                && check_partition_count(MAX_REQUEST_PARTITIONS + 1).is_err()
        );
        assert!(parse_member_id("x").is_err() && parse_member_id(&Uuid::nil().to_string()).is_err());
        let error_code = |topics: &[&str], patterns: &[&str]| {
            let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
            parse_subscription(owned(topics), &owned(patterns)).err().map(|error| error.code)
        };
        assert_eq!(error_code(&[], &[]), Some(ErrorCode::InvalidRequest));
        assert_eq!(error_code(&["a b"], &[]), Some(ErrorCode::InvalidTopicName));
        assert_eq!(error_code(&[], &["a*"]), Some(ErrorCode::InvalidTopicPattern));
        assert_eq!(error_code(&["a"; SUBSCRIPTIONS_MAX + 1], &[]), Some(ErrorCode::GroupLimit));
        assert_eq!(error_code(&["orders"], &["pay.>"]), None);
        let error_for_long_names = |count: usize| {
            let topics = (0..count).map(|index| format!("{index:0>90}")).collect();
            check_subscription_size(&Subscription { topics, patterns: BTreeSet::new() })
                .err()
                .map(|error| error.code)
        };
        assert_eq!(
            (error_for_long_names(600), error_for_long_names(800)),
            (None, Some(ErrorCode::GroupLimit))
        );
    }
}
