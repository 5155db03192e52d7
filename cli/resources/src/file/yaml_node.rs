//! Builds a tree from the YAML parser's events.
//!
//! Deserializing with serde would lose the spelling of scalars such as `1.10`, and its errors quote values, which
//! can be secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

/// Maximum size of a file with its aliases expanded. A node counts as its text plus [`NODE_BYTES`].
const EXPANDED_BYTES_MAX: usize = 128 << 20;
const NODE_BYTES: usize = 64;
const DEPTH_MAX: usize = 32;
const SCHEDULE_HINT: &str = "quote the schedule, as in `schedule: \"*/5 * * * *\"`";

/// A problem in a file. It never contains a value that can be a secret.
#[derive(Debug)]
pub(super) struct LineError {
    pub(super) line: usize,
    pub(super) message: String,
}

/// A value with its line. Aliases share the contents of their anchor.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) line: usize,
    pub(super) value: NodeValue,
}

#[derive(Clone)]
pub(super) enum NodeValue {
    Null,
    Scalar(Rc<str>),
    List(Rc<[Node]>),
    /// The keys are distinct scalars, and merge keys are resolved.
    Map(Rc<[(Node, Node)]>),
}

impl Node {
    pub(super) fn error(&self, message: impl Into<String>) -> LineError {
        LineError { line: self.line, message: message.into() }
    }

    pub(super) fn text(&self) -> Result<&str, LineError> {
        match &self.value {
            NodeValue::Scalar(text) => Ok(text),
            NodeValue::Null => Err(self.error("the value is missing")),
            _ => Err(self.error("expected a single value")),
        }
    }

    pub(super) fn entries(&self) -> Result<&[(Node, Node)], LineError> {
        match &self.value {
            NodeValue::Map(entries) => Ok(entries),
            NodeValue::Null => Ok(&[]),
            _ => Err(self.error("expected a mapping of the form `key: value`")),
        }
    }
}

/// Parses all documents of a YAML or JSON text.
pub(super) fn parse_documents(text: &str) -> Result<Vec<Node>, LineError> {
    let escaped = escape_json(text);
    let events = Parser::new_from_str(escaped.as_deref().unwrap_or(text)).map(|parsed| match parsed {
        Ok((event, span)) => Ok((event, span.start.line())),
        Err(error) => {
            let line = error.marker().line();
            let source = text.lines().nth(line.saturating_sub(1)).unwrap_or_default();
            let hint = quoting_hint(source, error.marker().col()).unwrap_or_default();
            Err(LineError { line, message: format!("invalid YAML: {}{hint}", error.info()) })
        }
    });
    TreeBuilder { events, anchors: BTreeMap::new(), expanded_bytes: 0 }.read_nodes(0)
}

/// The end of the message for a syntax error at a value that starts with a character that YAML reserves.
fn quoting_hint(line: &str, column: usize) -> Option<String> {
    if line.split_once("schedule:").is_some_and(|(_, value)| value.trim_start().starts_with(['*', '@'])) {
        return Some(format!("; {SCHEDULE_HINT}"));
    }
    matches!(line.chars().nth(column)?, '*' | '@' | '%' | '`')
        .then(|| "; quote a value that starts with *, @, % or a backtick".to_owned())
}

/// Rejects `{topic: t, schedule: 0 9,17 * * *}`, in which the comma starts a key without a value.
fn reject_split_schedule(entries: &[(Node, Node)]) -> Result<(), LineError> {
    let position = |name: &str| entries.iter().position(|(key, _)| key.text().is_ok_and(|key| key == name));
    if let Some((key, value)) = position("topic").and(position("schedule")).and_then(|at| entries.get(at + 1))
        && matches!(value.value, NodeValue::Null)
        && key.text()?.starts_with(|first: char| first.is_ascii_digit() || first.is_ascii_uppercase())
    {
        return Err(key.error(format!("a comma ends a value inside braces; {SCHEDULE_HINT}")));
    }
    Ok(())
}

