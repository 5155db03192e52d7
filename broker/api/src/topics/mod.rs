//! Topic management: create, delete, update and describe.

mod attributes;
pub(crate) mod data_loss_estimate;
mod describe;
pub(crate) mod key_order;
pub(crate) mod key_placement;
mod layer;
mod plan_copy;
pub(crate) mod quarantined_segments;
pub(crate) mod read_only_checks;
mod remote_descriptions;
pub(crate) mod remote_location;
mod replica_assignment;
mod request_types;
mod resolve_settings;
pub(crate) mod restore_checks;
mod settings_stored_in_labels;
mod undelete;
mod value_checks;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::command::{ChangeTopic, Command, CreateTopic};
use engine::metadata::command_error::MetadataCommandError;
use engine::metadata::feature_level;
use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::placement::eligible_brokers;
use engine::metadata::replica_limit::ReplicaCountsByBroker;
use engine::metadata::state::remote_storage::apply_tiering_settings;
use engine::metadata::state::topics::{check_cleanup_policy, check_partition_growth, compute_topic_change};
use engine::metadata::topic::attributes::{TopicAttributes, TopicAttributesChange};
use engine::metadata::topic::cleanup_policy::CleanupPolicy;
use engine::metadata::topic::config::{
    RESTORING, TopicConfig, TopicSetting, canonical_key, override_key, parse_setting,
};
use engine::metadata::topic::schema_validation::{SchemaValidation, SubjectNameStrategy};
use engine::metadata::topic::setting_table::{TIMESTAMP_TYPE, find_setting};
use engine::queue::QueueDefinition;
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, PartitionIndex, TopicId};
use wire::{limits, topic_name};

use crate::topics::read_only_checks::check_update_allowed;
use crate::topics::replica_assignment::with_assignment;
use crate::topics::restore_checks::check_restore_supported;
use crate::{Operation, Principal, RequestContext};

pub use describe::{DescribeTopicResult, PartitionDescription, TopicDescription, TopicWatcher};
pub use layer::TopicLayer;
pub use request_types::{
    CreateOrUpdateTopicResult, CreateTopicRequest, DeleteTopicRequest, TopicDeletionResult,
    UpdateTopicRequest,
};
pub use undelete::{DeletedTopicDescription, UndeleteTopicRequest};

/// A dry run warns if the cluster would have more partitions than this. Each partition costs memory and
/// heartbeat traffic.
const PARTITION_WARNING_THRESHOLD: usize = 4_000;

/// The error message if the feature level does not support broker-assigned timestamps.
const APPEND_TIME_UNSUPPORTED: &str =
    "log append time is not available until the cluster upgrade is finalized";
/// The error message if the feature level does not support compaction.
pub(crate) const COMPACTION_UNSUPPORTED: &str =
    "topic compaction is not available until the cluster upgrade is finalized";
/// The warning if settings that only affect compaction were ignored.
const COMPACTION_IGNORED_WARNING: &str = "compaction is not available until the cluster upgrade is \
    finalized, so the compaction settings were ignored; apply the settings again after you finalize the \
    upgrade";
