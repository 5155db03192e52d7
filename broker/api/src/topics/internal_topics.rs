//! Creates the broker's internal topics, adds replicas to them as the cluster grows, and keeps users from changing them.

use std::sync::Arc;
use std::time::Duration;

use engine::metadata::command::{Command, CreateTopic};
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::metadata::job::{JobSpec, StartJob};
use engine::metadata::placement::eligible_brokers;
use engine::metadata::topic::config::TopicConfig;
use engine::runtime::{TaskInterval, TaskScope};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicId;
use wire::topic_name;

use super::TopicLayer;

const GROWTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A replication factor that an operator has set stays for this long, so that brokers can be removed, or until one joins.
const OPERATOR_OVERRIDE_MS: i64 = 3_600_000;
/// The name under which the jobs for internal topics are listed.
const JOB_STARTER: &str = "the controller";
/// With fewer brokers or a lower `topics.default_rf`, internal topics follow the most replicated topic up to this factor.
const FAULT_TOLERANT_FACTOR: u32 = 3;

impl TopicLayer {
    /// Spawns the task with which the controller raises the replication factor of the internal topics.
    pub fn spawn_internal_topic_growth(self: &Arc<Self>, tasks: &TaskScope) {
        if self.access.deps().config.topics.grow_internal_topics {
            let interval = TaskInterval::new(GROWTH_CHECK_INTERVAL).cancel_safe();
            tasks.every("adding replicas to an internal topic", interval, self.clone(), |topics| {
                Box::pin(
                    async move { topics.grow_internal_topics().await.map_err(|error| error.to_string()) },
                )
            });
        }
    }

    async fn grow_internal_topics(&self) -> Result<(), ApiError> {
        let (image, time_ms) = (self.access.deps().metadata.image(), self.access.now_ms());
        if self.access.controller() != Some(self.access.broker_id)
            || image.feature_level < feature_level::REPLICA_MOVES
        {
            return Ok(());
        }
        for topic in
            [topic_name::SCHEDULE, topic_name::AUDIT].into_iter().filter_map(|name| image.topic(name))
        {
            let factor = self.internal_replication_factor(&image);
            let is_override = |start: &StartJob| {
                matches!(start.spec, JobSpec::SetReplication { topic: id, .. } if id == topic.id)
                    && start.started_by != JOB_STARTER
                    && time_ms < start.time_ms + OPERATOR_OVERRIDE_MS
                    && !image
                        .brokers
                        .values()
                        .any(|broker| broker.is_eligible() && broker.since_ms > start.time_ms)
            };
            if topic.replication_factor < factor && !image.jobs.values().any(|job| is_override(&job.start)) {
                let (id, spec) = (
                    self.access.deps().env.random.uuid(),
                    JobSpec::SetReplication { topic: topic.id, factor },
                );
                let start = StartJob { id, spec, started_by: JOB_STARTER.to_owned(), time_ms };
                self.access
                    .propose_metadata(Command::StartJob(start), Instant::now() + PROPOSE_TIMEOUT)
                    .await?;
            }
        }
        Ok(())
    }

    fn internal_replication_factor(&self, image: &MetadataImage) -> u32 {
        let default = self.access.deps().config.topics.default_rf;
        let possible = eligible_brokers::max_replication_factor(image, default.max(FAULT_TOLERANT_FACTOR));
        if possible.min(default) >= FAULT_TOLERANT_FACTOR {
            return possible;
        }
        // Two replicas are less available than one, so only the other topics can ask for that.
        let topics = image.live_topics().filter(|topic| !topic_name::is_internal(&topic.name));
        topics.map(|topic| topic.replication_factor).max().unwrap_or(1).min(possible)
    }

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
                    .hint("delete or purge unused topics, add brokers, or raise limits.replicas"))
            }
            result => result.map(drop),
        }
    }
}

/// Rejects the names of internal topics, which users may not write to or change.
pub(crate) fn reject_internal_topic(name: &str) -> Result<(), ApiError> {
    if topic_name::is_internal(name) { topic_name::validate(name) } else { Ok(()) }
}
