//! Checks the examples in `--help`. The tests of the `altair` binary also include this file.

use std::collections::BTreeSet;

/// The width at which help is wrapped without a terminal. A wrapped example cannot be pasted into a shell.
const HELP_WIDTH: usize = 100;

/// Asserts that all examples parse, and that the help of every runnable command has an example of that command.
pub(super) fn check<P: clap::CommandFactory>() {
    let mut root = P::command();
    let program = root.get_name().to_owned();
    let mut problems = Vec::new();
    let mut pending = vec![(program.clone(), root.clone())];
    while let Some((path, command)) = pending.pop() {
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let lines = help.lines().skip_while(|line| !line.starts_with("Example"));
        for line in lines.take_while(|line| line.starts_with("Example") || line.starts_with("  ")) {
            if line.len() > HELP_WIDTH {
                problems.push(format!("{path}: too long: {line}"));
            }
        }
        let help = help.replace("\\\n", "");
        let examples = help.split_once("Example").unwrap_or_default().1;
        let mut shown = BTreeSet::new();
        for (start, _) in examples.match_indices(&format!("{program} ")) {
            match root.try_get_matches_from_mut(shell_words(&examples[start..])) {
                Ok(matches) => {
                    let names = std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand());
                    shown.insert(names.fold(program.clone(), |parent, (name, _)| parent + " " + name));
                }
                Err(error) => problems.push(format!("{path}: {error}")),
            }
        }
        if !command.has_subcommands() && !shown.contains(&path) {
            problems.push(format!("{path}: no example"));
        }
        for child in command.get_subcommands().filter(|child| !child.is_hide_set()) {
            pending.push((format!("{path} {}", child.get_name()), child.clone()));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

/// Splits the first shell command of `text` into words. Only single quotes are supported.
fn shell_words(text: &str) -> Vec<String> {
    let (mut words, mut word, mut is_quoted) = (Vec::new(), String::new(), false);
    for character in text.chars() {
        match character {
            '\'' => is_quoted = !is_quoted,
            '\n' | '|' | ';' | '>' | ')' if !is_quoted => break,
            ' ' if !is_quoted => words.push(std::mem::take(&mut word)),
            _ => word.push(character),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}
