//! Creates topics.

use std::time::Duration;

use engine::metadata::command::CreateTopic;
use engine::metadata::command_error::MetadataCommandError;
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::metadata::placement::eligible_brokers;
use engine::metadata::replica_limit::{ReplicaCountsByBroker, limit_error};
use engine::metadata::state::remote_storage::apply_tiering_settings;
use engine::metadata::state::topics::check_cleanup_policy;
use engine::metadata::topic::attributes::TopicAttributes;
use engine::metadata::topic::cleanup_policy::CleanupPolicy;
use engine::metadata::topic::config::{RESTORING, TopicConfig, override_key};
use engine::metadata::topic::setting_table::TIMESTAMP_TYPE;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicId};
use wire::{limits, topic_name};

use super::compaction_lag_checks::check_compaction_lags;
use super::feature_level_checks::{APPEND_TIME_UNSUPPORTED, COMPACTION_IGNORED_WARNING};
use super::leader_wait::NO_LEADER_WARNING;
use super::replica_assignment::with_assignment;
use super::restore_checks::check_restore_supported;
use super::{
    CreateOrUpdateTopicResult, CreateTopicRequest, PartitionDescription, TopicDescription, TopicLayer,
    attributes, key_order, settings_stored_in_labels, value_checks,
};
use crate::{Operation, RequestContext};

/// A dry run warns if the cluster would have more partitions than this. Each partition costs memory and
/// heartbeat traffic.
const PARTITION_WARNING_THRESHOLD: usize = 4_000;
/// How long to wait for the initial voters of a new cluster to register as brokers.
const BOOTSTRAP_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

