//! `Fetch`: returns record batches in their stored format. In an incremental fetch (KIP-227), the request and the
//! response list only the partitions that have changed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::{
    FetchRequest, FetchResult, Isolation, PartitionFetchRequest, PolledPartition, ReadReplicaSelection,
};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicId};
use wire::limits::TOPIC_NAME_LEN_MAX;

use crate::advertised_brokers::{BrokerEndpoint, LeaderIdAndEpoch, LeaderRedirects, node_id};
use crate::codec::FetchedRecordBatches;
use crate::error_code_mapping::{self, NONE, UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION};
use crate::fetch_session::{FetchPartitionKey, FetchSession, FetchTopicKey, SessionPartition};
use crate::fetch_session_cache::{FETCH_SESSION_ID_NOT_FOUND, FetchSessionOwner, NO_SESSION};
use crate::leader_epoch_mapping;
use crate::request_context::{DEFAULT_REQUEST_TIMEOUT, KafkaRequestContext, duration_from_ms};
use crate::throttling::throttle_time_ms;
use crate::topic_id_mapping;

messages! {
    struct Request {
        replica_id: i32 = ..=14 => -1;
        max_wait_ms: i32 = ..;
        min_bytes: i32 = ..;
        max_bytes: i32 = .. => i32::MAX;
        isolation_level: i8 = ..;
        session_id: i32 = 7..;
        session_epoch: i32 = 7.. => -1;
        topics: Vec<FetchRequestTopic<FetchRequestPartition>> = ..;
        forgotten_topics_data: Vec<FetchRequestTopic<i32>> = 7..;
        rack_id: String = 11..;
    }

    struct FetchRequestTopic<P> {
        topic: String = ..=12;
        topic_id: Uuid = 13..;
        partitions: Vec<P> = ..;
    }

    struct FetchRequestPartition {
        partition: i32 = ..;
        current_leader_epoch: i32 = 9.. => -1;
        fetch_offset: i64 = ..;
        last_fetched_epoch: i32 = 12.. => -1;
        log_start_offset: i64 = 5.. => -1;
        partition_max_bytes: i32 = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = 7..;
        session_id: i32 = 7..;
        responses: Vec<FetchRequestTopic<PartitionData>> = ..;
    }
    tags {
        0 node_endpoints: Vec<BrokerEndpoint> = 16..;
    }

    struct PartitionData {
        partition_index: i32 = ..;
        error_code: i16 = ..;
        high_watermark: i64 = ..;
        last_stable_offset: i64 = .. => -1;
        log_start_offset: i64 = 5.. => -1;
        aborted_transactions: Option<Vec<AbortedTransaction>> = ..;
        preferred_read_replica: i32 = 11.. => -1;
        records: FetchedRecordBatches = ..;
    }
    tags {
        1 current_leader: LeaderIdAndEpoch = 12..;
    }

    struct AbortedTransaction {
        producer_id: i64 = ..;
        first_offset: i64 = ..;
    }
}

pub const OFFSET_OUT_OF_RANGE: i16 = 1;
const FENCED_LEADER_EPOCH: i16 = 74;
const INCONSISTENT_TOPIC_ID: i16 = 103;
/// The session epochs of a request that lists all its partitions. Both close the given session, and the first opens
/// a new one.
const INITIAL_EPOCH: i32 = 0;
const FINAL_EPOCH: i32 = -1;
/// Replaces a negative offset. It is out of range too, and errors of the topic or the leader epoch take precedence.
pub(super) const NEGATIVE_OFFSET: Offset = Offset(u64::MAX);
/// First version whose clients receive `OFFSET_NOT_AVAILABLE` from a replica that has not caught up. Older
/// clients fetch only from leaders, and get `NOT_LEADER_OR_FOLLOWER`.
const OFFSET_NOT_AVAILABLE_MIN_VERSION: i16 = 11;
/// First version whose clients wait for the throttle time themselves.
const CLIENT_THROTTLING_MIN_VERSION: i16 = 8;
/// First version that identifies topics by id.
pub const TOPIC_ID_MIN_VERSION: i16 = 13;

