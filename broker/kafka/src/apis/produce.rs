//! `Produce`: appends record batches without re-encoding them.

use std::sync::atomic::Ordering;

use api::{
    Acks, ContentChecksum, InvalidRecordBudget, PartitionProduceOutcome, ProduceItem, ProducePayload,
    ProduceRequest,
};
use bytes::Bytes;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::record::{BatchHeader, RecordError, clear_stray_producer_fields, split_batches, validate_batch};

use super::ResponseAction;
use crate::advertised_brokers::{BrokerEndpoint, LeaderIdAndEpoch, LeaderRedirects};
use crate::error_code_mapping::{
    self, INVALID_RECORD, INVALID_REQUIRED_ACKS, NONE, UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION,
};
use crate::request_context::{KafkaRequestContext, duration_from_ms};
use crate::throttling::throttle_time_ms;
use crate::topic_id_mapping;
use crate::transaction_conversions::{
    CONCURRENT_TRANSACTIONS, INVALID_PRODUCER_ID_MAPPING, TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    is_unmapped_producer,
};
use crate::unknown_producer_retry;

messages! {
    struct Request {
        transactional_id: Option<String> = ..;
        acks: i16 = ..;
        timeout_ms: i32 = ..;
        topic_data: Vec<ProduceTopic<PartitionProduceData>> = ..;
    }

    struct ProduceTopic<P> {
        name: String = ..=12;
        topic_id: Uuid = 13..;
        partitions: Vec<P> = ..;
    }

    struct PartitionProduceData {
        index: i32 = ..;
        records: Option<Bytes> = ..;
    }

    struct Response {
        responses: Vec<ProduceTopic<PartitionResponse>> = ..;
        throttle_time_ms: i32 = ..;
    }
    tags {
        0 node_endpoints: Vec<BrokerEndpoint> = 10..;
    }

    struct PartitionResponse {
        index: i32 = ..;
        error_code: i16 = ..;
        base_offset: i64 = ..;
        log_append_time_ms: i64 = .. => -1;
        log_start_offset: i64 = 5.. => -1;
        record_errors: Vec<BatchIndexAndErrorMessage> = 8..;
        error_message: Option<String> = 8..;
    }
    tags {
        0 current_leader: LeaderIdAndEpoch = 10..;
    }

    struct BatchIndexAndErrorMessage {
        batch_index: i32 = ..;
        batch_index_error_message: Option<String> = ..;
    }
}

const CORRUPT_MESSAGE: i16 = 2;
/// First version whose clients wait for the throttle time themselves.
const CLIENT_THROTTLING_MIN_VERSION: i16 = 6;
/// First version that reports which records of a batch are invalid (KIP-467).
const RECORD_ERRORS_MIN_VERSION: i16 = 8;
/// First version that identifies topics by id.
const TOPIC_ID_MIN_VERSION: i16 = 13;
/// First version in which a produce request adds its partitions to the transaction implicitly (KIP-890).
const IMPLICIT_TXN_MIN_VERSION: i16 = 12;
const TRANSACTION_ABORTABLE: i16 = 120;
/// The only version that supports `TRANSACTION_ABORTABLE` and in which the client adds partitions itself.
const ABORTABLE_ERROR_VERSION: i16 = 11;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> ResponseAction<Response> {
    let batches =
        request.topic_data.iter().flat_map(|topic| &topic.partitions).flat_map(|data| &data.records);
    // The frame reader admits a longer request only so that an oversized batch is rejected alone.
    let storable_bytes: usize =
        batches.map(Bytes::len).filter(|bytes| *bytes <= wire::limits::BATCH_BYTES_MAX).sum();
    if storable_bytes > call.settings.max_message_bytes {
        return ResponseAction::Close("the produce request exceeds limits.message_bytes".to_owned());
    }
    let (expects_response, timeout) = (request.acks != 0, duration_from_ms(request.timeout_ms));
    let transaction =
        request.transactional_id.clone().map(|id| (id, call.version >= IMPLICIT_TXN_MIN_VERSION));
    let (mut builder, produce_request) = ResponseBuilder::from_request(&call, request);
    // The client's timeout matters only when it waits for a quorum. Other clients may send 0.
    let context = call.context_with_timeout(timeout);
    let outcomes = if produce_request.items.is_empty() {
        Ok(Vec::new())
    } else {
        unknown_producer_retry::produce_with_retry(&call, &context, transaction, produce_request).await
    };
    let mut leaders = LeaderRedirects::default();
    match outcomes {
        Ok(mut outcomes) => {
            if outcomes.iter().any(|outcome| outcome.result.is_err()) {
                outcomes = call.api.complete_redirects(outcomes).await;
            }
            for outcome in &outcomes {
                leaders.record(&outcome.topic, outcome.result.as_ref().err());
                builder.record_outcome(&call, outcome);
            }
        }
        Err(error) => builder.fail_all(&call, &error),
    }
    let ResponseBuilder { responses, .. } = builder;
    if expects_response {
        return ResponseAction::Send(Response {
            responses,
            node_endpoints: leaders.endpoints(&call),
            throttle_time_ms: throttle_time_ms(&call, CLIENT_THROTTLING_MIN_VERSION),
        });
    }
    let partitions = responses.iter().flat_map(|topic| &topic.partitions);
    match partitions.filter(|partition| partition.error_code != NONE).count() {
        0 => ResponseAction::NoResponse,
        // With `acks=0`, closing the connection is the only way to signal that records were lost.
        failed => {
            ResponseAction::Close(format!("produce request with acks=0 failed for {failed} partitions"))
        }
    }
}

