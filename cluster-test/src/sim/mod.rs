//! The deterministic simulator: runs a complete cluster of real brokers and real clients in one thread, on
//! simulated time, network and disks. The seed determines every choice, so the same seed always produces the
//! same run.
//!
//! A run has five phases. First the cluster bootstraps, often while its initial voters crash or stall. In the
//! safety phase, faults are injected. Then all faults are healed, and every client must make progress.
//! Then the clients stop, and every replica is read in full. Finally, in the liveness phase, a minority of the
//! brokers gets a lasting fault, and new clients must keep their rate and latency. Client requests and
//! responses before that phase are recorded in a history,
//! which [`verify::check`](mod@verify::check) validates. [`run_seed`] runs one seed; `src/bin/sim`
//! runs each seed in its own process.
//!
//! **Findings** come from the history checker and the [invariants](crate::invariant). The following also fail
//! a seed: a broker that exits although its disk is intact; a partition that accepts no writes within 10 s of
//! healing, or a client that makes no progress within 15 s; a replica that does not catch up; and
//! `false-out-of-range`, an out-of-range error for an offset that exists. The first invariant violation ends
//! the run immediately.
//!
//! **Targeted faults** wait for a trigger point in a broker's work, such as a vote or a checkpoint, and hit
//! the first broker that reaches it. That broker is killed, loses power, or is partitioned from the other
//! brokers while clients can still reach it. `fault_trigger_points.rs` lists the trigger points.
//!
//! **To add a fault**, add a kind in `fault_kinds.rs` and a function in `nemesis` that injects it, describes what
//! it did, and schedules its end with `schedule_undo`. `heal` must also revert it. Only the plan's victim
//! broker may lose durable data.
//!
//! [`run_mirror_seed`] runs two clusters with a mirror between them, and has its own faults and checks.
//! [`run_link_fault_seed`] runs one combination of broken links, and [`run_scenario_seed`] one scripted fault.
//!
//! **Not covered:** threads and memory ordering, because everything runs in one thread; the kernel, because
//! disks are simulated by `disk::faulty`; and real sockets, files and processes, which have their own tests.

mod bandwidth_limit;
mod broker_logs_to_trace;
mod broker_machine;
mod client_machine_tasks;
mod compacted_topic_workload;
mod delivery_ledger;
mod disk_latency;
mod encrypted_brokers;
mod fault_kinds;
mod fault_trigger_points;
mod firewall;
mod health_surfaces;
mod history;
mod http_client;
mod initial_partition_states;
mod kafka_client;
mod kafka_transaction;
mod late_topics_workload;
mod link_faults;
mod liveness;
mod mirror;
mod nemesis;
mod network_adapters;
mod optional_workloads;
mod pause_switch;
mod plan;
mod probe_event_monitor;
mod raft_log_end_tracker;
mod random;
mod reassignments;
mod register_checker;
mod register_workload;
mod remote_storage;
mod run_one_seed;
mod run_phase_signals;
mod run_types;
mod scenarios;
mod schema_ledger;
mod sim_cluster;
mod simulated_operator;
mod sticky_kafka_client;
mod trace;
mod transfer_meter;
mod workload_kind;
mod workload_plan;
mod world;

pub use fault_kinds::FaultKind;
pub use history::run_history_seed;
pub use link_faults::run_link_fault_seed;
pub use liveness::fault::LastingFault;
pub use mirror::run_mirror_seed;
pub use run_one_seed::{SeedReportWithTrace, run_seed};
pub use run_types::{SeedReport, SimConfig};
pub use scenarios::{Scenario, run_scenario_seed};
pub use workload_kind::WorkloadKind;
