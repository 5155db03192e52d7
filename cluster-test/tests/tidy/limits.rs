//! Checks that every documented size limit has a test, which names the limit in a comment above it.

use std::collections::BTreeSet;

use super::tree::{read_file, workspace_files};

/// The pages and headings of the tables of limits.
const TABLES: [(&str, &str); 2] =
    [("docs/limits.md", "## Size limits"), ("docs/schema-formats.md", "## Limits")];

/// Returns the first cell of each row below a heading, with links reduced to their text.
fn table_items((page, heading): (&str, &str)) -> Vec<String> {
    let text = read_file(page);
    let section =
        text.lines().skip_while(|line| *line != heading).skip(1).take_while(|line| !line.starts_with("## "));
    let cells = section.filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
    let items: Vec<String> = cells.filter(|cell| *cell != "Item").map(without_links).collect();
    assert!(!items.is_empty(), "{page} has no table below {heading:?}");
    items
}

fn without_links(cell: &str) -> String {
    let mut parts = cell.split("](");
    let first = parts.next();
    first
        .into_iter()
        .chain(parts.filter_map(|part| Some(part.split_once(')')?.1)))
        .collect::<String>()
        .replace('[', "")
}

/// Returns the limits that the tests in a file name. `runner` is the script that runs the Python cases.
fn tested_items(path: &str, runner: &str) -> Vec<String> {
    let text = read_file(path);
    let (mut lines, mut items) = (text.lines().map(str::trim), Vec::new());
    while let Some(line) = lines.next() {
        let Some(item) = line.strip_prefix("// Limit: ").or(line.strip_prefix("# Limit: ")) else { continue };
        let code =
            lines.clone().find(|line| !line.starts_with("//") && !line.starts_with("# ")).unwrap_or_default();
        let is_test = match code.strip_prefix("def ").and_then(|rest| rest.split_once('(')) {
            Some((name, _)) => {
                let cases = text.split_once("\nCASES = ").map_or(runner, |(_, cases)| cases);
                cases.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| word == name)
            }
            None => code == "#[test]" || code.starts_with("#[tokio::test"),
        };
        assert!(is_test, "{path}: {line:?} must be directly above a test that runs");
        items.push(item.trim_end_matches("  # noqa: E501").to_owned());
    }
    items
}

#[test]
fn every_size_limit_has_a_test() {
    let documented: BTreeSet<String> = TABLES.into_iter().flat_map(table_items).collect();
    let runner = read_file("cluster-test/limits/run_cases.py");
    let files = [".rs", ".py"].into_iter().flat_map(workspace_files);
    let tested: BTreeSet<String> = files.flat_map(|path| tested_items(&path, &runner)).collect();
    let (untested, unknown) = (&documented - &tested, &tested - &documented);
    assert!(
        untested.is_empty() && unknown.is_empty(),
        "limits without the comment `Limit: ITEM` above a test: {untested:#?}\ncomments without a limit: {unknown:#?}"
    );
}
