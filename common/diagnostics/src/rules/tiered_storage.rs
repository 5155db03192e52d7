//! Rules for tiered storage: unavailable remote storage, unreadable objects and stopped uploads.

use std::collections::BTreeSet;

use crate::cluster_snapshot::{ConsumerProgress, Facts, TieringProblem, topic_of};
use crate::format::{format_list, shell_quote, summarize_names};
use crate::{Cause, CauseImpact, Code};

const DISK_EFFECT: &str = "records stay on the disks until they are uploaded, beyond the local retention";
const READ_EFFECT: &str =
    "consumers of these records wait; producers and consumers of local records continue";

/// Returns one cause for all of the given brokers that cannot use remote storage.
pub(super) fn broker_cause(facts: &Facts, ids: &BTreeSet<u32>) -> Option<Cause> {
    let problem_of = |id: &u32| facts.brokers.get(id)?.remote_storage_problem.as_ref();
    let affected: Vec<u32> = ids.iter().copied().filter(|id| problem_of(id).is_some()).collect();
    let problem = problem_of(affected.first()?)?;
    let noun = if affected.len() == 1 { "broker" } else { "brokers" };
    let text = format!("{noun} {} cannot use remote storage: {problem}", format_list(&affected));
    let effects = vec!["in tiered topics, remote reads and uploads fail".to_owned(), DISK_EFFECT.to_owned()];
    Some(Cause::new(Code::RemoteStorageUnavailable, text).effects(effects))
}

/// Returns a cause if any broker sees quarantined segments.
pub(super) fn quarantine_cause(facts: &Facts) -> Option<Cause> {
    let counts = facts.brokers.values().map(|broker| broker.quarantined_remote_partitions);
    let count = counts.max().filter(|count| *count > 0)?;
    let noun = if count == 1 { "partition" } else { "partitions" };
    let text = format!("remote storage has quarantined segments of {count} {noun}");
    let effects = [
        "they hold records from a copy of the cluster, or from before a restore or an unclean recovery",
        "no objects are deleted until you discard them; GET /api/v1/quarantined-segments lists them",
    ];
    Some(Cause::new(Code::RemoteSegmentsQuarantined, text).effects(effects.map(str::to_owned).to_vec()))
}

/// Returns a cause if any broker sees the mark of a running copy.
pub(super) fn shared_storage_cause(facts: &Facts) -> Option<Cause> {
    facts.brokers.values().find(|broker| broker.shares_remote_storage)?;
    let text = "a copy of the cluster has used the same remote storage".to_owned();
    let effect =
        "no objects are deleted until you stop one cluster and run `altair-cli cluster confirm-ownership`";
    Some(Cause::new(Code::RemoteStorageShared, text).effects(vec![effect.to_owned()]))
}

/// Returns the causes of failed uploads and reads in the selected partitions, which keep serving local records.
pub(super) fn partition_causes(facts: &Facts, is_selected: &dyn Fn(&str) -> bool) -> Vec<Cause> {
    let uploads = [
        cause(facts, is_selected, Code::UploadsStalled, "cannot upload", |found| {
            found.upload_error.as_deref()
        }),
        cause(facts, is_selected, Code::RemoteSegmentLimit, "cannot upload", |found| {
            found.list_full.then_some("the limit on remote segments is reached")
        }),
    ];
    let uploads = uploads.into_iter().flatten().map(|cause| cause.effects(vec![DISK_EFFECT.to_owned()]));
    uploads.chain(read_causes(facts, is_selected, CauseImpact::Slows)).collect()
}

/// Returns the causes of failed reads in the selected partitions.
pub(super) fn read_causes(
    facts: &Facts,
    is_selected: &dyn Fn(&str) -> bool,
    impact: CauseImpact,
) -> Vec<Cause> {
    let codes = [(Code::RemoteObjectUnreadable, true), (Code::RemoteStorageUnavailable, false)];
    let causes = codes.into_iter().filter_map(|(code, is_object)| {
        cause(facts, is_selected, code, "cannot serve remote records", |found| {
            found.read_error.as_deref().filter(|_| found.object_unreadable == is_object)
        })
    });
    causes.map(|cause| cause.with_impact(impact).effects(vec![READ_EFFECT.to_owned()])).collect()
}

/// Returns true if a consumer has yet to read remote records that are unavailable.
pub(super) fn explains_lag(facts: &Facts, partition: &str, progress: &ConsumerProgress) -> bool {
    let problem = facts.tiering_problems.get(partition);
    problem.is_some_and(|found| progress.next_offset() < found.unaffected_from)
}

/// Returns one cause for all selected partitions that have a `reason`, and quotes the first reason.
fn cause(
    facts: &Facts,
    is_selected: &dyn Fn(&str) -> bool,
    code: Code,
    symptom: &str,
    reason: impl Fn(&TieringProblem) -> Option<&str>,
) -> Option<Cause> {
    let selected = facts.tiering_problems.iter().filter(|(name, _)| is_selected(name));
    let affected: Vec<(&str, &str)> =
        selected.filter_map(|(name, found)| Some((name.as_str(), reason(found)?))).collect();
    let names = summarize_names(affected.iter().map(|(name, _)| *name))?;
    let (first, first_reason) = affected.first()?;
    let next = format!("altair-cli partition list {} -o wide", shell_quote(topic_of(first)));
    Some(Cause::new(code, format!("{names} {symptom}: {first_reason}")).with_next_command(next))
}
