//! Protobuf conversions for queues: settings, descriptions, leased records and dead letters.

mod dead_delayed_and_traced;
mod describe;
mod receive_and_settle;
mod settings_and_seek;

pub(crate) use dead_delayed_and_traced::{
    dead_letter_query, dead_letters_response, scheduled_response, settle_dead_letters_request, trace_response,
};
pub(crate) use describe::{description_to_proto, seek_response};
pub(crate) use receive_and_settle::{max_response_bytes, receive_request, receive_response, settle_request};
pub(crate) use settings_and_seek::{put_request, seek_request};
