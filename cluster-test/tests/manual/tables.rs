//! Checks the manual's tables against the actual behavior of the broker.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_test::harness::{MirrorSourceBroker, TestCluster, altair_cli, eventually, run};
use engine::metadata::topic::config::TopicConfig;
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
            // This is the module of the Python SDK.
            .filter(|word| *word != "altair_client")
            .filter(|word| {
                word.starts_with("altair_") && !documented_metrics.contains_key(metric_family(word))
            })
            .collect();
        assert!(unknown.is_empty(), "{}: {unknown:?}", page.path);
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
