//! Changes a running cluster over to encryption, and rotates its keys.

use anyhow::{Result, ensure};
use cluster_test::harness::{TestCluster, eventually};
use serde_json::{Value, json};

use super::{TIMEOUT, enable_encryption, expect_exit, json, key, start, succeed};

async fn column(cluster: &TestCluster, command: &str, field: &str) -> Result<Value> {
    let brokers = json(cluster, command).await?["brokers"].as_array().cloned().unwrap_or_default();
    Ok(brokers.iter().map(|broker| broker[field].clone()).collect())
}

/// Sends a request without a body to broker 1, and returns the whole response.
async fn http(cluster: &TestCluster, request: &str) -> Result<String> {
    let address = cluster.brokers.addresses(1)?.http;
    let headers = "Host: localhost\\r\\nConnection: close\\r\\nContent-Length: 0";
    let script = format!(
        "exec 3<>/dev/tcp/{}/{}; printf '{request} HTTP/1.1\\r\\n{headers}\\r\\n\\r\\n' >&3; cat <&3",
        address.ip(),
        address.port()
    );
    succeed(cluster, &script).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_changes_over_one_broker_at_a_time_and_rotates_without_a_restart() -> Result<()> {
    let mut cluster = start(3, &[], &[("storage.write_once_bytes", "16KiB")]).await?;
    let ((_, a), (_, b)) = (key(&cluster, "a")?, key(&cluster, "b")?);
    succeed(
        &cluster,
        "cli topic create t --partitions 1 --rf 3; seq -f '%0100g' 2000 | cli produce t --compression none",
    )
    .await?;
    expect_exit(&cluster, "cli encryption rotate", 4, &["ALT-6005", "no keys to rotate"]).await?;
    ensure!(http(&cluster, "GET /metrics").await?.contains("altair_encryption_enabled 0"));

    // Broker 1 is converted, and broker 2 replicates again into an empty directory.
    let convert = "altair encryption convert --data-dir broker-1/data --to data.new --new-keys-file a.keys";
    expect_exit(&cluster, convert, 1, &["ALT-6003", "stop the broker"]).await?;
    for (id, change) in [
        (1, format!("{convert}; rm -r broker-1/data; mv data.new broker-1/data")),
        (2, "rm -r broker-2/data".to_owned()),
    ] {
        cluster.brokers.stop(id, TIMEOUT).await?;
        succeed(&cluster, &change).await?;
        enable_encryption(&cluster, id).await?;
        cluster.restart(id).await?;
        cluster.wait_healthy(&cluster.client().await?).await?;
    }
    ensure!(column(&cluster, "encryption status", "encrypted").await? == json!([true, true, false]));
    ensure!(column(&cluster, "encryption status", "old_key_bytes").await? == json!([0, 0, null]));
    ensure!(http(&cluster, "GET /metrics").await?.contains("altair_encryption_enabled 1"));

    // A replaced or deleted key is reported while the broker can still rotate.
    succeed(&cluster, "cp c.keys broker-1/disk.keys; rm broker-2/disk.keys").await?;
    for command in ["encryption status", "explain"] {
        let script = format!(
            "cli {command} -o json > report || true; grep 'lacks root key {a}' report; grep 'cannot be loaded' report"
        );
        eventually(command, TIMEOUT, || async { succeed(&cluster, &script).await.ok() }).await?;
    }

    // A broken source fails on its broker only, and changes nothing there.
    succeed(&cluster, "cat b.keys a.keys > broker-1/disk.keys; echo broken > broker-2/disk.keys").await?;
    expect_exit(
        &cluster,
        "cli encryption rotate",
        4,
        &["broker 2: cannot load the keys", "line 1 is not a key"],
    )
    .await?;
    ensure!(column(&cluster, "encryption status", "root_key").await? == json!([b, a, null]));
    succeed(&cluster, "cat b.keys a.keys > broker-2/disk.keys").await?;
    let response = http(&cluster, "POST /api/v1/encryption/rotate?broker=2").await?;
    ensure!(
        response.contains(&format!(r#"{{"brokers":[{{"id":2,"encrypted":true,"root_key":"{b}""#)),
        "{response}"
    );
    ensure!(
        http(&cluster, "GET /api/v1/encryption")
            .await?
            .contains(r#"{"id":3,"encrypted":false,"root_key":null"#)
    );
    ensure!(column(&cluster, "encryption status", "old_key_bytes").await?[1].as_u64() > Some(200_000));
    succeed(&cluster, "cli encryption status > report 2>&1; ! grep 'before any restart' report").await?;
    expect_exit(&cluster, "cli encryption rotate --broker 9", 3, &["broker 9 does not exist"]).await?;

    succeed(&cluster, "seq -f '%0100g' 2001 2100 | cli produce t").await?;
    cluster.brokers.kill(3).await?;
    expect_exit(&cluster, "cli encryption rotate", 6, &["broker 3 did not respond", "OLD KEY BYTES", &b])
        .await?;

    // Without the old key and without the unencrypted broker, every record is still there.
    for id in [1, 2] {
        cluster.brokers.kill(id).await?;
        succeed(&cluster, &format!("cp b.keys broker-{id}/disk.keys")).await?;
    }
    cluster.brokers.start(1)?;
    cluster.restart(2).await?;
    succeed(&cluster, "cli consume t -o value | cmp - <(seq -f '%0100g' 2100)").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotation_is_audited_and_no_diagnostic_contains_a_key() -> Result<()> {
    let settings = [
        ("security.enabled", "true"),
        ("security.admin.password", "a-long-password"),
        ("telemetry.log_level", "debug"),
    ];
    let mut cluster = super::prepare(2, &[], &settings).await?;
    let ((a, a_id), (b, b_id)) = (key(&cluster, "a")?, key(&cluster, "b")?);
    let configure = format!(
        "echo 'encryption: {{keys: \"{a}\"}}' >> broker-1/altair.yaml
         echo 'encryption: {{keys_command: [echo, \"{b}\"]}}' >> broker-2/altair.yaml"
    );
    succeed(&cluster, &configure).await?;
    cluster.brokers.start_all(TIMEOUT).await?;
    let login = "export ALTAIR_USER=admin ALTAIR_PASSWORD=a-long-password";
    let rotate = format!("{login}; cli encryption rotate; cli audit tail | grep rotate_encryption_keys");
    let output =
        eventually("an audited rotation", TIMEOUT, || async { succeed(&cluster, &rotate).await.ok() })
            .await?;
    ensure!(output.contains(&a_id) && output.contains(&b_id), "{output}");
    let collect = format!(
        "{login}; cli debug bundle --out bundle.tar.gz; tar -xOzf bundle.tar.gz; cat broker-*/broker.log
         for id in 1 2; do
           for form in table json; do altair check-config --config broker-$id/altair.yaml -o $form; done
           altair doctor --config broker-$id/altair.yaml || true
         done 2>&1"
    );
    let diagnostics = succeed(&cluster, &collect).await?;
    for expected in
        ["echo (arguments hidden)", "encryption.keys", &format!("is encrypted with root key {b_id}")]
    {
        ensure!(diagnostics.contains(expected), "{expected:?} is missing");
    }
    ensure!(!diagnostics.contains(&a[..16]) && !diagnostics.contains(&b[..16]), "a key was disclosed");
    Ok(())
}
