//! Topic management: create, delete, update and describe.

pub(crate) mod data_loss;
mod deleted;
mod describe;
mod label_settings;
mod marks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::cleanup::Cleanup;
use engine::metadata::command::{ChangeTopic, Command, CreateTopic};
use engine::metadata::error::MetaError;
use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::marks::{Marks, MarksChange};
use engine::metadata::replica_limit::ReplicaCounts;
use engine::metadata::state::topics::{altered, check_config};
use engine::metadata::topic_config::{
    RESTORING, SettingError, TIMESTAMP_TYPE, TopicConfig, TopicSetting, canonical_key, name_of, parse_setting,
};
use engine::metadata::{carriers, level};
use engine::queue::Queue;
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicId};
use wire::{limits, topic_name};

use crate::records::Records;
use crate::records::restoring::check_level;
use crate::{Operation, RequestContext};

pub use deleted::{DeletedTopicDescription, UndeleteTopicRequest};
pub use describe::{NamedTopic, PartitionDescription, TopicChanges, TopicDescription};

/// A dry run warns if the cluster would have more partitions than this. Each partition costs memory and
/// heartbeat traffic.
const MANY_PARTITIONS: usize = 4_000;

/// The error message if the feature level does not support broker-assigned timestamps.
const NO_APPEND_TIME: &str = "the cluster does not support log append time yet";
/// The error message if the feature level does not support compaction.
pub(crate) const NO_COMPACTION: &str = "the cluster does not support topic compaction yet";
/// The warning if settings that only affect compaction were ignored.
const NO_CLEANUP: &str =
    "the compaction settings were ignored: finalize the cluster upgrade, then set them again";
/// How long to wait for added partitions to elect leaders, which is enough unless brokers are down.
const LED_WITHIN: Duration = Duration::from_secs(5);
const NOT_LED: &str = "not every partition has a leader yet";
/// How long to wait for the initial voters of a new cluster to register as brokers.
const FOUNDING: Duration = Duration::from_secs(5);

/// A request to create a topic.
#[derive(Debug, Clone, Default)]
pub struct CreateTopicRequest {
    /// The topic name.
    pub name: String,
    /// The number of partitions. 0 uses `topics.default_partitions`.
    pub partitions: u32,
    /// The replication factor. 0 uses `topics.default_rf`, or as many replicas as can be placed if that is
    /// fewer.
    pub replication_factor: u32,
    /// The topic settings, with their values as text.
    pub config: BTreeMap<String, String>,
    /// The topic's labels.
    pub labels: BTreeMap<String, String>,
    /// If true, the topic cannot be deleted and its retention cannot be reduced until the protection is
    /// removed.
    pub protected: bool,
    /// Validate the request without creating the topic.
    pub dry_run: bool,
    /// If set, wait up to this long for every partition to have a leader.
    pub wait: Option<Duration>,
}

/// The result of creating or updating a topic.
#[derive(Debug, Clone)]
pub struct CreatedTopic {
    /// The resulting topic.
    pub topic: TopicDescription,
    /// Warnings to show to the user.
    pub warnings: Vec<String>,
    /// The time until every partition had a leader. `None` if the request did not wait or the wait timed out.
    pub ready: Option<Duration>,
}

/// A request to delete a topic.
#[derive(Debug, Clone, Default)]
pub struct DeleteTopicRequest {
    /// The topic name.
    pub name: String,
    /// Validate the request without deleting the topic.
    pub dry_run: bool,
}

/// The result of deleting a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeletedTopic {
    /// The id of the deleted topic.
    pub id: TopicId,
    /// How long the topic's data is kept, unless a disk that holds it runs low on space.
    pub removed_after_ms: u64,
}

/// A request to update a topic.
#[derive(Debug, Clone, Default)]
pub struct UpdateTopicRequest {
    /// The topic name.
    pub name: String,
    /// The new number of partitions. 0 leaves it unchanged.
    pub partitions: u32,
    /// The settings to set, with their values as text.
    pub set: BTreeMap<String, String>,
    /// The settings to reset to their defaults.
    pub reset: Vec<String>,
    /// The labels to set. A value of `None` removes the label.
    pub labels: BTreeMap<String, Option<String>>,
    /// Whether the topic is protected from deletion and from reduced retention. `None` leaves it unchanged.
    pub protected: Option<bool>,
    /// Validate the request without changing the topic.
    pub dry_run: bool,
}

