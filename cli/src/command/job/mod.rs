//! The `job` command: lists, watches and cancels reassignment jobs. Other commands start their jobs through
//! `start`.

pub(crate) mod args;

use std::fmt::Write as _;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::start_job_request::Order;

use self::args::{CommonJobFlags, JobCommand};
use super::format_helpers::{non_empty, with_recovery_command};
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row, display_limit, kind};
use crate::stderr_messages;
use crate::termination_signals::TerminationSignals;
use crate::value_syntax::{format_duration_ms, format_size, pluralize};

kind! {
    JOBS = "jobs" [
        job "JOB", what "DESCRIPTION", state "STATE", left "PARTITIONS LEFT" Number, left_bytes "BYTES LEFT" Size,
        since_ms "SINCE" Time, reason "WAITING FOR", by "BY" + wide, ended_ms "ENDED" Time + wide
    ] row(job: &pb::Job)
    job: "number", "job number; 0 for work that the cluster started automatically" = job.number;
    what: "string", "description of the job" = job.what;
    state: "string", "running, done, cancelled or failed" = job.state;
    reason: "string or null", "what the job is waiting for, or why it failed" = non_empty(&job.reason);
    by: "string or null", "user who started the job" = non_empty(&job.by);
    since_ms: "number or null", "start time in milliseconds since the Unix epoch" = (job.number > 0).then_some(job.since_ms);
    ended_ms: "number or null", "end time in milliseconds since the Unix epoch" = job.ended_ms;
    left: "number", "number of partitions that remain to be reassigned" = job.left;
    left_bytes: "number", "total size of the remaining partitions" = job.left_bytes;
}

kind! {
    PLANS = "plans" [partition "PARTITION", from "FROM", to "TO", bytes "BYTES" Size]
    job: "number or null", "job number; null for a dry run";
    dry_run: "boolean", "true if this was a dry run and nothing was changed";
    moves: "array of object", "replicas that are added, removed or moved: partition, from, to, bytes";
    leaders: "number", "number of leadership transfers between existing replicas";
    bytes: "number", "bytes to copy";
    takes_ms: "number", "estimated duration";
    warnings: "array of string", "warnings about the risks of the job";
}

/// Interval between status requests while watching a job.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of replica moves listed in text output. `-o json` lists all of them.
const MAX_MOVES_SHOWN: usize = 20;

pub(crate) async fn run(context: &CommandContext, command: JobCommand) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&JOBS)?;
    match command {
        JobCommand::List { all, watch } => context.watch(&watch, || list(context, all)).await,
        JobCommand::Watch { number } => follow(context, number).await,
        JobCommand::Cancel { number, dry_run } => cancel(context, number, dry_run).await,
    }
}

async fn list_jobs(context: &CommandContext) -> Result<Vec<pb::Job>, CommandFailure> {
    let admin = context.client()?.admin();
    Ok(admin.list_jobs(context.log_request("Admin/ListJobs", pb::ListJobsRequest {})).await?.jobs)
}

async fn list(context: &CommandContext, include_ended: bool) -> Result<(), CommandFailure> {
    let jobs = list_jobs(context).await?;
    let shown = jobs.iter().filter(|job| include_ended || job.ended_ms.is_none());
    context.out.show(CommandOutput::list(&JOBS, shown.map(row).collect()))
}

async fn cancel(context: &CommandContext, number: u64, dry_run: bool) -> Result<(), CommandFailure> {
    let request = context.log_request("Admin/CancelJob", pb::CancelJobRequest { number, dry_run });
    let job = context.client()?.admin().cancel_job(request).await?.job.unwrap_or_default();
    let outcome = if dry_run { "can be cancelled" } else { "was cancelled" };
    context.out.show(
        CommandOutput::single(&JOBS, row(&job)).detail(format!("job {number} ({}) {outcome}", job.what)),
    )
}

