//! Copies the queues and subscriptions of the mirrored topics, with their progress. The copies stay paused
//! until the promotion.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    MirrorChange, PauseQueueRequest, PushSettingsUpdate, PutQueueRequest, QueueDefinition,
    QueueSettingsUpdate, SEALED_PAUSE_REASON,
};
use client::{Client, ClientError};
use engine::metadata::feature_level;
use engine::queue::{QueueId, QueueOrigin};
use futures::TryFutureExt as _;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, PartitionIndex, TopicPartition};
use wire::pb;
use wire::topic_name::INTERNAL_PREFIX;
use wire::topic_pattern::TopicPattern;

use crate::context::{
    MirrorContext, PartitionStates, call_source, group_error, local_deadline, not_ready, run_all,
};
use crate::queue_options;

/// The settings that were last copied, by queue.
pub(crate) type CopiedSettings = BTreeMap<String, Option<pb::QueueSettings>>;

/// Copies the queues that read one of `topics`. Fails if any of them could not be copied.
pub(crate) async fn sync(
    context: &MirrorContext,
    topics: &[String],
    states: &PartitionStates,
    copied: &mut CopiedSettings,
) -> Result<(), ApiError> {
    let Some(client) = context.source.altair.as_ref().map(|altair| &altair.client) else { return Ok(()) };
    let admin = client.queues();
    let exported = call_source(admin.export().map_err(ClientError::into_api)).await?;
    let (mut queues, requiring_topic_read) =
        (exported.queues, BTreeSet::from_iter(exported.requiring_topic_read));
    queues.retain(|queue| !queue.name.starts_with(INTERNAL_PREFIX) && reads_any(queue, topics));
    let (image, mirror) = (context.image(), context.mirror()?);
    queues.retain(|queue| !mirror.excluded_groups.contains(&queue.name));
    let (mut owned, mut conflict) = (BTreeMap::<String, bool>::new(), Ok(()));
    for queue in &queues {
        let local = image.queues.get(&GroupId(queue.name.clone()));
        if let Some(local) = local.filter(|_| !mirror.queues.contains_key(&queue.name))
            && let Err(error) = adopt(context, local, topics).await
        {
            conflict = Err(group_error(&format!("queue {:?}", queue.name), error));
            continue;
        }
        // A subscription has new secrets and lacks its headers, so only the operator resumes it.
        let is_push = queue.settings.as_ref().is_some_and(|settings| settings.push.is_some());
        let is_running = queue.paused.is_empty() || queue.paused == SEALED_PAUSE_REASON;
        owned.insert(queue.name.clone(), is_running && !is_push);
    }
    queues.retain(|queue| owned.contains_key(&queue.name));
    queues.sort_by(|a, b| a.name.cmp(&b.name));
    *copied = owned.keys().map(|name| (name.clone(), copied.remove(name).flatten())).collect_map();
    // A queue whose topics are all stopped is no longer copied, but a failover must still resume it.
    for (name, resumes) in &mirror.queues {
        let local = image.queues.get(&GroupId(name.clone()));
        if local.is_some_and(|local| !topics.iter().any(|topic| local.settings.topics.covers(topic))) {
            owned.entry(name.clone()).or_insert(*resumes);
        }
    }
    if owned != mirror.queues {
        context.apply(MirrorChange::SetQueues(owned)).await?;
    }
    let mut details = BTreeMap::new();
    if !queues.is_empty() {
        details = call_source(admin.resource_details().map_err(ClientError::into_api)).await?.queues;
    }
    let mut requests = Vec::new();
    for (queue, copied) in queues.iter().zip(copied.values_mut()) {
        let details: pb::ResourceDetails = details.remove(&queue.name).unwrap_or_default();
        let set_by = details.set_by.filter(|_| image.feature_level >= feature_level::SET_BY);
        let mut options = details.options.unwrap_or_default();
        let has_topic = |topic: &str| image.topic(topic).is_some();
        let options_result = queue_options::remove_unavailable(&mut options, image.feature_level, has_topic);
        // Below the feature level, the queue is still copied. It gains the requirement once the level is raised.
        let requires_topic_read = requiring_topic_read.contains(&queue.name)
            && image.feature_level >= feature_level::INHERITED_TOPIC_READ;
        requests.push(async move {
            let copy = async {
                check_url_is_complete(queue)?;
                copy_settings(context, queue, requires_topic_read, set_by, &options, copied).await?;
                copy_progress(context, client, queue, states).await
            };
            copy.await
                .and(options_result)
                .map_err(|error| group_error(&format!("queue {:?}", queue.name), error))
        });
    }
    run_all(requests).await.and(conflict)
}

/// The source shortens the URL of a webhook that the caller may not describe.
fn check_url_is_complete(queue: &pb::QueueDescription) -> Result<(), ApiError> {
    let url = queue.settings.as_ref().and_then(|settings| settings.push.as_ref()?.url.as_ref());
    if url.is_some_and(|url| url.ends_with('…')) {
        let message = "its URL is hidden; grant the mirror's user describe on the subscription";
        return Err(ApiError::new(ErrorCode::Denied, message));
    }
    Ok(())
}

fn reads_any(queue: &pb::QueueDescription, topics: &[String]) -> bool {
    let mut subscribed = queue.settings.iter().flat_map(|settings| &settings.topics);
    subscribed.any(|text| match TopicPattern::is_pattern(text) {
        true => {
            TopicPattern::parse(text).is_ok_and(|pattern| topics.iter().any(|topic| pattern.matches(topic)))
        }
        false => topics.contains(text),
    })
}

