//! Consumer groups under broker and member failures: no acknowledged record is skipped, and no partition is
//! reassigned unnecessarily.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, GroupConfig};
use cluster_test::harness::{BackgroundMember, BackgroundWriter, MemberHistory, TestCluster, eventually};
use tokio::time::Instant;
use wire::pb;

const PARTITIONS: u32 = 6;
/// Generous, so that only a hang exceeds it.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn start_members(
    cluster: &TestCluster,
    count: usize,
    config: &GroupConfig,
) -> Result<Vec<BackgroundMember>> {
    let mut members = Vec::new();
    for _ in 0..count {
        members.push(BackgroundMember::start(cluster.brokers.bootstrap(), config.clone(), "orders").await?);
    }
    wait_for_even_assignment(&members, TIMEOUT).await?;
    Ok(members)
}

/// Waits until the partitions are evenly assigned to the members.
async fn wait_for_even_assignment(members: &[BackgroundMember], timeout: Duration) -> Result<()> {
    let per_member = PARTITIONS as usize / members.len();
    eventually("an even partition assignment", timeout, || async {
        members.iter().all(|member| member.partition_count() == per_member).then_some(())
    })
    .await
}

async fn describe_group(client: &Client) -> Option<pb::GroupDescription> {
    let request = pb::DescribeGroupsRequest { group_ids: vec!["billing".into()], lag: false };
    client.groups().describe_groups(request).await.ok()?.groups.pop()
}

/// Waits until the group reports `reason` as the cause of its last rebalance. The broker that serves the
/// request may lag behind the coordinator.
async fn wait_for_rebalance_reason(client: &Client, reason: &str) -> Result<()> {
    eventually(reason, TIMEOUT, || async {
        let last = describe_group(client).await?.last_rebalance?;
        last.reason.contains(reason).then_some(())
    })
    .await
}

fn consumed_offsets(observed: &MemberHistory) -> BTreeSet<(u32, u64)> {
    observed.records.iter().map(|(partition, offset, _)| (*partition, *offset)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn coordinator_failover_does_not_trigger_a_rebalance() -> Result<()> {
    let mut cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", PARTITIONS, 3).await?;
    let members = start_members(&cluster, 3, &GroupConfig::new("billing")).await?;
    let before = describe_group(&client).await.context("failed to describe the group")?;
    let changes: Vec<usize> = members.iter().map(|member| member.history().rebalances.len()).collect();
    let writer = BackgroundWriter::start(&client, "orders", PARTITIONS)?;
    let coordinator = before.coordinator_id.context("the group has no coordinator")?;
    cluster.brokers.kill(coordinator).await?;
    let new_coordinator = eventually("a new coordinator", TIMEOUT, || async {
        describe_group(&client).await?.coordinator_id.filter(|id| *id != coordinator)
    })
    .await?;
    assert_ne!(new_coordinator, coordinator);
    // Wait longer than the session timeout, after which the new coordinator would evict members that it does
    // not know.
    let session_timeout = Duration::from_millis(u64::from(before.members[0].session_timeout_ms));
    tokio::time::sleep(session_timeout + Duration::from_secs(1)).await;
    cluster.restart(coordinator).await?;
    let writes = writer.finish().await?;
    let acked: BTreeSet<(u32, u64)> = writes.acked_offsets().collect();
    eventually("every acked record to be read", TIMEOUT, || async {
        let read =
            members.iter().flat_map(|member| consumed_offsets(&member.history())).collect::<BTreeSet<_>>();
        acked.is_subset(&read).then_some(())
    })
    .await?;

    let after = eventually("the group description", TIMEOUT, || describe_group(&client)).await?;
    assert_eq!(
        after.summary.map(|summary| summary.generation),
        before.summary.map(|summary| summary.generation)
    );
    for (member, changes) in members.iter().zip(changes) {
        assert_eq!(member.history().rebalances.len(), changes, "{:?}", member.history().rebalances);
    }
    let mut consumed_count = 0;
    let mut distinct = BTreeSet::new();
    for member in members {
        let observed = member.close().await?;
        consumed_count += observed.records.len();
        distinct.append(&mut consumed_offsets(&observed));
    }
    assert_eq!(consumed_count, distinct.len(), "no record may be consumed twice without a rebalance");
    let request = pb::FetchOffsetsRequest {
        group_id: "billing".into(),
        linearizable: true,
        ..pb::FetchOffsetsRequest::default()
    };
    let committed = client.groups().fetch_offsets(request).await?.partitions;
    let committed: u64 = committed.iter().filter_map(|partition| partition.offset).sum();
    assert_eq!(committed, u64::try_from(distinct.len())?, "every consumed record must be committed");
    writes.check(&client).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_rebalances_after_session_timeout_and_after_leave() -> Result<()> {
    let cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", PARTITIONS, 3).await?;
    let session_timeout = Duration::from_secs(10);
    let config = GroupConfig {
        session_timeout_ms: 10_000,
        auto_commit_interval_ms: 100,
        ..GroupConfig::new("billing")
    };
    let mut members = start_members(&cluster, 3, &config).await?;
    let writer = BackgroundWriter::start(&client, "orders", PARTITIONS)?;
    eventually("every member to consume records", TIMEOUT, || async {
        members.iter().all(|member| member.history().records.len() > 10).then_some(())
    })
    .await?;

    let crashed_at = Instant::now();
    let mut former_members = vec![members.pop().context("no member left")?.crash().await];
    wait_for_even_assignment(&members, TIMEOUT).await?;
    let failover_time = crashed_at.elapsed();
    assert!(
        failover_time > session_timeout / 2,
        "the member was evicted before its session timed out: {failover_time:?}"
    );
    wait_for_rebalance_reason(&client, "timed out").await?;

    former_members.push(members.pop().context("no member left")?.close().await?);
    wait_for_even_assignment(&members, TIMEOUT).await?;
    wait_for_rebalance_reason(&client, "left").await?;

    let writes = writer.finish().await?;
    let acked: BTreeSet<(u32, u64)> = writes.acked_offsets().collect();
    let read_by_former: BTreeSet<(u32, u64)> = former_members.iter().flat_map(consumed_offsets).collect();
    eventually("every acked record to be read", TIMEOUT, || async {
        let read_by_current =
            members.iter().flat_map(|member| consumed_offsets(&member.history())).collect::<BTreeSet<_>>();
        acked
            .iter()
            .all(|position| read_by_current.contains(position) || read_by_former.contains(position))
            .then_some(())
    })
    .await?;
    for member in members {
        member.close().await?;
    }
    writes.check(&client).await
}
