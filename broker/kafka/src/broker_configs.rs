//! Reports broker settings under the Kafka config names that admin tools expect.

use api::{BrokerSetting, TopicDescription};
use engine::transaction::TIMEOUT_MAX_MS;
use settings::RawConfigValue;
use settings::setting_types::{ByteSizeSetting, MillisSetting, SettingType as _};

use crate::topic_configs::{
    ConfigEntry, ConfigType, SOURCE_BROKER, SOURCE_DEFAULT, config_entry, describe_topic_configs,
};

/// The name reported for the broker's only log directory. The real path is not disclosed to clients.
pub(crate) const LOG_DIR_NAME: &str = "data";

/// Kafka config names, with their types and the native settings that supply their values.
const NATIVE_CONFIGS: &[(&str, ConfigType, &str)] = &[
    ("auto.create.topics.enable", ConfigType::Boolean, "kafka.auto_create"),
    ("broker.id", ConfigType::Int, "node.id"),
    ("broker.rack", ConfigType::String, "node.rack"),
    ("default.replication.factor", ConfigType::Int, "topics.default_rf"),
    ("fetch.max.bytes", ConfigType::Int, "limits.message_bytes"),
    ("group.initial.rebalance.delay.ms", ConfigType::Int, "groups.initial_rebalance_delay_ms"),
    ("log.retention.bytes", ConfigType::Long, "topics.retention_bytes"),
    ("log.retention.hours", ConfigType::Int, "topics.retention_ms"),
    ("log.retention.ms", ConfigType::Long, "topics.retention_ms"),
    ("log.segment.bytes", ConfigType::Int, "storage.segment_bytes"),
    ("max.connections", ConfigType::Int, "limits.connections"),
    ("message.max.bytes", ConfigType::Int, "topics.max_batch_bytes"),
    ("min.insync.replicas", ConfigType::Int, "topics.min_insync_replicas"),
    ("num.partitions", ConfigType::Int, "topics.default_partitions"),
    ("offsets.retention.minutes", ConfigType::Int, "groups.offset_retention_ms"),
    ("replica.lag.time.max.ms", ConfigType::Long, "replica.lag_max_ms"),
    ("socket.request.max.bytes", ConfigType::Int, "limits.message_bytes"),
];
/// Kafka config names, with the topic configs whose fixed defaults they report.
const TOPIC_DEFAULTS: &[(&str, &str)] = &[
    ("compression.type", "compression.type"),
    ("log.cleaner.delete.retention.ms", "delete.retention.ms"),
    ("log.cleaner.max.compaction.lag.ms", "max.compaction.lag.ms"),
    ("log.cleaner.min.cleanable.ratio", "min.cleanable.dirty.ratio"),
    ("log.cleaner.min.compaction.lag.ms", "min.compaction.lag.ms"),
    ("log.cleanup.policy", "cleanup.policy"),
    ("log.message.timestamp.after.max.ms", "message.timestamp.after.max.ms"),
    ("log.message.timestamp.before.max.ms", "message.timestamp.before.max.ms"),
    ("log.message.timestamp.type", "message.timestamp.type"),
    ("unclean.leader.election.enable", "unclean.leader.election.enable"),
];

