//! Keeps a copy's own settings for tiered storage compatible with the settings that it takes from its source.
//!
//! A rejected update would also hold back new partitions and a switchover, so conflicts are resolved here, in the way
//! that deletes no records.

use std::collections::BTreeMap;

use engine::metadata::topic::label_settings::is_tiering_label;
use engine::metadata::topic::setting_table::{
    CLEANUP_POLICY, KEY_INDEX, LOCAL_RETENTION_BYTES, LOCAL_RETENTION_MS, REMOTE_LOG_COPY_DISABLE,
    REMOTE_STORAGE_ENABLE, RETENTION_BYTES, RETENTION_MS, TIERING_ENABLED,
};
use engine::metadata::topic::setting_type::SAME_AS_TOTAL;
use engine::metadata::topic::tiering::is_tiering_setting;

use crate::source::SourceTopicSettings;

/// Removes the source's tiering settings. `tiered_copy` holds the settings of the copy if it is tiered.
pub(crate) fn adapt_settings(
    source: &mut SourceTopicSettings,
    tiered_copy: Option<&BTreeMap<String, String>>,
) {
    if is_true(&source.settings, REMOTE_STORAGE_ENABLE) {
        source.unsupported.push(REMOTE_STORAGE_ENABLE.to_owned());
    }
    source.settings.retain(|key, _| !is_tiering_setting(key));
    source.labels.retain(|label, _| !is_tiering_label(label));
    let Some(copy) = tiered_copy else { return };
    source.unsupported.retain(|key| key != REMOTE_STORAGE_ENABLE && key != TIERING_ENABLED);
    if let Some(policy) = source.settings.get_mut(CLEANUP_POLICY).filter(|policy| policy.contains("compact"))
    {
        *policy = String::from(if policy.contains("delete") { "delete" } else { "none" });
        source.settings.remove(KEY_INDEX);
        source.unsupported.push(format!("{CLEANUP_POLICY} (a tiered copy cannot be compacted)"));
    }
    let limit = |value: &str| value.parse().unwrap_or(u64::MAX);
    for (key, total_key) in [(LOCAL_RETENTION_MS, RETENTION_MS), (LOCAL_RETENTION_BYTES, RETENTION_BYTES)] {
        let local = copy.get(key).filter(|local| *local != SAME_AS_TOTAL);
        let (Some(local), Some(total)) = (local, source.settings.get(total_key).cloned()) else { continue };
        // Following the total retention instead would fill the disks if the source raised it again.
        if limit(local) > limit(&total) || is_true(copy, REMOTE_LOG_COPY_DISABLE) {
            source.settings.insert(key.to_owned(), total);
        }
    }
}

fn is_true(settings: &BTreeMap<String, String>, key: &str) -> bool {
    settings.get(key).is_some_and(|value| value == "true")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> BTreeMap<String, String> {
        text.split(' ')
            .filter_map(|pair| pair.split_once('='))
            .map(|(key, value)| (key.into(), value.into()))
            .collect()
    }

    #[test]
    fn conflicts_with_a_tiered_copy_are_resolved() {
        for (source, copy, expected) in [
            ("retention_ms=9 local_retention_ms=1", "local_retention_ms=5", "retention_ms=9"),
            ("retention_ms=3", "local_retention_ms=-2", "retention_ms=3"),
            ("retention_bytes=3", "local_retention_bytes=none", "retention_bytes=3 local_retention_bytes=3"),
            (
                "retention_ms=9",
                "local_retention_ms=5 remote_log_copy_disable=true",
                "retention_ms=9 local_retention_ms=9",
            ),
            ("cleanup_policy=compact,delete key_index=true", "", "cleanup_policy=delete"),
        ] {
            let mut source = SourceTopicSettings { settings: parse(source), ..Default::default() };
            adapt_settings(&mut source, Some(&parse(copy)));
            assert_eq!(source.settings, parse(expected));
        }
    }

    #[test]
    fn tiering_of_a_kafka_source_is_reported_until_the_copy_is_tiered() {
        let labels = parse("kafka/remote.log.delete.on.disable=true kafka/segment.ms=1");
        let mut source =
            SourceTopicSettings { labels, unsupported: vec![TIERING_ENABLED.into()], ..Default::default() };
        adapt_settings(&mut source, None);
        assert_eq!((&source.labels, source.unsupported.len()), (&parse("kafka/segment.ms=1"), 1));
        adapt_settings(&mut source, Some(&BTreeMap::new()));
        assert!(source.unsupported.is_empty());
    }
}
