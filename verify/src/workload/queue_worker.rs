//! The queue worker, which receives and settles records. It sometimes settles them late or not at all.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, ClientError};
use tokio_util::sync::CancellationToken;
use wire::pb;
use wire::pb::settlement::Outcome;

use super::reader::pause;
use super::spec::QueueWorkerSpec;
use super::value;
use super::worker::{STOPPED, Worker};
use crate::history::{Answer, CallId, Op, Receive, ReceiveAnswer, Received, ReceivedPartition, Settle, Word};

/// Backoff after a failed call, so that a permanent error does not flood the history.
const ERROR_PAUSE: Duration = Duration::from_millis(200);
/// If the queue has a dead letter topic, one in this many records is a poison record that fails on every
/// worker.
const POISONED: u64 = 31;
/// If the queue has a dead letter topic, one in this many records is rejected by every worker.
const REJECTED: u64 = 37;
/// For one in this many received batches the worker simulates a crash, and equally often it stalls for about
/// the lease duration.
const LATE_ONE_IN: u64 = 25;
/// One in this many receives is cancelled after a random delay if no response has arrived by then.
const HANGS_UP_ONE_IN: u64 = 25;
/// Error name recorded for a cancelled receive.
const HUNG_UP: &str = "hung_up";

pub(super) struct QueueWorker {
    worker: Worker,
    spec: QueueWorkerSpec,
    queue: Arc<str>,
}

/// A received record and its lease.
pub(super) struct Leased {
    topic: Arc<str>,
    part: u32,
    record: Received,
    lease: String,
}

impl Leased {
    /// Returns how many times the record has been delivered.
    pub(super) fn attempt(&self) -> u32 {
        self.record.attempt
    }
}

impl QueueWorker {
    pub(super) fn new(worker: Worker, spec: QueueWorkerSpec) -> Self {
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
            let most = 1 + self.worker.choices.below(u64::from(self.spec.batch));
            let most = u32::try_from(most).unwrap_or(1);
            let call = begin(&self.worker, &self.queue);
            let hangs_up = self.worker.choices.below(HANGS_UP_ONE_IN) == 0;
            let patience = self.worker.choices.around(self.spec.wait / 2);
            let received = tokio::select! {
                biased;
                () = stop.cancelled() => {
                    self.worker.recorder.info(call, STOPPED);
                    return;
                }
                () = tokio::time::sleep(patience), if hangs_up => {
                    self.worker.recorder.info(call, HUNG_UP);
                    continue;
                }
                received = receive(&client, &self.queue, most, self.spec.wait) => received,
            };
            match received {
                Ok(records) => {
                    end(&self.worker, call, &records);
                    self.work(&client, records, &stop).await;
                }
                Err(error) => {
                    self.worker.note_error(call, &error);
                    pause(ERROR_PAUSE, &stop).await;
                }
            }
        }
    }

    async fn work(&mut self, client: &Client, records: Vec<Leased>, stop: &CancellationToken) {
        let lease = Duration::from_millis(u64::from(self.spec.queue.lease_ms));
        match self.worker.choices.below(LATE_ONE_IN) {
            // Simulate a crash: the records are redelivered when their leases expire.
            0 => return,
            // Stall, so that the records may be redelivered to another worker in the meantime.
            1 => pause(self.worker.choices.around(lease), stop).await,
            _ => pause(self.worker.choices.around(self.spec.work), stop).await,
        }
        // In a keyed queue, a record that is not acknowledged or rejected blocks later records with the same
        // key.
        let mut held_up = BTreeSet::new();
        let said: Vec<(Leased, Outcome)> = records
            .into_iter()
            .filter_map(|leased| {
                let line = leased.record.key.clone().map(|key| (leased.topic.clone(), leased.part, key));
                if line.as_ref().is_some_and(|line| held_up.contains(line)) {
                    return None;
                }
                let outcome = self.outcome(leased.record.val);
                if !matches!(outcome, Some(Outcome::Done(_) | Outcome::Rejected(_))) && self.spec.queue.keyed
                {
                    held_up.extend(line);
                }
                Some((leased, outcome?))
            })
            .collect();
        settle(client, &self.worker, &self.queue, said).await;
    }

    /// Chooses how to settle a record. `None` means that the worker never settles it.
    fn outcome(&mut self, value: u64) -> Option<Outcome> {
        if self.spec.queue.letters.is_some() {
            if value.is_multiple_of(POISONED) {
                return Some(Outcome::Failed("poisoned".to_owned()));
            }
            if value.is_multiple_of(REJECTED) {
                return Some(Outcome::Rejected("of no use".to_owned()));
            }
        }
        let choices = &mut self.worker.choices;
        match choices.below(40) {
            0 => None,
            1 => Some(Outcome::ReleaseAfterMs(0)),
            2 => Some(Outcome::ReleaseAfterMs(choices.below(500))),
            // A record that fails repeatedly is dead-lettered, which is not a violation.
            3 => Some(Outcome::Failed("bad luck".to_owned())),
            _ => Some(Outcome::Done(true)),
        }
    }
}

/// Records the start of a receive.
pub(super) fn begin(worker: &Worker, queue: &Arc<str>) -> CallId {
    worker.begin(Op::Receive(Receive { queue: Arc::clone(queue), in_order: true }))
}

