//! `consume --group`: reads as a member of a consumer group and commits the offsets of the printed records.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{
    Client, ClientError, ConsumedRecord, ConsumerConfig, GroupConfig, GroupConsumer, OffsetReset, Position,
    TopicPartition,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::place::{Place, Range};
use wire::{pb, topic_name};

use super::plan::{self, Missing, POLL};
use super::printer::Printer;
use crate::advice::word;
use crate::args::Consume;
use crate::context::Context;
use crate::convert::counted;
use crate::exit::{ERROR, Failure};
use crate::interrupt::Interrupts;
use crate::terminal;

/// Time allowed for the group to reassign a dead member's partitions after its session expires.
const SHARED_WITHIN: Duration = Duration::from_secs(5);

pub(super) async fn run(context: &Context, args: &Consume, group: &str) -> Result<(), Failure> {
    let client = context.patient_client()?;
    // An invalid topic name is rejected below, when subscribing.
    let is_name = topic_name::validate(&args.topic).is_ok();
    if is_name
        && client.partitions(&args.topic).await.is_err_and(|error| error.code() == ErrorCode::UnknownTopic)
    {
        let message = format!("topic {:?} does not exist", args.topic);
        if !args.follow {
            return Err(Failure::new(ErrorCode::UnknownTopic, message));
        }
        terminal::note(&format!("{message} yet: waiting for it to be created"));
    }
    let consumer = ConsumerConfig {
        offset_reset: reset(args.from, group)?,
        filter: args.filter.clone().unwrap_or_default(),
        ..ConsumerConfig::default()
    };
    let mut member = client.group_consumer(GroupConfig { consumer, ..GroupConfig::new(group) })?;
    // From here on the member may have joined the group, so it must leave cleanly on an interrupt.
    let mut interrupts = Interrupts::listen()?;
    member.subscribe([&args.topic])?;
    member.on_notice(|notice| terminal::note(&notice.to_string()));
    let stop = CancellationToken::new();
    let work = async {
        let mut printer = Printer::new(context, args, client);
        let mut reader = Reader::new(context, context.client()?, group);
        let outcome = tokio::select! {
            outcome = reader.read(args, &mut member, &mut printer) => outcome,
            () = stop.cancelled() => Ok(()),
            () = terminal::abandoned() => Err(Failure::BrokenPipe),
        };
        leave(context, member, &mut printer, outcome).await
    };
    interrupts.over(&stop, "", work).await.unwrap_or(Err(Failure::Told(ERROR)))
}

/// Leaves the group. Offsets are committed only if all records were written to standard output.
async fn leave(
    context: &Context,
    member: GroupConsumer,
    printer: &mut Printer,
    outcome: Result<(), Failure>,
) -> Result<(), Failure> {
    let written = printer.finish(context).await;
    let is_printed = match (&written, &outcome) {
        (Ok(all), Ok(()) | Err(Failure::Told(_))) => *all,
        (Ok(all), Err(Failure::Api(error))) => *all && error.code != ErrorCode::LocalIo,
        (Err(_), _) | (_, Err(Failure::BrokenPipe)) => false,
    };
    let left = if is_printed { member.close().await } else { member.abandon().await };
    outcome?;
    written?;
    Ok(left?)
}

/// Maps `--from` to the offset reset policy for partitions without a committed offset.
fn reset(from: Option<Range>, group: &str) -> Result<OffsetReset, Failure> {
    match from {
        None => Ok(OffsetReset::Earliest),
        Some(Range { from: Some(Place::Earliest), to: None }) => Ok(OffsetReset::Earliest),
        Some(Range { from: Some(Place::Latest), to: None }) => Ok(OffsetReset::Latest),
        Some(_) => Err(Failure::usage(
            "with --group, reading starts at the committed offsets; --from applies only to partitions \
                 that have none",
            format!(
                "use --from earliest or --from latest, or reset the committed offsets: altair-cli \
                     group seek {} --to earliest",
                word(group).unwrap_or_default()
            ),
        )),
    }
}

/// Reads the assigned partitions up to their end offsets, and times out if no progress is made.
struct Reader<'a> {
    context: &'a Context,
    client: Client,
    group: &'a str,
    ends: Ends,
    /// The last time that a position advanced or a new partition was assigned.
    last_progress: Instant,
    /// The sum of the member's positions at the last check, used to detect progress.
    reached: u64,
    patience: Duration,
}

impl<'a> Reader<'a> {
    fn new(context: &'a Context, client: Client, group: &'a str) -> Self {
        let (ends, last_progress) = (Ends::default(), Instant::now());
        Self { context, client, group, ends, last_progress, reached: 0, patience: context.timeout() }
    }

