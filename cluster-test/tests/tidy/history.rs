//! Checks that only the upgrade pages describe earlier feature levels and releases.

use super::tree::{read_file, workspace_files};

/// Path prefixes of the pages that may do so. A decision record describes the time of its decision.
const EXEMPT_PATHS: [&str; 2] = ["docs/upgrading", "docs/adr/"];

/// Returns the phrases in a page that name a feature level or an earlier release.
fn history_phrases(markdown: &str, commits: &[&str]) -> Vec<String> {
    // The target of a link can stand between "level" and its number.
    let mut parts = markdown.split("](");
    let mut text = parts.next().unwrap_or_default().to_owned();
    text.extend(parts.map(|part| part.split_once(')').map_or(part, |(_, rest)| rest)));
    let text = text.to_lowercase();
    let words: Vec<&str> =
        text.split_whitespace().map(|word| word.trim_matches(|c: char| !c.is_alphanumeric())).collect();
    let phrases = words.windows(2).filter(|pair| match (pair[0], pair[1].trim_end_matches('s')) {
        ("level" | "levels", number) => number.parse::<u32>().is_ok(),
        ("older", "altair" | "build" | "cluster" | "sdk") => true,
        _ => commits.contains(&pair[1]),
    });
    phrases.map(|pair| pair.join(" ")).collect()
}

#[test]
fn only_upgrade_pages_describe_earlier_levels_and_releases() {
    let releases = read_file("cluster-test/releases");
    let commits: Vec<&str> =
        releases.lines().filter(|line| line.starts_with(char::is_alphanumeric)).collect();
    let mut violations = Vec::new();
    for path in workspace_files(".md") {
        let is_manual = path == "README.md" || path.starts_with("docs/");
        if is_manual && !EXEMPT_PATHS.iter().any(|prefix| path.starts_with(prefix)) {
            let phrases = history_phrases(&read_file(&path), &commits);
            violations.extend(phrases.iter().map(|phrase| format!("{path}: {phrase}")));
        }
    }
    assert!(violations.is_empty(), "move these notes to docs/upgrading.md: {violations:#?}");
}

#[test]
fn history_is_found_across_links_and_line_breaks() {
    let page =
        "Below [feature level](a.md)\n14, older SDKs and build abc123 keep older records at level `all`.";
    assert_eq!(history_phrases(page, &["abc123"]), ["level 14", "older sdks", "build abc123"]);
}
