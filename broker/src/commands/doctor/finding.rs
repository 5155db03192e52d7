//! The result of one `altair doctor` check, which becomes one line of the report.

/// Severity of a finding, ordered from least to most severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    Ok,
    /// The broker works, but is slower or less safe than it could be, or may stop working.
    Warning,
    /// The broker cannot start or cannot work correctly on this machine.
    Problem,
}

impl Severity {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Problem => "problem",
        }
    }
}

/// What a check observed, and how to fix it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    pub(super) message: String,
    /// The suggested fix. Empty if there is none.
    pub(super) advice: String,
}

/// The name of a check and its finding.
pub(super) type NamedFinding = (&'static str, Finding);

pub(super) fn ok(message: impl Into<String>) -> Finding {
    Finding { severity: Severity::Ok, message: message.into(), advice: String::new() }
}

pub(super) fn warning(message: impl Into<String>, advice: impl Into<String>) -> Finding {
    Finding { severity: Severity::Warning, message: message.into(), advice: advice.into() }
}

pub(super) fn problem(message: impl Into<String>, advice: impl Into<String>) -> Finding {
    Finding { severity: Severity::Problem, message: message.into(), advice: advice.into() }
}

/// Formats a size in binary units, such as `7.5 GiB`.
pub(super) fn format_bytes(count: u64) -> String {
    let units = ["KiB", "MiB", "GiB", "TiB"];
    let (mut tenths, mut unit) = (u128::from(count) * 10, "bytes");
    for next in units {
        if tenths < 10_240 {
            break;
        }
        (tenths, unit) = (tenths / 1024, next);
    }
    match tenths % 10 {
        0 => format!("{} {unit}", tenths / 10),
        rest => format!("{}.{rest} {unit}", tenths / 10),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_formatted_in_binary_units() {
        let formatted = [0, 1023, 1024, 1536, 8 << 30, u64::MAX].map(format_bytes);
        assert_eq!(formatted, ["0 bytes", "1023 bytes", "1 KiB", "1.5 KiB", "8 GiB", "16777215.9 TiB"]);
    }
}
