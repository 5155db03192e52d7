//! Checks the manual's tables against the actual behavior of the broker.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_test::harness::{MirrorSourceBroker, TestCluster, altair_cli, eventually, run};
use engine::metadata::topic::config::{SETTING_KEYS, TopicConfig, TopicSetting, parse_setting};
use local_cluster::supervise::http_get;

use super::page::ManualPage;

/// Timeout for HTTP requests, far longer than a response takes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A metric's type and label names.
type MetricSchema = (String, BTreeSet<String>);

/// Parses an OpenMetrics exposition into its metrics, keyed by the name used in queries.
fn parse_exposed_metrics(text: &str) -> BTreeMap<String, MetricSchema> {
    let mut metrics: BTreeMap<String, MetricSchema> = BTreeMap::new();
    for line in text.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            let suffix = if kind == "counter" { "_total" } else { "" };
            metrics.insert(format!("{name}{suffix}"), (kind.to_owned(), BTreeSet::new()));
        } else if let Some((name, rest)) = line.split_once('{') {
            let labels = rest.rsplit_once('}').map_or("", |(labels, _)| labels);
            let names = labels.split("\",").filter_map(|label| label.split_once("=\"")).map(|(name, _)| name);
            if let Some((_, label_names)) = metrics.get_mut(metric_family(name)) {
                label_names.extend(names.filter(|name| *name != "le").map(str::to_owned));
            }
        }
    }
    metrics
}

/// Returns the name of the metric family to which a series belongs.
fn metric_family(name: &str) -> &str {
    ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name)
}

/// Returns the metrics listed in `docs/metrics.md`.
fn read_documented_metrics() -> BTreeMap<String, MetricSchema> {
    let rows = ManualPage::read("docs/metrics.md").table("Name");
    let metric = |row: Vec<String>| {
        let [name, kind, unit, labels, description, _]: [String; 6] =
            row.try_into().unwrap_or_else(|row| panic!("expected six cells: {row:?}"));
        for (suffix, expected_unit) in [("_seconds", "s"), ("_bytes", "bytes")] {
            assert!(
                !name.contains(suffix) || unit == expected_unit,
                "the unit of {name} should be {expected_unit}, but is {unit:?}"
            );
        }
        assert!(!description.is_empty(), "{name} has no description");
        (name, (kind, labels.split_whitespace().map(str::to_owned).collect()))
    };
    rows.into_iter().map(metric).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_table_matches_exposed_metrics() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let addr = cluster.brokers.bootstrap().join(",");
    let source = MirrorSourceBroker::start().await?;
    let create_mirror = source.create_mirror_command();
    for command in [
        create_mirror.as_str(),
        "topic create orders",
        "produce orders coffee",
        "produce orders cake",
        "consume orders --group g -n 1",
        "group create q --topic orders --mode queue",
        "topic create prices --cleanup compact",
        "produce prices --key milk 1.10",
    ] {
        let args = ["--addr", &addr].into_iter().chain(command.split(' '));
        let output = run(altair_cli(), args, None).await?;
        ensure!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    }
    let http = cluster.brokers.addresses(1)?.http;
    let response = eventually("the mirror's metrics", REQUEST_TIMEOUT, || async {
        let response = http_get(http, "/metrics", REQUEST_TIMEOUT).await.ok()?;
        response.body.contains("altair_mirror_lag_records{").then_some(response)
    })
    .await?;
    assert_eq!(
        parse_exposed_metrics(&response.body),
        read_documented_metrics(),
        "left: the broker, right: docs/metrics.md"
    );
    for line in ["altair_topic_stored_records_total{topic=\"orders\"} 2", "altair_partitions_leaderless 0"] {
        assert!(response.body.lines().any(|exposed| exposed == line), "{line}: {}", response.body);
    }
    Ok(())
}

#[test]
fn metrics_mentioned_on_other_pages_are_in_metrics_table() {
    let documented_metrics = read_documented_metrics();
    let pages = ["docs/monitoring.md", "docs/troubleshooting.md", "docs/consumer-groups.md"];
    for page in pages.map(ManualPage::read) {
        let words = page.text().split(|c: char| !c.is_ascii_lowercase() && c != '_');
        let unknown: Vec<_> = words
            .filter(|word| {
                word.starts_with("altair_") && !documented_metrics.contains_key(metric_family(word))
            })
            .collect();
        assert!(unknown.is_empty(), "{}: {unknown:?}", page.path);
    }
}

