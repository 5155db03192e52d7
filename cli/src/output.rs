//! Output formats (`-o`). A command builds a [`CommandOutput`], and this module prints it in the selected format.

mod deprecated_fields;
mod row_schema;

use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use clap::ValueEnum;
use comfy_table::{CellAlignment, ContentArrangement, Table};
use serde_json::{Value, json};

pub(crate) use self::deprecated_fields::add_standard_names;
use self::deprecated_fields::{LIST_KEY, standard_name};
pub(crate) use self::row_schema::{CellFormat, Column, OutputSchema, Row, columns, kind, merge_json};
use crate::exit_codes::CommandFailure;
use crate::stderr_messages;
use crate::terminal_escaping;
use crate::yaml_output::to_yaml;

/// Schema version of the `-o json|yaml|ndjson` output. Increment it when a field is removed or changes its
/// meaning.
const SCHEMA_VERSION: u32 = 1;

/// The values of `-o`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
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
pub(crate) struct CommandOutput {
    schema: &'static OutputSchema,
    rows: Vec<Row>,
    single: bool,
    detail: Option<String>,
    notes: Vec<String>,
}

impl CommandOutput {
    /// A list of items.
    pub(crate) fn list(schema: &'static OutputSchema, rows: Vec<Row>) -> Self {
        Self { schema, rows, single: false, detail: None, notes: Vec::new() }
    }

    /// A single item. Its JSON output is the object itself, without a list around it.
    pub(crate) fn single(schema: &'static OutputSchema, row: Row) -> Self {
        Self { single: true, ..Self::list(schema, vec![row]) }
    }

    /// Items that were requested by name: a single item if there is exactly one, otherwise a list.
    pub(crate) fn single_or_list(schema: &'static OutputSchema, rows: Vec<Row>) -> Self {
        Self { single: rows.len() == 1, ..Self::list(schema, rows) }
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
    pub(crate) fn note_if_empty(self, line: &str) -> Self {
        let is_empty = self.rows.is_empty();
        self.note_if(is_empty, line)
    }

    /// Adds a note that suggests the next command or, after a dry run, says that nothing was done. `verb` is
    /// a past participle such as "changed".
    pub(crate) fn suggest_next(self, verb: &str, dry_run: bool, command: impl Display) -> Self {
        self.note(match dry_run {
            true => format!("nothing was {verb}; run the command without --dry-run to apply it"),
            false => format!("next: {command}"),
        })
    }
}

/// Prints views in the selected output format.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OutputPrinter {
    format: OutputFormat,
    quiet: bool,
}

impl OutputPrinter {
    pub(crate) fn new(format: Option<OutputFormat>, quiet: bool) -> Self {
        let default = if quiet { OutputFormat::Name } else { OutputFormat::Table };
        Self { format: format.unwrap_or(default), quiet }
    }

    /// Returns true if the output is a human-readable table with notes.
    pub(crate) fn is_human_readable(self) -> bool {
        !self.quiet && matches!(self.format, OutputFormat::Table | OutputFormat::Wide)
    }

    /// Returns true if each item is one independent line, so that a list can be printed in parts.
    pub(crate) fn is_line_oriented(self) -> bool {
        matches!(self.format, OutputFormat::Ndjson | OutputFormat::Name)
    }

    /// With `-o help`, prints the JSON fields and returns true. The command must then do nothing else.
    pub(crate) fn print_field_help(self, schema: &OutputSchema) -> Result<bool, CommandFailure> {
        if self.format != OutputFormat::Help {
            return Ok(false);
        }
        let mut table = plain_table();
        table.set_header(["FIELD", "TYPE", "MEANING"]);
        for (name, field_type, description) in schema.fields {
            let standard = standard_name(schema.list_key, name);
            table.add_row([standard.unwrap_or(name), *field_type, *description]);
            if let Some(standard) = standard {
                table.add_row([*name, *field_type, format!("deprecated: use {standard}").as_str()]);
            }
        }
        let mut out = io::stdout().lock();
        writeln!(out, "{}", table_to_string(table))?;
        writeln!(
            out,
            "\nschema version {SCHEMA_VERSION}; -o json prints a list as {{\"schema_version\": {SCHEMA_VERSION}, {:?}: […]}}",
            schema.list_key
        )?;
        if let Some(standard) = standard_name(LIST_KEY, schema.list_key) {
            writeln!(out, "the key {} is deprecated: use {standard}", schema.list_key)?;
        }
        Ok(true)
    }

    /// With `-o help`, prints the JSON fields and ends the command with exit code 0.
    pub(crate) fn exit_if_field_help(self, schema: &OutputSchema) -> Result<(), CommandFailure> {
        if self.print_field_help(schema)? { Err(CommandFailure::Reported(0)) } else { Ok(()) }
    }

