//! Command-line arguments of the `chaos` binary.

use std::path::PathBuf;

use clap::Parser;
use cluster_test::chaos::fabric::NetworkBackendKind;
use cluster_test::chaos::plan::fault_family_names;

const DEFAULT_STEP_SECS: u64 = 5;

/// Injects faults into clusters of real `altair` processes and checks the history that the clients recorded.
///
/// Each round starts a new cluster, injects faults under load, heals the cluster, waits until every partition
/// accepts writes again, reads every replica and checks the history. The seed determines every random choice.
/// The last line of the output is a JSON summary. The exit code is 1 if a round failed, and 2 if the command
/// line is invalid or this machine cannot run the test.
#[derive(Debug, Parser)]
#[command(
    name = "chaos",
    args_override_self = true,
    after_help = "Examples:\n  chaos --fabric netns --nodes 3 --rounds 10 --secs 30\n  chaos --fabric proxy \
         --rounds 5 --faults kill,pause\n  chaos --fabric netns --seed 17 --round 4\n\nEach failed round \
         prints the command that replays it."
)]
pub(crate) struct Args {
    /// Network to run on: network namespaces (netns; requires root) or TCP proxies (proxy; unprivileged).
    #[arg(long, default_value = "netns", value_parser = parse_fabric)]
    pub(crate) fabric: NetworkBackendKind,
    /// Number of brokers in each cluster: 3 or 5.
    #[arg(long, default_value_t = 3, value_parser = parse_cluster_size)]
    pub(crate) nodes: u32,
    /// Number of rounds to run.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) rounds: u32,
    /// Duration of the fault injection phase of each round, in seconds.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub(crate) secs: u64,
    /// Time for each fault, in seconds. The first 20 to 45% of it are a quiet period.
    #[arg(long, default_value_t = DEFAULT_STEP_SECS, value_parser = clap::value_parser!(u64).range(5..=3_600))]
    pub(crate) step_secs: u64,
    /// Seed that determines every random choice. Default: a new random seed.
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Run only this round of the given seed.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) round: Option<u32>,
    /// Inject only faults of these families; `--faults help` lists them.
    #[arg(long, value_name = "A,B", value_delimiter = ',', value_parser = parse_fault_family)]
    pub(crate) faults: Vec<String>,
    /// Encrypt the data directories in every round. By default, a third of the rounds do.
    #[arg(long)]
    pub(crate) encryption: bool,
    /// Save the histories, logs and reports of all rounds in this directory. Those of failed rounds are
    /// always saved.
    #[arg(long, value_name = "DIR")]
    pub(crate) keep: Option<PathBuf>,
    /// Path of the `altair` binary. Default: the binary of this build.
    #[arg(long, value_name = "FILE")]
    pub(crate) binary: Option<PathBuf>,
    /// Remove and list the files that killed runs left on this machine, then exit without running a round.
    #[arg(long)]
    pub(crate) clean: bool,
    /// Internal: run the rounds in this working directory, which the launcher process owns.
    #[arg(long, hide = true, value_name = "DIR")]
    pub(crate) inside: Option<PathBuf>,
}

impl Args {
    /// Returns the flags that are needed to replay a round.
    pub(crate) fn replay_flags(&self) -> Vec<String> {
        let mut flags = vec!["--fabric".to_owned(), self.fabric.name().to_owned()];
        let numbers = [
            ("--nodes", u64::from(self.nodes)),
            ("--secs", self.secs),
            ("--seed", self.seed.unwrap_or_default()),
        ];
        flags.extend(numbers.into_iter().flat_map(|(name, value)| [name.to_owned(), value.to_string()]));
        if self.step_secs != DEFAULT_STEP_SECS {
            flags.extend(["--step-secs".to_owned(), self.step_secs.to_string()]);
        }
        if !self.faults.is_empty() {
            flags.extend(["--faults".to_owned(), self.faults.join(",")]);
        }
        flags.extend(self.encryption.then(|| "--encryption".to_owned()));
        flags
    }
}

fn parse_fabric(text: &str) -> Result<NetworkBackendKind, String> {
    match text {
        "netns" => Ok(NetworkBackendKind::Netns),
        "proxy" => Ok(NetworkBackendKind::Proxy),
        _ => Err("supported fabrics are netns, proxy".to_owned()),
    }
}

fn parse_cluster_size(text: &str) -> Result<u32, String> {
    match text {
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err(format!("a cluster must have 3 or 5 brokers, not {text}")),
    }
}

fn parse_fault_family(text: &str) -> Result<String, String> {
    let names: Vec<&str> = fault_family_names().collect();
    match names.contains(&text) {
        true => Ok(text.to_owned()),
        false => Err(format!("valid fault families are {}", names.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_arguments_are_rejected_with_a_reason() {
        for (argv, reason) in [
            (&["--fabric", "cloud"][..], "fabrics are netns, proxy"),
            (&["--nodes", "4"], "3 or 5 brokers, not 4"),
            (&["--rounds", "0"], "0 is not in"),
            (&["--secs", "0"], "0 is not in"),
            (&["--round", "0"], "0 is not in"),
            (&["--seed", "-1"], "unexpected argument"),
            (&["--faults", "kill,flood"], "families are kill, "),
        ] {
            let argv = std::iter::once("chaos").chain(argv.iter().copied());
            let error = Args::try_parse_from(argv).unwrap_err();
            assert_eq!(error.exit_code(), 2);
            assert!(error.to_string().contains(reason), "{error}");
        }
    }

    #[test]
    fn replay_flags_contain_only_options_that_determine_a_round() {
        let argv = ["chaos", "--fabric", "proxy", "--seed", "7", "--faults", "kill,pause", "--keep", "d"];
        let args = Args::try_parse_from(argv).unwrap();
        let expected = "--fabric proxy --nodes 3 --secs 30 --seed 7 --faults kill,pause";
        assert_eq!(args.replay_flags().join(" "), expected);
    }
}