/// Returns the numeric value of a setting, or `None` if it is unlimited or not numeric.
fn numeric_value(setting: &TopicSetting) -> Option<u64> {
    match setting {
        TopicSetting::RetentionMs(value) | TopicSetting::RetentionBytes(value) => *value,
        TopicSetting::SegmentBytes(value) | TopicSetting::AutoPartitions(_, value) => Some(*value),
        TopicSetting::MaxBatchBytes(value) | TopicSetting::MinInsyncReplicas(value) => {
            Some(u64::from(*value))
        }
        TopicSetting::Description(text) => u64::try_from(text.len()).ok(),
        TopicSetting::Cleanup(_, value) => value.parse().ok(),
        TopicSetting::SchemaValidation(..) | TopicSetting::SubjectNameStrategy(..) => None,
        TopicSetting::Restoring | TopicSetting::TimestampType(_) => None,
    }
}

#[test]
fn topic_settings_table_matches_engine() {
    let page = ManualPage::read("docs/topics.md");
    let rows = page.table("setting");
    assert_eq!(rows.iter().map(|row| row[0].as_str()).collect::<Vec<_>>(), SETTING_KEYS);
    let parse = |key: &str, value: &str| parse_setting(key, value).unwrap_or_else(|error| panic!("{error}"));
    for row in &rows {
        let [key, default, from, to, ..] = row.as_slice() else { panic!("expected five cells: {row:?}") };
        assert_eq!(Some(parse(key, default)), TopicConfig::default().get(key));
        if key == "description" {
            let bytes: usize = to.trim_end_matches(" bytes").parse().unwrap_or_default();
            assert!(
                parse_setting(key, &"x".repeat(bytes)).is_ok()
                    && parse_setting(key, &"x".repeat(bytes + 1)).is_err()
            );
            continue;
        }
        let allowed_values = match key.as_str() {
            "timestamp_type" => vec!["create", "append"],
            "key_schema_validation" | "value_schema_validation" => vec!["none", "id", "full"],
            "key_subject_name_strategy" | "value_subject_name_strategy" => {
                vec!["topic", "record", "topic_record"]
            }
            "key_index" => vec!["true", "false"],
            "cleanup_policy" => vec!["delete", "compact", "compact,delete"],
            _ => Vec::new(),
        };
        if !allowed_values.is_empty() {
            let all_documented = allowed_values
                .iter()
                .all(|value| row[4].contains(&format!("with {value} ")) && parse_setting(key, value).is_ok());
            assert!(all_documented && parse_setting(key, "1").is_err(), "{row:?}");
            continue;
        }
        let min = numeric_value(&parse(key, from)).unwrap_or_else(|| panic!("{key} should have a minimum"));
        let below_min = i128::from(min) - 1;
        assert!(
            parse_setting(key, &below_min.to_string()).is_err(),
            "{key} accepts a value below the documented minimum {from}"
        );
        if let Some(max) = Some(to).filter(|to| !to.is_empty()).and_then(|to| numeric_value(&parse(key, to)))
        {
            assert!(
                parse_setting(key, &(max + 1).to_string()).is_err(),
                "{key} accepts a value above the documented maximum {to}"
            );
        }
    }
}

/// The topic defaults must match those in `docs/config.md`, which is generated from the code.
#[test]
fn topic_defaults_match_broker_configuration_defaults() {
    let (topics, config) = (ManualPage::read("docs/topics.md"), ManualPage::read("docs/config.md"));
    let settings = topics.table("setting");
    let defaults = TopicConfig::default().entries();
    let rows = settings
        .iter()
        .filter(|row| row[0] != "description" && defaults.iter().any(|(key, _)| *key == row[0]));
    for row in rows {
        let keys = ["topics", "storage"].map(|section| format!("| `{section}.{}` |", row[0]));
        let config_row = config.text().lines().find(|line| keys.iter().any(|key| line.starts_with(key)));
        assert!(
            config_row.is_some_and(|line| line.split('|').nth(3) == Some(&format!(" `{}` ", row[1]))),
            "{}: {config_row:?}",
            row[0]
        );
    }
}
