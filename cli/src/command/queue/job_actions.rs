//! `queue retry` and `queue cancel`: act on individual jobs of a queue or a subscription.

use serde_json::json;
use wire::api_error::ApiError;
use wire::pb;

use super::args::JobSelectionArgs;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, kind};
use crate::stderr_messages;
use crate::terminal_escaping::escape_line;

kind! {
    JOB_RESULTS = "results" [position "RECORD", outcome "OUTCOME", "DETAIL" = describe_result(result)]
    result_row(result: &pb::JobActionResult)
    position: "string", "location of the record, such as orders/3@4711" = result.position;
    outcome: "string or null",
        "retried, redelivered or cancelled; running, waiting, retrying or finished if nothing has changed; null on error"
        = result.error.is_none().then_some(&result.outcome);
    previous_state: "string or null", "state in which the job was cancelled, if known: delayed, waiting, running or retrying"
        = (!result.previous_state.is_empty()).then_some(&result.previous_state);
    error: "object or null", "code and message"
        = result_error(result).map(|error| json!({ "code": error.code.code(), "message": error.message }));
}

pub(super) async fn retry(
    context: &CommandContext,
    jobs: JobSelectionArgs,
    unfinished_only: bool,
) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&JOB_RESULTS)?;
    let mut request = pb::RetryJobsRequest::default();
    (request.queue, request.positions, request.unfinished_only) =
        (jobs.name, jobs.positions, unfinished_only);
    let request = context.log_request("Queues/RetryJobs", request);
    let response = context.client()?.queues().retry_jobs(request).await?;
    report(context, &response)
}

pub(super) async fn cancel(
    context: &CommandContext,
    jobs: JobSelectionArgs,
    waiting_only: bool,
) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&JOB_RESULTS)?;
    let mut request = pb::CancelJobsRequest::default();
    (request.queue, request.positions) = (jobs.name, jobs.positions);
    let response = if waiting_only {
        let request = context.log_request("Queues/CancelWaitingJobs", request);
        context.client()?.queues().cancel_waiting_jobs(request).await?
    } else {
        let request = context.log_request("Queues/CancelJobs", request);
        context.client()?.queues().cancel_jobs(request).await?
    };
    report(context, &response)
}

/// Prints every result, and fails with the first error that `--if-exists` does not ignore.
fn report(context: &CommandContext, response: &pb::JobActionResponse) -> Result<(), CommandFailure> {
    stderr_messages::warn(&response.warnings);
    context.out.show(CommandOutput::list(&JOB_RESULTS, response.results.iter().map(result_row).collect()))?;
    let mut errors = response
        .results
        .iter()
        .filter_map(result_error)
        .filter(|error| !context.existence_flag.ignores(error));
    let Some(mut error) = errors.next() else { return Ok(()) };
    let (failed, total) = (1 + errors.count(), response.results.len());
    if total > 1 {
        error.message = format!("{failed} of {total} positions failed; first error: {}", error.message);
    }
    Err(CommandFailure::Api(error))
}

fn result_error(result: &pb::JobActionResult) -> Option<ApiError> {
    result.error.clone().map(ApiError::from)
}

fn describe_result(result: &pb::JobActionResult) -> String {
    if let Some(error) = result_error(result) {
        return escape_line(&error.message).into_owned();
    }
    match result.outcome.as_str() {
        "retried" => "its backoff has ended",
        "redelivered" => "it was finished, so a copy was written for this queue",
        "cancelled" => match result.previous_state.as_str() {
            "delayed" => "it was still delayed, so it does not reach its topic",
            "waiting" => "it had not started, and is not delivered",
            "running" => "it is not delivered again, but its worker may still complete it",
            "retrying" => "it has run before, and is not delivered again",
            _ => "it is not delivered again, but may have started",
        },
        "retrying" => "unchanged: it has run before, and is waiting for another attempt",
        "running" => "unchanged: it is being processed",
        "waiting" => "unchanged: it is waiting for a worker or for its key",
        "finished" => "unchanged: it has already finished",
        _ => "-",
    }
    .to_owned()
}
