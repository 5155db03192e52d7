//! Read cursors: a client's position in each partition, encoded as a string that the client sends back to
//! resume.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use tokio::time::Instant;
use wire::ids::{PartitionIndex, TopicPartition};

use super::lookup;
use super::record::{Record, TopicMark};
use crate::problem::Problem;

/// A cursor of up to this many bytes is sent with every record. A longer one, which covers many partitions,
/// is sent only when it adds at most a tenth to the record bytes, or once per second.
const SHORT: usize = 512;
const SHARE: usize = 10;
const TOLD_EVERY: Duration = Duration::from_secs(1);

/// Positions at or above this value encode a timestamp instead of an offset. They are used for partitions
/// whose leader has not yet resolved the start time to an offset.
const TIME: u64 = 1 << 62;

/// The next offset of each partition, formatted as `orders~1f0c29d7:0-17.1-5`, with commas between topics.
/// The part after `~` is the [`TopicIdPrefix`], which is optional when parsing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cursor(BTreeMap<String, Offsets>);

/// The read positions in one topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Offsets {
    mark: Option<TopicMark>,
    next: BTreeMap<PartitionIndex, u64>,
}

impl Cursor {
    /// Advances the cursor past `record`.
    pub(super) fn pass(&mut self, record: &Record) {
        let (topic, partition) = (record.topic.to_string(), PartitionIndex(record.partition));
        self.set(TopicPartition { topic, partition }, record.mark, record.record.offset.0 + 1);
    }

    /// Sets the next offset of a partition.
    pub(super) fn set(&mut self, at: TopicPartition, mark: Option<TopicMark>, next: u64) {
        let offsets = self.0.entry(at.topic).or_default();
        if TopicMark::differ(offsets.mark, mark) {
            // The stored offsets belong to an earlier topic with the same name.
            offsets.next.clear();
        }
        offsets.mark = mark.or(offsets.mark);
        offsets.next.insert(at.partition, next);
    }

    /// Sets the timestamp (Unix time in milliseconds) from which a partition is read.
    pub(super) fn set_time(&mut self, at: TopicPartition, mark: Option<TopicMark>, from_ms: i64) {
        self.set(at, mark, TIME + u64::try_from(from_ms).unwrap_or(0).min(TIME - 1));
    }

    /// Returns the next offset of a partition, or `None` if the cursor has no offset for it or refers to an
    /// earlier topic with the same name.
    pub(super) fn next_of(&self, at: &TopicPartition, mark: Option<TopicMark>) -> Option<u64> {
        self.place_of(at, mark).filter(|next| *next < TIME)
    }

    /// Returns the timestamp (Unix time in milliseconds) from which a partition is read, if its offset is not
    /// known yet.
    pub(super) fn time_of(&self, at: &TopicPartition, mark: Option<TopicMark>) -> Option<i64> {
        i64::try_from(self.place_of(at, mark)?.checked_sub(TIME)?).ok()
    }

    fn place_of(&self, at: &TopicPartition, mark: Option<TopicMark>) -> Option<u64> {
        let offsets = self.0.get(&at.topic).filter(|offsets| !TopicMark::differ(offsets.mark, mark))?;
        offsets.next.get(&at.partition).copied()
    }

    /// Returns true if `text` should be parsed as a cursor. The only other positions that contain a colon are
    /// timestamps.
    pub(super) fn is_cursor(text: &str) -> bool {
        !text.starts_with('@') && text.contains(':') && lookup::unmarked_time(text).is_none()
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, (topic, offsets)) in self.0.iter().enumerate() {
            f.write_str(if number == 0 { "" } else { "," })?;
            f.write_str(topic)?;
            if let Some(TopicMark(mark)) = offsets.mark {
                write!(f, "~{mark:08x}")?;
            }
            for (number, (partition, next)) in offsets.next.iter().enumerate() {
                let before = if number == 0 { ':' } else { '.' };
                write!(f, "{before}{partition}-{next}")?;
            }
        }
        Ok(())
    }
}

impl FromStr for Cursor {
    type Err = Problem;

    fn from_str(text: &str) -> Result<Self, Problem> {
        let read = || {
            let mut cursor = Self::default();
            for part in text.split(',') {
                let (topic, partitions) = part.rsplit_once(':')?;
                let (topic, mark) = match topic.split_once('~') {
                    Some((topic, mark)) => (topic, Some(TopicMark(u32::from_str_radix(mark, 16).ok()?))),
                    None => (topic, None),
                };
                for partition in partitions.split('.') {
                    let (index, next) = partition.split_once('-')?;
                    let partition = PartitionIndex(index.parse().ok()?);
                    let at = TopicPartition { topic: topic.to_owned(), partition };
                    cursor.set(at, mark, next.parse().ok()?);
                }
            }
            Some(cursor)
        };
        read().ok_or_else(|| {
            let message = "invalid cursor";
            Problem::invalid(message, "pass the cursor exactly as it appeared in the response or event")
        })
    }
}

