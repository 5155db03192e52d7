//! Restores the offsets of consumer groups and the progress of queues in a restored topic.
//!
//! This happens while the topic is still closed to clients, so a group that outlived the topic resumes at the
//! right offset once the restore completes.

use std::collections::BTreeSet;

use client::{Client, ClientError};
use wire::api_error::ApiError;
use wire::pb;

use crate::groups::{reads, settings_out};
use crate::manifest::{GroupCopy, PartitionCopy, ProgressCopy, QueueCopy, Run};

/// Maximum number of settled records above the floor that one request reports.
const DONE_AT_ONCE: u64 = 100_000;

/// Restores the positions of the groups and queues that consume one restored topic.
pub(crate) struct Places<'a> {
    pub(crate) client: &'a Client,
    /// The manifest that holds the saved groups and queues.
    pub(crate) run: &'a Run,
    /// The topic's name in the backup. `target_topic` is its name in the cluster.
    pub(crate) was: &'a str,
    pub(crate) is: &'a str,
    pub(crate) partitions: &'a [PartitionCopy],
    /// Whether to restore consumer groups too. A group that reads the topic under its original name would lag
    /// forever in a renamed copy.
    pub(crate) has_groups: bool,
}

impl Places<'_> {
    /// Restores all groups and queues, and returns notes for the operator.
    pub(crate) async fn put_back(&self) -> Result<Vec<String>, ApiError> {
        let mut notes = Vec::new();
        for (group, offsets) in self.groups() {
            if !self.has_groups {
                notes.push(format!(
                    "offsets of consumer groups such as {} were not restored; use --groups to restore \
                         them in {}",
                    group.name, self.is
                ));
                break;
            }
            self.commit(group, offsets).await?;
        }
        let live: BTreeSet<String> = self.live_queues().await?.into_iter().map(|queue| queue.name).collect();
        for queue in self.run.queues.iter().filter(|queue| reads(&queue.settings.topics, self.was)) {
            if self.is != self.was && !reads(&queue.settings.topics, self.is) {
                notes.push(format!("queue {} does not consume {} and was not changed", queue.name, self.is));
                continue;
            }
            let is_new = !live.contains(&queue.name);
            if is_new {
                match self.create(queue).await {
                    Ok(()) => {}
                    Err(error) if !error.retriable() && error.definite() => {
                        notes.push(format!("queue {} was not restored: {error:#}", queue.name));
                        continue;
                    }
                    Err(error) => return Err(error),
                }
            }
            for progress in queue.progress.iter().filter(|progress| progress.topic == self.was) {
                self.set_progress(&queue.name, progress).await?;
            }
            match &queue.settings.push {
                // The route may already have written records that it read after the backup to its target
                // topic.
                Some(push) if is_new && push.url.starts_with("topic:") => notes.push(format!(
                    "subscription {0}, which writes to another topic, is paused. To resume it: \
                     altair-cli sub resume {0}",
                    queue.name
                )),
                Some(push) if is_new => {
                    let headers = match push.headers.is_empty() {
                        true => String::new(),
                        false => format!(", and set its headers {} again", push.headers.join(", ")),
                    };
                    notes.push(format!(
                        "subscription {0} is paused and has a new secret. Configure the secret on its \
                         endpoint{headers}: altair-cli sub rotate-secret {0}; altair-cli sub resume {0}",
                        queue.name
                    ));
                }
                None if is_new && !queue.paused => {
                    let request = pb::PauseQueueRequest { name: queue.name.clone(), paused: false };
                    self.client.queues().pause_queue(request).await.map_err(ClientError::into_api)?;
                }
                _ => {}
            }
        }
        Ok(notes)
    }

    /// Returns the groups that had committed offsets in the topic, with those offsets.
    fn groups(&self) -> impl Iterator<Item = (&GroupCopy, Vec<(u32, u64, &str)>)> {
        self.run.groups.iter().filter_map(|group| {
            let offsets = group.offsets.iter().filter(|offset| offset.topic == self.was);
            let offsets: Vec<_> = offsets
                .filter_map(|one| {
                    Some((
                        one.partition,
                        one.offset.min(self.copy(one.partition)?.end),
                        one.metadata.as_str(),
                    ))
                })
                .collect();
            (!offsets.is_empty()).then_some((group, offsets))
        })
    }

    fn copy(&self, partition: u32) -> Option<&PartitionCopy> {
        self.partitions.get(usize::try_from(partition).ok()?)
    }

    /// Lists the queues in the cluster that consume the target topic.
    async fn live_queues(&self) -> Result<Vec<pb::QueueDescription>, ApiError> {
        let listed = self.client.queues().list_queues(pb::ListQueuesRequest::default()).await;
        let mut queues = listed.map_err(ClientError::into_api)?.queues;
        queues
            .retain(|queue| queue.settings.as_ref().is_some_and(|settings| reads(&settings.topics, self.is)));
        Ok(queues)
    }

    async fn commit(&self, group: &GroupCopy, offsets: Vec<(u32, u64, &str)>) -> Result<(), ApiError> {
        let commit = |(partition, offset, metadata): &(u32, u64, &str)| pb::PartitionCommit {
            topic: self.is.to_owned(),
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
        let is_refused = match committed {
            Ok(answer) => !answer.refused.is_empty(),
            Err(error) if !error.code().retriable() => true,
            Err(error) => return Err(error.into_api()),
        };
        if !is_refused {
            return Ok(());
        }
        // The group has active members, and only they may commit. An offset reset is still allowed.
        for (partition, offset, _) in offsets {
            let scope = pb::ResetScope { topic: self.is.to_owned(), partitions: vec![partition] };
            let request = pb::ResetOffsetsRequest {
                group_id: group.name.clone(),
                scope: vec![scope],
                to: Some(pb::reset_offsets_request::To::Offset(offset)),
                dry_run: false,
            };
            self.client.groups().reset_offsets(request).await.map_err(ClientError::into_api)?;
        }
        Ok(())
    }

    /// Creates a queue in the paused state.
    async fn create(&self, queue: &QueueCopy) -> Result<(), ApiError> {
        let settings = Some(settings_out(&queue.settings));
        let request = pb::CreateQueueRequest { name: queue.name.clone(), settings, dry_run: false };
        self.client.queues().create_paused(request).await.map(drop).map_err(ClientError::into_api)
    }

    async fn set_progress(&self, queue: &str, progress: &ProgressCopy) -> Result<(), ApiError> {
        let Some(copy) = self.copy(progress.partition) else { return Ok(()) };
        let floor = progress.floor.clamp(copy.start, copy.end);
        let mut add = false;
        for done in pieces(&progress.done, (floor, copy.end)) {
            let progress = pb::PartitionProgress {
                topic: self.is.to_owned(),
                partition: progress.partition,
                floor,
                done: done.into_iter().flat_map(|(first, end)| [first, end]).collect(),
            };
            let request =
                pb::SetQueueProgressRequest { name: queue.to_owned(), progress: Some(progress), add };
            self.client.queues().set_progress(request).await.map_err(ClientError::into_api)?;
            add = true;
        }
        Ok(())
    }
}

