//! Runs a long backup operation with a progress bar. Ctrl-C interrupts it.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use backup::CopyProgress;
use indicatif::{ProgressBar, ProgressStyle};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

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
        Some(result) => Ok(result.map_err(advise_resuming)?),
        None => {
            stderr_messages::note("interrupted: run the same command again to resume");
            Err(CommandFailure::Reported(ERROR))
        }
    }
}

/// The default advice for an unknown outcome is meant for a single request.
fn advise_resuming(error: ApiError) -> ApiError {
    let is_unknown = matches!(error.code, ErrorCode::ConnectionLost | ErrorCode::OutcomeUnknown);
    if is_unknown && error.hint.is_empty() {
        error.hint("run the same command again to resume")
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_outcome_without_other_advice_is_resumed() {
        let hint = |code, hint: &str| advise_resuming(ApiError::new(code, "failed").hint(hint)).hint;
        assert_eq!(hint(ErrorCode::ConnectionLost, ""), "run the same command again to resume");
        assert_eq!(hint(ErrorCode::ConnectionLost, "check the network"), "check the network");
        assert_eq!(hint(ErrorCode::Denied, ""), "");
    }
}
