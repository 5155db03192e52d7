//! `queue jobs`: lists the unfinished jobs of a queue.

use wire::pb;

use super::args::JobsArgs;
use crate::command::record_format::{contents_json, format_preview};
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, kind};
use crate::stderr_messages;
use crate::terminal_escaping::escape_line;
use crate::value_syntax::format_duration_ms;

const PAGE_SIZE: u32 = 500;

kind! {
    QUEUE_JOB = "jobs" [
        id "RECORD", state "STATE", attempts "ATTEMPTS" Number, failures "FAILURES" Number,
        age_ms "AGE" Duration,
        "RUNNING" = job.running_ms.map_or_else(|| "-".to_owned(), format_duration_ms),
        next_delivery_ms "NEXT DELIVERY" Time, worker "WORKER", "VALUE" = format_preview(job.value.as_ref()),
        "LAST ERROR" = escape_line(job.last_error().lines().next().unwrap_or("-")).into_owned()
    ] row(job: &pb::QueueJob)
    id: "string", "location of the record, as accepted by queue retry, queue cancel, message trace and --after"
        = format!("{}/{}@{}", job.topic, job.partition, job.offset);
    state: "string", "waiting, running, retrying, suspect or blocked" = job.state;
    attempts: "number", "number of deliveries" = job.attempts;
    failures: "number", "number of deliveries that count toward --max-attempts" = job.failures;
    worker: "string", "ID of the latest worker, or null if it is unknown" = job.worker;
    last_error: "string", "latest error, or null if it is unknown or you may not read the topic" = job.last_error;
    age_ms: "number", "milliseconds since the record's timestamp" = job.age_ms;
    running_ms: "number", "milliseconds for which the worker has held a running record" = job.running_ms;
    lease_until_ms: "number", "expiry of the lease, in milliseconds since the Unix epoch" = job.lease_until_ms;
    next_delivery_ms: "number", "earliest retry, in milliseconds since the Unix epoch" = job.next_delivery_ms;
    record: "object", "first KiB of the key and the value, which are null if you may not read the topic"
        = contents_json(&pb::Record { key: job.key.clone(), value: job.value.clone(), ..pb::Record::default() });
    truncated: "boolean", "true if the key or the value is longer" = job.is_truncated;
}

pub(super) async fn run(context: &CommandContext, args: &JobsArgs) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&QUEUE_JOB)?;
    context.watch(&args.watch, || list(context, args)).await
}

async fn list(context: &CommandContext, args: &JobsArgs) -> Result<(), CommandFailure> {
    let queues = context.client()?.queues();
    let (mut rows, mut unavailable) = (Vec::new(), std::collections::BTreeSet::new());
    let (mut after, mut remaining) = (args.after.clone().unwrap_or_default(), args.count);
    loop {
        let (queue, state, limit) =
            (args.name.clone(), args.state.clone().unwrap_or_default(), remaining.min(PAGE_SIZE));
        let request = pb::ListQueueJobsRequest { queue, state, limit, after };
        let page = queues.list_queue_jobs(context.log_request("Queues/ListQueueJobs", request)).await?;
        rows.extend(page.jobs.iter().map(row));
        unavailable.extend(page.unavailable_partitions);
        (after, remaining) = (page.next, remaining - limit);
        if after.is_empty() || remaining == 0 {
            break;
        }
    }
    let (is_empty, unavailable) = (rows.is_empty(), Vec::from_iter(unavailable).join(", "));
    let empty_note = match args.state {
        Some(_) => "no matching jobs",
        None => "no matching jobs; list the records that were never delivered with --state waiting",
    };
    context.out.show(
        CommandOutput::list(&QUEUE_JOB, rows).note_if(is_empty && unavailable.is_empty(), empty_note),
    )?;
    // An incomplete list is reported in every output format.
    if !after.is_empty() {
        stderr_messages::note(&format!("there are more jobs; continue with --after {after}"));
    }
    if !unavailable.is_empty() {
        stderr_messages::note(&format!("jobs may be missing, because no leader responded for {unavailable}"));
    }
    Ok(())
}
