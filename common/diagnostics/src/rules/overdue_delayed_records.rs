//! Delayed records that are overdue because their topic rejects them.

use crate::cluster_snapshot::{Facts, RejectedRecords};
use crate::format::{pluralize, shell_quote};
use crate::{Cause, Code};

/// Returns the cause for a topic that rejects overdue delayed records, if there are any.
pub(super) fn rejection_cause(facts: &Facts, topic: &str) -> Option<Cause> {
    let RejectedRecords { count, due_ms, error } = facts.rejected_delayed.get(topic)?;
    let text = format!("{topic} rejects at least {}: {error}", pluralize(*count, "overdue delayed record"));
    let next = format!("altair-cli delayed list --topic {}", shell_quote(topic));
    Some(Cause::new(Code::DelayedRecordRejected, text).with_since(Some(*due_ms)).with_next_command(next))
}