/// Records the result of a successful receive.
pub(super) fn end(worker: &Worker, call: CallId, records: &[Leased]) {
    let mut parts: Vec<ReceivedPartition> = Vec::new();
    for Leased { topic, part, record, .. } in records {
        let known = parts.iter_mut().find(|known| known.part == *part && known.topic == *topic);
        match known {
            Some(known) => known.recs.push(record.clone()),
            None => parts.push(ReceivedPartition {
                topic: Arc::clone(topic),
                part: *part,
                recs: vec![record.clone()],
            }),
        }
    }
    worker.recorder.ok(call, Answer::Receive(ReceiveAnswer { parts }));
    worker.count(|progress| {
        progress.read += records.len() as u64;
        progress.answers += 1;
    });
}

/// Receives up to `max_records` records from a queue.
pub(super) async fn receive(
    client: &Client,
    queue: &str,
    most: u32,
    wait: Duration,
) -> Result<Vec<Leased>, ClientError> {
    let request = pb::ReceiveRequest {
        queue: queue.to_owned(),
        max_records: most,
        wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
        in_order: true,
        ..pb::ReceiveRequest::default()
    };
    let records = client.queues().receive(request).await?.records;
    Ok(records.into_iter().map(Leased::from).collect())
}

impl From<pb::LeasedRecord> for Leased {
    fn from(leased: pb::LeasedRecord) -> Self {
        let stored = leased.record.unwrap_or_default();
        let record = stored.record.unwrap_or_default();
        let key = record.key.map(|key| String::from_utf8_lossy(&key).into());
        let val = value::decode(record.value.as_deref());
        Self {
            topic: leased.topic.into(),
            part: leased.partition,
            record: Received { off: stored.offset, val, attempt: leased.attempt, key },
            lease: leased.lease,
        }
    }
}

/// Settles records and records the outcomes. Adjacent records with the same outcome are settled as one range.
pub(super) async fn settle(client: &Client, worker: &Worker, queue: &Arc<str>, said: Vec<(Leased, Outcome)>) {
    let ranges = ranges(said);
    if ranges.is_empty() {
        return;
    }
    let begin = |range: &Range| {
        let (topic, queue) = (Arc::clone(&range.topic), Arc::clone(queue));
        let Range { part, off, last, .. } = *range;
        let word = word(&range.outcome);
        worker.begin(Op::Settle(Settle { queue, topic, part, off, last, word }))
    };
    let calls: Vec<CallId> = ranges.iter().map(begin).collect();
    let settlements = ranges
        .into_iter()
        .map(|range| pb::Settlement { lease: range.lease(), outcome: Some(range.outcome) })
        .collect();
    let request = pb::SettleRequest { queue: queue.to_string(), settlements };
    match client.queues().settle(request).await {
        Ok(answer) => {
            for (at, call) in (0_u32..).zip(calls) {
                let refused = answer.refused.iter().find(|refused| refused.at == at);
                match refused.map(|refused| refused.error.clone().unwrap_or_default()) {
                    None => worker.recorder.ok(call, Answer::Settle),
                    Some(error) if error.definite => worker.recorder.fail(call, error.name),
                    Some(error) => worker.recorder.info(call, error.name),
                }
            }
        }
        Err(error) => calls.into_iter().for_each(|call| worker.note_error(call, &error)),
    }
}

/// Records with consecutive offsets that were received together and have the same outcome.
struct Range {
    topic: Arc<str>,
    part: u32,
    off: u64,
    last: u64,
    /// The lease of the first record.
    first: String,
    outcome: Outcome,
}

impl Range {
    /// Returns the lease string for the range, for example `orders/3@4711-4790:1f00000002` for several
    /// records.
    fn lease(&self) -> String {
        match self.first.rsplit_once(':') {
            Some((place, number)) if self.last > self.off => format!("{place}-{}:{number}", self.last),
            _ => self.first.clone(),
        }
    }

    fn goes_on_with(&self, next: &Leased, outcome: &Outcome) -> bool {
        let number = |lease: &str| lease.rsplit_once(':').map(|(_, number)| number.to_owned());
        (&self.topic, self.part, self.last + 1) == (&next.topic, next.part, next.record.off)
            && self.outcome == *outcome
            && number(&self.first) == number(&next.lease)
    }
}

fn ranges(said: Vec<(Leased, Outcome)>) -> Vec<Range> {
    let mut ranges: Vec<Range> = Vec::new();
    for (leased, outcome) in said {
        match ranges.last_mut().filter(|range| range.goes_on_with(&leased, &outcome)) {
            Some(range) => range.last = leased.record.off,
            None => ranges.push(Range {
                topic: leased.topic,
                part: leased.part,
                off: leased.record.off,
                last: leased.record.off,
                first: leased.lease,
                outcome,
            }),
        }
    }
    ranges
}

const fn word(outcome: &Outcome) -> Word {
    match outcome {
        Outcome::Done(_) => Word::Done,
        Outcome::Rejected(_) => Word::Reject,
        Outcome::Failed(_) => Word::Fail,
        Outcome::ReleaseAfterMs(_) | Outcome::ExtendMs(_) => Word::GiveBack,
    }
}
