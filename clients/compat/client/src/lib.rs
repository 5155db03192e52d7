//! Compatibility crate that re-exports [`altair_client`] under its former name, `client`.

pub use altair_client::*;
