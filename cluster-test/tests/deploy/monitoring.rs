//! Tests of the alert rules, the dashboards and the example Prometheus configuration, using `promtool` and
//! real brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_test::harness::{BackgroundWriter, MirrorSourceBroker, TestCluster, altair_cli, eventually, run};
use serde_json::Value;

use super::dashboards::{DASHBOARDS, dashboard_queries, load_dashboard};
use super::files::{is_installed, parse_yaml, read_file, run_tool};
use super::prometheus::PrometheusProcess;

/// Generous, so that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(180);
/// Prefixes of the expressions that return no series on a healthy cluster, each with the reason.
const EMPTY_WHEN_HEALTHY: [(&str, &str); 1] = [("absent(", "Prometheus is scraping the brokers")];

fn alert_rules() -> Vec<Value> {
    let rules = parse_yaml(&read_file("deploy/monitoring/alerts.yml"));
    rules["groups"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|group| group["rules"].as_array().unwrap().clone())
        .collect()
}

#[test]
fn every_alert_fires_in_its_unit_test() {
    let tests = parse_yaml(&read_file("deploy/monitoring/alerts-test.yml"));
    let tests = tests["tests"].as_array().unwrap();
    let cases: Vec<&Value> =
        tests.iter().flat_map(|test| test["alert_rule_test"].as_array().unwrap()).collect();
    for rule in alert_rules() {
        let rule_cases = cases.iter().filter(|case| case["alertname"] == rule["alert"]);
        let fires: BTreeSet<bool> = rule_cases.map(|case| case["exp_alerts"].is_array()).collect();
        assert_eq!(fires.len(), 2, "{}: needs one test case that fires and one that does not", rule["alert"]);
    }
    if is_installed("promtool", "prometheus") {
        run_tool("deploy/monitoring", "promtool", &["check", "config", "prometheus.yml"]);
        run_tool("deploy/monitoring", "promtool", &["test", "rules", "alerts-test.yml"]);
    }
}

#[test]
fn every_alert_has_a_runbook_in_the_manual() {
    const PAGE: &str = "docs/troubleshooting.md";
    let manual = read_file(PAGE);
    // The sections of the page, keyed by their link.
    let sections: BTreeMap<String, &str> = manual
        .split("\n## ")
        .filter_map(|section| section.split_once('\n'))
        .map(|(title, section)| (format!("{PAGE}#{}", anchor(title)), section))
        .collect();
    let rules = alert_rules();
    for rule in &rules {
        let (alert, runbook) = (&rule["alert"], rule["annotations"]["runbook"].as_str().unwrap());
        let section =
            sections.get(runbook).unwrap_or_else(|| panic!("{alert}: broken runbook link {runbook}"));
        let name = format!("`{}`", alert.as_str().unwrap());
        assert!(section.contains(&name), "{runbook} does not mention {name}");
    }
    let is_defined = |word: &&str| rules.iter().any(|rule| rule["alert"] == **word);
    let mentioned = manual.split('`').filter(|word| word.starts_with("Altair"));
    let unknown: Vec<&str> = mentioned.filter(|word| !is_defined(word)).collect();
    assert!(unknown.is_empty(), "{PAGE} mentions undefined alerts: {unknown:?}");
}

/// Returns the Markdown anchor of a heading, which is the part of its link after `#`.
fn anchor(title: &str) -> String {
    let is_kept = |character: &char| character.is_alphanumeric() || [' ', '-'].contains(character);
    title.to_lowercase().chars().filter(is_kept).collect::<String>().replace(' ', "-")
}

