//! Translation between internal topic IDs and those of Kafka clients, for which a renamed topic is a new one.

use api::Api;
use uuid::Uuid;
use wire::ids::TopicId;

pub(crate) fn to_client(api: &Api, id: TopicId) -> Uuid {
    api.topics.convert_kafka_topic_id(id.0)
}

pub(crate) fn from_client(api: &Api, id: Uuid) -> TopicId {
    TopicId(api.topics.convert_kafka_topic_id(id))
}
