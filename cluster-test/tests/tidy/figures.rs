//! Checks that the README repeats the figures of the performance page.

use super::tree::read_file;

/// Returns the lines of the tables in one section of a page.
fn table_rows(path: &str, heading: &str) -> Vec<String> {
    let page = read_file(path);
    let section = page.lines().skip_while(|line| *line != heading).skip(1);
    let rows = section.take_while(|line| !line.starts_with("## ")).filter(|line| line.starts_with('|'));
    rows.map(str::to_owned).collect()
}

#[test]
fn readme_repeats_the_summary_of_the_performance_page() {
    let headlines = table_rows("README.md", "## Performance");
    assert!(!headlines.is_empty(), "the README has no table of benchmarks");
    assert_eq!(headlines, table_rows("docs/performance.md", "## Summary"));
}
