//! Output schemas and rows. One schema per command derives the table from the JSON output and documents the
//! JSON fields for `-o help`.

use serde_json::{Value, json};

use crate::value_syntax::{format_count, format_duration_ms, format_size, time_text};

/// How a table column formats a JSON field.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CellFormat {
    /// The value as it is. Array items are joined with commas.
    Text,
    /// Like `Text`, but an empty string is shown as a dash.
    TextOrDash,
    /// Array items are joined with a comma and a space.
    List,
    /// A partition index with its topic, such as `orders/3`.
    TopicPartition,
    /// A Unix time in milliseconds, shown as a timestamp.
    Time,
    Number,
    /// A number, or `?` if it is unknown.
    NumberOrUnknown,
    /// A count in human-readable form, or `?` if it is unknown.
    Count,
    /// A size in bytes, shown with a unit.
    Size,
    /// A duration in milliseconds, shown with a unit.
    Duration,
    /// A lag in milliseconds. Zero is shown as a dash, and an unknown lag as `?`.
    Lag,
}

/// A column of a table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Column {
    pub(super) title: &'static str,
    pub(super) wide: bool,
    /// The JSON field that the column shows. Empty if the caller supplies the cell.
    field: &'static str,
    form: CellFormat,
}

impl Column {
    /// Creates a left-aligned text column.
    pub(crate) const fn text(title: &'static str) -> Self {
        Self { title, wide: false, field: "", form: CellFormat::Text }
    }

    /// Creates a right-aligned number column.
    pub(crate) const fn number(title: &'static str) -> Self {
        Self::text(title).form(CellFormat::Number)
    }

    /// Shows the column only with `-o wide`.
    pub(crate) const fn wide(self) -> Self {
        Self { wide: true, ..self }
    }

    pub(crate) const fn with_field(self, field: &'static str) -> Self {
        Self { field, ..self }
    }

    pub(crate) const fn form(self, form: CellFormat) -> Self {
        Self { form, ..self }
    }

    pub(super) fn is_right_aligned(&self) -> bool {
        !matches!(
            self.form,
            CellFormat::Text
                | CellFormat::TextOrDash
                | CellFormat::List
                | CellFormat::TopicPartition
                | CellFormat::Time
        )
    }

    /// Formats this column's cell for an item. A missing field is shown as a dash; a null field may be shown
    /// as unknown.
    fn cell(&self, item: &Value) -> String {
        let dash = || "-".to_owned();
        let Some(value) = item.get(self.field) else { return dash() };
        let unknown = || "?".to_owned();
        match self.form {
            CellFormat::Text | CellFormat::Number => format_value(value, ","),
            CellFormat::TextOrDash => {
                Some(format_value(value, ",")).filter(|text| !text.is_empty()).unwrap_or_else(dash)
            }
            CellFormat::List => format_value(value, ", "),
            CellFormat::TopicPartition => format!("{}/{value}", format_value(&item["topic"], "")),
            CellFormat::Time => value.as_i64().filter(|ms| *ms != 0).map_or_else(dash, time_text),
            CellFormat::NumberOrUnknown => value.as_u64().map_or_else(unknown, |number| number.to_string()),
            CellFormat::Count => value.as_u64().map_or_else(unknown, format_count),
            CellFormat::Size => value.as_u64().map_or_else(dash, format_size),
            CellFormat::Lag if value == 0 => dash(),
            CellFormat::Duration | CellFormat::Lag => value.as_u64().map_or_else(unknown, format_duration_ms),
        }
    }
}

fn format_value(value: &Value, separator: &str) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(flag) => if *flag { "yes" } else { "no" }.to_owned(),
        Value::Number(number) => number.to_string(),
        Value::String(text) => text.clone(),
        Value::Array(items) if items.is_empty() && separator == "," => "-".to_owned(),
        Value::Array(items) => {
            items.iter().map(|item| format_value(item, separator)).collect::<Vec<_>>().join(separator)
        }
        Value::Object(map) if map.is_empty() => "-".to_owned(),
        Value::Object(map) => {
            let entries =
                map.iter().map(|(name, value)| format!("{name}={}", format_value(value, separator)));
            entries.collect::<Vec<_>>().join(", ")
        }
    }
}

/// The output schema of a command: its table columns and its documented JSON fields.
#[derive(Debug)]
pub(crate) struct OutputSchema {
    /// The key of the item list in JSON output, such as `topics`.
    pub(crate) list_key: &'static str,
    pub(crate) columns: &'static [Column],
    /// The name, type and description of each JSON field.
    pub(crate) fields: &'static [(&'static str, &'static str, &'static str)],
}

