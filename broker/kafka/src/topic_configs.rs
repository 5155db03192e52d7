//! Mapping between Kafka topic configs and Altair's native topic settings.

use std::sync::LazyLock;

use api::TopicDescription;
use engine::metadata::topic::label_settings;
use engine::metadata::topic::setting_table::{
    self, LONG_MAX, NO_EFFECT, TOPIC_SETTINGS, TopicSettingDefinition,
};
use engine::metadata::topic::setting_type::{NO_LIMIT, SettingType, SettingUnit, join_alternatives};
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
        is_default: bool = ..=0;
        config_source: i8 = 1.. => -1;
        is_sensitive: bool = ..;
        synonyms: Vec<ConfigSynonym> = 1..;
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

/// The configs that are reported for every topic, sorted by name.
static TOPIC_CONFIGS: LazyLock<Vec<&TopicSettingDefinition>> = LazyLock::new(|| {
    let mut configs: Vec<_> = TOPIC_SETTINGS
        .iter()
        .filter(|setting| !setting.kafka_name.is_empty() && !setting.is_obsolete)
        .collect();
    configs.sort_by_key(|setting| setting.kafka_name);
    configs
});

fn find_config(name: &str) -> Option<&'static TopicSettingDefinition> {
    TOPIC_CONFIGS.iter().copied().find(|setting| setting.kafka_name == name)
}

fn kafka_type(value_type: SettingType) -> ConfigType {
    match value_type {
        SettingType::Range(unit, _, max) if unit.parse(max) < Some(1 << 31) => ConfigType::Int,
        SettingType::Int(..) | SettingType::GzipLevel => ConfigType::Int,
        SettingType::Range(..)
        | SettingType::AtLeast(..)
        | SettingType::Limit(_)
        | SettingType::LocalLimit(_)
        | SettingType::Long(_) => ConfigType::Long,
        SettingType::Fraction => ConfigType::Double,
        SettingType::Choice([(_, "true" | "false"), ..]) | SettingType::False(_) => ConfigType::Boolean,
        SettingType::Choice(_) | SettingType::Text(_) | SettingType::Version | SettingType::OneOf(_) => {
            ConfigType::String
        }
        SettingType::List(_) | SettingType::Replicas => ConfigType::List,
    }
}

/// Converts a canonical value to Kafka's notation.
pub(crate) fn kafka_value(value_type: SettingType, value: &str) -> &str {
    match value_type {
        SettingType::Limit(_) | SettingType::LocalLimit(_) if value == NO_LIMIT => UNLIMITED,
        SettingType::Limit(_) | SettingType::AtLeast(..)
            if value.parse::<u64>().is_ok_and(|number| i64::try_from(number).is_err()) =>
        {
            LONG_MAX
        }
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

/// Translates a Kafka config entry to the key and value of a native setting. Returns `None` if the config is
/// valid but has no native setting.
///
/// # Errors
/// `InvalidConfig` if the config is unknown or its value is not supported.
pub fn translate_config(
    name: &str,
    value: Option<&str>,
) -> Result<Option<(String, Option<String>)>, ApiError> {
    if label_settings::find_by_kafka_name(name).is_some() {
        return value.map_or(Ok(()), |value| label_settings::validate_setting(name, value)).map(|()| None);
    }
    let setting = find_config(name).ok_or_else(|| unknown_config_error(name))?;
    Ok(Some((setting.key.to_owned(), value.map(|value| native_value(setting, value)))))
}

fn unknown_config_error(name: &str) -> ApiError {
    let truncated: String = name.chars().take(MAX_QUOTED_NAME_CHARS).collect();
    // The broker config `log.retention.ms` corresponds to `retention.ms`, not to `local.retention.ms`.
    let unprefixed = truncated.trim_start_matches("log.").trim_start_matches("cleaner.");
    let similarity = |known: &str| strsim::normalized_damerau_levenshtein(known, unprefixed);
    let names: Vec<&str> = TOPIC_CONFIGS.iter().map(|setting| setting.kafka_name).collect();
    let nearest = names.iter().max_by(|a, b| similarity(a).total_cmp(&similarity(b)));
    let hint = match nearest.filter(|known| similarity(known) >= MIN_SUGGESTION_SIMILARITY) {
        _ if ["retention.hours", "retention.minutes"].contains(&unprefixed) => {
            "retention.ms, with the value converted to milliseconds".to_owned()
        }
        Some(known) => format!("{known}, the most similar config name"),
        None => names.join(", "),
    };
    ApiError::new(ErrorCode::InvalidConfig, format!("unknown topic config {truncated:?}")).hint(hint)
}

/// Rewrites an error about a native setting so that it uses the Kafka config name and values.
pub(crate) fn translate_config_error(mut error: ApiError) -> ApiError {
    for setting in TOPIC_CONFIGS.iter().filter(|setting| setting.is_native) {
        if let Some(value) = rejected_value(&error.message, setting.key) {
            let message = format!("invalid value \"{value}\" for {}", setting.kafka_name);
            return ApiError { message, ..error }.hint(valid_values(setting.value_type));
        }
        error.message = error.message.replace(setting.key, setting.kafka_name);
        error.hint = error.hint.replace(setting.key, setting.kafka_name);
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
    find_config(name).is_some_and(|setting| kafka_type(setting.value_type) == ConfigType::List)
}

/// Returns the topic's configs as `DescribeConfigs` reports them.
pub(crate) fn describe_topic_configs(topic: &TopicDescription) -> Vec<ConfigEntry> {
    let ignored = topic.labels.iter().filter_map(|(label, value)| {
        let name = label_settings::kafka_name(label).filter(|name| find_config(name).is_none())?;
        Some(config_entry(name, ConfigType::String, value.clone(), SOURCE_TOPIC, false, NO_EFFECT))
    });
    TOPIC_CONFIGS.iter().map(|setting| effective_config(setting, topic)).chain(ignored).collect()
}

fn effective_config(setting: &TopicSettingDefinition, topic: &TopicDescription) -> ConfigEntry {
    let TopicSettingDefinition { key, kafka_name: name, value_type, default, description, .. } = *setting;
    let label_value = label_settings::stored_value(&topic.labels, name);
    let value = label_settings::reported_kafka_value(&topic.labels, setting).unwrap_or_else(|| {
        let value = kafka_value(value_type, topic.config.get(key).map_or(default, String::as_str));
        let requested = label_value
            .filter(|label| exceeds_batch_limit(name, label) && value.parse() == Ok(BATCH_BYTES_MAX));
        requested.unwrap_or(value).to_owned()
    });
    let is_set = label_value.is_some() || topic.overridden.iter().any(|native| native == key);
    let source = if is_set { SOURCE_TOPIC } else { SOURCE_DEFAULT };
    config_entry(name, kafka_type(value_type), value, source, false, description)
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
        ..Default::default()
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
    fn value_that_exceeds_a_long_is_reported_as_the_largest_long() {
        for (key, name) in [("retention_ms", "retention.ms"), ("delete_retention_ms", "delete.retention.ms")]
        {
            let config = [(key.to_owned(), u64::MAX.to_string())].into();
            let configs = describe_topic_configs(&TopicDescription { config, ..Default::default() });
            let reported = configs.into_iter().find(|entry| entry.name == name).unwrap();
            assert_eq!(reported.value, Some(i64::MAX.to_string()), "{name}");
        }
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
