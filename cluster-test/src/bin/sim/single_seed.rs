//! Runs one seed in this process.

use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_test::harness::{print, print_err};
use cluster_test::sim::{
    SimConfig, run_history_seed, run_link_fault_seed, run_mirror_seed, run_scenario_seed, run_seed,
};
use rustix::process::{Signal, set_parent_process_death_signal};
use verify::history::HistoryEvent;

use super::args::Args;
use super::print_failed_seeds::print_findings;

/// Exit code for a seed that timed out, the same as that of the `timeout` command.
const EXIT_HUNG: i32 = 124;

/// Runs a seed. With `replay`, prints its trace for the user; otherwise prints only the report for the parent
/// process. Returns true if the seed passed.
pub(crate) fn run(args: &Args, seed: u64, replay: bool) -> Result<bool> {
    if !replay {
        start_watchdog(args.seed_timeout);
    }
    if let Some(name) = &args.mutant {
        enable_mutant(name)?;
    }
    let config = SimConfig {
        duration: Duration::from_secs(args.secs),
        forced_faults: args.with.clone(),
        forced_workloads: args.workloads.clone(),
        cluster_sizes: args.nodes.clone(),
        force_queue: args.queues,
        force_encryption: args.encryption,
        tiered: args.tiered,
        random_faults: !args.no_faults,
        liveness_faults: args.liveness_faults(),
        keep_trace: replay,
        log_filter: std::env::var("RUST_LOG").ok().filter(|_| replay),
    };
    let outcome = if args.mirror {
        run_mirror_seed(seed, &config)
    } else if let Some(scenario) = args.scenario {
        run_scenario_seed(scenario, seed, &config)
    } else if args.links {
        run_link_fault_seed(seed, &config)
    } else if args.history {
        run_history_seed(seed, &config)
    } else {
        run_seed(seed, &config)
    }?;
    let report = &outcome.report;
    outcome.trace.lines().iter().for_each(|line| print(line));
    if let Some(directory) = &args.keep
        && (replay || !report.passed())
    {
        let path = write_history(directory, seed, &outcome.history)?;
        if replay {
            print_err(&format!("history: {}", path.display()));
        }
    }
    if replay {
        print_findings(args, report);
    }
    print(&serde_json::to_string(report)?);
    Ok(report.passed())
}

/// Enables the named mutant (deliberate bug) in this process.
#[cfg(feature = "mutants")]
fn enable_mutant(name: &str) -> Result<()> {
    mutant::activate(name)?;
    Ok(())
}

#[cfg(not(feature = "mutants"))]
fn enable_mutant(_: &str) -> Result<()> {
    anyhow::bail!(super::args::MUTANTS_DISABLED_MESSAGE)
}

/// Makes this process exit if its parent dies or the seed exceeds the timeout. A simulation that is stuck in
/// an infinite loop cannot be stopped any other way.
fn start_watchdog(timeout_secs: u64) {
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        print_err(&format!(
            "failed to set the parent-death signal, so this process may outlive its parent: {error}"
        ));
    }
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(timeout_secs));
        print_err(&format!("seed did not finish within {timeout_secs} s of wall-clock time"));
        std::process::exit(EXIT_HUNG);
    });
}

/// Writes a history as JSON Lines.
#[expect(clippy::disallowed_types, reason = "the history is a test output file, not broker data")]
fn write_history(directory: &Path, seed: u64, history: &[HistoryEvent]) -> Result<PathBuf> {
    let path = directory.join(format!("seed-{seed}.jsonl"));
    let write = || -> Result<()> {
        std::fs::create_dir_all(directory)?;
        let mut file = BufWriter::new(std::fs::File::create(&path)?);
        for event in history {
            serde_json::to_writer(&mut file, event)?;
            file.write_all(b"\n")?;
        }
        Ok(file.flush()?)
    };
    write().with_context(|| format!("failed to write the history to {}", path.display()))?;
    Ok(path)
}
