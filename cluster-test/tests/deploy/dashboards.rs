//! Static checks of the Grafana dashboard files. `monitoring.rs` checks against real brokers that their
//! queries return data.

use serde_json::Value;

use super::files::{is_installed, read_file, run_tool, workspace_root};

/// The names of all dashboards.
pub(crate) const DASHBOARDS: [&str; 4] = ["cluster", "topics", "groups", "brokers"];

/// Parses the dashboard with this name.
pub(crate) fn load_dashboard(name: &str) -> Value {
    serde_json::from_str(&read_file(&format!("deploy/monitoring/grafana/{name}.json"))).unwrap()
}

/// Returns the queries of a dashboard as Prometheus receives them when every dashboard variable is set to
/// "All".
pub(crate) fn dashboard_queries(dashboard: &Value) -> Vec<String> {
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().unwrap());
    let query = |target: &Value| target["expr"].as_str().unwrap().replace("$__rate_interval", "1m");
    let expand_variables = |query: String| {
        ["$cluster", "$topic", "$group", "$instance"]
            .iter()
            .fold(query, |query, name| query.replace(name, ".*"))
    };
    targets.map(query).map(expand_variables).collect()
}

#[test]
fn dashboards_match_the_generator_output() {
    if !is_installed("python3", "python3") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("grafana")).unwrap();
    let script = dir.path().join("dashboards.py");
    std::fs::copy(workspace_root().join("deploy/monitoring/dashboards.py"), &script).unwrap();
    run_tool(".", "python3", &[script.to_str().unwrap()]);
    for name in DASHBOARDS {
        let generated = std::fs::read_to_string(dir.path().join(format!("grafana/{name}.json"))).unwrap();
        let checked_in = read_file(&format!("deploy/monitoring/grafana/{name}.json"));
        assert!(generated == checked_in, "{name}.json is stale: run python3 deploy/monitoring/dashboards.py");
    }
}

#[test]
fn dashboards_have_a_selectable_data_source_units_and_legends() {
    for name in DASHBOARDS {
        let dashboard = load_dashboard(name);
        let variables = dashboard["templating"]["list"].as_array().unwrap();
        assert_eq!(variables[0]["type"], "datasource", "{name}: the data source must be selectable");
        for panel in dashboard["panels"].as_array().unwrap() {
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
