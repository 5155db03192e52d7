//! `OffsetFetch`: returns the committed offsets of consumer groups.

use std::collections::{BTreeMap, BTreeSet};

use api::{CommittedOffset, FetchOffsetsRequest};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicPartition};

use crate::call::{Call, in_turn, once};
use crate::error::{self, NONE};
use crate::messages::Topic;

messages! {
    struct Request {
        group_id: String = ..=7;
        topics: Option<Vec<Topic<i32>>> = ..=7;
        groups: Vec<Group> = 8..;
        require_stable: bool = 7..;
    }

    struct Group {
        group_id: String = ..;
        member_id: Option<String> = 9..;
        member_epoch: i32 = 9.. => -1;
        topics: Option<Vec<Topic<i32>>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = 3..;
        topics: Vec<Topic<Partition>> = ..=7;
        error_code: i16 = 2..=7;
        groups: Vec<GroupResponse> = 8..;
    }

    struct Partition {
        partition_index: i32 = ..;
        committed_offset: i64 = ..;
        committed_leader_epoch: i32 = 5.. => -1;
        metadata: Option<String> = ..;
        error_code: i16 = ..;
    }

    struct GroupResponse {
        group_id: String = ..;
        topics: Vec<Topic<Partition>> = ..;
        error_code: i16 = ..;
    }
}

/// First version in which one request can query several groups.
const SEVERAL: i16 = 8;
/// Maximum number of partitions per internal offset query.
const AT_ONCE: usize = 10_000;
/// First version with a group-level error code. Earlier versions repeat the error for each partition.
const GROUP_ERROR: i16 = 2;

pub(super) async fn handle(call: Call, request: Request) -> Response {
    if call.version >= SEVERAL {
        let mut seen = BTreeSet::new();
        let groups = request.groups.into_iter().filter(|group| seen.insert(group.group_id.clone()));
        let groups = in_turn(groups.map(|group| fetch(&call, group, request.require_stable))).await;
        return Response { groups, ..Default::default() };
    }
    let asked = request.topics.clone().unwrap_or_default();
    let group = Group { group_id: request.group_id, topics: request.topics, ..Default::default() };
    let GroupResponse { mut topics, error_code, .. } = fetch(&call, group, request.require_stable).await;
    if error_code != NONE && call.version < GROUP_ERROR {
        let refused = |index| Partition { error_code, ..partition(index, None) };
        topics = asked.into_iter().map(|topic| topic.map(refused)).collect();
    }
    Response { error_code, topics, ..Default::default() }
}

async fn fetch(call: &Call, group: Group, stable: bool) -> GroupResponse {
    let found = match &group.topics {
        Some(topics) if topics.iter().all(|topic| topic.partitions.is_empty()) => Ok(Vec::new()),
        named => ask(call, &group.group_id, named.as_deref().unwrap_or_default(), stable).await,
    };
    let mut answer = GroupResponse { group_id: group.group_id, ..Default::default() };
    let found = match found {
        Ok(found) => found,
        Err(error) if error.code == ErrorCode::UnknownGroup => Vec::new(),
        Err(error) => {
            answer.error_code = error::of_groups(&error);
            return answer;
        }
    };
    let mut by_topic: BTreeMap<String, BTreeMap<i32, CommittedOffset>> = BTreeMap::new();
    for one in found {
        let index = one.of.partition.0.cast_signed();
        by_topic.entry(one.of.topic.clone()).or_default().insert(index, one);
    }
    let wanted = group.topics.unwrap_or_else(|| {
        let known = by_topic.iter();
        known
            .map(|(name, of)| Topic { name: name.clone(), partitions: of.keys().copied().collect() })
            .collect()
    });
    let committed = |topic: Topic<i32>| {
        let mut known = by_topic.remove(&topic.name).unwrap_or_default();
        topic.map(|index| partition(index, known.remove(&index)))
    };
    answer.topics = wanted.into_iter().map(committed).collect();
    answer
}

/// Fetches the group's committed offsets for `topics`, or for all topics if `topics` is empty.
async fn ask(
    call: &Call,
    group: &str,
    topics: &[Topic<i32>],
    stable: bool,
) -> Result<Vec<CommittedOffset>, ApiError> {
    let ask = |partitions: Vec<TopicPartition>| {
        let (group, linearizable, begins_later) = (group.to_owned(), true, true);
        let request = FetchOffsetsRequest { group, partitions, linearizable, begins_later, stable };
        call.api.fetch_offsets(&call.context, request)
    };
    if topics.is_empty() {
        return ask(Vec::new()).await;
    }
    let (mut found, mut is_denied) = (Vec::new(), false);
    let all: Vec<TopicPartition> = once(topics.iter().flat_map(partitions).collect());
    for some in all.chunks(AT_ONCE) {
        match ask(some.to_vec()).await {
            Ok(some) => found.extend(some),
            Err(error) if error.code == ErrorCode::Denied => is_denied = true,
            Err(error) => return Err(error),
        }
    }
    if !is_denied {
        return Ok(found);
    }
    // If the group itself is denied, this query fails. Otherwise only some topics are denied, so query each
    // topic separately.
    ask(Vec::new()).await?;
    found.clear();
    for topic in topics {
        match ask(partitions(topic).collect()).await {
            Ok(some) => found.extend(some),
            Err(error) if error.code == ErrorCode::Denied => {
                found.extend(partitions(topic).map(|of| CommittedOffset { of, result: Err(error.clone()) }));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

fn partitions(topic: &Topic<i32>) -> impl Iterator<Item = TopicPartition> + '_ {
    let known = topic.partitions.iter().filter_map(|index| u32::try_from(*index).ok());
    known.map(|index| TopicPartition { topic: topic.name.clone(), partition: PartitionIndex(index) })
}

/// Builds the result for one partition. If there is no committed offset or the partition does not exist, the
/// offset is -1 and the client applies `auto.offset.reset`.
fn partition(partition_index: i32, found: Option<CommittedOffset>) -> Partition {
    let none = Partition {
        partition_index,
        committed_offset: -1,
        metadata: Some(String::new()),
        ..Default::default()
    };
    match found.map(|found| found.result) {
        Some(Ok(Some(committed))) => Partition {
            committed_offset: i64::try_from(committed.offset.0).unwrap_or(i64::MAX),
            committed_leader_epoch: committed
                .leader_epoch
                .and_then(|epoch| i32::try_from(epoch.0).ok())
                .unwrap_or(-1),
            metadata: Some(committed.metadata),
            ..none
        },
        Some(Err(error)) if matches!(error.code, ErrorCode::Denied | ErrorCode::OffsetUndecided) => {
            Partition { error_code: error::number(&error), ..none }
        }
        _ => none,
    }
}
