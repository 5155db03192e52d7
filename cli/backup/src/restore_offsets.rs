//! Restores the offsets of consumer groups and the progress of queues in a restored topic.
//!
//! This happens while the topic is still closed to clients, so a group that outlived the topic resumes at the
//! right offset once the restore completes.

use std::collections::BTreeSet;

use client::{Client, ClientError};
use futures::{TryStreamExt, stream};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::group_positions::{options_to_proto, settings_to_proto, subscribes_to};
use crate::manifest_format::{
    GroupBackup, PartitionBackup, QueueBackup, QueueProgressBackup, RunManifest, WebhookBackup,
};
use crate::target_topic::RestoreStage;

/// Maximum number of settled records above the floor that one request reports.
const MAX_SETTLED_PER_REQUEST: u64 = 100_000;

const MAX_CONCURRENT_COMMITS: usize = 64;

/// Restores the positions of the groups and queues that consume one restored topic.
pub(crate) struct OffsetRestorer<'a> {
    pub(crate) client: &'a Client,
    /// The manifest that holds the saved groups and queues.
    pub(crate) run: &'a RunManifest,
    /// The topic's name in the backup. `target_topic` is its name in the cluster.
    pub(crate) source_topic: &'a str,
    pub(crate) target_topic: &'a str,
    pub(crate) partitions: &'a [PartitionBackup],
    /// Whether to restore consumer groups too. A group that reads the topic under its original name would lag
    /// forever in a renamed copy.
    pub(crate) include_groups: bool,
}

