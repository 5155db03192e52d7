//! Runs a long backup operation with a progress bar. Ctrl-C interrupts it.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use backup::Progress;
use indicatif::{ProgressBar, ProgressStyle};
use wire::api_error::ApiError;

use crate::context::Context;
use crate::convert::size_text;
use crate::exit::{ERROR, Failure};
use crate::interrupt::Interrupts;
use crate::terminal;

const TICK: Duration = Duration::from_millis(200);

/// Runs `work` until it completes or the user interrupts it. Progress made before an interruption is kept.
pub(super) async fn with_bar<T>(
    context: &Context,
    progress: &Progress,
    shows: bool,
    work: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, Failure> {
    let mut interrupts = Interrupts::listen()?;
    let bar = if shows && context.out.is_for_people() { ProgressBar::new(0) } else { ProgressBar::hidden() };
    let style = "{elapsed_precise} {bar:30} {human_pos}/{human_len} records, {msg}, {eta} left";
    bar.set_style(ProgressStyle::with_template(style).unwrap_or_else(|_| ProgressStyle::default_bar()));
    let mut work = pin!(work);
    let done = loop {
        tokio::select! {
            biased;
            done = &mut work => break Some(done),
            () = interrupts.next() => break None,
            () = tokio::time::sleep(TICK) => {
                bar.set_length(progress.wanted());
                bar.set_position(progress.records());
                bar.set_message(size_text(progress.bytes()));
            }
        }
    };
    bar.finish_and_clear();
    match done {
        Some(done) => Ok(done?),
        None => {
            terminal::note("interrupted: run the same command again to resume");
            Err(Failure::Told(ERROR))
        }
    }
}
