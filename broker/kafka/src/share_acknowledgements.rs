//! Validates and applies the acknowledgements that `ShareFetch` and `ShareAcknowledge` carry.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::{AcknowledgeType, AcknowledgedRange, ShareResponse, ShareSessionLeases};
use engine::group::NAME_BYTES_MAX;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicIdPartition};

use crate::advertised_brokers::{LeaderIdAndEpoch, LeaderRedirects};
use crate::error_code_mapping::{
    self, CodeAndMessage, GROUP_AUTHORIZATION_FAILED, INVALID_REQUEST, NONE, NOT_LEADER_OR_FOLLOWER,
    UNKNOWN_TOPIC_ID,
};
use crate::request_context::KafkaRequestContext;
use crate::share_sessions::ShareSessionKey;
use crate::topic_id_mapping;

messages! {
    struct TopicIdWithPartitions<P> {
        topic_id: Uuid = ..;
        partitions: Vec<P> = ..;
    }

    struct PartitionAcknowledgements {
        partition_index: i32 = ..;
        acknowledgement_batches: Vec<AcknowledgementBatch> = ..;
    }

    struct AcknowledgementBatch {
        first_offset: i64 = ..;
        last_offset: i64 = ..;
        acknowledge_types: Vec<i8> = ..;
    }
}

const INVALID_RECORD_STATE: i16 = 121;

/// The acknowledgements of a request, by partition.
pub(crate) type AcknowledgementsByPartition = BTreeMap<TopicIdPartition, Vec<AcknowledgementBatch>>;

/// Converts a topic id and a Kafka partition index. A negative index maps to one that no partition has.
pub(crate) fn to_partition_id(call: &KafkaRequestContext, topic: Uuid, index: i32) -> TopicIdPartition {
    TopicIdPartition {
        topic: topic_id_mapping::from_client(&call.api, topic),
        partition: PartitionIndex(index.cast_unsigned()),
    }
}

/// Collects the acknowledgements of every partition that a request lists, including those that have none.
pub(crate) fn by_partition(
    call: &KafkaRequestContext,
    topics: Vec<TopicIdWithPartitions<PartitionAcknowledgements>>,
) -> AcknowledgementsByPartition {
    let mut batches = AcknowledgementsByPartition::new();
    for topic in topics {
        for partition in topic.partitions {
            let id = to_partition_id(call, topic.topic_id, partition.partition_index);
            batches.entry(id).or_default().extend(partition.acknowledgement_batches);
        }
    }
    batches
}

/// Groups the partitions of a response, which must be ordered by topic.
pub(crate) fn by_topic<P>(
    call: &KafkaRequestContext,
    partitions: impl IntoIterator<Item = (TopicIdPartition, P)>,
) -> Vec<TopicIdWithPartitions<P>> {
    let mut topics: Vec<TopicIdWithPartitions<P>> = Vec::new();
    for (id, partition) in partitions {
        let topic_id = topic_id_mapping::to_client(&call.api, id.topic);
        match topics.last_mut().filter(|topic| topic.topic_id == topic_id) {
            Some(topic) => topic.partitions.push(partition),
            None => topics.push(TopicIdWithPartitions { topic_id, partitions: vec![partition] }),
        }
    }
    topics
}

pub(crate) fn session_key(
    call: &KafkaRequestContext,
    group: Option<String>,
    member: Option<String>,
) -> Result<ShareSessionKey, CodeAndMessage> {
    let is_valid = |name: &String| (1..=NAME_BYTES_MAX).contains(&name.len());
    let invalid = || {
        (
            INVALID_REQUEST,
            Some(format!("the group ID and the member ID must have 1 to {NAME_BYTES_MAX} bytes")),
        )
    };
    let (group, member) = group.filter(is_valid).zip(member.filter(is_valid)).ok_or_else(invalid)?;
    Ok(ShareSessionKey { user: call.context.principal.name().to_owned(), group, member })
}

/// Applies the acknowledgements of each partition, unless one of them is invalid.
pub(crate) async fn acknowledge(
    call: &KafkaRequestContext,
    leases: Arc<ShareSessionLeases>,
    acknowledgements: AcknowledgementsByPartition,
    allows_renew: bool,
) -> Result<ShareResponse<()>, ApiError> {
    let (mut valid, mut invalid) = (Vec::new(), Vec::new());
    for (id, batches) in acknowledgements {
        match to_ranges(&batches, allows_renew) {
            Ok(ranges) => valid.push((id, ranges)),
            Err(message) => invalid.push((id, Err(ApiError::new(ErrorCode::InvalidRequest, message)))),
        }
    }
    let mut response = call.api.queues.share_acknowledge(&call.context, leases, valid).await?;
    response.partitions.extend(invalid);
    Ok(response)
}

