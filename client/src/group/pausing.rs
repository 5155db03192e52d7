//! Pause, resume and seek for a group consumer. Partitions are paused either by the application or for the
//! whole group.

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;

use super::GroupConsumer;
use super::config::Guarantee;
use super::part::is_of;
use crate::consumer::{Position, place};
use crate::error::ClientError;

impl GroupConsumer {
    /// Stops returning records of a partition until [`resume`](Self::resume). The consumer keeps the
    /// partition and its position. Returns false if the partition is not assigned.
    pub fn pause(&mut self, topic: &str, partition: u32) -> bool {
        let at = place(topic, partition);
        if !self.parts.contains_key(&at) {
            return false;
        }
        self.hold(&at);
        self.held.insert(at);
        true
    }

    /// Resumes a paused partition. Returns false if the partition is not assigned.
    pub fn resume(&mut self, topic: &str, partition: u32) -> bool {
        let at = place(topic, partition);
        self.held.remove(&at);
        if !self.group_paused {
            self.reader.resume(topic, partition);
        }
        self.parts.contains_key(&at)
    }

    /// Moves the position of a partition. The new position is also committed, so earlier records count as
    /// processed. A seek never moves the committed offset backwards; only an offset reset of the group does.
    ///
    /// # Errors
    /// `NotOwner` if the partition is not assigned.
    pub fn seek(&mut self, topic: &str, partition: u32, to: Position) -> Result<(), ClientError> {
        let at = place(topic, partition);
        if self.parts.get(&at).is_none_or(|part| part.is_revoked) {
            let message = format!("{at} is not assigned to this consumer");
            return Err(ClientError::Failed(ApiError::new(ErrorCode::NotOwner, message)));
        }
        self.ready.retain(|record| !is_of(record, &at));
        self.handed.remove(&at);
        let is_manual = self.config.guarantee == Guarantee::Manual;
        if to == Position::Latest && !is_manual {
            // All returned records are before the new position.
            self.ledger.done([at.clone()]);
        }
        match to {
            Position::Offset(offset) => {
                self.unanchored.remove(&at);
                self.ledger.returned(&at, Some(offset));
                if !is_manual {
                    self.ledger.done([at.clone()]);
                }
            }
            Position::Earliest | Position::Latest | Position::Timestamp(_) => {
                self.ledger.returned(&at, None);
                self.unanchored.insert(at);
            }
        }
        self.reader.seek(topic, partition, to)
    }

    /// Applies a pause or resume of the whole group. Partitions paused by the application stay paused.
    pub(super) fn set_group_paused(&mut self, paused: bool) {
        if self.group_paused == paused {
            return;
        }
        self.group_paused = paused;
        let all: Vec<TopicPartition> = self.parts.keys().cloned().collect();
        for at in all {
            if paused {
                self.hold(&at);
            } else if !self.held.contains(&at) {
                self.reader.resume(&at.topic, at.partition.0);
            }
        }
    }

    /// Pauses a partition in the reader. Its buffered records are discarded and fetched again later.
    fn hold(&mut self, at: &TopicPartition) {
        self.rewind(at);
        self.reader.pause(&at.topic, at.partition.0);
    }

    /// Discards a partition's records from `ready` and seeks the reader back to the first of them.
    pub(super) fn rewind(&mut self, at: &TopicPartition) {
        let first = self.ready.iter().find(|record| is_of(record, at)).map(|record| record.offset);
        if let Some(offset) = first {
            self.ready.retain(|record| !is_of(record, at));
            // This cannot fail: a partition with buffered records is assigned.
            let _ = self.reader.seek(&at.topic, at.partition.0, Position::Offset(offset));
        }
    }
}
