//! Chaos on real processes: a cluster of `altair serve` processes on a fabric that can cut, slow and reset
//! its network; faults drawn from a seed; a workload whose history is checked.
//!
//! Each round has its own cluster: start, workload, faults, heal, writes again everywhere, final read,
//! verdict. Faults that a fabric does not support are reported as skipped, with the reason:
//!
//! | | `netns` | `proxy` |
//! |---|---|---|
//! | requires | root; iproute2, iptables | nothing |
//! | kill, pause, rolling restart; bit flips | yes | yes |
//! | network partitions: full, one-way, partial; black hole and reset | yes | yes |
//! | delay, hold and release | yes | yes |
//! | packet loss and reordering | yes | no: proxies forward byte streams |
//! | network interface down | yes | no |
//! | sync errors, slow syncs | strace | strace |
//! | full disk, power cut | yes | if mounting is permitted |
//! | clock jumps | libfaketime | libfaketime |
//!
//! **Findings** are those of the history, and: a broker that ends by itself or does not come back; a partition or
//! client that does not get on within 10 s of the heal; a write that a side without a majority acknowledged with
//! `all`. Bits flip in the files of one broker in a round, and only while all replicas are in sync: it may repair
//! itself, or refuse to start and get an empty disk, but never serve what was damaged.
//!
//! **A new fault** is a variant of `Act` with what it needs of a cluster, a row in `FAMILIES` of `plan.rs`,
//! and an arm in `nemesis/acts.rs` that does it and says how it is taken back. One that only breaks links is a variant of
//! `Cut` instead.

mod clock;
pub mod fabric;
mod fault;
mod nemesis;
pub mod plan;
mod power;
pub mod report;
pub mod round;
pub mod sandbox;
mod tool;
mod topic_probe;
pub mod workdir;
