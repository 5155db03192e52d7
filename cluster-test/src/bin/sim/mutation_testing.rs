//! Mutation testing of the simulator: enables each mutant (deliberate bug) and runs seeds until one detects
//! it.
//!
//! A seed counts as detecting a mutant only if it passes in the same build with the mutant disabled.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use cluster_test::harness::{print, print_err};
use cluster_test::sim::{FaultKind, LastingFault, SeedReport};
use mutant::{Mutant, MutantInfo};
use tokio::time::Instant;

use super::args::{Args, format_fault_kinds};
use super::child_process::{for_each_parallel, run_in_child};

/// Maximum number of characters of a finding shown in the result table.
const MAX_FINDING_CHARS: usize = 96;

/// The result of testing one mutant.
struct MutantResult {
    mutant: &'static MutantInfo,
    /// The report of the seed that detected the mutant, and its first finding. `None` if the mutant survived.
    killed_by: Option<(SeedReport, String)>,
    seeds_tried: u64,
    elapsed: Duration,
}

/// Returns the fault kinds needed to expose a mutant. They are enabled in each of its seeds, in addition to
/// the randomly selected ones.
fn required_faults(mutant: Mutant) -> Vec<FaultKind> {
    match mutant {
        Mutant::AckBeforeFsync | Mutant::SkipFsync => {
            vec![FaultKind::PowerOne, FaultKind::PowerAll, FaultKind::AtWrite]
        }
        Mutant::VoteNotPersisted => vec![FaultKind::Kill, FaultKind::AtVote],
        Mutant::TruncateNotPersisted => vec![FaultKind::AtTruncate],
        Mutant::BadCrcAccepted | Mutant::CorruptionAsTornTail => vec![FaultKind::WalRot],
        Mutant::WalEndUnchecked => vec![FaultKind::LostFile],
        Mutant::RollbackNotWitnessed | Mutant::RevertedLogIgnored | Mutant::ConflictIgnored => {
            vec![FaultKind::DiskSnapshot]
        }
        Mutant::FsyncErrorRetried => vec![FaultKind::FsyncError],
        Mutant::InstallWithoutCheckpoint => vec![FaultKind::Wipe, FaultKind::AtInstall],
        Mutant::ReplicaIdReused => vec![FaultKind::Wipe],
        Mutant::StaleLeaderReads => vec![FaultKind::Isolate, FaultKind::AtVote],
        Mutant::IsrIgnoresLag => vec![FaultKind::Isolate, FaultKind::Hold],
        Mutant::HighWatermarkFromAppend => vec![FaultKind::AtWrite, FaultKind::Isolate],
        Mutant::UnknownReportedAsFailure => vec![FaultKind::OneWay, FaultKind::SlowLink, FaultKind::Hold],
        Mutant::DuplicatesAfterFailover | Mutant::SequenceGapAccepted => {
            vec![FaultKind::AtWrite, FaultKind::Isolate, FaultKind::Kill]
        }
        Mutant::CommitNotAwaited => vec![FaultKind::Isolate, FaultKind::Kill, FaultKind::PowerAll],
        Mutant::AckNotAwaited => vec![FaultKind::Isolate, FaultKind::Kill, FaultKind::AtWrite],
        Mutant::DispatchFromStaleAckState => vec![FaultKind::Isolate, FaultKind::AtVote],
        Mutant::AckStateNotInSnapshot => vec![FaultKind::KillMany, FaultKind::Restart],
        Mutant::DeadLettersRepeat => vec![FaultKind::Transfer, FaultKind::Isolate],
        Mutant::CronTickRepeated => {
            vec![FaultKind::AtWrite, FaultKind::Isolate, FaultKind::Kill]
        }
        Mutant::OrphanDeleted => vec![FaultKind::UncleanRecovery],
        Mutant::TombstoneEarly | Mutant::OldestKept => vec![FaultKind::Compact],
        Mutant::UnindexedIgnored
        | Mutant::AbortedLookedUp
        | Mutant::ConditionNotRechecked
        | Mutant::KeyInFlightIgnored
        | Mutant::AppendAtUnconditional => vec![FaultKind::Compact],
        Mutant::IndexChangesNotSaved | Mutant::OldestRunFirst => {
            vec![FaultKind::Compact, FaultKind::Kill, FaultKind::PowerAll]
        }
        Mutant::UnconfirmedLookup => {
            vec![FaultKind::Compact, FaultKind::Isolate, FaultKind::Split, FaultKind::AtVote]
        }
        Mutant::RetryFailsCondition => {
            vec![FaultKind::Compact, FaultKind::AtWrite, FaultKind::Kill, FaultKind::Hold]
        }
        Mutant::KeyUsedBeforeSync => vec![FaultKind::RotateKeys, FaultKind::PowerOne, FaultKind::PowerAll],
        Mutant::NewPartitionsFromLatest => vec![FaultKind::CreateTopic],
        Mutant::AbortedSeen | Mutant::UncommittedSeen => {
            vec![FaultKind::Isolate, FaultKind::Kill, FaultKind::Transfer]
        }
        // A fault of remote storage implies `--tiered`.
        Mutant::LocalDeleteBeforeUpload => vec![FaultKind::StoreOutage],
        Mutant::CleanupDeletesActiveUpload | Mutant::StaleRemoteSegmentAccepted => {
            vec![FaultKind::StoreSlow, FaultKind::AtUpload]
        }
        Mutant::AbandonedUploadKept => vec![FaultKind::StoreErrors, FaultKind::AtUpload],
        Mutant::UploadNotVerified => vec![FaultKind::StoreLostWrites],
        Mutant::LostSegmentDeleted | Mutant::DivergedSegmentIgnored | Mutant::QuarantineIgnored => {
            vec![FaultKind::UncleanRecovery]
        }
        _ => vec![FaultKind::Kill, FaultKind::PowerOne],
    }
}