/// Defines table columns. Each has an optional JSON field, a title, and a [`CellFormat`] if that is not
/// `Text`. In a [`kind`] that generates a row function, `= expr` supplies the cell instead of a field.
macro_rules! columns {
    (@own $row:ident $kind:ident
        $($($field:ident)? $title:literal $($form:ident)? $(+ $wide:ident)? $(= $own:expr)?),* $(,)?
    ) => {
        $row$($(.with_cells(&$kind, [($title, $own)]))?)*
    };
    ($($($field:ident)? $title:literal $($form:ident)? $(+ $wide:ident)? $(= $own:expr)?),* $(,)?) => {
        &[$($crate::output::Column::text($title)
            $(.with_field(stringify!($field)))?
            $(.form($crate::output::CellFormat::$form))?
            $(.$wide())?),*]
    };
}

/// Defines an [`OutputSchema`]: the list key, the [`columns`], and the type and description of each JSON
/// field.
///
/// If a function signature follows the columns, the macro also generates that function, which builds a
/// [`Row`]. Each field is then followed by its value; fields without one are added with [`Row::add`].
macro_rules! kind {
    (
        $(#[$about:meta])* $visible:vis $name:ident = $many:literal [$($columns:tt)*]
        $row:ident($($of:ident: $of_type:ty),*)
        $($field:ident: $type:literal, $meaning:literal $(= $value:expr)?;)*
    ) => {
        $crate::output::kind! {
            $(#[$about])* $visible $name = $many [$($columns)*]
            $($field: $type, $meaning;)*
        }

        $visible fn $row($($of: $of_type),*) -> $crate::output::Row {
            let mut json = serde_json::Map::new();
            $($(json.insert(stringify!($field).to_owned(), serde_json::json!($value));)?)*
            let row = $crate::output::Row::from_json(&$name, json.into());
            $crate::output::columns!(@own row $name $($columns)*)
        }
    };
    (
        $(#[$about:meta])* $visible:vis $name:ident = $many:literal [$($columns:tt)*]
        $($field:ident: $type:literal, $meaning:literal;)*
    ) => {
        $(#[$about])*
        $visible const $name: $crate::output::OutputSchema = $crate::output::OutputSchema {
            list_key: $many,
            columns: $crate::output::columns![$($columns)*],
            fields: &[$((stringify!($field), $type, $meaning)),*],
        };
    };
}

pub(crate) use {columns, kind};

/// One item of a command's output.
#[derive(Debug)]
pub(crate) struct Row {
    /// The name that `-o name` and `-q` print.
    pub(crate) name: String,
    /// The table cells, one per column.
    pub(crate) cells: Vec<String>,
    /// The JSON object.
    pub(crate) json: Value,
}

impl Row {
    /// Builds a row from a JSON object. The first cell becomes the row's name.
    pub(crate) fn from_json(schema: &OutputSchema, json: Value) -> Self {
        let cells: Vec<String> = schema.columns.iter().map(|column| column.cell(&json)).collect();
        let name = cells.first().filter(|name| *name != "-").cloned().unwrap_or_default();
        Self { name, cells, json }
    }

    /// Like [`Row::from_json`], but overrides the cells of some columns, identified by title.
    pub(crate) fn from_json_with_cells<const N: usize>(
        schema: &OutputSchema,
        json: Value,
        overrides: [(&str, String); N],
    ) -> Self {
        Self::from_json(schema, json).with_cells(schema, overrides)
    }

    /// Overrides the cells of some columns, identified by title.
    pub(crate) fn with_cells<const N: usize>(
        mut self,
        schema: &OutputSchema,
        overrides: [(&str, String); N],
    ) -> Self {
        for (title, text) in overrides {
            let index = schema.columns.iter().position(|column| column.title == title);
            debug_assert!(index.is_some(), "the schema of {} has no column {title}", schema.list_key);
            if let Some(cell) = index.and_then(|index| self.cells.get_mut(index)) {
                *cell = text;
            }
        }
        self
    }

    /// Builds a row without cells, for an item that is never shown in a table.
    pub(crate) fn without_cells(name: impl ToString, json: Value) -> Self {
        Self { name: name.to_string(), cells: Vec::new(), json }
    }

    /// Adds a field to the row's JSON object.
    pub(crate) fn add(&mut self, key: &str, value: Value) {
        merge_json(&mut self.json, json!({ key: value }));
    }
}

/// Copies the fields of the JSON object `more` into `object`.
pub(crate) fn merge_json(object: &mut Value, more: Value) {
    if let (Value::Object(object), Value::Object(more)) = (object, more) {
        object.extend(more);
    }
}
