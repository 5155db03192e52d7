//! Read cursors: a client's position in each partition, encoded as a string that the client sends back to
//! resume.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use tokio::time::Instant;
use wire::ids::{PartitionIndex, TopicPartition};

use crate::problem_json::HttpProblem;
use crate::rest::framework::argument_lookup;
use crate::rest::record_json::{RecordWithTopicPartition, TopicIdPrefix};

/// A cursor of up to this many bytes is sent with every record. A longer one, which covers many partitions,
/// is sent only when it adds at most a tenth to the record bytes, or once per second.
const SHORT_CURSOR_BYTES: usize = 512;
const RECORD_TO_CURSOR_RATIO: usize = 10;
const CURSOR_SEND_INTERVAL: Duration = Duration::from_secs(1);

/// Positions at or above this value encode a timestamp instead of an offset. They are used for partitions
/// whose leader has not yet resolved the start time to an offset.
const TIMESTAMP_BASE: u64 = 1 << 62;

/// The next offset of each partition, formatted as `orders~1f0c29d7:0-17.1-5`, with commas between topics.
/// The part after `~` is the [`TopicIdPrefix`], which is optional when parsing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ResumeCursor(BTreeMap<String, TopicPositions>);

/// The read positions in one topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct TopicPositions {
    id_prefix: Option<TopicIdPrefix>,
    next: BTreeMap<PartitionIndex, u64>,
}

impl ResumeCursor {
    /// Advances the cursor past `record`.
    pub(crate) fn advance_past(&mut self, record: &RecordWithTopicPartition) {
        let (topic, partition) = (record.topic.to_string(), PartitionIndex(record.partition));
        self.set(TopicPartition { topic, partition }, record.id_prefix, record.record.offset.0 + 1);
    }

    /// Sets the next offset of a partition.
    pub(crate) fn set(&mut self, tp: TopicPartition, id_prefix: Option<TopicIdPrefix>, next: u64) {
        let offsets = self.0.entry(tp.topic).or_default();
        if TopicIdPrefix::differ(offsets.id_prefix, id_prefix) {
            // The stored offsets belong to an earlier topic with the same name.
            offsets.next.clear();
        }
        offsets.id_prefix = id_prefix.or(offsets.id_prefix);
        offsets.next.insert(tp.partition, next);
    }

    /// Sets the timestamp (Unix time in milliseconds) from which a partition is read.
    pub(crate) fn set_timestamp(
        &mut self,
        tp: TopicPartition,
        id_prefix: Option<TopicIdPrefix>,
        from_ms: i64,
    ) {
        self.set(tp, id_prefix, TIMESTAMP_BASE + u64::try_from(from_ms).unwrap_or(0).min(TIMESTAMP_BASE - 1));
    }

    /// Returns the next offset of a partition, or `None` if the cursor has no offset for it or refers to an
    /// earlier topic with the same name.
    pub(crate) fn next_offset(&self, tp: &TopicPartition, id_prefix: Option<TopicIdPrefix>) -> Option<u64> {
        self.raw_position(tp, id_prefix).filter(|next| *next < TIMESTAMP_BASE)
    }

    /// Returns the timestamp (Unix time in milliseconds) from which a partition is read, if its offset is not
    /// known yet.
    pub(crate) fn start_timestamp(
        &self,
        tp: &TopicPartition,
        id_prefix: Option<TopicIdPrefix>,
    ) -> Option<i64> {
        i64::try_from(self.raw_position(tp, id_prefix)?.checked_sub(TIMESTAMP_BASE)?).ok()
    }

    fn raw_position(&self, tp: &TopicPartition, id_prefix: Option<TopicIdPrefix>) -> Option<u64> {
        let offsets =
            self.0.get(&tp.topic).filter(|offsets| !TopicIdPrefix::differ(offsets.id_prefix, id_prefix))?;
        offsets.next.get(&tp.partition).copied()
    }

