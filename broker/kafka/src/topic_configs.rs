//! Mapping between Kafka topic configs and Altair's native topic settings.

use std::sync::LazyLock;

use api::TopicDescription;
use engine::metadata::topic::config::kafka_only_settings::{self, KafkaSettingType, TIERING_ENABLED};
use engine::metadata::topic::setting_table::{self, MAX_COMPACTION_LAG_MS, TopicSettingDefinition};
use engine::metadata::topic::setting_type::{NO_LIMIT, SettingType, SettingUnit, join_alternatives};
use engine::metadata::topic::tiering::TIERING_SETTINGS;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::limits::BATCH_BYTES_MAX;

use crate::request_context::deduplicate;

// A config entry in a `DescribeConfigs` response.
messages! {
    struct ConfigEntry {
        name: String = ..;
        value: Option<String> = ..;
        read_only: bool = ..;
        config_source: i8 = .. => -1;
        is_sensitive: bool = ..;
        synonyms: Vec<ConfigSynonym> = ..;
        config_type: i8 = 3..;
        documentation: Option<String> = 3..;
    }

    struct ConfigSynonym {
        name: String = ..;
        value: Option<String> = ..;
        source: i8 = ..;
    }
}

/// Kafka's `ConfigSource` codes, which identify where a value was set.
pub const SOURCE_TOPIC: i8 = 1;
pub const SOURCE_BROKER: i8 = 4;
pub const SOURCE_DEFAULT: i8 = 5;

