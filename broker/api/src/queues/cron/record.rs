//! Builds the record of a tick, and checks whether its topic accepts it.

use std::time::Duration;

use bytes::Bytes;
use engine::metadata::cron::Cron;
use engine::metadata::image::{MetadataImage, Topic};
use wire::api_error::ApiError;

use crate::UnencodedRecord;
use crate::queues::QueueLayer;
use crate::queues::runtime::delayed_record_delivery::{DELIVER_AT_HEADER, with_expiry};
use crate::schemas::validator::validation_deadline;

/// The header with the name of the schedule.
const CRON_HEADER: &str = "altair-cron";

/// The record of a tick, without the header that has the tick's time.
pub(super) fn tick_record(cron: &Cron, tick_ms: i64) -> UnencodedRecord {
    let settings = &cron.settings;
    let headers = settings.headers.clone().into_iter().chain([(CRON_HEADER.to_owned(), cron.name.clone())]);
    let record = UnencodedRecord {
        key: settings.key.clone().map(Bytes::from),
        value: settings.value.clone().map(Bytes::from),
        headers: headers.map(|(name, value)| (name, Bytes::from(value))).collect(),
        ttl: Duration::from_millis(settings.ttl_ms),
        ..UnencodedRecord::default()
    };
    with_expiry(record, tick_ms)
}

/// The record of a tick as its topic receives it.
pub(super) fn delivered_record(cron: &Cron, tick_ms: i64) -> UnencodedRecord {
    let mut record = tick_record(cron, tick_ms);
    record.headers.push((DELIVER_AT_HEADER.to_owned(), Bytes::from(tick_ms.to_string())));
    record
}

impl QueueLayer {
    /// Returns the schedule's topic if its settings and schemas accept the record. The topic may be read-only.
    pub(super) fn validate_cron_record<'a>(
        &self,
        image: &'a MetadataImage,
        cron: &Cron,
    ) -> Result<&'a Topic, ApiError> {
        let topic = self.routing.topic(image, &cron.settings.topic)?;
        let record = delivered_record(cron, self.access.now_ms());
        self.records.validate_record(topic, None, &record)?;
        self.records.validate_schemas(&topic.name, &[record], validation_deadline())?;
        Ok(topic)
    }
}
