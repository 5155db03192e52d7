//! `produce --atomic`: writes the input in one transaction, so consumers see either all records or none.

use client::{ClientError, DeliveryError, Producer};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::args::ProduceArgs;
use super::delivery_report::{ProduceReport, SUMMARY, delivery_failure};
use super::parser_selection::InputLocationFormatter;
use super::record_factory::{ProducerRecordFactory, payload_bytes};
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::input::{BackgroundInputReader, InputParser};
use crate::output::CommandOutput;
use crate::stderr_messages;

/// Reads the whole input, splits it into records according to `framing`, and writes them in one transaction.
pub(super) async fn run(
    context: &CommandContext,
    args: &ProduceArgs,
    (producer, template): (Producer, ProducerRecordFactory),
    framing: InputParser,
) -> Result<(), CommandFailure> {
    let started_at = Instant::now();
    let input = InputLocationFormatter::new(args);
    let mut records = BackgroundInputReader::open(args.file.as_deref(), framing)?;
    let mut report = ProduceReport::new(&args.topic, input.unit());
    let mut transaction = producer.begin();
    while let Some(batch) = records.next().await {
        let batch = batch.map_err(|input_error| {
            let message = input.format_error(&input_error);
            nothing_written(ApiError { message, ..*input_error.error })
        })?;
        for raw_record in batch {
            let number = raw_record.number;
            let added = template.build_record(raw_record.content).and_then(|record| {
                let bytes = payload_bytes(&record);
                transaction.send(record).map_err(client::SendError::into_api)?;
                Ok(bytes)
            });
            let bytes = added.map_err(|error| {
                let message = input.locate_message(number, &error.message);
                nothing_written(ApiError { message, ..error })
            })?;
            report.record_sent(number, bytes);
        }
    }
    // Retrying the commit is idempotent: the transaction is written at most once.
    while let Err(error) = transaction.commit().await {
        match error {
            ClientError::Unknown(error) if started_at.elapsed() < args.delivery_timeout => {
                stderr_messages::note(&format!("no response yet, retrying: {error:#}"));
            }
            ClientError::Unknown(error) => return Err(delivery_failure(DeliveryError::Unknown(error))),
            error => return Err(error.into()),
        }
    }
    report.mark_all_written();
    let next = format!("next: altair-cli consume {} --from earliest -n 5", args.topic);
    context
        .out
        .show(CommandOutput::single(&SUMMARY, report.with_elapsed(started_at.elapsed()).row()).note(next))
}

fn nothing_written(error: ApiError) -> CommandFailure {
    // The hints for invalid input assume that the earlier records were written.
    let error = if error.code == ErrorCode::InvalidRecord {
        error.hint("correct the input, and run the command again")
    } else {
        error
    };
    CommandFailure::Api(error.reason("no records were written"))
}
