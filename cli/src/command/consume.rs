//! The `consume` command: reads a range of records from a topic, or follows the topic indefinitely.

mod group;
mod plan;
mod printer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use client::{Client, ClientError, Consumer, ConsumerConfig, Notice, Position, TopicPartition};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::place::{Place, Range};

use self::plan::{POLL, Plan, Span};
use self::printer::Printer;
use crate::args::Consume;
use crate::brokers_time;
use crate::context::Context;
use crate::exit::Failure;
use crate::interrupt::Interrupts;
use crate::output::kind;
use crate::terminal;

kind! {
    RECORDS = "records" []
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
    headers: "array of object", "record headers, each with key and either value or value_base64";
}

pub(crate) async fn run(context: &Context, args: &Consume) -> Result<(), Failure> {
    context.out.explained(&RECORDS)?;
    if args.from.is_some_and(|range| range.to.is_some()) && (args.to.is_some() || args.follow) {
        return Err(Failure::usage(
            "--from already specifies an end position",
            "omit --to and --follow, or pass a single position to --from",
        ));
    }
    if let (Some(Range { from: Some(from), .. }), Some(to)) = (args.from, args.to)
        && from.is_behind(to)
    {
        return Err(Failure::usage("--to is before --from", "swap the two positions"));
    }
    if let Some(group) = &args.group {
        return group::run(context, args, group).await;
    }
    let client = context.client()?;
    let reading = context.patient_client()?;
    let filter = args.filter.clone().unwrap_or_default();
    let mut consumer = reading.consumer(ConsumerConfig { filter, ..ConsumerConfig::default() })?;
    let is_recreated = Arc::new(AtomicBool::new(false));
    let recreated = Arc::clone(&is_recreated);
    consumer.on_notice(move |notice| {
        recreated.fetch_or(matches!(notice, Notice::Recreated { .. }), Ordering::Relaxed);
        terminal::note(&notice.to_string());
    });
    let mut reader =
        Reader { context, args, consumer, printer: Printer::new(context, args, reading), is_recreated };
    let work = async {
        if args.follow {
            reader.follow(&client).await
        } else {
            let plan = Plan::of((&client, context.timeout()), args).await?;
            reader.read(plan).await
        }
    };
    let mut interrupts = Interrupts::listen()?;
    let outcome = tokio::select! {
        outcome = work => outcome,
        () = interrupts.next() => Ok(()),
        () = terminal::abandoned() => Err(Failure::BrokenPipe),
    };
    reader.printer.finish(context).await?;
    outcome
}

struct Reader<'a> {
    context: &'a Context,
    args: &'a Consume,
    consumer: Consumer,
    printer: Printer,
    /// Set when the topic has been deleted and recreated since the command started.
    is_recreated: Arc<AtomicBool>,
}

