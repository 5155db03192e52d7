//! The SDK against brokers that misbehave on purpose: a real gRPC server with the generated service, over in-memory
//! connections that can be cut.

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