    /// Returns true if `text` should be parsed as a cursor. The only other positions that contain a colon are
    /// timestamps.
    pub(crate) fn is_cursor(text: &str) -> bool {
        !text.starts_with('@')
            && text.contains(':')
            && argument_lookup::add_missing_time_prefix(text).is_none()
    }
}

impl fmt::Display for ResumeCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (topic, offsets)) in self.0.iter().enumerate() {
            f.write_str(if index == 0 { "" } else { "," })?;
            f.write_str(topic)?;
            if let Some(TopicIdPrefix(id_prefix)) = offsets.id_prefix {
                write!(f, "~{id_prefix:08x}")?;
            }
            for (index, (partition, next)) in offsets.next.iter().enumerate() {
                let separator = if index == 0 { ':' } else { '.' };
                write!(f, "{separator}{partition}-{next}")?;
            }
        }
        Ok(())
    }
}

impl FromStr for ResumeCursor {
    type Err = HttpProblem;

    fn from_str(text: &str) -> Result<Self, HttpProblem> {
        let try_parse = || {
            let mut cursor = Self::default();
            for part in text.split(',') {
                let (topic, partitions) = part.rsplit_once(':')?;
                let (topic, id_prefix) = match topic.split_once('~') {
                    Some((topic, id_prefix)) => {
                        (topic, Some(TopicIdPrefix(u32::from_str_radix(id_prefix, 16).ok()?)))
                    }
                    None => (topic, None),
                };
                for partition in partitions.split('.') {
                    let (index, next) = partition.split_once('-')?;
                    let partition = PartitionIndex(index.parse().ok()?);
                    let tp = TopicPartition { topic: topic.to_owned(), partition };
                    cursor.set(tp, id_prefix, next.parse().ok()?);
                }
            }
            Some(cursor)
        };
        try_parse().ok_or_else(|| {
            let message = "invalid cursor";
            HttpProblem::invalid(message, "pass the cursor exactly as it appeared in the response or event")
        })
    }
}

/// Tracks a client's read position and decides when to send it an updated cursor.
#[derive(Debug)]
pub(crate) struct CursorTracker {
    cursor: ResumeCursor,
    /// Length in bytes of the last cursor sent. `bytes_since_sent` counts the record bytes read since then.
    last_cursor_len: usize,
    bytes_since_sent: usize,
    last_sent_at: Instant,
}

impl CursorTracker {
    pub(crate) fn new(cursor: ResumeCursor) -> Self {
        Self { cursor, last_cursor_len: 0, bytes_since_sent: 0, last_sent_at: Instant::now() }
    }

    pub(crate) fn cursor(&self) -> &ResumeCursor {
        &self.cursor
    }

    /// Advances the cursor past `record`.
    pub(crate) fn advance_past(&mut self, record: &RecordWithTopicPartition) {
        self.cursor.advance_past(record);
        self.bytes_since_sent += record.estimated_size();
    }

    /// Moves to `cursor`, which may skip offsets that produced no record.
    pub(crate) fn advance_to(&mut self, cursor: ResumeCursor) {
        if self.cursor != cursor {
            self.cursor = cursor;
            self.bytes_since_sent += 1;
        }
    }

    /// Returns the cursor to send with a record, if one is due. A client that resumes from an older cursor
    /// receives the records after it again.
    pub(crate) fn emit_if_due(&mut self, now: Instant) -> Option<String> {
        let is_cheap = self.last_cursor_len <= SHORT_CURSOR_BYTES
            || self.bytes_since_sent >= RECORD_TO_CURSOR_RATIO * self.last_cursor_len;
        (is_cheap || now.duration_since(self.last_sent_at) >= CURSOR_SEND_INTERVAL).then(|| self.emit(now))
    }

    /// Returns the cursor to send when there are no more records for now, or `None` if the client already has
    /// it.
    pub(crate) fn emit_if_changed(&mut self, now: Instant) -> Option<String> {
        (self.bytes_since_sent > 0).then(|| self.emit(now))
    }