/// Escapes the characters that JSON allows in strings but the YAML parser does not. Returns `None` if `text` has
/// none, or is not JSON.
fn escape_json(text: &str) -> Option<String> {
    let is_special = |c: char| matches!(c, '\u{7f}'..='\u{9f}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}');
    let escape = |c: char| if is_special(c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
    let is_needed = text.contains(is_special) && serde_json::from_str::<serde_json::Value>(text).is_ok();
    is_needed.then(|| text.chars().map(escape).collect())
}

struct TreeBuilder<I> {
    events: I,
    /// The node and expanded size of each completed anchor.
    anchors: BTreeMap<usize, (Node, usize)>,
    expanded_bytes: usize,
}

impl<'a, I: Iterator<Item = Result<(Event<'a>, usize), LineError>>> TreeBuilder<I> {
    /// Reads the nodes up to the end of the current collection, or of the input.
    fn read_nodes(&mut self, depth: usize) -> Result<Vec<Node>, LineError> {
        let mut nodes = Vec::new();
        while let Some((event, line)) = self.events.next().transpose()? {
            let error = |message: &str| LineError { line, message: message.to_owned() };
            let bytes_before = self.expanded_bytes;
            let (value, anchor, tag) = match event {
                Event::SequenceEnd { .. } | Event::MappingEnd { .. } => break,
                _ if depth > DEPTH_MAX => return Err(error("the values are nested too deeply")),
                Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                    self.expanded_bytes += text.len();
                    let is_null = matches!(style, ScalarStyle::Plain { .. })
                        && tag.as_ref().is_none_or(|tag| tag.is_yaml_core_schema_tag("null"))
                        && matches!(&*text, "" | "~" | "null" | "Null" | "NULL");
                    (if is_null { NodeValue::Null } else { NodeValue::Scalar(Rc::from(&*text)) }, anchor, tag)
                }
                Event::SequenceStart { anchor_id: anchor, tag, .. } => {
                    (NodeValue::List(self.read_nodes(depth + 1)?.into()), anchor, tag)
                }
                Event::MappingStart { anchor_id: anchor, tag, .. } => {
                    (build_map(&self.read_nodes(depth + 1)?)?, anchor, tag)
                }
                Event::Alias { anchor_id: anchor, .. } => {
                    let (node, bytes) =
                        self.anchors.get(&anchor).ok_or_else(|| error("an anchor contains its own alias"))?;
                    self.expanded_bytes += bytes;
                    (node.value.clone(), 0, None)
                }
                _ => continue,
            };
            // yq writes merge keys as `!!merge <<`.
            let is_merge_key = matches!(&value, NodeValue::Scalar(text) if &**text == "<<");
            if !is_merge_key && tag.is_some_and(|tag| !tag.is_yaml_core_schema()) {
                return Err(error("custom YAML tags are not supported; quote a value that starts with `!`"));
            }
            self.expanded_bytes += NODE_BYTES;
            if self.expanded_bytes > EXPANDED_BYTES_MAX {
                return Err(error("the file is too large with its aliases expanded"));
            }
            let node = Node { line, value };
            if anchor != 0 {
                self.anchors.insert(anchor, (node.clone(), self.expanded_bytes - bytes_before));
            }
            nodes.push(node);
        }
        Ok(nodes)
    }
}

/// Pairs keys with values. A mapping's own keys override merged ones, and earlier merged keys override later ones.
fn build_map(nodes: &[Node]) -> Result<NodeValue, LineError> {
    let (mut keys, mut entries) = (BTreeSet::new(), Vec::new());
    let mut merged: &[Node] = &[];
    for [key, value] in nodes.as_chunks::<2>().0 {
        let name = key.text().map_err(|_| key.error("a key must be a string"))?;
        if !keys.insert(name) {
            return Err(key.error(format!("duplicate key {name:?}")));
        }
        match (name, &value.value) {
            ("<<", NodeValue::List(maps)) => merged = maps,
            ("<<", _) => merged = std::slice::from_ref(value),
            _ => entries.push((key.clone(), value.clone())),
        }
    }
    reject_split_schedule(&entries)?;
    for map in merged {
        for entry in map.entries()? {
            if keys.insert(entry.0.text()?) {
                entries.push(entry.clone());
            }
        }
    }
    Ok(NodeValue::Map(entries.into()))
}
