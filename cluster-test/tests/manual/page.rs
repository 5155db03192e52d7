//! A minimal Markdown parser for the manual's pages. It extracts fenced code blocks and tables.

use std::path::{Path, PathBuf};

/// A page of the manual, identified by its path relative to the workspace root.
pub(crate) struct Page {
    pub(crate) path: &'static str,
    text: String,
}

/// A fenced code block.
#[derive(Debug)]
pub(crate) struct Block<'a> {
    pub(crate) language: &'a str,
    pub(crate) lines: Vec<&'a str>,
    /// Line number of the block's first line in the page.
    pub(crate) number: usize,
    /// The last sentence before the block. Empty if the block directly follows another block.
    pub(crate) before: String,
}

/// Returns the root directory of the workspace.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

impl Page {
    pub(crate) fn read(path: &'static str) -> Self {
        let text =
            std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"));
        Self { path, text }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn blocks(&self) -> Vec<Block<'_>> {
        let (mut found, mut paragraph) = (Vec::new(), String::new());
        let mut lines = (1..).zip(self.text.lines());
        while let Some((number, line)) = lines.next() {
            match line.strip_prefix("```") {
                Some(language) => {
                    let lines =
                        lines.by_ref().map(|(_, line)| line).take_while(|line| *line != "```").collect();
                    let before = paragraph.rsplit(". ").next().unwrap_or_default().trim().to_owned();
                    paragraph.clear();
                    found.push(Block { language, lines, number: number + 1, before });
                }
                None if line.starts_with('#') => paragraph.clear(),
                None => paragraph = format!("{paragraph} {line}"),
            }
        }
        found
    }

    /// Returns the rows of the table whose first column header is `title`, without the header and separator
    /// rows. Backticks are removed from the cells.
    pub(crate) fn table(&self, title: &str) -> Vec<Vec<String>> {
        let cells = |line: &str| -> Vec<String> {
            let inner = line.trim().trim_start_matches('|').trim_end_matches('|');
            inner.split('|').map(|cell| cell.replace('`', "").trim().to_owned()).collect()
        };
        let mut lines = self.text.lines().skip_while(|line| !line.starts_with(&format!("| {title} |")));
        assert!(lines.next().is_some(), "{} has no table whose first column is {title}", self.path);
        lines.skip(1).take_while(|line| line.starts_with('|')).map(cells).collect()
    }
}

#[test]
fn blocks_and_tables_are_found_with_what_stands_before_them() {
    let text = "# A\nOne thing. On each\nmachine:\n\n```sh\na\nb\n```\n\n```yaml\n```\n| x | y |\n|---|---|\n| `1` | |\n";
    let page = Page { path: "a.md", text: text.to_owned() };
    let blocks = page.blocks();
    let told: Vec<_> =
        blocks.iter().map(|b| (b.language, b.number, b.before.as_str(), b.lines.len())).collect();
    assert_eq!(told, [("sh", 6, "On each machine:", 2), ("yaml", 11, "", 0)]);
    assert_eq!(page.table("x"), [["1", ""]]);
}
