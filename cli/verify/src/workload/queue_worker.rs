//! The queue worker, which receives and settles records. It sometimes settles them late or not at all.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, ClientError};
use tokio_util::sync::CancellationToken;
use wire::pb;
use wire::pb::settlement::Outcome;

use super::common_worker_state::{CommonWorkerState, STOPPED};
use super::reader::sleep_or_stop;
use super::spec::QueueWorkerSpec;
use super::value_encoding;
use crate::history::{
    CallId, Op, ReceiveCall, ReceiveResponse, ReceivedPartition, ReceivedRecord, Response, SettleAction,
    SettleCall,
};

/// Backoff after a failed call, so that a permanent error does not flood the history.
const ERROR_BACKOFF: Duration = Duration::from_millis(200);
/// If the queue has a dead letter topic, one in this many records is a poison record that fails on every
/// worker.
const POISON_ONE_IN: u64 = 31;
/// If the queue has a dead letter topic, one in this many records is rejected by every worker.
const REJECT_ONE_IN: u64 = 37;
/// For one in this many received batches the worker simulates a crash, and equally often it stalls for about
/// the lease duration.
const LATE_ONE_IN: u64 = 25;
/// One in this many receives is cancelled after a random delay if no response has arrived by then.
const CANCEL_ONE_IN: u64 = 25;
/// Error name recorded for a cancelled receive.
const CANCELLED: &str = "hung_up";

pub(super) struct QueueWorker {
    worker: CommonWorkerState,
    spec: QueueWorkerSpec,
    queue: Arc<str>,
}

/// A received record and its lease.
pub(super) struct LeasedRecord {
    topic: Arc<str>,
    part: u32,
    record: ReceivedRecord,
    lease: String,
}

impl LeasedRecord {
    /// Returns how many times the record has been delivered.
    pub(super) fn attempt(&self) -> u32 {
        self.record.attempt
    }
}

impl QueueWorker {
    pub(super) fn new(worker: CommonWorkerState, spec: QueueWorkerSpec) -> Self {
        let queue = spec.queue.name.as_str().into();
        Self { worker, spec, queue }
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        let client = match Client::start(self.worker.config.clone()) {
            Ok(client) => client,
            Err(error) => {
                return tracing::error!(worker = self.worker.number, %error, "failed to create client");
            }
        };
        while !stop.is_cancelled() {
            let max_records = 1 + self.worker.rng.below(u64::from(self.spec.batch));
            let max_records = u32::try_from(max_records).unwrap_or(1);
            let call = begin_receive(&self.worker, &self.queue);
            let should_cancel = self.worker.rng.below(CANCEL_ONE_IN) == 0;
            let cancel_after = self.worker.rng.jitter(self.spec.wait / 2);
            let received = tokio::select! {
                biased;
                () = stop.cancelled() => {
                    self.worker.recorder.info(call, STOPPED);
                    return;
                }
                () = tokio::time::sleep(cancel_after), if should_cancel => {
                    self.worker.recorder.info(call, CANCELLED);
                    continue;
                }
                received = receive(&client, &self.queue, max_records, self.spec.wait) => received,
            };
            match received {
                Ok(records) => {
                    complete_receive(&self.worker, call, &records);
                    self.process(&client, records, &stop).await;
                }
                Err(error) => {
                    self.worker.record_error(call, &error);
                    sleep_or_stop(ERROR_BACKOFF, &stop).await;
                }
            }
        }
    }

