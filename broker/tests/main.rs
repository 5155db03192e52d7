//! Integration tests of the broker and its protocol frontends.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "a panic in a test helper fails the calling test"
)]

mod broker_removal;
mod broker_settings;
mod combinations;
mod command_line;
mod dev;
mod faults;
mod frontends;
mod group_consumer;
mod groups;
mod grpc;
mod health;
mod http;
mod hung_disk;
mod kafka;
mod log_gaps;
mod network_partitions;
mod queues;
mod regex_subscriptions;
mod remote_reads;
mod remote_storage;
mod resource_usage;
mod response_memory;
mod rest;
mod retention_clock;
mod sdk;
mod security;
mod serve;
mod support;
mod transactions;
mod unsubscribed_topics;
