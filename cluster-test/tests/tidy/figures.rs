//! Checks that the README repeats the figures of the performance page, which has each of them once.

use super::tree::read_file;

/// Returns the cells of every table row in the text, without the headers.
fn table_rows(text: &str) -> Vec<Vec<&str>> {
    let lines = text.lines().zip(text.lines().skip(1).chain([""]));
    let rows = lines.filter(|(_, next)| !next.starts_with("|---"));
    let rows = rows.filter_map(|(line, _)| line.strip_prefix("| ")?.strip_suffix(" |"));
    rows.map(|row| row.split(" | ").collect()).collect()
}

#[test]
fn readme_repeats_the_figures_of_the_performance_page() {
    let (readme, page) = (read_file("README.md"), read_file("docs/performance.md"));
    let section = readme.split("\n## ").find(|section| section.starts_with("Performance\n"));
    let (headlines, results) = (table_rows(section.unwrap_or_default()), table_rows(&page));
    assert!(!headlines.is_empty(), "the README has no table of benchmarks");
    for headline in &headlines {
        let rows: Vec<_> = results.iter().filter(|row| row[0] == headline[0]).collect();
        assert_eq!(rows.len(), 1, "docs/performance.md needs exactly one row for {headline:?}");
        let row = rows[0];
        assert_eq!(headline[1], row[1], "Altair's figure for {:?}", row[0]);
        match headline[2].split_once(": ") {
            Some((_, figure)) => {
                assert!(row[2..].iter().any(|cell| cell.starts_with(figure)), "{row:?} lacks {figure}");
            }
            None => assert_eq!(headline[2..], row[2..], "the other broker in {row:?}"),
        }
    }
}
