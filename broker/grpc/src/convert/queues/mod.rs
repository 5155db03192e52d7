//! Protobuf conversions for queues: settings, descriptions, leased records and dead letters.

mod describe;
mod letters;
mod settings;
mod work;

pub(crate) use describe::{described, sought};
pub(crate) use letters::{letter_query, letters, scheduled, settle_letters, traced};
pub(crate) use settings::{put, seek};
pub(crate) use work::{answer_bytes, leased, receive, refused, settle};