pub(super) async fn handle(call: KafkaRequestContext, mut request: Request) -> Result<Response, Response> {
    let error_response = |error_code| Response { error_code, ..Default::default() };
    let owner = call.session.fetch_owner.get_or_init(|| {
        FetchSessionOwner::new(
            call.settings.fetch_sessions.clone(),
            call.api.access.metrics().fetch_sessions.clone(),
        )
    });
    let (session_id, mut session) = check_out_session(&call, owner, &mut request).map_err(error_response)?;
    let response = read_partitions(&call, &request, &mut session).await.map_err(|error| {
        owner.close(session_id);
        error_response(error_code_mapping::kafka_code(&error))
    })?;
    if session_id != NO_SESSION {
        if request.session_epoch != INITIAL_EPOCH {
            session.rotate_served();
        }
        owner.check_in(session_id, session);
    }
    Ok(Response {
        session_id,
        throttle_time_ms: throttle_time_ms(&call, CLIENT_THROTTLING_MIN_VERSION),
        ..response
    })
}

/// Moves the request's partitions into its session, which is temporary if the returned ID is [`NO_SESSION`].
fn check_out_session(
    call: &KafkaRequestContext,
    owner: &FetchSessionOwner,
    request: &mut Request,
) -> Result<(i32, FetchSession), i16> {
    let (id, epoch) = (request.session_id, request.session_epoch);
    let (principal, uses_topic_ids) = (&call.context.principal, call.version >= TOPIC_ID_MIN_VERSION);
    let changed = drain_partitions(&mut request.topics, |topic, partition| SessionPartition {
        key: (partition.partition, topic),
        offset: partition.fetch_offset,
        max_bytes: partition.partition_max_bytes,
        leader_epoch: partition.current_leader_epoch,
        reported_offsets: None,
        was_served: false,
        polled: None,
    });
    if id == NO_SESSION || matches!(epoch, INITIAL_EPOCH | FINAL_EPOCH) {
        if id != NO_SESSION {
            owner.close(id);
        }
        if epoch != INITIAL_EPOCH {
            return Ok((NO_SESSION, FetchSession { partitions: changed, ..Default::default() }));
        }
        let mut session = FetchSession::default();
        session.update(changed, &BTreeSet::new());
        return Ok((owner.open(principal, uses_topic_ids, &session), session));
    }
    let mut session = owner.check_out((id, epoch), principal, uses_topic_ids)?;
    let forgotten: Vec<FetchPartitionKey> =
        drain_partitions(&mut request.forgotten_topics_data, |topic, index| (index, topic));
    session.update(changed, &BTreeSet::from_iter(forgotten));
    if session.partitions.is_empty() {
        owner.close(id);
        return Ok((NO_SESSION, session));
    }
    if owner.reserve(id, &session) { Ok((id, session)) } else { Err(FETCH_SESSION_ID_NOT_FOUND) }
}

fn drain_partitions<P, T>(
    topics: &mut Vec<FetchRequestTopic<P>>,
    convert: impl Fn(Arc<FetchTopicKey>, P) -> T,
) -> Vec<T> {
    let mut converted = Vec::new();
    for FetchRequestTopic { topic, topic_id, partitions } in topics.drain(..) {
        let key = Arc::new(FetchTopicKey { id: topic_id, name: topic });
        converted.extend(partitions.into_iter().map(|partition| convert(key.clone(), partition)));
    }
    converted
}

/// The decision for one partition before the fetch.
enum PartitionPlan {
    /// Read the partition. Has the ID of the topic to which the consumer's position refers, if that is known.
    Read(Option<TopicId>),
    /// Respond with this error code.
    Fail(i16),
    /// Send the consumer to the replica on the given broker.
    Redirect(i32),
}

