//! Copies the committed offsets of consumer groups. The source's offsets replace any that a group has
//! committed in this cluster, so that a test read of the copy does not make it skip records after a failover.

use std::collections::BTreeMap;

use api::{DeleteOffsetsRequest, KafkaCommitRequest, PartitionCommit};
use engine::group::RESET_TO_EARLIEST;
use mutant::Mutant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, Offset, TopicPartition};

use crate::context::{MirrorContext, PartitionStates, call_source, group_error, run_all};
use crate::source::{GroupOffsetQuery, SourceGroup, SourceGroupOffset};

/// Copies the offsets in the partitions of `states`. Fails if any group could not be copied.
pub(crate) async fn sync(
    context: &MirrorContext,
    states: &PartitionStates,
    require_stable: bool,
) -> Result<(), ApiError> {
    let mut topics = BTreeMap::<String, u32>::new();
    for partition in states.0.keys() {
        *topics.entry(partition.topic.clone()).or_default() += 1;
    }
    let query =
        GroupOffsetQuery { topics, excluded: context.mirror()?.excluded_groups.clone(), require_stable };
    let groups = call_source(context.source.reader.group_offsets(&query)).await?;
    let mut requests = Vec::new();
    for group in &groups {
        requests.push(async move {
            let result = copy_group(context, group, states).await;
            result.map_err(|error| group_error(&format!("the offsets of group {:?}", group.group_id), error))
        });
    }
    run_all(requests).await
}

async fn copy_group(
    context: &MirrorContext,
    group: &SourceGroup,
    states: &PartitionStates,
) -> Result<(), ApiError> {
    let (mut local, mut offsets, mut unavailable) =
        (local_offsets(context, &group.group_id), Vec::new(), Ok(()));
    for SourceGroupOffset { partition, offset, metadata } in &group.offsets {
        let committed = local.remove(partition);
        let offset = match states.get(partition) {
            Ok(state) if Offset(*offset) == RESET_TO_EARLIEST => state.log_start,
            Ok(_) if mutant::is_active(Mutant::CopiedOffsetUnclamped) => Offset(*offset),
            Ok(state) => state.end.min(Offset(*offset)),
            Err(error) => {
                unavailable = Err(error);
                continue;
            }
        };
        // The source's leader epochs have no meaning in this cluster.
        let commit = PartitionCommit {
            topic_partition: partition.clone(),
            offset,
            leader_epoch: None,
            metadata: metadata.clone(),
        };
        if committed != Some((offset, metadata.clone())) {
            offsets.push(commit);
        }
    }
    if !offsets.is_empty() {
        // Unlike a native commit, a Kafka commit can lower an offset. Both fail while the group has members.
        let request = KafkaCommitRequest { group: group.group_id.clone(), offsets, ..Default::default() };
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
    let partitions: Vec<_> = local.into_keys().filter(|partition| states.0.contains_key(partition)).collect();
    if !partitions.is_empty() {
        let request =
            DeleteOffsetsRequest { group: group.group_id.clone(), partitions, allow_partial: false };
        context.api.groups.delete_offsets(&context.local_request()?, request).await?;
    }
    unavailable
}

/// Returns the offsets that a group has in this cluster, with their metadata.
fn local_offsets(context: &MirrorContext, group: &str) -> BTreeMap<TopicPartition, (Offset, String)> {
    let (image, mut local) = (context.image(), BTreeMap::new());
    let Some(group) = image.consumer_groups.get(&GroupId(group.to_owned())) else { return local };
    for (id, offsets) in &group.offsets {
        let Some(topic) = image.topic_by_id(*id).filter(|topic| topic.deleted_ms.is_none()) else { continue };
        local.extend(offsets.iter().map(|(index, committed)| {
            let partition = TopicPartition { topic: topic.name.clone(), partition: *index };
            (partition, (committed.offset, committed.metadata.clone()))
        }));
    }
    local
}
