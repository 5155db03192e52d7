//! `verify run`: creates the topic, runs the workload, reads all replicas and checks the history.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use client::{Acks, Client, ProducerConfig};
use serde_json::{Map, Value, json};
use tokio_util::sync::CancellationToken;
use verify::history::{HistoryRecorder, RunAssumptions};
use verify::report::Report;
use verify::workload::{
    FinalReadSpec, FinalReadSummary, LaggingOrUnreadableReplica, PartitioningStrategy, ReaderSpec, Workload,
    WorkloadSpec, WorkloadTopic, WriterSpec, final_read,
};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::args::{InjectableFaultArg, VerifyRunArgs};
use super::history_check::{check_history, exit_status, invalid_history, show};
use super::history_files::HistoryFiles;
use super::temporary_topic::{self, delete_command};
use super::{leader_transfers, progress_display};
use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, ERROR};
use crate::stderr_messages;
use crate::termination_signals::TerminationSignals;
use crate::value_syntax::{format_duration_ms, pluralize};

/// Duration of the workload if neither `--minutes` nor `--duration` is given.
const DEFAULT_DURATION: Duration = Duration::from_secs(60);
/// Number of records after which a restarting writer replaces its client, to simulate application restarts.
const RESTART_AFTER_RECORDS: u32 = 2_000;
const INTERRUPT_NOTICE: &str =
    "interrupted: finishing early and checking the records; press Ctrl-C again to stop immediately";
/// Number of distinct keys for writers that partition by key.
const KEY_COUNT: u32 = 100;

pub(super) async fn run(context: &CommandContext, args: &VerifyRunArgs) -> Result<(), CommandFailure> {
    let name = temporary_topic::unique_name(&args.topic_prefix)?;
    if !args.with.is_empty() {
        let question = format!(
            "repeatedly transfer the partition leaders of {name} on the cluster at {}",
            context.addresses()
        );
        stderr_messages::confirm(&question, args.yes, "omit --with to run without leader transfers")?;
    }
    let client = context.client()?;
    let mut interrupts = TerminationSignals::listen()?;
    let (files, recorder) = HistoryFiles::create(args.keep.as_deref(), &name)?;
    let may_exist = Cell::new(false);
    let prepared = tokio::select! {
        prepared = prepare(context, &client, args, &name, &may_exist) => prepared,
        () = interrupts.next() => Err(CommandFailure::Reported(ERROR)),
    };
    if prepared.is_err() && may_exist.get() {
        tokio::select! {
            _ = temporary_topic::remove(context, &client, &name) => {}
            () = interrupts.next() => {
                stderr_messages::note(&format!("the topic may still exist\nnext: {}", delete_command(&name)));
            }
        }
    }
    let rf = prepared.inspect_err(|_| files.remove())?;
    let stop = CancellationToken::new();
    let run = VerifyRunner { context, args, client, name, rf, recorder, files, stop: stop.clone() };
    let outcome = interrupts.run_interruptible(&stop, INTERRUPT_NOTICE, run.execute()).await;
    outcome.unwrap_or_else(|| run.abandon())
}

/// Creates the topic and returns its replication factor.
async fn prepare(
    context: &CommandContext,
    client: &Client,
    args: &VerifyRunArgs,
    name: &str,
    may_exist: &Cell<bool>,
) -> Result<u32, CommandFailure> {
    let rf = temporary_topic::choose_replication_factor(context, client, args.rf).await?;
    temporary_topic::create(context, client, args, name, rf, may_exist).await?;
    Ok(rf)
}

struct VerifyRunner<'a> {
    context: &'a CommandContext,
    args: &'a VerifyRunArgs,
    client: Client,
    name: String,
    rf: u32,
    recorder: HistoryRecorder,
    files: HistoryFiles,
    /// Cancelled when the duration has elapsed or the user interrupts the run.
    stop: CancellationToken,
}

