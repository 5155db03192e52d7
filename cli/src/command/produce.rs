//! The `produce` command: writes a single record, or a stream of records from a file or standard input.

pub(crate) mod args;
mod atomic;
pub(super) mod conditional;
pub(super) mod delivery_report;
mod parser_selection;
pub(crate) mod record_args;
mod record_factory;
mod record_size_check;
mod send_input_records;
mod stall_notice;

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use client::{Acks, Client, Producer, ProducerConfig, ProducerRecord};
use wire::error_code::ErrorCode;
use wire::limits::{BATCH_BYTES_DEFAULT, BATCH_BYTES_MAX};
use wire::pb;

use self::args::ProduceArgs;
use self::delivery_report::{RECEIPT, SUMMARY, delayed_receipt, delivery_failure, receipt};
use self::record_args::DelayAndTtlArgs;
use self::record_factory::{ProducerRecordFactory, key_rule};
use super::schema_conversion::RecordEncoder;
use crate::context::{CommandContext, millis};
use crate::exit_codes::CommandFailure;
use crate::output::CommandOutput;
use crate::stderr_messages;

/// Batch size for streaming input. Larger batches add latency for little gain in throughput.
const STREAM_BATCH_BYTES: u32 = 256 << 10;
/// How long a batch waits for more records when streaming. Records from a slower pipe are sent without
/// further delay.
const STREAM_LINGER_MS: u32 = 10;

pub(crate) async fn run(context: &CommandContext, args: &ProduceArgs) -> Result<(), CommandFailure> {
    let single = args.value.is_some();
    let condition = conditional::condition(args);
    context.out.exit_if_field_help(if single || condition.is_some() { &RECEIPT } else { &SUMMARY })?;
    // Validate the command line before connecting to the cluster.
    let framing = if single { None } else { Some(parser_selection::build_parser(args)?) };
    let client = context.client()?;
    let partitions = check_topic(&client, args).await?;
    let (template, encoder) = (template(args), RecordEncoder::load(&client, &args.schemas).await?);
    if let Some(condition) = condition {
        // The broker checks the size of the record.
        let (keys, compression, max_batch_bytes) = (key_rule(args), args.compression, BATCH_BYTES_MAX);
        let factory =
            ProducerRecordFactory { template, keys, encoder, compression, max_batch_bytes, partitions };
        return Box::pin(conditional::run(context, args, factory, condition)).await;
    }
    let Some(framing) = framing else {
        let producer = context.streaming_client()?.producer(producer_config(args))?;
        let value = Some(Bytes::from(args.value.clone().unwrap_or_default()));
        return produce_single(context, &producer, encoder.encode(ProducerRecord { value, ..template })?)
            .await;
    };
    let max_batch_bytes = fetch_max_batch_bytes(context, &client, &args.topic).await?;
    let bytes = STREAM_BATCH_BYTES.min(u32::try_from(max_batch_bytes).unwrap_or(u32::MAX));
    // Halt on the first failure so that no record is written after a gap.
    let streaming = ProducerConfig {
        batch_size: bytes.max(1),
        linger_ms: STREAM_LINGER_MS,
        halt_on_failure: true,
        ..producer_config(args)
    };
    let producer = context.streaming_client()?.producer(streaming)?;
    let (keys, compression) = (key_rule(args), args.compression);
    let target = (
        producer,
        ProducerRecordFactory { template, keys, encoder, compression, max_batch_bytes, partitions },
    );
    if args.atomic {
        return Box::pin(atomic::run(context, args, target, framing)).await;
    }
    Box::pin(send_input_records::run(context, args, target, framing)).await
}

/// Checks the topic and partition before reading any input, so that a mistyped topic does not consume the
/// contents of a pipe. Returns the topic's partition count.
async fn check_topic(client: &Client, args: &ProduceArgs) -> Result<u32, CommandFailure> {
    let partitions = client.partitions_to_write(&args.topic).await?;
    match args.partition {
        Some(partition) if partition >= partitions => {
            let message = format!(
                "topic {:?} has {}, numbered from 0",
                args.topic,
                crate::value_syntax::pluralize(partitions.into(), "partition")
            );
            Err(CommandFailure::new(ErrorCode::UnknownPartition, message))
        }
        _ => Ok(partitions),
    }
}

