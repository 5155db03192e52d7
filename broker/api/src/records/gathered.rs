//! The queues in which single records wait to be coalesced into one batch. [`coalesce`](super::coalesce)
//! writes them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, OnceLock};

use disk::locked;
use engine::partition::{Acks, Receipt};
use engine::runtime::Tasks;
use tokio::sync::oneshot;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{PartitionIndex, TopicId};

use crate::records::item::PlainRecord;

/// Upper bounds on the encoding overhead in bytes: of a record beyond its key, value and headers, and of a
/// header beyond its name and value.
const AROUND: usize = 40;
const AROUND_HEADER: usize = 10;

/// Identifies a coalescing queue. Records are coalesced only if they have the same partition and acks level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Line {
    pub(crate) topic: TopicId,
    pub(crate) partition: PartitionIndex,
    pub(crate) acks: Acks,
}

/// Holds a queue for each key that has a write in flight. Records that arrive during that write wait in the
/// queue.
#[derive(Debug, Default)]
pub(crate) struct Together {
    /// The task scope for the coalesced writes. Coalescing is disabled until this is set.
    pub(crate) tasks: OnceLock<Tasks>,
    pub(crate) lines: Mutex<BTreeMap<Line, Gathered>>,
    /// The id of the next queued record.
    pub(crate) next_number: AtomicU64,
}

/// The records queued behind an in-flight write. Holds at most one batch; when it is full, further records
/// are written separately.
#[derive(Debug, Default)]
pub(crate) struct Gathered {
    pub(crate) waiting: VecDeque<Waiting>,
    pub(crate) bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) number: u64,
    pub(crate) record: PlainRecord,
    pub(crate) deadline: Instant,
    pub(crate) reply: oneshot::Sender<Written>,
}

/// The result of writing a record, and its timestamp if the topic uses the broker's append time.
pub(crate) type Written = (Result<Receipt, ApiError>, Option<i64>);

impl Together {
    /// Removes the queue if it is empty. Returns false if records are waiting in it.
    pub(crate) fn leave(&self, line: Line) -> bool {
        let mut lines = locked(&self.lines);
        let is_empty = lines.get(&line).is_none_or(|gathered| gathered.waiting.is_empty());
        if is_empty {
            lines.remove(&line);
        }
        is_empty
    }

    /// Removes a record from its queue. Returns `None` if the record was already taken for writing.
    pub(crate) fn withdraw(&self, line: Line, number: u64) -> Option<PlainRecord> {
        let mut lines = locked(&self.lines);
        let gathered = lines.get_mut(&line)?;
        let place = gathered.waiting.iter().position(|waiting| waiting.number == number)?;
        let Waiting { record, .. } = gathered.waiting.remove(place)?;
        gathered.bytes -= size(&record);
        Some(record)
    }

    /// Takes all queued records for the next batch. If there are none, removes the queue.
    pub(crate) fn next(&self, line: Line) -> VecDeque<Waiting> {
        let mut lines = locked(&self.lines);
        let Some(gathered) = lines.get_mut(&line) else { return VecDeque::new() };
        let Gathered { waiting: mut next, .. } = std::mem::take(gathered);
        // Skip records whose request was cancelled.
        next.retain(|waiting| !waiting.reply.is_closed());
        if next.is_empty() {
            lines.remove(&line);
        }
        next
    }
}

/// An upper bound on the encoded size of a record in a batch.
pub(crate) fn size(record: &PlainRecord) -> usize {
    record.bytes() + AROUND + record.headers.len() * AROUND_HEADER
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;

    #[test]
    fn those_who_still_wait_leave_in_their_order() {
        let together = Together::default();
        let line = Line { topic: TopicId(uuid::Uuid::nil()), partition: PartitionIndex(0), acks: Acks::All };
        let mut answers = Vec::new();
        let waiting = (0..4).map(|number| {
            let (reply, answer) = oneshot::channel();
            answers.push(answer);
            let record = PlainRecord { value: Some(Bytes::from_static(b"12345")), ..Default::default() };
            Waiting { number, record, deadline: Instant::now() + Duration::from_secs(1), reply }
        });
        let waiting: VecDeque<_> = waiting.collect();
        let bytes = waiting.iter().map(|waiting| size(&waiting.record)).sum();
        locked(&together.lines).insert(line, Gathered { waiting, bytes });
        drop(answers.remove(1));
        assert!(together.withdraw(line, 2).is_some() && together.withdraw(line, 2).is_none());
        assert_eq!(locked(&together.lines)[&line].bytes, bytes / 4 * 3);
        assert!(!together.leave(line), "records are still queued");
        let numbers = || together.next(line).iter().map(|one| one.number).collect::<Vec<_>>();
        assert_eq!(numbers(), [0, 3]);
        assert!(locked(&together.lines).contains_key(&line), "new records queue behind the batch in flight");
        assert_eq!(numbers(), [0_u64; 0]);
        assert!(locked(&together.lines).is_empty(), "an empty queue is removed");
    }
}