async fn read_partitions(
    call: &KafkaRequestContext,
    request: &Request,
    session: &mut FetchSession,
) -> Result<Response, ApiError> {
    let mut polled = Vec::with_capacity(session.partitions.len());
    let plans: Vec<PartitionPlan> = session
        .partitions
        .iter_mut()
        .map(|partition| plan_partition(call, &request.rack_id, partition, &mut polled))
        .collect();
    let wait = match duration_from_ms(request.max_wait_ms) {
        // A partition has already failed or was redirected.
        _ if polled.len() < plans.len() || request.min_bytes <= 0 => Duration::ZERO,
        // The request only closes a session.
        _ if plans.is_empty() && request.session_id > 0 => Duration::ZERO,
        wait if plans.is_empty() => wait.min(DEFAULT_REQUEST_TIMEOUT),
        wait => wait,
    };
    let limits = FetchRequest {
        items: Vec::new(),
        min_bytes: to_byte_count(request.min_bytes),
        max_bytes: to_byte_count(request.max_bytes).min(call.settings.max_message_bytes),
        wait,
        isolation: if request.isolation_level == 0 { Isolation::Uncommitted } else { Isolation::Stable },
        filter: None,
    };
    let context = call.context_with_timeout(wait + DEFAULT_REQUEST_TIMEOUT);
    let mut polled =
        call.api.records.poll_partitions(&context, limits, polled, session.task.clone()).await?.into_iter();
    let (mut responses, mut leaders) = (Vec::new(), LeaderRedirects::default());
    for (partition, plan) in session.partitions.iter_mut().zip(plans) {
        let mut data = empty_partition_data(partition.key.0);
        match plan {
            PartitionPlan::Fail(error_code) => data.error_code = error_code,
            PartitionPlan::Redirect(broker) => data.preferred_read_replica = broker,
            PartitionPlan::Read(expected_id) => {
                let Some(mut read) = polled.next() else { break };
                let result = read.take_result();
                let is_recreated = expected_id.zip(read.topic_id()).is_some_and(|(old, new)| old != new);
                if is_recreated && call.version >= TOPIC_ID_MIN_VERSION {
                    data.error_code = INCONSISTENT_TOPIC_ID;
                } else if is_recreated && partition.leader_epoch >= 0 {
                    data.error_code = FENCED_LEADER_EPOCH;
                } else {
                    leaders.record(&read.item().topic, result.as_ref().err());
                    fill_partition_data(call, &mut data, read.item(), result);
                }
                partition.polled = (data.error_code == NONE).then_some(read);
            }
        }
        push_if_changed(&mut responses, partition, data);
    }
    Ok(Response { responses, node_endpoints: leaders.endpoints(call), ..Default::default() })
}

/// Appends the partition to `polled` if this broker reads it. Redirects the consumer to the replica in its rack, or
/// from a stale follower back to the leader (KIP-392).
fn plan_partition(
    call: &KafkaRequestContext,
    rack: &str,
    partition: &mut SessionPartition,
    polled: &mut Vec<PolledPartition>,
) -> PartitionPlan {
    let read = match partition.polled.take() {
        Some(read) => read,
        None => match to_fetch_item(call, partition) {
            Ok(item) => PolledPartition::new(item),
            Err(error_code) => return PartitionPlan::Fail(error_code),
        },
    };
    match call.api.records.select_read_replica(&call.context, read.item(), rack, call.session.listener) {
        ReadReplicaSelection::Follower(broker) => PartitionPlan::Redirect(node_id(broker)),
        ReadReplicaSelection::Leader(error) => {
            PartitionPlan::Fail(error_code_mapping::fetch_error_code(&error))
        }
        ReadReplicaSelection::Local => {
            let requested_id = (call.version >= TOPIC_ID_MIN_VERSION)
                .then(|| topic_id_mapping::from_client(&call.api, partition.key.1.id));
            let plan = PartitionPlan::Read(requested_id.or(read.topic_id()));
            polled.push(read);
            plan
        }
    }
}

