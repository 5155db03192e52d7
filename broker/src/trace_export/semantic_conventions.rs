//! Attribute names from the OpenTelemetry semantic conventions. The messaging conventions are not stable yet,
//! so all names are defined here, in one place.

/// The name of the service that produced a span.
pub(super) const SERVICE: &str = "service.name";
pub(super) const SERVICE_VERSION: &str = "service.version";
pub(super) const SERVICE_INSTANCE: &str = "service.instance.id";

pub(super) const SYSTEM: &str = "messaging.system";
pub(super) const OPERATION: &str = "messaging.operation.name";
pub(super) const OPERATION_TYPE: &str = "messaging.operation.type";
pub(super) const TOPIC: &str = "messaging.destination.name";
pub(super) const PARTITION: &str = "messaging.destination.partition.id";
pub(super) const GROUP: &str = "messaging.consumer.group.name";
pub(super) const MESSAGE_COUNT: &str = "messaging.batch.message_count";
/// The position of a record, formatted as `orders/3@4711` (topic, partition and offset).
pub(super) const MESSAGE_ID: &str = "messaging.message.id";

pub(super) const HTTP_STATUS_CODE: &str = "http.response.status_code";
pub(super) const ERROR_TYPE: &str = "error.type";
