//! Creates the copies of the source's topics, keeps their settings current, and stops those whose source topic
//! is gone.

use std::collections::BTreeMap;

use api::{
    CreateTopicRequest, Mirror, MirrorChange, MirrorTopic, MirrorTopicState, TopicDescription, TopicOrigin,
    UpdateTopicRequest,
};
use engine::metadata::feature_level::WIDER_TOPIC_SETTINGS;
use engine::metadata::topic::config::{
    BASELINE_BATCH_BYTES_MAX, RESTORING, TopicConfig, TopicSetting, parse_setting,
};
use engine::metadata::topic::label_settings::is_tiering_label;
use engine::metadata::topic::setting_table::{CLEANUP_POLICY, RETENTION_BYTES, RETENTION_MS};
use futures::FutureExt as _;
use mutant::Mutant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::TopicId;
use wire::pb;
use wire::topic_pattern::TopicPattern;

use crate::context::{MirrorContext, call_source, local_deadline, not_ready, prefix_error, run_all};
use crate::source::{SourceMetadata, SourceTopic, SourceTopicSettings};
use crate::tiering;

/// Settings that depend on the cluster that stores the topic.
const LOCAL_SETTINGS: [&str; 2] = ["min_insync_replicas", RESTORING];

/// Reconciles the mirror's topics with `metadata`. Adds notes for the operator to `warnings`.
pub(crate) async fn sync(
    context: &MirrorContext,
    metadata: &SourceMetadata,
    warnings: &mut Vec<String>,
) -> Result<(), ApiError> {
    let mirror = context.mirror()?;
    let is_stopped = |name: &str| {
        mirror.topics.get(name).is_some_and(|entry| matches!(entry.state, MirrorTopicState::Stopped(_)))
    };
    let mut names: Vec<String> = metadata.topics.keys().cloned().collect();
    names.retain(|name| context.spec.covers(name) && !is_stopped(name));
    warnings.extend(missing_topic_warnings(&mirror, metadata));
    let settings = match names.is_empty() {
        true => Vec::new(),
        false => call_source(context.source.reader.topic_settings(&names)).await?,
    };
    let origins = list_origins(context, &mirror, &names).await?;
    let mut requests = Vec::new();
    for (name, entry) in &mirror.topics {
        if !metadata.topics.contains_key(name) && !is_stopped(name) {
            requests.push(stop_if_deleted(context, name, entry).boxed());
        }
    }
    for (name, mut settings) in names.iter().zip(settings) {
        if context.image().feature_level < WIDER_TOPIC_SETTINGS {
            restrict_to_baseline(&mut settings);
        }
        tiering::adapt_settings(
            &mut settings,
            tiered_copy_settings(context, mirror.topics.get(name)).as_ref(),
        );
        if !settings.unsupported.is_empty() {
            let unsupported = settings.unsupported.join(", ");
            warnings.push(format!("topic {name:?} has settings that are not copied: {unsupported}"));
        }
        settings.settings.retain(|key, _| !LOCAL_SETTINGS.contains(&key.as_str()));
        let Some(source) = metadata.topics.get(name) else { continue };
        let topic = ListedTopic { context, name, source, settings, info: origins.get(name) };
        let request = topic.sync(mirror.topics.get(name));
        requests.push(
            async move { request.await.map_err(|error| prefix_error(&format!("topic {name:?}"), error)) }
                .boxed(),
        );
    }
    run_all(requests).await
}

/// Returns the settings of a copy that is tiered and is not about to be replaced.
fn tiered_copy_settings(
    context: &MirrorContext,
    entry: Option<&MirrorTopic>,
) -> Option<BTreeMap<String, String>> {
    let id = entry.filter(|entry| entry.state == MirrorTopicState::Copying)?.local?;
    let image = context.image();
    let topic = image.topic_by_id(id).filter(|topic| topic.is_tiered())?;
    Some(TopicDescription::from(&**topic).config)
}

/// Replaces the values that need [`WIDER_TOPIC_SETTINGS`] with the nearest ones that lose no records.
fn restrict_to_baseline(source: &mut SourceTopicSettings) {
    for (key, value) in source.settings.clone() {
        let Some(setting) = parse_setting(&key, &value).ok().filter(TopicSetting::needs_wider_settings)
        else {
            continue;
        };
        let nearest = match setting {
            TopicSetting::MaxBatchBytes(bytes) => bytes.clamp(1024, BASELINE_BATCH_BYTES_MAX).to_string(),
            _ if key == CLEANUP_POLICY => {
                source
                    .settings
                    .extend([RETENTION_MS, RETENTION_BYTES].map(|key| (key.to_owned(), "none".to_owned())));
                "delete".to_owned()
            }
            // The copy still follows the log start offset of the source.
            _ => "none".to_owned(),
        };
        source.settings.insert(key.clone(), nearest);
        source.unsupported.push(key);
    }
}

