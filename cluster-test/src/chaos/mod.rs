//! Chaos testing with real processes. A cluster of `altair serve` processes runs on a fabric (a network whose
//! links can be cut, delayed and reset), faults are generated from a seed, and the history of a workload is
//! checked.
//!
//! Each round starts a new cluster and a workload, injects faults, heals the cluster, waits until every
//! partition accepts writes again, reads every replica and checks the history. Faults that a fabric does not
//! support are reported as skipped, with the reason:
//!
//! | | `netns` | `proxy` |
//! |---|---|---|
//! | requires | root; iproute2, iptables | nothing |
//! | kill, pause, starvation, rolling restart; bit flips | yes | yes |
//! | network partitions: full, one-way, partial; black hole and reset | yes | yes |
//! | delay, hold and release | yes | yes |
//! | packet loss and reordering | yes | no: proxies forward byte streams |
//! | network interface down | yes | no |
//! | sync errors, read errors, `slow-sync` | strace | strace |
//! | slow and hung fsyncs | a C compiler | a C compiler |
//! | full disk, power cut, frozen file system | yes | if mounting is permitted |
//! | clock jumps | libfaketime | libfaketime |
//!
//! **Findings** are the anomalies in the history, plus: a broker that exits unexpectedly or fails to restart;
//! a partition or client that makes no progress within 10 s of healing; and an `acks=all` write that was
//! acknowledged by the minority side of a network partition. Bit flips affect the files of only one broker
//! per round, and only while all replicas are in sync. That broker may repair itself, or refuse to start and
//! be given an empty disk, but it must never serve corrupted data.
//!
//! **To add a fault**, add a variant to `FaultAction` and declare the capability that it requires, add a row
//! to `FAMILIES` in `plan.rs`, and add a match arm in `nemesis/fault_actions.rs` that injects the fault and records
//! how to undo it. A fault that only breaks links is a variant of `NetworkPartitionShape` instead.

pub mod degradation;
pub mod fabric;
mod fault;
mod fsync_delay;
pub mod namespace_sandbox;
mod nemesis;
pub mod plan;
mod power_cut;
pub mod report;
pub mod round;
mod system_command;
mod topic_layout;
mod wall_clock_jumps;
pub mod workdir;
pub mod write_performance;
