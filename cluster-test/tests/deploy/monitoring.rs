//! Tests of the alert rules, the dashboards and the example Prometheus configuration, using `promtool` and
//! real brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_test::harness::{TestCluster, Writer, altair_cli, eventually, run};
use serde_json::Value;

use super::dashboards::{BOARDS, board, queries};
use super::files::{installed, output, text, yaml};
use super::prometheus::Prometheus;

/// Generous, so that only a hang exceeds it.
const PATIENCE: Duration = Duration::from_secs(180);
/// Prefixes of the expressions that return no series on a healthy cluster, each with the reason.
const ONLY_IN_TROUBLE: [(&str, &str); 1] = [("absent(", "Prometheus is scraping the brokers")];

fn rules() -> Vec<Value> {
    let rules = yaml(&text("deploy/monitoring/alerts.yml"));
    rules["groups"]
        .as_array()
        .unwrap()
        .iter()
        .flat_map(|group| group["rules"].as_array().unwrap().clone())
        .collect()
}

#[test]
fn every_alert_fires_in_its_unit_test() {
    let tests = yaml(&text("deploy/monitoring/alerts-test.yml"));
    let tests = tests["tests"].as_array().unwrap();
    let cases: Vec<&Value> =
        tests.iter().flat_map(|test| test["alert_rule_test"].as_array().unwrap()).collect();
    for rule in rules() {
        let of_rule = cases.iter().filter(|case| case["alertname"] == rule["alert"]);
        let fires: BTreeSet<bool> = of_rule.map(|case| case["exp_alerts"].is_array()).collect();
        assert_eq!(fires.len(), 2, "{}: needs one test case that fires and one that does not", rule["alert"]);
    }
    if installed("promtool", "prometheus") {
        output("deploy/monitoring", "promtool", &["check", "config", "prometheus.yml"]);
        output("deploy/monitoring", "promtool", &["test", "rules", "alerts-test.yml"]);
    }
}

#[test]
fn the_manual_says_what_to_do_about_each_alert() {
    const PAGE: &str = "docs/troubleshooting.md";
    let manual = text(PAGE);
    // The sections of the page, keyed by their link.
    let sections: BTreeMap<String, &str> = manual
        .split("\n## ")
        .filter_map(|section| section.split_once('\n'))
        .map(|(title, section)| (format!("{PAGE}#{}", anchor(title)), section))
        .collect();
    let rules = rules();
    for rule in &rules {
        let (alert, runbook) = (&rule["alert"], rule["annotations"]["runbook"].as_str().unwrap());
        let section =
            sections.get(runbook).unwrap_or_else(|| panic!("{alert}: broken runbook link {runbook}"));
        let name = format!("`{}`", alert.as_str().unwrap());
        assert!(section.contains(&name), "{runbook} does not mention {name}");
    }
    let known = |word: &&str| rules.iter().any(|rule| rule["alert"] == **word);
    let named = manual.split('`').filter(|word| word.starts_with("Altair"));
    let unknown: Vec<&str> = named.filter(|word| !known(word)).collect();
    assert!(unknown.is_empty(), "{PAGE} mentions undefined alerts: {unknown:?}");
}

/// Returns the Markdown anchor of a heading, which is the part of its link after `#`.
fn anchor(title: &str) -> String {
    let is_kept = |letter: &char| letter.is_alphanumeric() || [' ', '-'].contains(letter);
    title.to_lowercase().chars().filter(is_kept).collect::<String>().replace(' ', "-")
}

/// Runs `altair-cli` with space-separated arguments and checks that it succeeds.
async fn cli(cluster: &TestCluster, line: &str) -> Result<()> {
    let addresses = cluster.brokers.bootstrap().join(",");
    let output = run(altair_cli(), ["--addr", &addresses].into_iter().chain(line.split(' ')), None).await?;
    ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Removes the threshold comparisons from an alert expression, so that it returns series on a healthy
/// cluster.
fn compared(expression: &str) -> String {
    let mut words = expression.split_whitespace();
    let mut left = Vec::new();
    while let Some(word) = words.next() {
        if ["<", ">", "=="].contains(&word) {
            words.next();
        } else {
            left.push(word);
        }
    }
    left.join(" ")
}

/// Returns the queries of all alerts, dashboard variables and dashboard panels.
fn all_queries() -> Vec<String> {
    let alerts = rules().iter().map(|rule| compared(rule["expr"].as_str().unwrap())).collect::<Vec<_>>();
    let choices =
        BOARDS.iter().flat_map(|name| board(name)["templating"]["list"].as_array().unwrap().clone());
    let chosen = choices.filter_map(|choice| {
        let (metric, label) = choice["query"]["query"].as_str()?.split_once('(')?.1.rsplit_once(", ")?;
        let metric = metric.replace("$cluster", ".*");
        Some(format!("count by ({}) ({metric})", label.trim_end_matches(')')))
    });
    alerts.into_iter().chain(chosen).chain(BOARDS.iter().flat_map(|name| queries(&board(name)))).collect()
}

/// A real Prometheus scrapes three brokers using the shipped configuration. Every dashboard and alert query
/// must return data. Then one broker is stopped, and the matching alerts must fire and later resolve.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prometheus_finds_all_that_is_shown_and_tells_when_a_broker_stops() -> Result<()> {
    if !installed("prometheus", "prometheus") || !installed("setpriv", "util-linux") {
        return Ok(());
    }
    let mut cluster = TestCluster::start_with(3, &[("push.allow", "127.0.0.1")]).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", 3, 3).await?;
    // With replication factor 1, each broker holds the only replica of some partition.
    cluster.topic(&client, "notes", 6, 1).await?;
    for line in [
        "produce notes coffee",
        "consume notes --from earliest --group billing -n 1",
        "group create packing --topic notes --mode queue",
        // No server listens on this port.
        "sub create shop --topic notes --url http://127.0.0.1:1",
    ] {
        cli(&cluster, line).await?;
    }
    let writer = Writer::start(&client, "orders", 3)?;
    let prometheus = Prometheus::start(&cluster)?;
    eventually("several scrapes of each broker", PATIENCE, || async {
        let seen = prometheus.query("count(count_over_time((up == 1)[1m:1s]) > 3) == 3").await.ok()?;
        (!seen.is_empty()).then_some(())
    })
    .await?;
    for query in all_queries() {
        if let Some((_, reason)) = ONLY_IN_TROUBLE.iter().find(|(start, _)| query.starts_with(start)) {
            ensure!(prometheus.query(&query).await?.is_empty(), "{query}: {reason}");
            continue;
        }
        // An invalid query fails the test immediately. An empty result is retried, because the series may not
        // exist yet.
        prometheus.query(&query).await?;
        eventually(&format!("a series for {query}"), PATIENCE, || async {
            (!prometheus.query(&query).await.ok()?.is_empty()).then_some(())
        })
        .await?;
    }

    let of_a_stop = ["AltairBrokerDown", "AltairUnderReplicated", "AltairPartitionsLeaderless"];
    let fire = |wanted: bool, what: &'static str| {
        let prometheus = &prometheus;
        eventually(what, PATIENCE, move || async move {
            let firing = prometheus.firing().await.ok()?;
            of_a_stop.iter().all(|name| firing.iter().any(|one| one == name) == wanted).then_some(())
        })
    };
    fire(false, "no broker-down alerts while all brokers are running").await?;
    cluster.brokers.stop(3, PATIENCE).await?;
    fire(true, "the alerts to fire for the stopped broker").await?;
    cluster.restart(3).await?;
    fire(false, "the alerts to resolve after the restart").await?;
    writer.finish().await?.check(&client).await
}
