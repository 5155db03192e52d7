//! Selects the input format of `produce` and builds the parser that splits the input into records.

use std::fmt::Display;
use std::path::Path;

use text_encoding::CharsetDecoder;

use super::args::ProduceArgs;
use super::record_args::{InputFormat, InputFormatArgs};
use crate::exit_codes::CommandFailure;
use crate::input::charset_reader::CharsetDecodingReader;
use crate::input::csv::CsvParser;
use crate::input::csv_column_mapping::CsvColumnArgs;
use crate::input::delimiter_splitter::DelimiterSplitter;
use crate::input::input_record::InputError;
use crate::input::text_lines::{LineParser, parse_default_format};
use crate::input::{InputParser, json};
use crate::value_syntax::value_name;

/// Returns the effective input format. An empty delimiter makes the whole input one record.
pub(super) fn effective_format(args: &ProduceArgs) -> InputFormat {
    match (args.input.format, &args.delimiter) {
        (None | Some(InputFormat::Lines), Some(delimiter)) if delimiter.is_empty() => InputFormat::Whole,
        (format, _) => format.unwrap_or(InputFormat::Lines),
    }
}

/// Builds the parser that splits the input into records.
///
/// # Errors
/// Fails if a flag does not apply to the selected format.
pub(super) fn build_parser(args: &ProduceArgs) -> Result<InputParser, CommandFailure> {
    validate_flags(args)?;
    let (input, start_at, keep_empty) = (&args.input, args.input.start_at, args.keep_empty);
    let lines = LineParser::new(start_at, keep_empty);
    Ok(match effective_format(args) {
        InputFormat::Lines => {
            let delimiter = args.delimiter.clone().unwrap_or_else(|| b"\n".to_vec());
            let splitter = DelimiterSplitter::new(delimiter, keep_empty).starting_at(start_at);
            if input.format.is_some() || args.delimiter.is_some() {
                return Ok(Box::new(|source| splitter.parse(source)));
            }
            Box::new(|source| parse_default_format(source, splitter, lines))
        }
        InputFormat::Whole => {
            Box::new(move |source| DelimiterSplitter::new(Vec::new(), keep_empty).parse(source))
        }
        InputFormat::Text => {
            let decoder = build_decoder(input)?;
            Box::new(|source| lines.parse(CharsetDecodingReader::new(source, decoder)))
        }
        InputFormat::Json => {
            let decoder = build_decoder(input)?;
            Box::new(move |source| json::parse(CharsetDecodingReader::new(source, decoder), start_at))
        }
        InputFormat::Csv => {
            let csv = CsvParser::new(input.columns.clone(), parse_separator(input)?, keep_empty)
                .starting_at(start_at);
            let decoder = build_decoder(input)?;
            Box::new(|source| csv.parse(CharsetDecodingReader::new(source, decoder)))
        }
    })
}

/// Rejects flags that would have no effect with the selected format.
fn validate_flags(args: &ProduceArgs) -> Result<(), CommandFailure> {
    use InputFormat::{Csv, Json, Lines, Text, Whole};
    let input = &args.input;
    let has_csv_flags = input.separator.is_some() || input.columns != CsvColumnArgs::default();
    let rules: [(&str, bool, &[InputFormat]); 6] = [
        ("--delimiter", args.delimiter.as_ref().is_some_and(|delimiter| !delimiter.is_empty()), &[Lines]),
        ("--delimiter ''", args.delimiter.as_ref().is_some_and(Vec::is_empty), &[Lines, Whole]),
        ("--encoding", input.encoding.is_some(), &[Text, Csv, Json]),
        ("--separator and --…-column", has_csv_flags, &[Csv]),
        (
            "--key-separator and --key-field",
            args.key_separator.is_some() || args.key_field.is_some(),
            &[Lines, Text, Whole],
        ),
        ("--start-at", input.start_at > 1, &[Lines, Text, Csv, Json]),
    ];
    let format = effective_format(args);
    for (flags, is_used, formats) in rules {
        if is_used && !formats.contains(&format) {
            let names: Vec<String> = formats.iter().copied().map(value_name).collect();
            return Err(CommandFailure::usage(
                format!("{flags} cannot be used with --format {}", value_name(format)),
                format!("use --format {}", names.join(" or ")),
            ));
        }
    }
    if args.key.is_some() && input.columns.key.is_some() {
        return Err(CommandFailure::usage(
            "--key and --key-column cannot be used together",
            "omit one of them",
        ));
    }
    Ok(())
}

fn build_decoder(input: &InputFormatArgs) -> Result<CharsetDecoder, CommandFailure> {
    let Some(name) = &input.encoding else { return Ok(CharsetDecoder::new()) };
    CharsetDecoder::for_label(name).ok_or_else(|| {
        CommandFailure::usage(
            format!("unknown encoding {name:?}"),
            "for example windows-1252, iso-8859-15, utf-16le, shift_jis, gb18030",
        )
    })
}

fn parse_separator(input: &InputFormatArgs) -> Result<Option<char>, CommandFailure> {
    let Some(text) = &input.separator else { return Ok(None) };
    let text = if matches!(text.as_str(), "\\t" | "tab") { "\t" } else { text };
    let mut chars = text.chars();
    match (chars.next(), chars.next()) {
        (Some(separator), None) if !matches!(separator, '"' | '\n' | '\r') => Ok(Some(separator)),
        _ => Err(CommandFailure::usage(
            format!("invalid column separator {text:?}"),
            "use a single character, for example ; or \\t",
        )),
    }
}

/// Formats locations in the input (file, line or record number) for error messages.
#[derive(Debug, Clone)]
pub(super) struct InputLocationFormatter {
    /// The input file, or `None` for standard input.
    file: Option<String>,
    format: InputFormat,
    /// True if record numbers are line numbers.
    is_by_line: bool,
}

impl InputLocationFormatter {
    pub(super) fn new(args: &ProduceArgs) -> Self {
        let file = args.file.as_deref().filter(|path| *path != Path::new("-"));
        let format = effective_format(args);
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
    pub(super) fn locate_message(&self, number: u64, message: impl Display) -> String {
        match &self.file {
            Some(file) if self.is_by_line => format!("{file}:{number}: {message}"),
            Some(file) if self.format == InputFormat::Whole => format!("{file}: {message}"),
            Some(file) => format!("{file}, record {number}: {message}"),
            None => format!("{} {number}: {message}", self.unit()),
        }
    }

    /// Formats an input error with its line and, if known, its column.
    pub(super) fn format_error(&self, input_error: &InputError) -> String {
        let message = &input_error.error.message;
        match (&self.file, input_error.column) {
            (_, 0) => self.locate_message(input_error.line, message),
            (Some(file), column) => format!("{file}:{}:{column}: {message}", input_error.line),
            (None, column) => format!("line {}, column {column}: {message}", input_error.line),
        }
    }
}
