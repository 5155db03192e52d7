//! Types shared by Altair's brokers and clients: IDs, record batches, error codes, log positions and the gRPC
//! schema. This crate performs no I/O and needs no async runtime.

pub mod api_error;
#[cfg(feature = "grpc")]
pub mod codec;
#[doc(hidden)]
pub mod collect_map;
#[doc(hidden)]
pub mod delivery_rate;
pub mod error_code;
#[cfg(feature = "grpc")]
mod grpc_error;
pub mod headers;
pub mod ids;
#[cfg(feature = "grpc")]
pub mod internal;
pub mod lease;
pub mod limits;
pub mod murmur2;
#[cfg(feature = "grpc")]
pub mod pb;
pub mod place;
pub mod record;
#[doc(hidden)]
pub mod redaction;
#[cfg(feature = "scram")]
pub mod scram;
pub mod topic_label;
pub mod topic_name;
pub mod topic_pattern;
#[cfg(feature = "grpc")]
mod unary_call;
#[doc(hidden)]
pub mod units;
pub mod worker_status;
