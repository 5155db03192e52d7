//! Rebalance benchmark: one of 50 members joins and then leaves a group that consumes 500 partitions.
//! Measures how quickly the group becomes stable, and whether consumption pauses on partitions that do not
//! move.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, GroupConfig, ProducerConfig, ProducerRecord, TopicPartition};
use cluster_test::harness::{Member, TestCluster, eventually};
use tokio::time::{Instant, MissedTickBehavior};
use wire::pb;

use crate::contest::{Contest, Figures, Row};

const PARTITIONS: u32 = 500;
const MEMBERS: usize = 50;
/// Records per second per partition, so that a member with ten partitions receives a record every few
/// milliseconds.
const RATE: u64 = 5;
/// Distance between the partitions of consecutive records. Each member owns adjacent partitions, so without a
/// stride it would receive all of its records in a burst and then wait for 100 ms.
const STRIDE: u32 = 211;
/// Timeout of each wait in this benchmark.
const PATIENCE: Duration = Duration::from_secs(120);

pub(super) fn contest() -> Contest {
    let rows = vec![
        Row::new("join", "s", "rebalance time when one of 50 members joins, 500 partitions").at_most(2.0),
        Row::new("leave", "s", "rebalance time when one of 50 members leaves, 500 partitions").at_most(2.0),
        Row::new(
            "pause",
            "ms",
            "maximum record latency during the rebalances, on partitions that did not move",
        )
        .at_most(100.0),
        Row::new("pause_without", "ms", "… over the same duration without a rebalance"),
    ];
    Contest::alone("settle", "a member joins a group of 49 and leaves again", (1, measure), rows)
}

async fn measure() -> Result<Figures> {
    let cluster = TestCluster::start(3).await?;
    let client = cluster.client().await?;
    cluster.topic(&client, "orders", PARTITIONS, 1).await?;
    let mut members = Vec::new();
    for _ in 0..MEMBERS - 1 {
        members.push(join(&cluster).await?);
    }
    settled(&client, MEMBERS - 1).await?;
    let writer = Load::start(&client)?;
    eventually("delivery of records to every member", PATIENCE, || async {
        members.iter().all(|member| member.notes().read.len() > 50).then_some(())
    })
    .await?;

    let mut kept = keeping(&members);
    let joined = Instant::now();
    members.push(join(&cluster).await?);
    settled(&client, MEMBERS).await?;
    let join_time = joined.elapsed();
    let left = Instant::now();
    let last = members.pop().context("the group has no member left")?;
    // The partitions of the leaving member count as moved, even if they return to their previous owner.
    let moved = last.notes().assigned.clone();
    kept.iter_mut().for_each(|kept| kept.retain(|at| !moved.contains(at)));
    last.close().await?;
    settled(&client, MEMBERS - 1).await?;
    let leave_time = left.elapsed();
    // Some effects of a rebalance appear with a short delay.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let window = joined.elapsed();
    let pause = longest_wait(&members, &kept, &writer, joined);
    // Repeat the measurement without a rebalance, as the baseline for this machine.
    let quiet = Instant::now();
    tokio::time::sleep(window).await;
    let pause_without = longest_wait(&members, &keeping(&members), &writer, quiet);
    writer.stop().await?;
    Ok(Figures::from([
        ("join", join_time.as_secs_f64()),
        ("leave", leave_time.as_secs_f64()),
        ("pause", pause.as_secs_f64() * 1e3),
        ("pause_without", pause_without.as_secs_f64() * 1e3),
    ]))
}

async fn join(cluster: &TestCluster) -> Result<Member> {
    Member::start(cluster.brokers.bootstrap(), GroupConfig::new("billing"), "orders").await
}

/// Waits until the group has `members` members and no partition is moving.
async fn settled(client: &Client, members: usize) -> Result<()> {
    eventually("a stable group", PATIENCE, || async {
        let request = pb::DescribeGroupsRequest { group_ids: vec!["billing".into()], lag: false };
        let group = client.groups().describe_groups(request).await.ok()?.groups.pop()?.summary?;
        (group.members as usize == members && group.state == "stable" && group.partitions == PARTITIONS)
            .then_some(())
    })
    .await
}

/// Returns the partitions that are currently assigned to each member.
fn keeping(members: &[Member]) -> Vec<Vec<TopicPartition>> {
    members.iter().map(|member| member.notes().assigned.iter().cloned().collect()).collect()
}

/// Returns the maximum end-to-end latency of records in partitions that stayed with their member. If a member
/// paused, this is the latency of the first record that was sent during the pause.
fn longest_wait(members: &[Member], before: &[Vec<TopicPartition>], load: &Load, since: Instant) -> Duration {
    let (sent, now) = (load.sent(), Instant::now());
    let mut longest = Duration::ZERO;
    for (member, before) in members.iter().zip(before) {
        let notes = member.notes();
        let kept = before.iter().filter(|at| notes.assigned.contains(at)).map(|at| at.partition.0);
        let came: BTreeMap<(u32, u64), Instant> =
            notes.read.iter().map(|(partition, offset, at)| ((*partition, *offset), *at)).collect();
        for partition in kept {
            let all = sent.get(partition as usize).into_iter().flatten();
            for (offset, sent) in (0..).zip(all).filter(|(_, sent)| **sent >= since) {
                let came = came.get(&(partition, offset)).copied().unwrap_or(now);
                longest = longest.max(came.saturating_duration_since(*sent));
            }
        }
    }
    longest
}

/// A background producer that writes to all partitions at a steady rate.
struct Load {
    /// The send time of every record, indexed by partition and offset. The index equals the offset because
    /// this is the only producer.
    sent: Arc<Mutex<Vec<Vec<Instant>>>>,
    stop: tokio::sync::oneshot::Sender<()>,
    task: tokio::task::JoinHandle<Result<()>>,
}

impl Load {
    fn start(client: &Client) -> Result<Self> {
        let producer = client.producer(ProducerConfig::default())?;
        let (stop, mut stopped) = tokio::sync::oneshot::channel();
        let sent = Arc::new(Mutex::new(vec![Vec::new(); PARTITIONS as usize]));
        let times = Arc::clone(&sent);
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
                for _ in 0..u64::from(PARTITIONS) * RATE / 100 {
                    next = (next + STRIDE) % PARTITIONS;
                    let record = ProducerRecord::new("orders", "x").partition(next);
                    if let Some(times) = lock(&times).get_mut(next as usize) {
                        times.push(Instant::now());
                    }
                    // The ack can be ignored: a record that fails never arrives, so it shows up as a pause.
                    drop(producer.send(record).await?);
                }
            }
            Ok(producer.close().await?)
        });
        Ok(Self { sent, stop, task })
    }

    fn sent(&self) -> MutexGuard<'_, Vec<Vec<Instant>>> {
        lock(&self.sent)
    }

    async fn stop(self) -> Result<()> {
        let _ = self.stop.send(());
        self.task.await?
    }
}

fn lock<T>(shared: &Mutex<T>) -> MutexGuard<'_, T> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
