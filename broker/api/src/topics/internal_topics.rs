//! Creates the broker's internal topics, and keeps users from changing them.

use engine::metadata::command::{Command, CreateTopic};
use engine::metadata::placement::eligible_brokers;
use engine::metadata::topic::config::TopicConfig;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicId;
use wire::topic_name;

use super::TopicLayer;

impl TopicLayer {
    /// Creates an internal topic unless it already exists. `overridden` lists the settings in `config` that
    /// are not defaults. Errors describe the topic by its `purpose`.
    pub(crate) async fn ensure_internal_topic(
        &self,
        purpose: &str,
        name: &str,
        partitions: u32,
        config: TopicConfig,
        overridden: &[&str],
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let image = self.access.deps().metadata.image();
        if image.topic(name).is_some() {
            return Ok(());
        }
        let create = CreateTopic {
            id: TopicId(self.access.deps().env.random.uuid()),
            name: name.to_owned(),
            partitions,
            replication_factor: eligible_brokers::max_replication_factor(
                &image,
                self.access.deps().config.topics.default_rf,
            ),
            config,
            overridden: overridden.iter().map(|key| (*key).to_owned()).collect(),
            time_ms: self.access.now_ms(),
        };
        match self.access.propose_metadata(Command::CreateTopic(create), deadline).await {
            // Another broker created the topic first, and the local image may not show it yet.
            Err(error) if error.code == ErrorCode::TopicExists => {
                self.routing.wait_for_image(deadline, |image| image.topic(name).map(drop)).await;
                Ok(())
            }
            // The caller did not ask for this topic and cannot choose its partition count.
            Err(error) if error.code == ErrorCode::InvalidPartitionCount => {
                let message =
                    format!("the internal topic for {purpose} could not be created: {}", error.message);
                Err(ApiError { message, ..error }
                    .hint("delete unused topics, add brokers, or raise limits.replicas"))
            }
            result => result.map(drop),
        }
    }
}

/// Rejects the names of internal topics, which users may not write to or change.
pub(crate) fn reject_internal_topic(name: &str) -> Result<(), ApiError> {
    if topic_name::is_internal(name) { topic_name::validate(name) } else { Ok(()) }
}
