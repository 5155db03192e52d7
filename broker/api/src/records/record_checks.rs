//! A topic's requirements for individual records. They are checked together, so that a batch is
//! decompressed only once.

use engine::metadata::image::Topic;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::murmur2::partition_for_key;
use wire::record::{BatchHeader, RecordView};

use crate::records::record_limits::RecordLimits;
use crate::schemas::validator::RecordValidator;

/// The checks for the records that are written to one partition.
pub(crate) struct RecordChecks<'a> {
    pub(super) topic: &'a Topic,
    /// In a compacted topic, no later record could supersede a record without a key, so it would be kept forever.
    requires_keys: bool,
    /// The partition, if each key must hash to it because lookups search only there. Tombstones are accepted in every
    /// partition, because only they can delete a misplaced key that predates the index.
    key_partition: Option<PartitionIndex>,
    limits: RecordLimits,
    now_ms: i64,
}

impl<'a> RecordChecks<'a> {
    pub(super) fn new(topic: &'a Topic, partition: PartitionIndex, now_ms: i64) -> Self {
        let key_partition = (topic.partitions.len() > 1 && topic.has_key_index()).then_some(partition);
        Self {
            key_partition,
            limits: RecordLimits::from_topic(topic),
            now_ms,
            ..Self::with_key_check_only(topic)
        }
    }

    /// Checks only for missing keys. This is for records that may have been accepted under other settings.
    pub(crate) fn with_key_check_only(topic: &'a Topic) -> Self {
        let requires_keys = topic.is_compacted() && !topic.is_restoring();
        Self { topic, requires_keys, key_partition: None, limits: RecordLimits::default(), now_ms: 0 }
    }

    /// False if the batch's header is sufficient, as it is with a topic's default settings.
    pub(super) fn needs_records(&self) -> bool {
        self.requires_keys || self.key_partition.is_some() || self.limits.needs_records()
    }

    /// Adds what is wrong with `record` to the violations of its batch.
    pub(super) fn check_record(
        &self,
        header: &BatchHeader,
        record: &RecordView<'_>,
        schemas: Option<&mut RecordValidator<'_>>,
        found: &mut RecordViolations,
    ) {
        if let (None, Some(schemas)) = (&found.schema, schemas) {
            found.schema =
                schemas.check((record.key(), record.value()), |name| record.last_header(name)).err();
        }
        if found.key.is_none() {
            found.key = self.check_key(record).err();
        }
        if found.limit.is_none() {
            found.limit = self.limits.check_record(header, record, self.now_ms).err();
        }
    }

    /// Checks the header of a batch whose encoding is valid, and returns the result for the whole batch.
    pub(super) fn finish_batch(&self, header: &BatchHeader, found: RecordViolations) -> Result<(), ApiError> {
        let limit = self.limits.check_timestamp(header.max_timestamp, self.now_ms).err().or(found.limit);
        RecordViolations { limit, ..found }.into_error().map_or(Ok(()), Err)
    }

    fn check_key(&self, record: &RecordView<'_>) -> Result<(), ApiError> {
        match (record.key(), self.key_partition) {
            (None, _) if self.requires_keys => return Err(missing_key_error(self.topic)),
            (Some(key), Some(partition)) if record.value().is_some() => {
                let expected = partition_for_key(key, crate::count(self.topic.partitions.len()));
                if expected != partition {
                    return Err(misplaced_key_error(self.topic, partition, expected));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// The first violation of each kind, in the order in which they determine the error of a batch.
#[derive(Default)]
pub(super) struct RecordViolations {
    schema: Option<ApiError>,
    key: Option<ApiError>,
    limit: Option<ApiError>,
}

impl RecordViolations {
    pub(super) fn into_error(self) -> Option<ApiError> {
        self.schema.or(self.key).or(self.limit)
    }
}

fn missing_key_error(topic: &Topic) -> ApiError {
    let message = format!("topic {:?} is compacted, and a record has no key", topic.name);
    ApiError::new(ErrorCode::InvalidRecord, message)
        .reason("compaction keeps the newest record of each key")
        .hint("give every record a key, or set cleanup_policy to delete")
}

fn misplaced_key_error(topic: &Topic, partition: PartitionIndex, expected: PartitionIndex) -> ApiError {
    let message = format!(
        "topic {:?} has a key index, and a record for partition {partition} has a key that belongs in \
         partition {expected}",
        topic.name
    );
    ApiError::new(ErrorCode::InvalidRecord, message)
        .reason("key lookups search only the partition that the murmur2 hash of the key selects")
        .hint("do not choose the partition yourself; with librdkafka, set partitioner=murmur2_random")
}
