//! Parses the command line, applies the defaults that depend on the command, and warns about ambiguous durations.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, CommandFactory as _, FromArgMatches as _};
use wire::units;

use crate::args::Cli;
use crate::value_syntax::normalize_setting_key;

/// The default timeout of backups and restores, which outlasts the restart of a broker.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the arguments, and the warnings about them.
pub(crate) fn parse(args: &[OsString]) -> Result<(Cli, Vec<String>), clap::Error> {
    let mut command = Cli::command();
    let matches = command.try_get_matches_from_mut(args)?;
    let mut cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    let backup_command = matches.subcommand_matches("backup").and_then(ArgMatches::subcommand_name);
    if matches!(backup_command, Some("create" | "restore" | "restore-tiered"))
        && matches.value_source("timeout") == Some(ValueSource::DefaultValue)
    {
        cli.global.timeout = BACKUP_TIMEOUT;
    }
    Ok((cli, warnings(&command, &matches).into_iter().collect()))
}

/// Returns a set, because each subcommand repeats the global flags.
fn warnings(command: &clap::Command, matches: &ArgMatches) -> BTreeSet<String> {
    let nested = matches
        .subcommand()
        .and_then(|(name, matches)| Some(warnings(command.find_subcommand(name)?, matches)));
    let mut found = nested.unwrap_or_default();
    for arg in command.get_arguments() {
        let values = matches.try_get_raw(arg.get_id().as_str()).ok().flatten().into_iter().flatten();
        found.extend(values.filter_map(OsStr::to_str).filter_map(|text| flag_warning(arg, text)));
    }
    found
}

/// Recognizes the flags that contain durations by the name of their value in the help.
fn flag_warning(arg: &Arg, text: &str) -> Option<String> {
    let flag = arg.get_long()?;
    let warning = match (flag, arg.get_value_names()?.first()?.as_str()) {
        (_, "DURATION" | "INTERVAL" | "FIRST..LONGEST") => text.split("..").find_map(units::duration_warning),
        (_, "TIME" | "POSITION") => units::month_warning(text),
        ("schedule", _) => units::schedule_warning(text),
        ("config", _) => {
            let (_, value) =
                text.split_once('=').filter(|(key, _)| normalize_setting_key(key).ends_with("_ms"))?;
            units::month_warning(value)
        }
        _ => None,
    }?;
    Some(format!("--{flag} {text}: {warning}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> (Cli, Vec<String>) {
        let words = std::iter::once("altair-cli").chain(line.split(' '));
        parse(&words.map(OsString::from).collect::<Vec<_>>()).unwrap()
    }

    #[test]
    fn ambiguous_durations_cause_one_warning() {
        for (line, expected) in [
            ("topic create t -c delete.retention.ms=1M", "m for minutes"),
            ("topic create t --retention 1M", "m for minutes"),
            ("topic list --timeout 1M", "m for minutes"),
            ("consume t --from @-5M", "m for minutes"),
            ("group update q --backoff 1s..5M", "m for minutes"),
            ("group update q --ttl 30", "30 milliseconds"),
            ("cron update c --schedule @every\t1month", "@monthly"),
        ] {
            let (_, warnings) = parse_line(line);
            assert!(warnings.len() == 1 && warnings[0].contains(expected), "{line}: {warnings:?}");
        }
        for line in
            ["group update q --lease 30000", "cron update c --ttl none", "topic create t -c segment_bytes=1M"]
        {
            assert_eq!(parse_line(line).1, [""; 0], "{line}");
        }
    }

    #[test]
    fn backups_and_restores_wait_two_minutes_by_default() {
        for (line, seconds) in [
            ("backup create b --to d", 120),
            ("backup restore b --from d", 120),
            ("backup create b --to d --timeout 10s", 10),
            ("--timeout 10s backup restore b --from d", 10),
            ("topic list", 10),
        ] {
            assert_eq!(parse_line(line).0.global.timeout.as_secs(), seconds, "{line}");
        }
    }
}
