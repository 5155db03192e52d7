//! Protobuf conversions for queues: settings, descriptions, leased records and dead letters.

mod describe;
mod job_actions;
mod leases;
mod queue_admin;
mod record_inspection;

pub(crate) use describe::{description_to_proto, details_to_proto, seek_response};
pub(crate) use job_actions::job_action_response;
pub(crate) use leases::{max_response_bytes, receive_request, receive_response, settle_request};
pub(crate) use queue_admin::{
    options_to_proto, put_request, put_request_with_options, seek_request, settings_to_proto,
};
pub(crate) use record_inspection::{
    dead_letter_query, dead_letters_response, scheduled_response, settle_dead_letters_request, trace_response,
};
