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
use wire::place::{LogPosition, Range};
use wire::{pb, topic_name};

use super::args::ConsumeArgs;
use super::notices::NoticeReporter;
use super::offset_ranges::{self, POLL_TIMEOUT, UnavailablePartitions};
use super::printer::RecordPrinter;
use crate::context::CommandContext;
use crate::error_hints::shell_quote;
use crate::exit_codes::{CommandFailure, ERROR};
use crate::stderr_messages;
use crate::termination_signals::TerminationSignals;
use crate::value_syntax::pluralize;

/// Time allowed for the group to reassign a dead member's partitions after its session expires.
const REBALANCE_GRACE_PERIOD: Duration = Duration::from_secs(5);

pub(super) async fn run(
    context: &CommandContext,
    args: &ConsumeArgs,
    group: &str,
) -> Result<(), CommandFailure> {
    let client = context.streaming_client()?;
    // An invalid topic name is rejected below, when subscribing.
    let is_valid_name = topic_name::validate(&args.topic).is_ok();
    if is_valid_name
        && client.partitions(&args.topic).await.is_err_and(|error| error.code() == ErrorCode::UnknownTopic)
    {
        let message = format!("topic {:?} does not exist", args.topic);
        if !args.follow {
            return Err(CommandFailure::new(ErrorCode::UnknownTopic, message));
        }
        stderr_messages::note(&format!("{message} yet: waiting for it to be created"));
    }
    let consumer = ConsumerConfig {
        offset_reset: offset_reset_policy(args.from, group)?,
        filter: args.filter.clone().unwrap_or_default(),
        ..ConsumerConfig::default()
    };
    let mut member = client.group_consumer(GroupConfig { consumer, ..GroupConfig::new(group) })?;
    // From here on the member may have joined the group, so it must leave cleanly on an interrupt.
    let mut interrupts = TerminationSignals::listen()?;
    member.subscribe([&args.topic])?;
    let stop = CancellationToken::new();
    let work = async {
        let mut printer = RecordPrinter::new(context, args, client);
        let mut reader = GroupReader::new(context, context.client()?, group);
        let outcome = tokio::select! {
            outcome = reader.read(args, &mut member, &mut printer) => outcome,
            () = stop.cancelled() => Ok(()),
            () = stderr_messages::stdout_closed() => Err(CommandFailure::BrokenPipe),
        };
        leave(context, member, &mut printer, outcome).await
    };
    interrupts.run_interruptible(&stop, "", work).await.unwrap_or(Err(CommandFailure::Reported(ERROR)))
}

/// Leaves the group. Offsets are committed only if all records were written to standard output.
async fn leave(
    context: &CommandContext,
    member: GroupConsumer,
    printer: &mut RecordPrinter,
    outcome: Result<(), CommandFailure>,
) -> Result<(), CommandFailure> {
    let written = printer.finish(context).await;
    let all_printed = match (&written, &outcome) {
        (Ok(flushed), Ok(()) | Err(CommandFailure::Reported(_))) => *flushed,
        (Ok(flushed), Err(CommandFailure::Api(error))) => *flushed && error.code != ErrorCode::LocalIo,
        (Err(_), _) | (_, Err(CommandFailure::BrokenPipe)) => false,
    };
    let left = if all_printed { member.close().await } else { member.abandon().await };
    outcome?;
    written?;
    Ok(left?)
}

/// Maps `--from` to the offset reset policy for partitions without a committed offset.
fn offset_reset_policy(from: Option<Range>, group: &str) -> Result<OffsetReset, CommandFailure> {
    match from {
        None => Ok(OffsetReset::Earliest),
        Some(Range { from: Some(LogPosition::Earliest), to: None }) => Ok(OffsetReset::Earliest),
        Some(Range { from: Some(LogPosition::Latest), to: None }) => Ok(OffsetReset::Latest),
        Some(_) => Err(CommandFailure::usage(
            "with --group, reading starts at the committed offsets; --from applies only to partitions \
                 that have none",
            format!(
                "use --from earliest or --from latest, or reset the committed offsets: altair-cli \
                     group seek {} --to earliest",
                shell_quote(group).unwrap_or_default()
            ),
        )),
    }
}

/// Reads the assigned partitions up to their end offsets, and times out if no progress is made.
struct GroupReader<'a> {
    context: &'a CommandContext,
    client: Client,
    group: &'a str,
    end_offsets: EndOffsetsAtAssignment,
    /// The last time that a position advanced or a new partition was assigned.
    last_progress: Instant,
    /// The sum of the member's positions at the last check, used to detect progress.
    position_sum: u64,
    idle_timeout: Duration,
}

impl<'a> GroupReader<'a> {
    fn new(context: &'a CommandContext, client: Client, group: &'a str) -> Self {
        let (end_offsets, last_progress) = (EndOffsetsAtAssignment::default(), Instant::now());
        Self {
            context,
            client,
            group,
            end_offsets,
            last_progress,
            position_sum: 0,
            idle_timeout: context.timeout(),
        }
    }

