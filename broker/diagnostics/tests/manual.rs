//! Checks that the manual lists every cause code.

use diagnostics::Code;

#[test]
fn manual_lists_every_cause_code_in_order() {
    let page = include_str!("../../../docs/explain.md");
    let rows: Vec<&str> =
        page.lines().filter(|line| line.starts_with("| `") && line.matches(" | ").count() == 2).collect();
    let expected: Vec<String> =
        Code::ALL.iter().map(|code| format!("| `{}` | {} | ", code.name(), code.meaning())).collect();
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
