//! Integration tests of the wire formats and the error table.

#![expect(clippy::unwrap_used, reason = "a panic in a test helper fails the calling test")]

mod errors_page;
mod garbage;
mod golden;
#[cfg(feature = "grpc")]
mod server_traits;