/// Polls a job and prints its progress until it ends.
async fn follow(context: &CommandContext, number: u64) -> Result<(), CommandFailure> {
    let mut interrupts = TerminationSignals::listen_for_ctrl_c()?;
    let mut last_progress: Option<Instant> = None;
    loop {
        let found = list_jobs(context).await?.into_iter().find(|job| job.number == number);
        // Automatic reassignments are listed only while they run.
        if number == 0 && found.is_none() {
            let (what, state) = ("automatic replica reassignments".to_owned(), "done".to_owned());
            let message = format!("no {what} are running");
            let job = pb::Job { what, state, ..Default::default() };
            return context.out.show(CommandOutput::single(&JOBS, row(&job)).detail(message));
        }
        let not_found = || CommandFailure::new(ErrorCode::UnknownJob, format!("job {number} does not exist"));
        let job = found.ok_or_else(not_found)?;
        if job.ended_ms.is_some() {
            let message = format!("job {number} ({}) is {}", job.what, job.state);
            if job.state == "failed" {
                return Err(ApiError::new(ErrorCode::Conflict, message).reason(job.reason).into());
            }
            return context.out.show(CommandOutput::single(&JOBS, row(&job)).detail(message));
        }
        if last_progress.is_none_or(|last_progress| last_progress.elapsed() >= PROGRESS_INTERVAL) {
            last_progress = Some(Instant::now());
            stderr_messages::note(&format_progress(&job));
        }
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            () = interrupts.next() => {
                stderr_messages::note(&format!("job {number} is still running; to keep watching: altair-cli job watch {number}"));
                return Ok(());
            }
        }
    }
}

fn format_progress(job: &pb::Job) -> String {
    let mut line = format!("job {} ({}): ", job.number, job.what);
    let _ = match job.left {
        0 => write!(line, "finishing"),
        left => write!(line, "{} left, {}", pluralize(left, "partition"), format_size(job.left_bytes)),
    };
    if !job.reason.is_empty() {
        let _ = write!(line, "; waiting for {}", with_recovery_command(&job.reason));
    }
    line
}

/// Starts a job and prints its plan. With `--wait`, follows the job until it ends.
pub(crate) async fn start(
    context: &CommandContext,
    spec: Order,
    flags: CommonJobFlags,
) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&PLANS)?;
    let request = pb::StartJobRequest { order: Some(spec), dry_run: flags.dry_run };
    let plan = context.client()?.admin().start_job(context.log_request("Admin/StartJob", request)).await?;
    stderr_messages::warn(&plan.warnings);
    let mut view = CommandOutput::single(&PLANS, plan_row(&plan, flags.dry_run))
        .detail(format_plan(&plan, flags.dry_run));
    if let Some(number) = plan.job.filter(|_| !flags.wait) {
        view = view.note(format!("next: altair-cli job watch {number}"));
    }
    context.out.show(view)?;
    match plan.job.filter(|_| flags.wait) {
        Some(number) => follow(context, number).await,
        None => Ok(()),
    }
}

fn plan_row(plan: &pb::StartJobResponse, dry_run: bool) -> Row {
    let moves: Vec<Value> = plan.moves.iter().map(move_json).collect();
    let json = json!({
        "job": plan.job, "dry_run": dry_run, "moves": moves, "leaders": plan.leaders, "bytes": plan.bytes,
        "takes_ms": plan.takes_ms, "warnings": plan.warnings,
    });
    Row::without_cells(plan.job.map_or_else(String::new, |job| job.to_string()), json)
}

fn format_plan(plan: &pb::StartJobResponse, dry_run: bool) -> String {
    let mut text = match plan.job {
        Some(number) => format!("job {number}: "),
        None => String::new(),
    };
    let verb = if dry_run { "would move" } else { "will move" };
    if plan.moves.is_empty() && plan.leaders == 0 {
        text.push_str("nothing needs to move");
        return text;
    }
    let seconds = plan.takes_ms.div_ceil(1_000).max(1);
    let _ = write!(
        text,
        "{} and {} {verb}, {} in about {}",
        pluralize(plan.moves.len() as u64, "replica"),
        pluralize(plan.leaders, "leader"),
        format_size(plan.bytes),
        format_duration_ms(seconds * 1_000),
    );
    if dry_run && !plan.moves.is_empty() {
        let shown = plan.moves.iter().take(display_limit(MAX_MOVES_SHOWN));
        let rows: Vec<Row> =
            shown.map(|replica_move| Row::from_json(&PLANS, move_json(replica_move))).collect();
        let _ = write!(text, "\n\n{}", crate::output::render(&PLANS, &rows, false));
        if let Some(more) =
            plan.moves.len().checked_sub(display_limit(MAX_MOVES_SHOWN)).filter(|more| *more > 0)
        {
            let _ = write!(text, "\nand {more} more");
        }
    }
    text
}

fn move_json(replica_move: &pb::ReplicaMove) -> Value {
    let partition = format!("{}/{}", replica_move.topic, replica_move.partition);
    json!({ "partition": partition, "from": replica_move.from, "to": replica_move.to, "bytes": replica_move.bytes })
}
