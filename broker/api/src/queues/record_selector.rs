//! Decides which records of its topics a queue delivers.

use engine::queue::{Filter, QueueDefinition};
use wire::record::OwnedRecord;

use super::redelivery_headers::QUEUE_HEADER;
use crate::header_text;

/// Selects the records that match a queue's filter, and the copies that were written for that queue.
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
        if let Some(queue) = header_text(&record.headers, QUEUE_HEADER) {
            return (queue != self.queue).then_some("is a copy for another queue");
        }
        let matches = self.filter.as_ref()?.matches(record.key.as_deref(), &record.headers);
        (!matches).then_some("does not match the filter")
    }
}