/// Builds the fetch item for a partition, or returns an error code.
fn to_fetch_item(
    call: &KafkaRequestContext,
    partition: &SessionPartition,
) -> Result<PartitionFetchRequest, i16> {
    let (index, key) = &partition.key;
    let topic = if call.version >= TOPIC_ID_MIN_VERSION {
        call.api
            .topics
            .live_topic_name(topic_id_mapping::from_client(&call.api, key.id))
            .ok_or(UNKNOWN_TOPIC_ID)?
    } else if key.name.len() > TOPIC_NAME_LEN_MAX {
        return Err(UNKNOWN_TOPIC_OR_PARTITION);
    } else {
        key.name.clone()
    };
    Ok(PartitionFetchRequest {
        partition: PartitionIndex(u32::try_from(*index).map_err(|_| UNKNOWN_TOPIC_OR_PARTITION)?),
        offset: u64::try_from(partition.offset).map_or(NEGATIVE_OFFSET, Offset),
        max_bytes: to_byte_count(partition.max_bytes),
        leader_epoch: leader_epoch_mapping::from_client(&call.api, &topic, partition.leader_epoch),
        topic,
    })
}

/// Adds a partition to the response, unless it has no records and the consumer already knows its offsets.
fn push_if_changed(
    responses: &mut Vec<FetchRequestTopic<PartitionData>>,
    partition: &mut SessionPartition,
    data: PartitionData,
) {
    let was_read = data.error_code == NONE && data.preferred_read_replica < 0;
    let offsets = was_read.then_some([data.high_watermark, data.last_stable_offset, data.log_start_offset]);
    partition.was_served = !data.records.0.is_empty();
    if was_read && !partition.was_served && partition.reported_offsets == offsets {
        return;
    }
    partition.reported_offsets = offsets;
    let FetchTopicKey { id, name } = &*partition.key.1;
    match responses.last_mut() {
        Some(last) if last.topic_id == *id && last.topic == *name => last.partitions.push(data),
        _ => responses.push(FetchRequestTopic { topic: name.clone(), topic_id: *id, partitions: vec![data] }),
    }
}

fn empty_partition_data(partition_index: i32) -> PartitionData {
    PartitionData {
        partition_index,
        high_watermark: -1,
        aborted_transactions: Some(Vec::new()),
        ..Default::default()
    }
}

fn fill_partition_data(
    call: &KafkaRequestContext,
    data: &mut PartitionData,
    item: &PartitionFetchRequest,
    result: Result<FetchResult, ApiError>,
) {
    let offset = |offset: Offset| i64::try_from(offset.0).unwrap_or(i64::MAX);
    match result {
        Ok(fetched) => {
            data.high_watermark = offset(fetched.high_watermark);
            data.last_stable_offset = offset(fetched.last_stable_offset);
            let aborted = fetched.aborted.iter().map(|transaction| AbortedTransaction {
                producer_id: i64::try_from(transaction.producer.0).unwrap_or(i64::MAX),
                first_offset: i64::try_from(transaction.first).unwrap_or(i64::MAX),
            });
            data.aborted_transactions = Some(aborted.collect());
            data.log_start_offset = offset(fetched.log_start);
            data.records = FetchedRecordBatches(leader_epoch_mapping::translate_batches(
                &call.api,
                &item.topic,
                fetched.batches.into(),
            ));
        }
        Err(error) => {
            data.error_code = match error.code {
                ErrorCode::NotReady if item.offset == NEGATIVE_OFFSET => OFFSET_OUT_OF_RANGE,
                ErrorCode::NotReady if call.version >= OFFSET_NOT_AVAILABLE_MIN_VERSION => {
                    error_code_mapping::kafka_code(&error)
                }
                ErrorCode::NotReady => ErrorCode::NotLeader.kafka_number(),
                _ => error_code_mapping::fetch_error_code(&error),
            };
            data.current_leader = LeaderIdAndEpoch::from_error(&error, call, &item.topic);
        }
    }
}

fn to_byte_count(value: i32) -> usize {
    usize::try_from(value).unwrap_or_default()
}
