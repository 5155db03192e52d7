//! Traces one record: when it was written, and how each consumer group and queue has processed it.

use std::sync::Arc;
use std::time::Duration;

use engine::queue::{Queue, Ranges};
use engine::security::ResourceKind;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, TopicIdPartition, TopicPartition};
use wire::record::OwnedRecord;

use crate::queues::describe::{QueueQuestion, QueueWord};
use crate::queues::letters::Fate;
use crate::queues::{Queues, schedule};
use crate::routes::route;
use crate::{Operation, RequestContext};

/// The trace description of a record that a queue has acknowledged.
const DONE: &str = "acknowledged";
/// Timeout for finding the dead letter of an acknowledged record.
const LETTER_WITHIN: Duration = Duration::from_secs(5);

/// A record and its processing history.
#[derive(Debug, Clone)]
pub struct TracedRecord {
    /// The record.
    pub record: Arc<OwnedRecord>,
    /// The steps in chronological order, as far as that is known.
    pub steps: Vec<TraceStep>,
}

/// One event in the history of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceStep {
    /// When the event happened, in Unix milliseconds; 0 if unknown.
    pub time_ms: i64,
    /// The group or queue that the event belongs to; empty for events of the topic itself.
    pub group: String,
    /// A one-sentence description of the event.
    pub what: String,
}

impl Queues {
    /// Reads a record and reports its status in every consumer group and queue that the caller may see.
    ///
    /// # Errors
    /// `UnknownTopic`, `UnknownPartition`, `OffsetOutOfRange`.
    pub fn trace_record(
        &self,
        context: &RequestContext,
        of: TopicPartition,
        offset: Offset,
    ) -> BoxFuture<'_, Result<TracedRecord, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.serve(self.admit(&context, Operation::TraceRecord, &[&of.topic]), async move {
            let image = self.parts().metadata.image();
            let topic = self.topic(&image, &of.topic)?.clone();
            route::partition(&topic, of.partition)?;
            let (records, _) = self.read_open(&of, (offset.0, &Ranges::default()), deadline).await?;
            let record = records.into_iter().find(|record| record.offset == offset).ok_or_else(|| {
                ApiError::new(ErrorCode::OffsetOutOfRange, format!("{of} has no record at offset {offset}"))
            })?;
            let step =
                |time_ms, group: &str, what: String| TraceStep { time_ms, group: group.to_owned(), what };
            let mut steps =
                vec![step(record.timestamp_ms, "", format!("written to {of} at offset {offset}"))];
            if let Some(due_ms) = schedule::number(&record, schedule::DELIVER_AT) {
                steps.insert(0, step(due_ms, "", "delayed until this time".to_owned()));
            }
            let at = TopicIdPartition { topic: topic.id, partition: of.partition };
            let sees = |name: &str| self.sees(&context, ResourceKind::Group, name);
            for (name, entry) in image.consumer_groups.all().iter().filter(|(name, _)| sees(&name.0)) {
                if let Some(committed) = entry.committed(at) {
                    // The time is unknown, because a group stores only its latest commit.
                    let has_read = committed.offset > offset;
                    let what = if has_read { "consumed and committed" } else { "not consumed yet" };
                    steps.push(step(0, &name.0, what.to_owned()));
                }
            }
            let question = QueueQuestion { record: Some((of.clone(), offset)), with_done: true };
            let reads =
                |queue: &&Arc<Queue>| queue.settings.topics.covers(&topic.name) && sees(&queue.name.0);
            for queue in image.queues.values().filter(reads) {
                let words = self.words_of(&image, queue, &question, deadline).await;
                let (time_ms, what) = became(&words, &of, offset);
                let look_until = deadline.min(Instant::now() + LETTER_WITHIN);
                let letter =
                    if what == DONE { self.letter_of(queue, (&of, offset), look_until).await } else { None };
                let Some((letter, fate)) = letter else {
                    steps.push(step(time_ms, &queue.name.0, what));
                    continue;
                };
                let (reason, id) = (&letter.reason, &letter.id);
                let given_up = format!("dead-lettered ({reason}) as {id}");
                steps.push(step(letter.time_ms, &queue.name.0, given_up));
                match fate {
                    Fate::Open => {}
                    Fate::SentAgain(place, time_ms) => {
                        steps.push(step(time_ms, &queue.name.0, format!("redriven to {place}")));
                    }
                    Fate::Settled => {
                        steps.push(step(
                            0,
                            &queue.name.0,
                            "its dead letter was dropped or redriven".to_owned(),
                        ));
                    }
                }
            }
            Ok(TracedRecord { record: Arc::new(record), steps })
        })
    }
}

/// The time and description of a record's status in a queue, from the reports of the partition leaders.
fn became(words: &[QueueWord], of: &TopicPartition, offset: Offset) -> (i64, String) {
    let Some((standing, done)) = words.iter().find_map(|word| word.partitions.get(of)) else {
        return (0, "unknown: the partition leader is not responding".to_owned());
    };
    if offset.0 < standing.floor || done.contains(offset.0) {
        return (0, DONE.to_owned());
    }
    match words.iter().find_map(|word| word.record.as_ref()) {
        None => (0, "not delivered yet".to_owned()),
        Some((attempts, word, until_ms)) => {
            let times = if *attempts == 1 { "once".to_owned() } else { format!("{attempts} times") };
            (until_ms.unwrap_or_default(), format!("{word}; delivered {times}"))
        }
    }
}
