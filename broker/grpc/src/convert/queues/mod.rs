//! Protobuf conversions for queues: settings, descriptions, leased records and dead letters.

mod dead_letters;
mod describe;
mod leases;
mod settings;

pub(crate) use dead_letters::{
    dead_letter_query, dead_letters_response, scheduled_response, settle_dead_letters_request, trace_response,
};
pub(crate) use describe::{description_to_proto, seek_response};
pub(crate) use leases::{
    max_response_bytes, receive_request, receive_response, settle_request, settle_response,
};
pub(crate) use settings::{put_request, seek_request};
