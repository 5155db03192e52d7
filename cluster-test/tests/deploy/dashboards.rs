//! Static checks of the Grafana dashboard files. `monitoring.rs` checks against real brokers that their
//! queries return data.

use serde_json::Value;

use super::files::{installed, output, root, text};

/// The names of all dashboards.
pub(crate) const BOARDS: [&str; 4] = ["cluster", "topics", "groups", "brokers"];

/// Parses the dashboard with this name.
pub(crate) fn board(name: &str) -> Value {
    serde_json::from_str(&text(&format!("deploy/monitoring/grafana/{name}.json"))).unwrap()
}

/// Returns the queries of a dashboard as Prometheus receives them when every dashboard variable is set to
/// "All".
pub(crate) fn queries(board: &Value) -> Vec<String> {
    let panels = board["panels"].as_array().unwrap().iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    let query = |target: &Value| target["expr"].as_str().unwrap().replace("$__rate_interval", "1m");
    let chosen = |query: String| {
        ["$cluster", "$topic", "$group", "$instance"]
            .iter()
            .fold(query, |query, name| query.replace(name, ".*"))
    };
    targets.map(query).map(chosen).collect()
}

#[test]
fn dashboards_are_what_their_tables_say() {
    if !installed("python3", "python3") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("grafana")).unwrap();
    let script = dir.path().join("dashboards.py");
    std::fs::copy(root().join("deploy/monitoring/dashboards.py"), &script).unwrap();
    output(".", "python3", &[script.to_str().unwrap()]);
    for name in BOARDS {
        let written = std::fs::read_to_string(dir.path().join(format!("grafana/{name}.json"))).unwrap();
        let stands = text(&format!("deploy/monitoring/grafana/{name}.json"));
        assert!(written == stands, "{name}.json is stale: run python3 deploy/monitoring/dashboards.py");
    }
}

#[test]
fn any_grafana_can_import_the_dashboards() {
    for name in BOARDS {
        let board = board(name);
        let variables = board["templating"]["list"].as_array().unwrap();
        assert_eq!(variables[0]["type"], "datasource", "{name}: the data source must be selectable");
        for panel in board["panels"].as_array().unwrap() {
            let title = &panel["title"];
            assert!(panel["fieldConfig"]["defaults"]["unit"].is_string(), "{name}, {title}: missing unit");
            for part in panel["targets"].as_array().unwrap().iter().chain([panel]) {
                assert_eq!(part["datasource"]["uid"], "${datasource}", "{name}, {title}");
            }
            for target in panel["targets"].as_array().unwrap() {
                assert_ne!(target["legendFormat"], "", "{name}, {title}: missing legend");
            }
        }
    }
}
