//! Reads the offsets of consumer groups and the progress of queues for the topics of a backup.
//!
//! Positions are read before the partitions' end offsets, so that no position lies beyond the copied records.

use std::collections::{BTreeMap, BTreeSet};

use client::{Client, ClientError};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::topic_name::INTERNAL_PREFIX;
use wire::topic_pattern::TopicPattern;

use crate::manifest_format::{
    GroupBackup, OffsetBackup, QueueBackup, QueueProgressBackup, QueueSettingsBackup, WebhookBackup,
};

/// Fetches all consumer groups that have a committed offset in one of `topics`.
pub(crate) async fn fetch_groups(
    client: &Client,
    topics: &BTreeSet<&str>,
) -> Result<Vec<GroupBackup>, ApiError> {
    let admin = client.groups();
    let listed = admin.list_groups(pb::ListGroupsRequest::default()).await.map_err(ClientError::into_api)?;
    let mut backups = Vec::new();
    for group in listed
        .groups
        .into_iter()
        .filter(|group| group.topics.iter().any(|name| topics.contains(name.as_str())))
    {
        let request = pb::FetchOffsetsRequest {
            group_id: group.group_id.clone(),
            linearizable: true,
            ..Default::default()
        };
        let fetched = match admin.fetch_offsets(request).await {
            Ok(fetched) => fetched,
            // The group was deleted in the meantime, or it is a queue.
            Err(error) if [ErrorCode::UnknownGroup, ErrorCode::GroupModeDiffers].contains(&error.code()) => {
                continue;
            }
            Err(error) => return Err(error.into_api()),
        };
        let mut offsets = Vec::new();
        for fetched in
            fetched.partitions.into_iter().filter(|fetched| topics.contains(fetched.topic.as_str()))
        {
            if let Some(error) = fetched.error {
                return Err(error.into());
            }
            offsets.extend(offset_from_proto(fetched));
        }
        if !offsets.is_empty() {
            backups.push(GroupBackup { name: group.group_id, paused: group.paused, offsets });
        }
    }
    Ok(backups)
}

pub(crate) fn offset_from_proto(committed: pb::CommittedOffset) -> Option<OffsetBackup> {
    let pb::CommittedOffset { topic, partition, offset, metadata, time_ms, .. } = committed;
    Some(OffsetBackup { topic, partition, offset: offset?, metadata, committed_ms: time_ms })
}

/// Fetches all queues that consume one of `topics`.
pub(crate) async fn fetch_queues(
    client: &Client,
    topics: &BTreeSet<&str>,
) -> Result<Vec<QueueBackup>, ApiError> {
    let admin = client.queues();
    let listed = admin.export().await.map_err(ClientError::into_api)?;
    let requiring_topic_read = BTreeSet::from_iter(listed.requiring_topic_read);
    let mut details = admin.resource_details().await.map_err(ClientError::into_api)?.queues;
    let mut backups = Vec::new();
    for queue in listed.queues.into_iter().filter(|queue| !queue.name.starts_with(INTERNAL_PREFIX)) {
        let settings = queue.settings.unwrap_or_default();
        if !topics.iter().any(|topic| subscribes_to(&settings.topics, topic)) {
            continue;
        }
        let request = pb::QueueProgressRequest { name: queue.name.clone() };
        let progress = match admin.progress(request).await {
            Ok(progress) => progress,
            Err(error) if error.code() == ErrorCode::UnknownGroup => continue,
            Err(error) => return Err(error.into_api()),
        };
        let progress =
            progress.partitions.into_iter().filter(|partition| topics.contains(partition.topic.as_str()));
        let options = details.remove(&queue.name).and_then(|details| details.options).unwrap_or_default();
        backups.push(QueueBackup {
            requires_topic_read: requiring_topic_read.contains(&queue.name),
            name: queue.name,
            paused: !queue.paused.is_empty(),
            settings: settings_from_proto(settings, options),
            progress: progress.map(progress_from_proto).collect(),
        });
    }
    Ok(backups)
}

/// Returns true if a queue with these topic names and patterns consumes `topic`.
pub(crate) fn subscribes_to(patterns: &[String], topic: &str) -> bool {
    patterns.iter().any(|text| match TopicPattern::is_pattern(text) {
        true => TopicPattern::parse(text).is_ok_and(|pattern| pattern.matches(topic)),
        false => text == topic,
    })
}

fn progress_from_proto(progress: pb::PartitionProgress) -> QueueProgressBackup {
    let pb::PartitionProgress { topic, partition, floor, done, .. } = progress;
    let (pairs, _) = done.as_chunks::<2>();
    QueueProgressBackup {
        topic,
        partition,
        floor,
        done: pairs.iter().map(|[first, end]| (*first, *end)).collect(),
    }
}