impl Records {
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
        mut args: CreateTopicRequest,
    ) -> BoxFuture<'_, Result<CreatedTopic, ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::CreateTopic, &[&args.name]), async move {
            let started = Instant::now();
            if args.replication_factor == 0 {
                // While a new cluster bootstraps, wait for its brokers to register. Otherwise the topic would
                // get fewer replicas than the default.
                let (metadata, wanted) = (&self.parts().metadata, self.parts().config.topics.default_rf);
                let is_settled = |image: &MetadataImage| {
                    carriers::factor(image, wanted) == wanted || metadata.joining().is_empty()
                };
                let until = deadline.min(started + FOUNDING);
                self.wait_image(until, |image| is_settled(image).then_some(())).await;
            }
            let image = self.parts().metadata.image();
            let mut warnings = label_settings::convert_create(&mut args.config, &mut args.labels)?;
            let mut create = self.plan_topic(&image, &args)?;
            let is_compacted = Cleanup::of(&create.overridden).compacts;
            let knows_cleanup = self.knows_cleanup(&create.overridden, is_compacted, deadline).await?;
            if !knows_cleanup {
                create.overridden.retain(|entry| !entry.contains('='));
            }
            self.may_be_called(&args.name, deadline).await?;
            let marks = marks::of_new_topic(&args.name, (args.labels.clone(), args.protected))?;
            if !marks.is_empty() {
                self.knows_level(level::MOVES, marks::LACKS, deadline).await?;
            }
            let id = create.id;
            if args.dry_run {
                return Ok(dry_run_of(&image, &create, marks, warnings));
            }
            let (partitions, rf, min_isr) =
                (create.partitions, create.replication_factor, create.config.min_insync_replicas);
            let away = away(&image, rf);
            let command = marks::create(create, &marks)?;
            self.change(command, deadline).await?;
            warnings.extend(warnings_of(rf, min_isr).chain(away));
            warnings.extend((!knows_cleanup).then(|| NO_CLEANUP.to_owned()));
            let seen = self.wait_image(deadline, |image| image.topic_by_id(id).cloned()).await;
            let Some(mut topic) = seen else { return Err(lagging(&args.name)) };
            let mut ready = None;
            if let Some(wait) = args.wait {
                match self.led((id, partitions), deadline.min(started + wait)).await {
                    Some(led) => (topic, ready) = (led, Some(started.elapsed())),
                    None => warnings.push(NOT_LED.to_owned()),
                }
            }
            Ok(CreatedTopic { topic: (&*topic).into(), warnings, ready })
        })
    }

    /// Waits until the topic has at least `partitions` partitions and each has a leader. Returns `None` on
    /// timeout.
    async fn led(&self, (id, partitions): (TopicId, u32), until: Instant) -> Option<Arc<Topic>> {
        let is_led = |topic: &&Arc<Topic>| {
            let led = topic.partitions.iter().filter(|partition| partition.leader.is_some()).count();
            led == topic.partitions.len() && u32::try_from(led).is_ok_and(|led| led >= partitions)
        };
        self.wait_image(until, |image| image.topic_by_id(id).filter(is_led).cloned()).await
    }

    /// Checks that the cluster supports the cleanup settings. If it does not, fails for a compacted topic and
    /// otherwise returns false, because the settings then have no effect and can be dropped.
    async fn knows_cleanup(
        &self,
        settings: &BTreeSet<String>,
        is_compacted: bool,
        deadline: Instant,
    ) -> Result<bool, ApiError> {
        if !settings.iter().any(|entry| entry.contains('=')) {
            return Ok(true);
        }
        match self.knows_level(level::COMPACTED, NO_COMPACTION, deadline).await {
            Err(_) if !is_compacted => Ok(false),
            known => known.map(|()| true),
        }
    }

    /// Drops the settings that only affect compaction if the cluster does not support it. Returns true if it
    /// dropped them.
    async fn leave_out_unknown(
        &self,
        set: &mut Vec<TopicSetting>,
        deadline: Instant,
    ) -> Result<bool, ApiError> {
        let mut later = BTreeSet::new();
        set.iter().for_each(|setting| setting.note(&mut later));
        let leaves_out = !self.knows_cleanup(&later, Cleanup::of(&later).compacts, deadline).await?;
        set.retain(|setting| !leaves_out || !matches!(setting, TopicSetting::Cleanup(..)));
        Ok(leaves_out)
    }

    /// Returns the default values of the settings that are being reset.
    fn defaults_of(&self, topic: &Topic, names: &[String]) -> Result<Vec<TopicSetting>, ApiError> {
        let (defaults, mut reset) = (self.topic_defaults(), Vec::new());
        for name in names {
            let key = canonical_key(name).map_err(bad_setting)?;
            // Skip cleanup settings that the topic does not override, so that older brokers never see them.
            let is_set = topic.overridden.iter().any(|entry| name_of(entry) == key);
            let is_known = |setting: &TopicSetting| is_set || !matches!(setting, TopicSetting::Cleanup(..));
            reset.extend(defaults.get(key).filter(is_known));
        }
        Ok(reset)
    }

    /// Rejects names that older brokers would mistake for internal topics, until the feature level allows
    /// them.
    async fn may_be_called(&self, name: &str, deadline: Instant) -> Result<(), ApiError> {
        if !name.starts_with(topic_name::INTERNAL_PREFIX) {
            return Ok(());
        }
        let lacks = "the cluster does not support topic names that begin with \"__\" yet";
        self.knows_level(level::UNDERSCORES, lacks, deadline).await
    }

    /// Creates an internal topic unless it already exists. `overridden` lists the settings in `config` that
    /// are not defaults. Errors describe the topic by its `purpose`.
    pub(crate) async fn make_own_topic(
        &self,
        purpose: &str,
        (name, partitions): (&str, u32),
        config: TopicConfig,
        overridden: &[&str],
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let image = self.parts().metadata.image();
        if image.topic(name).is_some() {
            return Ok(());
        }
        let create = CreateTopic {
            id: TopicId(self.parts().seams.random.uuid()),
            name: name.to_owned(),
            partitions,
            replication_factor: carriers::factor(&image, self.parts().config.topics.default_rf),
            config,
            overridden: overridden.iter().map(|key| (*key).to_owned()).collect(),
            time_ms: self.now_ms(),
        };
        match self.change(Command::CreateTopic(create), deadline).await {
            // Another broker created the topic first, and the local image may not show it yet.
            Err(error) if error.code == ErrorCode::TopicExists => {
                self.wait_image(deadline, |image| image.topic(name).map(drop)).await;
                Ok(())
            }
            // The caller did not ask for this topic and cannot choose its partition count.
            Err(error) if error.code == ErrorCode::InvalidPartitionCount => {
                let message =
                    format!("the internal topic for {purpose} could not be created: {}", error.message);
                Err(ApiError { message, ..error }
                    .hint("delete unused topics, add brokers, or raise limits.replicas"))
            }
            made => made.map(drop),
        }
    }

    /// Validates the request as far as possible without the metadata group, and builds the command.
    fn plan_topic(&self, image: &MetadataImage, args: &CreateTopicRequest) -> Result<CreateTopic, ApiError> {
        topic_name::validate(&args.name)?;
        let defaults = &self.parts().config.topics;
        let partitions = if args.partitions == 0 { defaults.default_partitions } else { args.partitions };
        if partitions > limits::PARTITIONS_MAX {
            let message = format!(
                "a topic can have at most {} partitions, but {partitions} were requested",
                limits::PARTITIONS_MAX
            );
            return Err(ApiError::new(ErrorCode::InvalidPartitionCount, message));
        }
        // Only a dry run relies on the local image for this check, because the image may not show a recent
        // deletion yet.
        if args.dry_run && image.topic(&args.name).is_some() {
            return Err(ApiError::new(
                ErrorCode::TopicExists,
                format!("topic {:?} already exists", args.name),
            ));
        }
        let rf = match args.replication_factor {
            0 => carriers::factor(image, defaults.default_rf),
            wanted => wanted,
        };
        if args.dry_run && carriers::factor(image, rf) < rf {
            return Err(MetaError::not_enough(&args.name, rf, image).into());
        }
        if args.dry_run {
            check_replica_limit(image, partitions, rf)?;
        }
        let given = args.config.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let (config, overridden) = self.topic_defaults().overlaid(given).map_err(bad_setting)?;
        if overridden.contains(RESTORING) {
            check_level(image)?;
        }
        if overridden.contains(TIMESTAMP_TYPE) && image.feature_level < level::APPEND_TIME {
            // Brokers that do not support the setting would leave the timestamps unchanged.
            return Err(
                ApiError::new(ErrorCode::NotSupported, NO_APPEND_TIME).hint("finalize the cluster upgrade")
            );
        }
        check_config(&config, rf)?;
        label_settings::check_lags(&overridden, &args.labels)?;
        Ok(CreateTopic {
            id: TopicId(self.parts().seams.random.uuid()),
            name: args.name.clone(),
            partitions,
            replication_factor: rf,
            config,
            overridden,
            time_ms: self.now_ms(),
        })
    }

    fn topic_defaults(&self) -> TopicConfig {
        let config = &self.parts().config;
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
        args: DeleteTopicRequest,
    ) -> BoxFuture<'_, Result<DeletedTopic, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.serve(self.admit(&context, Operation::DeleteTopic, &[&args.name]), async move {
            let DeleteTopicRequest { name, dry_run } = args;
            check_is_users(&name)?;
            let image = self.parts().metadata.image();
            let id = self.topic(&image, &name)?.id;
            // Only a dry run relies on the local image for this check, because the image may not show yet
            // that the protection was removed.
            if dry_run && image.topic_by_id(id).is_some_and(|topic| topic.marks.protected) {
                return Err(MetaError::TopicProtected { name, keeps_less: false }.into());
            }
            let gives = |queue: &&Arc<Queue>| queue.settings.dead_letters.as_ref() == Some(&name);
            if let Some(queue) = image.queues.values().find(gives) {
                let is_seen = self.sees(&context, ResourceKind::Group, &queue.name.0);
                let which = if is_seen { format!("queue {:?}", queue.name.0) } else { "a queue".to_owned() };
                let message = format!("{which} uses {name:?} as its dead-letter topic");
                return Err(ApiError::new(ErrorCode::Conflict, message)
                    .hint("give the queue a different dead-letter topic, or delete the queue first"));
            }
            let deleted = DeletedTopic { id, removed_after_ms: self.undelete_window_ms(&image, id) };
            if dry_run {
                return Ok(deleted);
            }
            let time_ms = self.now_ms();
            self.change(Command::DeleteTopic { id, time_ms }, deadline).await?;
            // Wait for the local image, so that the caller's next request to this broker no longer sees the
            // topic.
            let gone = |image: &MetadataImage| match image.topic(&name) {
                Some(topic) if topic.id == id => None,
                _ => Some(()),
            };
            self.wait_image(deadline, gone).await;
            Ok(deleted)
        })
    }

    /// How long a topic can be restored after its deletion. The controller purges it at once if one of its disks is short of space.
    fn undelete_window_ms(&self, image: &MetadataImage, id: TopicId) -> u64 {
        let short = self.parts().metadata.short_of_room();
        let partitions = image.topic_by_id(id).into_iter().flat_map(|topic| &topic.partitions);
        let mut replicas = partitions.flat_map(|partition| partition.all_replicas());
        let is_purged = replicas.any(|replica| short.contains(&replica.broker));
        if is_purged { 0 } else { self.parts().config.topics.delete_retention_ms }
    }

    /// Updates a topic's settings, labels and protection, and adds partitions.
    ///
    /// # Errors
    /// `UnknownTopic`, `InvalidConfig`, `InvalidPartitionCount`, or any error of a metadata change.
    pub fn update_topic(
        &self,
        context: &RequestContext,
        mut args: UpdateTopicRequest,
    ) -> BoxFuture<'_, Result<CreatedTopic, ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::UpdateTopic, &[&args.name]), async move {
            if args.name != topic_name::AUDIT {
                check_is_users(&args.name)?;
            }
            let before = self.topic(&self.parts().metadata.image(), &args.name)?.clone();
            let id = before.id;
            let mut warnings =
                label_settings::convert_update(&mut args.set, &mut args.reset, &mut args.labels, &before)?;
            let mut set = changed(&args)?;
            let reset = self.defaults_of(&before, &args.reset)?;
            let count = u32::try_from(before.partitions.len()).unwrap_or(u32::MAX);
            warnings.extend(self.check_growth(&before, args.partitions, args.dry_run)?);
            if set.iter().chain(&reset).any(|setting| setting.key() == TIMESTAMP_TYPE) {
                self.knows_level(level::APPEND_TIME, NO_APPEND_TIME, deadline).await?;
            }
            if self.leave_out_unknown(&mut set, deadline).await? {
                warnings.push(NO_CLEANUP.to_owned());
            }
            let change = ChangeTopic {
                id,
                set,
                reset,
                marks: MarksChange { labels: args.labels, protected: args.protected },
            };
            marks::check(&change)?;
            label_settings::check_changed_lags(&before, &change)?;
            keeps_letters(&self.parts().metadata.image(), &before, &change)?;
            if !change.marks.is_empty() {
                self.knows_level(level::MOVES, marks::LACKS, deadline).await?;
            }
            let (config, overridden, _) = altered(&before, &change)?;
            let after = Topic { config, overridden, ..Topic::clone(&before) };
            warnings.extend(self.data_loss_warnings(&before, &after, deadline).await);
            if !args.dry_run {
                if let Some(command) = marks::command(change) {
                    self.change(command, deadline).await?;
                }
                if args.partitions > count {
                    self.change(Command::AddPartitions { id, total: args.partitions }, deadline).await?;
                    let until = deadline.min(Instant::now() + LED_WITHIN);
                    if self.led((id, args.partitions), until).await.is_none() {
                        warnings.push(NOT_LED.to_owned());
                    }
                }
            }
            let image = self.parts().metadata.image();
            let topic = image.topic_by_id(id).unwrap_or(&before);
            Ok(CreatedTopic { topic: (&**topic).into(), warnings, ready: None })
        })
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
            check_replica_limit(&self.parts().metadata.image(), total - count, topic.replication_factor)?;
        }
        Ok(Some(
            "adding partitions changes which partition a key maps to: per-key order is not guaranteed \
                 across this change"
                .to_owned(),
        ))
    }

    /// Waits until `check` returns `Some` for the local metadata image. Returns `None` at the deadline.
    pub(crate) async fn wait_image<T>(
        &self,
        deadline: Instant,
        look: impl Fn(&MetadataImage) -> Option<T>,
    ) -> Option<T> {
        let mut images = self.parts().metadata.watch_topology();
        loop {
            let found = look(&images.borrow_and_update());
            if found.is_some() {
                return found;
            }
            match tokio::time::timeout_at(deadline, images.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) | Err(_) => return None,
            }
        }
    }
}

