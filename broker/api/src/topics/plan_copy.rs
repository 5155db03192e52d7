//! Plans a topic that a mirror command creates.

use engine::metadata::command::CreateTopic;
use engine::metadata::image::MetadataImage;
use engine::metadata::storage::tagged_fields::TaggedFields;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::attributes::for_new_topic;
use super::{CreateTopicRequest, settings_stored_in_labels};
use crate::topics::TopicLayer;

impl TopicLayer {
    /// Validates a request to create a topic in a cluster that supports all settings. Returns the topic and its
    /// encoded attributes.
    pub(crate) fn plan_topic_with_attributes(
        &self,
        image: &MetadataImage,
        mut request: CreateTopicRequest,
    ) -> Result<(CreateTopic, TaggedFields), ApiError> {
        settings_stored_in_labels::convert_create(&mut request.config, &mut request.labels)?;
        let topic = self.plan_topic(image, &request)?;
        let fields = for_new_topic(&request.name, request.labels, request.protected)?.to_fields();
        Ok((topic, fields.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?))
    }
}
