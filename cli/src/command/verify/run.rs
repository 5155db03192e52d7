//! `verify run`: creates the topic, runs the workload, reads all replicas and checks the history.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use client::{Acks, Client, ProducerConfig};
use serde_json::{Map, Value, json};
use tokio_util::sync::CancellationToken;
use verify::history::{Expectations, Recorder};
use verify::report::Report;
use verify::workload::{
    FinalReadSpec, FinalReads, Placement, ReaderSpec, TopicTarget, Trouble, Workload, WorkloadSpec,
    WriterSpec, final_read,
};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::args::{VerifyFault, VerifyRun};
use super::kept::Kept;
use super::topic::{self, removal};
use super::verdict::{judge, show, unbelievable, verdict};
use super::{live, transfers};
use crate::context::Context;
use crate::convert::{counted, duration_text};
use crate::exit::{ERROR, Failure};
use crate::interrupt::Interrupts;
use crate::terminal;

/// Duration of the workload if neither `--minutes` nor `--duration` is given.
const DURATION: Duration = Duration::from_secs(60);
/// Number of records after which a restarting writer replaces its client, to simulate application restarts.
const RESTART_AFTER: u32 = 2_000;
const INTERRUPTED: &str =
    "interrupted: finishing early and checking the records; press Ctrl-C again to stop immediately";
/// Number of distinct keys for writers that partition by key.
const KEYS: u32 = 100;

pub(super) async fn run(context: &Context, args: &VerifyRun) -> Result<(), Failure> {
    let name = topic::unique_name(&args.topic_prefix)?;
    if !args.with.is_empty() {
        let question = format!(
            "repeatedly transfer the partition leaders of {name} on the cluster at {}",
            context.addresses()
        );
        terminal::confirm(&question, args.yes, "omit --with to run without leader transfers")?;
    }
    let client = context.client()?;
    let mut interrupts = Interrupts::listen()?;
    let (kept, recorder) = Kept::create(args.keep.as_deref(), &name)?;
    let may_exist = Cell::new(false);
    let prepared = tokio::select! {
        prepared = prepare(context, &client, args, &name, &may_exist) => prepared,
        () = interrupts.next() => Err(Failure::Told(ERROR)),
    };
    if prepared.is_err() && may_exist.get() {
        tokio::select! {
            _ = topic::remove(context, &client, &name) => {}
            () = interrupts.next() => {
                terminal::note(&format!("the topic may still exist\nnext: {}", removal(&name)));
            }
        }
    }
    let rf = prepared.inspect_err(|_| kept.remove())?;
    let stop = CancellationToken::new();
    let run = Run { context, args, client, name, rf, recorder, kept, stop: stop.clone() };
    let outcome = interrupts.over(&stop, INTERRUPTED, run.to_the_verdict()).await;
    outcome.unwrap_or_else(|| run.abandon())
}

/// Creates the topic and returns its replication factor.
async fn prepare(
    context: &Context,
    client: &Client,
    args: &VerifyRun,
    name: &str,
    may_exist: &Cell<bool>,
) -> Result<u32, Failure> {
    let rf = topic::replicas(context, client, args.rf).await?;
    topic::create(context, client, args, (name, rf), may_exist).await?;
    Ok(rf)
}

struct Run<'a> {
    context: &'a Context,
    args: &'a VerifyRun,
    client: Client,
    name: String,
    rf: u32,
    recorder: Recorder,
    kept: Kept,
    /// Cancelled when the duration has elapsed or the user interrupts the run.
    stop: CancellationToken,
}

