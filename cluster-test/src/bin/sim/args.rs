//! Command-line arguments of the simulator.

use std::ops::Range;
use std::path::PathBuf;

use clap::Parser;
use cluster_test::sim::{FaultKind, LastingFault, Scenario, WorkloadKind};
use mutant::{ALL, MutantInfo};

/// Error message for a build without the `mutants` feature.
pub(crate) const MUTANTS_DISABLED_MESSAGE: &str = "this build contains no mutants (deliberate bugs); enable them with\n  cargo run --release -p \
     cluster-test --features mutants --bin sim -- --mutants all";

/// Runs complete clusters (real brokers and real clients) on simulated time, network and disks, with fault
/// injection.
///
/// Each seed determines one run: the cluster size and settings, the workload and the faults. The last line of
/// output is a JSON object. The exit code is 1 if any seed failed and 2 if the arguments are invalid. Every
/// failure is printed with the command that replays it.
#[derive(Debug, Parser)]
#[command(
    name = "sim",
    args_override_self = true,
    after_help = "Examples:\n  sim --seeds 0..100 --secs 30 --jobs 2\n  sim --replay 17 --secs 30 --keep \
         target/sim\n  sim --determinism 0..10 --secs 10\n  sim --seeds 0..40 --secs 60 --nodes 5 \
         --no-faults --with orders\n  sim --seeds 0..40 --with copy_beside\n  sim --seeds 0..80 --secs 10 --mirror\n  sim --seeds 0..40 --secs 15 --tiered\n\nSet RUST_LOG (for example, \
         RUST_LOG=info) to include the broker logs in a replay."
)]
pub(crate) struct Args {
    /// Runs the seeds A to B-1, each in its own process.
    #[arg(long, value_name = "A..B", value_parser = parse_seed_range)]
    seeds: Option<Range<u64>>,
    /// Runs one seed and prints its event trace.
    #[arg(long, value_name = "SEED", value_parser = parse_seed, allow_negative_numbers = true)]
    replay: Option<u64>,
    /// Runs each of the seeds A to B-1 in two processes and compares their traces.
    #[arg(long, value_name = "A..B", value_parser = parse_seed_range)]
    determinism: Option<Range<u64>>,
    /// Mutation testing: enables each named mutant (deliberate bug), or all of them, and runs seeds until one
    /// detects it. Requires the `mutants` feature.
    #[arg(long, value_name = "all|NAME,…", value_delimiter = ',')]
    mutants: Vec<String>,
    /// Maximum number of seeds to try before a mutant is reported as survived.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) max_seeds: u64,
    /// Enables one mutant (deliberate bug) while running a seed. Requires the `mutants` feature.
    #[arg(long, value_name = "NAME")]
    pub(crate) mutant: Option<String>,
    /// Fault kinds to enable in every seed, in addition to the randomly selected ones.
    #[arg(long, value_name = "KIND,…", value_delimiter = ',', value_parser = parse_fault_kind)]
    pub(crate) with: Vec<FaultKind>,
    /// Workloads to run in every seed, in addition to the randomly selected ones: `schemas`, `share_groups`,
    /// `partition_growth`, `crons` or `erasure`.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = parse_workload)]
    pub(crate) workloads: Vec<WorkloadKind>,
    /// Adds a queue workload to every seed. By default, only some seeds have one.
    #[arg(long)]
    pub(crate) queues: bool,
    /// Makes all brokers encrypt their data directories. By default, the seed selects none, some or all.
    #[arg(long)]
    pub(crate) encryption: bool,
    /// Gives the cluster remote storage with its own faults, and enables tiered storage on its topics.
    #[arg(long)]
    pub(crate) tiered: bool,
    /// Runs two clusters of three brokers with a mirror between them, and switches over and back. `--secs` is the
    /// time in which the mirror runs under random faults. Below 10, the clients send a fifth of the load.
    #[arg(long, conflicts_with_all = ["with", "workloads", "queues", "nodes", "tiered"])]
    pub(crate) mirror: bool,
    /// Runs a history of growth, power failures with or without fsync, missing volumes and disk replacements, with one
    /// episode per six seconds of `--secs`.
    #[arg(long, conflicts_with_all = ["with", "workloads", "queues", "tiered", "mirror", "liveness"])]
    pub(crate) history: bool,
    /// Breaks one combination of links between three or five brokers. With `--nodes 3`, the seeds 0..576 are all
    /// combinations. In the next 576 seeds, the links flap first.
    #[arg(long, conflicts_with_all = ["with", "workloads", "queues", "tiered", "mirror", "liveness", "history"])]
    pub(crate) links: bool,
    /// Runs a scripted fault of zones or links, whose details and cluster size the seed selects.
    #[arg(long, value_name = "NAME", value_parser = parse_scenario)]
    #[arg(conflicts_with_all = ["with", "workloads", "queues", "tiered", "mirror", "liveness", "history", "links"])]
    pub(crate) scenario: Option<Scenario>,
    /// Runs one seed in this process and prints its report; used for child processes.
    #[arg(long, value_name = "SEED", hide = true, value_parser = parse_seed)]
    one: Option<u64>,
    /// Duration of the fault injection phase, in simulated seconds.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub(crate) secs: u64,
    /// Cluster sizes (number of brokers) that a seed can choose from: 3, or 5 to 200.
    #[arg(long, default_value = "3,5", value_delimiter = ',', value_parser = parse_cluster_size)]
    pub(crate) nodes: Vec<u32>,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(crate) jobs: u8,
    /// Disables all faults except those given with `--with`.
    #[arg(long)]
    pub(crate) no_faults: bool,
    /// The fault of the liveness phase. By default, the seed selects one.
    #[arg(long, value_name = "FAULT", value_parser = parse_lasting_fault, conflicts_with_all = ["tiered", "mirror"])]
    pub(crate) liveness: Option<LastingFault>,
    /// Omits the liveness phase.
    #[arg(long, overrides_with = "liveness")]
    pub(crate) no_liveness: bool,
    /// Writes the history of each failed seed to DIR/seed-N.jsonl. A replay writes its history even if it
    /// passes.
    #[arg(long, value_name = "DIR")]
    pub(crate) keep: Option<PathBuf>,
    /// Wall-clock timeout in seconds after which a seed is considered hung.
    #[arg(
        long,
        alias = "patience",
        value_name = "SECONDS",
        default_value_t = 300,
        value_parser = clap::value_parser!(u64).range(1..=86_400)
    )]
    pub(crate) seed_timeout: u64,
}

