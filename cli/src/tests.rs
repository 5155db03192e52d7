//! Checks that every `altair-cli …` command in the source code and the documentation parses.

mod found;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};

use crate::args::Cli;

#[test]
fn every_command_that_is_proposed_is_understood() {
    let tree = Cli::command();
    let is_command = |word: &String| tree.find_subcommand(word).is_some();
    let (mut wrong, mut checked) = (Vec::new(), 0);
    for program in ["altair-cli", "altair cli"] {
        for (path, words) in found::commands(program) {
            // Skip prose that only mentions the program.
            if !words.iter().find(|word| !word.starts_with('-')).is_some_and(is_command) {
                continue;
            }
            checked += 1;
            let line = std::iter::once("altair-cli").chain(words.iter().map(String::as_str));
            if let Err(error) = Cli::try_parse_from(line)
                && error.use_stderr()
                && !names_only(&words, error.kind())
            {
                let why = error.to_string();
                wrong.push(format!(
                    "{}: {words:?}: {}",
                    path.display(),
                    why.lines().next().unwrap_or_default()
                ));
            }
        }
    }
    assert!(checked > 80, "only {checked} commands were found");
    assert!(wrong.is_empty(), "suggested commands that do not parse: {wrong:#?}");
}

/// Returns true if the text only mentions a command by name, without its arguments, such as
/// `altair-cli group delete`.
fn names_only(words: &[String], refusal: ErrorKind) -> bool {
    let lacks = matches!(
        refusal,
        ErrorKind::MissingRequiredArgument | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    );
    lacks && words.len() <= 2
}

#[test]
fn commands_are_found_in_sentences_and_in_code() {
    let found =
        |text| found::within(text, "altair-cli").into_iter().map(|words| words.join(" ")).collect::<Vec<_>>();
    assert_eq!(
        found("run `altair-cli topic list`, or altair-cli topic create a --rf 3."),
        ["topic list", "topic create a --rf 3"]
    );
    assert_eq!(
        found("next: altair-cli produce {first} --key a   |   altair-cli consume '{x}.>' -n 5\\n"),
        ["produce 1 --key a", "consume 1. -n 5"]
    );
    assert_eq!(found("altair-cli group seek <group> --to -5 # back"), ["group seek 1 --to -5"]);
    assert_eq!(
        found("altair-cli <noun> <verb> [flags], my-altair-cli x, altair-cli topic create|list"),
        [""; 0]
    );
}
