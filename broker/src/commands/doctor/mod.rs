//! `altair doctor`: checks whether this machine is suitable for the configured broker.
//!
//! It can run with or without a running broker. It changes nothing, apart from a small temporary file that is
//! unlinked before it is written, and it contacts only addresses named in the configuration.

mod certificates;
mod finding;
mod machine;
mod network;
mod running;
mod storage;

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::ExitCode;

use broker::config::{Loaded, StorageMode};
use clap::Args;
use disk::OsDisk;

use self::finding::{Checked, Finding, State, ok, warning};
use self::running::Running;
use super::config_args::{ConfigArgs, Output};

/// Flags of `doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    config: ConfigArgs,
    /// Output format.
    #[arg(long, short, value_enum, default_value_t = Output::Table)]
    output: Output,
}

/// Runs all checks and prints the report. The exit code is 10 if any check finds a problem.
///
/// # Errors
/// Fails if the configuration is invalid.
pub(crate) fn run(args: &DoctorArgs) -> anyhow::Result<ExitCode> {
    let loaded = args.config.load()?;
    let found = examine(&loaded);
    let text = match args.output {
        Output::Table => table(&found),
        Output::Json => json(&loaded, &found),
    };
    if std::io::stdout().write_all(text.as_bytes()).is_err() {
        return Ok(ExitCode::FAILURE);
    }
    let is_fit = worst(&found) != State::Problem;
    Ok(if is_fit { ExitCode::SUCCESS } else { ExitCode::from(cli::exit::UNHEALTHY) })
}

fn examine(loaded: &Loaded) -> Vec<Checked> {
    let config = &loaded.config;
    let file = match &loaded.file {
        Some(file) => format!("{} is valid", file.display()),
        None => {
            "no configuration file; using defaults and any overrides from the environment or flags".to_owned()
        }
    };
    let mut found = vec![("configuration", ok(file))];
    found.extend(loaded.warnings.iter().map(|seen| ("configuration", warning(seen, ""))));
    let running = Running::in_directory(&config.storage.data_dir);
    if config.storage.mode == StorageMode::Memory {
        let seen = "storage.mode is memory: all data is lost when the broker exits";
        found.push(("data directory", warning(seen, "set storage.mode to disk to persist data")));
    } else {
        found.extend(storage::look(config, &OsDisk::new(), running.as_ref()));
    }
    found.extend(machine::look(config, running.as_ref()));
    found.extend(certificates::look(&config.tls).into_iter().map(|found| ("certificates", found)));
    found.extend(network::look(config, running.as_ref()));
    found
}

fn worst(found: &[Checked]) -> State {
    found.iter().map(|(_, finding)| finding.state).max().unwrap_or(State::Ok)
}

fn table(found: &[Checked]) -> String {
    let width = found.iter().map(|(check, _)| check.len()).max().unwrap_or(0);
    let mut text = String::new();
    for (check, Finding { state, seen, advice }) in found {
        // Writing to a `String` cannot fail. The text is sanitized because it can contain names from
        // untrusted files.
        let _ = writeln!(text, "{:7}  {check:width$}  {}", state.name(), cli::visible::line(seen));
        if !advice.is_empty() {
            let _ = writeln!(text, "{:7}  {:width$}  -> {}", "", "", cli::visible::line(advice));
        }
    }
    let count = |state| found.iter().filter(|(_, finding)| finding.state == state).count();
    let plural = |count: usize, what: &str| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
    let (problems, warnings) = (count(State::Problem), count(State::Warning));
    let _ = match (problems, warnings) {
        (0, 0) => writeln!(text, "\nall checks passed"),
        _ => writeln!(text, "\n{}, {}", plural(problems, "problem"), plural(warnings, "warning")),
    };
    text
}

fn json(loaded: &Loaded, found: &[Checked]) -> String {
    let checks: Vec<_> = found
        .iter()
        .map(|(check, finding)| {
            serde_json::json!({
                "check": check, "state": finding.state.name(), "seen": finding.seen,
                "advice": (!finding.advice.is_empty()).then_some(&finding.advice),
            })
        })
        .collect();
    let document = serde_json::json!({
        "schema_version": 1, "broker": loaded.config.node.id, "state": worst(found).name(), "checks": checks,
    });
    format!("{document:#}\n")
}
