//! `cluster scrub`: starts a scrub, shows its progress and prints what it has found.

pub(crate) mod args;
mod report;

use std::time::Duration;

use client::admin::ScrubAdmin;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::{Instant, sleep};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use self::args::ScrubArgs;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::stderr_messages;
use crate::termination_signals::TerminationSignals;
use crate::value_syntax::format_size;

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How often progress is printed if standard error is not a terminal.
const PROGRESS_NOTE_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn run(context: &CommandContext, args: ScrubArgs) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&report::SCRUB)?;
    let (admin, ScrubArgs { topic, partition, remote, status, skip_lost, force, trust_broker }) =
        (context.client()?.scrubs(), args);
    if status {
        let request =
            context.log_request("Scrubs/DescribeScrub", pb::DescribeScrubRequest { id: None, topic });
        return report::show(context, &admin.describe_scrub(request).await?);
    }
    let mut signals = TerminationSignals::listen()?;
    let request = pb::StartScrubRequest {
        topic: topic.clone(),
        partition,
        remote,
        skip_lost,
        force,
        trusted_broker: trust_broker,
    };
    let started = admin.start_scrub(context.log_request("Scrubs/StartScrub", request)).await?;
    let bar = if context.out.is_human_readable() { ProgressBar::new(0) } else { ProgressBar::hidden() };
    let finished = tokio::select! {
        finished = follow(context, &admin, &started, topic, &bar) => Some(finished),
        () = signals.next() => None,
    };
    bar.finish_and_clear();
    let Some(finished) = finished else {
        admin.cancel_scrub(pb::CancelScrubRequest { id: started.id() }).await?;
        return Err(CommandFailure::new(
            ErrorCode::Unavailable,
            "the scrub was stopped before it had finished",
        ));
    };
    let finished = finished?;
    let mut states = finished.findings.iter().map(|finding| finding.state.as_str());
    let is_repaired = !finished.findings.is_empty() && states.clone().all(|state| state == "repaired");
    if skip_lost.is_some() && !is_repaired && states.all(|state| state != "skipped") {
        stderr_messages::note(
            "nothing was skipped: the range must include all lost offsets of a segment, and a copy that does not \
             respond requires --force",
        );
    }
    report::show(context, &finished)
}

/// Polls until every broker has finished, or has not responded for the command's timeout.
async fn follow(
    context: &CommandContext,
    admin: &ScrubAdmin,
    started: &pb::ScrubReport,
    topic: Option<String>,
    bar: &ProgressBar,
) -> Result<pb::ScrubReport, CommandFailure> {
    let style =
        "{elapsed_precise} {bar:30} {binary_bytes}/{binary_total_bytes}, {binary_bytes_per_sec}, {eta} left";
    bar.set_style(ProgressStyle::with_template(style).unwrap_or_else(|_| ProgressStyle::default_bar()));
    let [start, mut last_note, mut last_complete_response] = [Instant::now(); 3];
    loop {
        sleep((start.elapsed() / 20).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL)).await;
        let mut report =
            admin.describe_scrub(pb::DescribeScrubRequest { id: started.id, topic: topic.clone() }).await?;
        let mut is_any_silent = false;
        for broker in report.brokers.iter_mut().filter(|broker| broker.error.is_some()) {
            match started.brokers.iter().find(|first| first.broker == broker.broker && first.error.is_some())
            {
                // The reason why a broker did not start says more than that it does not know the scrub.
                Some(first) => broker.error.clone_from(&first.error),
                None => {
                    is_any_silent |= broker
                        .error
                        .clone()
                        .is_some_and(|error| ApiError::from(error).code == ErrorCode::Unavailable)
                }
            }
        }
        if !is_any_silent {
            last_complete_response = Instant::now();
        }
        let awaits_response = is_any_silent && last_complete_response.elapsed() < context.timeout();
        if !awaits_response && report.brokers.iter().all(|broker| !broker.running) {
            return Ok(report);
        }
        let verified: u64 = report.brokers.iter().map(|broker| broker.verified_bytes).sum();
        let total = verified.max(report.brokers.iter().map(|broker| broker.total_bytes).sum());
        bar.set_length(total);
        bar.set_position(verified);
        if bar.is_hidden() && context.out.is_human_readable() && last_note.elapsed() >= PROGRESS_NOTE_INTERVAL
        {
            stderr_messages::note(&format!("verified {} of {}", format_size(verified), format_size(total)));
            last_note = Instant::now();
        }
    }
}
