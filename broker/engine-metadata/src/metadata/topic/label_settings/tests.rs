//! Checks which labels store settings, and the values that they store.

use super::*;
use crate::metadata::topic::config::TopicConfig;

fn parse_pairs(text: &str) -> BTreeMap<String, String> {
    text.split(' ')
        .filter_map(|pair| pair.split_once('='))
        .map(|(key, value)| (key.into(), value.into()))
        .collect()
}

#[test]
fn labels_exempt_from_the_limit_are_those_of_released_brokers() {
    let released = "compression.gzip.level compression.lz4.level compression.type compression.zstd.level \
        errors.deadletterqueue.group.enable file.delete.delay.ms flush.messages flush.ms \
        follower.replication.throttled.replicas index.interval.bytes leader.replication.throttled.replicas \
        local.retention.bytes local.retention.ms max.compaction.lag.ms max.decompressed.message.bytes \
        message.downconversion.enable message.format.version message.timestamp.after.max.ms \
        message.timestamp.before.max.ms message.timestamp.difference.max.ms preallocate \
        remote.copy.lag.bytes remote.copy.lag.ms remote.log.copy.disable remote.log.delete.on.disable \
        remote.storage.enable segment.index.bytes segment.jitter.ms segment.ms \
        unclean.leader.election.enable";
    let names = TOPIC_SETTINGS.iter().map(|setting| setting.kafka_name);
    let exempt: BTreeSet<_> =
        names.filter(|name| find_by_label(&format!("kafka/{name}")).is_some()).collect();
    assert_eq!(exempt, released.split(' ').collect::<BTreeSet<_>>());
    assert!(find_by_label("kafka/segment_ms").is_none() && find_by_label("segment.ms").is_none());
}

#[test]
fn stored_labels_are_stable() {
    for (given, remaining, stored) in [
        ("retention_ms=1h", "retention_ms=1h", ""),
        ("max_compaction_lag_ms=1M", "", "kafka/max.compaction.lag.ms=60000"),
        ("max_compaction_lag_ms=-1", "", "kafka/max.compaction.lag.ms=9223372036854775807"),
        ("local_retention_ms=1h", "", "kafka/local.retention.ms=3600000"),
        ("local-retention-bytes=none", "", "kafka/local.retention.bytes=-1"),
        ("remote_log_copy_disable=TRUE", "", "kafka/remote.log.copy.disable=TRUE"),
        ("remote_storage_enable=False", "", "kafka/remote.storage.enable=False"),
        ("remote.storage.enable=True", "remote.storage.enable=True", ""),
        ("remote_copy_lag_ms=none", "", "kafka/remote.copy.lag.ms=-1"),
        ("leader.replication.throttled.replicas=*", "", ""),
    ] {
        let (mut settings, mut labels) = (parse_pairs(given), BTreeMap::new());
        move_to_labels(&mut settings, |label, value| _ = labels.insert(label, value)).unwrap();
        assert_eq!((settings, labels), (parse_pairs(remaining), parse_pairs(stored)), "{given}");
    }
}

#[test]
fn topic_that_is_not_tiered_reports_its_stored_values_and_keeps_the_labels() {
    let stored = parse_pairs(
        "kafka/local.retention.ms=-1 kafka/max.compaction.lag.ms=5 kafka/remote.storage.enable=true",
    );
    let mut config = TopicConfig::default().all_entries(&BTreeSet::new());
    let (mut overridden, mut labels) = (Vec::new(), stored.clone());
    add_to_description(&mut config, &mut overridden, &mut labels);
    let values =
        ["local_retention_ms", MAX_COMPACTION_LAG_MS, REMOTE_STORAGE_ENABLE].map(|key| config[key].as_str());
    assert_eq!(values, ["none", "5", "false"]);
    assert_eq!(overridden, [MAX_COMPACTION_LAG_MS]);
    assert_eq!(labels, stored);
}

#[test]
fn values_are_validated_as_in_kafka() {
    let good = [
        ("segment.ms", "604800000"),
        ("segment.ms", " 1 "),
        ("local.retention.ms", "-2"),
        ("preallocate", "False"),
        ("message.format.version", "0.10.0-IV1"),
        ("compression.type", "producer"),
        ("leader.replication.throttled.replicas", "0:1,12:3"),
        ("leader.replication.throttled.replicas", "*"),
    ];
    for (name, value) in good {
        assert_eq!(validate_setting(name, value), Ok(()), "{name}={value}");
    }
    let bad = [
        ("segment.ms", "soon", "at least 1"),
        ("segment.ms", "0", "at least 1"),
        ("segment.index.bytes", "2147483648", "to 2147483647"),
        ("preallocate", "yes", "true or false"),
        ("message.format.version", "newest", "3.0"),
        ("compression.type", "best", "zstd"),
        ("follower.replication.throttled.replicas", "0:1,x", "0:1"),
    ];
    for (name, value, hint) in bad {
        let error = validate_setting(name, value).unwrap_err();
        assert!(error.code == ErrorCode::InvalidConfig && error.hint.contains(hint), "{error:?}");
    }
    for value_type in label_settings().map(label_type) {
        assert!(value_type.canonical_value("soon").is_none() && !value_type.expected().is_empty());
    }
}
