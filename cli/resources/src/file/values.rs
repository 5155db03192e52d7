//! The value types of a resource file. Each has a parser and a JSON Schema.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::{Map, Value, json};
use wire::collect_map::CollectMap;
use wire::delivery_rate::DeliveryRate;
use wire::units;

use super::yaml_node::{LineError, Node, NodeValue};

/// Each line has the name of a topic setting and its aliases. A test of the broker's setting table generates it.
const TOPIC_SETTING_NAMES: &str = include_str!("topic_setting_names.txt");
const PERMISSIONS: [&str; 11] = [
    "all",
    "read",
    "write",
    "create",
    "delete",
    "alter",
    "describe",
    "describe-configs",
    "alter-configs",
    "idempotent-write",
    "cluster-action",
];

pub(super) trait FileValue: Sized {
    fn parse(node: &Node) -> Result<Self, LineError>;
    fn schema() -> Value;
}

/// A value and its line.
pub(super) struct LocatedValue<T>(pub(super) T, pub(super) usize);
pub(super) struct Milliseconds<T>(pub(super) T);
pub(super) struct ByteCount(pub(super) u64);
/// `None` means unlimited.
pub(super) struct RateLimit(pub(super) Option<DeliveryRate>);
pub(super) struct Permission(pub(super) String);
#[derive(Default)]
pub(super) struct TopicSettings(pub(super) BTreeMap<String, String>);

/// Text that is stored outside the resource file.
pub(super) enum ExternalText {
    Env(String),
    File(String),
}

pub(super) enum HeaderValue {
    Unchanged,
    Literal(String),
    External(LocatedValue<ExternalText>),
}

/// Reports a key that is not `known`, and names the key under which it belongs, or else the nearest one.
pub(super) fn unknown_key(key: &Node, known: &Map<String, Value>) -> LineError {
    let name = key.text().unwrap_or_default();
    let parent = match name {
        "webhooks" | "routes" => Some("subscriptions"),
        "subjects" => Some("schemas"),
        _ => TOPIC_SETTING_NAMES.split_whitespace().any(|setting| setting == name).then_some("config"),
    };
    match parent.filter(|parent| known.contains_key(*parent)) {
        Some(parent) => key.error(format!("unknown key {name:?}; declare {name} under {parent:?}")),
        None => unknown_name("key", key, known.keys().map(String::as_str)),
    }
}

/// Reports that `node` is none of `names`, and suggests the nearest one.
fn unknown_name<'n>(what: &str, node: &Node, names: impl IntoIterator<Item = &'n str>) -> LineError {
    // In `{password:text}`, the key includes the value.
    let text = node.text().unwrap_or_default();
    let name: String = text.chars().take_while(|character| !":= ".contains(*character)).take(60).collect();
    let lowercase = name.to_lowercase();
    // Kafka's broker setting `log.retention.ms` corresponds to `retention.ms`, not to `local.retention.ms`.
    let unprefixed = ["log", "cleaner"].iter().fold(lowercase.as_str(), |name, prefix| {
        name.strip_prefix(prefix).and_then(|rest| rest.strip_prefix(['.', '_', '-'])).unwrap_or(name)
    });
    if unprefixed.starts_with("retention")
        && (unprefixed.ends_with("hours") || unprefixed.ends_with("minutes"))
    {
        return node.error(format!(
            "unknown {what} {name:?}; use the topic setting \"retention.ms\" with a unit, as in 168h"
        ));
    }
    let similarity = |known: &str| strsim::jaro_winkler(unprefixed, known);
    let nearest =
        names.into_iter().max_by(|a, b| similarity(a).total_cmp(&similarity(b))).unwrap_or_default();
    if name == nearest {
        return node.error(format!(
            "unexpected text after {name:?}; a comma, or a colon and a space, may be missing"
        ));
    }
    node.error(format!("unknown {what} {name:?}; did you mean {nearest:?}?"))
}