    async fn process(&mut self, client: &Client, records: Vec<LeasedRecord>, stop: &CancellationToken) {
        let lease = Duration::from_millis(u64::from(self.spec.queue.lease_ms));
        match self.worker.rng.below(LATE_ONE_IN) {
            // Simulate a crash: the records are redelivered when their leases expire.
            0 => return,
            // Stall, so that the records may be redelivered to another worker in the meantime.
            1 => sleep_or_stop(self.worker.rng.jitter(lease), stop).await,
            _ => sleep_or_stop(self.worker.rng.jitter(self.spec.processing_time), stop).await,
        }
        // In a keyed queue, a record that is not acknowledged or rejected blocks later records with the same
        // key.
        let mut blocked_keys = BTreeSet::new();
        let outcomes: Vec<(LeasedRecord, Outcome)> = records
            .into_iter()
            .filter_map(|leased| {
                let ordering_key =
                    leased.record.key.clone().map(|key| (leased.topic.clone(), leased.part, key));
                if ordering_key.as_ref().is_some_and(|ordering_key| blocked_keys.contains(ordering_key)) {
                    return None;
                }
                let outcome = self.choose_outcome(leased.record.val);
                if !matches!(outcome, Some(Outcome::Done(_) | Outcome::Rejected(_))) && self.spec.queue.keyed
                {
                    blocked_keys.extend(ordering_key);
                }
                Some((leased, outcome?))
            })
            .collect();
        settle(client, &self.worker, &self.queue, outcomes).await;
    }

    /// Chooses how to settle a record. `None` means that the worker never settles it.
    fn choose_outcome(&mut self, value: u64) -> Option<Outcome> {
        if self.spec.queue.dead_letter_topic.is_some() {
            if value.is_multiple_of(POISON_ONE_IN) {
                return Some(Outcome::Failed("poisoned".to_owned()));
            }
            if value.is_multiple_of(REJECT_ONE_IN) {
                return Some(Outcome::Rejected("of no use".to_owned()));
            }
        }
        let rng = &mut self.worker.rng;
        match rng.below(40) {
            0 => None,
            1 => Some(Outcome::ReleaseAfterMs(0)),
            2 => Some(Outcome::ReleaseAfterMs(rng.below(500))),
            // A record that fails repeatedly is dead-lettered, which is not a violation.
            3 => Some(Outcome::Failed("bad luck".to_owned())),
            _ => Some(Outcome::Done(true)),
        }
    }
}

/// Records the start of a receive.
pub(super) fn begin_receive(worker: &CommonWorkerState, queue: &Arc<str>) -> CallId {
    worker.begin_call(Op::Receive(ReceiveCall { queue: Arc::clone(queue), in_order: true }))
}

/// Records the result of a successful receive.
pub(super) fn complete_receive(worker: &CommonWorkerState, call: CallId, records: &[LeasedRecord]) {
    let mut parts: Vec<ReceivedPartition> = Vec::new();
    for LeasedRecord { topic, part, record, .. } in records {
        let existing = parts.iter_mut().find(|existing| existing.part == *part && existing.topic == *topic);
        match existing {
            Some(existing) => existing.recs.push(record.clone()),
            None => parts.push(ReceivedPartition {
                topic: Arc::clone(topic),
                part: *part,
                recs: vec![record.clone()],
            }),
        }
    }
    worker.recorder.ok(call, Response::Receive(ReceiveResponse { parts }));
    worker.update_progress(|progress| {
        progress.read += records.len() as u64;
        progress.successes += 1;
    });
}

/// Receives up to `max_records` records from a queue.
pub(super) async fn receive(
    client: &Client,
    queue: &str,
    max_records: u32,
    wait: Duration,
) -> Result<Vec<LeasedRecord>, ClientError> {
    let request = pb::ReceiveRequest {
        queue: queue.to_owned(),
        max_records,
        wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
        in_order: true,
        ..pb::ReceiveRequest::default()
    };
    let records = client.queues().receive(request).await?.records;
    Ok(records.into_iter().map(LeasedRecord::from).collect())
}

impl From<pb::LeasedRecord> for LeasedRecord {
    fn from(leased: pb::LeasedRecord) -> Self {
        let stored = leased.record.unwrap_or_default();
        let record = stored.record.unwrap_or_default();
        let key = record.key.map(|key| String::from_utf8_lossy(&key).into());
        let val = value_encoding::decode(record.value.as_deref());
        Self {
            topic: leased.topic.into(),
            part: leased.partition,
            record: ReceivedRecord { off: stored.offset, val, attempt: leased.attempt, key },
            lease: leased.lease,
        }
    }
}