/// Pauses a queue that this cluster already has, as after a failback, so that the mirror can take it over.
async fn adopt(context: &MirrorContext, local: &QueueDefinition, topics: &[String]) -> Result<(), ApiError> {
    if !topics.iter().any(|topic| local.settings.topics.covers(topic)) {
        let message = "this cluster has a queue with the same name that reads other topics";
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }
    let request = PauseQueueRequest { name: local.name.0.clone(), paused: true };
    context.api.queues.pause_queue(&context.local_request()?, request).await.map(drop)
}

async fn copy_settings(
    context: &MirrorContext,
    queue: &pb::QueueDescription,
    requires_topic_read: bool,
    set_by: Option<String>,
    options: &pb::QueueOptions,
    copied: &mut Option<pb::QueueSettings>,
) -> Result<(), ApiError> {
    let local = context.image().queues.get(&GroupId(queue.name.clone())).cloned();
    let source = QueueSettingsUpdate::from(queue.settings.clone().unwrap_or_default());
    let push = source.push.map(|push| PushSettingsUpdate {
        // The source does not reveal header values.
        headers: None,
        // The options were read later, and a queue has only one rate.
        rate: push.rate.filter(|_| options.rate.is_none()),
        ..push
    });
    let update = QueueSettingsUpdate {
        start: None,
        push,
        // An empty text removes the option from the copy.
        rate: Some(options.rate.clone().unwrap_or_default()),
        log_topic: Some(options.log_topic.clone().unwrap_or_default()),
        requires_topic_read,
        source_set_by: set_by.clone(),
        ..source
    };
    let request = PutQueueRequest { name: queue.name.clone(), update, dry_run: false };
    match local {
        None => drop(context.api.queues.create_paused_queue(&context.local_request()?, request).await?),
        Some(local) if local.settings.paused.is_none() => {
            return Err(ApiError::new(
                ErrorCode::InvalidRequest,
                "the queue was resumed in the target cluster; pause the queue there so that the mirror can \
                 update the queue",
            ));
        }
        Some(local)
            if *copied == queue.settings
                && queue_options::are_applied(options, &local.settings)
                && (set_by.is_none() || set_by == local.settings.set_by)
                && (local.settings.requires_topic_read() || !requires_topic_read) => {}
        Some(_) => drop(context.api.queues.update_queue(&context.local_request()?, request).await?),
    }
    copied.clone_from(&queue.settings);
    Ok(())
}

async fn copy_progress(
    context: &MirrorContext,
    client: &Client,
    queue: &pb::QueueDescription,
    states: &PartitionStates,
) -> Result<(), ApiError> {
    let name = queue.name.as_str();
    // The copy is read first, so that the source can lack one of its acknowledgements only after a reset.
    let copy = context.image().queues.get(&GroupId(name.to_owned())).cloned();
    let copy = copy.ok_or_else(|| not_ready("the queue does not exist in this cluster yet"))?;
    let local = context.api.queues.partition_progress(copy, local_deadline()).await;
    let (admin, request) = (client.queues(), pb::QueueProgressRequest { name: name.to_owned() });
    let source = call_source(admin.progress(request).map_err(ClientError::into_api)).await?;
    let (origin, deadline) =
        (origin_from_proto(context, queue, &source, states), context.local_request()?.deadline);
    context.api.queues.set_queue_origin(name.to_owned(), origin, deadline).await?;
    let mut local = local
        .into_iter()
        .flatten()
        .map(|progress| (progress.topic_partition.clone(), progress))
        .collect_map();
    let mut requests = Vec::new();
    for progress in source.partitions {
        let topic_partition =
            TopicPartition { topic: progress.topic.clone(), partition: PartitionIndex(progress.partition) };
        if !states.0.contains_key(&topic_partition) {
            continue;
        }
        let local = local.remove(&topic_partition);
        requests.push(async move {
            let end = states.get(&topic_partition)?.end.0;
            context.api.queues.copy_queue_progress((context.id, name.to_owned()), local, progress, end).await
        });
    }
    run_all(requests).await
}

/// Updates the stored origin for the partitions in `states`.
fn origin_from_proto(
    context: &MirrorContext,
    queue: &pb::QueueDescription,
    source: &pb::QueueProgressResponse,
    states: &PartitionStates,
) -> QueueOrigin {
    let image = context.image();
    let local = image.queues.get(&GroupId(queue.name.clone()));
    let mut origin = local.map(|local| local.settings.origin.clone()).unwrap_or_default();
    origin.id = queue.original_id.parse().ok().map(QueueId).or(origin.id);
    for progress in &source.partitions {
        let partition =
            TopicPartition { topic: progress.topic.clone(), partition: PartitionIndex(progress.partition) };
        let (Ok(state), Some(topic)) = (states.get(&partition), image.topic(&progress.topic)) else {
            continue;
        };
        // After a failover, the offsets beyond the copy belong to new records.
        let end = progress.unfinished.as_ref().map_or(0, |records| records.expired_end).min(state.end.0);
        let ends = origin.expired_ends.entry(topic.id).or_default();
        if end > progress.floor {
            ends.insert(progress.partition, end);
        } else {
            ends.remove(&progress.partition);
        }
    }
    origin.expired_ends.retain(|topic, ends| !ends.is_empty() && image.topic_by_id(*topic).is_some());
    origin
}