/// Returns a broker's settings under their native names, followed by those that Kafka tools read. `advertised` is the
/// broker's address on the client's listener.
pub(crate) fn describe_broker_configs(
    settings: &[BrokerSetting],
    advertised: Option<&str>,
) -> Vec<ConfigEntry> {
    let find = |key: &str| settings.iter().find(|setting| setting.key == key);
    let source =
        |setting: &BrokerSetting| if setting.origin == "default" { SOURCE_DEFAULT } else { SOURCE_BROKER };
    let mut configs = Vec::new();
    let mut add = |name: &str, config_type: ConfigType, value: &str, source: i8, documentation: &str| {
        configs.push(config_entry(name, config_type, value.to_owned(), source, true, documentation));
    };
    for setting in settings {
        add(
            &setting.key,
            ConfigType::String,
            &setting.value,
            source(setting),
            &format!("set by {}", setting.origin),
        );
    }
    for &(name, config_type, key) in NATIVE_CONFIGS {
        let Some(setting) = find(key) else { continue };
        add(
            name,
            config_type,
            &to_kafka_value(name, setting),
            source(setting),
            &format!("value of the broker setting {key}"),
        );
    }
    for (name, config_type, value) in [
        ("delete.topic.enable", ConfigType::Boolean, "true"),
        ("log.cleaner.enable", ConfigType::Boolean, "true"),
        ("log.dirs", ConfigType::List, LOG_DIR_NAME),
        ("transaction.max.timeout.ms", ConfigType::Int, TIMEOUT_MAX_MS.to_string().as_str()),
    ] {
        add(name, config_type, value, SOURCE_DEFAULT, "cannot be changed");
    }
    let remote_url = find("remote_storage.url").filter(|url| !url.value.is_empty());
    add(
        "remote.log.storage.system.enable",
        ConfigType::Boolean,
        &remote_url.is_some().to_string(),
        remote_url.map_or(SOURCE_DEFAULT, source),
        "whether the broker setting remote_storage.url is set",
    );
    if let Some(address) = advertised {
        let has = |key: &str, value: &str| find(key).is_some_and(|setting| setting.value == value);
        let sasl = if has("security.enabled", "true") { "SASL_" } else { "" };
        let protocol = format!("{sasl}{}", if has("tls.mode", "off") { "PLAINTEXT" } else { "SSL" });
        for (name, config_type, value) in [
            ("advertised.listeners", ConfigType::List, format!("{protocol}://{address}")),
            ("listeners", ConfigType::List, format!("{protocol}://{address}")),
            ("listener.security.protocol.map", ConfigType::String, format!("{protocol}:{protocol}")),
        ] {
            add(
                name,
                config_type,
                &value,
                SOURCE_BROKER,
                "the listener that the client is connected to, as advertised",
            );
        }
    }
    for mut config in describe_topic_configs(&TopicDescription::default()) {
        let Some(&(name, _)) = TOPIC_DEFAULTS.iter().find(|(_, topic_config)| *topic_config == config.name)
        else {
            continue;
        };
        config.synonyms.iter_mut().for_each(|synonym| name.clone_into(&mut synonym.name));
        configs.push(ConfigEntry { name: name.to_owned(), read_only: true, ..config });
    }
    configs
}

/// Converts a value to Kafka's format: a number in the unit of the config `name`, or -1 for unlimited.
fn to_kafka_value(name: &str, setting: &BrokerSetting) -> String {
    let raw = RawConfigValue::Text(setting.value.clone());
    let unit_ms = match name.rsplit('.').next() {
        Some("hours") => 3_600_000,
        Some("minutes") => 60_000,
        _ => 1,
    };
    let number = match setting.value.as_str() {
        "none" => return "-1".to_owned(),
        _ if setting.key.ends_with("_ms") => {
            MillisSetting::read(&raw).ok().map(|ms: u64| ms.div_ceil(unit_ms))
        }
        _ if setting.key.ends_with("_bytes") => ByteSizeSetting::read(&raw).ok(),
        _ => None,
    };
    number.map_or_else(|| setting.value.clone(), |number| number.to_string())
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
            ("security.enabled", "true"),
            ("tls.mode", "required"),
        ];
        let configs = describe_broker_configs(&settings.map(setting), Some("[::1]:9092"));
        for (name, expected) in [
            ("advertised.listeners", "SASL_SSL://[::1]:9092"),
            ("auto.create.topics.enable", "true"),
            ("log.retention.bytes", "-1"),
            ("log.retention.hours", "168"),
            ("log.retention.ms", "604800000"),
            ("message.max.bytes", "1048576"),
            ("delete.topic.enable", "true"),
            ("log.cleanup.policy", "delete"),
        ] {
            let config = configs.iter().find(|config| config.name == name).expect(name);
            assert_eq!(config.value.as_deref(), Some(expected), "{name}");
        }
    }
}
