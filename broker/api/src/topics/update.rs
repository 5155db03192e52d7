//! Changes the settings, labels and protection of a topic, and adds partitions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::command::{ChangeTopic, Command};
use engine::metadata::feature_level;
use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::state::topics::{check_partition_growth, compute_topic_change};
use engine::metadata::topic::attributes::TopicAttributesChange;
use engine::metadata::topic::cleanup_policy::CleanupPolicy;
use engine::metadata::topic::config::{TopicSetting, canonical_key, override_key, parse_setting};
use engine::metadata::topic::label_settings::label_value;
use engine::metadata::topic::setting_table::{
    REMOTE_LOG_COPY_DISABLE, REMOTE_LOG_DELETE_ON_DISABLE, TIMESTAMP_TYPE,
};
use engine::queue::QueueDefinition;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, TopicId};
use wire::{limits, topic_name};

use super::compaction_lag_checks::check_changed_compaction_lags;
use super::feature_level_checks::{APPEND_TIME_UNSUPPORTED, COMPACTION_IGNORED_WARNING};
use super::leader_wait::NO_LEADER_WARNING;
use super::read_only_checks::check_update_allowed;
use super::replica_assignment::with_assignment;
use super::{
    CreateOrUpdateTopicResult, TopicLayer, UpdateTopicRequest, attributes, check_replica_limit, key_order,
    reject_internal_topic, settings_stored_in_labels, value_checks,
};
use crate::{Operation, Principal, RequestContext};

/// How long to wait for added partitions to elect leaders, which is enough unless brokers are down.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

impl TopicLayer {
    /// Updates a topic's settings, labels and protection, and adds partitions.
    ///
    /// # Errors
    /// `UnknownTopic`, `InvalidConfig`, `InvalidPartitionCount`, or any error of a metadata change.
    pub fn update_topic(
        &self,
        context: &RequestContext,
        mut request: UpdateTopicRequest,
    ) -> BoxFuture<'_, Result<CreateOrUpdateTopicResult, ApiError>> {
        let (deadline, is_broker) = (context.deadline, context.principal == Principal::Broker);
        let context = context.clone();
        self.access.run_admitted(
            self.access.admit(&context, Operation::UpdateTopic, &[&request.name]),
            async move {
                if request.name != topic_name::AUDIT {
                    reject_internal_topic(&request.name)?;
                }
                let before = self.routing.topic(&self.access.deps().metadata.image(), &request.name)?.clone();
                let (id, assignment) = (before.id, self.resolve_assignment(&request.assignment)?);
                request.accepts_kafka_values |= value_checks::take_kafka_values_option(&mut request.set);
                let mut warnings = settings_stored_in_labels::convert_update(
                    &mut request.set,
                    &mut request.reset,
                    &mut request.labels,
                    &before,
                )?;
                let mut set = parse_updated_settings(&request)?;
                // Mirrors and restores copy settings that a Kafka client may have set.
                let is_lenient = request.accepts_kafka_values || is_broker || before.is_restoring();
                self.check_setting_values(&request.set, is_lenient, deadline).await?;
                let mut reset = self.default_settings(&before, &request.reset)?;
                self.check_settings_supported([&mut set, &mut reset], deadline).await?;
                let count = u32::try_from(before.partitions.len()).unwrap_or(u32::MAX);
                warnings.extend(self.check_growth(&before, request.partitions, request.dry_run)?);
                if set.iter().chain(&reset).any(|setting| setting.key() == TIMESTAMP_TYPE) {
                    self.access
                        .require_feature_level(feature_level::APPEND_TIME, APPEND_TIME_UNSUPPORTED, deadline)
                        .await?;
                }
                if self.drop_unsupported_settings(&mut set, deadline).await? {
                    warnings.push(COMPACTION_IGNORED_WARNING.to_owned());
                }
                let attributes =
                    TopicAttributesChange { labels: request.labels, protected: request.protected };
                let change = ChangeTopic { id, set, reset, attributes };
                attributes::validate_change(&change)?;
                let image = self.access.deps().metadata.image();
                if !is_broker {
                    check_update_allowed(&image, &before, &change, request.partitions)?;
                }
                check_changed_compaction_lags(&before, &change)?;
                reject_dlq_compaction(&image, &before, &change)?;
                if !change.attributes.is_empty() {
                    self.require_attributes(deadline).await?;
                }
                let (config, overridden, attrs) = compute_topic_change(&before, &change)?;
                if config.min_insync_replicas != before.config.min_insync_replicas {
                    value_checks::check_min_insync(&image, &config, before.replication_factor, is_lenient)?;
                }
                warnings.extend(key_order::topic_warning(&image, &before.name, &overridden));
                let after =
                    Topic { config, overridden, attributes: Arc::new(attrs), ..Topic::clone(&before) };
                check_partition_growth(&after, request.partitions).map_err(|error| {
                    ApiError::from(error)
                        .hint("create a topic with more partitions and copy the records to it")
                })?;
                if after.is_tiered() && !before.is_tiered() {
                    warnings.extend(tiering_warnings(&after));
                    self.prepare_remote_storage(request.dry_run, deadline).await?;
                }
                warnings.extend(self.data_loss_warnings(&before, &after, deadline).await);
                warnings.extend(self.key_placement_warnings(&before, &after, deadline).await);
                if let Some(command) = attributes::update_command(change).filter(|_| !request.dry_run) {
                    self.access.propose_metadata(command, deadline).await?;
                }
                if request.partitions > count {
                    warnings.extend(
                        self.add_partitions(&context, (id, request.partitions), assignment, request.dry_run)
                            .await?,
                    );
                }
                let image = self.access.deps().metadata.image();
                let topic = image.topic_by_id(id).unwrap_or(&before);
                Ok(CreateOrUpdateTopicResult { topic: (&**topic).into(), warnings, ready_after: None })
            },
        )
    }

    /// Returns the default values of the settings that are being reset.
    fn default_settings(&self, topic: &Topic, names: &[String]) -> Result<Vec<TopicSetting>, ApiError> {
        let (defaults, mut reset) = (self.topic_defaults(), Vec::new());
        for name in names {
            let key = canonical_key(name)?;
            // Skip `key=value` settings that the topic does not override, so that older brokers never see them.
            let is_set = topic.overridden.iter().any(|entry| override_key(entry) == key);
            let is_needed = |setting: &TopicSetting| {
                is_set || !matches!(setting, TopicSetting::KeyValue(..) | TopicSetting::AutoPartitions(..))
            };
            reset.extend(defaults.get(key).filter(is_needed));
        }
        Ok(reset)
    }

    /// Validates a new partition count, where 0 means no change. Returns a warning if the topic grows.
    fn check_growth(&self, topic: &Topic, total: u32, dry_run: bool) -> Result<Option<String>, ApiError> {
        let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        if total == 0 || total == count {
            return Ok(None);
        }
        if total < count || total > limits::PARTITIONS_MAX {
            let message = format!("topic {:?} has {count} partitions and cannot have {total}", topic.name);
            return Err(ApiError::new(ErrorCode::InvalidPartitionCount, message)
                .reason("partitions can only be added, because removing one would lose its records"));
        }
        if dry_run {
            check_replica_limit(
                &self.access.deps().metadata.image(),
                total - count,
                topic.replication_factor,
            )?;
        }
        Ok(Some(
            "adding partitions changes which partition a key maps to: per-key order is not guaranteed \
                 across this change"
                .to_owned(),
        ))
    }

    /// Grows a topic to `total` partitions, and returns the warnings.
    async fn add_partitions(
        &self,
        context: &RequestContext,
        (id, total): (TopicId, u32),
        assignment: Vec<Vec<BrokerId>>,
        dry_run: bool,
    ) -> Result<Vec<String>, ApiError> {
        let command = with_assignment(Command::AddPartitions { id, total }, assignment);
        let mut warnings = Vec::from_iter(self.propose_new_replicas(context, command, dry_run).await?);
        let until = context.deadline.min(Instant::now() + LEADER_WAIT_TIMEOUT);
        if !dry_run && self.wait_for_partition_leaders(id, total, until).await.is_none() {
            warnings.push(NO_LEADER_WARNING.to_owned());
        }
        Ok(warnings)
    }
}

