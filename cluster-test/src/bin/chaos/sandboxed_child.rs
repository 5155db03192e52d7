//! The sandboxed child process, which runs the chaos rounds.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_test::chaos::namespace_sandbox;
use cluster_test::chaos::plan::RunPlan;
use cluster_test::chaos::report::{RoundReport, RunReport};
use cluster_test::chaos::round::{self, RoundSpec};
use cluster_test::harness::{self, print};

use super::args::Args;
use super::save_round_artifacts::save_artifacts;

/// Runs the rounds in `work_dir`, a directory that the launcher process owns.
pub(crate) fn run(args: &Args, work_dir: &Path) -> Result<ExitCode> {
    namespace_sandbox::enter(work_dir)?;
    if let Ok(level) = std::env::var("RUST_LOG") {
        broker::logging::init(broker::logging::LogFormat::Text, &level)?;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let report = runtime.block_on(run_rounds(args, work_dir))?;
    print(&report.text());
    print(&report.json_summary(args.seed.unwrap_or_default(), &harness::git_commit()));
    Ok(if report.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn run_rounds(args: &Args, work_dir: &Path) -> Result<RunReport> {
    let seed = args.seed.unwrap_or_default();
    let duration = Duration::from_secs(args.secs);
    let plan = RunPlan {
        seed,
        brokers: args.nodes,
        round_duration: duration,
        step_duration: Duration::from_secs(args.step_secs),
        families: args.faults.clone(),
        force_encryption: args.encryption,
    };
    let (fabric, nodes, secs) = (args.fabric.name(), args.nodes, args.secs);
    print(&format!(
        "chaos on {fabric}: {nodes} brokers, {secs} s per round, seed {seed}, commit {}\n",
        harness::git_commit()
    ));
    let mut report = RunReport::default();
    let numbers = args.round.map_or(1..=args.rounds, |number| number..=number);
    for number in numbers {
        let dir = work_dir.join(format!("round-{number}"));
        std::fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
        let spec = RoundSpec {
            fabric: args.fabric,
            plan: plan.round(number),
            binary: args.binary.clone().unwrap_or_default(),
            dir,
        };
        let round = round::run(&spec).await;
        report_round(args, &spec, &round)?;
        // Remove the data of the finished round, so that a long run does not fill the disk.
        std::fs::remove_dir_all(&spec.dir)
            .with_context(|| format!("failed to remove {}", spec.dir.display()))?;
        report.rounds.push(round);
    }
    Ok(report)
}

/// Prints the report of a round, with the command that replays it if it failed, and saves its artifacts.
fn report_round(args: &Args, spec: &RoundSpec, round: &RoundReport) -> Result<()> {
    print(round.text().trim_end());
    if !round.is_clean() {
        let replay = format!("{} --round {}", args.replay_flags().join(" "), round.number);
        print(&format!(
            "  seed {}, commit {}; replay: cargo run --release -p cluster-test --bin chaos -- {replay}",
            args.seed.unwrap_or_default(),
            harness::git_commit()
        ));
    }
    if let Some(dir) = save_artifacts(args, spec, round)? {
        print(&format!("  artifacts saved in {}", dir.display()));
    }
    Ok(())
}
