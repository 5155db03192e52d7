//! Reports broker settings under the Kafka config names that admin tools expect.

use api::KnownSetting;
use settings::Raw;
use settings::kind::{Kind as _, Millis, Size};

use crate::configs::Kind;

/// Kafka config names, with their types and the native settings that supply their values.
const OURS: [(&str, Kind, &str); 7] = [
    ("auto.create.topics.enable", Kind::Boolean, "kafka.auto_create"),
    ("default.replication.factor", Kind::Int, "topics.default_rf"),
    ("log.retention.bytes", Kind::Long, "topics.retention_bytes"),
    ("log.retention.ms", Kind::Long, "topics.retention_ms"),
    ("message.max.bytes", Kind::Int, "topics.max_batch_bytes"),
    ("min.insync.replicas", Kind::Int, "topics.min_insync_replicas"),
    ("num.partitions", Kind::Int, "topics.default_partitions"),
];
/// Kafka configs that have a fixed value.
const ALWAYS: [(&str, Kind, &str); 2] =
    [("delete.topic.enable", Kind::Boolean, "true"), ("log.cleanup.policy", Kind::List, "delete")];

/// Returns the name and type of each Kafka broker config, with the setting that supplies its value.
pub(crate) fn named(settings: &[KnownSetting]) -> Vec<(&'static str, Kind, KnownSetting)> {
    let ours = OURS.into_iter().filter_map(|(name, kind, key)| {
        let found = settings.iter().find(|setting| setting.key == key)?.clone();
        Some((name, kind, KnownSetting { value: in_numbers(key, &found.value), ..found }))
    });
    let always = ALWAYS.into_iter().map(|(name, kind, value)| {
        let (key, origin) = (name.to_owned(), "default".to_owned());
        (name, kind, KnownSetting { key, value: value.to_owned(), origin })
    });
    ours.chain(always).collect()
}

/// Converts a value to Kafka's format: a number without units, or -1 for unlimited.
fn in_numbers(key: &str, value: &str) -> String {
    let raw = Raw::Text(value.to_owned());
    let number = match value {
        "none" => return "-1".to_owned(),
        _ if key.ends_with("_ms") => Millis::read(&raw).ok(),
        _ if key.ends_with("_bytes") => Size::read(&raw).ok(),
        _ => None,
    };
    number.map_or_else(|| value.to_owned(), |number| number.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_told_as_kafka_writes_them() {
        let setting = |(key, value): (&str, &str)| KnownSetting {
            key: key.to_owned(),
            value: value.to_owned(),
            origin: "default".to_owned(),
        };
        let own = [
            ("topics.retention_ms", "7d"),
            ("topics.retention_bytes", "none"),
            ("topics.max_batch_bytes", "1MiB"),
            ("kafka.auto_create", "true"),
            ("node.rack", "a"),
        ];
        let named: Vec<(&str, String)> =
            named(&own.map(setting)).into_iter().map(|(name, _, found)| (name, found.value)).collect();
        let told = [
            ("auto.create.topics.enable", "true"),
            ("log.retention.bytes", "-1"),
            ("log.retention.ms", "604800000"),
            ("message.max.bytes", "1048576"),
            ("delete.topic.enable", "true"),
            ("log.cleanup.policy", "delete"),
        ];
        assert_eq!(named, told.map(|(name, value)| (name, value.to_owned())));
    }
}
