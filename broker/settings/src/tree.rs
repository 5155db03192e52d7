//! Parses a configuration file into a tree that records the line and column of each key.
//!
//! The YAML parser also reads JSON, which for configuration files is a subset of YAML.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_saphyr::{Error, Spanned};

/// An untyped configuration value, before it is converted to the type of its key.
#[derive(Debug, Clone, PartialEq)]
pub enum Raw {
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
    List(Vec<Raw>),
    /// A mapping from keys to values.
    Map(Vec<Entry>),
}

/// A key-value pair of a mapping, with the key's position in the file.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The key.
    pub key: String,
    /// Line number of the key, starting at 1.
    pub line: u64,
    /// Column number of the key, starting at 1.
    pub column: u64,
    /// The key's value.
    pub value: Raw,
}

impl Raw {
    /// Returns true if the value is null or the string `none`.
    pub fn is_none(&self) -> bool {
        match self {
            Self::Null => true,
            Self::Text(text) => text == "none",
            _ => false,
        }
    }

    /// Names the value's type, for messages that must not reveal the value itself.
    pub fn kind(&self) -> &'static str {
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
            Self::Text(text) => format!("{:?}", shorten(text)),
            Self::Null | Self::List(_) | Self::Map(_) => self.kind().to_owned(),
        }
    }
}

fn shorten(text: &str) -> String {
    const SHOWN: usize = 60;
    if text.chars().count() <= SHOWN {
        return text.to_owned();
    }
    let mut short: String = text.chars().take(SHOWN).collect();
    short.push('…');
    short
}

/// A YAML syntax error and its position. The message may quote keys but never values, because any value could
/// be a secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Malformed {
    /// Line number, starting at 1, or 0 if the position is unknown.
    pub line: u64,
    /// Column number, starting at 1.
    pub column: u64,
    /// Description of the error.
    pub message: String,
}

impl From<Error> for Malformed {
    fn from(error: Error) -> Self {
        let (line, column) = error.location().map_or((0, 0), |at| (at.line(), at.column()));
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
pub fn lookalike(line: &str) -> Option<&'static str> {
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
fn explain(text: &str, malformed: Malformed) -> Malformed {
    let is_json = text.trim_start().starts_with(['{', '[']);
    let lines = || (1..).zip(text.lines());
    let is_indented_with_tab =
        |line: &str| line.trim_start_matches([' ', '\t']).len() < line.trim_start_matches(' ').len();
    // The parser may report the error one line away from the tab.
    let tab = lines()
        .take_while(|(number, _)| malformed.line == 0 || *number <= malformed.line + 1)
        .find(|(_, line)| !is_json && is_indented_with_tab(line) && !line.trim().is_empty());
    if let Some((line, text)) = tab {
        let column = text.find('\t').map_or(1, |at| at as u64 + 1);
        return Malformed {
            line,
            column,
            message: "line is indented with a tab; YAML allows only spaces".to_owned(),
        };
    }
    let line = lines().find(|(number, _)| *number == malformed.line).map_or("", |(_, line)| line);
    match lookalike(line) {
        Some(found) => Malformed { message: format!("line contains {found}"), ..malformed },
        None => malformed,
    }
}

/// Parses a configuration file. An empty file yields an empty mapping.
///
/// # Errors
/// Returns the position and cause if the text is not valid YAML.
pub fn parse(text: &str) -> Result<Raw, Malformed> {
    if text.lines().all(|line| line.trim().is_empty() || line.trim_start().starts_with('#')) {
        return Ok(Raw::Map(Vec::new()));
    }
    serde_saphyr::from_str::<Raw>(text).map_err(|error| explain(text, error.into()))
}

impl<'de> Deserialize<'de> for Raw {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RawVisitor)
    }
}

struct RawVisitor;

impl<'de> Visitor<'de> for RawVisitor {
    type Value = Raw;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a config value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Raw, E> {
        Ok(Raw::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Raw, E> {
        Ok(Raw::Int(i128::from(value)))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Raw, E> {
        Ok(Raw::Int(i128::from(value)))
    }

    fn visit_i128<E>(self, value: i128) -> Result<Raw, E> {
        Ok(Raw::Int(value))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Raw, E> {
        Ok(Raw::Float(value))
    }

    fn visit_str<E>(self, value: &str) -> Result<Raw, E> {
        Ok(Raw::Text(value.to_owned()))
    }

    fn visit_unit<E>(self) -> Result<Raw, E> {
        Ok(Raw::Null)
    }

    fn visit_none<E>(self) -> Result<Raw, E> {
        Ok(Raw::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Raw, D::Error> {
        Raw::deserialize(deserializer)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Raw, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = seq.next_element::<Raw>()? {
            items.push(item);
        }
        Ok(Raw::List(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Raw, A::Error> {
        let mut entries = Vec::new();
        while let Some(key) = map.next_key::<Spanned<String>>()? {
            let value = map.next_value::<Raw>()?;
            entries.push(Entry {
                line: key.referenced.line(),
                column: key.referenced.column(),
                key: key.value,
                value,
            });
        }
        Ok(Raw::Map(entries))
    }
}