/// The run mode selected on the command line.
#[derive(Debug)]
pub(crate) enum SimulatorRunMode {
    /// Runs one seed in this process and prints its report for the parent process.
    ChildProcess(u64),
    /// Runs one seed in this process and prints its trace for the user.
    Replay(u64),
    /// Runs each seed twice and compares the traces.
    Determinism(Range<u64>),
    /// Runs each seed once.
    Sweep(Range<u64>),
    /// Runs seeds with each of these mutants enabled.
    Mutants(Vec<&'static MutantInfo>),
}

impl Args {
    /// Returns the selected mode. Fails unless exactly one mode was given.
    pub(crate) fn mode(&self) -> Result<SimulatorRunMode, String> {
        if let Some(seed) = self.one {
            return Ok(SimulatorRunMode::ChildProcess(seed));
        }
        let uses_mutants = !self.mutants.is_empty() || self.mutant.is_some();
        if uses_mutants && !cfg!(feature = "mutants") {
            return Err(MUTANTS_DISABLED_MESSAGE.to_owned());
        }
        let selected_mutants = (!self.mutants.is_empty()).then(|| find_mutants(&self.mutants)).transpose()?;
        let modes = [
            selected_mutants.map(SimulatorRunMode::Mutants),
            self.seeds.clone().map(SimulatorRunMode::Sweep),
            self.replay.map(SimulatorRunMode::Replay),
            self.determinism.clone().map(SimulatorRunMode::Determinism),
        ];
        let mut modes = modes.into_iter().flatten();
        match (modes.next(), modes.next()) {
            (Some(mode), None) => Ok(mode),
            _ => {
                Err("specify exactly one of --seeds A..B, --replay SEED, --determinism A..B or --mutants all"
                    .to_owned())
            }
        }
    }

    /// Returns the faults from which a seed selects that of its liveness phase.
    pub(crate) fn liveness_faults(&self) -> Vec<LastingFault> {
        let is_allowed =
            |fault: &LastingFault| !self.no_liveness && self.liveness.is_none_or(|only| only == *fault);
        LastingFault::ALL.into_iter().filter(is_allowed).collect()
    }

    /// Formats the cluster sizes as the value of `--nodes`.
    pub(crate) fn format_nodes(&self) -> String {
        self.nodes.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
    }
}

/// Formats fault kinds as the comma-separated value of `--with`.
pub(crate) fn format_fault_kinds(kinds: &[FaultKind]) -> String {
    kinds.iter().map(|kind| kind.name()).collect::<Vec<_>>().join(",")
}

fn parse_fault_kind(text: &str) -> Result<FaultKind, String> {
    let found = FaultKind::ALL.iter().find(|kind| kind.name() == text).copied();
    found.ok_or_else(|| format!("unknown fault kind; valid kinds are {}", format_fault_kinds(FaultKind::ALL)))
}

/// Formats workloads as the comma-separated value of `--workloads`.
pub(crate) fn format_workloads(kinds: &[WorkloadKind]) -> String {
    kinds.iter().map(|kind| kind.name()).collect::<Vec<_>>().join(",")
}

fn parse_workload(text: &str) -> Result<WorkloadKind, String> {
    let found = WorkloadKind::ALL.into_iter().find(|kind| kind.name() == text);
    found.ok_or_else(|| {
        format!("unknown workload; valid workloads are {}", format_workloads(&WorkloadKind::ALL))
    })
}

fn parse_lasting_fault(text: &str) -> Result<LastingFault, String> {
    let found = LastingFault::ALL.into_iter().find(|fault| fault.name() == text);
    found.ok_or_else(|| {
        format!("unknown fault; valid faults are {}", LastingFault::ALL.map(LastingFault::name).join(","))
    })
}

fn parse_scenario(text: &str) -> Result<Scenario, String> {
    let found = Scenario::ALL.into_iter().find(|scenario| scenario.name() == text);
    found.ok_or_else(|| {
        format!("unknown scenario; valid scenarios are {}", Scenario::ALL.map(Scenario::name).join(","))
    })
}

fn parse_seed(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("invalid seed: must be an integer from 0 to {}", u64::MAX))
}