/// Checks for a dry run that the brokers can host `added` more partitions. The state machine checks real changes.
fn check_replica_limit(image: &MetadataImage, added: u32, rf: u32) -> Result<(), MetaError> {
    let eligible: Vec<_> = carriers::carriers(image, rf).iter().map(|broker| broker.id).collect();
    ReplicaCounts::new(image).check_total(&eligible, added, rf)
}

fn lagging(name: &str) -> ApiError {
    ApiError::new(
        ErrorCode::OutcomeUnknown,
        format!("the change to topic {name:?} was accepted, but is not visible on this broker yet"),
    )
}

fn dry_run_of(
    image: &MetadataImage,
    create: &CreateTopic,
    marks: Marks,
    mut warnings: Vec<String>,
) -> CreatedTopic {
    let planned = |index| PartitionDescription { index: PartitionIndex(index), ..Default::default() };
    let topic = TopicDescription {
        name: create.name.clone(),
        id: None,
        replication_factor: create.replication_factor,
        partitions: (0..create.partitions).map(planned).collect(),
        config: create.config.all(&create.overridden),
        overridden: create.overridden.iter().map(|entry| name_of(entry).to_owned()).collect(),
        labels: marks.labels,
        protected: marks.protected,
    }
    .with_label_settings();
    warnings.extend(warnings_of(create.replication_factor, create.config.min_insync_replicas));
    warnings.extend(away(image, create.replication_factor));
    let all = image.partition_count() + topic.partitions.len();
    if all > MANY_PARTITIONS {
        warnings.push(format!("the cluster would have {all} partitions"));
    }
    CreatedTopic { topic, warnings, ready: None }
}

