//! Encoding and decoding of the Kafka wire format. Each message is declared next to its handler in
//! [`crate::apis`].
//!
//! **Invariant** (I14): a count or length from a client is checked against the remaining bytes before any
//! memory is allocated for it, and all arrays in a request together have at most `reader::ELEMENTS_MAX`
//! elements.

#[macro_use]
mod macros;

mod chunked_buf;
mod field;
mod reader;
mod writer;

pub(crate) use chunked_buf::ChunkedBuf;
pub use field::{FetchedRecordBatches, Nullable, WireField};
pub use reader::{DecodeError, Reader};
pub use writer::{Writer, total_len};

/// The version of the message being decoded or encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageVersion {
    pub number: i16,
    /// True if lengths are varints and structures end with tagged fields (KIP-482).
    pub is_flexible: bool,
}

#[cfg(test)]
mod tests;
