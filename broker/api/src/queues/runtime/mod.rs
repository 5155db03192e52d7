//! The background tasks that deliver the records of queues, topic routes and delayed records.

pub(crate) mod actor;
pub(crate) mod delayed_record_delivery;
mod due_record_order;
mod due_record_writer;
pub(crate) mod task_registry;
mod topic_routes;