/// Describes each topic that the mirror names, but that neither the source nor the mirror has.
pub(crate) fn missing_topic_warnings(mirror: &Mirror, metadata: &SourceMetadata) -> Vec<String> {
    let named = mirror.spec.topics.iter().filter(|name| !TopicPattern::is_pattern(name));
    named
        .filter(|name| !metadata.topics.contains_key(*name) && !mirror.topics.contains_key(*name))
        .map(|name| {
            format!(
                "the source cluster has no topic {name:?}, or the mirror's user is not authorized to read \
                 that topic"
            )
        })
        .collect()
}

/// Stops a topic that the source does not list, unless the source user has only lost the permission to read it.
/// If an operator has requested a resync, removes the topic from the mirror instead.
async fn stop_if_deleted(context: &MirrorContext, name: &str, entry: &MirrorTopic) -> Result<(), ApiError> {
    let names = [name.to_owned()];
    let error = match call_source(context.source.reader.topic_settings(&names)).await {
        Err(error) if error.code == ErrorCode::UnknownTopic => {
            if entry.state == MirrorTopicState::Resync {
                return context.apply(MirrorChange::RemoveTopic(name.to_owned())).await;
            }
            let reason = "the topic was deleted in the source".to_owned();
            return context.stop_topic(name, entry.local, reason).await;
        }
        Err(error) => error,
        Ok(_) => not_ready("the source cluster does not list the topic among those that the mirror may read"),
    };
    Err(prefix_error(&format!("topic {name:?}"), error))
}

/// Returns the origins of an Altair source's topics, if one of `names` is about to be created or adopted.
async fn list_origins(
    context: &MirrorContext,
    mirror: &Mirror,
    names: &[String],
) -> Result<BTreeMap<String, pb::SourceTopicInfo>, ApiError> {
    let states: Vec<_> = names.iter().map(|name| mirror.topics.get(name).map(|entry| &entry.state)).collect();
    let is_needed = states.iter().any(|state| *state != Some(&MirrorTopicState::Copying));
    let Some(altair) = context.source.altair.as_ref().filter(|_| is_needed) else {
        return Ok(BTreeMap::new());
    };
    let described = call_source(altair.describe(states.contains(&Some(&MirrorTopicState::Failback)))).await?;
    Ok(described
        .topics
        .into_iter()
        .filter_map(|info| Some((info.topic.as_ref()?.name.clone(), info)))
        .collect_map())
}

/// A topic that the source lists and the mirror covers.
struct ListedTopic<'a> {
    context: &'a MirrorContext,
    name: &'a str,
    source: &'a SourceTopic,
    settings: SourceTopicSettings,
    info: Option<&'a pb::SourceTopicInfo>,
}