    async fn read(
        &mut self,
        args: &ConsumeArgs,
        member: &mut GroupConsumer,
        printer: &mut RecordPrinter,
    ) -> Result<(), CommandFailure> {
        let notices = NoticeReporter::default();
        member.on_notice(notices.listener());
        while args.count != Some(printer.printed) {
            let records = poll_records(args, member).await?;
            notices.record_progress(&records);
            printer.prepare(&records).await?;
            records.iter().for_each(|record| printer.print(record));
            printer.flush().await?;
            if args.follow {
                continue;
            }
            let newly_assigned =
                self.end_offsets.fetch_new((&self.client, self.context.timeout()), member).await?;
            // With a filter, positions can advance for a long time without returning a record.
            let assignment = member.assignment().into_iter();
            let position_sum = assignment
                .filter_map(|partition| member.position(&partition.topic, partition.partition.0))
                .sum();
            if newly_assigned
                || !records.is_empty()
                || position_sum != std::mem::replace(&mut self.position_sum, position_sum)
            {
                self.last_progress = Instant::now();
            }
            if self.end_offsets.are_reached(member) {
                let assigned = member.assignment();
                self.end_offsets.missing.retain(|partition, _| assigned.contains(partition));
                return offset_ranges::check_all_read(&self.end_offsets.missing);
            }
            if self.last_progress.elapsed() > self.idle_timeout && !self.may_receive_partitions(member).await
            {
                let timeout = || timeout_error(self.idle_timeout, member, self.group);
                return Err(notices.remote_error().map_or_else(timeout, CommandFailure::Api));
            }
        }
        Ok(())
    }

    /// If this member has no partitions, extends the idle timeout to cover the other members' session
    /// timeouts, because a dead member keeps its partitions until its session expires. Returns true if the
    /// timeout was extended.
    async fn may_receive_partitions(&mut self, member: &GroupConsumer) -> bool {
        if !member.assignment().is_empty() {
            return false;
        }
        let request = pb::DescribeGroupsRequest { group_ids: vec![self.group.to_owned()], lag: false };
        let request = self.context.log_request("Groups/DescribeGroups", request);
        let Ok(response) = self.client.groups().describe_groups(request).await else { return false };
        let own_id = member.member().map(|(id, _)| id);
        let others = response.groups.iter().flat_map(|group| &group.members);
        let others = others.filter(|other| Some(&other.member_id) != own_id.as_ref());
        let max_session_ms = others.map(|other| other.session_timeout_ms).max().unwrap_or(0);
        let required_wait = Duration::from_millis(u64::from(max_session_ms)) + REBALANCE_GRACE_PERIOD;
        let extended = required_wait > self.idle_timeout;
        self.idle_timeout = self.idle_timeout.max(required_wait);
        extended
    }
}

/// Polls for records. With `-n`, takes one record at a time so that records beyond the count stay
/// uncommitted.
async fn poll_records(
    args: &ConsumeArgs,
    member: &mut GroupConsumer,
) -> Result<Vec<ConsumedRecord>, ClientError> {
    let records = match args.count {
        None => member.poll(POLL_TIMEOUT).await,
        Some(_) => member.next(POLL_TIMEOUT).await.map(|record| record.into_iter().collect()),
    };
    match records {
        // The missing topic was already reported at startup.
        Err(error) if args.follow && error.code() == ErrorCode::UnknownTopic => Ok(Vec::new()),
        records => records,
    }
}

/// The end offset of each partition at the time it was assigned.
#[derive(Default)]
struct EndOffsetsAtAssignment {
    known: BTreeMap<TopicPartition, u64>,
    /// Partitions without a leader, which are not waited for.
    missing: UnavailablePartitions,
}

impl EndOffsetsAtAssignment {
    /// Fetches the end offsets of newly assigned partitions. Returns true if there were any.
    async fn fetch_new(
        &mut self,
        lookup: (&Client, Duration),
        member: &GroupConsumer,
    ) -> Result<bool, CommandFailure> {
        let is_new = |partition: &TopicPartition| {
            !self.known.contains_key(partition) && !self.missing.contains_key(partition)
        };
        let new: Vec<TopicPartition> = member.assignment().into_iter().filter(is_new).collect();
        if new.is_empty() {
            return Ok(false);
        }
        for (partition, end) in offset_ranges::resolve_offsets(lookup, &new, Position::Latest).await? {
            match end {
                Ok(end) => drop(self.known.insert(partition, end)),
                Err(error) => drop(self.missing.insert(partition, error)),
            }
        }
        Ok(true)
    }

    /// Returns true if the member has an assignment and has read every assigned partition to its end offset.
    fn are_reached(&self, member: &GroupConsumer) -> bool {
        let assigned = member.assignment();
        let is_read = |partition: &TopicPartition| {
            let position = member.position(&partition.topic, partition.partition.0);
            self.missing.contains_key(partition)
                || self
                    .known
                    .get(partition)
                    .is_some_and(|end| position.is_some_and(|position| position >= *end))
        };
        !assigned.is_empty() && assigned.iter().all(is_read)
    }
}

fn timeout_error(waited: Duration, member: &GroupConsumer, group: &str) -> CommandFailure {
    let message = format!("no records received for {}", humantime::format_duration(waited));
    let reason = match (member.member(), member.assignment().len()) {
        (None, _) => "this consumer has not joined the group yet".to_owned(),
        (_, 0) => "the group has not assigned any partitions to this consumer".to_owned(),
        (_, count) => format!(
            "{} could not be read to the end; note that a partition is not assigned while an open \
             transaction has a pending offset commit for that partition",
            pluralize(count as u64, "partition")
        ),
    };
    CommandFailure::Api(ApiError::new(ErrorCode::Timeout, message).reason(reason).hint(format!(
        "use --follow to wait indefinitely; to see the partition assignment: altair-cli group describe \
             {}",
        shell_quote(group).unwrap_or_default()
    )))
}
