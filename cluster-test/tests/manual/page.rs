//! A minimal Markdown parser for the manual's pages. It extracts fenced code blocks and tables.

use std::path::{Path, PathBuf};

/// A page of the manual, identified by its path relative to the workspace root.
pub(crate) struct ManualPage {
    pub(crate) path: &'static str,
    text: String,
}

/// A fenced code block.
#[derive(Debug)]
pub(crate) struct CodeBlock<'a> {
    pub(crate) language: &'a str,
    pub(crate) lines: Vec<&'a str>,
    /// Line number of the block's first line in the page.
    pub(crate) line_number: usize,
    /// The last sentence before the block. Empty if the block directly follows another block.
    pub(crate) intro: String,
}

/// Returns the root directory of the workspace.
pub(crate) fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

impl ManualPage {
    pub(crate) fn read(path: &'static str) -> Self {
        let text = std::fs::read_to_string(workspace_root().join(path))
            .unwrap_or_else(|error| panic!("{path}: {error}"));
        Self { path, text }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    pub(crate) fn blocks(&self) -> Vec<CodeBlock<'_>> {
        let (mut blocks, mut paragraph) = (Vec::new(), String::new());
        let mut lines = (1..).zip(self.text.lines());
        while let Some((line_number, line)) = lines.next() {
            match line.strip_prefix("```") {
                Some(language) => {
                    let lines =
                        lines.by_ref().map(|(_, line)| line).take_while(|line| *line != "```").collect();
                    let intro = paragraph.rsplit(". ").next().unwrap_or_default().trim().to_owned();
                    paragraph.clear();
                    blocks.push(CodeBlock { language, lines, line_number: line_number + 1, intro });
                }
                None if line.starts_with('#') => paragraph.clear(),
                None => paragraph = format!("{paragraph} {line}"),
            }
        }
        blocks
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
fn page_parser_extracts_code_blocks_and_tables() {
    let text = "# A\nOne thing. On each\nmachine:\n\n```sh\na\nb\n```\n\n```yaml\n```\n| x | y |\n|---|---|\n| `1` | |\n";
    let page = ManualPage { path: "a.md", text: text.to_owned() };
    let blocks = page.blocks();
    let actual: Vec<_> =
        blocks.iter().map(|b| (b.language, b.line_number, b.intro.as_str(), b.lines.len())).collect();
    assert_eq!(actual, [("sh", 6, "On each machine:", 2), ("yaml", 11, "", 0)]);
    assert_eq!(page.table("x"), [["1", ""]]);
}