/// Runs `altair-cli` with space-separated arguments and checks that it succeeds.
async fn cli(cluster: &TestCluster, command: &str) -> Result<()> {
    let addresses = cluster.brokers.bootstrap().join(",");
    let output =
        run(altair_cli(), ["--addr", &addresses].into_iter().chain(command.split(' ')), None).await?;
    ensure!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Removes the threshold comparisons from an alert expression, so that it returns series on a healthy
/// cluster.
fn strip_comparisons(expression: &str) -> String {
    let mut tokens = expression.split_whitespace();
    let mut kept = Vec::new();
    while let Some(token) = tokens.next() {
        if ["<", ">", "=="].contains(&token) {
            tokens.next();
        } else {
            kept.push(token);
        }
    }
    kept.join(" ")
}

/// Returns the queries of all alerts, dashboard variables and dashboard panels.
fn all_queries() -> Vec<String> {
    let alerts = alert_rules()
        .iter()
        .map(|rule| strip_comparisons(rule["expr"].as_str().unwrap()))
        .collect::<Vec<_>>();
    let variables = DASHBOARDS
        .iter()
        .flat_map(|name| load_dashboard(name)["templating"]["list"].as_array().unwrap().clone());
    let variable_queries = variables.filter_map(|variable| {
        let (metric, label) = variable["query"]["query"].as_str()?.split_once('(')?.1.rsplit_once(", ")?;
        let metric = metric.replace("$cluster", ".*");
        Some(format!("count by ({}) ({metric})", label.trim_end_matches(')')))
    });
    alerts
        .into_iter()
        .chain(variable_queries)
        .chain(DASHBOARDS.iter().flat_map(|name| dashboard_queries(&load_dashboard(name))))
        .collect()
}

/// A real Prometheus scrapes three brokers using the shipped configuration. Every dashboard and alert query
/// must return data. Then one broker is stopped, and the matching alerts must fire and later resolve.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_queries_return_data_and_alerts_fire_when_a_broker_stops() -> Result<()> {
    if !is_installed("prometheus", "prometheus") || !is_installed("setpriv", "util-linux") {
        return Ok(());
    }
    let mut cluster = TestCluster::start_with(3, &[("push.allow", "127.0.0.1")]).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", 3, 3).await?;
    // With replication factor 1, each broker holds the only replica of some partition.
    cluster.create_topic(&client, "notes", 6, 1).await?;
    let source = MirrorSourceBroker::start().await?;
    let create_mirror = source.create_mirror_command();
    for command in [
        create_mirror.as_str(),
        "produce notes coffee",
        "consume notes --from earliest --group billing -n 1",
        "group create packing --topic notes --mode queue",
        // No server listens on this port.
        "sub create shop --topic notes --url http://127.0.0.1:1",
    ] {
        cli(&cluster, command).await?;
    }
    let writer = BackgroundWriter::start(&client, "orders", 3)?;
    let prometheus = PrometheusProcess::start(&cluster)?;
    eventually("several scrapes of each broker", TIMEOUT, || async {
        let series = prometheus.query("count(count_over_time((up == 1)[1m:1s]) > 3) == 3").await.ok()?;
        (!series.is_empty()).then_some(())
    })
    .await?;
    for query in all_queries() {
        if let Some((_, reason)) = EMPTY_WHEN_HEALTHY.iter().find(|(prefix, _)| query.starts_with(prefix)) {
            ensure!(prometheus.query(&query).await?.is_empty(), "{query}: {reason}");
            continue;
        }
        // An invalid query fails the test immediately. An empty result is retried, because the series may not
        // exist yet.
        prometheus.query(&query).await?;
        eventually(&format!("a series for {query}"), TIMEOUT, || async {
            (!prometheus.query(&query).await.ok()?.is_empty()).then_some(())
        })
        .await?;
    }

    let broker_down_alerts = ["AltairBrokerDown", "AltairUnderReplicated", "AltairPartitionsLeaderless"];
    let wait_for_alerts = |should_fire: bool, description: &'static str| {
        let prometheus = &prometheus;
        eventually(description, TIMEOUT, move || async move {
            let firing = prometheus.firing_alerts().await.ok()?;
            broker_down_alerts
                .iter()
                .all(|name| firing.iter().any(|alert| alert == name) == should_fire)
                .then_some(())
        })
    };
    wait_for_alerts(false, "no broker-down alerts while all brokers are running").await?;
    cluster.brokers.stop(3, TIMEOUT).await?;
    wait_for_alerts(true, "the alerts to fire for the stopped broker").await?;
    cluster.restart(3).await?;
    wait_for_alerts(false, "the alerts to resolve after the restart").await?;
    writer.finish().await?.check(&client).await
}