/// Returns the fault of the liveness phase for mutants that only that phase can expose.
const fn required_lasting_fault(mutant: Mutant) -> Option<LastingFault> {
    match mutant {
        Mutant::PurgeWaitsForFollower => Some(LastingFault::SlowDisk),
        Mutant::SlowLeaderStays | Mutant::SlowControllerStays => Some(LastingFault::Starved),
        Mutant::SlowByFixedThreshold => Some(LastingFault::AllDisksSlow),
        Mutant::LateHeartbeatIgnored => Some(LastingFault::AllLinksSlow),
        _ => None,
    }
}

/// Returns true for mutants that only a queue workload can expose.
const fn requires_queue(mutant: Mutant) -> bool {
    matches!(
        mutant,
        Mutant::KeyOrderIgnored
            | Mutant::AckNotAwaited
            | Mutant::AckStateNotInSnapshot
            | Mutant::AckOneTooFar
            | Mutant::LeasesNeverEnd
            | Mutant::DispatchFromStaleAckState
            | Mutant::ReleaseAsAck
            | Mutant::DeadLettersRepeat
            | Mutant::DisconnectedWorkersServed
    )
}

/// Returns true for mutants that only an encrypted broker can expose.
const fn requires_encryption(mutant: Mutant) -> bool {
    matches!(mutant, Mutant::LastBlockPlain | Mutant::KeyUsedBeforeSync | Mutant::WalBeforeKeyCheck)
}

/// Returns true for mutants that only a run with a mirror can expose.
const fn requires_mirror(mutant: Mutant) -> bool {
    matches!(
        mutant,
        Mutant::CopiedBatchDropped
            | Mutant::CopiedOffsetUnclamped
            | Mutant::LastOffsetsNotCopied
            | Mutant::UnsealedAtPromotion
            | Mutant::DivergedTopicAdopted
            | Mutant::LostRecordsUncounted
    )
}

/// Returns true for mutants that only a run with `--history` can expose.
const fn requires_history(mutant: Mutant) -> bool {
    matches!(
        mutant,
        Mutant::RotationWithoutSync
            | Mutant::PowerFailureAsRollback
            | Mutant::ReplacementUnchecked
            | Mutant::ReturningDiskWaits
            | Mutant::RecoveryWithoutGap
            | Mutant::UnknownReplicaDeleted
    )
}

/// Returns true for mutants that only a run with `--links` can expose.
const fn requires_link_faults(mutant: Mutant) -> bool {
    matches!(mutant, Mutant::ExcludedBrokerServes | Mutant::CutOffBrokerServes | Mutant::OneWayLinkIgnored)
}

/// Returns the seed at which the search starts. Few seeds detect some mutants, so their search starts at one that
/// did with `--secs 15`. If a change to the code makes that seed pass, the search only takes longer.
const fn first_seed(mutant: Mutant) -> u64 {
    match mutant {
        Mutant::SkipFsync => 164,
        Mutant::UnconfirmedLookup => 40,
        Mutant::RetryFailsCondition => 35,
        Mutant::TombstoneEarly => 19,
        Mutant::SharedFileRecycled => 17,
        Mutant::ConflictIgnored | Mutant::WalEndUnchecked => 12,
        Mutant::RevertedLogIgnored => 10,
        Mutant::BadCrcAccepted | Mutant::StaleRemoteSegmentAccepted => 6,
        Mutant::CutOffBrokerServes => 23,
        Mutant::ExcludedBrokerServes => 5,
        Mutant::LostRecordsUncounted | Mutant::OneWayLinkIgnored => 3,
        _ => 0,
    }
}

