//! Prints the findings of failed seeds.

use cluster_test::harness::{git_commit, print_err};
use cluster_test::sim::SeedReport;

use super::args::{Args, format_fault_kinds, format_workloads};

/// Prints the findings of a failed seed and the command that replays it. Prints nothing if the seed passed.
pub(crate) fn print_findings(args: &Args, report: &SeedReport) {
    if report.passed() {
        return;
    }
    for finding in report.violations.iter().chain(&report.liveness_failures) {
        print_err(&format!("seed {}, commit {}: {finding}", report.seed, git_commit()));
    }
    let mut extra_args = if args.no_faults { " --no-faults".to_owned() } else { String::new() };
    if args.queues {
        extra_args.push_str(" --queues");
    }
    if args.no_liveness {
        extra_args.push_str(" --no-liveness");
    }
    if let Some(fault) = args.liveness {
        extra_args.push_str(&format!(" --liveness {}", fault.name()));
    }
    if args.tiered {
        extra_args.push_str(" --tiered");
    }
    if args.encryption {
        extra_args.push_str(" --encryption");
    }
    if !args.with.is_empty() {
        extra_args.push_str(&format!(" --with {}", format_fault_kinds(&args.with)));
    }
    if !args.workloads.is_empty() {
        extra_args.push_str(&format!(" --workloads {}", format_workloads(&args.workloads)));
    }
    let mut feature_flag = "";
    if let Some(mutant) = &args.mutant {
        feature_flag = " --features mutants";
        extra_args.push_str(&format!(" --mutant {mutant}"));
    }
    if args.links {
        extra_args.push_str(" --links");
    }
    if let Some(scenario) = args.scenario {
        extra_args.push_str(&format!(" --scenario {}", scenario.name()));
    }
    if args.history {
        extra_args.push_str(" --history");
    }
    let clusters =
        if args.mirror { "--mirror".to_owned() } else { format!("--nodes {}", args.format_nodes()) };
    print_err(&format!(
        "replay: cargo run --release -p cluster-test{feature_flag} --bin sim -- --replay {} --secs {} {clusters}{extra_args}",
        report.seed, args.secs
    ));
}
