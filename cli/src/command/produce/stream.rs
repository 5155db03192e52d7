//! Streams records to a topic in input order, and stops at the first failure.

use std::io::IsTerminal;
use std::sync::atomic::Ordering;
use std::time::Duration;

use client::{Delivery, Producer, SendError};
use futures::FutureExt;
use futures::future::{Join, Ready, join, ready};
use futures::stream::{FuturesUnordered, StreamExt};
use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;

use super::args::InputFormat;
use super::format::{self, Input};
use super::recipe::{Recipe, bytes_of};
use super::report::{Place, Report, SUMMARY};
use super::waits;
use crate::args::Produce;
use crate::context::Context;
use crate::exit::Failure;
use crate::input::piece::Piece;
use crate::input::{Cut, Records};
use crate::interrupt::Interrupts;
use crate::output::View;
use crate::terminal;

/// Interval between updates of the progress bar.
const PROGRESS_EVERY: Duration = Duration::from_millis(100);
const INTERRUPTED: &str = "interrupted: writing the records read so far; interrupt again to stop immediately";
const INTERRUPTED_PACED: &str =
    "interrupted: waiting for in-flight records; interrupt again to stop immediately";

/// Reads the input that `args` selects, splits it into records according to `framing`, and sends them.
pub(super) async fn run(
    context: &Context,
    args: &Produce,
    (producer, recipe): (Producer, Recipe),
    cut: Cut,
) -> Result<(), Failure> {
    let mut interrupts = Interrupts::listen()?;
    let mut records = Records::open(args.file.as_deref(), cut)?;
    let input = Input::of(args);
    if records.total.is_none() && std::io::stdin().is_terminal() && context.out.is_for_people() {
        terminal::note(match format::chosen(args) {
            InputFormat::Whole => "everything up to Ctrl-D becomes one record",
            InputFormat::Csv => {
                "the first line names the columns, and every other line becomes a record; end with Ctrl-D"
            }
            InputFormat::Json => "every JSON object becomes a record; end with Ctrl-D",
            _ => "every line becomes a record; end with Ctrl-D",
        });
    }
    let mut stream = Stream {
        report: Report::new(&args.topic, input.unit()),
        input,
        waiting: FuturesUnordered::new(),
        bar: progress_bar(context, args, &records),
        drawn: Instant::now(),
        producer,
        recipe,
        is_paced: args.rate > 0,
    };
    let begun = Instant::now();
    let stop = CancellationToken::new();
    let (producer, bar) = (stream.producer.clone(), stream.bar.clone());
    let work = async {
        stream.read(&mut records, &stop).await;
        stream.settle().await
    };
    // This producer handle is dropped together with `work`. That matters for `abort`: pending deliveries
    // resolve only when the last handle is gone.
    let work = waits::telling(producer, move |line| bar.suspend(|| terminal::note(line)), work);
    let told = if args.rate > 0 { INTERRUPTED_PACED } else { INTERRUPTED };
    let settled = interrupts.over(&stop, told, work).await;
    stream.bar.finish_and_clear();
    let (mut report, flushed) = match settled {
        Some(flushed) => (stream.report, flushed),
        None => (stream.give_up().await, Ok(())),
    };
    if stop.is_cancelled() {
        report.interrupt();
    }
    let report = report.took(begun.elapsed());
    let view = View::one(&SUMMARY, report.row());
    let is_later = args.time.delay.is_some() || args.time.at.is_some();
    let next = match is_later {
        true => format!("next: altair-cli schedule list --topic {}", args.topic),
        false => format!("next: altair-cli consume {} --from earliest -n 5", args.topic),
    };
    context.out.show(view.note_if(report.is_whole(), next))?;
    report.outcome().and(flushed)
}

