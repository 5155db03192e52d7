//! Tests of the SDK against fake brokers with fault injection. Each broker is a real gRPC server that
//! implements the generated service, reached over in-memory connections that tests can cut.
//!
//! The tests run on a paused clock, so that their timeouts do not depend on the load of the machine.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod any_broker_rpcs;
mod consumer_tests;
mod consumer_topic_change_tests;
mod fake_admin;
mod fake_cluster;
mod fake_groups;
mod group_consumer_tests;
mod producer_buffer;
mod producer_fault_tests;
mod producer_random_fault_tests;
mod producer_topic_changes;
mod slow_link_tests;
