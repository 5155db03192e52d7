//! Checks that the manual lists every cause code.

use diagnostics::{Cause, Code};

#[test]
fn manual_lists_exactly_the_deprecated_codes() {
    let page = include_str!("../../../docs/deprecated-names.md");
    let listed: Vec<&str> = page.lines().filter_map(|line| Some(line.split_once(" | Cause |")?.0)).collect();
    let names = Code::ALL.iter().map(|code| (code.name(), Cause::kind_for_code(code.name())));
    let renamed =
        names.filter(|(code, kind)| code != kind).map(|(code, kind)| format!("| `{code}` | `{kind}`"));
    assert_eq!(renamed.collect::<Vec<_>>(), listed);
}

#[test]
fn manual_lists_every_cause_code_in_order() {
    let page = include_str!("../../../docs/explain.md");
    let rows: Vec<&str> =
        page.lines().filter(|line| line.starts_with("| `") && line.matches(" | ").count() == 2).collect();
    let expected: Vec<String> = Code::ALL
        .iter()
        .map(|code| format!("| `{}` | {} | ", Cause::kind_for_code(code.name()), code.meaning()))
        .collect();
    let mismatched: Vec<&String> = expected
        .iter()
        .enumerate()
        .filter(|(index, row)| !rows.get(*index).is_some_and(|line| line.starts_with(row.as_str())))
        .map(|(_, row)| row)
        .collect();
    assert!(
        mismatched.is_empty() && rows.len() == expected.len(),
        "rows that are missing or out of order: {mismatched:#?}"
    );
}