impl OffsetRestorer<'_> {
    /// Restores all groups and queues, and returns notes for the operator.
    pub(crate) async fn restore(&self) -> Result<Vec<String>, ApiError> {
        let mut notes = Vec::new();
        if self.include_groups {
            let commit = |(group, offsets)| self.commit(group, offsets);
            let groups = stream::iter(Vec::from_iter(self.groups().map(Ok)));
            groups.try_for_each_concurrent(MAX_CONCURRENT_COMMITS, commit).await?;
        } else if let Some((group, _)) = self.groups().next() {
            notes.push(format!(
                "offsets of consumer groups such as {} were not restored; use --groups to restore the \
                 offsets for topic {}",
                group.name, self.target_topic
            ));
        }
        let existing: BTreeSet<String> =
            self.existing_queues().await?.into_iter().map(|queue| queue.name).collect();
        for queue in
            self.run.queues.iter().filter(|queue| subscribes_to(&queue.settings.topics, self.source_topic))
        {
            if self.target_topic != self.source_topic
                && !subscribes_to(&queue.settings.topics, self.target_topic)
            {
                notes.push(format!(
                    "queue {} does not consume {} and was not changed",
                    queue.name, self.target_topic
                ));
                continue;
            }
            let is_new = !existing.contains(&queue.name);
            let mut losses = Vec::new();
            if is_new {
                match self.create_paused_queue(queue).await {
                    Ok(found) => losses = found,
                    Err(error) if !error.retriable() && error.definite() => {
                        notes.push(format!("queue {} was not restored: {error:#}", queue.name));
                        continue;
                    }
                    Err(error) => return Err(error),
                }
            }
            for progress in queue.progress.iter().filter(|progress| progress.topic == self.source_topic) {
                self.set_progress(&queue.name, progress).await?;
            }
            match &queue.settings.push {
                Some(push) if is_new => notes.push(new_subscription_note(&queue.name, push)),
                None if is_new && !queue.paused && losses.is_empty() => {
                    let request = pb::PauseQueueRequest { name: queue.name.clone(), paused: false };
                    self.client.queues().pause_queue(request).await.map_err(ClientError::into_api)?;
                }
                _ => {}
            }
            notes.extend(losses);
        }
        Ok(notes)
    }

    /// Returns notes on the queues that an earlier attempt may have left paused, or failed to create for a topic that
    /// it has opened. They are not changed, because an operator may have paused or deleted them instead.
    pub(crate) async fn describe_unfinished_queues(
        &self,
        stage: RestoreStage,
    ) -> Result<Vec<String>, ApiError> {
        let existing = self.existing_queues().await?;
        let describe = |QueueBackup { name, settings, paused, .. }: &QueueBackup| {
            let Some(queue) = existing.iter().find(|queue| queue.name == *name) else {
                return (stage == RestoreStage::Opened && subscribes_to(&settings.topics, self.source_topic)).then(|| {
                    format!("queue {name} does not exist: an earlier attempt could not restore it, or it was deleted")
                });
            };
            match &settings.push {
                _ if queue.paused.is_empty() => None,
                Some(push) => Some(format!(
                    "an earlier attempt may have created {name}. If so, check its settings; {}",
                    new_subscription_note(name, push)
                )),
                None if *paused => None,
                None => Some(format!(
                    "queue {name} is paused, possibly by an earlier attempt. Check its settings, then: \
                     altair-cli group resume {name}"
                )),
            }
        };
        Ok(self.run.queues.iter().filter_map(describe).collect())
    }

    /// Returns the groups that had committed offsets in the topic, with those offsets.
    fn groups(&self) -> impl Iterator<Item = (&GroupBackup, Vec<(u32, u64, &str)>)> {
        self.run.groups.iter().filter_map(|group| {
            let offsets = group.offsets.iter().filter(|offset| offset.topic == self.source_topic);
            let offsets: Vec<_> = offsets
                .filter_map(|saved| {
                    Some((
                        saved.partition,
                        saved.offset.min(self.partition_backup(saved.partition)?.end),
                        saved.metadata.as_str(),
                    ))
                })
                .collect();
            (!offsets.is_empty()).then_some((group, offsets))
        })
    }

    fn partition_backup(&self, partition: u32) -> Option<&PartitionBackup> {
        self.partitions.get(usize::try_from(partition).ok()?)
    }

    /// Lists the queues in the cluster that consume the target topic.
    async fn existing_queues(&self) -> Result<Vec<pb::QueueDescription>, ApiError> {
        let listed = self.client.queues().list_queues(pb::ListQueuesRequest::default()).await;
        let mut queues = listed.map_err(ClientError::into_api)?.queues;
        queues.retain(|queue| {
            queue.settings.as_ref().is_some_and(|settings| subscribes_to(&settings.topics, self.target_topic))
        });
        Ok(queues)
    }

    async fn commit(&self, group: &GroupBackup, offsets: Vec<(u32, u64, &str)>) -> Result<(), ApiError> {
        let commit = |(partition, offset, metadata): &(u32, u64, &str)| pb::PartitionCommit {
            topic: self.target_topic.to_owned(),
            partition: *partition,
            offset: *offset,
            // The saved offsets belong to another cluster's leader epochs.
            leader_epoch: 0,
            metadata: (*metadata).to_owned(),
        };
        let request = pb::CommitOffsetsRequest {
            group_id: group.name.clone(),
            partitions: offsets.iter().map(commit).collect(),
            ..Default::default()
        };
        let committed = self.client.groups().commit_offsets(request).await;
        let is_rejected = match committed {
            Ok(response) => !response.refused.is_empty(),
            Err(error) if !error.code().retriable() => true,
            Err(error) => return Err(error.into_api()),
        };
        if !is_rejected {
            return Ok(());
        }
        // The group has active members, and only they may commit. A reset is allowed unless Kafka
        // members would overwrite it.
        let request = pb::FetchOffsetsRequest {
            group_id: group.name.clone(),
            linearizable: true,
            ..Default::default()
        };
        // If the offsets cannot be read, the reset decides.
        let current = self.client.groups().fetch_offsets(request).await.unwrap_or_default().partitions;
        let current = current.iter().filter(|committed| committed.topic == self.target_topic);
        let current = BTreeSet::from_iter(current.map(|committed| (committed.partition, committed.offset)));
        for (partition, offset, _) in offsets {
            if current.contains(&(partition, Some(offset))) {
                continue;
            }
            let scope = pb::ResetScope { topic: self.target_topic.to_owned(), partitions: vec![partition] };
            let request = pb::ResetOffsetsRequest {
                group_id: group.name.clone(),
                scope: vec![scope],
                to: Some(pb::reset_offsets_request::To::Offset(offset)),
                dry_run: false,
            };
            self.client.groups().reset_offsets(request).await.map_err(|error| {
                let error = error.into_api();
                let message =
                    format!("cannot restore the offsets of group {:?}: {}", group.name, error.message);
                ApiError { message, ..error }
            })?;
        }
        Ok(())
    }

    /// Creates a queue in the paused state. Returns notes about the settings that it lacks. If
    /// there are any, the queue must stay paused.
    async fn create_paused_queue(&self, queue: &QueueBackup) -> Result<Vec<String>, ApiError> {
        let (name, mut losses) = (&queue.name, Vec::new());
        let mut request = pb::PutQueueRequest::default();
        request.name.clone_from(name);
        request.settings = Some(settings_to_proto(&queue.settings));
        request.options = options_to_proto(&queue.settings);
        (request.paused, request.requires_topic_read) = (true, queue.requires_topic_read);
        while let Err(error) = self.client.queues().put_queue(request.clone()).await {
            if error.code() == ErrorCode::UnknownTopic
                && let Some(topic) = request.options.as_mut().and_then(|options| options.log_topic.take())
            {
                losses.push(format!(
                    "subscription {name} has no delivery log, because its log topic {topic} does not exist"
                ));
                continue;
            }
            if ![ErrorCode::NotSupported, ErrorCode::UnsupportedVersion].contains(&error.code()) {
                return Err(error.into_api());
            }
            if let Some(options) = request.options.take() {
                let rate = options.rate.map(|rate| format!("its rate {rate}"));
                let log_topic = options.log_topic.map(|topic| format!("its log topic {topic}"));
                let missing = Vec::from_iter(rate.into_iter().chain(log_topic)).join(" and ");
                losses.push(format!(
                    "queue {name} is paused and lacks {missing}, because this cluster is not fully upgraded. \
                     Finish the upgrade, update the queue, and then resume it"
                ));
            } else if !std::mem::take(&mut request.requires_topic_read) {
                return Err(error.into_api());
            } else if queue.settings.push.is_none() {
                losses.push(format!(
                    "queue {0} is paused, because this cluster is not fully upgraded and cannot require its \
                     workers to have permission to read its topics. Check who can read the group, then: \
                     altair-cli group resume {0}",
                    queue.name
                ));
            }
        }
        Ok(losses)
    }

    async fn set_progress(&self, queue: &str, progress: &QueueProgressBackup) -> Result<(), ApiError> {
        let Some(backup) = self.partition_backup(progress.partition) else { return Ok(()) };
        let floor = progress.floor.clamp(backup.start, backup.end);
        let mut add = false;
        // The queue acknowledges a gap when it reads it.
        let done: Vec<_> = progress.done.iter().flat_map(|range| backup.without_gaps(*range)).collect();
        for done in chunk_ranges(&done, floor, backup.end) {
            let progress = pb::PartitionProgress {
                topic: self.target_topic.to_owned(),
                partition: progress.partition,
                floor,
                done: done.into_iter().flat_map(|(first, end)| [first, end]).collect(),
                unfinished: None,
            };
            let request =
                pb::SetQueueProgressRequest { name: queue.to_owned(), progress: Some(progress), add };
            self.client.queues().set_progress(request).await.map_err(ClientError::into_api)?;
            add = true;
        }
        Ok(())
    }
}

