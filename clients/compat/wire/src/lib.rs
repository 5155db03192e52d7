//! Compatibility crate that re-exports [`altair_wire`] under its former name, `wire`.

pub use altair_wire::*;