impl TopicLayer {
    /// Creates a topic.
    ///
    /// # Errors
    /// `TopicExists`, `InvalidTopicName`, `InvalidPartitionCount`, `InvalidReplicationFactor`,
    /// `NotEnoughBrokers`, `InvalidConfig`, or any error of a metadata change.
    ///
    /// # Cancel safety
    /// A proposal that was sent may still take effect.
    pub fn create_topic(
        &self,
        context: &RequestContext,
        mut request: CreateTopicRequest,
    ) -> BoxFuture<'_, Result<CreateOrUpdateTopicResult, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(&context, Operation::CreateTopic, &[&request.name]),
            async move {
                let started = Instant::now();
                if request.replication_factor == 0 {
                    // While a new cluster bootstraps, wait for its brokers to register. Otherwise the topic would
                    // get fewer replicas than the default.
                    let (metadata, default_rf) =
                        (&self.access.deps().metadata, self.access.deps().config.topics.default_rf);
                    let has_enough_brokers = |image: &MetadataImage| {
                        eligible_brokers::max_replication_factor(image, default_rf) == default_rf
                            || metadata.joining_brokers().is_empty()
                    };
                    let until = deadline.min(started + BOOTSTRAP_WAIT_TIMEOUT);
                    self.routing.wait_for_image(until, |image| has_enough_brokers(image).then_some(())).await;
                }
                let assignment = self.resolve_assignment(&request.assignment)?;
                let image = self.access.deps().metadata.image();
                request.accepts_kafka_values |= value_checks::take_kafka_values_option(&mut request.config);
                let mut warnings =
                    settings_stored_in_labels::convert_create(&mut request.config, &mut request.labels)?;
                // A restore checks its saved settings, which a Kafka client may have set, with a dry run.
                request.accepts_kafka_values |= request.dry_run && request.config.contains_key(RESTORING);
                let mut create = self.plan_topic(&image, &request)?;
                self.check_setting_values(&request.config, request.accepts_kafka_values, deadline).await?;
                for entry in &create.overridden {
                    self.require_topic_setting(override_key(entry), deadline).await?;
                }
                let is_compacted = CleanupPolicy::from_overrides(&create.overridden).compacts;
                let supports_cleanup =
                    self.supports_cleanup_settings(&create.overridden, is_compacted, deadline).await?;
                if !supports_cleanup {
                    create.overridden.retain(|entry| !entry.contains('='));
                }
                self.check_topic_name_supported(&request.name, deadline).await?;
                let attrs =
                    attributes::for_new_topic(&request.name, request.labels.clone(), request.protected)?;
                if !attrs.is_empty() {
                    self.require_attributes(deadline).await?;
                }
                warnings.extend(key_order::topic_warning(&image, &create.name, &create.overridden));
                let tiering = apply_tiering_settings(&create.config, &create.overridden, attrs.clone())?;
                // Applications that create their topics at startup must get `TopicExists` during an outage too.
                if tiering.is_tiered() && image.topic(&create.name).is_none() {
                    self.prepare_remote_storage(request.dry_run, deadline).await?;
                }
                let id = create.id;
                let command =
                    with_assignment(attributes::create_command(create.clone(), &attrs)?, assignment);
                warnings.extend(self.propose_new_replicas(&context, command, request.dry_run).await?);
                if request.dry_run {
                    return Ok(dry_run_result(&image, &create, attrs, warnings));
                }
                let (partitions, rf, min_isr) =
                    (create.partitions, create.replication_factor, create.config.min_insync_replicas);
                let offline_warning = offline_brokers_warning(&image, rf);
                warnings.extend(replication_warnings(rf, min_isr).chain(offline_warning));
                warnings.extend((!supports_cleanup).then(|| COMPACTION_IGNORED_WARNING.to_owned()));
                let created =
                    self.routing.wait_for_image(deadline, |image| image.topic_by_id(id).cloned()).await;
                let Some(mut topic) = created else { return Err(not_yet_visible_error(&request.name)) };
                let mut ready_after = None;
                if let Some(wait) = request.wait {
                    match self.wait_for_partition_leaders(id, partitions, deadline.min(started + wait)).await
                    {
                        Some(with_leaders) => (topic, ready_after) = (with_leaders, Some(started.elapsed())),
                        None => warnings.push(NO_LEADER_WARNING.to_owned()),
                    }
                }
                Ok(CreateOrUpdateTopicResult { topic: (&*topic).into(), warnings, ready_after })
            },
        )
    }

    /// Validates the request as far as possible without the metadata group, and builds the command.
    pub(super) fn plan_topic(
        &self,
        image: &MetadataImage,
        request: &CreateTopicRequest,
    ) -> Result<CreateTopic, ApiError> {
        topic_name::validate(&request.name)?;
        let defaults = &self.access.deps().config.topics;
        let partitions =
            if request.partitions == 0 { defaults.default_partitions } else { request.partitions };
        if partitions > limits::PARTITIONS_MAX {
            let message = format!(
                "a topic can have at most {} partitions, but {partitions} were requested",
                limits::PARTITIONS_MAX
            );
            return Err(ApiError::new(ErrorCode::InvalidPartitionCount, message));
        }
        // Only a dry run relies on the local image for this check, because the image may not show a recent
        // deletion yet.
        if request.dry_run && image.topic(&request.name).is_some() {
            return Err(ApiError::new(
                ErrorCode::TopicExists,
                format!("topic {:?} already exists", request.name),
            ));
        }
        let rf = match request.replication_factor {
            0 => eligible_brokers::max_replication_factor(image, defaults.default_rf),
            requested => requested,
        };
        if request.dry_run && eligible_brokers::max_replication_factor(image, rf) < rf {
            return Err(MetadataCommandError::not_enough_brokers(&request.name, rf, image).into());
        }
        if request.dry_run {
            check_replica_limit(image, partitions, rf)?;
        }
        let settings = request.config.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let (config, overridden) = self.topic_defaults().with_overrides(settings)?;
        if overridden.contains(RESTORING) {
            check_restore_supported(image)?;
        }
        if overridden.contains(TIMESTAMP_TYPE) && image.feature_level < feature_level::APPEND_TIME {
            // Brokers that do not support the setting would leave the timestamps unchanged.
            return Err(ApiError::new(ErrorCode::NotSupported, APPEND_TIME_UNSUPPORTED)
                .hint("finalize the cluster upgrade"));
        }
        value_checks::check_min_insync(image, &config, rf, request.accepts_kafka_values)?;
        check_cleanup_policy(&overridden)?;
        check_compaction_lags(&overridden, &request.labels)?;
        Ok(CreateTopic {
            id: TopicId(self.access.deps().env.random.uuid()),
            name: request.name.clone(),
            partitions,
            replication_factor: rf,
            config,
            overridden,
            time_ms: self.access.now_ms(),
        })
    }

    pub(super) fn topic_defaults(&self) -> TopicConfig {
        let config = &self.access.deps().config;
        TopicConfig {
            retention_ms: config.topics.retention_ms,
            retention_bytes: config.topics.retention_bytes,
            segment_bytes: config.storage.segment_bytes,
            max_batch_bytes: u32::try_from(config.topics.max_batch_bytes).unwrap_or(u32::MAX),
            min_insync_replicas: config.topics.min_insync_replicas,
            description: String::new(),
        }
    }
}

