//! `produce --atomic`: writes the input in one transaction, so consumers see either all records or none.

use client::{ClientError, DeliveryError, Producer};
use tokio::time::Instant;
use wire::api_error::ApiError;

use super::format::Input;
use super::recipe::{Recipe, bytes_of};
use super::report::{Report, SUMMARY, undelivered};
use crate::args::Produce;
use crate::context::Context;
use crate::exit::Failure;
use crate::input::{Cut, Records};
use crate::output::View;
use crate::terminal;

/// Reads the whole input, splits it into records according to `framing`, and writes them in one transaction.
pub(super) async fn run(
    context: &Context,
    args: &Produce,
    (producer, recipe): (Producer, Recipe),
    cut: Cut,
) -> Result<(), Failure> {
    let begun = Instant::now();
    let input = Input::of(args);
    let mut records = Records::open(args.file.as_deref(), cut)?;
    let mut report = Report::new(&args.topic, input.unit());
    let mut transaction = producer.begin();
    while let Some(batch) = records.next().await {
        let batch = batch.map_err(|fault| {
            let message = input.told(&fault);
            nothing(ApiError { message, ..*fault.error })
        })?;
        for piece in batch {
            let number = piece.number;
            let added = recipe.record(piece.content).and_then(|record| {
                let bytes = bytes_of(&record);
                transaction.send(record).map_err(client::SendError::into_api)?;
                Ok(bytes)
            });
            let bytes = added.map_err(|error| {
                let message = input.about(number, &error.message);
                nothing(ApiError { message, ..error })
            })?;
            report.count(number, bytes);
        }
    }
    // Retrying the commit is idempotent: the transaction is written at most once.
    while let Err(error) = transaction.commit().await {
        match error {
            ClientError::Unknown(error) if begun.elapsed() < args.delivery_timeout => {
                terminal::note(&format!("no response yet, retrying: {error:#}"));
            }
            ClientError::Unknown(error) => return Err(undelivered(DeliveryError::Unknown(error))),
            error => return Err(error.into()),
        }
    }
    report.wrote_all();
    let next = format!("next: altair-cli consume {} --from earliest -n 5", args.topic);
    context.out.show(View::one(&SUMMARY, report.took(begun.elapsed()).row()).note(next))
}

fn nothing(error: ApiError) -> Failure {
    Failure::Api(error.reason("no records were written").hint(""))
}
