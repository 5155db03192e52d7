//! Topic attributes (labels and deletion protection): validates them and builds the metadata commands that
//! set them.

use std::collections::BTreeMap;

use engine::metadata::command::{ChangeTopic, Command, CreateTopic};
use engine::metadata::state::topics::check_labels;
use engine::metadata::topic::attributes::TopicAttributes;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::topic_label;

/// The error message if the feature level does not support topic attributes.
pub(super) const UNSUPPORTED_MESSAGE: &str =
    "topic labels and topic protection are not available until the cluster upgrade is finalized";

/// Validates and builds the attributes of a new topic.
pub(super) fn for_new_topic(
    name: &str,
    labels: BTreeMap<String, String>,
    protected: bool,
) -> Result<TopicAttributes, ApiError> {
    for (key, value) in &labels {
        check_label(key, Some(value))?;
    }
    let attributes = TopicAttributes::new(labels, protected);
    check_labels(name, &attributes)?;
    Ok(attributes)
}

/// Builds the command that creates a topic with its attributes. Without attributes, uses the command that
/// older brokers understand.
pub(super) fn create_command(topic: CreateTopic, attributes: &TopicAttributes) -> Result<Command, ApiError> {
    if attributes.is_empty() {
        return Ok(Command::CreateTopic(topic));
    }
    let tagged_fields =
        attributes.to_fields().map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?;
    Ok(Command::CreateTopicWithAttributes { topic, tagged_fields })
}

/// Validates the label keys and values of a change. These checks do not depend on the topic's current state.
pub(super) fn validate_change(change: &ChangeTopic) -> Result<(), ApiError> {
    for (key, value) in &change.attributes.labels {
        check_label(key, value.as_deref())?;
    }
    Ok(())
}

/// Builds the command that applies a change. Returns `None` if there is nothing to change.
pub(super) fn update_command(change: ChangeTopic) -> Option<Command> {
    let ChangeTopic { id, set, reset, attributes } = change;
    if !attributes.is_empty() {
        return Some(Command::ChangeTopic(ChangeTopic { id, set, reset, attributes }));
    }
    (!set.is_empty() || !reset.is_empty()).then_some(Command::AlterTopic { id, set, reset })
}

fn check_label(key: &str, value: Option<&str>) -> Result<(), ApiError> {
    topic_label::validate_key(key)?;
    value.map_or(Ok(()), |value| topic_label::validate_value(key, value))
}
