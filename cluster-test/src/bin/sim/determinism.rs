//! The determinism check: runs each seed twice and compares the trace hashes.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use anyhow::Result;
use cluster_test::harness::{print, print_err};

use super::args::Args;
use super::child_process::{for_each_parallel, run_in_child};

/// Runs each seed in two separate processes. Returns true if the traces matched for every seed.
pub(crate) fn run(args: &Args, seeds: Range<u64>) -> Result<bool> {
    let mismatched_seeds = Mutex::new(Vec::new());
    let count = seeds.end - seeds.start;
    for_each_parallel(args, seeds, |seed| {
        let traces_match = match (run_in_child(seed, &[]), run_in_child(seed, &[])) {
            (Ok(a), Ok(b)) if a.hash == b.hash => true,
            (Ok(a), Ok(b)) => {
                print_err(&format!(
                    "seed {seed} is not deterministic: trace hash {} ({} events) differs from {} ({} \
                         events)",
                    a.hash, a.events, b.hash, b.events
                ));
                false
            }
            (Err(error), _) | (_, Err(error)) => {
                print_err(&format!("seed {seed}: {error:#}"));
                false
            }
        };
        if !traces_match {
            mismatched_seeds.lock().unwrap_or_else(PoisonError::into_inner).push(seed);
        }
    });
    let mut mismatched_seeds = mismatched_seeds.into_inner().unwrap_or_else(PoisonError::into_inner);
    mismatched_seeds.sort_unstable();
    print(&serde_json::json!({"seeds": count, "differ": mismatched_seeds}).to_string());
    Ok(mismatched_seeds.is_empty())
}
