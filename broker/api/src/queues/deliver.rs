//! Delivers leased records to a worker: confirms leadership, loads the records and builds their leases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::metadata::level;
use engine::partition::Replica;
use engine::queue::{Arrival, HandedOut, QueueId, Ranges};
use futures::future::join_all;
use tokio::sync::oneshot;
use wire::api_error::ApiError;
use wire::ids::{LeaderEpoch, TopicId, TopicIdPartition, TopicPartition};
use wire::record::OwnedRecord;

use crate::queues::event::{Event, Unheard, Why};
use crate::queues::lease::Lease;
use crate::queues::partition::{Proof, ServedPartition, not_here, read_some};
use crate::queues::requests::LeasedRecord;

/// Leased records from one partition that are about to be sent to a worker.
pub(super) struct Handed {
    at: TopicIdPartition,
    queue: QueueId,
    /// The topic id that the lease checksums cover, or `None` if they cover the topic name.
    proven: Option<TopicId>,
    /// True if the leases include the range of delivered offsets.
    names_offsets: bool,
    round: u64,
    epoch: LeaderEpoch,
    topic: Arc<str>,
    replica: Arc<Replica>,
    proof: Arc<Proof>,
    records: Vec<HandedOut>,
}

/// The records that can be sent to the worker, and the offsets of those that cannot.
struct Loaded {
    ready: Vec<LeasedRecord>,
    bytes: usize,
    /// Offsets that were removed from the log after they were leased.
    removed: BTreeSet<u64>,
    /// Offsets that did not fit into the response.
    left: BTreeSet<u64>,
}

impl Handed {
    pub(super) fn new(
        place: &ServedPartition,
        (queue, level): (QueueId, u32),
        records: Vec<HandedOut>,
    ) -> Self {
        Self {
            at: place.at,
            queue,
            proven: (level >= level::LEASES_OF_TOPICS).then_some(place.at.topic),
            names_offsets: level >= level::LEASE_OFFSETS,
            round: place.round,
            epoch: place.epoch,
            topic: place.topic.clone(),
            replica: place.replica.clone(),
            proof: place.proof.clone(),
            records,
        }
    }

    /// Confirms that this broker has led the partition since the dispatcher was created, so no other leader
    /// can have acknowledged these records.
    async fn prove(&self) -> Result<(), ApiError> {
        self.proof.get(&self.replica).await?;
        if self.replica.leader_epoch() == self.epoch { Ok(()) } else { Err(not_here()) }
    }

    /// Loads up to about `budget` bytes of records, and at least one record if any still exists.
    async fn load(&self, room: usize) -> Result<Loaded, ApiError> {
        let is_missing = |out: &&HandedOut| out.record.is_none();
        let mut missing: Vec<u64> = self.records.iter().filter(is_missing).map(|out| out.offset).collect();
        // Records are grouped by key, but must be read in offset order.
        missing.sort_unstable();
        let kept = self.records.iter().filter(|out| out.record.is_some()).map(|out| out.bytes).sum::<usize>();
        let (again, looked) = read_some(&self.replica, &missing, room.saturating_sub(kept)).await?;
        let read = again.iter().map(|record| Arrival::size(record)).sum::<usize>();
        let again: BTreeMap<u64, Arc<OwnedRecord>> =
            again.into_iter().map(|record| (record.offset.0, record)).collect();
        let (looked, left) = missing.split_at(looked);
        // A record after a deferred one may have the same key and must not overtake it.
        let upto = left.first().copied().unwrap_or(u64::MAX);
        let sent: Vec<(&HandedOut, Arc<OwnedRecord>)> = (self.records.iter().filter(|out| out.offset < upto))
            .filter_map(|out| Some((out, out.record.as_ref().or_else(|| again.get(&out.offset))?.clone())))
            .collect();
        let mut offsets = Ranges::default();
        sent.iter().for_each(|(out, _)| offsets.add(out.offset, out.offset + 1));
        let runs: BTreeMap<u64, u64> = offsets.iter().collect();
        let ready = sent.into_iter().map(|(out, record)| {
            let run = runs.range(..=out.offset).next_back().filter(|_| self.names_offsets);
            let run = run.map(|(first, end)| (*first, end - first));
            let of = TopicPartition { topic: self.topic.to_string(), partition: self.at.partition };
            LeasedRecord {
                topic: self.topic.to_string(),
                partition: self.at.partition,
                record,
                lease: Lease::new((self.queue, self.proven), of, (out.offset, out.lease), run).to_string(),
                attempt: out.attempt,
                failures: out.failures,
                lease_until_ms: out.until_ms,
            }
        });
        Ok(Loaded {
            ready: ready.collect(),
            bytes: kept + read,
            removed: looked.iter().copied().filter(|offset| !again.contains_key(offset)).collect(),
            left: self.records.iter().map(|out| out.offset).filter(|offset| *offset >= upto).collect(),
        })
    }

    /// Reports the selected records as not delivered to the worker.
    fn unheard(&self, is_meant: impl Fn(u64) -> bool, why: Why) -> Unheard {
        let leases = self.records.iter().map(|out| (out.offset, out.lease));
        let records = leases.filter(|(offset, _)| is_meant(*offset)).collect();
        Unheard { at: self.at, round: self.round, records, why }
    }
}

/// Sends leased records to a worker after confirming leadership of each partition. Stops loading once the
/// response reaches `max_bytes`.
pub(super) async fn deliver(
    handed: Vec<Handed>,
    bytes: usize,
    reply: oneshot::Sender<Vec<LeasedRecord>>,
) -> Event {
    let proven = join_all(handed.into_iter().map(|handed| async {
        let proven = handed.prove().await;
        (handed, proven)
    }));
    let (mut records, mut room, mut sent, mut unheard) = (Vec::new(), bytes, Vec::new(), Vec::new());
    for (handed, proven) in proven.await {
        let loaded = match proven {
            Ok(()) if room == 0 => {
                unheard.push(handed.unheard(|_| true, Why::NotSent));
                continue;
            }
            Ok(()) => handed.load(room).await,
            Err(error) => Err(error),
        };
        match loaded {
            Ok(Loaded { ready, bytes, removed, left }) => {
                records.extend(ready);
                room = room.saturating_sub(bytes);
                let is_sent = |offset| !removed.contains(&offset) && !left.contains(&offset);
                sent.push(handed.unheard(is_sent, Why::NotSent));
                unheard.push(handed.unheard(|offset| removed.contains(&offset), Why::Removed));
                unheard.push(handed.unheard(|offset| left.contains(&offset), Why::NotSent));
            }
            Err(error) => unheard.push(handed.unheard(|_| true, Why::Failed(error))),
        }
    }
    if reply.send(records).is_err() {
        unheard.extend(sent);
    }
    Event::Delivered(unheard)
}
