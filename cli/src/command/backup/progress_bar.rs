//! Runs a long backup operation with a progress bar. Ctrl-C interrupts it.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use backup::CopyProgress;
use indicatif::{ProgressBar, ProgressStyle};
use wire::api_error::ApiError;

use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, ERROR};
use crate::stderr_messages;
use crate::termination_signals::TerminationSignals;
use crate::value_syntax::format_size;

const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `work` until it completes or the user interrupts it. Progress made before an interruption is kept.
pub(super) async fn with_progress_bar<T>(
    context: &CommandContext,
    progress: &CopyProgress,
    show_progress: bool,
    work: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, CommandFailure> {
    let mut interrupts = TerminationSignals::listen()?;
    let bar = if show_progress && context.out.is_human_readable() {
        ProgressBar::new(0)
    } else {
        ProgressBar::hidden()
    };
    let style = "{elapsed_precise} {bar:30} {human_pos}/{human_len} records, {msg}, {eta} left";
    bar.set_style(ProgressStyle::with_template(style).unwrap_or_else(|_| ProgressStyle::default_bar()));
    let mut work = pin!(work);
    let result = loop {
        tokio::select! {
            biased;
            result = &mut work => break Some(result),
            () = interrupts.next() => break None,
            () = tokio::time::sleep(REFRESH_INTERVAL) => {
                bar.set_length(progress.total_records());
                bar.set_position(progress.records());
                bar.set_message(format_size(progress.bytes()));
            }
        }
    };
    bar.finish_and_clear();
    match result {
        Some(result) => Ok(result?),
        None => {
            stderr_messages::note("interrupted: run the same command again to resume");
            Err(CommandFailure::Reported(ERROR))
        }
    }
}
