//! A consumer group member that runs in the background and tracks the records and rebalances that it sees.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, ClientConfig, GroupConfig, Rebalance, TopicPartition};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Timeout of one poll.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);

/// The records and rebalances that a group member has observed so far.
#[derive(Debug, Default)]
pub struct MemberHistory {
    /// The partition, offset and arrival time of each consumed record.
    pub records: Vec<(u32, u64, Instant)>,
    /// The changes of the member's assignment, in order.
    pub rebalances: Vec<Rebalance>,
    /// The partitions that are currently assigned to the member.
    pub assigned: BTreeSet<TopicPartition>,
}

/// A consumer group member that polls in a background task, with its own client.
#[derive(Debug)]
pub struct BackgroundMember {
    history: Arc<Mutex<MemberHistory>>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<()>>,
}

impl BackgroundMember {
    /// Joins a group and consumes `topic` until the member is stopped.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn start(bootstrap: Vec<String>, config: GroupConfig, topic: &str) -> Result<Self> {
        let client = Client::connect(ClientConfig::new(bootstrap))
            .await
            .context("failed to connect the group member")?;
        let mut consumer = client.group_consumer(config)?;
        let history = Arc::new(Mutex::new(MemberHistory::default()));
        let rebalance_history = Arc::clone(&history);
        consumer.on_rebalance(move |change| {
            lock(&rebalance_history).record_rebalance(change);
            std::future::ready(())
        });
        consumer.subscribe([topic])?;
        let (stop, mut stopped) = oneshot::channel();
        let poll_history = Arc::clone(&history);
        #[expect(
            clippy::disallowed_methods,
            reason = "this task belongs to the test and is joined or aborted by its owner"
        )]
        let task = tokio::spawn(async move {
            loop {
                let records = tokio::select! {
                    biased;
                    _ = &mut stopped => break,
                    records = consumer.poll(POLL_TIMEOUT) => records.context("the group member failed to poll")?,
                };
                let now = Instant::now();
                lock(&poll_history)
                    .records
                    .extend(records.iter().map(|record| (record.partition, record.offset, now)));
            }
            Ok(consumer.close().await?)
        });
        Ok(Self { history, stop, task })
    }

    /// Locks and returns the member's history. Do not hold the lock for long.
    pub fn history(&self) -> MutexGuard<'_, MemberHistory> {
        lock(&self.history)
    }

    /// Returns the number of partitions that are currently assigned to the member.
    pub fn partition_count(&self) -> usize {
        self.history().assigned.len()
    }

    /// Simulates a crash: stops the member without leaving the group, and returns its history.
    pub async fn crash(self) -> MemberHistory {
        self.task.abort();
        // The task was either aborted or had already failed, and neither matters here.
        let _ = self.task.await;
        take_history(&self.history)
    }

    /// Closes the consumer cleanly and returns the member's history.
    ///
    /// # Errors
    /// Fails if the member had already failed or the consumer cannot be closed.
    pub async fn close(self) -> Result<MemberHistory> {
        let _ = self.stop.send(());
        self.task.await??;
        Ok(take_history(&self.history))
    }
}

impl MemberHistory {
    fn record_rebalance(&mut self, change: Rebalance) {
        match &change {
            Rebalance::Assigned(partitions) => self.assigned.extend(partitions.iter().cloned()),
            Rebalance::Revoked(partitions) | Rebalance::Lost(partitions) => {
                self.assigned.retain(|partition| !partitions.contains(partition));
            }
        }
        self.rebalances.push(change);
    }
}

fn lock(history: &Mutex<MemberHistory>) -> MutexGuard<'_, MemberHistory> {
    history.lock().unwrap_or_else(PoisonError::into_inner)
}

fn take_history(history: &Mutex<MemberHistory>) -> MemberHistory {
    std::mem::take(&mut *lock(history))
}
