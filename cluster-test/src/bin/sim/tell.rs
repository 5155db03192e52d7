//! Prints the findings of failed seeds.

use cluster_test::harness::{commit, say};
use cluster_test::sim::SeedReport;

use super::args::{Args, names};

/// Prints the findings of a failed seed and the command that replays it. Prints nothing if the seed passed.
pub(crate) fn tell(args: &Args, report: &SeedReport) {
    if report.is_clean() {
        return;
    }
    for finding in report.violations.iter().chain(&report.liveness_failures) {
        say(&format!("seed {}, commit {}: {finding}", report.seed, commit()));
    }
    let mut more = if args.no_faults { " --no-faults".to_owned() } else { String::new() };
    if args.queues {
        more.push_str(" --queues");
    }
    if !args.with.is_empty() {
        more.push_str(&format!(" --with {}", names(&args.with)));
    }
    let mut feature = "";
    if let Some(mutant) = &args.mutant {
        feature = " --features mutants";
        more.push_str(&format!(" --mutant {mutant}"));
    }
    say(&format!(
        "replay: cargo run --release -p cluster-test{feature} --bin sim -- --replay {} --secs {} --nodes {}{more}",
        report.seed,
        args.secs,
        args.nodes_text()
    ));
}
