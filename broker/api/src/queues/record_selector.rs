//! Decides which records of its topics a queue delivers.

use bytes::Bytes;
use engine::queue::{Filter, QueueDefinition};
use wire::record::OwnedRecord;

use super::redelivery_headers::QUEUE_HEADER;
use crate::header_text;

/// Selects the records that match a queue's filter, except for the copies that were written for other queues.
pub(crate) struct RecordSelector {
    queue: String,
    filter: Option<Filter>,
}

impl RecordSelector {
    pub(crate) fn new(queue: &QueueDefinition) -> Self {
        // The filter was validated when it was set.
        let filter = queue.settings.filter.as_deref().and_then(|text| Filter::parse(text).ok());
        Self { queue: queue.name.0.clone(), filter }
    }

    pub(crate) fn selects(&self, record: &OwnedRecord) -> bool {
        self.skip_reason(record).is_none()
    }

    /// Completes the sentence "The record ..." if the queue skips it.
    pub(crate) fn skip_reason(&self, record: &OwnedRecord) -> Option<&'static str> {
        if header_text(&record.headers, QUEUE_HEADER).is_some_and(|queue| queue != self.queue) {
            return Some("is a copy for another queue");
        }
        (!self.matches_filter(record.key.as_deref(), &record.headers)).then_some("does not match the filter")
    }

    pub(super) fn matches_filter(&self, key: Option<&[u8]>, headers: &[(String, Bytes)]) -> bool {
        self.filter.as_ref().is_none_or(|filter| filter.matches(key, headers))
    }
}
