//! Traces one record: when it was written, and how each consumer group and queue has processed it.

use std::sync::Arc;
use std::time::Duration;

use engine::group::GroupWithOffsets;
use engine::metadata::image::MetadataImage;
use engine::partition::run_blocking_in_place;
use engine::queue::QueueDefinition;
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{GroupId, Offset, TopicId, TopicIdPartition, TopicPartition};
use wire::record::OwnedRecord;

use crate::queues::QueueLayer;
use crate::queues::dead_letters::DeadLetterState;
use crate::queues::describe::{LeaderQueueReport, QueueReportOptions};
use crate::queues::record_selector::RecordSelector;
use crate::queues::runtime::delayed_record_delivery;
use crate::routing::replica_lookup;
use crate::{Operation, RequestContext};

/// The trace description of a record that a queue has acknowledged.
const ACKNOWLEDGED: &str = "acknowledged";
/// Timeout for finding the dead letter of an acknowledged record.
const DLQ_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// A record and its processing history.
#[derive(Debug, Clone)]
pub struct RecordWithHistory {
    /// The record.
    pub record: Arc<OwnedRecord>,
    /// The steps in chronological order, as far as that is known.
    pub steps: Vec<RecordHistoryEvent>,
}

/// One event in the history of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordHistoryEvent {
    /// When the event happened, in Unix milliseconds; 0 if unknown.
    pub time_ms: i64,
    /// The group or queue that the event belongs to; empty for events of the topic itself.
    pub group: String,
    /// A one-sentence description of the event.
    pub description: String,
}

impl QueueLayer {
    /// Reads a record and reports its status in every consumer group and queue that the caller may see.
    ///
    /// # Errors
    /// `UnknownTopic`, `UnknownPartition`, `OffsetOutOfRange`.
    pub fn trace_record(
        &self,
        context: &RequestContext,
        tp: TopicPartition,
        offset: Offset,
    ) -> BoxFuture<'_, Result<RecordWithHistory, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(&context, Operation::TraceRecord, &[&tp.topic]),
            async move {
                let image = self.access.deps().metadata.image();
                let topic = self.routing.topic(&image, &tp.topic)?.clone();
                replica_lookup::partition(&topic, tp.partition)?;
                let record = self.read_record(&tp, offset.0, deadline).await?;
                let step = |time_ms, group: &str, description: String| RecordHistoryEvent {
                    time_ms,
                    group: group.to_owned(),
                    description,
                };
                let mut steps =
                    vec![step(record.timestamp_ms, "", format!("written to {tp} at offset {offset}"))];
                if let Some(due_ms) = delayed_record_delivery::integer_header(
                    &record,
                    delayed_record_delivery::DELIVER_AT_HEADER,
                ) {
                    steps.insert(0, step(due_ms, "", "delayed until this time".to_owned()));
                }
                let partition_id = TopicIdPartition { topic: topic.id, partition: tp.partition };
                let is_visible = |name: &str| self.access.may_describe(&context, ResourceKind::Group, name);
                for (name, entry) in run_blocking_in_place(|| recent_groups(&image, topic.id, is_visible)) {
                    if let Some(committed) = entry.committed(partition_id) {
                        // The time is unknown, because a group stores only its latest commit.
                        let has_read = committed.offset > offset;
                        let description =
                            if has_read { "consumed and committed" } else { "not consumed yet" };
                        steps.push(step(0, &name.0, description.to_owned()));
                    }
                }
                let position = Some((tp.clone(), offset));
                let query = QueueReportOptions { record: position, with_acked: true, with_unfinished: false };
                let reads_topic = |queue: &&Arc<QueueDefinition>| {
                    image.is_subscribed(&queue.settings.topics, &topic.name) && is_visible(&queue.name.0)
                };
                for queue in image.queues.values().filter(reads_topic) {
                    let reports = self.leader_reports(queue, &query, deadline).await;
                    let (time_ms, description) = describe_status(
                        &reports,
                        &tp,
                        offset,
                        RecordSelector::new(queue).skip_reason(&record),
                    );
                    let lookup_deadline = deadline.min(Instant::now() + DLQ_LOOKUP_TIMEOUT);
                    let letter = if description == ACKNOWLEDGED {
                        self.find_dead_letter(queue, &tp, offset, lookup_deadline).await
                    } else {
                        None
                    };
                    let Some((letter, state)) = letter else {
                        steps.push(step(time_ms, &queue.name.0, description));
                        continue;
                    };
                    let (reason, id) = (&letter.reason, &letter.id);
                    let dead_lettered = format!("dead-lettered ({reason}) as {id}");
                    steps.push(step(letter.time_ms, &queue.name.0, dead_lettered));
                    match state {
                        DeadLetterState::Pending => {}
                        DeadLetterState::Redriven(position, time_ms) => {
                            steps.push(step(time_ms, &queue.name.0, format!("redriven to {position}")));
                        }
                        DeadLetterState::Settled => {
                            steps.push(step(
                                0,
                                &queue.name.0,
                                "the record was dead-lettered, and then dropped or redriven (written back \
                                 to its topic)"
                                    .to_owned(),
                            ));
                        }
                    }
                }
                Ok(RecordWithHistory { record: Arc::new(record), steps })
            },
        )
    }
}

/// The time and description of a record's status in a queue, from the reports of the partition leaders.
fn describe_status(
    reports: &[LeaderQueueReport],
    tp: &TopicPartition,
    offset: Offset,
    skip_reason: Option<&str>,
) -> (i64, String) {
    let Some((status, acked)) = reports.iter().find_map(|report| report.partitions.get(tp)) else {
        return (0, "unknown: the partition leader is not responding".to_owned());
    };
    let unless_skipped =
        |text: &str| skip_reason.map_or_else(|| text.to_owned(), |reason| format!("the record {reason}"));
    if offset.0 < status.floor || acked.contains(offset.0) {
        return (0, unless_skipped(ACKNOWLEDGED));
    }
    match reports.iter().find_map(|report| report.record.as_ref()) {
        None => (0, unless_skipped("not delivered yet")),
        Some((attempts, state, until_ms)) => {
            let times = if *attempts == 1 { "once".to_owned() } else { format!("{attempts} times") };
            (until_ms.unwrap_or_default(), format!("{state}; delivered {times}"))
        }
    }
}

/// Returns the visible groups with offsets in a topic, ordered by ID. Of very many, it returns those that were active last.
fn recent_groups(
    image: &MetadataImage,
    topic: TopicId,
    is_visible: impl Fn(&str) -> bool,
) -> Vec<(&GroupId, &Arc<GroupWithOffsets>)> {
    const MAX_GROUPS: usize = 10_000;
    let mut groups: Vec<_> =
        image.consumer_groups.with_offsets_in(topic).filter(|(id, _)| is_visible(&id.0)).collect();
    groups.sort_by_cached_key(|(_, entry)| entry.idle_since_ms().map(std::cmp::Reverse));
    groups.truncate(MAX_GROUPS);
    groups.sort_by_key(|(id, _)| *id);
    groups
}
