//! Rebalance benchmark: one of 50 members joins and then leaves a group that consumes 500 partitions.
//! Measures how quickly the group becomes stable, and whether consumption pauses on partitions that do not
//! move.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, GroupConfig, ProducerConfig, ProducerRecord, TopicPartition};
use cluster_test::harness::{BackgroundMember, TestCluster, eventually};
use tokio::time::{Instant, MissedTickBehavior};
use wire::pb;

use crate::benchmark_framework::{Benchmark, Measurements, ResultTableRowSpec};

const PARTITIONS: u32 = 500;
const MEMBERS: usize = 50;
/// Records per second per partition, so that a member with ten partitions receives a record every few
/// milliseconds.
const RATE_PER_PARTITION: u64 = 5;
/// Distance between the partitions of consecutive records. Each member owns adjacent partitions, so without a
/// stride it would receive all of its records in a burst and then wait for 100 ms.
const PARTITION_STRIDE: u32 = 211;
/// Timeout of each wait in this benchmark.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn benchmark() -> Benchmark {
    let rows = vec![
        ResultTableRowSpec::new("join", "s", "rebalance time when one of 50 members joins, 500 partitions")
            .at_most(2.0),
        ResultTableRowSpec::new("leave", "s", "rebalance time when one of 50 members leaves, 500 partitions")
            .at_most(2.0),
        ResultTableRowSpec::new(
            "pause",
            "ms",
            "maximum record latency during the rebalances, on partitions that did not move",
        )
        .at_most(100.0),
        ResultTableRowSpec::new("pause_without", "ms", "… over the same duration without a rebalance"),
    ];
    Benchmark::altair_only("settle", "a member joins a group of 49 and leaves again", 1, measure, rows)
}

async fn measure() -> Result<Measurements> {
    let cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.create_topic(&client, "orders", PARTITIONS, 1).await?;
    let mut members = Vec::new();
    for _ in 0..MEMBERS - 1 {
        members.push(start_member(&cluster).await?);
    }
    wait_until_stable(&client, MEMBERS - 1).await?;
    let writer = SteadyProducer::start(&client)?;
    eventually("delivery of records to every member", WAIT_TIMEOUT, || async {
        members.iter().all(|member| member.history().records.len() > 50).then_some(())
    })
    .await?;

    let mut retained = current_assignments(&members);
    let join_started = Instant::now();
    members.push(start_member(&cluster).await?);
    wait_until_stable(&client, MEMBERS).await?;
    let join_time = join_started.elapsed();
    let leave_started = Instant::now();
    let leaving_member = members.pop().context("the group has no member left")?;
    // The partitions of the leaving member count as moved, even if they return to their previous owner.
    let moved = leaving_member.history().assigned.clone();
    retained
        .iter_mut()
        .for_each(|retained| retained.retain(|topic_partition| !moved.contains(topic_partition)));
    leaving_member.close().await?;
    wait_until_stable(&client, MEMBERS - 1).await?;
    let leave_time = leave_started.elapsed();
    // Some effects of a rebalance appear with a short delay.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let window = join_started.elapsed();
    let pause = max_latency(&members, &retained, &writer, join_started);
    // Repeat the measurement without a rebalance, as the baseline for this machine.
    let baseline_started = Instant::now();
    tokio::time::sleep(window).await;
    let baseline_pause = max_latency(&members, &current_assignments(&members), &writer, baseline_started);
    writer.stop().await?;
    Ok(Measurements::from([
        ("join", join_time.as_secs_f64()),
        ("leave", leave_time.as_secs_f64()),
        ("pause", pause.as_secs_f64() * 1e3),
        ("pause_without", baseline_pause.as_secs_f64() * 1e3),
    ]))
}

async fn start_member(cluster: &TestCluster) -> Result<BackgroundMember> {
    BackgroundMember::start(cluster.brokers.bootstrap(), GroupConfig::new("billing"), "orders").await
}

