//! Moves the settings of a request into labels, so that every protocol accepts the same settings, and warns about
//! those that have no effect or an ambiguous unit.

use std::collections::BTreeMap;

use engine::metadata::image::Topic;
use engine::metadata::topic::config::canonical_key;
use engine::metadata::topic::label_settings::{find_by_any_name, move_resets_to_labels, move_to_labels};
use engine::metadata::topic::setting_table::{
    REMOTE_STORAGE_ENABLE, SettingEffect, TopicSettingDefinition, find_setting,
};
use wire::api_error::ApiError;

/// Moves settings of a new topic into its labels. Returns warnings.
pub(super) fn convert_create(
    config: &mut BTreeMap<String, String>,
    labels: &mut BTreeMap<String, String>,
) -> Result<Vec<String>, ApiError> {
    extract_label_settings(config, false, |label, value| _ = labels.insert(label, value))
}

/// Turns changes of settings into changes of labels. Returns warnings.
pub(super) fn convert_update(
    set: &mut BTreeMap<String, String>,
    reset: &mut Vec<String>,
    labels: &mut BTreeMap<String, Option<String>>,
    topic: &Topic,
) -> Result<Vec<String>, ApiError> {
    move_resets_to_labels(set, reset, labels, &topic.attributes.labels);
    extract_label_settings(set, topic.is_tiered(), |label, value| _ = labels.insert(label, Some(value)))
}

fn extract_label_settings(
    settings: &mut BTreeMap<String, String>,
    is_tiered: bool,
    store: impl FnMut(String, String),
) -> Result<Vec<String>, ApiError> {
    let mut warnings: Vec<String> =
        settings.iter().filter_map(|(name, value)| ambiguous_unit_warning(name, value)).collect();
    let moved = move_to_labels(settings, store)?;
    let names = |effect: SettingEffect| {
        moved.iter().filter(move |setting| setting.effect == effect).map(|setting| setting.kafka_name)
    };
    warnings.extend(
        names(SettingEffect::Never)
            .map(|name| format!("{name} is accepted for compatibility with Kafka and has no effect")),
    );
    // The only tiering setting that remains an override is the one that enables tiering.
    let enables_tiering =
        settings.keys().filter_map(|name| find_by_any_name(name)).any(TopicSettingDefinition::is_tiering);
    if !is_tiered && !enables_tiering {
        let warning = |name| format!("{name} has no effect until {REMOTE_STORAGE_ENABLE} is true");
        warnings.extend(names(SettingEffect::WhileTiered).map(warning));
    }
    Ok(warnings)
}

/// Warns about the unit `M`, whose meaning differs between settings. Released clients depend on both readings.
fn ambiguous_unit_warning(name: &str, value: &str) -> Option<String> {
    let setting = find_setting(canonical_key(name).ok()?).filter(|setting| setting.key.ends_with("_ms"))?;
    let meaning = if setting.ignores_case { "minutes" } else { "months" };
    wire::units::has_unit_m(value).then(|| {
        format!("{} reads the unit M as {meaning}; write m for minutes, or month for months", setting.key)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uppercase_m_in_a_duration_causes_a_warning() {
        for (name, value, expected) in [
            ("delete_retention_ms", "1M", Some("as minutes")),
            ("min.compaction.lag.ms", "2M", Some("as minutes")),
            ("max_compaction_lag_ms", "1H30M", Some("as minutes")),
            ("retention_ms", "1M", Some("as months")),
            ("delete_retention_ms", "1m", None),
            ("delete_retention_ms", "500MS", None),
            ("retention_bytes", "1M", None),
        ] {
            let mut config = BTreeMap::from([(name.to_owned(), value.to_owned())]);
            let warnings = convert_create(&mut config, &mut BTreeMap::new()).unwrap().concat();
            let meaning = ["as minutes", "as months"].into_iter().find(|text| warnings.contains(text));
            assert_eq!(meaning, expected, "{name}={value}: {warnings}");
        }
    }
}
