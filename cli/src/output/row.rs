//! What a command shows of a thing: one description makes its tables out of its JSON, and explains that.

use serde_json::{Value, json};

use crate::convert::{count_text, duration_text, size_text, time_text};

/// How a column shows a field.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Form {
    /// As it is; several with commas.
    Text,
    /// As it is, and an empty text as a dash.
    Dash,
    /// Several with commas and spaces.
    List,
    /// `orders/3`, for the partition of a topic.
    Place,
    /// A time in ms since 1970.
    Time,
    Number,
    /// A number that may be unknown.
    Known,
    /// A number for people, which may be unknown.
    Count,
    /// Bytes.
    Size,
    /// A time that something took, in ms.
    Duration,
    /// How far something is behind, in ms; it may be unknown.
    Lag,
}

/// A column of a table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Column {
    pub(super) title: &'static str,
    pub(super) wide: bool,
    /// Empty if no field of the JSON has it.
    field: &'static str,
    form: Form,
}

impl Column {
    /// Text.
    pub(crate) const fn text(title: &'static str) -> Self {
        Self { title, wide: false, field: "", form: Form::Text }
    }

    /// A number.
    pub(crate) const fn number(title: &'static str) -> Self {
        Self::text(title).form(Form::Number)
    }

    /// Only with `-o wide`.
    pub(crate) const fn wide(self) -> Self {
        Self { wide: true, ..self }
    }

    pub(crate) const fn of(self, field: &'static str) -> Self {
        Self { field, ..self }
    }

    pub(crate) const fn form(self, form: Form) -> Self {
        Self { form, ..self }
    }

    pub(super) fn is_right(&self) -> bool {
        !matches!(self.form, Form::Text | Form::Dash | Form::List | Form::Place | Form::Time)
    }

    /// What it shows of a thing. A field that is not there says nothing; one that is null may be unknown.
    fn cell(&self, thing: &Value) -> String {
        let dash = || "-".to_owned();
        let Some(value) = thing.get(self.field) else { return dash() };
        let unknown = || "?".to_owned();
        match self.form {
            Form::Text | Form::Number => text(value, ","),
            Form::Dash => Some(text(value, ",")).filter(|text| !text.is_empty()).unwrap_or_else(dash),
            Form::List => text(value, ", "),
            Form::Place => format!("{}/{value}", text(&thing["topic"], "")),
            Form::Time => value.as_i64().filter(|ms| *ms != 0).map_or_else(dash, time_text),
            Form::Known => value.as_u64().map_or_else(unknown, |number| number.to_string()),
            Form::Count => value.as_u64().map_or_else(unknown, count_text),
            Form::Size => value.as_u64().map_or_else(dash, size_text),
            Form::Lag if value == 0 => dash(),
            Form::Duration | Form::Lag => value.as_u64().map_or_else(unknown, duration_text),
        }
    }
}

fn text(value: &Value, between: &str) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(is_so) => if *is_so { "yes" } else { "no" }.to_owned(),
        Value::Number(number) => number.to_string(),
        Value::String(text) => text.clone(),
        Value::Array(items) if items.is_empty() && between == "," => "-".to_owned(),
        Value::Array(items) => items.iter().map(|item| text(item, between)).collect::<Vec<_>>().join(between),
        Value::Object(map) if map.is_empty() => "-".to_owned(),
        Value::Object(map) => {
            let named = map.iter().map(|(name, value)| format!("{name}={}", text(value, between)));
            named.collect::<Vec<_>>().join(", ")
        }
    }
}

/// What a command shows: names, columns, and the fields of its JSON with their meaning.
#[derive(Debug)]
pub(crate) struct Kind {
    /// Key of the list in JSON.
    pub(crate) many: &'static str,
    pub(crate) columns: &'static [Column],
    /// Name, type, meaning.
    pub(crate) fields: &'static [(&'static str, &'static str, &'static str)],
}

/// Columns of a table: the field that each shows, if one does, its title, and its [`Form`] if that is not `Text`. For a [`kind`] that
/// makes rows, what the column shows instead of a field.
macro_rules! columns {
    (@own $row:ident $kind:ident
        $($($field:ident)? $title:literal $($form:ident)? $(+ $wide:ident)? $(= $own:expr)?),* $(,)?
    ) => {
        $row$($(.with_cells(&$kind, [($title, $own)]))?)*
    };
    ($($($field:ident)? $title:literal $($form:ident)? $(+ $wide:ident)? $(= $own:expr)?),* $(,)?) => {
        &[$($crate::output::Column::text($title)
            $(.with_field(stringify!($field)))?
            $(.form($crate::output::Form::$form))?
            $(.$wide())?),*]
    };
}

/// A [`Kind`]: the name of many, the [`columns`], and each field of the JSON with its type and meaning.
///
/// With the head of a function behind the columns there is one that makes a [`Row`]. Fields are followed by their values then; those
/// without one come by [`Row::add`].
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
        $visible const $name: $crate::output::Kind = $crate::output::Kind {
            many: $many,
            columns: $crate::output::columns![$($columns)*],
            fields: &[$((stringify!($field), $type, $meaning)),*],
        };
    };
}

pub(crate) use {columns, kind};

/// One thing shown.
#[derive(Debug)]
pub(crate) struct Row {
    /// For `-o name` and `-q`.
    pub(crate) name: String,
    /// One for each column.
    pub(crate) cells: Vec<String>,
    /// The JSON object.
    pub(crate) json: Value,
}

impl Row {
    /// A thing as its JSON says it, called by what stands in the first column.
    pub(crate) fn of(kind: &Kind, json: Value) -> Self {
        let cells: Vec<String> = kind.columns.iter().map(|column| column.cell(&json)).collect();
        let name = cells.first().filter(|name| *name != "-").cloned().unwrap_or_default();
        Self { name, cells, json }
    }

    /// The same, but for what some columns show, by their titles.
    pub(crate) fn with<const N: usize>(kind: &Kind, json: Value, own: [(&str, String); N]) -> Self {
        Self::of(kind, json).but(kind, own)
    }

    /// Shows something else in some columns, by their titles.
    pub(crate) fn but<const N: usize>(mut self, kind: &Kind, own: [(&str, String); N]) -> Self {
        for (title, text) in own {
            let at = kind.columns.iter().position(|column| column.title == title);
            debug_assert!(at.is_some(), "the schema of {} has no column {title}", kind.many);
            if let Some(cell) = at.and_then(|at| self.cells.get_mut(at)) {
                *cell = text;
            }
        }
        self
    }

    /// A thing that is never in a table, only in sentences.
    pub(crate) fn called(name: impl ToString, json: Value) -> Self {
        Self { name: name.to_string(), cells: Vec::new(), json }
    }

    /// Puts a field into its JSON.
    pub(crate) fn add(&mut self, key: &str, value: Value) {
        extend(&mut self.json, json!({ key: value }));
    }
}

/// Puts the fields of another JSON object into this one.
pub(crate) fn extend(object: &mut Value, more: Value) {
    if let (Value::Object(object), Value::Object(more)) = (object, more) {
        object.extend(more);
    }
}
