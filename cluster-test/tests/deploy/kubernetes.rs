//! Tests that the Kubernetes manifests give each pod a valid broker configuration.

use cluster_test::harness::altair;
use serde_json::Value;

use super::files::{root, text, yaml};

/// Returns the first resource of this kind in the plain (non-Helm) manifests.
pub(crate) fn resource(kind: &str) -> Value {
    let manifests = text("deploy/kubernetes/altair.yaml");
    let all = manifests.split("\n---\n").map(yaml);
    all.into_iter()
        .find(|resource| resource["kind"] == kind)
        .unwrap_or_else(|| panic!("no {kind} in the manifests"))
}

/// Returns the broker container of the StatefulSet.
pub(crate) fn container() -> Value {
    resource("StatefulSet")["spec"]["template"]["spec"]["containers"][0].clone()
}

/// Returns the broker configuration that `altair check-config` resolves for the pod with this ordinal.
fn config(number: u32) -> Value {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("altair.yaml");
    std::fs::write(&file, resource("ConfigMap")["data"]["altair.yaml"].as_str().unwrap()).unwrap();
    let mut command = std::process::Command::new(altair());
    command.args(["check-config", "-o", "json", "--config"]).arg(file);
    for variable in container()["env"].as_array().unwrap() {
        let field = variable["valueFrom"]["fieldRef"]["fieldPath"].as_str().unwrap();
        let value = match field {
            "metadata.name" => format!("altair-{number}"),
            "metadata.namespace" => "shop".to_owned(),
            "metadata.labels['apps.kubernetes.io/pod-index']" => number.to_string(),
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
fn the_number_of_a_pod_is_that_of_its_broker() {
    assert_eq!(resource("StatefulSet")["spec"]["ordinals"]["start"], 1);
    let seeds = [1, 2, 3].map(|number| format!("altair-{number}.altair-peers.shop.svc:7500")).join(",");
    for number in 1..=3 {
        let settings = config(number)["settings"].take();
        for (key, wanted) in [
            ("node.id", number.to_string()),
            ("peer.advertise", format!("altair-{number}.altair-peers.shop.svc:7500")),
            ("cluster.seeds", seeds.clone()),
            ("cluster.bootstrap_expect", "3".to_owned()),
        ] {
            assert_eq!(settings[key]["value"], wanted, "{key}");
        }
    }
}

/// The Helm chart has symbolic links to the shared monitoring files.
#[test]
fn the_chart_brings_the_alerts_and_dashboards() {
    let files = root().join("deploy/helm/altair/files");
    assert_eq!(
        std::fs::read_to_string(files.join("alerts.yml")).unwrap(),
        text("deploy/monitoring/alerts.yml")
    );
    assert!(files.join("grafana/cluster.json").is_file());
}
