//! Says why: pure rules that turn [`Facts`] about a cluster into an [`Answer`].
//!
//! There is neither clock nor network here, so that last night can be explained on a laptop. Each fact may be missing: unknown is not
//! 0, and a rule that lacks one stays silent. Without a symptom there is no cause, only what threatens.
//!
//! `rules` has a file for each kind of thing; `answer` puts what they find in order.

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

/// What is wrong with a thing, why, and what to do next.
#[must_use]
pub fn explain(facts: &Facts, subject: &Subject) -> Answer {
    answer::put_in_order(facts, subject, rules::found(facts, subject))
}

/// The worst cause of each thing of a kind.
#[must_use]
pub fn each(facts: &Facts, kind: Kind) -> Vec<Thing> {
    let things = rules::names(facts, kind).into_iter().map(|name| {
        let answer = explain(facts, &Subject { kind, name: name.clone() });
        Thing { name, state: answer.state, cause: answer.causes.into_iter().next() }
    });
    things.collect()
}