fn parse_seed_range(text: &str) -> Result<Range<u64>, String> {
    let parsed = text.split_once("..").and_then(|(a, b)| Some((a.parse().ok()?, b.parse().ok()?)));
    match parsed {
        Some((from, to)) if from < to => Ok(from..to),
        Some(_) => Err("empty seed range: use A..B with A less than B, for example 0..100".to_owned()),
        None => Err("invalid seed range: use A..B, for example 0..100".to_owned()),
    }
}

fn parse_cluster_size(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(size @ (3 | 5..=200)) => Ok(size),
        _ => Err("a simulated cluster must have 3, or 5 to 200 brokers".to_owned()),
    }
}

/// Looks up mutants by name; `all` selects every mutant. Fails on the first unknown name.
pub(crate) fn find_mutants(names: &[String]) -> Result<Vec<&'static MutantInfo>, String> {
    if names.iter().any(|name| name == "all") {
        return Ok(ALL.iter().collect());
    }
    let find = |name: &String| {
        let found = ALL.iter().find(|known| known.name == name);
        found.ok_or_else(|| {
            let known: Vec<&str> = ALL.iter().map(|known| known.name).collect();
            format!("unknown mutant {name:?}; valid names are: all, {}", known.join(", "))
        })
    };
    names.iter().map(find).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_error(argv: &[&str]) -> String {
        let argv = std::iter::once("sim").chain(argv.iter().copied());
        match Args::try_parse_from(argv) {
            Err(error) => {
                assert_eq!(error.exit_code(), 2);
                error.to_string()
            }
            Ok(args) => args.mode().expect_err("the arguments should be rejected"),
        }
    }

    #[test]
    fn invalid_arguments_are_rejected_with_reason() {
        for (argv, reason) in [
            (&["--replay", "-1"][..], "invalid seed:"),
            (&["--replay", "18446744073709551616"], "invalid seed:"),
            (&["--replay", "all"], "invalid seed:"),
            (&["--seeds", "5..5"], "empty seed range"),
            (&["--seeds", "7..3"], "empty seed range"),
            (&["--seeds", "7"], "invalid seed range"),
            (&["--determinism", "a..b"], "invalid seed range"),
            (&["--seeds", "0..1", "--nodes", "3,4"], "3, or 5 to 200 brokers"),
            (&["--seeds", "0..1", "--nodes", "201"], "3, or 5 to 200 brokers"),
            (&["--seeds", "0..1", "--secs", "0"], "0 is not in"),
            (&["--seeds", "0..1", "--jobs", "0"], "0 is not in"),
            (&["--seeds", "0..1", "--replay", "1"], "specify exactly one of"),
            (&["--seeds", "0..1", "--with", "rain"], "unknown fault kind; valid kinds are kill,"),
            (&["--seeds", "0..1", "--workloads", "rain"], "unknown workload; valid workloads are schemas,"),
            (&[], "specify exactly one of"),
        ] {
            let message = parse_error(argv);
            assert!(message.contains(reason), "{argv:?}: {message}");
        }
    }

    #[cfg(not(feature = "mutants"))]
    #[test]
    fn mutants_flag_without_feature_explains_how_to_enable_it() {
        assert!(parse_error(&["--mutants", "all"]).contains("--features mutants"));
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn unknown_mutant_is_rejected() {
        assert!(parse_error(&["--mutants", "skip"]).contains("unknown mutant"));
    }

    #[test]
    fn child_process_accepts_parent_arguments_plus_overrides() {
        let argv = "sim --seeds 0..9 --secs 7 --queues --with kill,wipe --one 5 --queues --with hold";
        let args = Args::try_parse_from(argv.split(' ')).expect("the arguments should be valid");
        assert!(matches!(args.mode(), Ok(SimulatorRunMode::ChildProcess(5))));
        assert_eq!((args.secs, format_fault_kinds(&args.with)), (7, "kill,wipe,hold".to_owned()));
    }

    #[test]
    fn largest_seed_can_be_replayed() {
        let args = Args::try_parse_from(["sim", "--replay", "18446744073709551615", "--nodes", "5"]);
        let args = args.expect("the arguments should be valid");
        assert!(matches!(args.mode(), Ok(SimulatorRunMode::Replay(u64::MAX))));
        assert_eq!(args.format_nodes(), "5");
    }
}
