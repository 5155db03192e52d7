//! What is told in the end: causes in order, and what it is not.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::facts::Facts;
use crate::rules::Found;
use crate::{Cause, Code, Kind, Subject, Weight};

/// Causes in one answer; who has more troubles than that begins with the first.
const CAUSES_MAX: usize = 20;
/// Things that are named which it is not.
const RULED_OUT_MAX: usize = 2;

/// How a thing is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Nothing is wrong.
    Ok,
    /// It works, and something may fail next.
    Threatened,
    /// It works slower than it could.
    Slowed,
    /// A part of it does not work, or records are lost.
    Stopped,
}

impl State {
    /// The word for it.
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

/// What is wrong with a thing, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Answer {
    /// What was asked about.
    pub kind: Kind,
    /// Its name; empty for the cluster.
    pub name: String,
    /// When the facts were gathered. Unit: ms since 1970.
    pub time_ms: i64,
    /// How it is.
    pub state: State,
    /// What is the case, in at most four sentences.
    pub lines: Vec<String>,
    /// The most important first.
    pub causes: Vec<Cause>,
    /// What it is not, with numbers.
    pub ruled_out: Vec<String>,
    /// What could not be asked, so that more may be wrong.
    pub unknown: Vec<String>,
}

/// A thing of a list, with its worst cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Thing {
    /// Its name.
    pub name: String,
    /// How it is.
    pub state: State,
    /// Why, if something is wrong.
    pub cause: Option<Cause>,
}

impl Answer {
    /// Puts a cause first that was first before, if it is still one, and weighs as much: nobody trusts an answer that blinks.
    pub fn keep_first(&mut self, code: &str) {
        let weight = self.causes.first().map(|cause| cause.weight);
        let known = self.causes.iter().position(|cause| cause.code == code && Some(cause.weight) == weight);
        if let Some(at) = known {
            self.causes.get_mut(..=at).into_iter().for_each(|causes| causes.rotate_right(1));
        }
    }
}

/// What stops everything, then what slows, then what threatens; within these what explains the most, by how sure it is.
pub(crate) fn put_in_order(facts: &Facts, subject: &Subject, found: Found) -> Answer {
    let Found { lines, mut causes, mut ruled_out } = found;
    let place = |cause: &Cause| Code::ALL.iter().position(|code| code.name() == cause.code);
    causes.sort_by_key(|cause| (cause.weight, Reverse(cause.rank()), place(cause)));
    causes.dedup_by(|b, a| a.code == b.code && a.text == b.text);
    causes.truncate(CAUSES_MAX);
    let state = match causes.first().map(|cause| cause.weight) {
        None => State::Ok,
        Some(Weight::Threatens) => State::Threatened,
        Some(Weight::Slows) => State::Slowed,
        Some(Weight::Stops) => State::Stopped,
    };
    if causes.is_empty() {
        // Nobody asks what it is not if it is nothing.
        ruled_out.clear();
    }
    ruled_out.truncate(RULED_OUT_MAX);
    let lines = match (lines.is_empty(), subject.kind, causes.first()) {
        (false, ..) => lines,
        (true, _, None) if !facts.unknown.is_empty() => {
            vec!["No problems found in the available facts.".to_owned()]
        }
        (true, Kind::Cluster, None) => vec!["The cluster is healthy.".to_owned()],
        (true, _, None) => vec!["No problems found.".to_owned()],
        (true, Kind::Cluster, Some(_)) => vec!["All brokers are up.".to_owned()],
        (true, ..) => Vec::new(),
    };
    let (kind, name, time_ms) = (subject.kind, subject.name.clone(), facts.time_ms);
    Answer { kind, name, time_ms, state, lines, causes, ruled_out, unknown: facts.unknown.clone() }
}
