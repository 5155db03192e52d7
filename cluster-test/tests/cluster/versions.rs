//! Rolling upgrades: brokers of two versions interoperate while the released binary is replaced on one broker
//! at a time and clients keep running.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::{Client, ClientError, GroupConfig, ProducerConfig, ProducerRecord, Rebalance, Transaction};
use cluster_test::harness::{Member, TestCluster, Writer, altair, eventually};
use engine::metadata::level::TRANSACTIONS;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::secured::{PASSWORD, cli};

/// Directory of the released binaries, next to the repository checkout.
const RELEASED: &str = "../../shared/compat";
/// The oldest released version.
pub(crate) const FIRST: &str = "3974dc9";
const PARTITIONS: u32 = 6;
/// Generous, so that only a hang exceeds it.
const PATIENCE: Duration = Duration::from_secs(60);

/// `admin` and [`PASSWORD`], encoded for HTTP Basic authentication.
const LOGIN: &str = "YWRtaW46cGxhbnRlZC1wYXNzd29yZC1vZi1hZG1pbg==";

/// Decompresses the binary of a released version into `dir`. Returns `None` if that release is not available.
pub(crate) fn released(version: &str, dir: &Path) -> Result<Option<PathBuf>> {
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join(RELEASED).join(version).join("altair.zst");
    let program = dir.join("released");
    if !packed.is_file() {
        return Ok(None);
    }
    let unpacked = Command::new("zstd").args(["-dq", "-o"]).args([&program, &packed]).status()?;
    ensure!(unpacked.success(), "zstd failed to decompress {}", packed.display());
    std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755))?;
    Ok(Some(program))
}

/// Writes a wrapper script that runs the current build limited to a lower feature level.
fn lowered(dir: &Path, level: u32) -> Result<PathBuf> {
    let program = dir.join("lowered");
    let text = format!("#!/bin/sh\nALTAIR_FEATURE_LEVEL={level} exec '{}' \"$@\"\n", altair().display());
    std::fs::write(&program, text)?;
    std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755))?;
    Ok(program)
}

/// Waits until every broker leads at least one partition with a full ISR.
async fn all_lead_and_follow(cluster: &TestCluster, client: &Client) -> Result<()> {
    eventually("leaders on every broker", PATIENCE, || async {
        let mut leaders = BTreeSet::new();
        for partition in 0..PARTITIONS {
            let now = cluster.describe(client, "orders", partition).await?;
            leaders.extend(now.leader.filter(|_| now.isr.len() == 3));
        }
        cluster.brokers.ids().all(|id| leaders.contains(&id)).then_some(())
    })
    .await
}

