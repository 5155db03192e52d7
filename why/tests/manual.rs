//! Checks that the manual lists every cause code.

use why::Code;

#[test]
fn the_manual_has_the_table_of_causes() {
    let page = include_str!("../../docs/explain.md");
    let rows: Vec<&str> =
        page.lines().filter(|line| line.starts_with("| `") && line.matches(" | ").count() == 2).collect();
    let known: Vec<String> =
        Code::ALL.iter().map(|code| format!("| `{}` | {} | ", code.name(), code.meaning())).collect();
    let wrong: Vec<&String> = known
        .iter()
        .enumerate()
        .filter(|(at, row)| !rows.get(*at).is_some_and(|line| line.starts_with(row.as_str())))
        .map(|(_, row)| row)
        .collect();
    assert!(
        wrong.is_empty() && rows.len() == known.len(),
        "rows that are missing or out of order: {wrong:#?}"
    );
}