impl Run<'_> {
    async fn to_the_verdict(&self) -> Result<(), Failure> {
        let duration = self.duration();
        self.say(&format!(
            "topic {}: {}, {}; {} writers and {} readers for {}",
            self.name,
            counted(self.args.partitions.into(), "partition"),
            counted(self.rf.into(), "replica"),
            self.args.writers,
            self.args.readers,
            duration_text(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
        ));
        let interrupted = self.work(duration).await?;
        self.say("reading all replicas to the end");
        let read = final_read(&self.final_spec()?, &self.recorder).await;
        let read = read.unwrap_or_else(|error| unread(&self.name, error.into_api()));
        self.recorder.expect(self.expectations(&read));
        self.recorder.finish().map_err(|error| unbelievable(&error))?;
        let report = self.judge().await?;
        self.kept.keep_report(&report)?;
        self.conclude(&report, (&read, interrupted)).await?;
        verdict(&report)?;
        self.is_proof(&report, &read)
    }

    fn duration(&self) -> Duration {
        let minutes = self.args.minutes.map(|minutes| Duration::from_secs(60) * minutes);
        minutes.or(self.args.duration).unwrap_or(DURATION)
    }

    /// Runs the workload. Returns true if it was interrupted.
    async fn work(&self, duration: Duration) -> Result<bool, Failure> {
        let workload = Workload::new(self.workload()?, self.recorder.clone())
            .map_err(|error| Failure::usage(error.to_string(), "check --addr, --writers and --readers"))?;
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
            if self.args.with.contains(&VerifyFault::Transfers) {
                tokio::select! {
                    () = self.stop.cancelled() => {}
                    () = transfers::transfer(self.context, &self.client, &self.name, &self.recorder) => {}
                }
            }
        };
        let shown = live::show(self.context, &progress, duration, &self.stop);
        let (_, interrupted, (), ()) = tokio::join!(workload.run(self.stop.clone()), timer, faults, shown);
        Ok(interrupted)
    }

    fn workload(&self) -> Result<WorkloadSpec, Failure> {
        let config = self.context.config()?;
        let clients = Arc::new(move |_worker| config.clone());
        // The seed need not be reproducible, because the history records everything that happened.
        let seed = u64::from(std::process::id());
        let mut spec = WorkloadSpec::new(seed, clients, self.topics());
        spec.writers = (0..self.args.writers).map(writer).collect();
        spec.readers = (0..self.args.readers).map(reader).collect();
        Ok(spec)
    }

    fn topics(&self) -> Vec<TopicTarget> {
        vec![TopicTarget::new(&*self.name, self.args.partitions)]
    }

    fn final_spec(&self) -> Result<FinalReadSpec, Failure> {
        Ok(FinalReadSpec::new(self.context.config()?, self.topics()))
    }

    /// Builds the checker's expectations. Replicas that the cluster knew to be offline are not required to be
    /// readable; in-sync replicas are.
    fn expectations(&self, read: &FinalReads) -> Expectations {
        let unproven = unproven(read).is_some();
        let replicas = if unproven { 0 } else { self.rf.saturating_sub(away(&read.troubles)) };
        Expectations { replicas, ..Expectations::default() }
    }

    async fn judge(&self) -> Result<Report, Failure> {
        let path = self.kept.history.clone();
        // Run on a blocking thread: a long history takes seconds to check, and Ctrl-C must still be handled.
        let judged = tokio::task::spawn_blocking(move || judge(&[path])).await;
        judged.map_err(|error| {
            Failure::new(ErrorCode::Internal, format!("failed to check the history: {error}"))
        })?
    }

    /// Prints the report, and deletes the topic and history unless they are needed as evidence or the user
    /// asked to keep them.
    async fn conclude(&self, report: &Report, end: (&FinalReads, bool)) -> Result<(), Failure> {
        let (read, interrupted) = end;
        let removed = report.is_clean()
            && !self.args.keep_topic
            && topic::remove(self.context, &self.client, &self.name).await;
        let keeps_history = self.kept.is_wanted() || !report.is_clean();
        if !keeps_history {
            self.kept.remove();
        }
        for trouble in &read.troubles {
            self.say(&format!("failed to read a replica to the end: {trouble}"));
        }
        let history = self.kept.history.display().to_string();
        let unread: Vec<String> = read.troubles.iter().map(ToString::to_string).collect();
        let more = Map::from_iter([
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
                "the history is in {history}, and the topic was not deleted\n\
                next: altair-cli verify report {history}   |   {}",
                removal(&self.name)
            )),
        };
        show(self.context, report, more, next)
    }

    /// Fails if the run is inconclusive: a clean verdict means nothing if no record was acknowledged or the
    /// final read was incomplete.
    fn is_proof(&self, report: &Report, read: &FinalReads) -> Result<(), Failure> {
        let lacks = match unproven(read) {
            Some(trouble) => format!("the final read was incomplete: {trouble}"),
            None if report.acked == 0 => "no record was acknowledged".to_owned(),
            None => return Ok(()),
        };
        Err(Failure::Api(
            ApiError::new(ErrorCode::Unavailable, format!("the run is inconclusive: {lacks}"))
                .hint("run the command again when the cluster is healthy"),
        ))
    }

    /// Handles a second interrupt: exits without checking the history or cleaning up.
    fn abandon(&self) -> Result<(), Failure> {
        // Close the history cleanly so that it can be checked later.
        let _ = self.recorder.finish();
        terminal::note(&format!(
            "stopped without a result; the partial history is in {}\nnext: {}",
            self.kept.history.display(),
            removal(&self.name)
        ));
        Err(Failure::Told(ERROR))
    }

    fn say(&self, line: &str) {
        if self.context.out.is_for_people() {
            terminal::note(line);
        }
    }
}

