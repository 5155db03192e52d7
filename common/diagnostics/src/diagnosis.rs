//! The result of `explain`: the ranked causes and the causes that were ruled out.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cluster_snapshot::Facts;
use crate::rules::RuleFindings;
use crate::{Cause, CauseImpact, Code, DiagnosisSubject, HealthLevel, SubjectKind};

/// Maximum number of causes in one diagnosis. The lowest-ranked ones are dropped.
const CAUSES_MAX: usize = 20;
/// Maximum number of ruled-out causes in one diagnosis.
const RULED_OUT_MAX: usize = 2;

/// The overall state of a subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "schema", schemars(rename = "State"))]
pub enum SubjectHealth {
    /// No problems were found.
    Ok,
    /// Working, but at risk of failing.
    Threatened,
    /// Working, but slower than it could be.
    Slowed,
    /// Partly or completely unavailable, or losing records.
    Stopped,
}

impl SubjectHealth {
    /// Returns the name shown to users.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Threatened => "threatened",
            Self::Slowed => "slowed",
            Self::Stopped => "stopped",
        }
    }
}

/// The diagnosis of a subject: what is wrong with it and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "Answer"))]
pub struct Diagnosis {
    /// The kind of subject.
    pub kind: SubjectKind,
    /// The name of the subject; empty for the cluster.
    pub name: String,
    /// When the facts were gathered, as Unix time in milliseconds.
    pub time_ms: i64,
    /// The overall state of the subject.
    pub state: SubjectHealth,
    /// A summary of the situation, in at most four sentences.
    pub lines: Vec<String>,
    /// The causes, most important first.
    pub causes: Vec<Cause>,
    /// Causes that were ruled out, with the supporting measurements.
    pub ruled_out: Vec<String>,
    /// Facts that could not be gathered. If this is not empty, there may be further problems.
    pub unknown: Vec<String>,
}

/// The state and top cause of one subject in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "Thing"))]
pub struct SubjectSummary {
    /// The name of the subject.
    pub name: String,
    /// The overall state of the subject.
    pub state: SubjectHealth,
    /// The most important cause, if there is a problem.
    pub cause: Option<Cause>,
}

impl Diagnosis {
    /// Moves the cause with the given code to the front, if it is still present and has the same impact as
    /// the current top cause. This keeps repeated diagnoses from flapping. A broken link always stays first, because
    /// its effects are visible before it is confirmed.
    pub fn keep_first(&mut self, code: &str) {
        let top_impact = self
            .causes
            .first()
            .filter(|cause| cause.code != Code::LinkBroken.name())
            .map(|cause| cause.impact);
        let position =
            self.causes.iter().position(|cause| cause.code == code && Some(cause.impact) == top_impact);
        if let Some(index) = position {
            self.causes.get_mut(..=index).into_iter().for_each(|causes| causes.rotate_right(1));
        }
    }
}

/// Limits the number of causes by dropping those of the most frequent codes, so that they hide no other problem.
fn truncate_repeated_codes(causes: &mut Vec<Cause>) {
    let (mut counts, mut ranked) = (BTreeMap::<&str, usize>::new(), Vec::new());
    for (index, cause) in causes.iter().enumerate() {
        let count = counts.entry(&cause.code).or_default();
        *count += 1;
        ranked.push((*count, index));
    }
    ranked.sort_unstable();
    let kept: BTreeSet<usize> = ranked.into_iter().take(CAUSES_MAX).map(|(_, index)| index).collect();
    *causes = kept.into_iter().map(|index| causes[index].clone()).collect();
}

/// Ranks the findings and builds the diagnosis. Causes are ordered by impact (stopped, slowed, at risk), then
/// by the share of the problem that they explain, weighted by certainty.
pub(crate) fn build_diagnosis(
    facts: &Facts,
    subject: &DiagnosisSubject,
    findings: RuleFindings,
) -> Diagnosis {
    let RuleFindings { lines, mut causes, mut ruled_out } = findings;
    let code_position = |cause: &Cause| Code::ALL.iter().position(|code| code.name() == cause.code);
    causes.sort_by_key(|cause| (cause.impact, Reverse(cause.score()), code_position(cause)));
    causes.dedup_by(|b, a| a.code == b.code && a.text == b.text);
    truncate_repeated_codes(&mut causes);
    let state = match causes.first().map(|cause| cause.impact) {
        None => SubjectHealth::Ok,
        Some(CauseImpact::Threatens) => SubjectHealth::Threatened,
        Some(CauseImpact::Slows) => SubjectHealth::Slowed,
        Some(CauseImpact::Stops) => SubjectHealth::Stopped,
    };
    if causes.is_empty() {
        // Ruled-out causes are irrelevant if there is no problem.
        ruled_out.clear();
    }
    ruled_out.truncate(RULED_OUT_MAX);
    let lines = match (lines.is_empty(), subject.kind, causes.first()) {
        (false, ..) => lines,
        (true, _, None) if !facts.unknown.is_empty() => {
            vec!["No problems found in the data that could be collected.".to_owned()]
        }
        (true, SubjectKind::Cluster, None) => vec!["The cluster is healthy.".to_owned()],
        (true, _, None) => vec!["No problems found.".to_owned()],
        (true, SubjectKind::Cluster, Some(_)) => match HealthLevel::from_conditions(&facts.conditions) {
            HealthLevel::Healthy => vec!["All brokers are up.".to_owned()],
            level => vec![format!("All brokers are up, but the cluster is {}.", level.name())],
        },
        (true, ..) => Vec::new(),
    };
    let (kind, name, time_ms) = (subject.kind, subject.name.clone(), facts.time_ms);
    Diagnosis { kind, name, time_ms, state, lines, causes, ruled_out, unknown: facts.unknown.clone() }
}
