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

use super::args::ProduceArgs;
use super::delivery_report::{InputPosition, ProduceReport, SUMMARY};
use super::parser_selection::{self, InputLocationFormatter};
use super::record_args::InputFormat;
use super::record_factory::{ProducerRecordFactory, payload_bytes};
use super::stall_notice;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::input::input_record::InputRecord;
use crate::input::{BackgroundInputReader, InputParser};
use crate::output::CommandOutput;
use crate::stderr_messages;
use crate::termination_signals::TerminationSignals;

/// Interval between updates of the progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const INTERRUPT_NOTICE: &str =
    "interrupted: writing the records read so far; interrupt again to stop immediately";
const RATE_LIMITED_INTERRUPT_NOTICE: &str =
    "interrupted: waiting for in-flight records; interrupt again to stop immediately";

/// Reads the input that `args` selects, splits it into records according to `framing`, and sends them.
pub(super) async fn run(
    context: &CommandContext,
    args: &ProduceArgs,
    (producer, template): (Producer, ProducerRecordFactory),
    framing: InputParser,
) -> Result<(), CommandFailure> {
    let mut interrupts = TerminationSignals::listen()?;
    let mut records = BackgroundInputReader::open(args.file.as_deref(), framing)?;
    let input = InputLocationFormatter::new(args);
    if records.total_bytes.is_none() && std::io::stdin().is_terminal() && context.out.is_human_readable() {
        stderr_messages::note(match parser_selection::effective_format(args) {
            InputFormat::Whole => "everything up to Ctrl-D becomes one record",
            InputFormat::Csv => {
                "the first line names the columns, and every other line becomes a record; end with Ctrl-D"
            }
            InputFormat::Json => "every JSON object becomes a record; end with Ctrl-D",
            _ => "every line becomes a record; end with Ctrl-D",
        });
    }
    let mut stream = StreamingProduceRun {
        report: ProduceReport::new(&args.topic, input.unit()),
        input,
        in_flight: FuturesUnordered::new(),
        bar: progress_bar(context, args, &records),
        last_drawn: Instant::now(),
        producer,
        template,
        is_rate_limited: args.rate > 0,
    };
    let started_at = Instant::now();
    let stop = CancellationToken::new();
    let (producer, bar) = (stream.producer.clone(), stream.bar.clone());
    let work = async {
        stream.send_all(&mut records, &stop).await;
        stream.flush().await
    };
    // This producer handle is dropped together with `work`. That matters for `abort`: pending deliveries
    // resolve only when the last handle is gone.
    let work = stall_notice::with_stall_notices(
        producer,
        move |line| bar.suspend(|| stderr_messages::note(line)),
        work,
    );
    let notice = if args.rate > 0 { RATE_LIMITED_INTERRUPT_NOTICE } else { INTERRUPT_NOTICE };
    let settled = interrupts.run_interruptible(&stop, notice, work).await;
    stream.bar.finish_and_clear();
    let (mut report, flushed) = match settled {
        Some(flushed) => (stream.report, flushed),
        None => (stream.abort().await, Ok(())),
    };
    if stop.is_cancelled() {
        report.interrupt();
    }
    let report = report.with_elapsed(started_at.elapsed());
    let view = CommandOutput::single(&SUMMARY, report.row());
    let is_delayed = args.time.delay.is_some() || args.time.at.is_some();
    let next = match is_delayed {
        true => format!("next: altair-cli delayed list --topic {}", args.topic),
        false => format!("next: altair-cli consume {} --from earliest -n 5", args.topic),
    };
    context.out.show(view.note_if(report.is_complete(), next))?;
    report.outcome().and(flushed)
}