/// Converts the batches of one partition. A batch has one type for all of its offsets, or one type for each.
fn to_ranges(
    batches: &[AcknowledgementBatch],
    allows_renew: bool,
) -> Result<Vec<AcknowledgedRange>, &'static str> {
    let (mut ranges, mut previous_last) = (Vec::new(), -1);
    for AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types } in batches {
        if *first_offset <= previous_last || first_offset > last_offset {
            return Err("acknowledged offsets must be ascending, not negative, and must not overlap");
        }
        previous_last = *last_offset;
        let (mut first, last) = (first_offset.cast_unsigned(), last_offset.cast_unsigned());
        if types.len() != 1 && types.len() as u64 != last - first + 1 {
            return Err("an acknowledgement batch must have one type, or one type for each offset");
        }
        for run in types.chunk_by(|previous, next| previous == next) {
            let kind = match run[0] {
                // Type 0 marks a gap: an offset without a record, which is finished too.
                0 | 1 => AcknowledgeType::Accept,
                2 => AcknowledgeType::Release,
                3 => AcknowledgeType::Reject,
                4 if allows_renew => AcknowledgeType::Renew,
                _ => {
                    return Err(
                        "the acknowledgement type must be 0 to 3, or 4 in a request that renews leases",
                    );
                }
            };
            let end = if types.len() == 1 { last + 1 } else { first + run.len() as u64 };
            ranges.push(AcknowledgedRange { offsets: first..=end - 1, kind });
            first = end;
        }
    }
    Ok(ranges)
}

/// Returns the code and message for an error of a whole request, or of one partition. Clients treat a code
/// that the protocol does not list for these requests as fatal, so most errors make them refresh and retry.
pub(crate) fn share_error(error: &ApiError, is_partition: bool) -> CodeAndMessage {
    let code = match error.code {
        ErrorCode::Denied | ErrorCode::LoginRequired if !is_partition => GROUP_AUTHORIZATION_FAILED,
        ErrorCode::LeaseLost | ErrorCode::UnknownLease => INVALID_RECORD_STATE,
        ErrorCode::UnknownTopic => UNKNOWN_TOPIC_ID,
        ErrorCode::UnknownPartition | ErrorCode::Denied | ErrorCode::UnknownGroup => {
            error_code_mapping::kafka_code(error)
        }
        code if code.retriable() => NOT_LEADER_OR_FOLLOWER,
        _ => INVALID_REQUEST,
    };
    (code, error_code_mapping::client_message(error))
}

/// Returns the code and message for the result of one partition. If the error names the partition's leader,
/// stores it in `current_leader` and `redirects`.
pub(crate) fn partition_error<T>(
    call: &KafkaRequestContext,
    (id, result): (TopicIdPartition, &Result<T, ApiError>),
    current_leader: &mut LeaderIdAndEpoch,
    redirects: &mut LeaderRedirects,
) -> CodeAndMessage {
    let Err(error) = result else { return (NONE, None) };
    if error.leader.is_some()
        && let Ok(names) = call.api.records.resolve_topic_names(&call.context, &[id.topic])
        && let Some(Some(topic)) = names.first()
    {
        redirects.record(topic, Some(error));
        *current_leader = LeaderIdAndEpoch::from_error(error, call, topic);
    }
    share_error(error, true)
}

/// Converts arbitrary bytes to acknowledgement batches, and asserts that valid ones yield disjoint ranges
/// that cover exactly their offsets.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz_acknowledgements(bytes: &bytes::Bytes) {
    use crate::codec::{MessageVersion, Reader, WireField as _};
    let mut reader = Reader::new(bytes.clone(), MessageVersion { number: 2, is_flexible: true });
    if let Ok(batches) = Vec::<AcknowledgementBatch>::read(&mut reader) {
        assert_exact_cover(&batches);
    }
}

#[cfg(any(test, feature = "fuzzing"))]
fn assert_exact_cover(batches: &[AcknowledgementBatch]) {
    let Ok(ranges) = to_ranges(batches, true) else { return };
    assert!(ranges.windows(2).all(|pair| pair[0].offsets.end() < pair[1].offsets.start()), "{ranges:?}");
    let covered: u64 = ranges.iter().map(|range| range.offsets.end() - range.offsets.start() + 1).sum();
    let requested: u64 = batches.iter().map(|batch| batch.last_offset.abs_diff(batch.first_offset) + 1).sum();
    assert_eq!(covered, requested, "{batches:?}");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn types_per_offset_are_merged_into_ranges() {
        let batch =
            AcknowledgementBatch { first_offset: 5, last_offset: 8, acknowledge_types: vec![1, 1, 4, 3] };
        let ranges = to_ranges(std::slice::from_ref(&batch), true).unwrap();
        let ranges: Vec<_> = ranges.into_iter().map(|range| (range.offsets, range.kind)).collect();
        assert_eq!(
            ranges,
            [
                (5..=6, AcknowledgeType::Accept),
                (7..=7, AcknowledgeType::Renew),
                (8..=8, AcknowledgeType::Reject)
            ]
        );
        assert!(to_ranges(&[batch], false).is_err());
    }

    fn offset() -> impl Strategy<Value = i64> {
        prop_oneof![8 => -1_i64..8, 1 => Just(i64::MAX), 1 => any::<i64>()]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2_000))]

        #[test]
        fn arbitrary_batches_are_covered_exactly_or_rejected(
            batches in proptest::collection::vec((offset(), offset(), proptest::collection::vec(0_i8..6, 0..4)), 0..3),
            bytes in proptest::collection::vec(0_u8..3, 0..60),
        ) {
            let batch = |(first_offset, last_offset, acknowledge_types)| {
                AcknowledgementBatch { first_offset, last_offset, acknowledge_types }
            };
            assert_exact_cover(&batches.into_iter().map(batch).collect::<Vec<_>>());
            fuzz_acknowledgements(&bytes.into());
        }
    }
}
