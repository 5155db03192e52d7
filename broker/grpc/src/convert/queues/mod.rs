//! Protobuf conversions for queues: settings, descriptions, leased records and dead letters.

mod describe;
mod letters;
mod settings;
mod work;

pub(crate) use describe::{description_to_proto, seek_response};
pub(crate) use letters::{
    dead_letter_query, dead_letters_response, scheduled_response, settle_dead_letters_request, trace_response,
};
pub(crate) use settings::{put_request, seek_request};
pub(crate) use work::{
    max_response_bytes, receive_request, receive_response, settle_request, settle_response,
};