impl ListedTopic<'_> {
    async fn sync(self, entry: Option<&MirrorTopic>) -> Result<(), ApiError> {
        let (context, local) = (self.context, entry.and_then(|entry| entry.local));
        let state = entry.map(|entry| &entry.state);
        if let (Some(MirrorTopicState::Copying), Some(local)) = (state, local) {
            return self.update(local).await;
        }
        let listed_id = self.info.and_then(|info| info.topic.as_ref()).map(|topic| &topic.topic_id);
        if context.source.altair.is_some() && listed_id != Some(&self.source.id) {
            return Err(not_ready("the topic is being recreated in the source cluster"));
        }
        let origin = TopicOrigin {
            cluster: context.source_cluster.clone(),
            topic: self.source.id.parse().unwrap_or_default(),
            upstream: self.info.map(|info| info.upstream_clusters.clone()).unwrap_or_default(),
        };
        if origin.upstream.contains(&context.image().cluster_id.to_string()) {
            let reason = "the source copies this topic from this cluster, so the mirrors would form a cycle";
            return context.stop_topic(self.name, local, reason.to_owned()).await;
        }
        if let (Some(MirrorTopicState::Failback), Some(local)) = (state, local)
            && self.continues(local).await?
        {
            return context.apply(MirrorChange::AdoptTopic { name: self.name.to_owned(), origin }).await;
        }
        if state == Some(&MirrorTopicState::Failback) && self.info.is_some_and(pb::SourceTopicInfo::sealed) {
            let reason =
                "the source topic is sealed (read-only), so it may be older than this cluster's topic";
            return context.stop_topic(self.name, local, reason.to_owned()).await;
        }
        let request = self.create_request();
        match context
            .api
            .mirrors
            .create_copy(context.id, request, origin, entry.is_some(), local_deadline())
            .await
        {
            Err(error) if error.code == ErrorCode::TopicExists && entry.is_none() => {
                let reason = "a topic with this name already exists in this cluster";
                context.stop_topic(self.name, None, reason.to_owned()).await
            }
            result => result,
        }
    }

    fn partition_count(&self) -> u32 {
        u32::try_from(self.source.leaders.len()).unwrap_or(u32::MAX)
    }

    fn create_request(&self) -> CreateTopicRequest {
        let defaults = TopicConfig::default().all_entries(&Default::default());
        let mut config = self.settings.settings.clone();
        // The default retention is configurable, so it can differ between the clusters.
        config.retain(|key, value| key.starts_with("retention") || defaults.get(key) != Some(value));
        let (name, labels) = (self.name.to_owned(), self.settings.labels.clone());
        CreateTopicRequest { name, partitions: self.partition_count(), config, labels, ..Default::default() }
    }

    /// Returns true if the source's topic is a promoted copy of `local` that had received all of its records.
    async fn continues(&self, local: TopicId) -> Result<bool, ApiError> {
        let Some(info) = self.info.filter(|info| info.origin_topic_id == local.to_string()) else {
            return Ok(false);
        };
        let count = self.context.image().topic_by_id(local).map_or(0, |topic| topic.partitions.len());
        if count > self.source.leaders.len() {
            return Ok(false);
        }
        let states = self.context.api.mirrors.partition_states(vec![local], local_deadline()).await;
        let is_known = states.len() == count
            && states
                .iter()
                .all(|(id, state)| state.is_final && info.copied_ends.contains_key(&id.partition.0));
        if !is_known {
            return Err(not_ready("the end offsets of its partitions are not known yet"));
        }
        if mutant::is_active(Mutant::DivergedTopicAdopted) {
            return Ok(true);
        }
        Ok(states.iter().all(|(id, state)| info.copied_ends.get(&id.partition.0) == Some(&state.end.0)))
    }

    async fn update(&self, id: TopicId) -> Result<(), ApiError> {
        let (context, image) = (self.context, self.context.image());
        let origin = image.mirrors.topic(id).and_then(|state| state.origin.as_ref());
        let (Some(topic), Some(origin)) = (image.topic_by_id(id), origin) else { return Ok(()) };
        let has_new_id = !origin.topic.is_nil() && origin.topic.to_string() != self.source.id;
        if has_new_id || self.source.leaders.len() < topic.partitions.len() {
            let reason = "the topic was deleted and recreated in the source";
            return context.stop_topic(self.name, Some(id), reason.to_owned()).await;
        }
        let local = TopicDescription::from(&**topic);
        let mut request = UpdateTopicRequest { name: self.name.to_owned(), ..Default::default() };
        if self.source.leaders.len() > topic.partitions.len() {
            request.partitions = self.partition_count();
        }
        request.set = self.settings.settings.clone();
        request.set.retain(|key, value| {
            local
                .config
                .get(key)
                .is_some_and(|current| parse_setting(key, current) != parse_setting(key, value))
        });
        // The labels of a Kafka source hold those of its settings that have no native equivalent.
        let labels = &self.settings.labels;
        let changed =
            labels.keys().chain(local.labels.keys()).filter(|key| labels.get(*key) != local.labels.get(*key));
        request.labels = changed.map(|key| (key.clone(), labels.get(key).cloned())).collect_map();
        request.labels.retain(|label, _| !is_tiering_label(label));
        if request.partitions == 0 && request.set.is_empty() && request.labels.is_empty() {
            return Ok(());
        }
        context.api.topics.update_topic(&context.local_request()?, request).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_a_higher_feature_level_are_replaced_and_reported() {
        let settings = [(CLEANUP_POLICY, "none"), ("max_batch_bytes", "10485760"), (RETENTION_MS, "1000")];
        let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let mut source = SourceTopicSettings { settings, ..Default::default() };
        restrict_to_baseline(&mut source);
        assert_eq!(source.settings.into_values().collect::<Vec<_>>(), ["delete", "8388608", "none", "none"]);
        assert_eq!(source.unsupported, [CLEANUP_POLICY, "max_batch_bytes"]);
    }
}