/// Checks for a dry run that the brokers can host `added` more partitions, if necessary by purging deleted topics. The state
/// machine checks real changes.
pub(crate) fn check_replica_limit(image: &MetadataImage, added: u32, rf: u32) -> Result<(), ApiError> {
    let eligible: Vec<_> =
        eligible_brokers::candidate_brokers(image, rf).iter().map(|broker| broker.id).collect();
    let counts = ReplicaCountsByBroker::without_purgeable(image);
    counts.check_total(&eligible, added, rf).map_err(|error| limit_error(image, error))
}

pub(super) fn not_yet_visible_error(name: &str) -> ApiError {
    ApiError::new(
        ErrorCode::OutcomeUnknown,
        format!("the change to topic {name:?} was accepted, but is not visible on this broker yet"),
    )
}

fn dry_run_result(
    image: &MetadataImage,
    create: &CreateTopic,
    attrs: TopicAttributes,
    mut warnings: Vec<String>,
) -> CreateOrUpdateTopicResult {
    let planned = |index| PartitionDescription { index: PartitionIndex(index), ..Default::default() };
    let topic = TopicDescription {
        name: create.name.clone(),
        id: None,
        replication_factor: create.replication_factor,
        partitions: (0..create.partitions).map(planned).collect(),
        protected: attrs.protected,
        ..TopicDescription::from_settings(&create.config, &create.overridden, attrs.labels)
    };
    warnings.extend(replication_warnings(create.replication_factor, create.config.min_insync_replicas));
    warnings.extend(offline_brokers_warning(image, create.replication_factor));
    let total_partitions = image.partition_count() + topic.partitions.len();
    if total_partitions > PARTITION_WARNING_THRESHOLD {
        warnings.push(format!("the cluster would have {total_partitions} partitions"));
    }
    CreateOrUpdateTopicResult { topic, warnings, ready_after: None }
}

/// Returns a warning that lists the unavailable brokers that will be assigned replicas, if there are any.
fn offline_brokers_warning(image: &MetadataImage, rf: u32) -> Option<String> {
    let offline =
        eligible_brokers::candidate_brokers(image, rf).into_iter().filter(|broker| !broker.is_eligible());
    let offline: Vec<String> = offline.map(|broker| broker.id.to_string()).collect();
    let message = "these brokers are unavailable and will create their replicas when they return";
    (!offline.is_empty()).then(|| format!("{message}: {}", offline.join(", ")))
}

fn replication_warnings(rf: u32, min_isr: u32) -> impl Iterator<Item = String> {
    let single =
        (rf == 1).then(|| "the topic has only one replica: losing its disk loses the records".to_owned());
    let even = (rf > 1 && rf.is_multiple_of(2)).then(|| {
        let (tolerated, odd_rf) = (rf / 2 - 1, rf - 1);
        format!(
            "{rf} replicas tolerate {tolerated} failures, the same as {odd_rf}; use a replication factor \
             of 1, 3 or 5"
        )
    });
    let strict = (rf > 1 && min_isr == rf).then(|| {
        "min_insync_replicas equals the replication factor: writes stop if any one broker is down".to_owned()
    });
    [single, even, strict].into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn risky_replication_factors_produce_warnings() {
        let warning_count = |rf, min| replication_warnings(rf, min).count();
        assert_eq!(
            (
                warning_count(1, 1),
                warning_count(2, 1),
                warning_count(3, 1),
                warning_count(3, 3),
                warning_count(4, 4)
            ),
            (1, 1, 0, 1, 2)
        );
    }
}
