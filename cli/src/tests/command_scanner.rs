//! Scans the source code and the documentation for suggested commands.

use std::path::{Path, PathBuf};

/// Paths that are not scanned. They contain no suggestions for users (ADRs also describe rejected designs),
/// or have their own test (`operations.md`).
const EXCLUDED_PATHS: &[&str] =
    &["target", "data", "adr", "CHANGELOG.md", "operations.md", "cluster-test", "tests", "tests.rs"];
/// Extensions of the files that contain user-facing text.
const EXTENSIONS: &[&str] = &["rs", "md", "yml", "sh", "proto"];

/// Finds every occurrence of `program` followed by a space in the repository, and returns its file and its
/// arguments as shell words. Placeholders are replaced with `1`.
pub(crate) fn scan_repository(program: &str) -> Vec<(PathBuf, Vec<String>)> {
    let mut found = Vec::new();
    let mut dirs = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("..")];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(&dir).expect("the directory is readable").flatten() {
            let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            if name.starts_with('.') || EXCLUDED_PATHS.contains(&name.as_str()) {
                continue;
            }
            if path.is_dir() {
                dirs.push(path);
            } else if EXTENSIONS.iter().any(|extension| name.ends_with(&format!(".{extension}"))) {
                let text = std::fs::read_to_string(&path).expect("the file is readable UTF-8");
                // Skip the unit tests at the end of a file.
                let text = text.split("\n#[cfg(test)]").next().unwrap_or_default();
                // Join the lines of wrapped string literals.
                let mut pieces = text.split(" \\\n");
                let first = pieces.next().unwrap_or_default().to_owned();
                let text = &pieces.fold(first, |joined, piece| joined + " " + piece.trim_start());
                found.extend(scan_text(text, program).into_iter().map(|words| (path.clone(), words)));
            }
        }
    }
    found
}

/// Returns the arguments of each `program` command in `text`.
pub(crate) fn scan_text(text: &str, program: &str) -> Vec<Vec<String>> {
    let start = format!("{program} ");
    let is_word_start = |index: usize| {
        !text[..index].ends_with(|before: char| before.is_alphanumeric() || matches!(before, '-' | '/' | '_'))
    };
    let starts = text.match_indices(&start).filter(|(index, _)| is_word_start(*index));
    starts.filter_map(|(index, _)| split_command(&text[index + start.len()..])).collect()
}

/// Splits `text` into words up to the end of the command. Returns `None` for a usage pattern, which is not
/// meant to be run.
fn split_command(text: &str) -> Option<Vec<String>> {
    let mut words = vec![String::new()];
    let (mut quote, mut placeholder_end) = (None, None);
    let mut chars = text.chars().peekable();
    while let Some(character) = chars.next() {
        let next = chars.peek().copied();
        let is_new_word = words.last().is_some_and(String::is_empty);
        match (character, quote, placeholder_end) {
            ('\n', ..) => break,
            // Placeholders: `<name>` or `{name}`.
            ('>' | '}', _, Some(end)) if character == end => placeholder_end = None,
            (_, _, Some(_)) => {}
            ('<', None, _) if next.is_some_and(char::is_alphabetic) => placeholder_end = Some('>'),
            // A quoted shell expansion, `"${name}"`, is a placeholder too.
            ('"', None, _) if is_new_word && chars.clone().take(2).eq("${".chars()) => {
                chars.find(|character| *character == '"');
                words.push("1".to_owned());
                continue;
            }
            ('{', _, _) => placeholder_end = Some('}'),
            ('\'', None, _) => quote = Some('\''),
            ('\'', Some('\''), _) => quote = None,
            (_, Some(_), _) => {}
            ('[' | '…', ..) => return None,
            ('|', ..) if !is_new_word => return None,
            ('`' | '"' | '|' | ';' | '(' | ')' | '#' | '&' | '\\' | '>', ..) => break,
            ('.' | ',' | ':', ..)
                if !is_new_word && next.is_none_or(|next| next.is_whitespace() || next == '"') =>
            {
                break;
            }
            (' ', ..) => words.push(String::new()),
            _ => {}
        }
        let is_in_placeholder = placeholder_end.is_some();
        if let Some(word) = words.last_mut() {
            match character {
                '<' | '{' if is_in_placeholder => word.push('1'),
                _ if is_in_placeholder || matches!(character, '\'' | ' ' | '>' | '}') => {}
                _ => word.push(character),
            }
        }
    }
    words.retain(|word| !word.is_empty());
    Some(words)
}
