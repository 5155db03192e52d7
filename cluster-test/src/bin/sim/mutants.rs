//! Mutation testing of the simulator: enables each mutant (deliberate bug) and runs seeds until one detects
//! it.
//!
//! A seed counts as detecting a mutant only if it passes in the same build with the mutant disabled.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use cluster_test::harness::{print, say};
use cluster_test::sim::{FaultKind, SeedReport};
use disk::mutant::{ALL, Description, Mutant};
use tokio::time::Instant;

use super::args::{Args, names};
use super::children::{apart, each};

/// Maximum number of characters of a finding shown in the result table.
const FINDING_CHARS: usize = 96;

/// The result of testing one mutant.
struct Fate {
    mutant: &'static Description,
    /// The report of the seed that detected the mutant, and its first finding. `None` if the mutant survived.
    killed: Option<(SeedReport, String)>,
    seeds: u64,
    took: Duration,
}

/// Looks up mutants by name; `all` selects every mutant. Fails on the first unknown name.
pub(crate) fn named(names: &[String]) -> Result<Vec<&'static Description>, String> {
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

/// Returns the fault kinds needed to expose a mutant. They are enabled in each of its seeds, in addition to
/// the randomly selected ones.
fn occasions(mutant: Mutant) -> Vec<FaultKind> {
    match mutant {
        Mutant::AckBeforeFsync | Mutant::SkipFsync => {
            vec![FaultKind::PowerOne, FaultKind::PowerAll, FaultKind::AtWrite]
        }
        Mutant::VoteNotPersisted | Mutant::ResumeAsLeader => vec![FaultKind::Kill, FaultKind::AtVote],
        Mutant::TruncateNotPersisted => vec![FaultKind::AtTruncate],
        Mutant::BadCrcAccepted | Mutant::DamageAsTornTail => vec![FaultKind::WalRot],
        Mutant::FsyncErrorRetried => vec![FaultKind::FsyncError],
        Mutant::InstallWithoutCheckpoint => vec![FaultKind::Wipe, FaultKind::AtInstall],
        Mutant::ReplicaIdReused => vec![FaultKind::Wipe],
        Mutant::StaleLeaderReads => vec![FaultKind::Isolate, FaultKind::AtVote],
        Mutant::IsrIgnoresLag => vec![FaultKind::Isolate, FaultKind::Hold],
        Mutant::HighWatermarkFromAppend => vec![FaultKind::AtWrite, FaultKind::Isolate],
        Mutant::UnknownToldAsFailure => vec![FaultKind::OneWay, FaultKind::SlowLink, FaultKind::Hold],
        Mutant::DuplicatesAfterFailover | Mutant::SequenceGapAccepted => {
            vec![FaultKind::AtWrite, FaultKind::Isolate, FaultKind::Kill]
        }
        Mutant::CommitNotAwaited => vec![FaultKind::Isolate, FaultKind::Kill, FaultKind::PowerAll],
        Mutant::DoneNotAwaited => vec![FaultKind::Isolate, FaultKind::Kill, FaultKind::AtWrite],
        Mutant::DeskFromOldLedger => vec![FaultKind::Isolate, FaultKind::AtVote],
        Mutant::LedgersNotInSnapshot => vec![FaultKind::KillMany, FaultKind::Restart],
        Mutant::DeadLettersRepeat => vec![FaultKind::Transfer, FaultKind::Isolate],
        Mutant::OrphanDeleted => vec![FaultKind::AtCreate, FaultKind::CreateTopic],
        Mutant::TombstoneEarly | Mutant::OldestKept => vec![FaultKind::Compact],
        Mutant::LaterFromLatest => vec![FaultKind::CreateTopic],
        Mutant::AbortedSeen | Mutant::UndecidedSeen => {
            vec![FaultKind::Isolate, FaultKind::Kill, FaultKind::Transfer]
        }
        _ => vec![FaultKind::Kill, FaultKind::PowerOne],
    }
}

