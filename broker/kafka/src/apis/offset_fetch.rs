//! `OffsetFetch`: returns the committed offsets of consumer groups.

use std::collections::{BTreeMap, BTreeSet};

use api::{CommittedOffset, FetchOffsetsRequest};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicPartition};

use crate::error_code_mapping::{self, NONE, UNKNOWN_TOPIC_ID};
use crate::offset_topics::{OffsetTopic, TOPIC_ID_MIN_VERSION, resolve_names, topic_id};
use crate::request_context::{KafkaRequestContext, deduplicate, run_concurrently};

messages! {
    struct Request {
        group_id: String = ..=7;
        topics: Option<Vec<OffsetTopic<i32>>> = ..=7;
        groups: Vec<OffsetFetchRequestGroup> = 8..;
        require_stable: bool = 7..;
    }

    struct OffsetFetchRequestGroup {
        group_id: String = ..;
        member_id: Option<String> = 9..;
        member_epoch: i32 = 9.. => -1;
        topics: Option<Vec<OffsetTopic<i32>>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = 3..;
        topics: Vec<OffsetTopic<OffsetFetchResponsePartition>> = ..=7;
        error_code: i16 = 2..=7;
        groups: Vec<GroupResponse> = 8..;
    }

    struct OffsetFetchResponsePartition {
        partition_index: i32 = ..;
        committed_offset: i64 = ..;
        committed_leader_epoch: i32 = 5.. => -1;
        metadata: Option<String> = ..;
        error_code: i16 = ..;
    }

    struct GroupResponse {
        group_id: String = ..;
        topics: Vec<OffsetTopic<OffsetFetchResponsePartition>> = ..;
        error_code: i16 = ..;
    }
}

/// First version in which one request can query several groups.
pub const BATCH_MIN_VERSION: i16 = 8;
/// Maximum number of partitions per internal offset query.
const MAX_PARTITIONS_PER_QUERY: usize = 10_000;
/// First version with a group-level error code. Earlier versions repeat the error for each partition.
const GROUP_ERROR_MIN_VERSION: i16 = 2;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    if call.version >= BATCH_MIN_VERSION {
        let mut seen = BTreeSet::new();
        let groups = request.groups.into_iter().filter(|group| seen.insert(group.group_id.clone()));
        let groups =
            run_concurrently(groups.map(|group| fetch_group(&call, group, request.require_stable))).await;
        return Response { groups, ..Default::default() };
    }
    let requested = request.topics.clone().unwrap_or_default();
    let group =
        OffsetFetchRequestGroup { group_id: request.group_id, topics: request.topics, ..Default::default() };
    let GroupResponse { mut topics, error_code, .. } =
        fetch_group(&call, group, request.require_stable).await;
    if error_code != NONE && call.version < GROUP_ERROR_MIN_VERSION {
        let error_result =
            |index: &i32| OffsetFetchResponsePartition { error_code, ..partition_result(*index, None) };
        topics = requested.into_iter().map(|topic| topic.map(error_result)).collect();
    }
    Response { error_code, topics, ..Default::default() }
}

async fn fetch_group(
    call: &KafkaRequestContext,
    group: OffsetFetchRequestGroup,
    require_stable: bool,
) -> GroupResponse {
    let fetched = fetch_topics(call, &group.group_id, group.topics, require_stable).await;
    let error_code = fetched.as_ref().err().map_or(NONE, error_code_mapping::group_error_code);
    GroupResponse { group_id: group.group_id, topics: fetched.unwrap_or_default(), error_code }
}

