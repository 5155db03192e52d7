//! Conversions between `altair.v1` protobuf messages and `api` types, with one module per resource.

pub(crate) mod cluster_status;
pub(crate) mod fetch;
pub(crate) mod group_admin;
pub(crate) mod group_members;
pub(crate) mod jobs;
pub(crate) mod keys;
pub(crate) mod list_offsets;
pub(crate) mod partition_recovery;
pub(crate) mod produce;
pub(crate) mod queues;
pub(crate) mod topics;

use std::time::Duration;

use api::Api;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, PartitionIndex, TopicPartition};
use wire::pb;

/// Maximum number of partitions in one request. The message size limit alone would allow millions.
const MAX_PARTITIONS_PER_REQUEST: usize = 10_000;

pub(crate) fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

/// Checks that a request has at least one and at most [`MAX_PARTITIONS_PER_REQUEST`] partitions.
fn check_partition_count(count: usize) -> Result<(), ApiError> {
    if count == 0 {
        return Err(invalid("the request contains no partitions"));
    }
    if count > MAX_PARTITIONS_PER_REQUEST {
        return Err(invalid(format!(
            "the request contains {count} partitions, but at most {MAX_PARTITIONS_PER_REQUEST} are \
                 allowed"
        )));
    }
    Ok(())
}

/// Converts an empty string, which protobuf uses for an unset field, to `None`.
pub(crate) fn non_empty(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

pub(crate) fn topic_partition(topic: String, partition: u32) -> TopicPartition {
    TopicPartition { topic, partition: PartitionIndex(partition) }
}

pub(crate) fn partitions_from_proto(partitions: Vec<pb::PartitionRef>) -> Vec<TopicPartition> {
    partitions.into_iter().map(|entry| topic_partition(entry.topic, entry.partition)).collect()
}

fn partitions_to_proto(partitions: Vec<TopicPartition>) -> Vec<pb::PartitionRef> {
    let to_proto =
        |entry: TopicPartition| pb::PartitionRef { topic: entry.topic, partition: entry.partition.0 };
    partitions.into_iter().map(to_proto).collect()
}

/// Returns how long this broker's cluster metadata has been stale, or `None` if it is current.
pub(crate) fn stale_ms(api: &Api) -> Option<u64> {
    api.access.stale_for().map(millis)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn broker_ids<'a>(brokers: impl IntoIterator<Item = &'a BrokerId>) -> Vec<u32> {
    brokers.into_iter().map(|broker| broker.0).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn malformed_requests_are_rejected() {
        let code =
            |request: pb::ProduceRequest| produce::request(request).expect_err("request is invalid").code;
        assert_eq!(code(pb::ProduceRequest::default()), ErrorCode::InvalidRequest);
        let item = pb::PartitionProduce { topic: "t".into(), ..Default::default() };
        let invalid_acks =
            pb::ProduceRequest { acks: 77, partitions: vec![item.clone()], ..Default::default() };
        assert_eq!(code(invalid_acks), ErrorCode::InvalidRequest);
        let both = pb::PartitionProduce {
            batches: Bytes::from_static(b"x"),
            records: vec![pb::Record::default()],
            ..item.clone()
        };
        assert_eq!(
            code(pb::ProduceRequest { partitions: vec![both], ..Default::default() }),
            ErrorCode::InvalidRequest
        );
        let too_many = pb::ProduceRequest {
            partitions: vec![item; MAX_PARTITIONS_PER_REQUEST + 1],
            ..Default::default()
        };
        assert_eq!(code(too_many), ErrorCode::InvalidRequest);
        assert!(fetch::items_from_proto(Vec::new()).is_err());
        let partitions = vec![pb::PartitionOffsetQuery::default()];
        assert!(list_offsets::request(pb::ListOffsetsRequest { partitions, linearizable: false }).is_err());
        assert!(group_admin::reset_request(pb::ResetOffsetsRequest::default()).is_err());
    }
}
