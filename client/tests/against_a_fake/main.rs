//! Tests of the SDK against fake brokers with fault injection. Each broker is a real gRPC server that
//! implements the generated service, reached over in-memory connections that tests can cut.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod buffer;
mod calls;
mod changing_topics;
mod consume;
mod fake;
mod fake_admin;
mod fake_groups;
mod group;
mod produce;
mod storm;
mod topics;