/// Settles records and records the outcomes. Adjacent records with the same outcome are settled as one range.
pub(super) async fn settle(
    client: &Client,
    worker: &CommonWorkerState,
    queue: &Arc<str>,
    outcomes: Vec<(LeasedRecord, Outcome)>,
) {
    let ranges = group_into_ranges(outcomes);
    if ranges.is_empty() {
        return;
    }
    let begin_settle = |range: &SettleRange| {
        let (topic, queue) = (Arc::clone(&range.topic), Arc::clone(queue));
        let SettleRange { part, off, last, .. } = *range;
        let action = to_settle_action(&range.outcome);
        worker.begin_call(Op::Settle(SettleCall { queue, topic, part, off, last, action }))
    };
    let calls: Vec<CallId> = ranges.iter().map(begin_settle).collect();
    let settlements = ranges
        .into_iter()
        .map(|range| pb::Settlement { lease: range.lease(), outcome: Some(range.outcome) })
        .collect();
    let request = pb::SettleRequest { queue: queue.to_string(), settlements };
    match client.queues().settle(request).await {
        Ok(response) => {
            for (index, call) in (0_u32..).zip(calls) {
                let rejected = response.refused.iter().find(|rejected| rejected.at == index);
                match rejected.map(|rejected| rejected.error.clone().unwrap_or_default()) {
                    None => worker.recorder.ok(call, Response::Settle),
                    Some(error) if error.definite => worker.recorder.fail(call, error.name),
                    Some(error) => worker.recorder.info(call, error.name),
                }
            }
        }
        Err(error) => calls.into_iter().for_each(|call| worker.record_error(call, &error)),
    }
}

/// Records with consecutive offsets that were received together and have the same outcome.
struct SettleRange {
    topic: Arc<str>,
    part: u32,
    off: u64,
    last: u64,
    /// The lease of the first record.
    first_lease: String,
    outcome: Outcome,
}

impl SettleRange {
    /// Returns the lease string for the range, for example `orders/3@4711-4790:1f00000002` for several
    /// records.
    fn lease(&self) -> String {
        match self.first_lease.rsplit_once(':') {
            Some((position, lease_id)) if self.last > self.off => {
                format!("{position}-{}:{lease_id}", self.last)
            }
            _ => self.first_lease.clone(),
        }
    }

    fn can_extend_with(&self, next: &LeasedRecord, outcome: &Outcome) -> bool {
        let lease_id = |lease: &str| lease.rsplit_once(':').map(|(_, lease_id)| lease_id.to_owned());
        (&self.topic, self.part, self.last + 1) == (&next.topic, next.part, next.record.off)
            && self.outcome == *outcome
            && lease_id(&self.first_lease) == lease_id(&next.lease)
    }
}

fn group_into_ranges(outcomes: Vec<(LeasedRecord, Outcome)>) -> Vec<SettleRange> {
    let mut ranges: Vec<SettleRange> = Vec::new();
    for (leased, outcome) in outcomes {
        match ranges.last_mut().filter(|range| range.can_extend_with(&leased, &outcome)) {
            Some(range) => range.last = leased.record.off,
            None => ranges.push(SettleRange {
                topic: leased.topic,
                part: leased.part,
                off: leased.record.off,
                last: leased.record.off,
                first_lease: leased.lease,
                outcome,
            }),
        }
    }
    ranges
}

const fn to_settle_action(outcome: &Outcome) -> SettleAction {
    match outcome {
        Outcome::Done(_) => SettleAction::Done,
        Outcome::Rejected(_) => SettleAction::Reject,
        Outcome::Failed(_) => SettleAction::Fail,
        Outcome::ReleaseAfterMs(_) | Outcome::ExtendMs(_) => SettleAction::Release,
    }
}
