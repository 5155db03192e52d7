//! Rolling upgrades: brokers of two versions interoperate while the released binary is replaced on one broker
//! at a time and clients keep running.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::{Client, ClientError, GroupConfig, ProducerConfig, ProducerRecord, Rebalance, Transaction};
use cluster_test::harness::{
    BackgroundMember, BackgroundWriter, TestCluster, altair, altair_cli, eventually,
};
use engine::metadata::feature_level::{
    LEASE_TRANSFER, NEWEST, QUEUE_RATES, SELECTIVE_CANCELLATION, TRANSACTIONS,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::security::{PASSWORD, cli};

/// The oldest released version.
pub(crate) const OLDEST_RELEASE: &str = "3974dc9";
const PARTITIONS: u32 = 6;
/// Generous, so that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(60);

/// `admin` and [`PASSWORD`], encoded for HTTP Basic authentication.
const BASIC_CREDENTIALS: &str = "YWRtaW46cGxhbnRlZC1wYXNzd29yZC1vZi1hZG1pbg==";

/// Returns the path of a released broker. The first call for a commit can take minutes, to build it.
pub(crate) fn released_binary(commit: &str) -> Result<PathBuf> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("released-broker");
    let output = Command::new(&script).arg(commit).output().context("failed to run released-broker")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim_end().into())
}

/// Writes a wrapper script that runs the current build limited to a lower feature level.
pub(crate) fn binary_at_feature_level(dir: &Path, level: u32) -> Result<PathBuf> {
    let binary = dir.join("lowered");
    let script = format!("#!/bin/sh\nALTAIR_FEATURE_LEVEL={level} exec '{}' \"$@\"\n", altair().display());
    std::fs::write(&binary, script)?;
    std::fs::set_permissions(&binary, PermissionsExt::from_mode(0o755))?;
    Ok(binary)
}

/// Waits until every broker leads at least one partition with a full ISR.
async fn wait_for_leaders_on_all_brokers(cluster: &TestCluster, client: &Client) -> Result<()> {
    eventually("leaders on every broker", TIMEOUT, || async {
        let mut leaders = BTreeSet::new();
        for partition in 0..PARTITIONS {
            let info = cluster.describe_partition(client, "orders", partition).await?;
            leaders.extend(info.leader.filter(|_| info.isr.len() == 3));
        }
        cluster.brokers.ids().all(|id| leaders.contains(&id)).then_some(())
    })
    .await
}

