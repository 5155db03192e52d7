//! Counts instructions and function calls with Valgrind's callgrind. All counts but the total need symbols.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::benchmark_framework::{Measurements, ResultTableRowSpec};

pub(super) const ROWS: [ResultTableRowSpec; 7] = [
    ResultTableRowSpec::new("instructions", "per record", "instructions"),
    ResultTableRowSpec::new("allocations", "per record", "allocations"),
    ResultTableRowSpec::new("polls", "per record", "task wake-ups"),
    ResultTableRowSpec::new("openraft", "per record", "instructions in openraft"),
    ResultTableRowSpec::new("runtime", "per record", "… in tokio and futures"),
    ResultTableRowSpec::new("memory", "per record", "… in the allocator and memory copies"),
    ResultTableRowSpec::new("other", "per record", "… in all other code"),
];

/// A function belongs to the first component for which its name contains one of the texts.
const COMPONENTS: [(&str, &[&str]); 3] = [
    ("openraft", &["openraft::", "openraft_rt", "quorum_set::"]),
    ("runtime", &["tokio::", "tokio_util::", "futures_", "mio::"]),
    ("memory", &["mi_", "__rust_alloc", "__rust_dealloc", "__memcpy", "__memmove", "__memset"]),
];
const ALLOCATION_FUNCTIONS: [&str; 3] = ["__rust_alloc", "__rust_alloc_zeroed", "__rust_realloc"];
const POLL_FUNCTION: &str = "tokio::runtime::task::raw::poll";

/// The directory that receives the profiles.
pub(super) struct Callgrind(tempfile::TempDir);

impl Callgrind {
    pub(super) fn new() -> Result<Self> {
        Ok(Self(tempfile::tempdir()?))
    }

    /// Returns the command that precedes a program's own.
    pub(super) fn command(&self) -> Vec<String> {
        // Without this variable, a broker would execute itself again to set it.
        let command = "env MIMALLOC_PURGE_DELAY=10000 valgrind --quiet --tool=callgrind --fair-sched=yes \
                       --compress-strings=no --compress-pos=no --separate-recs=1";
        let output = format!("--callgrind-out-file={}/%p", self.0.path().display());
        command.split(' ').map(str::to_owned).chain([output]).collect()
    }

    /// Returns the result of `work`, and the counts while it ran. The processes run under [`Callgrind::command`].
    pub(super) fn count_running<T>(
        &self,
        pids: &[u32],
        work: impl FnOnce() -> Result<T>,
    ) -> Result<(T, Measurements)> {
        let send = |request| {
            pids.iter().try_for_each(|pid| run(Command::new("vgdb").arg(format!("--pid={pid}")).arg(request)))
        };
        send("zero")?;
        let result = work()?;
        send("dump")?;
        Ok((result, self.take_counts()?))
    }

    fn take_counts(&self) -> Result<Measurements> {
        let mut counts = Measurements::new();
        for file in std::fs::read_dir(self.0.path())? {
            let path = file?.path();
            add_profile(&mut counts, &std::fs::read_to_string(&path)?);
            std::fs::remove_file(path)?;
        }
        ensure!(counts.contains_key("instructions"), "callgrind wrote no profile");
        Ok(counts)
    }
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("failed to run {command:?}"))?;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

fn add_profile(counts: &mut Measurements, profile: &str) {
    let number = |text: &str, field| text.split(' ').nth(field).and_then(|n| n.parse().ok()).unwrap_or(0.0);
    let (mut lines, mut component, mut callee) = (profile.lines(), "other", "");
    while let Some(line) = lines.next() {
        if let Some(name) = line.strip_prefix("fn=") {
            let found = COMPONENTS.iter().find(|(_, texts)| texts.iter().any(|text| name.contains(text)));
            component = found.map_or("other", |(component, _)| component);
        } else if let Some(name) = line.strip_prefix("cfn=") {
            callee = name;
        } else if let Some(call) = line.strip_prefix("calls=") {
            // The next line has the callee's instructions, which are counted under its own name.
            lines.next();
            if ALLOCATION_FUNCTIONS.iter().any(|function| callee.ends_with(function)) {
                *counts.entry("allocations").or_default() += number(call, 0);
            } else if callee.starts_with(POLL_FUNCTION) {
                *counts.entry("polls").or_default() += number(call, 0);
            }
        } else if line.starts_with(|first: char| first.is_ascii_digit()) {
            for metric in ["instructions", component] {
                *counts.entry(metric).or_default() += number(line, 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instructions_of_a_callee_are_counted_once() {
        let profile = "events: Ir\nfn=openraft::core::run\n0 70\ncfn=__rustc::__rust_alloc\ncalls=2 0 \n0 30\n0 5\n\n\
                       fn=__rustc::__rust_alloc\n0 30\n\ntotals: 105\n";
        let mut counts = Measurements::new();
        add_profile(&mut counts, profile);
        let expected = [("instructions", 105.0), ("openraft", 75.0), ("memory", 30.0), ("allocations", 2.0)];
        assert_eq!(counts, expected.into());
    }
}
