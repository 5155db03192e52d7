//! Pausing and seeking in a group consumer. A partition is paused while the application has paused it or the
//! whole group is paused.

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;

use super::GroupConsumer;
use super::config::Guarantee;
use super::owned_partition::is_from_partition;
use crate::consumer::{Position, topic_partition};
use crate::error::ClientError;

impl GroupConsumer {
    /// Stops returning records of a partition until [`resume`](Self::resume). The consumer keeps the
    /// partition and its position. Returns false if the partition is not assigned.
    pub fn pause(&mut self, topic: &str, partition: u32) -> bool {
        let tp = topic_partition(topic, partition);
        if !self.owned_partitions.contains_key(&tp) {
            return false;
        }
        self.pause_reader(&tp);
        self.paused_partitions.insert(tp);
        true
    }

    /// Resumes a paused partition. Returns false if the partition is not assigned.
    pub fn resume(&mut self, topic: &str, partition: u32) -> bool {
        let tp = topic_partition(topic, partition);
        self.paused_partitions.remove(&tp);
        if !self.group_paused {
            self.reader.resume(topic, partition);
        }
        self.owned_partitions.contains_key(&tp)
    }

    /// Moves the position of a partition. The next commit includes the new position, so earlier records count
    /// as processed. A seek never moves the committed offset backwards; only an offset reset of the group
    /// does.
    ///
    /// # Errors
    /// `NotOwner` if the partition is not assigned.
    pub fn seek(&mut self, topic: &str, partition: u32, to: Position) -> Result<(), ClientError> {
        let tp = topic_partition(topic, partition);
        if self.owned_partitions.get(&tp).is_none_or(|owned_partition| owned_partition.is_revoked) {
            let message = format!("{tp} is not assigned to this consumer");
            return Err(ClientError::Failed(ApiError::new(ErrorCode::NotOwner, message)));
        }
        self.ready.retain(|record| !is_from_partition(record, &tp));
        self.last_returned.remove(&tp);
        let is_manual = self.config.guarantee == Guarantee::Manual;
        if to == Position::Latest && !is_manual {
            // All returned records are before the new position.
            self.offset_tracker.mark_processed([tp.clone()]);
        }
        match to {
            Position::Offset(offset) => {
                self.unresolved_starts.remove(&tp);
                self.offset_tracker.set_returned(&tp, Some(offset));
                if !is_manual {
                    self.offset_tracker.mark_processed([tp.clone()]);
                }
            }
            Position::Earliest | Position::Latest | Position::Timestamp(_) => {
                self.offset_tracker.set_returned(&tp, None);
                self.unresolved_starts.insert(tp);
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
        let partitions: Vec<TopicPartition> = self.owned_partitions.keys().cloned().collect();
        for tp in partitions {
            if paused {
                self.pause_reader(&tp);
            } else if !self.paused_partitions.contains(&tp) {
                self.reader.resume(&tp.topic, tp.partition.0);
            }
        }
    }

    /// Pauses a partition in the reader. Its buffered records are discarded and fetched again later.
    fn pause_reader(&mut self, tp: &TopicPartition) {
        self.rewind(tp);
        self.reader.pause(&tp.topic, tp.partition.0);
    }

    /// Discards a partition's records from `ready` and seeks the reader back to the first of them.
    pub(super) fn rewind(&mut self, tp: &TopicPartition) {
        let first =
            self.ready.iter().find(|record| is_from_partition(record, tp)).map(|record| record.offset);
        if let Some(offset) = first {
            self.ready.retain(|record| !is_from_partition(record, tp));
            // This cannot fail: a partition with buffered records is assigned.
            let _ = self.reader.seek(&tp.topic, tp.partition.0, Position::Offset(offset));
        }
    }
}