/// Waits until the group has `members` members and no partition is moving.
async fn wait_until_stable(client: &Client, members: usize) -> Result<()> {
    eventually("a stable group", WAIT_TIMEOUT, || async {
        let request = pb::DescribeGroupsRequest { group_ids: vec!["billing".into()], lag: false };
        let group = client.groups().describe_groups(request).await.ok()?.groups.pop()?.summary?;
        (group.members as usize == members && group.state == "stable" && group.partitions == PARTITIONS)
            .then_some(())
    })
    .await
}

/// Returns the partitions that are currently assigned to each member.
fn current_assignments(members: &[BackgroundMember]) -> Vec<Vec<TopicPartition>> {
    members.iter().map(|member| member.history().assigned.iter().cloned().collect()).collect()
}

/// Returns the maximum end-to-end latency of records in partitions that stayed with their member. If a member
/// paused, this is the latency of the first record that was sent during the pause.
fn max_latency(
    members: &[BackgroundMember],
    before: &[Vec<TopicPartition>],
    producer: &SteadyProducer,
    since: Instant,
) -> Duration {
    let (sent, now) = (producer.send_times(), Instant::now());
    let mut longest = Duration::ZERO;
    for (member, before) in members.iter().zip(before) {
        let observed = member.history();
        let retained = before
            .iter()
            .filter(|topic_partition| observed.assigned.contains(topic_partition))
            .map(|topic_partition| topic_partition.partition.0);
        let arrivals: BTreeMap<(u32, u64), Instant> = observed
            .records
            .iter()
            .map(|(partition, offset, received_at)| ((*partition, *offset), *received_at))
            .collect();
        for partition in retained {
            let send_times = sent.get(partition as usize).into_iter().flatten();
            for (offset, sent_at) in (0..).zip(send_times).filter(|(_, sent_at)| **sent_at >= since) {
                let received_at = arrivals.get(&(partition, offset)).copied().unwrap_or(now);
                longest = longest.max(received_at.saturating_duration_since(*sent_at));
            }
        }
    }
    longest
}

/// A background producer that writes to all partitions at a steady rate.
struct SteadyProducer {
    /// The send time of every record, indexed by partition and offset. The index equals the offset because
    /// this is the only producer.
    send_times: Arc<Mutex<Vec<Vec<Instant>>>>,
    stop: tokio::sync::oneshot::Sender<()>,
    task: tokio::task::JoinHandle<Result<()>>,
}

impl SteadyProducer {
    fn start(client: &Client) -> Result<Self> {
        let producer = client.producer(ProducerConfig::default())?;
        let (stop, mut stopped) = tokio::sync::oneshot::channel();
        let sent = Arc::new(Mutex::new(vec![Vec::new(); PARTITIONS as usize]));
        let shared_times = Arc::clone(&sent);
        #[expect(
            clippy::disallowed_methods,
            reason = "this task belongs to the benchmark and is joined by stop"
        )]
        let task = tokio::spawn(async move {
            let mut ticks = tokio::time::interval(Duration::from_millis(10));
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut next = 0;
            loop {
                tokio::select! {
                    biased;
                    _ = &mut stopped => break,
                    _ = ticks.tick() => {}
                }
                for _ in 0..u64::from(PARTITIONS) * RATE_PER_PARTITION / 100 {
                    next = (next + PARTITION_STRIDE) % PARTITIONS;
                    let record = ProducerRecord::new("orders", "x").partition(next);
                    if let Some(shared_times) = lock(&shared_times).get_mut(next as usize) {
                        shared_times.push(Instant::now());
                    }
                    // The ack can be ignored: a record that fails never arrives, so it shows up as a pause.
                    drop(producer.send(record).await?);
                }
            }
            Ok(producer.close().await?)
        });
        Ok(Self { send_times: sent, stop, task })
    }

    fn send_times(&self) -> MutexGuard<'_, Vec<Vec<Instant>>> {
        lock(&self.send_times)
    }

    async fn stop(self) -> Result<()> {
        let _ = self.stop.send(());
        self.task.await?
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
