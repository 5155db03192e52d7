//! Parses a configuration file into a tree that records the line and column of each key.
//!
//! The YAML parser also reads JSON, which for configuration files is a subset of YAML.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{Error, Spanned};

/// An untyped configuration value, before it is converted to the type of its key.
#[derive(Debug, Clone, PartialEq)]
pub enum RawConfigValue {
    /// A null or missing value.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// An integer.
    Int(i128),
    /// A floating-point number.
    Float(f64),
    /// A string.
    Text(String),
    /// A sequence of values.
    List(Vec<RawConfigValue>),
    /// A mapping from keys to values.
    Map(Vec<PositionedMapEntry>),
}

/// A key-value pair of a mapping, with the key's position in the file.
#[derive(Debug, Clone, PartialEq)]
pub struct PositionedMapEntry {
    /// The key.
    pub key: String,
    /// Line number of the key, starting at 1.
    pub line: u64,
    /// Column number of the key, starting at 1.
    pub column: u64,
    /// The key's value.
    pub value: RawConfigValue,
}

impl RawConfigValue {
    /// Returns true if the value is null or the string `none`.
    pub fn is_none(&self) -> bool {
        match self {
            Self::Null => true,
            Self::Text(text) => text == "none",
            _ => false,
        }
    }

    /// Names the value's type, for messages that must not reveal the value itself.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "no value",
            Self::Bool(_) => "a boolean",
            Self::Int(_) | Self::Float(_) => "a number",
            Self::Text(_) => "a string",
            Self::List(_) => "a list",
            Self::Map(_) => "a section",
        }
    }

    /// Describes the value for an error message.
    pub fn describe(&self) -> String {
        match self {
            Self::Bool(value) => value.to_string(),
            Self::Int(number) => format!("the number {number}"),
            Self::Float(number) => format!("the number {number}"),
            Self::Text(text) => format!("{:?}", truncate(text)),
            Self::Null | Self::List(_) | Self::Map(_) => self.type_name().to_owned(),
        }
    }
}

fn truncate(text: &str) -> String {
    const MAX_CHARS: usize = 60;
    if text.chars().count() <= MAX_CHARS {
        return text.to_owned();
    }
    let mut short: String = text.chars().take(MAX_CHARS).collect();
    short.push('…');
    short
}

/// A YAML syntax error and its position. The message may quote keys but never values, because any value could
/// be a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyntaxError {
    /// Line number, starting at 1, or 0 if the position is unknown.
    pub line: u64,
    /// Column number, starting at 1.
    pub column: u64,
    /// Description of the error.
    pub message: String,
}

impl From<Error> for SyntaxError {
    fn from(error: Error) -> Self {
        let (line, column) = error.location().map_or((0, 0), |location| (location.line(), location.column()));
        let message = match error.without_snippet() {
            // These errors are safe to show: they state what the parser expected, and quote at most one
            // character or a key.
            Error::DuplicateMappingKey { key, .. } => match key {
                Some(key) => format!("{key} is set twice in one section"),
                None => "a key is set twice in one section".to_owned(),
            },
            Error::ExternalMessage { .. }
            | Error::MultipleDocuments { .. }
            | Error::UnknownAnchor { .. }
            | Error::Eof { .. }
            | Error::Budget { .. } => {
                let text = error.to_string();
                text.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned()
            }
            _ => "invalid YAML (put strings that contain special characters in quotes)".to_owned(),
        };
        Self { line, column, message }
    }
}

/// Finds a character that is invisible or easily mistaken for another, and returns a description of it.
///
/// Only the character is described, because the surrounding text may be a secret.
pub fn find_confusable_char(line: &str) -> Option<&'static str> {
    line.chars().find_map(|c| match c {
        '\u{201c}' | '\u{201d}' | '\u{201e}' | '\u{201f}' | '\u{2018}' | '\u{2019}' | '\u{201a}'
        | '\u{ab}' | '\u{bb}' => {
            Some("a typographic quote, as inserted by word processors; use \" or ' instead")
        }
        '\u{a0}' | '\u{2007}' | '\u{202f}' | '\u{3000}' => {
            Some("a non-ASCII space, possibly copied from a web page")
        }
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {
            Some("an invisible character, possibly copied from a web page")
        }
        '\u{ff1a}' => Some("a full-width colon, which YAML does not accept"),
        _ => None,
    })
}