    /// Encodes the cursor and records that it is being sent to the client.
    pub(crate) fn emit(&mut self, now: Instant) -> String {
        let text = self.cursor.to_string();
        (self.last_cursor_len, self.bytes_since_sent, self.last_sent_at) = (text.len(), 0, now);
        text
    }
}

#[cfg(test)]
mod tests {
    use wire::ids::Offset;
    use wire::record::OwnedRecord;

    use super::*;

    fn tp(partition: u32) -> TopicPartition {
        TopicPartition { topic: "t".into(), partition: PartitionIndex(partition) }
    }

    #[test]
    fn cursor_round_trips_through_string() {
        for text in ["orders:0-17.1-5", "a.b:3-0,a_b:0-1.2-9", "a~00c0ffee:0-1,b~ffffffff:0-1.2-9"] {
            assert!(ResumeCursor::is_cursor(text));
            assert_eq!(text.parse::<ResumeCursor>().unwrap().to_string(), text);
        }
        for text in
            ["orders:", "orders:0", "orders:0-x", "orders:-1", ":", "orders:0-1.", "orders:0-1,", "a~x:0-1"]
        {
            assert!(text.parse::<ResumeCursor>().is_err(), "{text}");
        }
        for text in ["@2026-11-20T10:00Z", "2026-11-20T10:00Z", "4711"] {
            assert!(!ResumeCursor::is_cursor(text), "{text}");
        }
    }

    #[test]
    fn offsets_of_deleted_topic_are_ignored_after_recreation() {
        let (old_id, new_id) = (Some(TopicIdPrefix(1)), Some(TopicIdPrefix(2)));
        let mut cursor: ResumeCursor = "t~00000001:0-7.1-9".parse().unwrap();
        assert_eq!((cursor.next_offset(&tp(0), old_id), cursor.next_offset(&tp(0), new_id)), (Some(7), None));
        assert_eq!(
            "t:0-7".parse::<ResumeCursor>().unwrap().next_offset(&tp(0), new_id),
            Some(7),
            "a cursor without a topic ID matches any topic of that name"
        );
        cursor.set(tp(0), new_id, 1);
        assert_eq!(cursor.to_string(), "t~00000002:0-1");
        cursor.set_timestamp(tp(1), new_id, 1_800_000_000_000);
        let cursor: ResumeCursor = cursor.to_string().parse().unwrap();
        assert_eq!(
            (cursor.next_offset(&tp(1), new_id), cursor.start_timestamp(&tp(1), new_id)),
            (None, Some(1_800_000_000_000))
        );
        assert_eq!(
            (cursor.next_offset(&tp(0), new_id), cursor.start_timestamp(&tp(0), new_id)),
            (Some(1), None)
        );
    }

    #[test]
    fn long_cursor_is_sent_only_periodically() {
        let now = Instant::now();
        let count_cursors_sent = |partitions: u32| {
            let mut cursor = ResumeCursor::default();
            (0..partitions).for_each(|partition| cursor.set(tp(partition), None, 0));
            let mut tracker = CursorTracker::new(cursor);
            let sent = (0..1_000_u32).filter(|&number| {
                let record = OwnedRecord {
                    offset: Offset((number / partitions).into()),
                    timestamp_ms: 0,
                    key: None,
                    value: None,
                    headers: Vec::new(),
                };
                let partition = number % partitions;
                tracker.advance_past(&RecordWithTopicPartition {
                    decoded: Default::default(),
                    topic: "t".into(),
                    id_prefix: None,
                    partition,
                    record,
                });
                tracker.emit_if_due(now).is_some()
            });
            let sent = sent.count();
            (sent, tracker.emit_if_changed(now).is_some(), tracker.emit_if_changed(now).is_some())
        };
        assert_eq!(count_cursors_sent(3), (1_000, false, false));
        let (sent, has_final_cursor, has_more) = count_cursors_sent(1_000);
        assert!((2..20).contains(&sent) && has_final_cursor && !has_more, "{sent}");
    }
}