fn progress_bar(
    context: &CommandContext,
    args: &ProduceArgs,
    records: &BackgroundInputReader,
) -> ProgressBar {
    let enabled = std::io::stderr().is_terminal() && context.out.is_human_readable() && !args.no_progress;
    // A progress bar would overwrite the input that the user is typing on the same terminal.
    let typing = records.total_bytes.is_none() && std::io::stdin().is_terminal();
    if !enabled || typing {
        return ProgressBar::hidden();
    }
    let (bar, template) = match records.total_bytes {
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
struct StreamingProduceRun {
    report: ProduceReport,
    /// Pending deliveries. Bounded by the producer's buffer, because a record that has left the buffer is
    /// resolved.
    in_flight: FuturesUnordered<Join<Ready<InputPosition>, Delivery>>,
    bar: ProgressBar,
    last_drawn: Instant,
    input: InputLocationFormatter,
    producer: Producer,
    template: ProducerRecordFactory,
    is_rate_limited: bool,
}

impl StreamingProduceRun {
    /// Sends records until the input ends, a record fails, or `stop` is cancelled.
    async fn send_all(&mut self, records: &mut BackgroundInputReader, stop: &CancellationToken) {
        while let Some(batch) = self.next_batch(records, stop).await {
            for record in batch {
                // With a low rate limit, sending the read-ahead records could take hours.
                if self.is_rate_limited && stop.is_cancelled() {
                    return;
                }
                if !self.send(record).await {
                    return;
                }
                self.collect_completed();
                if self.report.has_failed() {
                    return;
                }
            }
            self.draw(records.bytes_read.load(Ordering::Relaxed));
        }
    }

    /// Waits for the next batch of input, collecting delivery results in the meantime.
    async fn next_batch(
        &mut self,
        records: &mut BackgroundInputReader,
        stop: &CancellationToken,
    ) -> Option<Vec<InputRecord>> {
        let mut ending = stop.is_cancelled();
        loop {
            if ending {
                records.stop();
            }
            tokio::select! {
                biased;
                Some((position, outcome)) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                    self.report.record_result(position, outcome);
                    if self.report.has_failed() {
                        return None;
                    }
                }
                () = stop.cancelled(), if !ending => ending = true,
                batch = records.next() => match batch? {
                    Ok(batch) => return Some(batch),
                    Err(input_error) => {
                        let message = self.input.format_error(&input_error);
                        self.report.record_rejected(input_error.number, ApiError { message, ..*input_error.error });
                        return None;
                    }
                }
            }
        }
    }

    /// Passes a record to the producer. Returns false if this record and all later ones will not be written.
    async fn send(&mut self, InputRecord { number, content }: InputRecord) -> bool {
        let record = match self.template.build_record(content) {
            Ok(record) => record,
            Err(error) => {
                self.reject(number, error);
                return false;
            }
        };
        let bytes = payload_bytes(&record);
        match self.producer.send(record).await {
            Ok(delivery) => {
                let position = self.report.record_sent(number, bytes);
                self.in_flight.push(join(ready(position), delivery));
                true
            }
            // An earlier record failed, and its delivery result carries the error.
            Err(SendError::Closed) => false,
            Err(error) => {
                self.reject(number, error.into_api());
                false
            }
        }
    }

    fn reject(&mut self, number: u64, error: ApiError) {
        let message = self.input.locate_message(number, &error.message);
        self.report.record_rejected(number, ApiError { message, ..error });
    }

    /// Collects the delivery results that are ready, without waiting.
    fn collect_completed(&mut self) {
        while let Some(Some((position, outcome))) = self.in_flight.next().now_or_never() {
            self.report.record_result(position, outcome);
        }
    }

    /// Flushes the producer and waits for all delivery results.
    async fn flush(&mut self) -> Result<(), CommandFailure> {
        let producer = self.producer.clone();
        let (flushed, ()) = tokio::join!(producer.flush(), self.drain());
        Ok(flushed?)
    }

    async fn drain(&mut self) {
        while let Some((position, outcome)) = self.in_flight.next().await {
            self.report.record_result(position, outcome);
        }
    }

    /// Stops without waiting for the cluster. Unacknowledged records are reported as unknown, or as failed if
    /// they were never sent.
    async fn abort(self) -> ProduceReport {
        let Self { mut report, mut in_flight, producer, .. } = self;
        // Dropping the last producer handle resolves all pending deliveries immediately.
        drop(producer);
        while let Some((position, outcome)) = in_flight.next().await {
            report.record_result(position, outcome);
        }
        report
    }

    fn draw(&mut self, bytes_read: u64) {
        if self.last_drawn.elapsed() >= PROGRESS_INTERVAL {
            self.last_drawn = Instant::now();
            self.bar.set_position(bytes_read);
            self.bar
                .set_message(format!("{} records", crate::value_syntax::format_count(self.report.written())));
        }
    }
}
