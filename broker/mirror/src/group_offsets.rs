//! Copies the committed offsets of consumer groups.

use std::collections::BTreeMap;

use api::{KafkaCommitRequest, PartitionCommit};
use disk::mutant::{self, Mutant};
use engine::metadata::image::MetadataImage;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, Offset, TopicPartition};

use crate::context::{MirrorContext, PartitionStates, call_source, prefix_error, run_all};
use crate::source::{SourceGroup, SourceGroupOffset};

/// The offsets that were last copied, by group. An offset is copied again only after it has changed, so a
/// commit in this cluster lasts until the group commits in the source.
pub(crate) type CopiedOffsets = BTreeMap<String, BTreeMap<TopicPartition, Offset>>;

/// Copies the offsets in the partitions of `states`. Fails if any group could not be copied.
pub(crate) async fn sync(
    context: &MirrorContext,
    topics: &[String],
    states: &PartitionStates,
    copied: &mut CopiedOffsets,
) -> Result<(), ApiError> {
    let groups = call_source(context.source.reader.group_offsets(topics)).await?;
    let mut previous = std::mem::take(copied);
    copied.extend(
        groups
            .iter()
            .map(|group| (group.group_id.clone(), previous.remove(&group.group_id).unwrap_or_default())),
    );
    let by_id: BTreeMap<&String, &SourceGroup> =
        groups.iter().map(|group| (&group.group_id, group)).collect();
    let mut requests = Vec::new();
    for (copied, group) in copied.values_mut().zip(by_id.into_values()) {
        requests.push(async move {
            let result = copy_group(context, group, states, copied).await;
            result.map_err(|error| prefix_error(&format!("the offsets of group {:?}", group.group_id), error))
        });
    }
    run_all(requests).await
}

async fn copy_group(
    context: &MirrorContext,
    group: &SourceGroup,
    states: &PartitionStates,
    copied: &mut BTreeMap<TopicPartition, Offset>,
) -> Result<(), ApiError> {
    let (image, id) = (context.image(), GroupId(group.group_id.clone()));
    let (mut offsets, mut current, mut unavailable) = (Vec::new(), BTreeMap::new(), Ok(()));
    for SourceGroupOffset { partition, offset, metadata } in &group.offsets {
        let offset = match states.get(partition) {
            Ok(_) if mutant::is_active(Mutant::CopiedOffsetUnclamped) => Offset(*offset),
            Ok(state) => state.end.min(Offset(*offset)),
            Err(error) => {
                unavailable = Err(error);
                continue;
            }
        };
        current.insert(partition.clone(), offset);
        // The source's leader epochs have no meaning in this cluster.
        let commit = PartitionCommit {
            topic_partition: partition.clone(),
            offset,
            leader_epoch: None,
            metadata: metadata.clone(),
        };
        if is_due(&image, &id, &commit, copied) {
            offsets.push(commit);
        }
    }
    if !offsets.is_empty() {
        // Unlike a native commit, a Kafka commit can lower an offset. Both fail while the group has members.
        let request = KafkaCommitRequest { group: id.0, identity: None, offsets };
        match context.api.groups.commit_kafka_offsets(&context.local_request()?, request).await {
            Ok(mut rejected) => rejected.pop().map_or(Ok(()), |rejected| Err(rejected.error))?,
            Err(error) if error.code == ErrorCode::UnknownMember => {
                return Err(ApiError::new(
                    error.code,
                    "the group has active members in the target cluster; stop them",
                ));
            }
            Err(error) => return Err(error),
        }
    }
    *copied = current;
    unavailable
}

fn is_due(
    image: &MetadataImage,
    group: &GroupId,
    commit: &PartitionCommit,
    copied: &BTreeMap<TopicPartition, Offset>,
) -> bool {
    let partition = &commit.topic_partition;
    let offsets = image.consumer_groups.get(group).zip(image.topic(&partition.topic));
    let local = offsets.and_then(|(group, topic)| group.offsets.get(&topic.id)?.get(&partition.partition));
    local.is_none_or(|local| {
        let differs = local.offset != commit.offset || local.metadata != commit.metadata;
        differs && copied.get(partition) != Some(&commit.offset)
    })
}