/// Clips `ranges` to the bounds and splits them into chunks of at most [`MAX_SETTLED_PER_REQUEST`] records.
/// Always returns at least one chunk.
fn pieces(ranges: &[(u64, u64)], (floor, limit): (u64, u64)) -> Vec<Vec<(u64, u64)>> {
    let (mut pieces, mut left) = (vec![Vec::new()], DONE_AT_ONCE);
    for &(first, end) in ranges {
        let (mut first, end) = (first.max(floor), end.min(limit));
        while first < end {
            if left == 0 {
                pieces.push(Vec::new());
                left = DONE_AT_ONCE;
            }
            let next = end.min(first + left);
            pieces.last_mut().into_iter().for_each(|piece| piece.push((first, next)));
            left -= next - first;
            first = next;
        }
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_done_fits_into_requests() {
        assert_eq!(pieces(&[], (0, 9)), [vec![]]);
        assert_eq!(pieces(&[(2, 4), (6, 12), (20, 30)], (3, 10)), [vec![(3, 4), (6, 10)]]);
        let many = pieces(&[(1, 5), (10, 250_000)], (0, u64::MAX));
        assert_eq!(many, [vec![(1, 5), (10, 100_006)], vec![(100_006, 200_006)], vec![(200_006, 250_000)]]);
    }
}
