//! `ShareAcknowledge`: acknowledges records in a share session, and optionally closes it.

use crate::advertised_brokers::{BrokerEndpoint, LeaderIdAndEpoch, LeaderRedirects};
use crate::error_code_mapping::CodeAndMessage;
use crate::request_context::KafkaRequestContext;
use crate::share_acknowledgements::{
    PartitionAcknowledgements, TopicIdWithPartitions, acknowledge, by_partition, by_topic, partition_error,
    session_key, share_error,
};
use crate::share_sessions::{INITIAL_EPOCH, invalid_epoch_error};

messages! {
    struct Request {
        group_id: Option<String> = ..;
        member_id: Option<String> = ..;
        share_session_epoch: i32 = ..;
        is_renew_ack: bool = 2..;
        topics: Vec<TopicIdWithPartitions<PartitionAcknowledgements>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        acquisition_lock_timeout_ms: i32 = 2..;
        responses: Vec<TopicIdWithPartitions<PartitionData>> = ..;
        node_endpoints: Vec<BrokerEndpoint> = ..;
    }

    struct PartitionData {
        partition_index: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        current_leader: LeaderIdAndEpoch = ..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let to_response =
        |(error_code, error_message)| Response { error_code, error_message, ..Default::default() };
    apply(&call, request).await.unwrap_or_else(to_response)
}

async fn apply(call: &KafkaRequestContext, request: Request) -> Result<Response, CodeAndMessage> {
    let key = session_key(call, request.group_id, request.member_id)?;
    if request.share_session_epoch == INITIAL_EPOCH {
        return Err(invalid_epoch_error(INITIAL_EPOCH));
    }
    let (leases, _) = call.settings.share_sessions.advance(&key, request.share_session_epoch, &[], &[])?;
    let mut acknowledgements = by_partition(call, request.topics);
    acknowledgements.retain(|_, batches| !batches.is_empty());
    let acknowledged = acknowledge(call, leases, acknowledgements, request.is_renew_ack).await;
    let acknowledged = acknowledged.map_err(|error| share_error(&error, false))?;
    let mut redirects = LeaderRedirects::default();
    let responses = by_topic(
        call,
        acknowledged.partitions.iter().map(|(id, result)| {
            let mut current_leader = LeaderIdAndEpoch::default();
            let (error_code, error_message) =
                partition_error(call, (*id, result), &mut current_leader, &mut redirects);
            (
                *id,
                PartitionData {
                    partition_index: id.partition.0.cast_signed(),
                    error_code,
                    error_message,
                    current_leader,
                },
            )
        }),
    );
    Ok(Response {
        acquisition_lock_timeout_ms: i32::try_from(acknowledged.lease_ms).unwrap_or(i32::MAX),
        responses,
        node_endpoints: redirects.endpoints(call),
        ..Default::default()
    })
}