async fn replace(cluster: &mut TestCluster, client: &Client, id: u32, program: &Path) -> Result<()> {
    ensure!(cluster.brokers.stop(id, PATIENCE).await?, "broker {id} had to be killed");
    cluster.run_program(id, program)?;
    cluster.restart(id).await?;
    all_lead_and_follow(cluster, client).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_upgraded_broker_by_broker_while_clients_go_on() -> Result<()> {
    upgrade(FIRST, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_knows_queues_is_upgraded_and_learns_transactions() -> Result<()> {
    upgrade("30eb6ad", 10).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_commit_during_a_rolling_upgrade() -> Result<()> {
    upgrade("83eea651", TRANSACTIONS).await
}

/// Runs a rolling upgrade from the released `version`, whose feature level is `level`.
async fn upgrade(version: &str, level: u32) -> Result<()> {
    // Use a long failure detection timeout, so that a busy machine does not cause spurious failovers.
    let mut cluster = TestCluster::prepare_programs(3, &[("peer.dead_ms", "5000")]).await?;
    let old = released(version, cluster.dir())?.map_or_else(|| lowered(cluster.dir(), level), Ok)?;
    let new = altair();
    for id in [1, 2] {
        cluster.run_program(id, &old)?;
    }
    cluster.brokers.start_all(PATIENCE).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "accounts", PARTITIONS, 3).await?;
    cluster.topic(&client, "orders", PARTITIONS, 3).await?;
    all_lead_and_follow(&cluster, &client).await?;
    let member = Member::start(cluster.brokers.bootstrap(), GroupConfig::new("billing"), "orders").await?;
    let writer = Writer::start(&client, "orders", PARTITIONS)?;

    // Broker 3 is downgraded to the released binary and upgraded again, which is allowed until the upgrade is
    // finalized.
    for (id, program) in [(3, &old), (3, &new), (1, &new), (2, &new)] {
        replace(&mut cluster, &client, id, program).await?;
        commit_transfer_if_supported(&client, level).await?;
    }
    finalize(&client, level).await?;
    // After finalization, brokers store data in the new formats. Broker 1 must be able to read that data when
    // it restarts.
    cluster.brokers.kill(1).await?;
    cluster.restart(1).await?;
    cluster.topic(&client, "since", 1, 3).await?;
    all_lead_and_follow(&cluster, &client).await?;

    let ledger = writer.finish().await?;
    ledger.check(&client).await?;
    check_member(member, &ledger.places().collect()).await
}

/// Finalizes the upgrade, and checks that transactions and the newer webhook settings work afterwards.
async fn finalize(client: &Client, level: u32) -> Result<()> {
    let mut transfer = new_transfer(client)?;
    if level < TRANSACTIONS {
        let early = transfer.commit().await.map_err(ClientError::into_api);
        ensure!(
            early.is_err_and(|error| error.code == ErrorCode::NotSupported),
            "transactions must be rejected before finalization"
        );
        ensure!(
            !takes_terms(client).await,
            "webhook settings that older brokers would drop must be rejected before finalization"
        );
    }
    let finalized = eventually("the upgrade to be finalized", PATIENCE, || async {
        client.admin().finalize_upgrade(pb::FinalizeUpgradeRequest { dry_run: false }).await.ok()
    })
    .await?;
    assert!(finalized.before == level && finalized.after > level, "{finalized:?}");
    transfer.commit().await?;
    ensure!(takes_terms(client).await, "the webhook settings must be accepted after finalization");
    Ok(())
}

/// Returns whether the cluster supports webhook delivery settings such as `max_in_flight`.
async fn takes_terms(client: &Client) -> bool {
    let push = pb::PushSettings {
        url: Some("http://127.0.0.1:9".into()),
        max_in_flight: Some(1),
        ..Default::default()
    };
    let settings =
        pb::QueueSettings { topics: vec!["orders".into()], push: Some(push), ..Default::default() };
    let request = pb::CreateQueueRequest { name: "hooks".into(), settings: Some(settings), dry_run: true };
    // Only `NotSupported` matters here. The URL may still be rejected as a disallowed address.
    let refused = client.queues().create_queue(request).await.map_err(ClientError::into_api).err();
    refused.is_none_or(|error| error.code != ErrorCode::NotSupported)
}

async fn commit_transfer_if_supported(client: &Client, level: u32) -> Result<()> {
    if level >= TRANSACTIONS {
        new_transfer(client)?.commit().await?;
    }
    Ok(())
}

/// An uncommitted transaction with a record for each partition.
fn new_transfer(client: &Client) -> Result<Transaction> {
    let mut transfer = client.producer(ProducerConfig::default())?.begin();
    for partition in 0..PARTITIONS {
        transfer.send(ProducerRecord::new("accounts", "10").partition(partition))?;
    }
    Ok(transfer)
}

/// Checks that the group member has read every acknowledged record, and that it read no duplicates unless it
/// lost a partition.
async fn check_member(member: Member, acked: &BTreeSet<(u32, u64)>) -> Result<()> {
    let places =
        |read: &[(u32, u64, _)]| read.iter().map(|(partition, offset, _)| (*partition, *offset)).collect();
    eventually("every acked record to be read", PATIENCE, || async {
        let read: BTreeSet<(u32, u64)> = places(&member.notes().read);
        acked.is_subset(&read).then_some(())
    })
    .await?;
    let notes = member.close().await?;
    let read: BTreeSet<(u32, u64)> = places(&notes.read);
    let moved = notes.changes.iter().any(|change| matches!(change, Rebalance::Lost(_)));
    assert!(
        moved || read.len() == notes.read.len(),
        "the member read duplicates although it lost no partition"
    );
    Ok(())
}

/// Produces a record over HTTP with an idempotency key. Returns whether the broker reports it as a duplicate.
async fn was_there(cluster: &TestCluster, key: &str) -> Result<bool> {
    let body = r#"{"topic": "orders", "value": "two coffees"}"#;
    let request = format!(
        "POST /api/v1/messages HTTP/1.0\r\nauthorization: Basic {LOGIN}\r\nidempotency-key: {key}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(cluster.brokers.addresses(1)?.http).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let (_, document) = answer.split_once("\r\n\r\n").context("the HTTP response has no body")?;
    let document: serde_json::Value = serde_json::from_str(document)?;
    document["duplicate"].as_bool().with_context(|| answer.clone())
}

/// A request that is retried after the upgrade must be written only once, even though the upgrade scopes
/// idempotency keys per user.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_comes_again_after_an_upgrade_is_recognised() -> Result<()> {
    let settings = [("security.enabled", "true"), ("security.admin.password", PASSWORD)];
    let mut cluster = TestCluster::prepare_programs(1, &settings).await?;
    cluster.run_program(1, &lowered(cluster.dir(), 10)?)?;
    cluster.brokers.start_all(PATIENCE).await?;
    let done = async |cluster: &TestCluster, line: &str| {
        eventually(line, PATIENCE, || async {
            cli(cluster, "admin", PASSWORD, line, "").await.ok()?.status.success().then_some(())
        })
        .await
    };
    done(&cluster, "topic create orders --partitions 1").await?;
    ensure!(!was_there(&cluster, "before").await?);
    ensure!(cluster.brokers.stop(1, PATIENCE).await?, "the broker had to be killed");
    cluster.run_program(1, &altair())?;
    cluster.restart(1).await?;
    done(&cluster, "cluster upgrade finalize").await?;
    ensure!(was_there(&cluster, "before").await?, "the retried request must be reported as a duplicate");
    ensure!(!was_there(&cluster, "since").await? && was_there(&cluster, "since").await?);
    Ok(())
}