impl Reader<'_> {
    fn has_enough(&self) -> bool {
        self.args.count == Some(self.printer.printed)
    }

    /// Follows the topic indefinitely. Leaderless partitions are read once they have a leader, and new
    /// partitions are read from the beginning.
    async fn follow(&mut self, client: &Client) -> Result<(), Failure> {
        let from = match self.args.from {
            Some(Range { from: Some(place), .. }) => place,
            _ => Place::Latest,
        };
        let of = plan::chosen(client, self.args).await?;
        let positions = match from {
            Place::Earliest => all_at(of, Position::Earliest),
            Place::Latest => all_at(of, Position::Latest),
            Place::Time(ms) => all_at(of, Position::Timestamp(ms)),
            Place::Ago(ms) => all_at(of, Position::Timestamp(brokers_time::ago(client, ms).await?)),
            // Only the partition leaders can resolve these positions.
            Place::Offset(_) | Place::Before(_) => self.planned(client).await?,
        };
        self.assign().await?;
        for (at, position) in &positions {
            self.consumer.seek(&at.topic, at.partition.0, *position)?;
        }
        while !self.has_enough() {
            let records = match self.consumer.poll(POLL).await {
                Err(error) if error.code() == ErrorCode::UnknownTopic => {
                    let topic = &self.args.topic;
                    terminal::note(&format!(
                        "topic {topic:?} was deleted: waiting for it to be restored or recreated"
                    ));
                    self.wait_for_topic().await?;
                    continue;
                }
                records => records?,
            };
            self.printer.learn(&records).await;
            for record in records {
                if !self.has_enough() {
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
        let Consume { topic, partition, .. } = self.args;
        if partition.is_empty() {
            return self.consumer.assign_topic(topic).await;
        }
        self.consumer.assign(partition.iter().map(|partition| (topic.as_str(), *partition))).await
    }

    /// Waits until a topic with this name exists again. Reading resumes at the previous position if the topic
    /// was undeleted, and at the first record otherwise.
    async fn wait_for_topic(&mut self) -> Result<(), Failure> {
        loop {
            match self.assign().await {
                Err(error) if error.code() == ErrorCode::UnknownTopic => tokio::time::sleep(POLL).await,
                assigned => return Ok(assigned?),
            }
        }
    }

    /// Resolves the start offset of every selected partition. Waits until all of them have a leader.
    async fn planned(&self, client: &Client) -> Result<BTreeMap<TopicPartition, Position>, Failure> {
        let mut is_told = false;
        loop {
            let plan = Plan::of((client, self.context.timeout()), self.args).await?;
            if plan.missing.is_empty() {
                let of = plan::chosen(client, self.args).await?.into_iter();
                let place = |at: TopicPartition| {
                    let span = plan.spans.get(&at.partition.0)?;
                    Some((at, Position::Offset(span.next)))
                };
                return Ok(of.filter_map(place).collect());
            }
            if !std::mem::replace(&mut is_told, true) {
                terminal::note(&format!(
                    "waiting for partitions without a leader: {}",
                    plan::named(&plan.missing)
                ));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Reads until every range is exhausted, `-n` is reached, or no progress is made within the timeout.
    /// Leaderless partitions are reported as an error at the end.
    async fn read(&mut self, plan: Plan) -> Result<(), Failure> {
        let Plan { mut spans, missing } = plan;
        let topic = self.args.topic.as_str();
        spans.retain(|_, span| !span.is_read());
        if !spans.is_empty() {
            self.consumer.assign(spans.keys().map(|partition| (topic, *partition))).await?;
        }
        for (partition, span) in &spans {
            self.consumer.seek(topic, *partition, Position::Offset(span.next))?;
        }
        let mut last_progress = Instant::now();
        while !self.has_enough() && !spans.values().all(Span::is_read) {
            if self.take(&mut spans).await? {
                last_progress = Instant::now();
            }
            if !spans.values().all(Span::is_read) && last_progress.elapsed() > self.context.timeout() {
                return Err(self.stuck(&spans));
            }
        }
        if self.has_enough() { Ok(()) } else { plan::unread(&missing) }
    }

    /// Polls once and prints the records received. Returns true if the consumer made progress.
    async fn take(&mut self, spans: &mut BTreeMap<u32, Span>) -> Result<bool, Failure> {
        let records = self.consumer.poll(self.context.timeout().min(POLL)).await?;
        if self.is_recreated.load(Ordering::Relaxed) {
            let message =
                format!("topic {:?} was deleted and recreated while it was being read", self.args.topic);
            let error = ApiError::new(ErrorCode::Conflict, message);
            return Err(Failure::Api(error.hint("run the command again to read the new topic")));
        }
        self.printer.learn(&records).await;
        for record in &records {
            let Some(span) = spans.get_mut(&record.partition) else { continue };
            if self.has_enough() || !(span.next..span.end).contains(&record.offset) {
                continue;
            }
            span.next = record.offset + 1;
            self.printer.print(record);
        }
        self.printer.flush().await?;
        let mut goes_on = !records.is_empty();
        // The position can advance without a record where offsets were removed or filtered out.
        for (at, position) in self.consumer.positions() {
            if let (Some(span), Some(position)) = (spans.get_mut(&at.partition.0), position) {
                goes_on |= position > span.next;
                span.next = span.next.max(position);
            }
        }
        Ok(goes_on)
    }

    fn stuck(&self, spans: &BTreeMap<u32, Span>) -> Failure {
        let open = spans.iter().filter(|(_, span)| !span.is_read());
        let waiting: Vec<String> = open
            .map(|(partition, span)| format!("{}/{partition} at {}", self.args.topic, span.next))
            .collect();
        let message =
            format!("no records received for {}", humantime::format_duration(self.context.timeout()));
        let error = ApiError::new(ErrorCode::Timeout, message);
        Failure::Api(error.reason(format!("still to read: {}", waiting.join(", "))).hint(format!(
            "increase --timeout, or check for partitions without a leader: altair-cli topic describe {}",
            self.args.topic
        )))
    }
}

fn all_at(of: Vec<TopicPartition>, position: Position) -> BTreeMap<TopicPartition, Position> {
    of.into_iter().map(|at| (at, position)).collect()
}
