//! Delayed records that are overdue because their topic rejects them.

use crate::facts::{Facts, RejectedRecords};
use crate::words::{counted, word};
use crate::{Cause, Code};

/// Returns the cause for a topic that rejects overdue delayed records, if there are any.
pub(super) fn of_topic(facts: &Facts, topic: &str) -> Option<Cause> {
    let RejectedRecords { count, due_ms, error } = facts.rejected_delayed.get(topic)?;
    let text = format!("{topic} rejects at least {}: {error}", counted(*count, "overdue delayed record"));
    let next = format!("altair-cli schedule list --topic {}", word(topic));
    Some(Cause::new(Code::DelayedRecordRejected, text).since(Some(*due_ms)).next(next))
}
