//! Output formats (`-o`). A command builds a [`View`], and this module prints it in the selected format.

mod row;

use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use clap::ValueEnum;
use comfy_table::{CellAlignment, ContentArrangement, Table};
use serde_json::{Value, json};

pub(crate) use self::row::{Column, Form, Kind, Row, columns, extend, kind};
use crate::exit::Failure;
use crate::terminal;
use crate::visible;
use crate::yaml::to_yaml;

/// Schema version of the `-o json|yaml|ndjson` output. Increment it when a field is removed or changes its
/// meaning.
const SCHEMA_VERSION: u32 = 1;

/// The values of `-o`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// A table
    Table,
    /// A table with more columns
    Wide,
    /// One JSON document
    Json,
    /// One YAML document
    Yaml,
    /// One JSON object per line
    Ndjson,
    /// Only names, one per line
    Name,
    /// Only values, each followed by the delimiter (for consume)
    Value,
    /// The JSON fields of this command
    Help,
}

/// The result of a command, independent of the output format.
#[derive(Debug)]
pub(crate) struct View {
    kind: &'static Kind,
    rows: Vec<Row>,
    single: bool,
    detail: Option<String>,
    notes: Vec<String>,
}

impl View {
    /// A list of items.
    pub(crate) fn list(kind: &'static Kind, rows: Vec<Row>) -> Self {
        Self { kind, rows, single: false, detail: None, notes: Vec::new() }
    }

    /// A single item. Its JSON output is the object itself, without a list around it.
    pub(crate) fn one(kind: &'static Kind, row: Row) -> Self {
        Self { single: true, ..Self::list(kind, vec![row]) }
    }

    /// Items that were requested by name: a single item if there is exactly one, otherwise a list.
    pub(crate) fn named(kind: &'static Kind, rows: Vec<Row>) -> Self {
        Self { single: rows.len() == 1, ..Self::list(kind, rows) }
    }

    /// Sets text that is printed instead of the table.
    pub(crate) fn detail(mut self, text: String) -> Self {
        self.detail = Some(text);
        self
    }

    /// Adds a line for standard error, such as a warning or a suggested next command.
    pub(crate) fn note(mut self, line: impl Into<String>) -> Self {
        self.notes.push(line.into());
        self
    }

    /// Adds a note if `applies` is true.
    pub(crate) fn note_if(self, applies: bool, line: impl Into<String>) -> Self {
        if applies { self.note(line) } else { self }
    }

    /// Adds a note if there are no rows.
    pub(crate) fn if_empty(self, line: &str) -> Self {
        let is_empty = self.rows.is_empty();
        self.note_if(is_empty, line)
    }

    /// Adds a note that suggests the next command or, after a dry run, says that nothing was done. `verb` is
    /// a past participle such as "changed".
    pub(crate) fn next(self, done: &str, dry_run: bool, command: impl Display) -> Self {
        self.note(match dry_run {
            true => format!("nothing was {done}; run the command without --dry-run to apply it"),
            false => format!("next: {command}"),
        })
    }
}

/// Prints views in the selected output format.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Output {
    format: Format,
    quiet: bool,
}

impl Output {
    pub(crate) fn new(format: Option<Format>, quiet: bool) -> Self {
        let default = if quiet { Format::Name } else { Format::Table };
        Self { format: format.unwrap_or(default), quiet }
    }

    /// Returns true if the output is a human-readable table with notes.
    pub(crate) fn is_for_people(self) -> bool {
        !self.quiet && matches!(self.format, Format::Table | Format::Wide)
    }

    /// With `-o help`, prints the JSON fields and returns true. The command must then do nothing else.
    pub(crate) fn explain(self, kind: &Kind) -> Result<bool, Failure> {
        if self.format != Format::Help {
            return Ok(false);
        }
        let mut table = plain_table();
        table.set_header(["FIELD", "TYPE", "MEANING"]);
        for (name, kind, meaning) in kind.fields {
            table.add_row([*name, *kind, *meaning]);
        }
        let mut out = io::stdout().lock();
        writeln!(out, "{}", text_of(table))?;
        writeln!(
            out,
            "\nschema version {SCHEMA_VERSION}; -o json prints a list as {{\"schema_version\": {SCHEMA_VERSION}, {:?}: […]}}",
            kind.many
        )?;
        Ok(true)
    }

    /// With `-o help`, prints the JSON fields and ends the command with exit code 0.
    pub(crate) fn explained(self, kind: &Kind) -> Result<(), Failure> {
        if self.explain(kind)? { Err(Failure::Told(0)) } else { Ok(()) }
    }