    async fn read(
        &mut self,
        args: &Consume,
        member: &mut GroupConsumer,
        printer: &mut Printer,
    ) -> Result<(), Failure> {
        while args.count != Some(printer.printed) {
            let records = records(args, member).await?;
            printer.learn(&records).await;
            records.iter().for_each(|record| printer.print(record));
            printer.flush().await?;
            if args.follow {
                continue;
            }
            let is_new = self.ends.learn((&self.client, self.context.timeout()), member).await?;
            // With a filter, positions can advance for a long time without returning a record.
            let of = member.assignment().into_iter();
            let reached = of.filter_map(|at| member.position(&at.topic, at.partition.0)).sum();
            if is_new || !records.is_empty() || reached != std::mem::replace(&mut self.reached, reached) {
                self.last_progress = Instant::now();
            }
            if self.ends.are_reached(member) {
                let mine = member.assignment();
                self.ends.missing.retain(|at, _| mine.contains(at));
                return plan::unread(&self.ends.missing);
            }
            if self.last_progress.elapsed() > self.patience && !self.may_inherit(member).await {
                return Err(stuck(self.patience, member, self.group));
            }
        }
        Ok(())
    }

    /// Returns true if this member has no partitions but may still receive those of a dead member, which stay
    /// assigned until that member's session expires. Extends the idle timeout to cover that wait.
    async fn may_inherit(&mut self, member: &GroupConsumer) -> bool {
        if !member.assignment().is_empty() {
            return false;
        }
        let request = pb::DescribeGroupsRequest { group_ids: vec![self.group.to_owned()], lag: false };
        let request = self.context.call("Groups/DescribeGroups", request);
        let Ok(answer) = self.client.groups().describe_groups(request).await else { return false };
        let me = member.member().map(|(id, _)| id);
        let others = answer.groups.iter().flat_map(|group| &group.members);
        let others = others.filter(|other| Some(&other.member_id) != me.as_ref());
        let longest = others.map(|other| other.session_timeout_ms).max().unwrap_or(0);
        let until = Duration::from_millis(u64::from(longest)) + SHARED_WITHIN;
        let is_longer = until > self.patience;
        self.patience = self.patience.max(until);
        is_longer
    }
}

/// Polls for records. With `-n`, takes one record at a time so that records beyond the count stay
/// uncommitted.
async fn records(args: &Consume, member: &mut GroupConsumer) -> Result<Vec<ConsumedRecord>, ClientError> {
    let records = match args.count {
        None => member.poll(POLL).await,
        Some(_) => member.next(POLL).await.map(|record| record.into_iter().collect()),
    };
    match records {
        // The missing topic was already reported at startup.
        Err(error) if args.follow && error.code() == ErrorCode::UnknownTopic => Ok(Vec::new()),
        records => records,
    }
}

/// The end offset of each partition at the time it was assigned.
#[derive(Default)]
struct Ends {
    known: BTreeMap<TopicPartition, u64>,
    /// Partitions without a leader, which are not waited for.
    missing: Missing,
}

impl Ends {
    /// Fetches the end offsets of newly assigned partitions. Returns true if there were any.
    async fn learn(&mut self, asking: (&Client, Duration), member: &GroupConsumer) -> Result<bool, Failure> {
        let is_new = |at: &TopicPartition| !self.known.contains_key(at) && !self.missing.contains_key(at);
        let new: Vec<TopicPartition> = member.assignment().into_iter().filter(is_new).collect();
        if new.is_empty() {
            return Ok(false);
        }
        for (at, end) in plan::offsets(asking, &new, Position::Latest).await? {
            match end {
                Ok(end) => drop(self.known.insert(at, end)),
                Err(error) => drop(self.missing.insert(at, error)),
            }
        }
        Ok(true)
    }

    /// Returns true if the member has an assignment and has read every assigned partition to its end offset.
    fn are_reached(&self, member: &GroupConsumer) -> bool {
        let mine = member.assignment();
        let is_read = |at: &TopicPartition| {
            let position = member.position(&at.topic, at.partition.0);
            self.missing.contains_key(at)
                || self.known.get(at).is_some_and(|end| position.is_some_and(|position| position >= *end))
        };
        !mine.is_empty() && mine.iter().all(is_read)
    }
}

fn stuck(waited: Duration, member: &GroupConsumer, group: &str) -> Failure {
    let message = format!("no records received for {}", humantime::format_duration(waited));
    let reason = match (member.member(), member.assignment().len()) {
        (None, _) => "this consumer has not joined the group yet".to_owned(),
        (_, 0) => "the group has not assigned any partitions to this consumer".to_owned(),
        (_, count) => format!(
            "{} could not be read to the end; a partition is also withheld while an open transaction has pending offsets for it",
            counted(count as u64, "partition")
        ),
    };
    Failure::Api(ApiError::new(ErrorCode::Timeout, message).reason(reason).hint(format!(
        "use --follow to wait indefinitely; to see the partition assignment: altair-cli group describe \
             {}",
        word(group).unwrap_or_default()
    )))
}