impl VerifyRunner<'_> {
    async fn execute(&self) -> Result<(), CommandFailure> {
        let duration = self.duration();
        self.print_status(&format!(
            "topic {}: {}, {}; {} writers and {} readers for {}",
            self.name,
            pluralize(self.args.partitions.into(), "partition"),
            pluralize(self.rf.into(), "replica"),
            self.args.writers,
            self.args.readers,
            format_duration_ms(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
        ));
        let interrupted = self.run_workload(duration).await?;
        self.print_status("reading all replicas to the end");
        let final_reads = final_read(&self.final_spec()?, &self.recorder).await;
        let final_reads = final_reads.unwrap_or_else(|error| failed_final_read(&self.name, error.into_api()));
        self.recorder.expect(self.expectations(&final_reads));
        self.recorder.finish().map_err(|error| invalid_history(&error))?;
        let report = self.check_history().await?;
        self.files.save_report(&report)?;
        self.conclude(&report, (&final_reads, interrupted)).await?;
        exit_status(&report)?;
        self.check_conclusive(&report, &final_reads)
    }

    fn duration(&self) -> Duration {
        let minutes = self.args.minutes.map(|minutes| Duration::from_secs(60) * minutes);
        minutes.or(self.args.duration).unwrap_or(DEFAULT_DURATION)
    }

    /// Runs the workload. Returns true if it was interrupted.
    async fn run_workload(&self, duration: Duration) -> Result<bool, CommandFailure> {
        let workload = Workload::new(self.workload_spec()?, self.recorder.clone()).map_err(|error| {
            CommandFailure::usage(error.to_string(), "check --addr, --writers and --readers")
        })?;
        let progress = workload.progress();
        let timer = async {
            tokio::select! {
                () = self.stop.cancelled() => true,
                () = tokio::time::sleep(duration) => {
                    self.stop.cancel();
                    false
                }
            }
        };
        let faults = async {
            if self.args.with.contains(&InjectableFaultArg::Transfers) {
                tokio::select! {
                    () = self.stop.cancelled() => {}
                    () = leader_transfers::transfer_leaders(self.context, &self.client, &self.name, &self.recorder) => {}
                }
            }
        };
        let display = progress_display::show(self.context, &progress, duration, &self.stop);
        let (_, interrupted, (), ()) = tokio::join!(workload.run(self.stop.clone()), timer, faults, display);
        Ok(interrupted)
    }

    fn workload_spec(&self) -> Result<WorkloadSpec, CommandFailure> {
        let config = self.context.config()?;
        let clients = Arc::new(move |_worker| config.clone());
        // The seed need not be reproducible, because the history records everything that happened.
        let seed = u64::from(std::process::id());
        let mut spec = WorkloadSpec::new(seed, clients, self.topics());
        spec.writers = (0..self.args.writers).map(writer_spec).collect();
        spec.readers = (0..self.args.readers).map(reader_spec).collect();
        Ok(spec)
    }

    fn topics(&self) -> Vec<WorkloadTopic> {
        vec![WorkloadTopic::new(&*self.name, self.args.partitions)]
    }

    fn final_spec(&self) -> Result<FinalReadSpec, CommandFailure> {
        Ok(FinalReadSpec::new(self.context.config()?, self.topics()))
    }

    /// Builds the checker's expectations. Replicas that the cluster knew to be offline are not required to be
    /// readable; in-sync replicas are.
    fn expectations(&self, final_reads: &FinalReadSummary) -> RunAssumptions {
        let is_inconclusive = find_unconfirmed_end(final_reads).is_some();
        let replicas = if is_inconclusive {
            0
        } else {
            self.rf.saturating_sub(max_offline_replicas(&final_reads.problems))
        };
        RunAssumptions { replicas, ..RunAssumptions::default() }
    }

    async fn check_history(&self) -> Result<Report, CommandFailure> {
        let path = self.files.history.clone();
        // Run on a blocking thread: a long history takes seconds to check, and Ctrl-C must still be handled.
        let checked = tokio::task::spawn_blocking(move || check_history(&[path])).await;
        checked.map_err(|error| {
            CommandFailure::new(ErrorCode::Internal, format!("failed to check the history: {error}"))
        })?
    }

    /// Prints the report, and deletes the topic and history unless they are needed as evidence or the user
    /// asked to keep them.
    async fn conclude(&self, report: &Report, end: (&FinalReadSummary, bool)) -> Result<(), CommandFailure> {
        let (final_reads, interrupted) = end;
        let removed = report.is_clean()
            && !self.args.keep_topic
            && temporary_topic::remove(self.context, &self.client, &self.name).await;
        let keeps_history = self.files.keep_requested() || !report.is_clean();
        if !keeps_history {
            self.files.remove();
        }
        for failure in &final_reads.problems {
            self.print_status(&format!("failed to read a replica to the end: {failure}"));
        }
        let history = self.files.history.display().to_string();
        let unread: Vec<String> = final_reads.problems.iter().map(ToString::to_string).collect();
        let extra_fields = Map::from_iter([
            ("topic".to_owned(), json!(self.name)),
            ("topic_kept".to_owned(), json!(!removed)),
            ("history".to_owned(), if keeps_history { json!(history) } else { Value::Null }),
            ("unread".to_owned(), json!(unread)),
            ("interrupted".to_owned(), json!(interrupted)),
        ]);
        let next = match (report.is_clean(), keeps_history) {
            (true, false) => None,
            (true, true) => Some(format!("next: altair-cli verify report {history}")),
            (false, _) => Some(format!(
                "the run's request history is in {history}, and the topic was not deleted\n\
                next: altair-cli verify report {history}   |   {}",
                delete_command(&self.name)
            )),
        };
        show(self.context, report, extra_fields, next)
    }

    /// Fails if the run is inconclusive: a clean verdict means nothing if no record was acknowledged or the
    /// final read was incomplete.
    fn check_conclusive(
        &self,
        report: &Report,
        final_reads: &FinalReadSummary,
    ) -> Result<(), CommandFailure> {
        let reason = match find_unconfirmed_end(final_reads) {
            Some(failure) => format!("the final read was incomplete: {failure}"),
            None if report.acked == 0 => "no record was acknowledged".to_owned(),
            None => return Ok(()),
        };
        Err(CommandFailure::Api(
            ApiError::new(ErrorCode::Unavailable, format!("the run is inconclusive: {reason}"))
                .hint("run the command again when the cluster is healthy"),
        ))
    }

    /// Handles a second interrupt: exits without checking the history or cleaning up.
    fn abandon(&self) -> Result<(), CommandFailure> {
        // Close the history cleanly so that it can be checked later.
        let _ = self.recorder.finish();
        stderr_messages::note(&format!(
            "stopped without a result; the partial history is in {}\nnext: {}",
            self.files.history.display(),
            delete_command(&self.name)
        ));
        Err(CommandFailure::Reported(ERROR))
    }

    fn print_status(&self, line: &str) {
        if self.context.out.is_human_readable() {
            stderr_messages::note(line);
        }
    }
}