    /// Prints a view.
    pub(crate) fn show(self, mut view: CommandOutput) -> Result<(), CommandFailure> {
        debug_assert!(
            fields_are_documented(&view),
            "every JSON field of {} must be listed in its schema",
            view.schema.list_key
        );
        view.rows.iter_mut().for_each(|row| add_standard_names(view.schema.list_key, &mut row.json));
        let mut out = io::stdout().lock();
        match self.format {
            OutputFormat::Table | OutputFormat::Wide => {
                let text = match view.detail {
                    Some(text) => text,
                    None => render(view.schema, &view.rows, self.format == OutputFormat::Wide),
                };
                writeln!(out, "{}", sanitize_for_stdout(&text, terminal_escaping::escape_text))?;
            }
            OutputFormat::Json => {
                let document = format!("{:#}", to_document(view.schema, view.rows, view.single));
                writeln!(out, "{}", sanitize_for_stdout(&document, terminal_escaping::escape_json))?;
            }
            OutputFormat::Yaml => {
                let document = to_yaml(&to_document(view.schema, view.rows, view.single));
                write!(out, "{}", sanitize_for_stdout(&document, terminal_escaping::escape_json))?;
            }
            OutputFormat::Ndjson => {
                for row in view.rows {
                    writeln!(
                        out,
                        "{}",
                        sanitize_for_stdout(&row.json.to_string(), terminal_escaping::escape_json)
                    )?;
                }
            }
            OutputFormat::Name => {
                for row in view.rows {
                    writeln!(out, "{}", sanitize_for_stdout(&row.name, terminal_escaping::escape_line))?;
                }
            }
            OutputFormat::Value | OutputFormat::Help => {
                return Err(CommandFailure::usage(
                    "-o value is supported only by consume and get",
                    "use table, wide, json, yaml, ndjson or name",
                ));
            }
        }
        out.flush()?;
        drop(out);
        if !self.quiet && matches!(self.format, OutputFormat::Table | OutputFormat::Wide) {
            for line in view.notes {
                stderr_messages::note(&line);
            }
        }
        Ok(())
    }
}

/// Escapes control characters in untrusted text if standard output is a terminal. Otherwise returns the text
/// unchanged.
pub(crate) fn sanitize_for_stdout<'t>(
    text: &'t str,
    escape: impl Fn(&'t str) -> Cow<'t, str>,
) -> Cow<'t, str> {
    if io::stdout().is_terminal() { escape(text) } else { Cow::Borrowed(text) }
}

/// Joins the first `limit` names and appends the number of remaining ones.
pub(crate) fn join_truncated(names: &[String], limit: usize, separator: &str) -> String {
    let listed = names.get(..limit).unwrap_or(names);
    match names.len() - listed.len() {
        0 => listed.join(separator),
        more => format!("{} and {more} more", listed.join(separator)),
    }
}

/// Returns the number of items to display: `terminal_limit` on a terminal, otherwise unlimited.
pub(crate) fn display_limit(terminal_limit: usize) -> usize {
    if io::stdout().is_terminal() { terminal_limit } else { usize::MAX }
}

fn fields_are_documented(view: &CommandOutput) -> bool {
    view.rows.iter().all(|row| match &row.json {
        Value::Object(map) => map.keys().all(|key| view.schema.fields.iter().any(|(name, ..)| name == key)),
        _ => false,
    })
}

fn to_document(schema: &OutputSchema, rows: Vec<Row>, single: bool) -> Value {
    let mut items = rows.into_iter().map(|row| row.json);
    let mut document = match single {
        true => items.next().unwrap_or_default(),
        false => json!({ (schema.list_key): items.collect::<Value>() }),
    };
    if !single {
        add_standard_names(LIST_KEY, &mut document);
    }
    merge_json(&mut document, json!({ "schema_version": SCHEMA_VERSION }));
    document
}

/// Renders a table with two spaces between columns. Cells wrap at the terminal's width and are never
/// truncated.
pub(crate) fn render(schema: &OutputSchema, rows: &[Row], wide: bool) -> String {
    let columns: Vec<usize> =
        (0..schema.columns.len()).filter(|i| wide || !schema.columns[*i].wide).collect();
    let mut table = plain_table();
    table.set_header(columns.iter().map(|i| schema.columns[*i].title));
    for row in rows {
        let cells = columns.iter().map(|i| row.cells.get(*i).map_or("", String::as_str));
        table.add_row(cells.map(|cell| sanitize_for_stdout(cell, terminal_escaping::escape_line)));
    }
    for (position, i) in columns.iter().enumerate() {
        if schema.columns[*i].is_right_aligned()
            && let Some(column) = table.column_mut(position)
        {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table_to_string(table)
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

fn table_to_string(mut table: Table) -> String {
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEMA: OutputSchema = OutputSchema {
        list_key: "things",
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
    fn table_is_aligned_and_not_truncated() {
        assert_eq!(render(&SCHEMA, &rows(), false), "NAME        SIZE\na              5\nlong name  12345");
        assert!(render(&SCHEMA, &rows(), true).starts_with("NAME        SIZE  ID\n"));
    }

    #[test]
    fn json_list_has_schema_version_and_list_key() {
        let list = to_document(&SCHEMA, rows(), false);
        assert_eq!(list["schema_version"], 1);
        assert_eq!(list["things"][1]["name"], "long name");
        assert_eq!(to_document(&SCHEMA, Vec::new(), false)["things"], json!([]));
    }

    #[test]
    fn single_item_is_a_bare_json_object() {
        let output = to_document(&SCHEMA, rows().into_iter().take(1).collect(), true);
        assert_eq!(output, json!({"name": "a", "size": 5, "schema_version": 1}));
    }

    #[test]
    fn quiet_defaults_to_name_format() {
        assert_eq!(OutputPrinter::new(None, true).format, OutputFormat::Name);
        assert_eq!(OutputPrinter::new(Some(OutputFormat::Json), true).format, OutputFormat::Json);
        assert!(!OutputPrinter::new(Some(OutputFormat::Table), true).is_human_readable());
    }
}
