//! End-to-end scenarios with up to three real broker processes, some of which are killed. They need no
//! special tools or privileges, so `cargo test` can run them on any machine.

#[path = "stories/kills.rs"]
mod kills;
#[path = "stories/queues.rs"]
mod queues;
#[path = "stories/topics.rs"]
mod topics;
#[path = "stories/workload.rs"]
mod workload;