/// Tracks a client's read position and decides when to send it an updated cursor.
#[derive(Debug)]
pub(super) struct Progress {
    cursor: Cursor,
    /// Length in bytes of the last cursor sent. `bytes_since_sent` counts the record bytes read since then.
    text: usize,
    passed: usize,
    told: Instant,
}

impl Progress {
    pub(super) fn new(cursor: Cursor) -> Self {
        Self { cursor, text: 0, passed: 0, told: Instant::now() }
    }

    pub(super) fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Advances the cursor past `record`.
    pub(super) fn pass(&mut self, record: &Record) {
        self.cursor.pass(record);
        self.passed += record.bytes();
    }

    /// Moves to `cursor`, which may skip offsets that produced no record.
    pub(super) fn reach(&mut self, cursor: Cursor) {
        if self.cursor != cursor {
            self.cursor = cursor;
            self.passed += 1;
        }
    }

    /// Returns the cursor to send with a record, if one is due. A client that resumes from an older cursor
    /// receives the records after it again.
    pub(super) fn due(&mut self, now: Instant) -> Option<String> {
        let is_cheap = self.text <= SHORT || self.passed >= SHARE * self.text;
        (is_cheap || now.duration_since(self.told) >= TOLD_EVERY).then(|| self.tell(now))
    }

    /// Returns the cursor to send when there are no more records for now, or `None` if the client already has
    /// it.
    pub(super) fn rest(&mut self, now: Instant) -> Option<String> {
        (self.passed > 0).then(|| self.tell(now))
    }

    /// Encodes the cursor and records that it is being sent to the client.
    pub(super) fn tell(&mut self, now: Instant) -> String {
        let text = self.cursor.to_string();
        (self.text, self.passed, self.told) = (text.len(), 0, now);
        text
    }
}

#[cfg(test)]
mod tests {
    use wire::ids::Offset;
    use wire::record::OwnedRecord;

    use super::*;

    fn at(partition: u32) -> TopicPartition {
        TopicPartition { topic: "t".into(), partition: PartitionIndex(partition) }
    }

    #[test]
    fn a_cursor_comes_back_as_it_went() {
        for text in ["orders:0-17.1-5", "a.b:3-0,a_b:0-1.2-9", "a~00c0ffee:0-1,b~ffffffff:0-1.2-9"] {
            assert!(Cursor::is_cursor(text));
            assert_eq!(text.parse::<Cursor>().unwrap().to_string(), text);
        }
        for text in
            ["orders:", "orders:0", "orders:0-x", "orders:-1", ":", "orders:0-1.", "orders:0-1,", "a~x:0-1"]
        {
            assert!(text.parse::<Cursor>().is_err(), "{text}");
        }
        for text in ["@2026-11-20T10:00Z", "2026-11-20T10:00Z", "4711"] {
            assert!(!Cursor::is_cursor(text), "{text}");
        }
    }

    #[test]
    fn offsets_of_a_deleted_topic_mean_nothing_for_the_next_one() {
        let (then, now) = (Some(TopicMark(1)), Some(TopicMark(2)));
        let mut cursor: Cursor = "t~00000001:0-7.1-9".parse().unwrap();
        assert_eq!((cursor.next_of(&at(0), then), cursor.next_of(&at(0), now)), (Some(7), None));
        assert_eq!(
            "t:0-7".parse::<Cursor>().unwrap().next_of(&at(0), now),
            Some(7),
            "a cursor without a topic ID matches any topic of that name"
        );
        cursor.set(at(0), now, 1);
        assert_eq!(cursor.to_string(), "t~00000002:0-1");
        cursor.set_time(at(1), now, 1_800_000_000_000);
        let cursor: Cursor = cursor.to_string().parse().unwrap();
        assert_eq!(
            (cursor.next_of(&at(1), now), cursor.time_of(&at(1), now)),
            (None, Some(1_800_000_000_000))
        );
        assert_eq!((cursor.next_of(&at(0), now), cursor.time_of(&at(0), now)), (Some(1), None));
    }

    #[test]
    fn a_client_is_told_of_many_partitions_now_and_then_only() {
        let now = Instant::now();
        let told = |partitions: u32| {
            let mut cursor = Cursor::default();
            (0..partitions).for_each(|partition| cursor.set(at(partition), None, 0));
            let mut progress = Progress::new(cursor);
            let times = (0..1_000_u32).filter(|&number| {
                let record = OwnedRecord {
                    offset: Offset((number / partitions).into()),
                    timestamp_ms: 0,
                    key: None,
                    value: None,
                    headers: Vec::new(),
                };
                let partition = number % partitions;
                progress.pass(&Record { topic: "t".into(), mark: None, partition, record });
                progress.due(now).is_some()
            });
            let times = times.count();
            (times, progress.rest(now).is_some(), progress.rest(now).is_some())
        };
        assert_eq!(told(3), (1_000, false, false));
        let (times, has_rest, has_more) = told(1_000);
        assert!((2..20).contains(&times) && has_rest && !has_more, "{times}");
    }
}
