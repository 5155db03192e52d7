//! Checks the manual's tables against the actual behavior of the broker.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_test::harness::{TestCluster, altair_cli, run};
use engine::metadata::topic_config::{KEYS, TopicConfig, TopicSetting, parse_setting};
use local_cluster::supervise::http_get;

use super::page::Page;

/// Timeout for HTTP requests, far longer than a response takes.
const PATIENCE: Duration = Duration::from_secs(30);

/// A metric's type and label names.
type Metric = (String, BTreeSet<String>);

/// Parses an OpenMetrics exposition into its metrics, keyed by the name used in queries.
fn shown(text: &str) -> BTreeMap<String, Metric> {
    let mut found: BTreeMap<String, Metric> = BTreeMap::new();
    for line in text.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            let ending = if kind == "counter" { "_total" } else { "" };
            found.insert(format!("{name}{ending}"), (kind.to_owned(), BTreeSet::new()));
        } else if let Some((name, rest)) = line.split_once('{') {
            let labels = rest.rsplit_once('}').map_or("", |(labels, _)| labels);
            let names = labels.split("\",").filter_map(|label| label.split_once("=\"")).map(|(name, _)| name);
            if let Some((_, known)) = found.get_mut(family(name)) {
                known.extend(names.filter(|name| *name != "le").map(str::to_owned));
            }
        }
    }
    found
}

/// Returns the name of the metric family to which a series belongs.
fn family(name: &str) -> &str {
    ["_bucket", "_sum", "_count"].iter().find_map(|part| name.strip_suffix(part)).unwrap_or(name)
}

/// Returns the metrics listed in `docs/metrics.md`.
fn documented() -> BTreeMap<String, Metric> {
    let rows = Page::read("docs/metrics.md").table("Name");
    let metric = |row: Vec<String>| {
        let [name, kind, unit, labels, meaning, _]: [String; 6] =
            row.try_into().unwrap_or_else(|row| panic!("expected six cells: {row:?}"));
        for (word, wanted) in [("_seconds", "s"), ("_bytes", "bytes")] {
            assert!(
                !name.contains(word) || unit == wanted,
                "the unit of {name} should be {wanted}, but is {unit:?}"
            );
        }
        assert!(!meaning.is_empty(), "{name} has no description");
        (name, (kind, labels.split_whitespace().map(str::to_owned).collect()))
    };
    rows.into_iter().map(metric).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_table_of_metrics_is_what_a_broker_shows() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    let addr = cluster.brokers.bootstrap().join(",");
    for command in [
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
    let answer = http_get(http, "/metrics", PATIENCE).await.context("failed to fetch metrics")?;
    assert_eq!(shown(&answer.body), documented(), "left: the broker, right: docs/metrics.md");
    for line in ["altair_topic_stored_records_total{topic=\"orders\"} 2", "altair_partitions_leaderless 0"] {
        assert!(answer.body.lines().any(|shown| shown == line), "{line}: {}", answer.body);
    }
    Ok(())
}

#[test]
fn metrics_that_other_pages_name_are_in_the_table() {
    let known = documented();
    let pages = ["docs/monitoring.md", "docs/troubleshooting.md", "docs/consumer-groups.md"];
    for page in pages.map(Page::read) {
        let words = page.text().split(|letter: char| !letter.is_ascii_lowercase() && letter != '_');
        let unknown: Vec<_> =
            words.filter(|word| word.starts_with("altair_") && !known.contains_key(family(word))).collect();
        assert!(unknown.is_empty(), "{}: {unknown:?}", page.path);
    }
}

/// Returns the numeric value of a setting, or `None` if it is unlimited or not numeric.
fn number(setting: &TopicSetting) -> Option<u64> {
    match setting {
        TopicSetting::RetentionMs(value) | TopicSetting::RetentionBytes(value) => *value,
        TopicSetting::SegmentBytes(value) => Some(*value),
        TopicSetting::MaxBatchBytes(value) | TopicSetting::MinInsyncReplicas(value) => {
            Some(u64::from(*value))
        }
        TopicSetting::Description(text) => u64::try_from(text.len()).ok(),
        TopicSetting::Cleanup(_, value) => value.parse().ok(),
        TopicSetting::Restoring | TopicSetting::TimestampType(_) => None,
    }
}

#[test]
fn the_table_of_topic_settings_is_the_engines() {
    let page = Page::read("docs/topics.md");
    let rows = page.table("setting");
    assert_eq!(rows.iter().map(|row| row[0].as_str()).collect::<Vec<_>>(), KEYS);
    let read = |key: &str, value: &str| parse_setting(key, value).unwrap_or_else(|error| panic!("{error}"));
    for row in &rows {
        let [key, default, from, to, ..] = row.as_slice() else { panic!("expected five cells: {row:?}") };
        assert_eq!(Some(read(key, default)), TopicConfig::default().get(key));
        if key == "description" {
            let bytes: usize = to.trim_end_matches(" bytes").parse().unwrap_or_default();
            assert!(
                parse_setting(key, &"x".repeat(bytes)).is_ok()
                    && parse_setting(key, &"x".repeat(bytes + 1)).is_err()
            );
            continue;
        }
        let words = match key.as_str() {
            "timestamp_type" => vec!["create", "append"],
            "cleanup_policy" => vec!["delete", "compact", "compact,delete"],
            _ => Vec::new(),
        };
        if !words.is_empty() {
            let told = words
                .iter()
                .all(|word| row[4].contains(&format!("with {word} ")) && parse_setting(key, word).is_ok());
            assert!(told && parse_setting(key, "1").is_err(), "{row:?}");
            continue;
        }
        let least = number(&read(key, from)).unwrap_or_else(|| panic!("{key} should have a minimum"));
        let less = i128::from(least) - 1;
        assert!(
            parse_setting(key, &less.to_string()).is_err(),
            "{key} accepts a value below the documented minimum {from}"
        );
        if let Some(most) = Some(to).filter(|to| !to.is_empty()).and_then(|to| number(&read(key, to))) {
            assert!(
                parse_setting(key, &(most + 1).to_string()).is_err(),
                "{key} accepts a value above the documented maximum {to}"
            );
        }
    }
}

/// The topic defaults must match those in `docs/config.md`, which is generated from the code.
#[test]
fn topics_have_the_defaults_of_the_configuration() {
    let (topics, config) = (Page::read("docs/topics.md"), Page::read("docs/config.md"));
    let settings = topics.table("setting");
    let own = TopicConfig::default().entries();
    let sources =
        settings.iter().filter(|row| row[0] != "description" && own.iter().any(|(key, _)| *key == row[0]));
    for row in sources {
        let keys = ["topics", "storage"].map(|part| format!("| `{part}.{}` |", row[0]));
        let wanted = config.text().lines().find(|line| keys.iter().any(|key| line.starts_with(key)));
        assert!(
            wanted.is_some_and(|line| line.split('|').nth(3) == Some(&format!(" `{}` ", row[1]))),
            "{}: {wanted:?}",
            row[0]
        );
    }
}
