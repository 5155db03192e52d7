//! Root cause analysis: pure rules that turn [`Facts`] about a cluster into a [`Diagnosis`].
//!
//! This crate uses neither a clock nor the network, so saved facts can be analyzed offline. Any fact may be
//! missing. A missing fact is unknown rather than zero, and a rule that needs it reports nothing. Without a
//! symptom, the rules report only risks, not causes.
//!
//! `rules` has one file for each kind of subject, and `diagnosis` ranks their findings.

mod cause;
mod cluster_snapshot;
mod condition;
mod diagnosis;
pub mod format;
mod rules;
mod subject;

pub use cause::{Cause, CauseImpact, Certainty, Code};
pub use cluster_snapshot::{
    BlockingQueueRecord, Broker, BrokerLiveness, ClientRejection, ConsumerProgress, CrashSuspect, Disk,
    Endpoint, Facts, FsyncStats, Group, KeyShare, MembershipChange, MirroredTopic, Partition, Queue, Reader,
    RejectedRecords, ReplicationStatus, TieringProblem, Transaction, VolumeSaturation, WriteStats,
};
pub use condition::{ConditionScope, HealthCondition, HealthLevel};
pub use diagnosis::{Diagnosis, SubjectHealth, SubjectSummary};
pub use subject::{DiagnosisSubject, SubjectKind};

/// Diagnoses a subject: what is wrong with it, why, and what to do next.
#[must_use]
pub fn explain(facts: &Facts, subject: &DiagnosisSubject) -> Diagnosis {
    diagnosis::build_diagnosis(facts, subject, rules::evaluate(facts, subject))
}

/// Returns the state and top cause of every subject of the given kind.
#[must_use]
pub fn explain_each(facts: &Facts, kind: SubjectKind) -> Vec<SubjectSummary> {
    let summaries = rules::subject_names(facts, kind).into_iter().map(|name| {
        let diagnosis = explain(facts, &DiagnosisSubject { kind, name: name.clone() });
        SubjectSummary { name, state: diagnosis.state, cause: diagnosis.causes.into_iter().next() }
    });
    summaries.collect()
}
