//! Root cause analysis: pure rules that turn [`Facts`] about a cluster into a [`Diagnosis`].
//!
//! This crate uses neither a clock nor the network, so saved facts can be analyzed offline. Any fact may be
//! missing. A missing fact is unknown rather than zero, and a rule that needs it reports nothing. Without a
//! symptom, the rules report only risks, not causes.
//!
//! `rules` has one file for each kind of subject, and `diagnosis` ranks their findings.

mod answer;
mod cause;
mod facts;
mod rules;
mod subject;
pub mod words;

pub use answer::{Answer, State, Thing};
pub use cause::{Cause, Certainty, Code, Weight};
pub use facts::{
    Broker, Disk, Endpoint, Facts, Group, Key, Move, Partition, Presence, Queue, Reader, Reading,
    RejectedRecords, Standing, Syncs, Transaction, Trouble, Writes,
};
pub use subject::{Kind, Subject};

/// Diagnoses a subject: what is wrong with it, why, and what to do next.
#[must_use]
pub fn explain(facts: &Facts, subject: &Subject) -> Answer {
    answer::put_in_order(facts, subject, rules::found(facts, subject))
}

/// Returns the state and top cause of every subject of the given kind.
#[must_use]
pub fn each(facts: &Facts, kind: Kind) -> Vec<Thing> {
    let things = rules::names(facts, kind).into_iter().map(|name| {
        let answer = explain(facts, &Subject { kind, name: name.clone() });
        Thing { name, state: answer.state, cause: answer.causes.into_iter().next() }
    });
    things.collect()
}
