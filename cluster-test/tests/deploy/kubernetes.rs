//! Tests that the Kubernetes manifests give each pod a valid broker configuration.

use cluster_test::harness::altair;
use serde_json::Value;

use super::files::{parse_yaml, read_file, workspace_root};

/// Returns the first resource of this kind in the plain (non-Helm) manifests.
pub(crate) fn find_resource(kind: &str) -> Value {
    let manifests = read_file("deploy/kubernetes/altair.yaml");
    let resources = manifests.split("\n---\n").map(parse_yaml);
    resources
        .into_iter()
        .find(|resource| resource["kind"] == kind)
        .unwrap_or_else(|| panic!("no {kind} in the manifests"))
}

/// Returns the broker container of the StatefulSet.
pub(crate) fn broker_container() -> Value {
    find_resource("StatefulSet")["spec"]["template"]["spec"]["containers"][0].clone()
}

/// Returns the broker configuration that `altair check-config` resolves for the pod with this ordinal.
fn effective_config(ordinal: u32) -> Value {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("altair.yaml");
    std::fs::write(&file, find_resource("ConfigMap")["data"]["altair.yaml"].as_str().unwrap()).unwrap();
    let mut command = std::process::Command::new(altair());
    command.args(["check-config", "-o", "json", "--config"]).arg(file);
    for variable in broker_container()["env"].as_array().unwrap() {
        let field = variable["valueFrom"]["fieldRef"]["fieldPath"].as_str().unwrap();
        let value = match field {
            "metadata.name" => format!("altair-{ordinal}"),
            "metadata.namespace" => "shop".to_owned(),
            "metadata.labels['apps.kubernetes.io/pod-index']" => ordinal.to_string(),
            "metadata.labels['topology.kubernetes.io/zone']" => String::new(),
            other => panic!("unexpected field path {other}"),
        };
        command.env(variable["name"].as_str().unwrap(), value);
    }
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn pod_ordinal_is_the_broker_id() {
    assert_eq!(find_resource("StatefulSet")["spec"]["ordinals"]["start"], 1);
    let seeds = [1, 2, 3].map(|ordinal| format!("altair-{ordinal}.altair-peers.shop.svc:7500")).join(",");
    for ordinal in 1..=3 {
        let settings = effective_config(ordinal)["settings"].take();
        for (key, expected) in [
            ("node.id", ordinal.to_string()),
            ("peer.advertise", format!("altair-{ordinal}.altair-peers.shop.svc:7500")),
            ("cluster.seeds", seeds.clone()),
            ("cluster.bootstrap_expect", "3".to_owned()),
        ] {
            assert_eq!(settings[key]["value"], expected, "{key}");
        }
    }
}

/// The Helm chart has symbolic links to the shared monitoring files.
#[test]
fn helm_chart_includes_the_alerts_and_dashboards() {
    let files = workspace_root().join("deploy/helm/altair/files");
    assert_eq!(
        std::fs::read_to_string(files.join("alerts.yml")).unwrap(),
        read_file("deploy/monitoring/alerts.yml")
    );
    assert!(files.join("grafana/cluster.json").is_file());
}
