//! `produce`: one record, or a stream of them.

pub(crate) mod args;
mod atomic;
mod format;
mod recipe;
mod report;
mod size;
mod stream;
mod waits;

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use client::{Acks, Client, Producer, ProducerConfig, ProducerRecord};
use wire::error_code::ErrorCode;
use wire::limits::BATCH_BYTES_DEFAULT;
use wire::pb;

use self::args::TimeArgs;
use self::recipe::{Recipe, key_rule};
use self::report::{RECEIPT, SUMMARY, later, receipt, undelivered};
use crate::args::Produce;
use crate::context::{Context, millis};
use crate::exit::Failure;
use crate::output::View;
use crate::terminal;

/// A stream fills batches of this size; larger ones gain little and delay what they hold back.
const STREAM_BATCH_BYTES: u32 = 256 << 10;
/// How long a stream's batch waits for more records. A pipe that fills slower than this wants its records sent.
const STREAM_LINGER_MS: u32 = 10;

pub(crate) async fn run(context: &Context, args: &Produce) -> Result<(), Failure> {
    let single = args.value.is_some();
    context.out.explained(if single { &RECEIPT } else { &SUMMARY })?;
    // What is wrong with the command line needs no cluster.
    let cut = if single { None } else { Some(format::cut(args)?) };
    let client = context.client()?;
    let partitions = check_topic(&client, args).await?;
    let template = template(args);
    let Some(cut) = cut else {
        let producer = context.patient_client()?.producer(config(args))?;
        return one(context, &producer, template, args.value.clone().unwrap_or_default()).await;
    };
    let largest = largest_batch(context, &client, &args.topic).await?;
    let bytes = STREAM_BATCH_BYTES.min(u32::try_from(largest).unwrap_or(u32::MAX));
    // Nothing may be written behind a gap in the input.
    let streaming = ProducerConfig {
        batch_size: bytes,
        linger_ms: STREAM_LINGER_MS,
        halt_on_failure: true,
        ..config(args)
    };
    let producer = context.patient_client()?.producer(streaming)?;
    let (keys, compression) = (key_rule(args), args.compression);
    let target = (producer, Recipe { template, keys, compression, largest, partitions });
    if args.atomic {
        return Box::pin(atomic::run(context, args, target, cut)).await;
    }
    Box::pin(stream::run(context, args, target, cut)).await
}

/// Names what is wrong before anything is read: an unknown topic should not cost a pipe its contents. Answers how many
/// partitions the topic has.
async fn check_topic(client: &Client, args: &Produce) -> Result<u32, Failure> {
    let partitions = client.partitions_to_write(&args.topic).await?;
    match args.partition {
        Some(partition) if partition >= partitions => {
            let message = format!(
                "topic {:?} has {}, numbered from 0",
                args.topic,
                crate::convert::counted(partitions.into(), "partition")
            );
            Err(Failure::new(ErrorCode::UnknownPartition, message))
        }
        _ => Ok(partitions),
    }
}

/// Bytes of the largest batch that the topic takes.
async fn largest_batch(context: &Context, client: &Client, topic: &str) -> Result<usize, Failure> {
    let request = pb::DescribeTopicsRequest { names: vec![topic.to_owned()] };
    let described = client.admin().describe_topics(context.call("Admin/DescribeTopics", request)).await?;
    let setting = described.topics.first().and_then(|topic| topic.config.get("max_batch_bytes"));
    Ok(setting.and_then(|bytes| bytes.parse().ok()).unwrap_or(BATCH_BYTES_DEFAULT))
}

fn config(args: &Produce) -> ProducerConfig {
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
        ..ProducerConfig::default()
    }
}

/// What all records have in common.
fn template(args: &Produce) -> ProducerRecord {
    let TimeArgs { delay, at, ttl } = args.time;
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

async fn one(
    context: &Context,
    producer: &Producer,
    template: ProducerRecord,
    value: String,
) -> Result<(), Failure> {
    let topic = Arc::clone(&template.topic);
    let record = ProducerRecord { value: Some(Bytes::from(value)), ..template };
    context.call("Broker/ProduceStream", &record);
    let sent = async {
        let delivery = producer.send(record).await.map_err(|error| Failure::Api(error.into_api()))?;
        let schedule_id = delivery.schedule_id().await.map_err(undelivered)?;
        Ok::<_, Failure>((delivery.await.map_err(undelivered)?, schedule_id))
    };
    let (written, schedule_id) = waits::telling(producer.clone(), terminal::note, sent).await?;
    if let Some(id) = schedule_id {
        let text = format!("topic {topic}\nscheduled for delayed delivery with ID {id}");
        let next =
            format!("next: altair-cli schedule list --topic {topic}   |   altair-cli schedule cancel {id}");
        return context.out.show(View::one(&RECEIPT, later(&written, &id)).detail(text).note(next));
    }
    let next = match written.offset {
        Some(offset) => {
            format!("next: altair-cli consume {topic} --partition {} --from {offset} -n 1", written.partition)
        }
        None => format!("next: altair-cli consume {topic} --from -1"),
    };
    context.out.show(View::one(&RECEIPT, receipt(&written)).note(next))
}
