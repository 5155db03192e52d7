//! The unranked output of the diagnostic rules.

use crate::Cause;

/// The findings of the rules about one subject.
#[derive(Debug, Default)]
pub(crate) struct RuleFindings {
    /// A summary of the situation, in complete sentences.
    pub(crate) lines: Vec<String>,
    /// The causes, not yet ranked.
    pub(crate) causes: Vec<Cause>,
    /// Causes that were ruled out, with the supporting measurements.
    pub(crate) ruled_out: Vec<String>,
}

impl RuleFindings {
    pub(super) fn merge(mut self, other: Self) -> Self {
        self.lines.extend(other.lines);
        self.causes.extend(other.causes);
        self.ruled_out.extend(other.ruled_out);
        self
    }
}