async fn fetch_topics(
    call: &KafkaRequestContext,
    group: &str,
    mut requested: Option<Vec<OffsetTopic<i32>>>,
    require_stable: bool,
) -> Result<Vec<OffsetTopic<OffsetFetchResponsePartition>>, ApiError> {
    let has_topic_ids = call.version >= TOPIC_ID_MIN_VERSION;
    if has_topic_ids && let Some(topics) = &mut requested {
        resolve_names(call, topics);
    }
    let offsets = match &requested {
        Some(topics) if topics.iter().all(|topic| topic.partitions.is_empty()) => Vec::new(),
        topics => {
            match query_offsets(call, group, topics.as_deref().unwrap_or_default(), require_stable).await {
                Err(error) if error.code == ErrorCode::UnknownGroup => Vec::new(),
                offsets => offsets?,
            }
        }
    };
    let mut by_topic: BTreeMap<String, BTreeMap<i32, CommittedOffset>> = BTreeMap::new();
    for offset in offsets {
        let index = offset.topic_partition.partition.0.cast_signed();
        by_topic.entry(offset.topic_partition.topic.clone()).or_default().insert(index, offset);
    }
    let mut requested = requested.unwrap_or_else(|| {
        let committed_topics = by_topic.iter().filter_map(|(name, partitions)| {
            let topic_id = if has_topic_ids { topic_id(call, name).ok()? } else { Uuid::nil() };
            Some(OffsetTopic {
                name: name.clone(),
                topic_id,
                partitions: partitions.keys().copied().collect(),
            })
        });
        committed_topics.collect()
    });
    // A topic may have been created or recreated during the query, which used the names.
    let queried_names: Vec<String> = requested.iter().map(|topic| topic.name.clone()).collect();
    if has_topic_ids {
        resolve_names(call, &mut requested);
    }
    let mut seen: BTreeMap<(String, Uuid), BTreeSet<i32>> = BTreeMap::new();
    let topics = requested.into_iter().zip(queried_names).map(|(mut topic, name)| {
        // Repeating a partition must not multiply its metadata in the response.
        let seen = seen.entry((name.clone(), topic.topic_id)).or_default();
        topic.partitions.retain(|index| seen.insert(*index));
        topic.map(|index| {
            if has_topic_ids && (name.is_empty() || name != topic.name) {
                return OffsetFetchResponsePartition {
                    error_code: UNKNOWN_TOPIC_ID,
                    ..partition_result(*index, None)
                };
            }
            partition_result(*index, by_topic.get_mut(&name).and_then(|offsets| offsets.remove(index)))
        })
    });
    Ok(topics.collect())
}

/// Fetches the group's committed offsets for `topics`, or for all topics if `topics` is empty.
async fn query_offsets(
    call: &KafkaRequestContext,
    group: &str,
    topics: &[OffsetTopic<i32>],
    require_stable: bool,
) -> Result<Vec<CommittedOffset>, ApiError> {
    let query = |partitions: Vec<TopicPartition>| {
        let request = FetchOffsetsRequest {
            group: group.to_owned(),
            partitions,
            linearizable: true,
            for_kafka_client: true,
            require_stable,
        };
        call.api.groups.fetch_offsets(&call.context, request)
    };
    if topics.is_empty() {
        return query(Vec::new()).await;
    }
    let (mut offsets, mut is_denied) = (Vec::new(), false);
    let requested: Vec<TopicPartition> = deduplicate(topics.iter().flat_map(topic_partitions).collect());
    for batch in requested.chunks(MAX_PARTITIONS_PER_QUERY) {
        match query(batch.to_vec()).await {
            Ok(batch) => offsets.extend(batch),
            Err(error) if error.code == ErrorCode::Denied => is_denied = true,
            Err(error) => return Err(error),
        }
    }
    if !is_denied {
        return Ok(offsets);
    }
    // If the group itself is denied, this query fails. Otherwise only some topics are denied, so query each
    // topic separately.
    query(Vec::new()).await?;
    offsets.clear();
    for topic in topics {
        match query(topic_partitions(topic).collect()).await {
            Ok(batch) => offsets.extend(batch),
            Err(error) if error.code == ErrorCode::Denied => {
                offsets.extend(topic_partitions(topic).map(|partition| CommittedOffset {
                    topic_partition: partition,
                    result: Err(error.clone()),
                }));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(offsets)
}

fn topic_partitions(topic: &OffsetTopic<i32>) -> impl Iterator<Item = TopicPartition> + '_ {
    let valid = topic.partitions.iter().filter_map(|index| u32::try_from(*index).ok());
    valid.map(|index| TopicPartition { topic: topic.name.clone(), partition: PartitionIndex(index) })
}

/// Builds the result for one partition. If there is no committed offset or the partition does not exist, the
/// offset is -1 and the client applies `auto.offset.reset`.
fn partition_result(partition_index: i32, offset: Option<CommittedOffset>) -> OffsetFetchResponsePartition {
    let no_offset = OffsetFetchResponsePartition {
        partition_index,
        committed_offset: -1,
        metadata: Some(String::new()),
        ..Default::default()
    };
    match offset.map(|offset| offset.result) {
        Some(Ok(Some(committed))) => OffsetFetchResponsePartition {
            committed_offset: committed.offset.0.cast_signed(),
            committed_leader_epoch: committed
                .leader_epoch
                .and_then(|epoch| i32::try_from(epoch.0).ok())
                .unwrap_or(-1),
            metadata: Some(committed.metadata),
            ..no_offset
        },
        Some(Err(error)) if matches!(error.code, ErrorCode::Denied | ErrorCode::OffsetUndecided) => {
            OffsetFetchResponsePartition { error_code: error_code_mapping::kafka_code(&error), ..no_offset }
        }
        _ => no_offset,
    }
}