/// Implements [`FileValue`] for scalars, from a JSON Schema, a description of the valid texts, and a parser.
macro_rules! scalars {
    ($($type:ty: $schema:tt, $expected:literal, |$text:ident| $parse:expr;)+) => {$(
        impl FileValue for $type {
            fn parse(node: &Node) -> Result<Self, LineError> {
                let $text = node.text()?;
                let parsed: Option<Self> = $parse;
                parsed.ok_or_else(|| node.error(concat!("expected ", $expected)))
            }

            fn schema() -> Value {
                json!($schema)
            }
        }
    )+};
}

scalars! {
    String: {"type": ["string", "number", "boolean"]}, "a string", |text| Some(text.to_owned());
    bool: {"type": "boolean"}, "true or false", |text| match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" => Some(true),
        "false" | "no" | "off" => Some(false),
        _ => None,
    };
    u32: {"type": "integer", "minimum": 0}, "an integer from 0 to 4294967295", |text| text.parse().ok();
    u64: {"type": "integer", "minimum": 0}, "a non-negative integer", |text| text.parse().ok();
    Milliseconds<u32>: {"type": ["integer", "string"]}, "milliseconds or a duration such as 30s, up to 49d",
        |text| parse_millis(text).map(Milliseconds);
    Milliseconds<u64>: {"type": ["integer", "string"]}, "milliseconds or a duration such as 30s",
        |text| parse_millis(text).map(Milliseconds);
    ByteCount: {"type": ["integer", "string"]}, "bytes or a size such as 10MiB",
        |text| units::parse_size(text).map(ByteCount);
    RateLimit: {"type": ["integer", "string"], "minimum": 0}, "an integer per second, or a rate such as 100/m or 500/h",
        |text| DeliveryRate::parse(text).ok().filter(|_| !text.trim().is_empty()).map(RateLimit);
}

fn parse_millis<T: TryFrom<u128>>(text: &str) -> Option<T> {
    T::try_from(units::parse_duration(units::none_as_zero(text))?.as_nanos().div_ceil(1_000_000)).ok()
}

/// Returns true if the key of a resource, or the topic setting, holds a duration.
fn is_duration(key: &str) -> bool {
    let key = key.to_ascii_lowercase().replace(['.', '-'], "_");
    key.ends_with("_ms") || key == "retention"
}

/// Returns the warnings about the durations and schedules in a valid document, or in a part of one.
pub(super) fn unit_warnings(node: &Node) -> Vec<LineError> {
    let mut warnings = Vec::new();
    for (key, value) in node.entries().unwrap_or_default() {
        let name = key.text().unwrap_or_default();
        let locate = |warning: String| key.error(format!("{name}: {warning}"));
        match &value.value {
            _ if name.starts_with("x-") => {}
            NodeValue::List(items) => warnings.extend(items.iter().flat_map(unit_warnings)),
            NodeValue::Map(_) if name == "config" => warnings.extend(unit_warnings(value)),
            NodeValue::Scalar(text) if name == "schedule" => {
                warnings.extend(units::schedule_warning(text).map(locate))
            }
            NodeValue::Scalar(text) if is_duration(name) => {
                warnings.extend(units::month_warning(text).map(locate))
            }
            _ => {}
        }
    }
    warnings
}

/// An optional key. Null is rejected, because an unset template variable in `host:` must not mean every host.
impl<T: FileValue> FileValue for Option<T> {
    fn parse(node: &Node) -> Result<Self, LineError> {
        T::parse(node).map(Some)
    }

    fn schema() -> Value {
        T::schema()
    }
}

impl<T: FileValue> FileValue for LocatedValue<T> {
    fn parse(node: &Node) -> Result<Self, LineError> {
        Ok(Self(T::parse(node)?, node.line))
    }

    fn schema() -> Value {
        T::schema()
    }
}

