//! The result of one `altair doctor` check, which becomes one line of the report.

/// Severity of a finding, ordered from least to most severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    Ok,
    /// The broker works, but is slower or less safe than it could be, or may stop working.
    Warning,
    /// The broker cannot start or cannot work correctly on this machine.
    Problem,
}

impl State {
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
    pub(super) state: State,
    pub(super) seen: String,
    /// The suggested fix. Empty if there is none.
    pub(super) advice: String,
}

/// The name of a check and its finding.
pub(super) type Checked = (&'static str, Finding);

pub(super) fn ok(seen: impl Into<String>) -> Finding {
    Finding { state: State::Ok, seen: seen.into(), advice: String::new() }
}

pub(super) fn warning(seen: impl Into<String>, advice: impl Into<String>) -> Finding {
    Finding { state: State::Warning, seen: seen.into(), advice: advice.into() }
}

pub(super) fn problem(seen: impl Into<String>, advice: impl Into<String>) -> Finding {
    Finding { state: State::Problem, seen: seen.into(), advice: advice.into() }
}

/// Formats a size in binary units, such as `7.5 GiB`.
pub(super) fn bytes(count: u64) -> String {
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
    fn bytes_have_the_unit_that_people_use() {
        let shown = [0, 1023, 1024, 1536, 8 << 30, u64::MAX].map(bytes);
        assert_eq!(shown, ["0 bytes", "1023 bytes", "1 KiB", "1.5 KiB", "8 GiB", "16777215.9 TiB"]);
    }
}
