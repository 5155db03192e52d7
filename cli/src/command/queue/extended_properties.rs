//! The properties of a queue that a `pb::QueueDescription` lacks.

use serde_json::json;
use wire::delivery_rate::DeliveryRate;
use wire::pb;

use crate::output::{Row, merge_json};

/// A queue's options, and the counts that its description lacks.
#[derive(Debug, Default)]
pub(crate) struct ExtendedQueueProperties {
    /// The effective rate limit, such as `10/s`.
    pub(super) rate: Option<String>,
    pub(super) log_topic: Option<String>,
    pub(super) suspects: u64,
    pub(super) memory_limited: u64,
}

impl ExtendedQueueProperties {
    pub(crate) fn new(queue: &pb::QueueDescription, options: Option<pb::QueueOptions>) -> Self {
        let options = options.unwrap_or_default();
        let request_rate = || DeliveryRate::per_second(queue.settings.as_ref()?.push.as_ref()?.rate?);
        let rate = options.rate.or_else(|| request_rate().map(|rate| rate.to_string()));
        Self { rate, log_topic: options.log_topic, ..Self::default() }
    }

    /// Separates the description in a response from the other properties.
    pub(crate) fn split(details: pb::QueueDetails) -> (pb::QueueDescription, Self) {
        let description = details.description.unwrap_or_default();
        let properties = Self {
            suspects: details.suspects,
            memory_limited: details.memory_limited,
            ..Self::new(&description, details.options)
        };
        (description, properties)
    }

    pub(crate) fn add_settings(&self, mut row: Row) -> Row {
        merge_json(&mut row.json["settings"], json!({ "rate": self.rate, "log_topic": self.log_topic }));
        row
    }

    pub(crate) fn add_settings_and_status(&self, mut row: Row) -> Row {
        row.add("suspect_records", json!(self.suspects));
        row.add("memory_limited_records", json!(self.memory_limited));
        self.add_settings(row)
    }
}
