//! Every field that a command prints with `-o json` must be documented by its `-o help`.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use cluster_test::harness::{TestCluster, altair_cli, run};
use serde_json::Value;

/// The commands to check, ordered so that each one finds the resources that it needs. `log dump` is omitted
/// because it needs a stopped broker, and `completion` because it prints no JSON.
const COMMANDS: &[&str] = &[
    "topic create orders --partitions 2",
    "topic list",
    "topic describe orders",
    "topic update orders --retention 7d",
    "partition list orders",
    "partition transfer-leader orders/0 --to 1",
    "produce orders hello",
    "consume orders",
    "consume orders --group g",
    "topic create prices --partitions 1 --cleanup compact -c key_index=true",
    "produce prices --key milk 1.20 --if-absent",
    "get prices milk",
    "keys prices",
    "delete prices milk",
    "group list",
    "group describe g",
    "group lag g",
    "group lag g --partitions",
    "group seek g --to earliest --yes",
    "group pause g",
    "group resume g",
    "group delete-offsets g --topic orders --dry-run",
    "group delete g --yes",
    "broker list",
    "broker describe 1",
    "cluster status",
    "cluster health",
    "encryption status",
    "cluster upgrade status",
    "cluster upgrade finalize --dry-run",
    "verify run --duration 1s --partitions 1",
    "topic delete orders --yes",
    "error",
    "error 2107",
    "version",
];

async fn cli_stdout(cluster: &TestCluster, command: &str, output_format: &str) -> Result<String> {
    let addresses = cluster.brokers.bootstrap().join(",");
    let args = command.split(' ').chain(["-o", output_format, "--addr", &addresses]);
    let output = run(altair_cli(), args, None).await?;
    ensure!(
        output.status.success(),
        "{command} -o {output_format}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns the items of the list in `document`, or `document` itself if it is a single object.
fn result_objects(document: Value, documented: &BTreeSet<&str>) -> Result<Vec<Value>> {
    let fields = document.as_object().context("the output is not a JSON object")?;
    let list = fields.iter().find(|(name, value)| value.is_array() && !documented.contains(name.as_str()));
    Ok(match list {
        Some((_, Value::Array(items))) => items.clone(),
        _ => vec![document],
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_json_field_of_every_command_is_documented() -> Result<()> {
    let cluster = TestCluster::start(1).await?;
    for command in COMMANDS {
        let help = cli_stdout(&cluster, command, "help").await?;
        let rows = help.lines().skip(1).take_while(|row| !row.is_empty());
        let documented: BTreeSet<&str> =
            rows.filter_map(|row| row.split(' ').next()).chain(["schema_version"]).collect();
        let document = serde_json::from_str(&cli_stdout(&cluster, command, "json").await?)?;
        let objects = result_objects(document, &documented)?;
        ensure!(!objects.is_empty(), "{command} printed no objects");
        for name in objects.iter().filter_map(Value::as_object).flat_map(serde_json::Map::keys) {
            ensure!(
                documented.contains(name.as_str()),
                "{command} -o json prints {name:?}, which -o help does not document"
            );
        }
    }
    Ok(())
}
