//! The settings for tiered storage in backups and during a restore.

use std::collections::BTreeMap;

use crate::manifest_format::TopicBackup;

const ENABLE: &str = "remote_storage_enable";
const LOCAL_BYTES: &str = "local_retention_bytes";
const COPY_DISABLE: &str = "remote_log_copy_disable";
const ALL: [&str; 5] =
    [ENABLE, "local_retention_ms", LOCAL_BYTES, COPY_DISABLE, "remote_log_delete_on_disable"];

pub(crate) fn is_tiered(config: &BTreeMap<String, String>) -> bool {
    config.get(ENABLE).is_some_and(|value| value == "true")
}

/// Removes the tiering settings that have no effect on a topic.
pub(crate) fn remove_unused(config: &mut BTreeMap<String, String>, is_tiered: bool) {
    if !is_tiered {
        config.retain(|key, _| !ALL.contains(&key.as_str()));
    } else if config.get(COPY_DISABLE).is_some_and(|value| value == "true") {
        // The local limit must equal `retention_bytes`, which a restore may remove.
        config.insert(LOCAL_BYTES.to_owned(), "-2".to_owned());
    }
}

/// The settings with which brokers delete each restored segment locally once they have uploaded it. The topic's
/// own `local_retention_ms` would keep them all, because the age of a record counts from the restore.
pub(crate) fn while_restoring(topic: &TopicBackup) -> BTreeMap<String, String> {
    if !is_tiered(&topic.config) {
        return BTreeMap::new();
    }
    let mut config = topic.config.clone();
    config.retain(|key, _| key == ENABLE || key == "segment_bytes");
    minimize_local_retention(&mut config);
    config
}

pub(crate) fn minimize_local_retention(config: &mut BTreeMap<String, String>) {
    config.insert(LOCAL_BYTES.to_owned(), "0".to_owned());
}

/// The settings of a dry run that finds out whether a cluster can tier topics.
pub(crate) fn probe() -> BTreeMap<String, String> {
    [(ENABLE.to_owned(), "true".to_owned())].into()
}