/// Returns a warning that lists the unavailable brokers that will be assigned replicas, if there are any.
fn away(image: &MetadataImage, rf: u32) -> Option<String> {
    let away = carriers::carriers(image, rf).into_iter().filter(|broker| !broker.is_eligible());
    let away: Vec<String> = away.map(|broker| broker.id.to_string()).collect();
    let what = "these brokers are unavailable and will create their replicas when they return";
    (!away.is_empty()).then(|| format!("{what}: {}", away.join(", ")))
}

fn warnings_of(rf: u32, min_isr: u32) -> impl Iterator<Item = String> {
    let one =
        (rf == 1).then(|| "the topic has only one replica: losing its disk loses the records".to_owned());
    let even = (rf > 1 && rf.is_multiple_of(2)).then(|| {
        let (survives, better) = (rf / 2 - 1, rf - 1);
        format!(
            "{rf} replicas tolerate {survives} failures, the same as {better}; use a replication factor of \
             1, 3 or 5"
        )
    });
    let strict = (rf > 1 && min_isr == rf).then(|| {
        "min_insync_replicas equals the replication factor: writes stop if any one broker is down".to_owned()
    });
    [one, even, strict].into_iter().flatten()
}

/// Parses and validates the settings that an update sets.
fn changed(args: &UpdateTopicRequest) -> Result<Vec<TopicSetting>, ApiError> {
    let invalid = |message| ApiError::new(ErrorCode::InvalidConfig, message);
    let (mut set, mut later) = (Vec::new(), BTreeSet::new());
    for (key, value) in &args.set {
        let setting = parse_setting(key, value).map_err(bad_setting)?;
        if setting == TopicSetting::Restoring {
            let message = format!(
                "topic {:?} already exists: a backup can only be restored into a new topic",
                args.name
            );
            return Err(invalid(message).hint("restore the topic under a different name"));
        }
        setting.note(&mut later);
        set.push(setting);
    }
    if args.name == topic_name::AUDIT && Cleanup::of(&later).compacts {
        return Err(invalid("the audit log cannot be compacted: its entries have no keys".to_owned()));
    }
    Ok(set)
}

fn bad_setting(error: SettingError) -> ApiError {
    ApiError::new(ErrorCode::InvalidConfig, error.to_string()).hint(error.hint())
}

/// Rejects the names of internal topics, which users may not write to or change.
pub(crate) fn check_is_users(name: &str) -> Result<(), ApiError> {
    if topic_name::is_own(name) { topic_name::validate(name) } else { Ok(()) }
}

/// Rejects enabling compaction on a dead-letter topic, because only one dead letter per key would be kept.
fn keeps_letters(image: &MetadataImage, before: &Topic, change: &ChangeTopic) -> Result<(), ApiError> {
    let (_, overridden, _) = altered(before, change)?;
    let after = Topic { overridden, ..before.clone() };
    let takes_letters = |queue: &&Arc<Queue>| queue.settings.dead_letters.as_ref() == Some(&before.name);
    match image.queues.values().find(takes_letters).filter(|_| after.is_compacted() && !before.is_compacted())
    {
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
    fn replication_factors_that_surprise_are_warned_of() {
        let warned = |rf, min| warnings_of(rf, min).count();
        assert_eq!((warned(1, 1), warned(2, 1), warned(3, 1), warned(3, 3), warned(4, 4)), (1, 1, 0, 1, 2));
    }
}
