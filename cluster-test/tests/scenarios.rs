//! End-to-end scenarios with up to three real broker processes, some of which are killed. They need no
//! special tools or privileges, so `cargo test` can run them on any machine.

mod crons;
mod failover;
mod keys;
mod log_dump;
mod queues;
mod resource_files;
mod topics;
mod workload;