/// Returns the spec of writer `number`. Three in four writers use acks=all, with different partitioning
/// strategies; the fourth uses acks=leader.
fn writer_spec(number: u32) -> WriterSpec {
    let defaults = WriterSpec::default();
    match number % 4 {
        0 => defaults,
        1 => WriterSpec {
            partitioning: PartitioningStrategy::Keyed(KEY_COUNT),
            restart_after: Some(RESTART_AFTER_RECORDS),
            ..defaults
        },
        2 => WriterSpec { partitioning: PartitioningStrategy::Random, ..defaults },
        _ => {
            let producer = ProducerConfig { acks: Acks::Leader, ..defaults.producer };
            WriterSpec { producer, partitioning: PartitioningStrategy::Random, ..defaults }
        }
    }
}

fn reader_spec(number: u32) -> ReaderSpec {
    let seek_every = if number.is_multiple_of(2) { Duration::ZERO } else { Duration::from_secs(2) };
    ReaderSpec { seek_every, ..ReaderSpec::default() }
}

/// Builds the result of a final read that could not be started.
fn failed_final_read(topic: &str, error: ApiError) -> FinalReadSummary {
    let failure = LaggingOrUnreadableReplica {
        topic: topic.to_owned(),
        partition: 0,
        broker: None,
        in_sync: true,
        reason: format!("failed to look up the topic's replicas: {error}"),
    };
    FinalReadSummary { problems: vec![failure], ..FinalReadSummary::default() }
}

/// Finds a partition whose end offset could not be confirmed, so the contents of its replicas may not be
/// final.
fn find_unconfirmed_end(final_reads: &FinalReadSummary) -> Option<&LaggingOrUnreadableReplica> {
    final_reads.problems.iter().find(|failure| failure.broker.is_none())
}

/// Returns the largest number of replicas of any one partition that the cluster knew to be offline. Returns 0
/// if an in-sync replica could not be read, because that counts as a violation.
fn max_offline_replicas(failures: &[LaggingOrUnreadableReplica]) -> u32 {
    if failures.iter().any(|failure| failure.in_sync) {
        return 0;
    }
    let count_for = |partition: u32| failures.iter().filter(|failure| failure.partition == partition).count();
    let max_count = failures.iter().map(|failure| count_for(failure.partition)).max().unwrap_or(0);
    u32::try_from(max_count).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_offline_replicas_are_not_expected_in_the_final_read() {
        let failure = |partition, broker, in_sync| LaggingOrUnreadableReplica {
            topic: "t".into(),
            partition,
            broker: Some(broker),
            in_sync,
            reason: "x".into(),
        };
        assert_eq!(max_offline_replicas(&[]), 0);
        assert_eq!(max_offline_replicas(&[failure(0, 1, false), failure(1, 1, false)]), 1);
        assert_eq!(
            max_offline_replicas(&[failure(0, 1, false), failure(0, 2, false), failure(1, 1, false)]),
            2
        );
        assert_eq!(max_offline_replicas(&[failure(0, 1, false), failure(1, 2, true)]), 0);
    }

    #[test]
    fn first_writers_and_readers_cover_every_kind() {
        let writers: Vec<WriterSpec> = (0..4).map(writer_spec).collect();
        assert!(writers.iter().filter(|writer| writer.producer.acks == Acks::All).count() == 3);
        assert!(writers.iter().any(|writer| writer.restart_after.is_some()));
        assert!(reader_spec(0).seek_every.is_zero() && !reader_spec(1).seek_every.is_zero());
    }
}
