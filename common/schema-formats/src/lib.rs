//! Parses, compares and applies Avro, Protobuf and JSON schemas.
//!
//! [`Schema`] is the entry point, and [`Frame`] finds the schema id of a record. The crate performs no I/O.
//! Schemas and payloads are untrusted, so every function bounds its stack, memory and CPU time, and reports a
//! panic of a format library as an error. The work is CPU-bound: call it from a blocking thread.

mod avro;
mod error;
mod frame;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzzing;
mod json;
mod limits;
mod policy;
mod protobuf;
mod schema;
#[cfg(test)]
mod tests;

pub use error::{PayloadError, SchemaError};
pub use frame::{Frame, KEY_SCHEMA_HEADER, SchemaId, VALUE_SCHEMA_HEADER};
#[cfg(any(test, feature = "fuzzing"))]
pub use fuzzing::{fuzz_payload, fuzz_schema};
pub use limits::{
    MAX_DEPENDENCIES, MAX_REFERENCE_NAME_BYTES, MAX_SCHEMA_BYTES, MAX_SUBJECT_BYTES, MAX_TOTAL_BYTES,
};
pub use policy::Policy;
pub use protobuf::{declare_map_entries, declare_map_entries_last, move_map_entries_last};
pub use schema::{Dependency, Format, Reference, Schema};
