//! Simulates two clusters with a mirror between them.
//!
//! An operator mirrors the original cluster to a standby, promotes the standby, mirrors it back and switches
//! back. The seed selects the scenario of the first promotion, the delay of the link, and the faults that hit
//! the steps of each switchover. Clients keep writing to *both* clusters throughout, so any write that the
//! read-only side accepts shows up in the history.
//!
//! A seed fails if:
//! - an offset holds different records in the two clusters, or a record is duplicated or reordered;
//! - an acknowledged record is missing, unless it is in a diverged topic or the mirror counted it as lost;
//! - a log holds a record of a transaction that was never committed, or a part of a transaction;
//! - a copied group offset exceeds the end of the copy, or a switchover does not copy the last commit;
//! - a cluster accepts a write after the other one has taken over;
//! - the queue delivers on the target, does not resume at a promotion, skips a record, or redelivers a record
//!   that was acknowledged before a switchover;
//! - the target accepts a schema, has another schema under an ID, or lacks a version or a soft deletion after
//!   a switchover;
//! - a topic stops, a broker exits, or any step of the operator does not complete;
//! - either cluster violates an [invariant](crate::invariant).

mod final_logs;
mod log_checker;
mod mirrored_resources;
mod nemesis;
mod operator;
mod plan;
mod run;
mod run_context;
mod step_observer;
mod workload;
mod write_ledger;

pub use run::run_mirror_seed;
