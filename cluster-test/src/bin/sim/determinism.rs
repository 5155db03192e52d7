//! The determinism check: runs each seed twice and compares the trace hashes.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use anyhow::Result;
use cluster_test::harness::{print, say};

use super::args::Args;
use super::children::{apart, each};

/// Runs each seed in two separate processes. Returns true if the traces matched for every seed.
pub(crate) fn run(args: &Args, seeds: Range<u64>) -> Result<bool> {
    let differ = Mutex::new(Vec::new());
    let count = seeds.end - seeds.start;
    each(args, seeds, |seed| {
        let same = match (apart(seed, &[]), apart(seed, &[])) {
            (Ok(a), Ok(b)) if a.hash == b.hash => true,
            (Ok(a), Ok(b)) => {
                say(&format!(
                    "seed {seed} is not deterministic: trace hash {} ({} events) differs from {} ({} \
                         events)",
                    a.hash, a.events, b.hash, b.events
                ));
                false
            }
            (Err(error), _) | (_, Err(error)) => {
                say(&format!("seed {seed}: {error:#}"));
                false
            }
        };
        if !same {
            differ.lock().unwrap_or_else(PoisonError::into_inner).push(seed);
        }
    });
    let mut differ = differ.into_inner().unwrap_or_else(PoisonError::into_inner);
    differ.sort_unstable();
    print(&serde_json::json!({"seeds": count, "differ": differ}).to_string());
    Ok(differ.is_empty())
}