async fn restart_with_binary(
    cluster: &mut TestCluster,
    client: &Client,
    id: u32,
    binary: &Path,
) -> Result<()> {
    ensure!(cluster.brokers.stop(id, TIMEOUT).await?, "broker {id} had to be killed");
    cluster.set_binary(id, binary)?;
    cluster.restart(id).await?;
    wait_for_leaders_on_all_brokers(cluster, client).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_from_the_oldest_release_keeps_clients_running() -> Result<()> {
    run_rolling_upgrade(OLDEST_RELEASE, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_from_a_release_with_queues_enables_transactions() -> Result<()> {
    run_rolling_upgrade("30eb6ad", 10).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_commit_during_a_rolling_upgrade() -> Result<()> {
    run_rolling_upgrade("83eea651", TRANSACTIONS).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_from_a_release_with_mirrors_keeps_clients_running() -> Result<()> {
    run_rolling_upgrade("c44ff47c", 12).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_from_a_release_with_tiering_keeps_clients_running() -> Result<()> {
    run_rolling_upgrade("c17f2893", 13).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_from_a_release_with_scrubs_keeps_clients_running() -> Result<()> {
    run_rolling_upgrade("4d419b84", 14).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_from_a_release_with_demotions_keeps_clients_running() -> Result<()> {
    run_rolling_upgrade("8634c95e", 15).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_upgrade_from_a_release_with_offset_gaps_keeps_clients_running() -> Result<()> {
    run_rolling_upgrade("8ed96b16", 16).await
}

/// Runs a rolling upgrade from the released `version`, whose feature level is `level`.
async fn run_rolling_upgrade(version: &str, level: u32) -> Result<()> {
    let (old, new) = (released_binary(version)?, altair());
    // Use a long failure detection timeout, so that a busy machine does not cause spurious failovers.
    let mut cluster = TestCluster::prepare_upgradable(3, &[("peer.dead_ms", "5000")])?;
    for id in [1, 2] {
        cluster.set_binary(id, &old)?;
    }
    cluster.brokers.start_all(TIMEOUT).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "accounts", PARTITIONS, 3).await?;
    cluster.create_topic(&client, "orders", PARTITIONS, 3).await?;
    wait_for_leaders_on_all_brokers(&cluster, &client).await?;
    let member =
        BackgroundMember::start(cluster.brokers.bootstrap(), GroupConfig::new("billing"), "orders").await?;
    let writer = BackgroundWriter::start(&client, "orders", PARTITIONS)?;

    // Broker 3 is downgraded to the released binary and upgraded again, which is allowed until the upgrade is
    // finalized.
    for (id, binary) in [(3, &old), (3, &new), (1, &new), (2, &new)] {
        restart_with_binary(&mut cluster, &client, id, binary).await?;
        commit_transfer_if_supported(&client, level).await?;
    }
    cluster.create_topic(&client, "dead", PARTITIONS, 3).await?;
    finalize_and_check_features(&client, level).await?;
    // After finalization, brokers store data in the new formats. Broker 1 must be able to read that data when
    // it restarts.
    cluster.brokers.kill(1).await?;
    cluster.restart(1).await?;
    cluster.create_topic(&client, "since", 1, 3).await?;
    wait_for_leaders_on_all_brokers(&cluster, &client).await?;

    let writes = writer.finish().await?;
    writes.check(&client).await?;
    check_member(member, &writes.acked_offsets().collect()).await
}

/// Finalizes the upgrade, and checks that transactions and the newer webhook settings work afterwards.
async fn finalize_and_check_features(client: &Client, level: u32) -> Result<()> {
    let mut transfer = new_transfer(client)?;
    if level < TRANSACTIONS {
        let early_commit = transfer.commit().await.map_err(ClientError::into_api);
        ensure!(
            early_commit.is_err_and(|error| error.code == ErrorCode::NotSupported),
            "transactions must be rejected before finalization"
        );
        ensure!(
            !supports_webhook_settings(client).await,
            "webhook settings that older brokers would drop must be rejected before finalization"
        );
    }
    check_job_features(client, level).await?;
    // An attempt with an unknown outcome may have finalized the upgrade.
    let has_unknown_outcome = AtomicBool::new(false);
    let finalized = eventually("the upgrade to be finalized", TIMEOUT, || async {
        let result = client.admin().finalize_upgrade(pb::FinalizeUpgradeRequest { dry_run: false }).await;
        has_unknown_outcome.fetch_or(matches!(result, Err(ClientError::Unknown(_))), Ordering::Relaxed);
        result.ok()
    })
    .await?;
    assert!(
        (finalized.before == level || has_unknown_outcome.into_inner()) && finalized.after == NEWEST,
        "{finalized:?}"
    );
    transfer.commit().await?;
    ensure!(
        supports_webhook_settings(client).await,
        "the webhook settings must be accepted after finalization"
    );
    check_job_features(client, NEWEST).await
}

/// Checks that rates, log topics and the job actions are available exactly from their feature level on.
async fn check_job_features(client: &Client, level: u32) -> Result<()> {
    if level < QUEUE_RATES - 1 {
        return Ok(());
    }
    let (queues, name) = (client.queues(), format!("jobs-{level}"));
    let (topics, dead_letters) = (vec!["accounts".into()], Some("dead".into()));
    let settings = Some(pb::QueueSettings { topics, dead_letters, ..Default::default() });
    queues.create_queue(pb::CreateQueueRequest { name: name.clone(), settings, dry_run: false }).await?;
    let (mut put, mut options) = (pb::PutQueueRequest::default(), pb::QueueOptions::default());
    options.rate = Some("100/m".into());
    (put.name, put.exists, put.options) = (name.clone(), true, Some(options));
    let (mut cancel, mut retry) = (pb::CancelJobsRequest::default(), pb::RetryJobsRequest::default());
    (cancel.queue, cancel.positions) = (name.clone(), vec!["accounts/0@0".into()]);
    (retry.queue, retry.positions) = (name.clone(), cancel.positions.clone());
    let selection = pb::SettleDeadLettersRequest {
        topic: "dead".into(),
        redrive: true,
        dry_run: true,
        ..Default::default()
    };
    let mut redrive = pb::ResolveDeadLettersRequest::default();
    (redrive.selection, redrive.queue) = (Some(selection), name);
    let waiting = queues.cancel_waiting_jobs(cancel.clone()).await.map_err(|error| error.into_api().code);
    let is_refused = matches!(waiting, Err(ErrorCode::NotSupported | ErrorCode::UnsupportedVersion));
    ensure!(is_refused == (level < SELECTIVE_CANCELLATION), "at level {level}: {waiting:?}");
    let succeeded = |response: pb::JobActionResponse| response.results[0].error.is_none();
    let results = [
        queues
            .put_queue(put)
            .await
            .map(|queue| queue.options.is_some_and(|options| options.rate() == "100/m")),
        queues.cancel_jobs(cancel).await.map(succeeded),
        queues.retry_jobs(retry).await.map(succeeded),
        queues.resolve_dead_letters(redrive).await.map(|response| response.letters == 0),
    ]
    .map(|result| result.map_err(|error| error.into_api().code));
    let expected = if level < QUEUE_RATES { Err(ErrorCode::NotSupported) } else { Ok(true) };
    ensure!(results == [expected; 4], "at level {level}: {results:?}");
    ensure!(supports_log_topic(client).await == expected.is_ok(), "log topic at level {level}");
    Ok(())
}

/// Returns whether the cluster supports a webhook's log topic.
async fn supports_log_topic(client: &Client) -> bool {
    let push = Some(pb::PushSettings { url: Some("http://127.0.0.1:9".into()), ..Default::default() });
    let (mut put, mut options) = (pb::PutQueueRequest::default(), pb::QueueOptions::default());
    options.log_topic = Some("accounts".into());
    put.settings = Some(pb::QueueSettings { topics: vec!["orders".into()], push, ..Default::default() });
    (put.name, put.dry_run, put.options) = ("logged".into(), true, Some(options));
    // The URL is checked after the feature level, and may be rejected as a disallowed address.
    let rejection = client.queues().put_queue(put).await.map_err(ClientError::into_api).err();
    rejection.is_none_or(|error| error.code != ErrorCode::NotSupported)
}

/// Returns whether the cluster supports webhook delivery settings such as `max_in_flight`.
async fn supports_webhook_settings(client: &Client) -> bool {
    let push = pb::PushSettings {
        url: Some("http://127.0.0.1:9".into()),
        max_in_flight: Some(1),
        ..Default::default()
    };
    let settings =
        pb::QueueSettings { topics: vec!["orders".into()], push: Some(push), ..Default::default() };
    let request = pb::CreateQueueRequest { name: "hooks".into(), settings: Some(settings), dry_run: true };
    // Only `NotSupported` matters here. The URL may still be rejected as a disallowed address.
    let rejection = client.queues().create_queue(request).await.map_err(ClientError::into_api).err();
    rejection.is_none_or(|error| error.code != ErrorCode::NotSupported)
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
async fn check_member(member: BackgroundMember, acked: &BTreeSet<(u32, u64)>) -> Result<()> {
    let to_offsets =
        |read: &[(u32, u64, _)]| read.iter().map(|(partition, offset, _)| (*partition, *offset)).collect();
    eventually("every acked record to be read", TIMEOUT, || async {
        let read: BTreeSet<(u32, u64)> = to_offsets(&member.history().records);
        acked.is_subset(&read).then_some(())
    })
    .await?;
    let observed = member.close().await?;
    let read: BTreeSet<(u32, u64)> = to_offsets(&observed.records);
    let lost_partitions = observed.rebalances.iter().any(|change| matches!(change, Rebalance::Lost(_)));
    assert!(
        lost_partitions || read.len() == observed.records.len(),
        "the member read duplicates although it lost no partition"
    );
    Ok(())
}

/// Produces a record over HTTP with an idempotency key. Returns whether the broker reports it as a duplicate.
async fn produce_is_duplicate(cluster: &TestCluster, key: &str) -> Result<bool> {
    let body = r#"{"topic": "orders", "value": "two coffees"}"#;
    let request = format!(
        "POST /api/v1/messages HTTP/1.0\r\nauthorization: Basic {BASIC_CREDENTIALS}\r\nidempotency-key: {key}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(cluster.brokers.addresses(1)?.http).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let (_, document) = response.split_once("\r\n\r\n").context("the HTTP response has no body")?;
    let document: serde_json::Value = serde_json::from_str(document)?;
    document["duplicate"].as_bool().with_context(|| response.clone())
}

/// A request that is retried after the upgrade must be written only once, even though the upgrade scopes
/// idempotency keys per user.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_retried_after_an_upgrade_is_deduplicated() -> Result<()> {
    let settings = [("security.enabled", "true"), ("security.admin.password", PASSWORD)];
    let mut cluster = TestCluster::prepare_upgradable(1, &settings)?;
    cluster.set_binary(1, &binary_at_feature_level(cluster.dir(), 10)?)?;
    cluster.brokers.start_all(TIMEOUT).await?;
    let run_until_success = async |cluster: &TestCluster, command: &str| {
        eventually(command, TIMEOUT, || async {
            cli(cluster, "admin", PASSWORD, command, "").await.ok()?.status.success().then_some(())
        })
        .await
    };
    run_until_success(&cluster, "topic create orders --partitions 1").await?;
    ensure!(!produce_is_duplicate(&cluster, "before").await?);
    ensure!(cluster.brokers.stop(1, TIMEOUT).await?, "the broker had to be killed");
    cluster.set_binary(1, &altair())?;
    cluster.restart(1).await?;
    run_until_success(&cluster, "cluster upgrade finalize").await?;
    ensure!(
        produce_is_duplicate(&cluster, "before").await?,
        "the retried request must be reported as a duplicate"
    );
    ensure!(
        !produce_is_duplicate(&cluster, "since").await? && produce_is_duplicate(&cluster, "since").await?
    );
    Ok(())
}

/// The release lacks the calls that copy a queue's requirement to read its topics.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_is_restored_to_a_release_and_backed_up_again_with_one_broker_down() -> Result<()> {
    let backup = async |cluster: &TestCluster, command: &str| {
        let mut cli = tokio::process::Command::new(altair_cli());
        cli.args(["--addr", &cluster.brokers.bootstrap().join(","), "backup"]).args(command.split(' '));
        let output = cli.output().await?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.success(), "backup {command}: {text}");
        Ok(text)
    };
    let current = TestCluster::start(1).await?;
    let (client, store) = (current.client().await?, current.dir().join("backups").display().to_string());
    current.create_topic(&client, "orders", 1, 1).await?;
    let settings = Some(pb::QueueSettings { topics: vec!["orders".into()], ..Default::default() });
    let queue = pb::CreateQueueRequest { name: "billing".into(), settings, dry_run: false };
    client.queues().create_requiring_topic_read(queue).await?;
    client.queues().pause_queue(pb::PauseQueueRequest { name: "billing".into(), paused: false }).await?;
    backup(&current, &format!("create first --to {store}")).await?;

    let mut released = TestCluster::start_binary(&released_binary("c17f2893")?, 3).await?;
    let client = released.client().await?;
    released.wait_healthy(&client).await?;
    let restored = backup(&released, &format!("restore first --from {store} --rf 3")).await?;
    ensure!(restored.contains("queue billing is paused"), "{restored}");

    released.brokers.kill(3).await?;
    let queues = client.queues().export().await?.queues;
    ensure!(
        matches!(&queues[..], [queue] if queue.name == "billing" && !queue.paused.is_empty()),
        "{queues:?}"
    );
    backup(&released, &format!("create second --to {store}")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_index_is_rejected_below_its_feature_level() -> Result<()> {
    let mut cluster = TestCluster::prepare_upgradable(1, &[])?;
    cluster.set_binary(1, &binary_at_feature_level(cluster.dir(), 11)?)?;
    cluster.restart(1).await?;
    let admin = cluster.client().await?.admin();
    let compacted = || client::NewTopic::new("prices").partitions(1).config("cleanup_policy", "compact");
    let created = admin.create_topic(compacted().config("key_index", true)).await.map(drop);
    admin.create_topic(compacted()).await?;
    let altered =
        admin.alter_topic(client::TopicChange::new("prices").config("key_index", true)).await.map(drop);
    for result in [created, altered] {
        ensure!(result.is_err_and(|error| error.to_string().contains("key_index setting is not available")));
    }
    Ok(())
}

/// At this level, a new leader rejects a lease that covers several records of one key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_balancing_waits_for_leases_that_cannot_be_transferred() -> Result<()> {
    let mut cluster = TestCluster::prepare_upgradable(3, &[])?;
    let binary = binary_at_feature_level(cluster.dir(), LEASE_TRANSFER - 1)?;
    (1..=3).try_for_each(|id| cluster.set_binary(id, &binary))?;
    cluster.brokers.start_all(TIMEOUT).await?;
    let client = cluster.client().await?;
    cluster.wait_healthy(&client).await?;
    cluster.create_topic(&client, "orders", 3, 3).await?;
    let run = async |command: &str| -> Result<String> {
        let mut cli = tokio::process::Command::new(altair_cli());
        cli.args(["--addr", &cluster.brokers.bootstrap().join(",")]).args(command.split_whitespace());
        let output = cli.output().await?;
        ensure!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    };
    let unbalance = async |partition: u32| -> Result<()> {
        let to = wait_for_preferred_leader(&cluster, &client, partition).await? % 3 + 1;
        let command = format!("partition transfer-leader orders/{partition} --to {to}");
        eventually(&command, TIMEOUT, || async { run(&command).await.ok() }).await.map(drop)
    };
    run("group create packing --mode keyed-queue --topic orders --lease 1h").await?;
    run("produce orders --partition 0 --key k first").await?;
    run("produce orders --partition 0 --key k second").await?;

    unbalance(0).await?;
    let leases = run("queue receive packing --count 2 --wait 30s -o name").await?;
    ensure!(leases.lines().count() == 2, "{leases}");
    // Partitions without leases do not wait. When both have returned, partition 0 is overdue.
    for partition in [1, 2] {
        unbalance(partition).await?;
        wait_for_preferred_leader(&cluster, &client, partition).await?;
    }
    run(&format!("queue ack packing {leases}")).await?;
    wait_for_preferred_leader(&cluster, &client, 0).await.map(drop)
}

async fn wait_for_preferred_leader(cluster: &TestCluster, client: &Client, partition: u32) -> Result<u32> {
    eventually("the preferred leader", TIMEOUT, || async {
        let info = cluster.describe_partition(client, "orders", partition).await?;
        info.leader.filter(|leader| *leader == info.preferred_leader)
    })
    .await
}
