//! The share group workload. Share consumers on all machines compete for the records of a topic over the Kafka
//! protocol, and accept, release, reject or abandon each of them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::{ErrorCode, NewQueue, NewTopic, ProducerRecord};
use futures::future::try_join_all;
use tokio::time::sleep;
use verify::workload::encode_value;

use super::share_session::Acknowledgement::{self, Accept, Reject, Release};
use super::share_session::{ShareMember, ShareSession};
use super::workload_client::{WorkloadClient, retry, run_until};
use crate::sim::delivery_ledger::DeliveryLedger;
use crate::sim::random::pick;
use crate::sim::sim_cluster::SimCluster;

const TOPIC: &str = "shared";
const GROUP: &str = "sharing";
const PARTITIONS: [u32; 2] = [0, 1];
/// No record reaches this limit, so the queue discards only rejected records.
const MAX_ATTEMPTS: u32 = 10_000;
const LEASE: Duration = Duration::from_secs(1);
const RECONNECT_BACKOFF: Duration = Duration::from_millis(300);
const FETCHES_PER_SESSION: u32 = 10;
/// A consumer picks one of these for each record. `None` abandons the record.
const DECISIONS: [Option<Acknowledgement>; 6] =
    [Some(Accept), Some(Accept), Some(Accept), Some(Release), Some(Reject), None];

#[derive(Debug, Default)]
struct ShareGroupState {
    ledger: DeliveryLedger,
    /// The number of records that were sent. Their values count from 1.
    sent: u64,
    /// The number of confirmed acknowledgements of each type.
    confirmed: BTreeMap<Acknowledgement, u64>,
}

/// The share group workload. Its operations ignore the errors that faults cause, and return only violations.
#[derive(Debug, Default)]
pub(super) struct ShareGroupWorkload(Mutex<ShareGroupState>);

impl ShareGroupWorkload {
    pub(super) async fn set_up(client: &WorkloadClient) -> Result<()> {
        client.create_topic(NewTopic::new(TOPIC).partitions(u32::try_from(PARTITIONS.len())?)).await?;
        let queue = NewQueue::new(GROUP).topic(TOPIC).lease(LEASE).discard(MAX_ATTEMPTS);
        let queue = queue.backoff(Duration::ZERO..=Duration::ZERO);
        retry(async || match client.sdk.queues().create_queue(queue.clone()).await {
            Err(error) if error.code() != ErrorCode::GroupModeDiffers => Err(error.into()),
            _ => Ok(()),
        })
        .await
    }

    pub(super) async fn run(&self, client: &WorkloadClient) -> Result<()> {
        let produce = client.repeat(400, async || {
            self.lock().sent += 1;
            let value = self.lock().sent;
            let record = ProducerRecord::new(TOPIC, encode_value(value, 0));
            if client.write(record.partition(pick(&client.random, &PARTITIONS))).await.is_ok() {
                self.lock().ledger.expect_delivery(value);
            }
            Ok(())
        });
        tokio::try_join!(biased; produce, self.consume(client)).map(drop)
    }

    /// Checks progress and drains the group. Returns a summary for the trace.
    pub(super) async fn finish(&self, client: &WorkloadClient) -> Result<String> {
        let confirmed = std::mem::take(&mut self.lock().confirmed);
        run_until(self.run(client), || {
            for kind in [Accept, Release, Reject] {
                ensure!(self.lock().confirmed.contains_key(&kind), "no {kind:?} was confirmed");
            }
            Ok(())
        })
        .await?;
        run_until(self.consume(client), || self.lock().ledger.check_drained()).await?;
        Ok(format!("{confirmed:?}"))
    }

    fn lock(&self) -> MutexGuard<'_, ShareGroupState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn consume(&self, client: &WorkloadClient) -> Result<()> {
        try_join_all(PARTITIONS.map(|partition| self.run_member(client, partition))).await.map(drop)
    }

    async fn run_member(&self, client: &WorkloadClient, partition: u32) -> Result<()> {
        let mut member = ShareMember::new(GROUP, &client.random.u64().to_string())?;
        loop {
            if let Ok(session) = connect(client, &mut member, partition).await {
                self.run_session(client, session).await?;
            }
            sleep(RECONNECT_BACKOFF).await;
        }
    }

    async fn run_session(&self, client: &WorkloadClient, mut session: ShareSession) -> Result<()> {
        for _ in 0..FETCHES_PER_SESSION {
            let requested_at = self.lock().ledger.now();
            let Ok(records) = session.fetch().await else { break };
            sleep(Duration::from_millis(client.random.range(1..200))).await;
            let (mut decisions, mut finished) = (BTreeMap::new(), Vec::new());
            for (offset, value) in records {
                let mut state = self.lock();
                ensure!(value <= state.sent, "value {value} was delivered, but never sent");
                state.ledger.check_delivery(SimCluster::Original, value, requested_at)?;
                state.ledger.expect_delivery(value);
                let Some(decision) = pick(&client.random, &DECISIONS) else { continue };
                decisions.insert(offset, decision);
                if decision != Release {
                    state.ledger.begin_finish(value);
                    finished.push(value);
                }
            }
            if !decisions.is_empty() && session.acknowledge(&decisions).await.is_err() {
                break;
            }
            let mut state = self.lock();
            finished.into_iter().for_each(|value| state.ledger.confirm_finish(SimCluster::Original, value));
            decisions.into_values().for_each(|decision| *state.confirmed.entry(decision).or_default() += 1);
        }
        Ok(())
    }
}

/// Sends a heartbeat, and opens a session with the partition's leader.
async fn connect(client: &WorkloadClient, member: &mut ShareMember, partition: u32) -> Result<ShareSession> {
    let metadata = client.sdk.admin().metadata(vec![TOPIC.to_owned()]).await?;
    if let Some(coordinator) = metadata.controller_id {
        // A member that has an assignment keeps fetching while the coordinator is unavailable.
        drop(member.heartbeat(coordinator, TOPIC).await);
    }
    let leader = metadata.topics.first().and_then(|topic| topic.partitions.get(partition as usize)?.leader);
    member.open_session(leader.context("the partition has no leader")?, partition).await
}
