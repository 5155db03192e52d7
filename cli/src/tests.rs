//! Checks that every `altair-cli …` command in the source code and the documentation parses.

mod command_scanner;
mod help_examples;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};

use crate::args::Cli;

#[test]
fn every_command_has_an_example_that_parses() {
    help_examples::check::<Cli>();
}

#[test]
fn every_command_that_creates_or_deletes_has_its_existence_flag() {
    let tree = Cli::command();
    let (mut pending, mut checked) = (vec![("", &tree)], 0);
    while let Some((parent, command)) = pending.pop() {
        let verb = command.get_name();
        pending.extend(command.get_subcommands().map(|child| (verb, child)));
        let flag = match verb {
            "create" | "add" | "register" => "if-not-exists",
            "delete" | "remove" | "cancel" => "if-exists",
            _ => continue,
        };
        assert!(
            command.get_arguments().any(|arg| arg.get_long() == Some(flag)),
            "{parent} {verb} lacks --{flag}"
        );
        checked += 1;
    }
    assert!(checked > 20, "only {checked} commands were found");
}

#[test]
fn every_suggested_command_parses() {
    let tree = Cli::command();
    let is_command = |word: &String| tree.find_subcommand(word).is_some();
    let (mut invalid, mut checked) = (Vec::new(), 0);
    for program in ["altair-cli", "altair cli"] {
        for (path, words) in command_scanner::scan_repository(program) {
            // Skip prose that only mentions the program.
            if !words.iter().find(|word| !word.starts_with('-')).is_some_and(is_command) {
                continue;
            }
            checked += 1;
            let line = std::iter::once("altair-cli").chain(words.iter().map(String::as_str));
            if let Err(error) = Cli::try_parse_from(line)
                && error.use_stderr()
                && !is_name_only(&words, error.kind())
            {
                let message = error.to_string();
                invalid.push(format!(
                    "{}: {words:?}: {}",
                    path.display(),
                    message.lines().next().unwrap_or_default()
                ));
            }
        }
    }
    assert!(checked > 80, "only {checked} commands were found");
    assert!(invalid.is_empty(), "suggested commands that do not parse: {invalid:#?}");
}

/// Returns true if the text only mentions a command by name, without its arguments, such as
/// `altair-cli group delete`.
fn is_name_only(words: &[String], error_kind: ErrorKind) -> bool {
    let is_incomplete = matches!(
        error_kind,
        ErrorKind::MissingRequiredArgument | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    );
    is_incomplete && words.len() <= 2
}

#[test]
fn commands_are_extracted_from_prose_and_code() {
    let extract = |text| {
        command_scanner::scan_text(text, "altair-cli")
            .into_iter()
            .map(|words| words.join(" "))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        extract("run `altair-cli topic list`, or altair-cli topic create a --rf 3."),
        ["topic list", "topic create a --rf 3"]
    );
    assert_eq!(
        extract("next: altair-cli produce {first} --key a   |   altair-cli consume '{x}.>' -n 5\\n"),
        ["produce 1 --key a", "consume 1. -n 5"]
    );
    assert_eq!(extract("altair-cli group seek <group> --to -5 # back"), ["group seek 1 --to -5"]);
    assert_eq!(
        extract("altair-cli <noun> <verb> [flags], my-altair-cli x, altair-cli topic create|list"),
        [""; 0]
    );
}
