//! Selects the input format of `produce` and builds the parser that splits the input into records.

use std::fmt::Display;
use std::path::Path;

use plain_text::Decoder;

use super::args::{InputArgs, InputFormat};
use crate::args::Produce;
use crate::convert::word;
use crate::exit::Failure;
use crate::input::columns::Columns;
use crate::input::csv::Csv;
use crate::input::piece::Fault;
use crate::input::split::Splitter;
use crate::input::text::{Text, TextLines, unnamed_lines};
use crate::input::{Cut, json};

/// Returns the effective input format. An empty delimiter makes the whole input one record.
pub(super) fn chosen(args: &Produce) -> InputFormat {
    match (args.input.format, &args.delimiter) {
        (None | Some(InputFormat::Lines), Some(delimiter)) if delimiter.is_empty() => InputFormat::Whole,
        (format, _) => format.unwrap_or(InputFormat::Lines),
    }
}

/// Builds the parser that splits the input into records.
///
/// # Errors
/// Fails if a flag does not apply to the selected format.
pub(super) fn cut(args: &Produce) -> Result<Cut, Failure> {
    check(args)?;
    let (input, first, keep_empty) = (&args.input, args.input.start_at, args.keep_empty);
    let lines = TextLines::new(first, keep_empty);
    Ok(match chosen(args) {
        InputFormat::Lines => {
            let delimiter = args.delimiter.clone().unwrap_or_else(|| b"\n".to_vec());
            let bytes = Splitter::new(delimiter, keep_empty).starting_at(first);
            if input.format.is_some() || args.delimiter.is_some() {
                return Ok(Box::new(|source| bytes.cut(source)));
            }
            Box::new(|source| unnamed_lines(source, bytes, lines))
        }
        InputFormat::Whole => Box::new(move |source| Splitter::new(Vec::new(), keep_empty).cut(source)),
        InputFormat::Text => {
            let decoder = decoder(input)?;
            Box::new(|source| lines.cut(Text::new(source, decoder)))
        }
        InputFormat::Json => {
            let decoder = decoder(input)?;
            Box::new(move |source| json::cut(Text::new(source, decoder), first))
        }
        InputFormat::Csv => {
            let csv = Csv::new(input.columns.clone(), separator(input)?, keep_empty).starting_at(first);
            let decoder = decoder(input)?;
            Box::new(|source| csv.cut(Text::new(source, decoder)))
        }
    })
}

/// Rejects flags that would have no effect with the selected format.
fn check(args: &Produce) -> Result<(), Failure> {
    use InputFormat::{Csv, Json, Lines, Text, Whole};
    let input = &args.input;
    let of_csv = input.separator.is_some() || input.columns != Columns::default();
    let rules: [(&str, bool, &[InputFormat]); 6] = [
        ("--delimiter", args.delimiter.as_ref().is_some_and(|delimiter| !delimiter.is_empty()), &[Lines]),
        ("--delimiter ''", args.delimiter.as_ref().is_some_and(Vec::is_empty), &[Lines, Whole]),
        ("--encoding", input.encoding.is_some(), &[Text, Csv, Json]),
        ("--separator and --…-column", of_csv, &[Csv]),
        (
            "--key-separator and --key-field",
            args.key_separator.is_some() || args.key_field.is_some(),
            &[Lines, Text, Whole],
        ),
        ("--start-at", input.start_at > 1, &[Lines, Text, Csv, Json]),
    ];
    let format = chosen(args);
    for (flags, is_used, formats) in rules {
        if is_used && !formats.contains(&format) {
            let names: Vec<String> = formats.iter().copied().map(word).collect();
            return Err(Failure::usage(
                format!("{flags} cannot be used with --format {}", word(format)),
                format!("use --format {}", names.join(" or ")),
            ));
        }
    }
    if args.key.is_some() && input.columns.key.is_some() {
        return Err(Failure::usage("--key and --key-column cannot be used together", "omit one of them"));
    }
    Ok(())
}

fn decoder(input: &InputArgs) -> Result<Decoder, Failure> {
    let Some(name) = &input.encoding else { return Ok(Decoder::new()) };
    Decoder::named(name).ok_or_else(|| {
        Failure::usage(
            format!("unknown encoding {name:?}"),
            "for example windows-1252, iso-8859-15, utf-16le, shift_jis, gb18030",
        )
    })
}

fn separator(input: &InputArgs) -> Result<Option<char>, Failure> {
    let Some(text) = &input.separator else { return Ok(None) };
    let text = if matches!(text.as_str(), "\\t" | "tab") { "\t" } else { text };
    let mut letters = text.chars();
    match (letters.next(), letters.next()) {
        (Some(separator), None) if !matches!(separator, '"' | '\n' | '\r') => Ok(Some(separator)),
        _ => Err(Failure::usage(
            format!("invalid column separator {text:?}"),
            "use a single character, for example ; or \\t",
        )),
    }
}

/// Formats locations in the input (file, line or record number) for error messages.
#[derive(Debug, Clone)]
pub(super) struct Input {
    /// The input file, or `None` for standard input.
    file: Option<String>,
    format: InputFormat,
    /// True if record numbers are line numbers.
    is_by_line: bool,
}

impl Input {
    pub(super) fn of(args: &Produce) -> Self {
        let file = args.file.as_deref().filter(|path| *path != Path::new("-"));
        let format = chosen(args);
        let is_by_line = match format {
            InputFormat::Lines => args.delimiter.as_deref().is_none_or(|delimiter| delimiter == b"\n"),
            InputFormat::Whole => false,
            _ => true,
        };
        Self { file: file.map(|path| path.display().to_string()), format, is_by_line }
    }

    /// Returns the unit in which input positions are counted: "record" or "line".
    pub(super) fn unit(&self) -> &'static str {
        if matches!(self.format, InputFormat::Lines | InputFormat::Whole) { "record" } else { "line" }
    }

    /// Prefixes `message` with the location of record `number`.
    pub(super) fn about(&self, number: u64, message: impl Display) -> String {
        match &self.file {
            Some(file) if self.is_by_line => format!("{file}:{number}: {message}"),
            Some(file) if self.format == InputFormat::Whole => format!("{file}: {message}"),
            Some(file) => format!("{file}, record {number}: {message}"),
            None => format!("{} {number}: {message}", self.unit()),
        }
    }

    /// Formats an input error with its line and, if known, its column.
    pub(super) fn told(&self, fault: &Fault) -> String {
        let message = &fault.error.message;
        match (&self.file, fault.column) {
            (_, 0) => self.about(fault.line, message),
            (Some(file), column) => format!("{file}:{}:{column}: {message}", fault.line),
            (None, column) => format!("line {}, column {column}: {message}", fault.line),
        }
    }
}
