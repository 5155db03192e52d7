//! The `consume` command: reads a range of records from a topic, or follows the topic indefinitely.

pub(crate) mod args;
mod group;
pub(crate) mod notices;
pub(super) mod offset_ranges;
mod printer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use client::{Client, ClientError, Consumer, ConsumerConfig, Notice, Position, TopicPartition};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::place::{LogPosition, Range};

use self::args::ConsumeArgs;
use self::notices::NoticeReporter;
use self::offset_ranges::{POLL_TIMEOUT, RemainingOffsetRange, ResolvedOffsetRanges};
use self::printer::RecordPrinter;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::kind;
use crate::relative_time_resolution;
use crate::stderr_messages;
use crate::termination_signals::TerminationSignals;

kind! {
    pub(super) RECORDS = "records" []
    topic: "string", "topic of the record";
    partition: "number", "partition of the record";
    partitions: "number", "partition count of the topic; omitted if unknown";
    offset: "number", "offset of the record in the partition";
    timestamp: "string", "record timestamp in RFC 3339 format";
    timestamp_ms: "number", "record timestamp in milliseconds since the Unix epoch";
    key: "string or null", "record key, if it is valid UTF-8";
    key_base64: "string", "base64-encoded key; replaces key if the key is not valid UTF-8";
    value: "string or null", "record value, if it is valid UTF-8";
    value_base64: "string", "base64-encoded value; replaces value if the value is not valid UTF-8";
    key_json: "any", "decoded key, if decoding is on and the key has a registered schema";
    key_schema_id: "number", "ID of the schema with which the key was decoded";
    value_json: "any", "decoded value, if decoding is on and the value has a registered schema";
    value_schema_id: "number", "ID of the schema with which the value was decoded";
    headers: "array of object", "record headers, each with key and either value or value_base64";
}

pub(crate) async fn run(context: &CommandContext, args: &ConsumeArgs) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&RECORDS)?;
    if args.from.is_some_and(|range| range.to.is_some()) && (args.to.is_some() || args.follow) {
        return Err(CommandFailure::usage(
            "--from already specifies an end position",
            "omit --to and --follow, or pass a single position to --from",
        ));
    }
    if let (Some(Range { from: Some(from), .. }), Some(to)) = (args.from, args.to)
        && from.is_behind(to)
    {
        return Err(CommandFailure::usage("--to is before --from", "swap the two positions"));
    }
    if let Some(group) = &args.group {
        return group::run(context, args, group).await;
    }
    let client = context.client()?;
    let fetch_client = context.streaming_client()?;
    let filter = args.filter.clone().unwrap_or_default();
    let mut consumer = fetch_client.consumer(ConsumerConfig { filter, ..ConsumerConfig::default() })?;
    let is_recreated = Arc::new(AtomicBool::new(false));
    let recreated = Arc::clone(&is_recreated);
    let notices = NoticeReporter::default();
    let report = notices.listener();
    consumer.on_notice(move |notice| {
        recreated.fetch_or(matches!(notice, Notice::Recreated { .. }), Ordering::Relaxed);
        report(notice);
    });
    let mut reader = TopicReader {
        context,
        args,
        consumer,
        printer: RecordPrinter::new(context, args, fetch_client.clone()),
        is_recreated,
        notices,
    };
    let work = async {
        if args.follow {
            reader.follow(&client).await
        } else {
            // An unreachable cluster is reported quickly, but an election gets the whole timeout.
            offset_ranges::selected_partitions(&client, args).await?;
            let plan = ResolvedOffsetRanges::resolve((&fetch_client, context.timeout()), args).await?;
            reader.read(plan).await
        }
    };
    let mut interrupts = TerminationSignals::listen()?;
    let outcome = tokio::select! {
        outcome = work => outcome,
        () = interrupts.next() => Ok(()),
        () = stderr_messages::stdout_closed() => Err(CommandFailure::BrokenPipe),
    };
    reader.printer.finish(context).await?;
    outcome
}

