//! `Produce`: appends record batches without re-encoding them.

use api::{Acks, ProduceItem, ProduceOutcome, ProducePayload, ProduceRequest};
use bytes::Bytes;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::record::{RecordError, split_batches, validate_batch, without_leftovers};

use super::Answer;
use crate::brokers::{Leader, Leaders, Node};
use crate::call::{Call, millis};
use crate::error::{self, INVALID_RECORD, INVALID_REQUIRED_ACKS, NONE, UNKNOWN_TOPIC_OR_PARTITION};
use crate::messages::Topic;
use crate::transactional::{
    INVALID_PRODUCER_ID_MAPPING, TRANSACTIONAL_ID_AUTHORIZATION_FAILED, is_unmapped_producer,
};
use crate::writing;

messages! {
    struct Request {
        transactional_id: Option<String> = ..;
        acks: i16 = ..;
        timeout_ms: i32 = ..;
        topic_data: Vec<Topic<Partition>> = ..;
    }

    struct Partition {
        index: i32 = ..;
        records: Option<Bytes> = ..;
    }

    struct Response {
        responses: Vec<Topic<PartitionResponse>> = ..;
        throttle_time_ms: i32 = ..;
    }
    tags {
        0 node_endpoints: Vec<Node> = 10..;
    }

    struct PartitionResponse {
        index: i32 = ..;
        error_code: i16 = ..;
        base_offset: i64 = ..;
        log_append_time_ms: i64 = .. => -1;
        log_start_offset: i64 = 5.. => -1;
        record_errors: Vec<RecordErrors> = 8..;
        error_message: Option<String> = 8..;
    }
    tags {
        0 current_leader: Leader = 10..;
    }

    struct RecordErrors {
        batch_index: i32 = ..;
        batch_index_error_message: Option<String> = ..;
    }
}

const CORRUPT_MESSAGE: i16 = 2;
/// First version in which a produce request adds its partitions to the transaction implicitly (KIP-890).
const BEGINS: i16 = 12;

pub(super) async fn handle(call: Call, request: Request) -> Answer<Response> {
    let (wants_answer, within) = (request.acks != 0, millis(request.timeout_ms));
    let transaction = request.transactional_id.clone().map(|id| (id, call.version >= BEGINS));
    let (mut parts, produce) = Parts::of(request);
    // The client's timeout matters only when it waits for a quorum. Other clients may send 0.
    let context = call.within(within);
    let outcomes = if produce.items.is_empty() {
        Ok(Vec::new())
    } else {
        writing::write(&call, &context, transaction, produce).await
    };
    let mut leaders = Leaders::default();
    match outcomes {
        Ok(outcomes) => {
            for outcome in &outcomes {
                leaders.note(&outcome.topic, outcome.result.as_ref().err());
                parts.fill(&call, outcome);
            }
        }
        Err(error) => parts.refuse_all(&call, &error),
    }
    let Parts { responses, .. } = parts;
    if wants_answer {
        return Answer::Reply(Response {
            responses,
            node_endpoints: leaders.nodes(&call),
            ..Default::default()
        });
    }
    let partitions = responses.iter().flat_map(|topic| &topic.partitions);
    match partitions.filter(|partition| partition.error_code != NONE).count() {
        0 => Answer::Silence,
        // With `acks=0`, closing the connection is the only way to signal that records were lost.
        failed => Answer::Close(format!("produce request with acks=0 failed for {failed} partitions")),
    }
}

/// Builds the produce response from the outcomes of the submitted items.
#[derive(Debug, Default)]
struct Parts {
    responses: Vec<Topic<PartitionResponse>>,
    /// For each submitted item: the positions of its topic and partition in `responses`, and its records.
    sent: Vec<(usize, usize, Bytes)>,
}

impl Parts {
    /// Splits a Kafka request into the items to write and a response builder. The builder already holds the
    /// errors for invalid partitions.
    fn of(request: Request) -> (Self, ProduceRequest) {
        let acks = match request.acks {
            0 => Ok(Acks::None),
            // `acks=1` is treated as `acks=all`, because the response needs the offset, which is known only
            // once a quorum has the records.
            1 | -1 => Ok(Acks::All),
            _ => Err(INVALID_REQUIRED_ACKS),
        };
        let (mut parts, mut items) = (Self::default(), Vec::new());
        for (at, topic) in request.topic_data.into_iter().enumerate() {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for (place, Partition { index, records }) in topic.partitions.into_iter().enumerate() {
                let error_code = match (acks, u32::try_from(index), records) {
                    (Err(error), ..) => error,
                    (_, Err(_), _) => UNKNOWN_TOPIC_OR_PARTITION,
                    (.., None) => INVALID_RECORD,
                    (Ok(_), Ok(partition), Some(records)) => {
                        let records = without_leftovers(records);
                        parts.sent.push((at, place, records.clone()));
                        let (topic, partition) = (topic.name.clone(), Some(PartitionIndex(partition)));
                        let payload = ProducePayload::Batches(records);
                        items.push(ProduceItem { topic, partition, payload });
                        NONE
                    }
                };
                let answer = PartitionResponse { index, error_code, base_offset: -1, ..Default::default() };
                partitions.push(answer);
            }
            parts.responses.push(Topic { name: topic.name, partitions });
        }
        (parts, ProduceRequest { acks: acks.unwrap_or_default(), items, idempotency_key: None })
    }

    fn fill(&mut self, call: &Call, outcome: &ProduceOutcome) {
        let Some((topic, partition, records)) = self.sent.get(outcome.item) else { return };
        let topic = self.responses.get_mut(*topic);
        let Some(partition) = topic.and_then(|topic| topic.partitions.get_mut(*partition)) else { return };
        partition.log_append_time_ms = outcome.append_ms.unwrap_or(-1);
        match &outcome.result {
            Ok(receipt) => {
                let offset = receipt.base_offset.and_then(|offset| i64::try_from(offset.0).ok());
                partition.base_offset = offset.unwrap_or(-1);
            }
            Err(error) => refuse(call, partition, (&outcome.topic, records), error),
        }
    }

    fn refuse_all(&mut self, call: &Call, error: &ApiError) {
        let partitions = self.responses.iter_mut().flat_map(|topic| &mut topic.partitions);
        partitions
            .filter(|partition| partition.error_code == NONE)
            .for_each(|partition| refuse(call, partition, ("", &Bytes::new()), error));
    }
}

fn refuse(
    call: &Call,
    partition: &mut PartitionResponse,
    (topic, records): (&str, &Bytes),
    error: &ApiError,
) {
    partition.error_code = match error.code {
        ErrorCode::CorruptBatch | ErrorCode::UnsupportedVersion if is_damaged(records) => CORRUPT_MESSAGE,
        ErrorCode::CorruptBatch | ErrorCode::UnsupportedVersion | ErrorCode::InvalidRequest => INVALID_RECORD,
        _ if api::is_producer_denial(error) => TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        _ if is_unmapped_producer(error) => INVALID_PRODUCER_ID_MAPPING,
        _ => error::of_written(error),
    };
    partition.error_message = error::text(error);
    partition.current_leader = Leader::named_by(error, call, topic);
}

/// Returns true if a batch fails its CRC check, which means that it was corrupted in transit. Only this kind
/// of invalid batch is worth retrying, so only it is reported as `CORRUPT_MESSAGE`.
fn is_damaged(records: &Bytes) -> bool {
    split_batches(records.clone())
        .map_while(Result::ok)
        .any(|(_, batch)| matches!(validate_batch(&batch), Err(RecordError::Crc { .. })))
}
