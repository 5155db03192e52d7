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

use self::args::{Job, Manner};
use super::shown::text;
use crate::context::Context;
use crate::convert::{counted, duration_text, size_text};
use crate::exit::Failure;
use crate::interrupt::Interrupts;
use crate::output::{Row, View, kind, most};
use crate::terminal;

kind! {
    JOBS = "jobs" [
        job "JOB", what "DESCRIPTION", state "STATE", left "LEFT" Number, left_bytes "BYTES LEFT" Size,
        since_ms "SINCE" Time, reason "WAITING FOR", by "BY" + wide, ended_ms "ENDED" Time + wide
    ] plain_row(job: &pb::Job)
    job: "number or null", "job number; null for work that the cluster started automatically" = (job.number > 0).then_some(job.number);
    what: "string", "description of the job" = job.what;
    state: "string", "running, done, cancelled or failed" = job.state;
    reason: "string or null", "what the job is waiting for, or why it failed" = text(&job.reason);
    by: "string or null", "user who started the job" = text(&job.by);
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
const PAUSE: Duration = Duration::from_millis(500);
/// Interval between progress messages.
const TOLD_EVERY: Duration = Duration::from_secs(5);
/// Maximum number of replica moves listed in text output. `-o json` lists all of them.
const SHOWN_MOVES: usize = 20;

pub(crate) async fn run(context: &Context, command: Job) -> Result<(), Failure> {
    context.out.explained(&JOBS)?;
    match command {
        Job::List { all, watch } => context.watch(&watch, || list(context, all)).await,
        Job::Watch { number } => follow(context, number).await,
        Job::Cancel { number, dry_run } => cancel(context, number, dry_run).await,
    }
}

async fn all(context: &Context) -> Result<Vec<pb::Job>, Failure> {
    let admin = context.client()?.admin();
    Ok(admin.list_jobs(context.call("Admin/ListJobs", pb::ListJobsRequest {})).await?.jobs)
}

async fn list(context: &Context, ended: bool) -> Result<(), Failure> {
    let jobs = all(context).await?;
    let shown = jobs.iter().filter(|job| ended || job.ended_ms.is_none());
    context.out.show(View::list(&JOBS, shown.map(row).collect()))
}

fn row(job: &pb::Job) -> Row {
    Row { name: job.number.to_string(), ..plain_row(job) }
}

async fn cancel(context: &Context, number: u64, dry_run: bool) -> Result<(), Failure> {
    let request = context.call("Admin/CancelJob", pb::CancelJobRequest { number, dry_run });
    let job = context.client()?.admin().cancel_job(request).await?.job.unwrap_or_default();
    let what = if dry_run { "can be cancelled" } else { "was cancelled" };
    context.out.show(View::one(&JOBS, row(&job)).detail(format!("job {number} ({}) {what}", job.what)))
}

/// Polls a job and prints its progress until it ends.
async fn follow(context: &Context, number: u64) -> Result<(), Failure> {
    let mut interrupts = Interrupts::listen_for_ctrl_c()?;
    let mut told: Option<Instant> = None;
    loop {
        let found = all(context).await?.into_iter().find(|job| job.number == number);
        let unknown = || Failure::new(ErrorCode::UnknownJob, format!("job {number} does not exist"));
        let job = found.ok_or_else(unknown)?;
        if job.ended_ms.is_some() {
            let ended = format!("job {number} ({}) is {}", job.what, job.state);
            if job.state == "failed" {
                return Err(ApiError::new(ErrorCode::Conflict, ended).reason(job.reason).into());
            }
            return context.out.show(View::one(&JOBS, row(&job)).detail(ended));
        }
        if told.is_none_or(|told| told.elapsed() >= TOLD_EVERY) {
            told = Some(Instant::now());
            terminal::note(&progress(&job));
        }
        tokio::select! {
            () = tokio::time::sleep(PAUSE) => {}
            () = interrupts.next() => {
                terminal::note(&format!("job {number} is still running; to keep watching: altair-cli job watch {number}"));
                return Ok(());
            }
        }
    }
}

fn progress(job: &pb::Job) -> String {
    let mut line = format!("job {} ({}): ", job.number, job.what);
    let _ = match job.left {
        0 => write!(line, "finishing"),
        left => write!(line, "{} left, {}", counted(left, "partition"), size_text(job.left_bytes)),
    };
    if !job.reason.is_empty() {
        let _ = write!(line, "; waiting for {}", job.reason);
    }
    line
}

/// Starts a job and prints its plan. With `--wait`, follows the job until it ends.
pub(crate) async fn start(context: &Context, order: Order, manner: Manner) -> Result<(), Failure> {
    context.out.explained(&PLANS)?;
    let request = pb::StartJobRequest { order: Some(order), dry_run: manner.dry_run };
    let plan = context.client()?.admin().start_job(context.call("Admin/StartJob", request)).await?;
    terminal::warn(&plan.warnings);
    let mut view = View::one(&PLANS, plan_row(&plan, manner.dry_run)).detail(summary(&plan, manner.dry_run));
    if let Some(number) = plan.job.filter(|_| !manner.wait) {
        view = view.note(format!("next: altair-cli job watch {number}"));
    }
    context.out.show(view)?;
    match plan.job.filter(|_| manner.wait) {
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
    Row::called(plan.job.map_or_else(String::new, |job| job.to_string()), json)
}

fn summary(plan: &pb::StartJobResponse, dry_run: bool) -> String {
    let mut text = match plan.job {
        Some(number) => format!("job {number}: "),
        None => String::new(),
    };
    let will = if dry_run { "would move" } else { "will move" };
    if plan.moves.is_empty() && plan.leaders == 0 {
        text.push_str("nothing needs to move");
        return text;
    }
    let seconds = plan.takes_ms.div_ceil(1_000).max(1);
    let _ = write!(
        text,
        "{} and {} {will}, {} in about {}",
        counted(plan.moves.len() as u64, "replica"),
        counted(plan.leaders, "leader"),
        size_text(plan.bytes),
        duration_text(seconds * 1_000),
    );
    if dry_run && !plan.moves.is_empty() {
        let shown = plan.moves.iter().take(most(SHOWN_MOVES));
        let rows: Vec<Row> = shown.map(|one| Row::of(&PLANS, move_json(one))).collect();
        let _ = write!(text, "\n\n{}", crate::output::render(&PLANS, &rows, false));
        if let Some(more) = plan.moves.len().checked_sub(most(SHOWN_MOVES)).filter(|more| *more > 0) {
            let _ = write!(text, "\nand {more} more");
        }
    }
    text
}

fn move_json(one: &pb::ReplicaMove) -> Value {
    let partition = format!("{}/{}", one.topic, one.partition);
    json!({ "partition": partition, "from": one.from, "to": one.to, "bytes": one.bytes })
}