/// How long to wait for added partitions to elect leaders, which is enough unless brokers are down.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
const NO_LEADER_WARNING: &str = "not every partition has a leader yet";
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
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::CreateTopic, &[&request.name]),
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
                if request.dry_run {
                    return Ok(dry_run_result(&image, &create, attrs, warnings));
                }
                let (partitions, rf, min_isr) =
                    (create.partitions, create.replication_factor, create.config.min_insync_replicas);
                let offline_warning = offline_brokers_warning(&image, rf);
                let command = with_assignment(attributes::create_command(create, &attrs)?, assignment);
                self.access.propose_metadata(command, deadline).await?;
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

    /// Waits until the topic has at least `partitions` partitions and each has a leader. Returns `None` on
    /// timeout, or if the topic is deleted.
    pub fn wait_for_partition_leaders(
        &self,
        id: TopicId,
        partitions: u32,
        until: Instant,
    ) -> BoxFuture<'_, Option<Arc<Topic>>> {
        let has_all_leaders = move |topic: &&Arc<Topic>| {
            let leader_count = topic.partitions.iter().filter(|partition| partition.leader.is_some()).count();
            leader_count == topic.partitions.len()
                && u32::try_from(leader_count).is_ok_and(|leader_count| leader_count >= partitions)
        };
        let outcome = move |image: &MetadataImage| match image.topic_by_id(id) {
            Some(topic) if topic.deleted_ms.is_none() => has_all_leaders(&topic).then(|| Some(topic.clone())),
            _ => Some(None),
        };
        Box::pin(async move { self.routing.wait_for_image(until, outcome).await.flatten() })
    }

    /// Checks that the cluster supports the cleanup settings. If it does not, fails for a compacted topic and
    /// otherwise returns false, because the settings then have no effect and can be dropped.
    async fn supports_cleanup_settings(
        &self,
        settings: &BTreeSet<String>,
        is_compacted: bool,
        deadline: Instant,
    ) -> Result<bool, ApiError> {
        if !settings.iter().any(|entry| entry.contains('=')) {
            return Ok(true);
        }
        match self
            .access
            .require_feature_level(feature_level::COMPACTION, COMPACTION_UNSUPPORTED, deadline)
            .await
        {
            Err(_) if !is_compacted => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Drops the settings that only affect compaction if the cluster does not support it. Returns true if it
    /// dropped them.
    async fn drop_unsupported_settings(
        &self,
        set: &mut Vec<TopicSetting>,
        deadline: Instant,
    ) -> Result<bool, ApiError> {
        let mut overridden = BTreeSet::new();
        set.iter().for_each(|setting| setting.add_override(&mut overridden));
        let should_drop = !self
            .supports_cleanup_settings(
                &overridden,
                CleanupPolicy::from_overrides(&overridden).compacts,
                deadline,
            )
            .await?;
        set.retain(|setting| !should_drop || !matches!(setting, TopicSetting::KeyValue(..)));
        Ok(should_drop)
    }

    /// Fails if some broker does not support labels and protection.
    async fn require_attributes(&self, deadline: Instant) -> Result<(), ApiError> {
        self.access
            .require_feature_level(feature_level::REPLICA_MOVES, attributes::UNSUPPORTED_MESSAGE, deadline)
            .await
    }

    /// Fails if some broker does not know the setting `key`.
    async fn require_topic_setting(&self, key: &str, deadline: Instant) -> Result<(), ApiError> {
        let level = find_setting(key).map_or(0, |setting| setting.level);
        let message = format!("the {key} setting is not available until the cluster upgrade is finalized");
        self.access.require_feature_level(level, &message, deadline).await
    }

    /// Fails if the cluster does not support a changed setting. Changes that disable schema validation are dropped
    /// instead, because older brokers cannot decode them.
    async fn check_settings_supported(
        &self,
        changes: [&mut Vec<TopicSetting>; 2],
        deadline: Instant,
    ) -> Result<(), ApiError> {
        for settings in changes {
            for setting in std::mem::take(settings) {
                let is_default = matches!(
                    setting,
                    TopicSetting::SchemaValidation(_, SchemaValidation::None)
                        | TopicSetting::SubjectNameStrategy(_, SubjectNameStrategy::Topic)
                );
                let supported = self.require_topic_setting(setting.key(), deadline).await;
                match supported {
                    Ok(()) => settings.push(setting),
                    Err(_) if is_default => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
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

    /// Rejects names that older brokers would mistake for internal topics, until the feature level allows
    /// them.
    async fn check_topic_name_supported(&self, name: &str, deadline: Instant) -> Result<(), ApiError> {
        if !name.starts_with(topic_name::INTERNAL_PREFIX) {
            return Ok(());
        }
        let message =
            "topic names that begin with \"__\" are not available until the cluster upgrade is finalized";
        self.access.require_feature_level(feature_level::UNDERSCORE_TOPICS, message, deadline).await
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
                    .hint("delete unused topics, add brokers, or raise limits.replicas"))
            }
            result => result.map(drop),
        }
    }

    /// Validates the request as far as possible without the metadata group, and builds the command.
    fn plan_topic(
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
        settings_stored_in_labels::check_compaction_lags(&overridden, &request.labels)?;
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

    fn topic_defaults(&self) -> TopicConfig {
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

    /// Deletes a topic. Its data is kept for a while, so the deletion can be undone.
    ///
    /// # Errors
    /// `UnknownTopic`, or any error of a metadata change.
    pub fn delete_topic(
        &self,
        context: &RequestContext,
        request: DeleteTopicRequest,
    ) -> BoxFuture<'_, Result<TopicDeletionResult, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(&context, Operation::DeleteTopic, &[&request.name]),
            async move {
                let DeleteTopicRequest { name, dry_run } = request;
                reject_internal_topic(&name)?;
                let image = self.access.deps().metadata.image();
                let id = self.routing.topic(&image, &name)?.id;
                self.access
                    .check_owner(context.required_owner.as_deref(), &crate::ClaimKind::Topic.named(&name))?;
                // Only a dry run relies on the local image for this check, because the image may not show yet
                // that the protection was removed.
                if dry_run && image.topic_by_id(id).is_some_and(|topic| topic.attributes.protected) {
                    return Err(
                        MetadataCommandError::TopicProtected { name, reduces_retention: false }.into()
                    );
                }
                let uses_as_dlq =
                    |queue: &&Arc<QueueDefinition>| queue.settings.dead_letters.as_ref() == Some(&name);
                if let Some(queue) = image.queues.values().find(uses_as_dlq) {
                    let is_visible = self.access.may_describe(&context, ResourceKind::Group, &queue.name.0);
                    let queue_text =
                        if is_visible { format!("queue {:?}", queue.name.0) } else { "a queue".to_owned() };
                    let message = format!("{queue_text} uses {name:?} as its dead-letter topic");
                    return Err(ApiError::new(ErrorCode::Conflict, message)
                        .hint("give the queue a different dead-letter topic, or delete the queue first"));
                }
                let deleted =
                    TopicDeletionResult { id, removed_after_ms: self.undelete_window_ms(&image, id) };
                if dry_run {
                    return Ok(deleted);
                }
                let time_ms = self.access.now_ms();
                self.access.propose_metadata(Command::DeleteTopic { id, time_ms }, deadline).await?;
                // Wait for the local image, so that the caller's next request to this broker no longer sees the
                // topic.
                let is_deleted = |image: &MetadataImage| match image.topic(&name) {
                    Some(topic) if topic.id == id => None,
                    _ => Some(()),
                };
                self.routing.wait_for_image(deadline, is_deleted).await;
                Ok(deleted)
            },
        )
    }

    /// How long a topic can be restored after its deletion. The controller purges it at once if one of its disks is short of space.
    fn undelete_window_ms(&self, image: &MetadataImage, id: TopicId) -> u64 {
        let low_space_brokers = self.access.deps().metadata.low_disk_brokers();
        let partitions = image.topic_by_id(id).into_iter().flat_map(|topic| &topic.partitions);
        let mut replicas = partitions.flat_map(|partition| partition.all_replicas());
        let is_purged = replicas.any(|replica| low_space_brokers.contains(&replica.broker));
        if is_purged { 0 } else { self.access.deps().config.topics.delete_retention_ms }
    }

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
        self.access.run_admitted(
            self.access.admit(context, Operation::UpdateTopic, &[&request.name]),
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
                settings_stored_in_labels::check_changed_compaction_lags(&before, &change)?;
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
                    warnings.extend(settings_stored_in_labels::tiering_warnings(&after));
                    self.prepare_remote_storage(request.dry_run, deadline).await?;
                }
                warnings.extend(self.data_loss_warnings(&before, &after, deadline).await);
                warnings.extend(self.key_placement_warnings(&before, &after, deadline).await);
                if !request.dry_run {
                    if let Some(command) = attributes::update_command(change) {
                        self.access.propose_metadata(command, deadline).await?;
                    }
                    if request.partitions > count {
                        warnings
                            .extend(self.add_partitions(id, request.partitions, assignment, deadline).await?);
                    }
                }
                let image = self.access.deps().metadata.image();
                let topic = image.topic_by_id(id).unwrap_or(&before);
                Ok(CreateOrUpdateTopicResult { topic: (&**topic).into(), warnings, ready_after: None })
            },
        )
    }

    /// Grows a topic to `total` partitions. Returns a warning if some of them have no leader yet.
    async fn add_partitions(
        &self,
        id: TopicId,
        total: u32,
        assignment: Vec<Vec<BrokerId>>,
        deadline: Instant,
    ) -> Result<Option<String>, ApiError> {
        self.access
            .propose_metadata(with_assignment(Command::AddPartitions { id, total }, assignment), deadline)
            .await?;
        let until = deadline.min(Instant::now() + LEADER_WAIT_TIMEOUT);
        Ok(self
            .wait_for_partition_leaders(id, total, until)
            .await
            .is_none()
            .then(|| NO_LEADER_WARNING.to_owned()))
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
}

/// Checks for a dry run that the brokers can host `added` more partitions. The state machine checks real changes.
pub(crate) fn check_replica_limit(
    image: &MetadataImage,
    added: u32,
    rf: u32,
) -> Result<(), MetadataCommandError> {
    let eligible: Vec<_> =
        eligible_brokers::candidate_brokers(image, rf).iter().map(|broker| broker.id).collect();
    ReplicaCountsByBroker::new(image).check_total(&eligible, added, rf)
}

fn not_yet_visible_error(name: &str) -> ApiError {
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
        config: create.config.all_entries(&create.overridden),
        overridden: create.overridden.iter().map(|entry| override_key(entry).to_owned()).collect(),
        labels: attrs.labels,
        protected: attrs.protected,
        ..TopicDescription::default()
    }
    .with_label_settings();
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

/// Rejects the names of internal topics, which users may not write to or change.
pub(crate) fn reject_internal_topic(name: &str) -> Result<(), ApiError> {
    if topic_name::is_internal(name) { topic_name::validate(name) } else { Ok(()) }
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
