//! `altair doctor`: checks whether this machine is suitable for the configured broker.
//!
//! It can run with or without a running broker. It changes nothing, apart from a small temporary file that is
//! unlinked before it is written, and it contacts only addresses named in the configuration. It runs
//! `encryption.keys_command` if that is set. `--write-test` adds a temporary object in remote storage.

mod certificates;
mod encryption_keys;
mod finding;
mod machine;
mod network;
mod remote_storage;
mod running_broker;
mod storage;

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::ExitCode;

use broker::config::{LoadedConfig, StorageMode};
use clap::Args;
use disk::OsDisk;

use self::finding::{Finding, NamedFinding, Severity, ok, warning};
use self::running_broker::DataDirLockHolder;
use super::config_args::{CommandOutputFormat, ConfigArgs};

/// Flags of `doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    config: ConfigArgs,
    /// Output format.
    #[arg(long, short, value_enum, default_value_t = CommandOutputFormat::Table)]
    output: CommandOutputFormat,
    /// Also write, read and delete one small object in remote storage, to test the permissions.
    #[arg(long)]
    write_test: bool,
}

/// Runs all checks and prints the report. The exit code is 10 if any check finds a problem.
///
/// # Errors
/// Fails if the configuration is invalid.
pub(crate) fn run(args: &DoctorArgs) -> anyhow::Result<ExitCode> {
    let loaded = args.config.load()?;
    let findings = run_checks(&loaded, args.write_test);
    let text = match args.output {
        CommandOutputFormat::Table => format_table(&findings),
        CommandOutputFormat::Json => format_json(&loaded, &findings),
    };
    if std::io::stdout().write_all(text.as_bytes()).is_err() {
        return Ok(ExitCode::FAILURE);
    }
    let is_healthy = worst_severity(&findings) != Severity::Problem;
    Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::from(cli::exit_codes::UNHEALTHY) })
}

fn run_checks(loaded: &LoadedConfig, write_test: bool) -> Vec<NamedFinding> {
    let config = &loaded.config;
    let file = match &loaded.file {
        Some(file) => format!("{} is valid", file.display()),
        None => {
            "no configuration file; using defaults and any overrides from the environment or flags".to_owned()
        }
    };
    let mut findings = vec![("configuration", ok(file))];
    findings.extend(loaded.warnings.iter().map(|message| ("configuration", warning(message, ""))));
    let running = DataDirLockHolder::in_directory(&config.storage.data_dir);
    if config.storage.mode == StorageMode::Memory {
        let message = "storage.mode is memory: all data is lost when the broker exits";
        findings.push(("data directory", warning(message, "set storage.mode to disk to persist data")));
    } else {
        findings.extend(storage::check(config, &OsDisk::new(), running.as_ref()));
        findings.extend(encryption_keys::check(config).into_iter().map(|finding| ("encryption", finding)));
    }
    findings.extend(machine::check(config, running.as_ref()));
    findings.extend(
        certificates::check(config, running.is_some()).into_iter().map(|finding| ("certificates", finding)),
    );
    findings.extend(network::check(config, running.as_ref()));
    findings.extend(
        remote_storage::check(config, running.is_some(), write_test)
            .into_iter()
            .map(|finding| ("remote storage", finding)),
    );
    findings
}

fn worst_severity(findings: &[NamedFinding]) -> Severity {
    findings.iter().map(|(_, finding)| finding.severity).max().unwrap_or(Severity::Ok)
}

fn format_table(findings: &[NamedFinding]) -> String {
    let width = findings.iter().map(|(check, _)| check.len()).max().unwrap_or(0);
    let mut text = String::new();
    for (check, Finding { severity: state, message, advice }) in findings {
        // Writing to a `String` cannot fail. The text is sanitized because it can contain names from
        // untrusted files.
        let _ = writeln!(
            text,
            "{:7}  {check:width$}  {}",
            state.name(),
            cli::terminal_escaping::escape_line(message)
        );
        if !advice.is_empty() {
            let _ =
                writeln!(text, "{:7}  {:width$}  -> {}", "", "", cli::terminal_escaping::escape_line(advice));
        }
    }
    let count = |state| findings.iter().filter(|(_, finding)| finding.severity == state).count();
    let plural = |count: usize, noun: &str| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
    let (problems, warnings) = (count(Severity::Problem), count(Severity::Warning));
    let _ = match (problems, warnings) {
        (0, 0) => writeln!(text, "\nall checks passed"),
        _ => writeln!(text, "\n{}, {}", plural(problems, "problem"), plural(warnings, "warning")),
    };
    text
}

fn format_json(loaded: &LoadedConfig, findings: &[NamedFinding]) -> String {
    let checks: Vec<_> = findings
        .iter()
        .map(|(check, finding)| {
            serde_json::json!({
                "check": check, "state": finding.severity.name(), "seen": finding.message,
                "advice": (!finding.advice.is_empty()).then_some(&finding.advice),
            })
        })
        .collect();
    let document = serde_json::json!({
        "schema_version": 1, "broker": loaded.config.node.id, "state": worst_severity(findings).name(), "checks": checks,
    });
    format!("{document:#}\n")
}
