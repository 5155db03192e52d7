//! The history checker: decides whether a cluster that upholds its guarantees could have produced a history.
//!
//! [`check`] is a pure function: the same history and expectations always produce an identical result. It
//! uses only what clients observed, so a broker that misreports its own state cannot hide a violation. A send
//! with the outcome `info` is indeterminate: its record may be written early, late or never, but once it has
//! been observed it must not disappear.
//!
//! The guarantees depend on the `acks` level of the send:
//!
//! | `acks` | Must be in the final reads | Receipt has an offset | Other checks |
//! |---|---|---|---|
//! | `all` | once acknowledged, at the offset in the receipt | yes | all |
//! | `leader` | only once a consumer has read it | no | not lost after being read, no duplicates or reordering for an idempotent producer, never read after `fail` |
//! | `none` | only once a consumer has read it | no | same as `leader` |
//!
//! Each family of checks has its own module and an entry in `CHECKS`. To add a family, also add its anomaly
//! names and descriptions to [`Anomaly`], and add a mutator under `tests/` that injects each anomaly into the
//! generated valid histories. The check must report the injected anomaly under its name, and must report
//! nothing for 1,000 valid histories. A new request or response needs a variant of `Op` and `Response` in
//! `history/event.rs` and support in `history/parse_line.rs`. Increment `VERSION` if older code must not ignore
//! the new event.

mod data_loss;
mod delayed_records;
mod findings;
mod groups;
mod indexed_history;
mod max_offset_tracker;
mod metadata_consistency;
mod offset_uniqueness;
mod phantom_values;
mod poll_continuity;
mod queues;
mod replica_logs;
mod send_order;
mod stale_or_regressed_offsets;

use self::indexed_history::IndexedHistoryAndFindings;
use crate::history::History;

pub use self::findings::{Anomaly, CheckResult, Finding};
pub use crate::history::RunAssumptions;

/// A family of checks. It runs once over the indexed history.
type HistoryCheckFn = fn(&IndexedHistoryAndFindings<'_>);

/// All checks. Their order does not matter because the result sorts findings by anomaly.
const CHECKS: &[HistoryCheckFn] = &[
    phantom_values::check,
    offset_uniqueness::check,
    data_loss::check,
    replica_logs::check,
    send_order::check,
    poll_continuity::check,
    stale_or_regressed_offsets::check,
    metadata_consistency::check,
    groups::check,
    queues::check,
    delayed_records::check,
];

/// Checks a history for anomalies. Takes O(n log n) time in the number of events and records.
pub fn check(history: &History, expectations: &RunAssumptions) -> CheckResult {
    let context = IndexedHistoryAndFindings::new(history, *expectations);
    for check in CHECKS {
        check(&context);
    }
    context.into_result()
}