/// Explains how to put a restored subscription into use.
fn new_subscription_note(name: &str, push: &WebhookBackup) -> String {
    // The route may already have written records that it read after the backup to its target topic.
    if push.url.starts_with("topic:") {
        return format!(
            "subscription {name}, which writes to another topic, is paused. To resume it: \
             altair-cli sub resume {name}"
        );
    }
    let headers = match push.headers.is_empty() {
        true => String::new(),
        false => format!(", and set the subscription's custom headers {} again", push.headers.join(", ")),
    };
    format!(
        "subscription {name} is paused and has a new secret. Configure the secret on the webhook \
         endpoint{headers}: altair-cli sub rotate-secret {name}; altair-cli sub resume {name}"
    )
}

/// Clips `ranges` to the bounds and splits them into chunks of at most [`MAX_SETTLED_PER_REQUEST`] records.
/// Always returns at least one chunk.
fn chunk_ranges(ranges: &[(u64, u64)], floor: u64, limit: u64) -> Vec<Vec<(u64, u64)>> {
    let (mut chunks, mut remaining) = (vec![Vec::new()], MAX_SETTLED_PER_REQUEST);
    for &(first, end) in ranges {
        let (mut first, end) = (first.max(floor), end.min(limit));
        while first < end {
            if remaining == 0 {
                chunks.push(Vec::new());
                remaining = MAX_SETTLED_PER_REQUEST;
            }
            let next = end.min(first + remaining);
            chunks.last_mut().into_iter().for_each(|chunk| chunk.push((first, next)));
            remaining -= next - first;
            first = next;
        }
    }
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settled_ranges_are_split_to_fit_requests() {
        assert_eq!(chunk_ranges(&[], 0, 9), [vec![]]);
        assert_eq!(chunk_ranges(&[(2, 4), (6, 12), (20, 30)], 3, 10), [vec![(3, 4), (6, 10)]]);
        let chunks = chunk_ranges(&[(1, 5), (10, 250_000)], 0, u64::MAX);
        assert_eq!(chunks, [vec![(1, 5), (10, 100_006)], vec![(100_006, 200_006)], vec![(200_006, 250_000)]]);
    }
}