/// Removes from `end_offsets` the partitions that a consumer of one topic has read to that offset. The position
/// decides, because a partition can end in transaction markers, aborted records or a gap.
pub(super) fn retain_unread(end_offsets: &mut BTreeMap<u32, u64>, consumer: &Consumer) {
    for (TopicPartition { partition, .. }, position) in consumer.positions() {
        if position.zip(end_offsets.get(&partition.0)).is_some_and(|(position, end)| position >= *end) {
            end_offsets.remove(&partition.0);
        }
    }
}

struct TopicReader<'a> {
    context: &'a CommandContext,
    args: &'a ConsumeArgs,
    consumer: Consumer,
    printer: RecordPrinter,
    /// Set when the topic has been deleted and recreated since the command started.
    is_recreated: Arc<AtomicBool>,
    notices: NoticeReporter,
}

impl TopicReader<'_> {
    fn reached_count(&self) -> bool {
        self.args.count == Some(self.printer.printed)
    }

    /// Follows the topic indefinitely. Leaderless partitions are read once they have a leader, and new
    /// partitions are read from the beginning.
    async fn follow(&mut self, client: &Client) -> Result<(), CommandFailure> {
        let from = match self.args.from {
            Some(Range { from: Some(position), .. }) => position,
            _ => LogPosition::Latest,
        };
        let partitions = offset_ranges::selected_partitions(client, self.args).await?;
        let positions = match from {
            LogPosition::Earliest => with_same_position(partitions, Position::Earliest),
            LogPosition::Latest => with_same_position(partitions, Position::Latest),
            LogPosition::Time(ms) => with_same_position(partitions, Position::Timestamp(ms)),
            LogPosition::Ago(ms) => with_same_position(
                partitions,
                Position::Timestamp(relative_time_resolution::ago(client, ms).await?),
            ),
            // Only the partition leaders can resolve these positions.
            LogPosition::Offset(_) | LogPosition::Before(_) => self.resolve_start_positions(client).await?,
        };
        self.assign().await?;
        for (topic_partition, position) in &positions {
            self.consumer.seek(&topic_partition.topic, topic_partition.partition.0, *position)?;
        }
        while !self.reached_count() {
            let records = match self.consumer.poll(POLL_TIMEOUT).await {
                Err(error) if error.code() == ErrorCode::UnknownTopic => {
                    let topic = &self.args.topic;
                    stderr_messages::note(&format!(
                        "topic {topic:?} was deleted: waiting for it to be restored or recreated"
                    ));
                    self.wait_for_topic().await?;
                    continue;
                }
                records => records?,
            };
            self.printer.prepare(&records).await?;
            for record in records {
                if !self.reached_count() {
                    self.printer.print(&record);
                }
            }
            self.printer.flush().await?;
        }
        Ok(())
    }

    /// Assigns the requested partitions to the consumer, or the whole topic, including partitions that are
    /// added later.
    async fn assign(&mut self) -> Result<(), ClientError> {
        let ConsumeArgs { topic, partition, .. } = self.args;
        if partition.is_empty() {
            return self.consumer.assign_topic(topic).await;
        }
        self.consumer.assign(partition.iter().map(|partition| (topic.as_str(), *partition))).await
    }

    /// Waits until a topic with this name exists again. Reading resumes at the previous position if the topic
    /// was undeleted, and at the first record otherwise.
    async fn wait_for_topic(&mut self) -> Result<(), CommandFailure> {
        loop {
            match self.assign().await {
                Err(error) if error.code() == ErrorCode::UnknownTopic => {
                    tokio::time::sleep(POLL_TIMEOUT).await
                }
                assigned => return Ok(assigned?),
            }
        }
    }

    /// Resolves the start offset of every selected partition. Waits until all of them have a leader.
    async fn resolve_start_positions(
        &self,
        client: &Client,
    ) -> Result<BTreeMap<TopicPartition, Position>, CommandFailure> {
        let mut notified = false;
        loop {
            let plan = ResolvedOffsetRanges::resolve((client, self.context.timeout()), self.args).await?;
            if plan.missing.is_empty() {
                let partitions = offset_ranges::selected_partitions(client, self.args).await?.into_iter();
                let start_position = |topic_partition: TopicPartition| {
                    let range = plan.ranges.get(&topic_partition.partition.0)?;
                    Some((topic_partition, Position::Offset(range.next)))
                };
                return Ok(partitions.filter_map(start_position).collect_map());
            }
            if !std::mem::replace(&mut notified, true) {
                let is_remote =
                    plan.missing.values().all(|error| error.code == ErrorCode::RemoteStorageUnavailable);
                let cause = if is_remote { "remote storage" } else { "partitions without a leader" };
                stderr_messages::note(&format!(
                    "waiting for {cause}: {}",
                    offset_ranges::format_unavailable(&plan.missing)
                ));
            }
            tokio::time::sleep(POLL_TIMEOUT).await;
        }
    }

    /// Reads until every range is exhausted, `-n` is reached, or no progress is made within the timeout.
    /// Leaderless partitions are reported as an error at the end.
    async fn read(&mut self, plan: ResolvedOffsetRanges) -> Result<(), CommandFailure> {
        let ResolvedOffsetRanges { mut ranges, missing } = plan;
        let topic = self.args.topic.as_str();
        ranges.retain(|_, range| !range.is_exhausted());
        if !ranges.is_empty() {
            self.consumer.assign(ranges.keys().map(|partition| (topic, *partition))).await?;
        }
        for (partition, range) in &ranges {
            self.consumer.seek(topic, *partition, Position::Offset(range.next))?;
        }
        let mut last_progress = Instant::now();
        while !self.reached_count() && !ranges.values().all(RemainingOffsetRange::is_exhausted) {
            if self.poll_and_print(&mut ranges).await? {
                last_progress = Instant::now();
            }
            if !ranges.values().all(RemainingOffsetRange::is_exhausted)
                && last_progress.elapsed() > self.context.timeout()
            {
                return Err(self
                    .notices
                    .remote_error()
                    .map_or_else(|| self.timeout_error(&ranges), CommandFailure::Api));
            }
        }
        if self.reached_count() { Ok(()) } else { offset_ranges::check_all_read(&missing) }
    }

    /// Polls once and prints the records received. Returns true if the consumer made progress.
    async fn poll_and_print(
        &mut self,
        ranges: &mut BTreeMap<u32, RemainingOffsetRange>,
    ) -> Result<bool, CommandFailure> {
        let records = self.consumer.poll(self.context.timeout().min(POLL_TIMEOUT)).await?;
        self.notices.record_progress(&records);
        if self.is_recreated.load(Ordering::Relaxed) {
            let message =
                format!("topic {:?} was deleted and recreated while it was being read", self.args.topic);
            let error = ApiError::new(ErrorCode::Conflict, message);
            return Err(CommandFailure::Api(error.hint("run the command again to read the new topic")));
        }
        self.printer.prepare(&records).await?;
        for record in &records {
            let Some(range) = ranges.get_mut(&record.partition) else { continue };
            if self.reached_count() || !(range.next..range.end).contains(&record.offset) {
                continue;
            }
            range.next = record.offset + 1;
            self.printer.print(record);
        }
        self.printer.flush().await?;
        let mut progressed = !records.is_empty();
        // The position can advance without a record where offsets were removed or filtered out.
        for (topic_partition, position) in self.consumer.positions() {
            if let (Some(range), Some(position)) = (ranges.get_mut(&topic_partition.partition.0), position) {
                progressed |= position > range.next;
                range.next = range.next.max(position);
            }
        }
        Ok(progressed)
    }

    fn timeout_error(&self, ranges: &BTreeMap<u32, RemainingOffsetRange>) -> CommandFailure {
        let unfinished = ranges.iter().filter(|(_, range)| !range.is_exhausted());
        let remaining: Vec<String> = unfinished
            .map(|(partition, range)| format!("{}/{partition} at {}", self.args.topic, range.next))
            .collect();
        let message =
            format!("no records received for {}", humantime::format_duration(self.context.timeout()));
        let error = ApiError::new(ErrorCode::Timeout, message);
        CommandFailure::Api(error.reason(format!("still to read: {}", remaining.join(", "))).hint(format!(
            "increase --timeout, or check for partitions without a leader: altair-cli topic describe {}",
            self.args.topic
        )))
    }
}

fn with_same_position(
    partitions: Vec<TopicPartition>,
    position: Position,
) -> BTreeMap<TopicPartition, Position> {
    partitions.into_iter().map(|topic_partition| (topic_partition, position)).collect_map()
}