/// Returns the spec of writer `number`. Three in four writers use acks=all, with different partitioning
/// strategies; the fourth uses acks=leader.
fn writer(number: u32) -> WriterSpec {
    let plain = WriterSpec::default();
    match number % 4 {
        0 => plain,
        1 => WriterSpec { placement: Placement::Keyed(KEYS), restart_after: Some(RESTART_AFTER), ..plain },
        2 => WriterSpec { placement: Placement::Random, ..plain },
        _ => {
            let producer = ProducerConfig { acks: Acks::Leader, ..plain.producer };
            WriterSpec { producer, placement: Placement::Random, ..plain }
        }
    }
}

fn reader(number: u32) -> ReaderSpec {
    let seek_every = if number.is_multiple_of(2) { Duration::ZERO } else { Duration::from_secs(2) };
    ReaderSpec { seek_every, ..ReaderSpec::default() }
}

/// Builds the result of a final read that could not be started.
fn unread(topic: &str, error: ApiError) -> FinalReads {
    let trouble = Trouble {
        topic: topic.to_owned(),
        partition: 0,
        broker: None,
        in_sync: true,
        what: format!("failed to look up the topic's replicas: {error}"),
    };
    FinalReads { troubles: vec![trouble], ..FinalReads::default() }
}

/// Finds a partition whose end offset could not be confirmed, so the contents of its replicas may not be
/// final.
fn unproven(read: &FinalReads) -> Option<&Trouble> {
    read.troubles.iter().find(|trouble| trouble.broker.is_none())
}

/// Returns the largest number of replicas of any one partition that the cluster knew to be offline. Returns 0
/// if an in-sync replica could not be read, because that counts as a violation.
fn away(troubles: &[Trouble]) -> u32 {
    if troubles.iter().any(|trouble| trouble.in_sync) {
        return 0;
    }
    let of = |partition: u32| troubles.iter().filter(|trouble| trouble.partition == partition).count();
    let most = troubles.iter().map(|trouble| of(trouble.partition)).max().unwrap_or(0);
    u32::try_from(most).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_that_the_cluster_knows_to_be_away_are_not_asked_for() {
        let trouble = |partition, broker, in_sync| Trouble {
            topic: "t".into(),
            partition,
            broker: Some(broker),
            in_sync,
            what: "x".into(),
        };
        assert_eq!(away(&[]), 0);
        assert_eq!(away(&[trouble(0, 1, false), trouble(1, 1, false)]), 1);
        assert_eq!(away(&[trouble(0, 1, false), trouble(0, 2, false), trouble(1, 1, false)]), 2);
        assert_eq!(away(&[trouble(0, 1, false), trouble(1, 2, true)]), 0);
    }

    #[test]
    fn a_few_writers_are_of_every_kind() {
        let writers: Vec<WriterSpec> = (0..4).map(writer).collect();
        assert!(writers.iter().filter(|writer| writer.producer.acks == Acks::All).count() == 3);
        assert!(writers.iter().any(|writer| writer.restart_after.is_some()));
        assert!(reader(0).seek_every.is_zero() && !reader(1).seek_every.is_zero());
    }
}