/// Parses and validates the settings that an update sets.
fn parse_updated_settings(request: &UpdateTopicRequest) -> Result<Vec<TopicSetting>, ApiError> {
    let invalid = |message| ApiError::new(ErrorCode::InvalidConfig, message);
    let (mut set, mut overridden) = (Vec::new(), BTreeSet::new());
    for (key, value) in &request.set {
        let setting = parse_setting(key, value)?;
        if setting == TopicSetting::Restoring {
            let message = format!(
                "topic {:?} already exists: a backup can only be restored into a new topic",
                request.name
            );
            return Err(invalid(message).hint("restore the topic under a different name"));
        }
        setting.add_override(&mut overridden);
        set.push(setting);
    }
    if request.name == topic_name::AUDIT && CleanupPolicy::from_overrides(&overridden).compacts {
        return Err(invalid("the audit log cannot be compacted: its entries have no keys".to_owned()));
    }
    Ok(set)
}

/// Warns about the settings that remain from switching tiered storage off, for a topic that is being tiered.
fn tiering_warnings(topic: &Topic) -> impl Iterator<Item = String> {
    let effects = [
        (REMOTE_LOG_DELETE_ON_DISABLE, "disabling tiered storage will delete the remote records"),
        (REMOTE_LOG_COPY_DISABLE, "no segments are uploaded"),
    ];
    effects
        .into_iter()
        .filter(|(key, _)| label_value(&topic.attributes.labels, key).as_deref() == Some("true"))
        .map(|(key, effect)| format!("{key} is true, so {effect}; set it to false unless you intend that"))
}

/// Rejects enabling compaction on a dead-letter topic, because only one dead letter per key would be kept.
fn reject_dlq_compaction(
    image: &MetadataImage,
    before: &Topic,
    change: &ChangeTopic,
) -> Result<(), ApiError> {
    let (_, overridden, _) = compute_topic_change(before, change)?;
    let after = Topic { overridden, ..before.clone() };
    let uses_as_dlq =
        |queue: &&Arc<QueueDefinition>| queue.settings.dead_letters.as_ref() == Some(&before.name);
    match image.queues.values().find(uses_as_dlq).filter(|_| after.is_compacted() && !before.is_compacted()) {
        None => Ok(()),
        Some(queue) => {
            let message = format!("topic {:?} is the dead-letter topic of queue {}", before.name, queue.name);
            Err(ApiError::new(ErrorCode::InvalidConfig, message)
                .reason("compaction would keep only one dead letter per key")
                .hint("give the queue a different dead-letter topic first"))
        }
    }
}