/// Builds the produce response from the outcomes of the submitted items.
#[derive(Default)]
struct ResponseBuilder {
    responses: Vec<ProduceTopic<PartitionResponse>>,
    /// For each submitted item: the positions of its topic and partition in `responses`, and its records.
    submitted: Vec<(usize, usize, Bytes)>,
    /// Created for the first rejected item.
    budget: Option<InvalidRecordBudget>,
}

impl ResponseBuilder {
    /// Splits a Kafka request into the items to write and a response builder. The builder already holds the
    /// errors for invalid partitions.
    fn from_request(call: &KafkaRequestContext, request: Request) -> (Self, ProduceRequest) {
        let acks = match request.acks {
            0 => Ok(Acks::None),
            // `acks=1` is treated as `acks=all`, because the response needs the offset, which is known only
            // once a quorum has the records.
            1 | -1 => Ok(Acks::All),
            _ => Err(INVALID_REQUIRED_ACKS),
        };
        let (mut builder, mut items) = (Self::default(), Vec::new());
        for (topic_pos, topic) in request.topic_data.into_iter().enumerate() {
            let name = if call.version < TOPIC_ID_MIN_VERSION {
                Some(topic.name)
            } else {
                call.api.topics.live_topic_name(topic_id_mapping::from_client(&call.api, topic.topic_id))
            };
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for (partition_pos, PartitionProduceData { index, records }) in
                topic.partitions.into_iter().enumerate()
            {
                let error_code = match (acks, &name, u32::try_from(index), records) {
                    (Err(error), ..) => error,
                    (_, None, _, records) => {
                        unknown_producer_retry::record_unknown_topic(
                            call,
                            index,
                            &records.unwrap_or_default(),
                        );
                        UNKNOWN_TOPIC_ID
                    }
                    (_, _, Err(_), _) => UNKNOWN_TOPIC_OR_PARTITION,
                    (.., None) => INVALID_RECORD,
                    (Ok(_), Some(name), Ok(partition), Some(records)) => {
                        let records = exclude_unstable_fields(call, clear_stray_producer_fields(records));
                        builder.submitted.push((topic_pos, partition_pos, records.clone()));
                        let (topic, partition) = (name.clone(), Some(PartitionIndex(partition)));
                        let payload = ProducePayload::Batches(records);
                        items.push(ProduceItem { topic, partition, payload });
                        NONE
                    }
                };
                let response = PartitionResponse { index, error_code, base_offset: -1, ..Default::default() };
                partitions.push(response);
            }
            builder.responses.push(ProduceTopic {
                name: name.unwrap_or_default(),
                topic_id: topic.topic_id,
                partitions,
            });
        }
        (builder, ProduceRequest { acks: acks.unwrap_or_default(), items, idempotency_key: None })
    }

    fn record_outcome(&mut self, call: &KafkaRequestContext, outcome: &PartitionProduceOutcome) {
        let Some((topic, partition, records)) = self.submitted.get(outcome.item_index) else { return };
        let topic = self.responses.get_mut(*topic);
        let Some(partition) = topic.and_then(|topic| topic.partitions.get_mut(*partition)) else { return };
        partition.log_append_time_ms = outcome.append_ms.unwrap_or(-1);
        // After `UNKNOWN_PRODUCER_ID` without a log start offset, Java resends the batch instead of bumping its epoch.
        if outcome.result.as_ref().err().is_none_or(api::is_sequence_conflict) {
            let log_start = call.api.records.local_log_start(&outcome.topic, outcome.partition);
            partition.log_start_offset = log_start.map_or(-1, |offset| offset.0.cast_signed());
        }
        match &outcome.result {
            Ok(receipt) => {
                let offset = receipt.base_offset.and_then(|offset| i64::try_from(offset.0).ok());
                partition.base_offset = offset.unwrap_or(-1);
            }
            Err(error) => {
                set_partition_error(call, partition, &outcome.topic, records, error);
                if call.version >= RECORD_ERRORS_MIN_VERSION {
                    let invalid = call.api.records.find_invalid_records(
                        outcome,
                        records,
                        self.budget.get_or_insert_default(),
                    );
                    partition.record_errors = invalid.into_iter().map(to_record_error).collect();
                }
            }
        }
    }

