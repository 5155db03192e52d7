//! `produce --if-offset` and `--if-absent`: writes one record if its key is in a given state.

use std::sync::Arc;

use bytes::Bytes;
use client::{Acks, ClientError, Condition, DeliveryError, ProducerRecord, RecordMetadata};
use wire::api_error::ApiError;

use super::args::ProduceArgs;
use super::delivery_report::{RECEIPT, delivery_failure, receipt};
use super::parser_selection::{InputLocationFormatter, build_parser};
use super::record_factory::ProducerRecordFactory;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::input::BackgroundInputReader;
use crate::output::CommandOutput;

/// Returns the condition that the flags select, if any.
pub(super) fn condition(args: &ProduceArgs) -> Option<Condition> {
    args.if_offset.map(Condition::Offset).or(args.if_absent.then_some(Condition::Absent))
}

pub(super) async fn run(
    context: &CommandContext,
    args: &ProduceArgs,
    factory: ProducerRecordFactory,
    condition: Condition,
) -> Result<(), CommandFailure> {
    if args.time.ttl.is_some_and(|ttl| ttl.is_zero()) {
        return Err(CommandFailure::usage(
            "the --ttl of a conditional write must be greater than zero",
            "omit --ttl to write a key that never expires",
        ));
    }
    let record = match &args.value {
        Some(value) => factory
            .encoder
            .encode(ProducerRecord { value: Some(Bytes::from(value.clone())), ..factory.template })?,
        // The key selects the partition, also if the input names one.
        None => ProducerRecord { partition: None, ..read_single_record(args, &factory).await? },
    };
    if record.key.is_none() {
        return Err(CommandFailure::usage("a conditional write needs a key", "add --key"));
    }
    put_record(context, record, Some(condition)).await
}

/// Writes one record by its key, and prints the receipt.
pub(crate) async fn put_record(
    context: &CommandContext,
    record: ProducerRecord,
    condition: Option<Condition>,
) -> Result<(), CommandFailure> {
    let (topic, client) = (Arc::clone(&record.topic), context.client()?);
    let record = context.log_request("Broker/PutKey", record);
    let written = match condition {
        Some(condition) => client.put_if(record, condition).await,
        None => client.put(record).await,
    };
    let written = written.map_err(|error| match error {
        ClientError::Unknown(error) => delivery_failure(DeliveryError::Unknown(error)),
        error => error.into(),
    })?;
    let metadata = RecordMetadata {
        topic,
        partition: written.partition,
        offset: Some(written.offset),
        leader_epoch: written.leader_epoch,
        raft_index: written.raft_index,
        level: Acks::All,
        provisional: false,
        duplicate: written.duplicate,
        on_disk_brokers: written.on_disk_brokers.into(),
        timestamp_ms: written.timestamp_ms,
    };
    context.out.show(CommandOutput::single(&RECEIPT, receipt(&metadata)))
}

async fn read_single_record(
    args: &ProduceArgs,
    factory: &ProducerRecordFactory,
) -> Result<ProducerRecord, CommandFailure> {
    let mut input = BackgroundInputReader::open(args.file.as_deref(), build_parser(args)?)?;
    let mut records = Vec::new();
    while records.len() < 2
        && let Some(batch) = input.next().await
    {
        records.extend(batch.map_err(|input_error| {
            let message = InputLocationFormatter::new(args).format_error(&input_error);
            ApiError { message, ..*input_error.error }
        })?);
    }
    let Ok([record]) = <[_; 1]>::try_from(records) else {
        return Err(CommandFailure::usage(
            "a conditional write needs exactly one record",
            "pass the value as an argument, or use --format whole to write the whole input as one record",
        ));
    };
    Ok(factory.build_record(record.content)?)
}