fn progress_bar(context: &Context, args: &Produce, records: &Records) -> ProgressBar {
    let wanted = std::io::stderr().is_terminal() && context.out.is_for_people() && !args.no_progress;
    // A progress bar would overwrite the input that the user is typing on the same terminal.
    let typing = records.total.is_none() && std::io::stdin().is_terminal();
    if !wanted || typing {
        return ProgressBar::hidden();
    }
    let (bar, template) = match records.total {
        Some(total) => (
            ProgressBar::new(total),
            "{bar:30} {percent}% {binary_bytes}/{binary_total_bytes} {binary_bytes_per_sec} {msg} eta {eta}",
        ),
        None => {
            (ProgressBar::new_spinner(), "{spinner} {binary_bytes} {binary_bytes_per_sec} {msg} {elapsed}")
        }
    };
    match ProgressStyle::with_template(template) {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

/// The state of a running `produce` stream.
///
/// **Invariant:** records are sent in input order, and the producer sends nothing after a failed record.
struct Stream {
    report: Report,
    /// Pending deliveries. Bounded by the producer's buffer, because a record that has left the buffer is
    /// resolved.
    waiting: FuturesUnordered<Join<Ready<Place>, Delivery>>,
    bar: ProgressBar,
    drawn: Instant,
    input: Input,
    producer: Producer,
    recipe: Recipe,
    is_paced: bool,
}

impl Stream {
    /// Sends records until the input ends, a record fails, or `stop` is cancelled.
    async fn read(&mut self, records: &mut Records, stop: &CancellationToken) {
        while let Some(batch) = self.next_batch(records, stop).await {
            for record in batch {
                // With a low rate limit, sending the read-ahead records could take hours.
                if self.is_paced && stop.is_cancelled() {
                    return;
                }
                if !self.send(record).await {
                    return;
                }
                self.reap();
                if self.report.has_failed() {
                    return;
                }
            }
            self.draw(records.read.load(Ordering::Relaxed));
        }
    }

    /// Waits for the next batch of input, collecting delivery results in the meantime.
    async fn next_batch(&mut self, records: &mut Records, stop: &CancellationToken) -> Option<Vec<Piece>> {
        let mut ending = stop.is_cancelled();
        loop {
            if ending {
                records.end();
            }
            tokio::select! {
                biased;
                Some((place, outcome)) = self.waiting.next(), if !self.waiting.is_empty() => {
                    self.report.add(place, outcome);
                    if self.report.has_failed() {
                        return None;
                    }
                }
                () = stop.cancelled(), if !ending => ending = true,
                batch = records.next() => match batch? {
                    Ok(batch) => return Some(batch),
                    Err(fault) => {
                        let message = self.input.told(&fault);
                        self.report.refuse(fault.number, ApiError { message, ..*fault.error });
                        return None;
                    }
                }
            }
        }
    }

    /// Passes a record to the producer. Returns false if this record and all later ones will not be written.
    async fn send(&mut self, Piece { number, content }: Piece) -> bool {
        let record = match self.recipe.record(content) {
            Ok(record) => record,
            Err(error) => {
                self.refuse(number, error);
                return false;
            }
        };
        let bytes = bytes_of(&record);
        match self.producer.send(record).await {
            Ok(delivery) => {
                let place = self.report.count(number, bytes);
                self.waiting.push(join(ready(place), delivery));
                true
            }
            // An earlier record failed, and its delivery result carries the error.
            Err(SendError::Closed) => false,
            Err(error) => {
                self.refuse(number, error.into_api());
                false
            }
        }
    }

    fn refuse(&mut self, number: u64, error: ApiError) {
        let message = self.input.about(number, &error.message);
        self.report.refuse(number, ApiError { message, ..error });
    }

    /// Collects the delivery results that are ready, without waiting.
    fn reap(&mut self) {
        while let Some(Some((place, outcome))) = self.waiting.next().now_or_never() {
            self.report.add(place, outcome);
        }
    }

    /// Flushes the producer and waits for all delivery results.
    async fn settle(&mut self) -> Result<(), Failure> {
        let producer = self.producer.clone();
        let (flushed, ()) = tokio::join!(producer.flush(), self.drain());
        Ok(flushed?)
    }

    async fn drain(&mut self) {
        while let Some((place, outcome)) = self.waiting.next().await {
            self.report.add(place, outcome);
        }
    }

    /// Stops without waiting for the cluster. Unacknowledged records are reported as unknown, or as failed if
    /// they were never sent.
    async fn give_up(self) -> Report {
        let Self { mut report, mut waiting, producer, .. } = self;
        // Dropping the last producer handle resolves all pending deliveries immediately.
        drop(producer);
        while let Some((place, outcome)) = waiting.next().await {
            report.add(place, outcome);
        }
        report
    }

    fn draw(&mut self, read: u64) {
        if self.drawn.elapsed() >= PROGRESS_EVERY {
            self.drawn = Instant::now();
            self.bar.set_position(read);
            self.bar.set_message(format!("{} records", crate::convert::count_text(self.report.written())));
        }
    }
}