    /// Prints a view.
    pub(crate) fn show(self, view: View) -> Result<(), Failure> {
        debug_assert!(
            fields_are_documented(&view),
            "every JSON field of {} must be listed in its schema",
            view.kind.many
        );
        let mut out = io::stdout().lock();
        match self.format {
            Format::Table | Format::Wide => {
                let text = match view.detail {
                    Some(text) => text,
                    None => render(view.kind, &view.rows, self.format == Format::Wide),
                };
                writeln!(out, "{}", shown(&text, visible::text))?;
            }
            Format::Json => {
                let document = format!("{:#}", document(view.kind, view.rows, view.single));
                writeln!(out, "{}", shown(&document, visible::json))?;
            }
            Format::Yaml => {
                let document = to_yaml(&document(view.kind, view.rows, view.single));
                write!(out, "{}", shown(&document, visible::json))?;
            }
            Format::Ndjson => {
                for row in view.rows {
                    writeln!(out, "{}", shown(&row.json.to_string(), visible::json))?;
                }
            }
            Format::Name => {
                for row in view.rows {
                    writeln!(out, "{}", shown(&row.name, visible::line))?;
                }
            }
            Format::Value | Format::Help => {
                return Err(Failure::usage(
                    "-o value is supported only by consume",
                    "use table, wide, json, yaml, ndjson or name",
                ));
            }
        }
        out.flush()?;
        drop(out);
        if !self.quiet && matches!(self.format, Format::Table | Format::Wide) {
            for line in view.notes {
                terminal::note(&line);
            }
        }
        Ok(())
    }
}

/// Escapes control characters in untrusted text if standard output is a terminal. Otherwise returns the text
/// unchanged.
fn shown<'t>(text: &'t str, visible: impl Fn(&'t str) -> Cow<'t, str>) -> Cow<'t, str> {
    if io::stdout().is_terminal() { visible(text) } else { Cow::Borrowed(text) }
}

/// Joins the first `limit` names and appends the number of remaining ones.
pub(crate) fn first_of(names: &[String], most: usize, between: &str) -> String {
    let shown = names.get(..most).unwrap_or(names);
    match names.len() - shown.len() {
        0 => shown.join(between),
        more => format!("{} and {more} more", shown.join(between)),
    }
}

/// Returns the number of items to display: `terminal_limit` on a terminal, otherwise unlimited.
pub(crate) fn most(few: usize) -> usize {
    if io::stdout().is_terminal() { few } else { usize::MAX }
}

fn fields_are_documented(view: &View) -> bool {
    view.rows.iter().all(|row| match &row.json {
        Value::Object(map) => map.keys().all(|key| view.kind.fields.iter().any(|(name, ..)| name == key)),
        _ => false,
    })
}

fn document(kind: &Kind, rows: Vec<Row>, single: bool) -> Value {
    let mut items = rows.into_iter().map(|row| row.json);
    let mut document = match single {
        true => items.next().unwrap_or_default(),
        false => json!({ (kind.many): items.collect::<Value>() }),
    };
    extend(&mut document, json!({ "schema_version": SCHEMA_VERSION }));
    document
}

/// Renders a table with two spaces between columns. Cells wrap at the terminal's width and are never
/// truncated.
pub(crate) fn render(kind: &Kind, rows: &[Row], wide: bool) -> String {
    let columns: Vec<usize> = (0..kind.columns.len()).filter(|i| wide || !kind.columns[*i].wide).collect();
    let mut table = plain_table();
    table.set_header(columns.iter().map(|i| kind.columns[*i].title));
    for row in rows {
        let cells = columns.iter().map(|i| row.cells.get(*i).map_or("", String::as_str));
        table.add_row(cells.map(|cell| shown(cell, visible::line)));
    }
    for (position, i) in columns.iter().enumerate() {
        if kind.columns[*i].is_right()
            && let Some(column) = table.column_mut(position)
        {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    text_of(table)
}

fn plain_table() -> Table {
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    // A terminal can report a width of 0, as in scripts and containers. Wrapping would then leave one
    // character per line.
    if io::stdout().is_terminal() && table.width() != Some(0) {
        table.set_content_arrangement(ContentArrangement::Dynamic);
    }
    table
}

fn text_of(mut table: Table) -> String {
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIND: Kind = Kind {
        many: "things",
        columns: &[Column::text("NAME"), Column::number("SIZE"), Column::text("ID").wide()],
        fields: &[("name", "string", "what it is called"), ("size", "number", "how large it is")],
    };

    fn rows() -> Vec<Row> {
        [("a", 5), ("long name", 12_345)]
            .map(|(name, size)| Row {
                name: name.into(),
                cells: vec![name.into(), size.to_string(), "x".into()],
                json: json!({"name": name, "size": size}),
            })
            .into()
    }

    #[test]
    fn a_table_is_aligned_and_nothing_is_cut() {
        assert_eq!(render(&KIND, &rows(), false), "NAME        SIZE\na              5\nlong name  12345");
        assert!(render(&KIND, &rows(), true).starts_with("NAME        SIZE  ID\n"));
    }

    #[test]
    fn a_list_is_versioned_and_keyed_by_its_kind() {
        let list = document(&KIND, rows(), false);
        assert_eq!(list["schema_version"], 1);
        assert_eq!(list["things"][1]["name"], "long name");
        assert_eq!(document(&KIND, Vec::new(), false)["things"], json!([]));
    }

    #[test]
    fn one_thing_is_the_object_itself() {
        let one = document(&KIND, rows().into_iter().take(1).collect(), true);
        assert_eq!(one, json!({"name": "a", "size": 5, "schema_version": 1}));
    }

    #[test]
    fn quiet_means_names() {
        assert_eq!(Output::new(None, true).format, Format::Name);
        assert_eq!(Output::new(Some(Format::Json), true).format, Format::Json);
        assert!(!Output::new(Some(Format::Table), true).is_for_people());
    }
}
