//! Mapping between Kafka topic configs and Altair's native topic settings.

use api::TopicDescription;
use engine::metadata::cleanup::MAX_COMPACTION_LAG_MS;
use engine::metadata::topic_config::kafka;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

// A config entry in a `DescribeConfigs` response.
messages! {
    struct Config {
        name: String = ..;
        value: Option<String> = ..;
        read_only: bool = ..;
        config_source: i8 = .. => -1;
        is_sensitive: bool = ..;
        synonyms: Vec<Synonym> = ..;
        config_type: i8 = 3..;
        documentation: Option<String> = 3..;
    }

    struct Synonym {
        name: String = ..;
        value: Option<String> = ..;
        source: i8 = ..;
    }
}

/// Kafka's `ConfigSource` codes, which identify where a value was set.
pub(crate) const OF_TOPIC: i8 = 1;
pub(crate) const OF_BROKER: i8 = 4;
pub(crate) const DEFAULT: i8 = 5;

/// Kafka's code for the data type of a config value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i8)]
pub(crate) enum Kind {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

/// Definition of a Kafka topic config that the broker reports.
#[derive(Debug)]
struct Setting {
    /// The config's name in Kafka.
    name: &'static str,
    kind: Kind,
    means: Means,
    /// Describes the config's effect in Altair.
    about: &'static str,
}

#[derive(Debug, Clone, Copy)]
enum Means {
    /// Backed by a native setting: its key and a description of the valid values.
    Ours(&'static str, &'static str),
    /// Has this fixed value.
    Always(&'static str),
}

const fn ours(
    name: &'static str,
    kind: Kind,
    (own, takes): (&'static str, &'static str),
    about: &'static str,
) -> Setting {
    Setting { name, kind, means: Means::Ours(own, takes), about }
}

const fn always(name: &'static str, kind: Kind, value: &'static str, about: &'static str) -> Setting {
    Setting { name, kind, means: Means::Always(value), about }
}

/// The configs that are reported for every topic.
const SETTINGS: [Setting; 14] = [
    ours(
        "cleanup.policy",
        Kind::List,
        ("cleanup_policy", "delete, compact, or compact,delete"),
        "whether to delete old records, or to compact the log to the latest record per key",
    ),
    always(
        "compression.type",
        Kind::String,
        "producer",
        "batches are stored with the producer's compression",
    ),
    ours(
        "delete.retention.ms",
        Kind::Long,
        ("delete_retention_ms", "0 or more milliseconds"),
        "how long tombstones are retained in a compacted topic",
    ),
    ours(
        kafka::MAX_COMPACTION_LAG,
        Kind::Long,
        (MAX_COMPACTION_LAG_MS, "1 or more milliseconds"),
        "age at which a record is compacted regardless of the dirty ratio",
    ),
    ours(
        "max.message.bytes",
        Kind::Int,
        ("max_batch_bytes", "1024 to 8388608 bytes"),
        "maximum size of a record batch",
    ),
    ours(
        "message.timestamp.type",
        Kind::String,
        ("timestamp_type", "CreateTime or LogAppendTime"),
        "whether record timestamps are set by the producer or by the broker",
    ),
    ours(
        "min.cleanable.dirty.ratio",
        Kind::Double,
        ("min_cleanable_dirty_ratio", "a number from 0 to 1"),
        "minimum fraction of a partition that must be uncompacted before compaction runs",
    ),
    ours(
        "min.compaction.lag.ms",
        Kind::Long,
        ("min_compaction_lag_ms", "0 or more milliseconds"),
        "minimum age of a record before it can be compacted",
    ),
    ours(
        "min.insync.replicas",
        Kind::Int,
        ("min_insync_replicas", "a number from 1 to 7"),
        "minimum number of in-sync replicas required to accept a write",
    ),
    always(
        "remote.storage.enable",
        Kind::Boolean,
        "false",
        "all records are stored on the brokers' local disks",
    ),
    ours(
        "retention.bytes",
        Kind::Long,
        ("retention_bytes", "1 or more bytes, or -1 for unlimited"),
        "partition size above which the oldest segments are deleted",
    ),
    ours(
        "retention.ms",
        Kind::Long,
        ("retention_ms", "1 or more milliseconds, or -1 for unlimited"),
        "age after which records can be deleted",
    ),
    ours(
        "segment.bytes",
        Kind::Int,
        ("segment_bytes", "65536 to 2147483647 bytes"),
        "size at which a new segment is rolled",
    ),
    always(
        "unclean.leader.election.enable",
        Kind::Boolean,
        "false",
        "only a replica that has all committed records can become leader",
    ),
];

/// Maximum number of characters of an unknown config name that an error message quotes.
const SHOWN: usize = 60;
/// Minimum similarity for a known config name to be suggested as the correction of a typo.
const NEAR: f64 = 0.7;
/// Kafka's value for "no limit".
const NO_BOUND: &str = "-1";
/// [`kafka::UNLIMITED_LAG_MS`] as a string.
const UNLIMITED_LAG: &str = "9223372036854775807";
/// Native setting values and their Kafka equivalents.
const WORDS: [(&str, &str); 3] = [("none", NO_BOUND), ("create", "CreateTime"), ("append", "LogAppendTime")];

/// Translates a Kafka config entry to the key and value of a native setting. Returns `None` if the config is
/// valid but has no native setting.
///
/// # Errors
/// `InvalidConfig` if the config is unknown or its value is not supported.
pub(crate) fn translated(
    name: &str,
    value: Option<&str>,
) -> Result<Option<(String, Option<String>)>, ApiError> {
    if kafka::canonical_name(name) == Some(name) {
        return value.map_or(Ok(()), |value| kafka::check(name, value)).map(|()| None);
    }
    match SETTINGS.iter().find(|setting| setting.name == name).map(|setting| setting.means) {
        Some(Means::Ours(own, _)) => Ok(Some((
            own.to_owned(),
            value.map(|value| if value.trim() == NO_BOUND { "none" } else { value }.to_owned()),
        ))),
        Some(Means::Always(_)) | None => Err(unknown(name)),
    }
}

fn unknown(name: &str) -> ApiError {
    let shown: String = name.chars().take(SHOWN).collect();
    let likeness = |setting: &Setting| strsim::normalized_damerau_levenshtein(setting.name, &shown);
    let nearest = SETTINGS.iter().max_by(|a, b| likeness(a).total_cmp(&likeness(b)));
    let hint = match nearest.filter(|setting| likeness(setting) >= NEAR) {
        Some(setting) => format!("{}, the most similar config name", setting.name),
        None => SETTINGS.map(|setting| setting.name).join(", "),
    };
    ApiError::new(ErrorCode::InvalidConfig, format!("unknown topic config {shown:?}")).hint(hint)
}

/// Rewrites an error about a native setting so that it uses the Kafka config name and values.
pub(crate) fn in_their_words(mut error: ApiError) -> ApiError {
    for setting in &SETTINGS {
        let Means::Ours(own, takes) = setting.means else { continue };
        let refused = error.message.strip_prefix(own).and_then(|rest| rest.strip_prefix(" cannot be "));
        if let Some((value, _)) = refused.and_then(|rest| rest.rsplit_once("\": ")) {
            let message = format!("{} cannot be {value}\"", setting.name);
            return ApiError { message, ..error }.hint(takes);
        }
        error.message = error.message.replace(own, setting.name);
        error.hint = error.hint.replace(own, setting.name);
    }
    error
}

/// Returns true if the native setting `key` has a Kafka equivalent.
pub(crate) fn is_known(key: &str) -> bool {
    SETTINGS.iter().any(|setting| matches!(setting.means, Means::Ours(own, _) if own == key))
}

/// Returns true if the config's value is a comma-separated list.
pub(crate) fn is_list(name: &str) -> bool {
    SETTINGS.iter().any(|setting| setting.name == name && setting.kind == Kind::List)
}

/// Returns the topic's configs as `DescribeConfigs` reports them.
pub(crate) fn shown(topic: &TopicDescription) -> Vec<Config> {
    let is_listed = |name: &str| SETTINGS.iter().any(|setting| setting.name == name);
    let others = kafka::all(&topic.labels).filter(|(name, _)| !is_listed(name)).map(|(name, value)| {
        config(
            (name, Kind::String),
            value.to_owned(),
            (OF_TOPIC, false),
            "accepted for compatibility; has no effect",
        )
    });
    SETTINGS.iter().map(|setting| in_force(setting, topic)).chain(others).collect()
}

fn in_force(setting: &Setting, topic: &TopicDescription) -> Config {
    let Setting { name, kind, means, about } = *setting;
    let kept = kafka::all(&topic.labels).find(|(kept, _)| *kept == name).map(|(_, value)| value);
    let (value, is_own, read_only) = match means {
        Means::Always(only) => (kept.unwrap_or(only), kept.is_some(), kept.is_none()),
        Means::Ours(MAX_COMPACTION_LAG_MS, _) => (kept.unwrap_or(UNLIMITED_LAG), kept.is_some(), false),
        Means::Ours(key, _) => {
            let value = topic.config.get(key).map_or(NO_BOUND, String::as_str);
            let value = WORDS.iter().find(|(own, _)| *own == value).map_or(value, |(_, word)| word);
            (value, kept.is_some() || topic.overridden.iter().any(|own| own == key), false)
        }
    };
    let source = if is_own { OF_TOPIC } else { DEFAULT };
    config((name, kind), value.to_owned(), (source, read_only), about)
}

pub(crate) fn config(
    (name, kind): (&str, Kind),
    value: String,
    (source, read_only): (i8, bool),
    about: &str,
) -> Config {
    let own = Synonym { name: name.to_owned(), value: Some(value.clone()), source };
    Config {
        name: name.to_owned(),
        value: Some(value),
        read_only,
        config_source: source,
        is_sensitive: false,
        synonyms: vec![own],
        config_type: kind as i8,
        documentation: Some(about.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use engine::metadata::topic_config::parse_setting;

    use super::*;

    #[test]
    fn the_value_in_force_is_told_in_kafkas_words() {
        let topic = TopicDescription {
            config: [("retention_ms", "none"), ("cleanup_policy", "delete")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            overridden: vec!["retention_ms".to_owned()],
            ..Default::default()
        };
        let shown = shown(&topic);
        let of = |name: &str| shown.iter().find(|shown| shown.name == name).unwrap();
        let told = |name: &str| (of(name).value.as_deref(), of(name).config_source);
        assert_eq!(told("retention.ms"), (Some("-1"), OF_TOPIC));
        assert_eq!(told("cleanup.policy"), (Some("delete"), DEFAULT));
        assert_eq!(told("max.compaction.lag.ms"), (Some(i64::MAX.to_string().as_str()), DEFAULT));
        assert_eq!(
            shown.len(),
            SETTINGS.len(),
            "ignored configs must be listed only for topics that set them"
        );
    }

    #[test]
    fn what_cannot_be_had_is_refused_with_what_can() {
        let refused = translated("remote.storage.enable", Some("true")).unwrap_err();
        assert_eq!(refused.code, ErrorCode::InvalidConfig);
        assert!(refused.hint.contains("false"), "{refused}");
        assert_eq!(translated("remote.storage.enable", None), Ok(None));
        assert!(translated("retention.mss", Some("1")).unwrap_err().hint.starts_with("retention.ms,"));
        let far = translated("restoring", Some("true")).unwrap_err();
        assert!(
            far.hint.starts_with("cleanup.policy, "),
            "an internal setting must be reported as unknown: {far:?}"
        );
    }

    #[test]
    fn a_refused_value_is_told_in_kafkas_words() {
        for (own, name, value) in
            [("retention_ms", "retention.ms", "0"), ("timestamp_type", "message.timestamp.type", "x: \"y")]
        {
            let ours = parse_setting(own, value).unwrap_err();
            let told =
                in_their_words(ApiError::new(ErrorCode::InvalidConfig, ours.to_string()).hint(ours.hint()));
            assert_eq!(told.message, format!("{name} cannot be {value:?}"));
            assert!(told.hint.contains("-1") || told.hint.contains("CreateTime"), "{told:?}");
        }
    }
}