/// Tests the given mutants and prints a result table. Returns true if all of them were detected.
pub(crate) fn run(args: &Args, mutants: &[&'static MutantInfo]) -> Result<bool> {
    let results = Mutex::new(Vec::new());
    for_each_parallel(args, 0..mutants.len() as u64, |index| {
        let Some(mutant) = usize::try_from(index).ok().and_then(|index| mutants.get(index)) else { return };
        let result = test_mutant(args, mutant);
        print_err(&format_row(&result));
        results.lock().unwrap_or_else(PoisonError::into_inner).push(result);
    });
    let mut results = results.into_inner().unwrap_or_else(PoisonError::into_inner);
    results.sort_by_key(|result| result.mutant.mutant);
    print(
        "| mutant | seed | seeds tried | simulated time (s) | wall time | finding \
         |\n|---|---|---|---|---|---|",
    );
    results.iter().for_each(|result| print(&format_row(result)));
    let survived: Vec<&str> =
        results.iter().filter(|result| result.killed_by.is_none()).map(|result| result.mutant.name).collect();
    let killed = results.len() - survived.len();
    let summary = serde_json::json!({ "mutants": results.len(), "killed": killed, "survived": survived });
    print(&summary.to_string());
    Ok(survived.is_empty())
}

/// Runs seeds until one detects the mutant, up to `--max-seeds`.
fn test_mutant(args: &Args, mutant: &'static MutantInfo) -> MutantResult {
    let started_at = Instant::now();
    let mut baseline_args = vec!["--with".to_owned(), format_fault_kinds(&required_faults(mutant.mutant))];
    baseline_args.extend(requires_queue(mutant.mutant).then(|| "--queues".to_owned()));
    baseline_args.extend(requires_encryption(mutant.mutant).then(|| "--encryption".to_owned()));
    let requires_crons = mutant.mutant == Mutant::CronTickRepeated;
    baseline_args.extend(requires_crons.then(|| "--workloads=crons".to_owned()));
    baseline_args.push(
        required_lasting_fault(mutant.mutant)
            .map_or("--no-liveness".to_owned(), |fault| format!("--liveness={}", fault.name())),
    );
    if args.mirror || requires_mirror(mutant.mutant) {
        baseline_args = vec!["--mirror".to_owned()];
    } else if mutant.mutant == Mutant::VotersIgnoreZones {
        baseline_args = vec!["--scenario=zone-loss".to_owned()];
    } else if args.links || requires_link_faults(mutant.mutant) {
        baseline_args = vec!["--links".to_owned()];
    } else if args.history || requires_history(mutant.mutant) {
        baseline_args = vec!["--history".to_owned()];
    }
    let mutant_args = [&baseline_args[..], &["--mutant".to_owned(), mutant.name.to_owned()]].concat();
    let mut seeds_tried = 0;
    for seed in (0..args.max_seeds).map(|index| first_seed(mutant.mutant) + index) {
        seeds_tried += 1;
        let Some(failure) = first_failure(seed, &mutant_args) else { continue };
        // The seed must pass without the mutant. Otherwise its failure proves nothing.
        let Some((_, baseline_finding)) = first_failure(seed, &baseline_args) else {
            return MutantResult {
                mutant,
                killed_by: Some(failure),
                seeds_tried,
                elapsed: started_at.elapsed(),
            };
        };
        print_err(&format!("{}: seed {seed} also fails without the mutant: {baseline_finding}", mutant.name));
    }
    MutantResult { mutant, killed_by: None, seeds_tried, elapsed: started_at.elapsed() }
}

/// Runs a seed and returns its report and first finding, or `None` if it passes.
fn first_failure(seed: u64, extra_args: &[String]) -> Option<(SeedReport, String)> {
    match run_in_child(seed, extra_args) {
        Ok(report) => {
            let first = report.violations.iter().chain(&report.liveness_failures).next().cloned()?;
            Some((report, first))
        }
        Err(error) => Some((SeedReport { seed, ..SeedReport::default() }, format!("{error:#}"))),
    }
}

fn format_row(result: &MutantResult) -> String {
    let MutantResult { mutant, killed_by, seeds_tried, elapsed } = result;
    let elapsed = elapsed.as_secs();
    match killed_by {
        Some((report, finding)) => {
            let sim_secs = Duration::from_millis(report.sim_ms).as_secs_f64();
            let finding: String =
                finding.chars().take(MAX_FINDING_CHARS).map(|c| if c == '|' { '/' } else { c }).collect();
            format!(
                "| {} | {} | {seeds_tried} | {sim_secs:.1} | {elapsed} s | {finding} |",
                mutant.name, report.seed
            )
        }
        None => format!("| {} | none | {seeds_tried} | | {elapsed} s | survived |", mutant.name),
    }
}

#[cfg(test)]
mod tests {
    use mutant::ALL;

    use super::*;
    use crate::args::find_mutants;

    #[test]
    fn mutant_names_are_validated() {
        assert_eq!(find_mutants(&["all".to_owned()]).map(|all| all.len()), Ok(ALL.len()));
        let selected = find_mutants(&["skip-fsync".to_owned(), "bad-crc-accepted".to_owned()])
            .expect("both mutants should exist");
        assert_eq!(
            selected.iter().map(|description| description.mutant).collect::<Vec<_>>(),
            [Mutant::SkipFsync, Mutant::BadCrcAccepted]
        );
        assert!(find_mutants(&["skip".to_owned()]).is_err_and(|message| message.contains("skip-fsync")));
    }
}
