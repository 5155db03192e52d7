//! The public gRPC schema, generated from `proto/altair/v1`. `bytes` fields are [`bytes::Bytes`], maps are ordered.
//!
//! Later versions add fields to messages, so end every struct literal with `..Default::default()`, and every
//! struct pattern with `..`:
//!
//! ```
//! let request = altair_wire::pb::CreateTopicRequest { name: "orders".to_owned(), ..Default::default() };
//! # assert_eq!(request.name, "orders");
//! ```
//!
//! Later versions also add methods to services. Every method of a server trait has a default that returns
//! `UNIMPLEMENTED`.

// These are `allow` rather than `expect` because the lints fire only in some builds of the generated code.
#![allow(
    missing_docs,
    unreachable_pub,
    clippy::all,
    clippy::allow_attributes_without_reason,
    clippy::large_futures,
    clippy::too_many_lines,
    reason = "generated code; the schema files carry the documentation"
)]

tonic::include_proto!("altair.v1");

/// Encoded descriptors of `altair.v1`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = tonic::include_file_descriptor_set!("altair.v1");
