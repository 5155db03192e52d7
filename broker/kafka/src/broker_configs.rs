//! Reports broker settings under the Kafka config names that admin tools expect.

use api::BrokerSetting;
use settings::RawConfigValue;
use settings::setting_types::{ByteSizeSetting, MillisSetting, SettingType as _};

use crate::topic_configs::ConfigType;

/// Kafka config names, with their types and the native settings that supply their values.
const NATIVE_CONFIGS: [(&str, ConfigType, &str); 7] = [
    ("auto.create.topics.enable", ConfigType::Boolean, "kafka.auto_create"),
    ("default.replication.factor", ConfigType::Int, "topics.default_rf"),
    ("log.retention.bytes", ConfigType::Long, "topics.retention_bytes"),
    ("log.retention.ms", ConfigType::Long, "topics.retention_ms"),
    ("message.max.bytes", ConfigType::Int, "topics.max_batch_bytes"),
    ("min.insync.replicas", ConfigType::Int, "topics.min_insync_replicas"),
    ("num.partitions", ConfigType::Int, "topics.default_partitions"),
];
/// Kafka configs that have a fixed value.
const FIXED_CONFIGS: [(&str, ConfigType, &str); 2] = [
    ("delete.topic.enable", ConfigType::Boolean, "true"),
    ("log.cleanup.policy", ConfigType::List, "delete"),
];

/// Returns the name and type of each Kafka broker config, with the setting that supplies its value.
pub(crate) fn kafka_broker_configs(
    settings: &[BrokerSetting],
) -> Vec<(&'static str, ConfigType, BrokerSetting)> {
    let native = NATIVE_CONFIGS.into_iter().filter_map(|(name, config_type, key)| {
        let source = settings.iter().find(|setting| setting.key == key)?.clone();
        Some((name, config_type, BrokerSetting { value: to_kafka_value(key, &source.value), ..source }))
    });
    let fixed = FIXED_CONFIGS.into_iter().map(|(name, config_type, value)| {
        let (key, origin) = (name.to_owned(), "default".to_owned());
        (name, config_type, BrokerSetting { key, value: value.to_owned(), origin })
    });
    native.chain(fixed).collect()
}

/// Converts a value to Kafka's format: a number without units, or -1 for unlimited.
fn to_kafka_value(key: &str, value: &str) -> String {
    let raw = RawConfigValue::Text(value.to_owned());
    let number = match value {
        "none" => return "-1".to_owned(),
        _ if key.ends_with("_ms") => MillisSetting::read(&raw).ok(),
        _ if key.ends_with("_bytes") => ByteSizeSetting::read(&raw).ok(),
        _ => None,
    };
    number.map_or_else(|| value.to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_reported_in_kafka_format() {
        let setting = |(key, value): (&str, &str)| BrokerSetting {
            key: key.to_owned(),
            value: value.to_owned(),
            origin: "default".to_owned(),
        };
        let settings = [
            ("topics.retention_ms", "7d"),
            ("topics.retention_bytes", "none"),
            ("topics.max_batch_bytes", "1MiB"),
            ("kafka.auto_create", "true"),
            ("node.rack", "a"),
        ];
        let actual: Vec<(&str, String)> = kafka_broker_configs(&settings.map(setting))
            .into_iter()
            .map(|(name, _, source)| (name, source.value))
            .collect();
        let expected = [
            ("auto.create.topics.enable", "true"),
            ("log.retention.bytes", "-1"),
            ("log.retention.ms", "604800000"),
            ("message.max.bytes", "1048576"),
            ("delete.topic.enable", "true"),
            ("log.cleanup.policy", "delete"),
        ];
        assert_eq!(actual, expected.map(|(name, value)| (name, value.to_owned())));
    }
}
