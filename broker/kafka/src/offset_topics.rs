//! The topics of offset requests, which older versions identify by name and newer versions by ID.

use uuid::Uuid;
use wire::api_error::ApiError;

use crate::admin_batch::describe_topic;
use crate::request_context::KafkaRequestContext;
use crate::topic_id_mapping;

messages! {
    struct OffsetTopic<P> {
        name: String = ..TOPIC_ID_MIN_VERSION;
        topic_id: Uuid = TOPIC_ID_MIN_VERSION..;
        partitions: Vec<P> = ..;
    }
}

/// First version of `OffsetCommit` and `OffsetFetch` with topic IDs.
pub(crate) const TOPIC_ID_MIN_VERSION: i16 = 10;

impl<P> OffsetTopic<P> {
    /// Maps each partition entry and keeps the topic's name and ID.
    pub(crate) fn map<A>(&self, convert: impl FnMut(&P) -> A) -> OffsetTopic<A> {
        let partitions = self.partitions.iter().map(convert).collect();
        OffsetTopic { name: self.name.clone(), topic_id: self.topic_id, partitions }
    }
}

/// Sets the name of each topic from its ID. The name is empty if the ID is unknown. The request authorizes the
/// names later, and its response does not contain them.
pub(crate) fn resolve_names<P>(call: &KafkaRequestContext, topics: &mut [OffsetTopic<P>]) {
    for topic in topics {
        topic.name = call
            .api
            .topics
            .live_topic_name(topic_id_mapping::from_client(&call.api, topic.topic_id))
            .unwrap_or_default();
    }
}

/// Looks up the ID of a topic that the caller may describe.
pub(crate) fn topic_id(call: &KafkaRequestContext, name: &str) -> Result<Uuid, ApiError> {
    Ok(describe_topic(call, name)?
        .id
        .map(|id| topic_id_mapping::to_client(&call.api, id))
        .unwrap_or_default())
}