fn settings_from_proto(settings: pb::QueueSettings, options: pb::QueueOptions) -> QueueSettingsBackup {
    let pb::QueueSettings {
        topics,
        mode,
        start: _,
        lease_ms,
        max_attempts,
        backoff_first_ms,
        backoff_most_ms,
        ttl_ms,
        dead_letters,
        filter,
        push,
    } = settings;
    // The options were read later, and a queue has only one rate.
    let push =
        push.map(|push| pb::PushSettings { rate: push.rate.filter(|_| options.rate.is_none()), ..push });
    QueueSettingsBackup {
        topics,
        mode,
        lease_ms,
        max_attempts,
        backoff_first_ms,
        backoff_most_ms,
        ttl_ms,
        dead_letters,
        filter,
        push: push.map(webhook_from_proto),
        rate: options.rate,
        log_topic: options.log_topic,
    }
}

fn webhook_from_proto(push: pb::PushSettings) -> WebhookBackup {
    let pb::PushSettings {
        url,
        headers,
        batch,
        rate,
        timeout_ms,
        only_these_headers: _,
        max_in_flight,
        connect_timeout_ms,
        probe_every_ms,
        decode,
    } = push;
    WebhookBackup {
        url: url.unwrap_or_default(),
        // Only the header names are saved. The values may be secrets, and the broker does not return them.
        headers: headers.into_keys().collect(),
        batch,
        rate,
        timeout_ms,
        max_in_flight,
        connect_timeout_ms,
        probe_every_ms,
        decode,
    }
}

pub(crate) fn settings_to_proto(backup: &QueueSettingsBackup) -> pb::QueueSettings {
    let QueueSettingsBackup {
        topics,
        mode,
        lease_ms,
        max_attempts,
        backoff_first_ms,
        backoff_most_ms,
        ttl_ms,
        dead_letters,
        filter,
        push,
        rate: _,
        log_topic: _,
    } = backup.clone();
    pb::QueueSettings {
        topics,
        mode,
        // Progress is restored separately for each partition. In its other topics, the queue starts like a
        // new queue.
        start: None,
        lease_ms,
        max_attempts,
        backoff_first_ms,
        backoff_most_ms,
        ttl_ms,
        dead_letters,
        filter,
        push: push.map(webhook_to_proto),
    }
}

/// Returns `None` if the queue has no options.
pub(crate) fn options_to_proto(backup: &QueueSettingsBackup) -> Option<pb::QueueOptions> {
    let mut options = pb::QueueOptions::default();
    (options.rate, options.log_topic) = (backup.rate.clone(), backup.log_topic.clone());
    (options != pb::QueueOptions::default()).then_some(options)
}

fn webhook_to_proto(push: WebhookBackup) -> pb::PushSettings {
    let WebhookBackup {
        url,
        headers: _,
        batch,
        rate,
        timeout_ms,
        max_in_flight,
        connect_timeout_ms,
        probe_every_ms,
        decode,
    } = push;
    pb::PushSettings {
        url: Some(url),
        headers: BTreeMap::new(),
        batch,
        rate,
        timeout_ms,
        only_these_headers: false,
        max_in_flight,
        connect_timeout_ms,
        probe_every_ms,
        decode,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn webhook_settings_round_trip_except_headers() {
        let push = pb::PushSettings {
            url: Some("https://shop.example/hook".into()),
            headers: [("authorization".to_owned(), String::new())].into(),
            batch: Some(2),
            rate: Some(3),
            timeout_ms: Some(4_000),
            only_these_headers: true,
            max_in_flight: Some(5),
            connect_timeout_ms: Some(600),
            probe_every_ms: Some(0),
            decode: Some(true),
        };
        let settings = pb::QueueSettings { push: Some(push.clone()), ..Default::default() };
        let backup = settings_from_proto(settings, pb::QueueOptions::default());
        assert_eq!(backup.push.as_ref().unwrap().headers, ["authorization"], "header names are saved");
        let expected = pb::PushSettings { headers: BTreeMap::new(), only_these_headers: false, ..push };
        assert_eq!(settings_to_proto(&backup).push, Some(expected));
    }

    #[test]
    fn options_round_trip_and_are_optional_in_a_manifest() {
        let read = |json: &str| options_to_proto(&serde_json::from_str(json).unwrap());
        let mut options = pb::QueueOptions::default();
        (options.rate, options.log_topic) = (Some("5/m".into()), Some("log".into()));
        let backup = settings_from_proto(pb::QueueSettings::default(), options.clone());
        assert_eq!(read(&serde_json::to_string(&backup).unwrap()), Some(options));
        assert_eq!(read(r#"{"topics":["orders"]}"#), None);
    }
}