impl<T: FileValue> FileValue for Vec<T> {
    fn parse(node: &Node) -> Result<Self, LineError> {
        match &node.value {
            NodeValue::List(items) => items.iter().map(T::parse).collect(),
            NodeValue::Null => Ok(Self::new()),
            _ => Err(node.error("expected a list: use brackets, or start each item with `- `")),
        }
    }

    fn schema() -> Value {
        json!({"type": ["array", "null"], "items": T::schema()})
    }
}

impl<T: FileValue> FileValue for BTreeMap<String, T> {
    fn parse(node: &Node) -> Result<Self, LineError> {
        node.entries()?.iter().map(|(key, value)| Ok((key.text()?.to_owned(), T::parse(value)?))).collect()
    }

    fn schema() -> Value {
        json!({"type": ["object", "null"], "additionalProperties": T::schema()})
    }
}

impl FileValue for Permission {
    fn parse(node: &Node) -> Result<Self, LineError> {
        let name = node.text()?.to_ascii_lowercase();
        if PERMISSIONS.contains(&name.as_str()) {
            Ok(Self(name))
        } else {
            Err(unknown_name("permission", node, PERMISSIONS))
        }
    }

    fn schema() -> Value {
        json!({"enum": PERMISSIONS})
    }
}

impl FileValue for TopicSettings {
    fn parse(node: &Node) -> Result<Self, LineError> {
        static LINE_BY_NAME: LazyLock<BTreeMap<String, &'static str>> = LazyLock::new(|| {
            let lines = TOPIC_SETTING_NAMES.lines();
            lines
                .flat_map(|line| line.split(' ').map(move |name| (name.replace('.', "_"), line)))
                .collect_map()
        });
        let mut spellings = BTreeMap::new();
        for (key, _) in node.entries()? {
            let name = key.text()?;
            let Some(setting) = LINE_BY_NAME.get(&name.to_ascii_lowercase().replace(['.', '-'], "_")) else {
                return Err(unknown_name("topic setting", key, TOPIC_SETTING_NAMES.split_whitespace()));
            };
            if let Some(other) = spellings.insert(setting, name) {
                return Err(key.error(format!("{name:?} and {other:?} are the same setting")));
            }
        }
        let mut settings: BTreeMap<String, String> = FileValue::parse(node)?;
        // Brokers read `M` as minutes in some settings.
        for (_, value) in settings.iter_mut().filter(|(name, _)| is_duration(name)) {
            *value = units::spell_out_months(value);
        }
        Ok(Self(settings))
    }

    fn schema() -> Value {
        let names = TOPIC_SETTING_NAMES.split_whitespace();
        let properties: Map<String, Value> = names.map(|name| (name.to_owned(), json!({}))).collect();
        json!({"type": ["object", "null"], "properties": properties, "additionalProperties": false})
    }
}

impl FileValue for ExternalText {
    fn parse(node: &Node) -> Result<Self, LineError> {
        match node.entries() {
            Ok([(key, name)]) if key.text()? == "env" => Ok(Self::Env(name.text()?.to_owned())),
            Ok([(key, path)]) if key.text()? == "file" => Ok(Self::File(path.text()?.to_owned())),
            _ => Err(node.error("a secret must be given as {env: NAME} or {file: PATH}")),
        }
    }

    fn schema() -> Value {
        json!({
            "type": "object", "properties": {"env": {"type": "string"}, "file": {"type": "string"}},
            "additionalProperties": false, "minProperties": 1, "maxProperties": 1,
        })
    }
}

impl FileValue for HeaderValue {
    fn parse(node: &Node) -> Result<Self, LineError> {
        match &node.value {
            NodeValue::Null => Ok(Self::Unchanged),
            NodeValue::Scalar(text) => Ok(Self::Literal(text.to_string())),
            _ => FileValue::parse(node).map(Self::External),
        }
    }

    fn schema() -> Value {
        json!({"anyOf": [{"type": "null"}, String::schema(), ExternalText::schema()]})
    }
}