/// Returns the maximum batch size that the topic accepts, in bytes.
async fn fetch_max_batch_bytes(
    context: &CommandContext,
    client: &Client,
    topic: &str,
) -> Result<usize, CommandFailure> {
    let request = pb::DescribeTopicsRequest { names: vec![topic.to_owned()] };
    let response =
        client.admin().describe_topics(context.log_request("Admin/DescribeTopics", request)).await?;
    let setting = response.topics.first().and_then(|topic| topic.config.get("max_batch_bytes"));
    Ok(setting.and_then(|bytes| bytes.parse().ok()).unwrap_or(BATCH_BYTES_DEFAULT))
}

fn producer_config(args: &ProduceArgs) -> ProducerConfig {
    ProducerConfig {
        acks: match args.acks.as_str() {
            "none" | "0" => Acks::None,
            "leader" | "1" => Acks::Leader,
            _ => Acks::All,
        },
        compression: args.compression,
        linger_ms: 0,
        delivery_timeout_ms: millis(args.delivery_timeout),
        max_block_ms: millis(args.delivery_timeout),
        rate_limit_per_s: args.rate,
        max_request_bytes: u32::try_from(BATCH_BYTES_MAX).unwrap_or(u32::MAX),
        ..ProducerConfig::default()
    }
}

/// Builds a record with the fields that all produced records share.
fn template(args: &ProduceArgs) -> ProducerRecord {
    let DelayAndTtlArgs { delay, at, ttl } = args.time;
    let at = at.map(|ms| UNIX_EPOCH + Duration::from_millis(u64::try_from(ms).unwrap_or_default()));
    let record = ProducerRecord {
        topic: Arc::from(args.topic.as_str()),
        partition: args.partition,
        key: args.key.clone().map(Bytes::from),
        headers: args.headers.iter().map(|(key, value)| (key.clone(), Bytes::from(value.clone()))).collect(),
        ..ProducerRecord::default()
    };
    let record = match (delay, at) {
        (Some(delay), _) => record.delay(delay),
        (None, Some(at)) => record.deliver_at(at),
        (None, None) => record,
    };
    ttl.into_iter().fold(record, ProducerRecord::ttl)
}

async fn produce_single(
    context: &CommandContext,
    producer: &Producer,
    record: ProducerRecord,
) -> Result<(), CommandFailure> {
    let topic = Arc::clone(&record.topic);
    context.log_request("Broker/ProduceStream", &record);
    let sent = async {
        let delivery = producer.send(record).await.map_err(|error| CommandFailure::Api(error.into_api()))?;
        let schedule_id = delivery.schedule_id().await.map_err(delivery_failure)?;
        Ok::<_, CommandFailure>((delivery.await.map_err(delivery_failure)?, schedule_id))
    };
    let (written, schedule_id) =
        stall_notice::with_stall_notices(producer.clone(), stderr_messages::note, sent).await?;
    if let Some(id) = schedule_id {
        let text = format!("topic {topic}\nscheduled for delayed delivery with ID {id}");
        let next =
            format!("next: altair-cli delayed list --topic {topic}   |   altair-cli delayed cancel {id}");
        return context
            .out
            .show(CommandOutput::single(&RECEIPT, delayed_receipt(&written, &id)).detail(text).note(next));
    }
    let next = match written.offset {
        Some(offset) => {
            format!("next: altair-cli consume {topic} --partition {} --from {offset} -n 1", written.partition)
        }
        None => format!("next: altair-cli consume {topic} --from -1"),
    };
    let is_in_memory = written.level != client::Acks::None && written.on_disk_brokers.is_empty();
    let warning = "no broker has written the record to disk: with storage.mode memory, the record is lost \
        when the brokers exit";
    let output = CommandOutput::single(&RECEIPT, receipt(&written));
    context.out.show(output.note_if(is_in_memory, warning).note(next))
}