/// Improves a syntax error that was caused by a tab or a confusable character. The parser itself only reports
/// what it expected.
fn refine_error(text: &str, syntax_error: SyntaxError) -> SyntaxError {
    let is_json = text.trim_start().starts_with(['{', '[']);
    let lines = || (1..).zip(text.lines());
    let is_indented_with_tab =
        |line: &str| line.trim_start_matches([' ', '\t']).len() < line.trim_start_matches(' ').len();
    // The parser may report the error one line away from the tab.
    let tab = lines()
        .take_while(|(number, _)| syntax_error.line == 0 || *number <= syntax_error.line + 1)
        .find(|(_, line)| !is_json && is_indented_with_tab(line) && !line.trim().is_empty());
    if let Some((line, text)) = tab {
        let column = text.find('\t').map_or(1, |index| index as u64 + 1);
        return SyntaxError {
            line,
            column,
            message: "line is indented with a tab; YAML allows only spaces".to_owned(),
        };
    }
    let line = lines().find(|(number, _)| *number == syntax_error.line).map_or("", |(_, line)| line);
    match find_confusable_char(line) {
        Some(found) => SyntaxError { message: format!("line contains {found}"), ..syntax_error },
        None => syntax_error,
    }
}

/// Parses a configuration file. An empty file yields an empty mapping.
///
/// # Errors
/// Returns the position and cause if the text is not valid YAML.
pub fn parse(text: &str) -> Result<RawConfigValue, SyntaxError> {
    if text.lines().all(|line| line.trim().is_empty() || line.trim_start().starts_with('#')) {
        return Ok(RawConfigValue::Map(Vec::new()));
    }
    serde_saphyr::from_str::<RawConfigValue>(text).map_err(|error| refine_error(text, error.into()))
}

impl<'de> Deserialize<'de> for RawConfigValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RawConfigValueVisitor)
    }
}

struct RawConfigValueVisitor;

impl<'de> Visitor<'de> for RawConfigValueVisitor {
    type Value = RawConfigValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a config value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<RawConfigValue, E> {
        Ok(RawConfigValue::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<RawConfigValue, E> {
        Ok(RawConfigValue::Int(i128::from(value)))
    }

    fn visit_u64<E>(self, value: u64) -> Result<RawConfigValue, E> {
        Ok(RawConfigValue::Int(i128::from(value)))
    }

    fn visit_i128<E>(self, value: i128) -> Result<RawConfigValue, E> {
        Ok(RawConfigValue::Int(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<RawConfigValue, E> {
        Ok(RawConfigValue::Float(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<RawConfigValue, E> {
        Ok(RawConfigValue::Text(value.to_owned()))
    }

    fn visit_unit<E>(self) -> Result<RawConfigValue, E> {
        Ok(RawConfigValue::Null)
    }

    fn visit_none<E>(self) -> Result<RawConfigValue, E> {
        Ok(RawConfigValue::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<RawConfigValue, D::Error> {
        RawConfigValue::deserialize(deserializer)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<RawConfigValue, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = seq.next_element::<RawConfigValue>()? {
            items.push(item);
        }
        Ok(RawConfigValue::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RawConfigValue, A::Error> {
        let mut entries = Vec::new();
        while let Some(key) = map.next_key::<Spanned<String>>()? {
            let value = map.next_value::<RawConfigValue>()?;
            entries.push(PositionedMapEntry {
                line: key.referenced.line(),
                column: key.referenced.column(),
                key: key.value,
                value,
            });
        }
        Ok(RawConfigValue::Map(entries))
    }
}