/// Returns true for mutants that only a queue workload can expose.
const fn is_of_queues(mutant: Mutant) -> bool {
    matches!(
        mutant,
        Mutant::KeysOvertake
            | Mutant::DoneNotAwaited
            | Mutant::LedgersNotInSnapshot
            | Mutant::DoneOneTooFar
            | Mutant::LeasesNeverEnd
            | Mutant::DeskFromOldLedger
            | Mutant::PutBackAsDone
            | Mutant::DeadLettersRepeat
            | Mutant::GoneWorkersServed
    )
}

/// Tests the given mutants and prints a result table. Returns true if all of them were detected.
pub(crate) fn run(args: &Args, mutants: &[&'static Description]) -> Result<bool> {
    let fates = Mutex::new(Vec::new());
    each(args, 0..mutants.len() as u64, |at| {
        let Some(mutant) = usize::try_from(at).ok().and_then(|at| mutants.get(at)) else { return };
        let fate = hunt(args, mutant);
        say(&row(&fate));
        fates.lock().unwrap_or_else(PoisonError::into_inner).push(fate);
    });
    let mut fates = fates.into_inner().unwrap_or_else(PoisonError::into_inner);
    fates.sort_by_key(|fate| fate.mutant.mutant);
    print(
        "| mutant | seed | seeds tried | simulated time (s) | wall time | finding \
         |\n|---|---|---|---|---|---|",
    );
    fates.iter().for_each(|fate| print(&row(fate)));
    let survived: Vec<&str> =
        fates.iter().filter(|fate| fate.killed.is_none()).map(|fate| fate.mutant.name).collect();
    let killed = fates.len() - survived.len();
    let sum = serde_json::json!({ "mutants": fates.len(), "killed": killed, "survived": survived });
    print(&sum.to_string());
    Ok(survived.is_empty())
}

/// Runs seeds until one detects the mutant, up to `--max-seeds`.
fn hunt(args: &Args, mutant: &'static Description) -> Fate {
    let begun = Instant::now();
    let mut occasion = vec!["--with".to_owned(), names(&occasions(mutant.mutant))];
    occasion.extend(is_of_queues(mutant.mutant).then(|| "--queues".to_owned()));
    let bugged = [&occasion[..], &["--mutant".to_owned(), mutant.name.to_owned()]].concat();
    let mut seeds = 0;
    for seed in 0..args.max_seeds {
        seeds = seed + 1;
        let Some(killed) = found(seed, &bugged) else { continue };
        // The seed must pass without the mutant. Otherwise its failure proves nothing.
        if found(seed, &occasion).is_none() {
            return Fate { mutant, killed: Some(killed), seeds, took: begun.elapsed() };
        }
        say(&format!("{}: seed {seed} also fails without the mutant: {}", mutant.name, killed.1));
    }
    Fate { mutant, killed: None, seeds, took: begun.elapsed() }
}

/// Runs a seed and returns its report and first finding, or `None` if it passes.
fn found(seed: u64, more: &[String]) -> Option<(SeedReport, String)> {
    match apart(seed, more) {
        Ok(report) => {
            let first = report.violations.iter().chain(&report.liveness_failures).next().cloned()?;
            Some((report, first))
        }
        Err(error) => Some((SeedReport { seed, ..SeedReport::default() }, format!("{error:#}"))),
    }
}

fn row(fate: &Fate) -> String {
    let Fate { mutant, killed, seeds, took } = fate;
    let took = took.as_secs();
    match killed {
        Some((report, what)) => {
            let sim = Duration::from_millis(report.sim_ms).as_secs_f64();
            let what: String =
                what.chars().take(FINDING_CHARS).map(|c| if c == '|' { '/' } else { c }).collect();
            format!("| {} | {} | {seeds} | {sim:.1} | {took} s | {what} |", mutant.name, report.seed)
        }
        None => format!("| {} | none | {seeds} | | {took} s | survived |", mutant.name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked() {
        assert_eq!(named(&["all".to_owned()]).map(|all| all.len()), Ok(ALL.len()));
        let two = named(&["skip-fsync".to_owned(), "bad-crc-accepted".to_owned()])
            .expect("both mutants should exist");
        assert_eq!(
            two.iter().map(|one| one.mutant).collect::<Vec<_>>(),
            [Mutant::SkipFsync, Mutant::BadCrcAccepted]
        );
        assert!(named(&["skip".to_owned()]).is_err_and(|told| told.contains("skip-fsync")));
    }
}