/// Kafka's code for the data type of a config value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i8)]
pub(crate) enum ConfigType {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

/// Definition of a Kafka topic config that the broker reports.
#[derive(Debug)]
struct ConfigDef {
    /// The config's name in Kafka.
    name: &'static str,
    config_type: ConfigType,
    mapping: ConfigStorage,
    /// Describes the config's effect in Altair.
    documentation: &'static str,
}

#[derive(Debug, Clone, Copy)]
enum ConfigStorage {
    /// Backed by this native setting.
    Native(&'static TopicSettingDefinition),
    /// Stored in a label, with this default.
    Label(&'static str),
}

const NO_EFFECT: &str = "Accepted for compatibility with Kafka. Has no effect.";

/// The configs that are reported for every topic, sorted by name.
static TOPIC_CONFIGS: LazyLock<Vec<ConfigDef>> = LazyLock::new(|| {
    let mut configs = Vec::new();
    for setting in setting_table::TOPIC_SETTINGS.iter().filter(|setting| !setting.kafka_name.is_empty()) {
        let (name, documentation) = (setting.kafka_name, setting.description);
        let (config_type, mapping) = (kafka_type(setting.value_type), ConfigStorage::Native(setting));
        configs.push(ConfigDef { name, config_type, mapping, documentation });
    }
    for (name, value_type, default) in kafka_only_settings::SETTINGS {
        let Some(default) = default else { continue };
        let config_type = match value_type {
            KafkaSettingType::Boolean | KafkaSettingType::False(_) => ConfigType::Boolean,
            KafkaSettingType::Int(..) | KafkaSettingType::GzipLevel => ConfigType::Int,
            KafkaSettingType::Long(_) => ConfigType::Long,
            KafkaSettingType::Replicas => ConfigType::List,
            KafkaSettingType::Version | KafkaSettingType::OneOf(_) => ConfigType::String,
        };
        let documentation = match value_type {
            KafkaSettingType::False(reason) => reason,
            _ if kafka_only_settings::has_effect(name) => "Has the same meaning as in Kafka.",
            _ => NO_EFFECT,
        };
        if configs.iter().all(|native| native.name != name) {
            configs.push(ConfigDef {
                name,
                config_type,
                mapping: ConfigStorage::Label(default),
                documentation,
            });
        }
    }
    configs.sort_by_key(|definition| definition.name);
    configs
});

fn kafka_type(value_type: SettingType) -> ConfigType {
    match value_type {
        SettingType::Range(unit, _, max) if unit.parse(max) < Some(1 << 31) => ConfigType::Int,
        SettingType::Range(..)
        | SettingType::AtLeast(..)
        | SettingType::Limit(_)
        | SettingType::LocalLimit(_) => ConfigType::Long,
        SettingType::Fraction => ConfigType::Double,
        SettingType::Choice([(_, "true" | "false"), ..]) => ConfigType::Boolean,
        SettingType::Choice(_) | SettingType::Text(_) => ConfigType::String,
        SettingType::List(_) => ConfigType::List,
    }
}

/// Converts a canonical value to Kafka's notation.
pub(crate) fn kafka_value(value_type: SettingType, value: &str) -> &str {
    match value_type {
        SettingType::Limit(_) | SettingType::LocalLimit(_) if value == NO_LIMIT => UNLIMITED,
        SettingType::List(_) if value == NO_LIMIT => "",
        SettingType::Choice(names) => names.iter().find(|pair| pair.0 == value).map_or(value, |pair| pair.1),
        _ => value,
    }
}

pub(crate) const MAX_MESSAGE_BYTES: &str = "max.message.bytes";

/// True for a maximum message size above Altair's. The topic gets the highest limit, and reports the requested one.
pub(crate) fn exceeds_batch_limit(name: &str, value: &str) -> bool {
    name == MAX_MESSAGE_BYTES
        && value.trim().parse::<i32>().ok().and_then(|bytes| usize::try_from(bytes).ok())
            > Some(BATCH_BYTES_MAX)
}

/// Converts a value from Kafka's notation.
fn native_value(setting: &TopicSettingDefinition, value: &str) -> String {
    let text = value.trim();
    match setting.value_type {
        SettingType::Limit(SettingUnit::Bytes) if text.parse().is_ok_and(i64::is_negative) => {
            NO_LIMIT.to_owned()
        }
        SettingType::Limit(_) if text == UNLIMITED => NO_LIMIT.to_owned(),
        SettingType::List(_) if text.is_empty() => NO_LIMIT.to_owned(),
        SettingType::List(_) => deduplicate(text.split(',').map(str::trim).collect()).join(","),
        _ => value.to_owned(),
    }
}

/// Describes the valid values in Kafka's notation.
fn valid_values(value_type: SettingType) -> String {
    let number = |unit: SettingUnit, text: &str| unit.parse(text).unwrap_or_default();
    let suffix = |unit: SettingUnit| match unit {
        SettingUnit::Count => "",
        SettingUnit::Millis => " milliseconds",
        SettingUnit::Bytes => " bytes",
    };
    match value_type {
        SettingType::Range(unit, min, max) if unit != SettingUnit::Count => {
            format!("{} to {}{}", number(unit, min), number(unit, max), suffix(unit))
        }
        SettingType::AtLeast(unit, min) => format!("{} or more{}", number(unit, min), suffix(unit)),
        SettingType::Limit(unit) => format!("0 or more{}, or -1 for unlimited", suffix(unit)),
        SettingType::Choice(names) => {
            join_alternatives(names.iter().filter_map(|(_, kafka)| kafka.rsplit('.').next()).collect())
        }
        SettingType::List(items) => format!("a list of {}, which can be empty", items.join(" and ")),
        _ => value_type.expected(),
    }
}

/// Maximum number of characters of an unknown config name that an error message quotes.
const MAX_QUOTED_NAME_CHARS: usize = 60;
/// Minimum similarity for a known config name to be suggested as the correction of a typo.
const MIN_SUGGESTION_SIMILARITY: f64 = 0.7;
/// Kafka's value for "no limit".
const UNLIMITED: &str = "-1";
/// [`kafka_only_settings::UNLIMITED_LAG_MS`] as a string.
const UNLIMITED_LAG: &str = "9223372036854775807";

/// Translates a Kafka config entry to the key and value of a native setting. Returns `None` if the config is
/// valid but has no native setting.
///
/// # Errors
/// `InvalidConfig` if the config is unknown or its value is not supported.
pub fn translate_config(
    name: &str,
    value: Option<&str>,
) -> Result<Option<(String, Option<String>)>, ApiError> {
    if kafka_only_settings::canonical_name(name) == Some(name) {
        return value
            .map_or(Ok(()), |value| kafka_only_settings::validate_setting(name, value))
            .map(|()| None);
    }
    match TOPIC_CONFIGS.iter().find(|definition| definition.name == name).map(|definition| definition.mapping)
    {
        Some(ConfigStorage::Native(setting)) => {
            Ok(Some((setting.key.to_owned(), value.map(|value| native_value(setting, value)))))
        }
        Some(ConfigStorage::Label(_)) | None => Err(unknown_config_error(name)),
    }
}

fn unknown_config_error(name: &str) -> ApiError {
    let truncated: String = name.chars().take(MAX_QUOTED_NAME_CHARS).collect();
    // The broker config `log.retention.ms` corresponds to `retention.ms`, not to `local.retention.ms`.
    let unprefixed = truncated.trim_start_matches("log.").trim_start_matches("cleaner.");
    let similarity =
        |definition: &ConfigDef| strsim::normalized_damerau_levenshtein(definition.name, unprefixed);
    let nearest = TOPIC_CONFIGS.iter().max_by(|a, b| similarity(a).total_cmp(&similarity(b)));
    let hint = match nearest.filter(|definition| similarity(definition) >= MIN_SUGGESTION_SIMILARITY) {
        _ if ["retention.hours", "retention.minutes"].contains(&unprefixed) => {
            "retention.ms, with the value converted to milliseconds".to_owned()
        }
        Some(definition) => format!("{}, the most similar config name", definition.name),
        None => TOPIC_CONFIGS.iter().map(|definition| definition.name).collect::<Vec<_>>().join(", "),
    };
    ApiError::new(ErrorCode::InvalidConfig, format!("unknown topic config {truncated:?}")).hint(hint)
}

/// Rewrites an error about a native setting so that it uses the Kafka config name and values.
pub(crate) fn translate_config_error(mut error: ApiError) -> ApiError {
    for definition in &*TOPIC_CONFIGS {
        let ConfigStorage::Native(setting) = definition.mapping else { continue };
        if let Some(value) = rejected_value(&error.message, setting.key) {
            let message = format!("invalid value \"{value}\" for {}", definition.name);
            return ApiError { message, ..error }.hint(valid_values(setting.value_type));
        }
        error.message = error.message.replace(setting.key, definition.name);
        error.hint = error.hint.replace(setting.key, definition.name);
    }
    error
}

/// Returns the value, still escaped, if `message` is that of a `TopicSettingParseError::BadValue` for `native_key`.
fn rejected_value<'m>(message: &'m str, native_key: &str) -> Option<&'m str> {
    if let Some(rest) = message.strip_prefix("invalid value \"") {
        let (value, rest) = rest.rsplit_once("\" for ")?;
        return rest.strip_prefix(native_key)?.starts_with(": ").then_some(value);
    }
    // Brokers of older releases report `KEY cannot be "VALUE": EXPECTED`.
    let rest = message.strip_prefix(native_key)?.strip_prefix(" cannot be \"")?;
    rest.rsplit_once("\": ").map(|(value, _)| value)
}

/// Returns true if the native setting `key` has a Kafka equivalent.
pub(crate) fn has_kafka_equivalent(key: &str) -> bool {
    setting_table::find_setting(key).is_some_and(|setting| !setting.kafka_name.is_empty())
}

/// Returns true if the config's value is a comma-separated list.
pub(crate) fn is_list_config(name: &str) -> bool {
    TOPIC_CONFIGS
        .iter()
        .any(|definition| definition.name == name && definition.config_type == ConfigType::List)
}

/// Returns the topic's configs as `DescribeConfigs` reports them.
pub(crate) fn describe_topic_configs(topic: &TopicDescription) -> Vec<ConfigEntry> {
    let is_listed = |name: &str| TOPIC_CONFIGS.iter().any(|definition| definition.name == name);
    let ignored = kafka_only_settings::settings_in_labels(&topic.labels)
        .filter(|(name, _)| !is_listed(name))
        .map(|(name, value)| {
            config_entry(name, ConfigType::String, value.to_owned(), SOURCE_TOPIC, false, NO_EFFECT)
        });
    TOPIC_CONFIGS.iter().map(|definition| effective_config(definition, topic)).chain(ignored).collect()
}

fn effective_config(definition: &ConfigDef, topic: &TopicDescription) -> ConfigEntry {
    let ConfigDef { name, config_type, mapping, documentation } = *definition;
    let label_value = kafka_only_settings::stored_value(&topic.labels, name);
    let (value, is_overridden) = match mapping {
        ConfigStorage::Label(default) => (label_value.unwrap_or(default).to_ascii_lowercase(), false),
        ConfigStorage::Native(setting) if setting.key == MAX_COMPACTION_LAG_MS => {
            (label_value.unwrap_or(UNLIMITED_LAG).to_owned(), false)
        }
        // A topic that is not tiered keeps these settings in its labels.
        ConfigStorage::Native(setting)
            if label_value.is_some()
                && name != TIERING_ENABLED
                && TIERING_SETTINGS.contains(&setting.key) =>
        {
            (label_value.unwrap_or_default().to_ascii_lowercase(), false)
        }
        ConfigStorage::Native(&TopicSettingDefinition { key, value_type, default, .. }) => {
            let value = kafka_value(value_type, topic.config.get(key).map_or(default, String::as_str));
            let requested = label_value
                .filter(|label| exceeds_batch_limit(name, label) && value.parse() == Ok(BATCH_BYTES_MAX));
            (requested.unwrap_or(value).to_owned(), topic.overridden.iter().any(|native| native == key))
        }
    };
    let source = if is_overridden || label_value.is_some() { SOURCE_TOPIC } else { SOURCE_DEFAULT };
    config_entry(name, config_type, value, source, false, documentation)
}

pub(crate) fn config_entry(
    name: &str,
    config_type: ConfigType,
    value: String,
    source: i8,
    read_only: bool,
    documentation: &str,
) -> ConfigEntry {
    let synonym = ConfigSynonym { name: name.to_owned(), value: Some(value.clone()), source };
    ConfigEntry {
        name: name.to_owned(),
        value: Some(value),
        read_only,
        config_source: source,
        is_sensitive: false,
        synonyms: vec![synonym],
        config_type: config_type as i8,
        documentation: Some(documentation.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use engine::metadata::topic::config::parse_setting;

    use super::*;

    #[test]
    fn effective_values_are_reported_in_kafka_format() {
        let topic = TopicDescription {
            config: [("retention_ms", "none"), ("cleanup_policy", "delete")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            overridden: vec!["retention_ms".to_owned()],
            ..Default::default()
        };
        let configs = describe_topic_configs(&topic);
        let find = |name: &str| configs.iter().find(|configs| configs.name == name).unwrap();
        let value_and_source = |name: &str| (find(name).value.as_deref(), find(name).config_source);
        assert_eq!(value_and_source("retention.ms"), (Some("-1"), SOURCE_TOPIC));
        assert_eq!(value_and_source("cleanup.policy"), (Some("delete"), SOURCE_DEFAULT));
        assert_eq!(value_and_source("key_index"), (Some("false"), SOURCE_DEFAULT));
        assert_eq!(
            value_and_source("max.compaction.lag.ms"),
            (Some(i64::MAX.to_string().as_str()), SOURCE_DEFAULT)
        );
        assert_eq!(
            configs.len(),
            TOPIC_CONFIGS.len(),
            "the configs that Kafka has removed must be listed only for topics that set them"
        );
    }

    #[test]
    fn subject_name_strategy_is_reported_as_it_was_set() {
        let name = "confluent.value.subject.name.strategy";
        for class in ["Topic", "Record", "TopicRecord"] {
            let class = format!("io.confluent.kafka.serializers.subject.{class}NameStrategy");
            let (key, value) = translate_config(name, Some(&class)).unwrap().unwrap();
            let (config, overridden) = engine::metadata::topic::config::TopicConfig::default()
                .with_overrides([(key.as_str(), value.as_deref().unwrap())])
                .unwrap();
            let topic = TopicDescription { config: config.all_entries(&overridden), ..Default::default() };
            let reported = describe_topic_configs(&topic).into_iter().find(|entry| entry.name == name);
            assert_eq!(reported.unwrap().value, Some(class));
        }
    }

    #[test]
    fn unsupported_config_is_rejected_with_a_hint() {
        let error = translate_config("unclean.leader.election.enable", Some("true")).unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidConfig);
        assert!(error.hint.contains("false"), "{error}");
        assert_eq!(translate_config("unclean.leader.election.enable", None), Ok(None));
        assert!(translate_config("retention.mss", Some("1")).unwrap_err().hint.starts_with("retention.ms,"));
        let unrelated = translate_config("restoring", Some("true")).unwrap_err();
        assert!(
            unrelated.hint.contains(", cleanup.policy, "),
            "an internal setting must be reported as unknown: {unrelated:?}"
        );
    }

    #[test]
    fn invalid_value_error_from_an_older_broker_is_translated() {
        let error = ApiError::new(ErrorCode::InvalidConfig, "retention_ms cannot be \"0\": a duration");
        assert_eq!(translate_config_error(error).message, "invalid value \"0\" for retention.ms");
    }

    #[test]
    fn invalid_value_error_uses_the_kafka_config_name() {
        for (native_key, name, value) in
            [("retention_ms", "retention.ms", "-2"), ("timestamp_type", "message.timestamp.type", "x: \"y")]
        {
            let native_error = parse_setting(native_key, value).unwrap_err();
            let kafka_error = translate_config_error(
                ApiError::new(ErrorCode::InvalidConfig, native_error.to_string()).hint(native_error.hint()),
            );
            assert_eq!(kafka_error.message, format!("invalid value {value:?} for {name}"));
            assert!(
                kafka_error.hint.contains("-1") || kafka_error.hint.contains("CreateTime"),
                "{kafka_error:?}"
            );
        }
    }
}