    fn fail_all(&mut self, call: &KafkaRequestContext, error: &ApiError) {
        let partitions = self.responses.iter_mut().flat_map(|topic| &mut topic.partitions);
        partitions
            .filter(|partition| partition.error_code == NONE)
            .for_each(|partition| set_partition_error(call, partition, "", &Bytes::new(), error));
    }
}

/// Marks batches so that their checksums exclude what the client can change when it retries.
fn exclude_unstable_fields(call: &KafkaRequestContext, records: Bytes) -> Bytes {
    if retries_keep_timestamps(call, &records) {
        records
    } else if &*call.context.client_id == "sarama" && call.api.records.stores_sequence_conflicts() {
        // Older versions run their interceptors again, which add tracing headers.
        ContentChecksum::exclude_timestamps_and_headers(records)
    } else {
        ContentChecksum::exclude_timestamps(records)
    }
}

/// Returns false for clients that may assign new timestamps to a retry, as KafkaJS, Sarama and Platformatic do.
///
/// The result must be equal for all attempts, but several clients send their name on only some connections. The
/// batch identifies them instead: Java and franz-go set its leader epoch to -1, and the others leave it at 0.
fn retries_keep_timestamps(call: &KafkaRequestContext, records: &[u8]) -> bool {
    call.session.is_librdkafka.load(Ordering::Relaxed)
        || BatchHeader::parse(records).is_ok_and(|header| header.leader_epoch == -1)
}

fn to_record_error((index, error): (usize, ApiError)) -> BatchIndexAndErrorMessage {
    BatchIndexAndErrorMessage {
        batch_index: i32::try_from(index).unwrap_or(i32::MAX),
        batch_index_error_message: error_code_mapping::client_message(&error),
    }
}

fn set_partition_error(
    call: &KafkaRequestContext,
    partition: &mut PartitionResponse,
    topic: &str,
    records: &Bytes,
    error: &ApiError,
) {
    partition.error_code = match error.code {
        ErrorCode::CorruptBatch | ErrorCode::UnsupportedVersion if has_crc_mismatch(records) => {
            CORRUPT_MESSAGE
        }
        ErrorCode::CorruptBatch | ErrorCode::UnsupportedVersion | ErrorCode::InvalidRequest => INVALID_RECORD,
        _ if api::is_producer_denial(error) => TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ErrorCode::TransactionNotOpen if call.version == ABORTABLE_ERROR_VERSION => TRANSACTION_ABORTABLE,
        // A leader that is cut off has probably been replaced, and Kafka clients look for the new one only on this code.
        ErrorCode::NotEnoughReplicas if call.api.access.stale_for().is_some() => {
            error_code_mapping::NOT_LEADER_OR_FOLLOWER
        }
        // KafkaJS retries on this code, until the send that owns the sequence numbers has been retried. An abort would
        // not cancel that retry, whose records could then be committed with the next transaction.
        _ if api::is_sequence_conflict(error)
            && call.api.records.stores_sequence_conflicts()
            && !retries_keep_timestamps(call, records) =>
        {
            CONCURRENT_TRANSACTIONS
        }
        _ if is_unmapped_producer(error) => INVALID_PRODUCER_ID_MAPPING,
        _ => error_code_mapping::produce_error_code(error),
    };
    // A denial must not disclose the name of a topic to a client that knows only its id.
    let hides_name = call.version >= TOPIC_ID_MIN_VERSION
        && error.code == ErrorCode::Denied
        && !api::is_producer_denial(error);
    partition.error_message = if hides_name { None } else { error_code_mapping::client_message(error) };
    partition.current_leader = LeaderIdAndEpoch::from_error(error, call, topic);
}

/// Returns true if a batch fails its CRC check, which means that it was corrupted in transit. Only this kind
/// of invalid batch is worth retrying, so only it is reported as `CORRUPT_MESSAGE`.
fn has_crc_mismatch(records: &Bytes) -> bool {
    split_batches(records.clone())
        .map_while(Result::ok)
        .any(|(_, batch)| matches!(validate_batch(&batch), Err(RecordError::Crc { .. })))
}
