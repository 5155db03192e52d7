//! The model's queues (one keyed, one unordered) and delayed records. Workers crash, nack records and lose
//! responses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use verify::history::*;

use super::model::{DelayedRecord, Queue, RecordPosition, Schedule};
use super::{ClusterModel, StoredRecord, log_index};

/// Number of attempts after which a failed record is dead-lettered.
const ATTEMPTS_MAX: u32 = 3;
/// Number of keys.
const KEYS: u64 = 4;
/// Number of records past the floor that a queue considers for delivery in each partition.
const LOOKAHEAD: u64 = 40;

impl Queue {
    /// Advances the partition's floor and returns it: the offset of the first unsettled record.
    fn floor(&mut self, partition_index: usize, start: u64) -> u64 {
        let floor = self.floors.entry(partition_index).or_default();
        *floor = start.max(*floor);
        while self.settled.remove(&(partition_index, *floor)) {
            *floor += 1;
        }
        *floor
    }
}

fn key(value: u64) -> Arc<str> {
    format!("key-{}", value % KEYS).into()
}

impl ClusterModel {
    pub(super) fn create_queues(&mut self) -> Vec<Queue> {
        let queues = [false, true].map(|keyed| {
            let queue: Arc<str> = if keyed { "q-keyed" } else { "q" }.into();
            let dead_letter_topic = Some("q.dlq".into());
            let open = OpenQueue { queue: queue.clone(), topics: self.topics(), keyed, dead_letter_topic };
            let recorder = self.recorder(60);
            let call = recorder.invoke(60, Op::OpenQueue(open));
            recorder.ok(call, Response::OpenQueue);
            let (floors, settled, attempts, leased, dead_letters) = Default::default();
            Queue { name: queue, keyed, floors, settled, attempts, leased, dead_letters }
        });
        queues.into()
    }

    pub(super) fn queue_step(&mut self, queue: &mut Queue) {
        match self.rng.below(10) {
            0..4 => self.receive(queue, 5),
            4..9 => self.settle_one(queue),
            // A random lease expires.
            _ => {
                if !queue.leased.is_empty() {
                    queue.leased.remove(self.rng.index(queue.leased.len()));
                }
            }
        }
    }

    /// A worker receives records that are not leased.
    fn receive(&mut self, queue: &mut Queue, max_records: usize) {
        let worker = 61 + u32::try_from(self.rng.below(3)).unwrap();
        let recorder = self.recorder(worker).clone();
        let op = Op::Receive(Receive { queue: queue.name.clone(), in_order: false });
        let call = recorder.invoke(worker, op);
        self.advance_clock();
        let (mut parts, mut delivered) = (Vec::new(), 0);
        for (partition_index, partition) in self.partitions.iter().enumerate() {
            let (mut recs, mut busy_keys) = (Vec::new(), BTreeSet::new());
            let floor = queue.floor(partition_index, partition.start);
            for off in floor..partition.end().min(floor + LOOKAHEAD) {
                let val = partition.log[log_index(off)].value;
                let is_settled = queue.settled.contains(&(partition_index, off));
                if is_settled || delivered == max_records || queue.keyed && !busy_keys.insert(key(val)) {
                    continue;
                }
                if !queue.leased.contains(&(partition_index, off)) {
                    let attempt = queue.attempts.entry((partition_index, off)).or_default();
                    *attempt += 1;
                    recs.push(ReceivedRecord { off, val, attempt: *attempt, key: Some(key(val)) });
                    queue.leased.push((partition_index, off));
                    delivered += 1;
                }
            }
            let (topic, part) = self.topic_partitions[partition_index].clone();
            parts.push(ReceivedPartition { topic, part, recs });
        }
        if self.rng.chance(90) {
            recorder.ok(call, Response::Receive(ReceiveResponse { parts }));
        } else {
            recorder.info(call, "RequestTimedOut");
        }
    }

    /// A worker settles one leased record.
    fn settle_one(&mut self, queue: &mut Queue) {
        if queue.leased.is_empty() {
            return;
        }
        let (partition_index, off) = queue.leased.remove(self.rng.index(queue.leased.len()));
        let action = match self.rng.below(20) {
            0 => SettleAction::Reject,
            1..3 => SettleAction::Fail,
            3 => SettleAction::Release,
            _ => SettleAction::Done,
        };
        let (is_applied, has_response) = (self.rng.chance(90), self.rng.chance(90));
        let worker = 61 + u32::try_from(self.rng.below(3)).unwrap();
        let recorder = self.recorder(worker).clone();
        let (topic, part) = self.topic_partitions[partition_index].clone();
        let settle = Settle { queue: queue.name.clone(), topic, part, off, last: off, action };
        let call = recorder.invoke(worker, Op::Settle(settle));
        self.advance_clock();
        if is_applied {
            let attempts = queue.attempts.get(&(partition_index, off)).copied().unwrap_or(0);
            match action {
                SettleAction::Reject => self.dead_letter(queue, (partition_index, off), "rejected"),
                SettleAction::Fail if attempts >= ATTEMPTS_MAX => {
                    self.dead_letter(queue, (partition_index, off), "attempts")
                }
                SettleAction::Done => drop(queue.settled.insert((partition_index, off))),
                SettleAction::Fail | SettleAction::Release => {}
            }
        }
        match (is_applied, has_response) {
            (true, true) => recorder.ok(call, Response::Settle),
            (false, true) => recorder.fail(call, "LeaseLost"),
            (_, false) => recorder.info(call, "OutcomeUnknown"),
        }
    }

    fn dead_letter(&self, queue: &mut Queue, (partition_index, off): RecordPosition, reason: &str) {
        queue.settled.insert((partition_index, off));
        let (topic, part) = self.topic_partitions[partition_index].clone();
        let val = self.partitions[partition_index].log[log_index(off)].value;
        queue.dead_letters.push(DeadLetter { topic, part, off, val, reason: reason.into() });
    }

    /// Settles all remaining records, then reads the dead letters.
    pub(super) fn drain_queue(&mut self, queue: &mut Queue) {
        let recorder = self.recorder(70).clone();
        for (partition_index, (topic, part)) in self.topic_partitions.clone().into_iter().enumerate() {
            let query = ListOffsets { topic, part, kind: OffsetKind::Start, linearizable: false };
            let call = recorder.invoke(70, Op::ListOffsets(query));
            recorder.ok(
                call,
                Response::ListOffsets(ListOffsetsResponse { off: self.partitions[partition_index].start }),
            );
        }
        let drain_call = recorder.invoke(70, Op::Empty(Empty { queue: queue.name.clone() }));
        let offset_ranges: Vec<(u64, u64)> =
            self.partitions.iter().map(|partition| (partition.start, partition.end())).collect();
        while offset_ranges
            .iter()
            .enumerate()
            .any(|(partition_index, (start, end))| queue.floor(partition_index, *start) < *end)
        {
            self.receive(queue, usize::MAX);
            while !queue.leased.is_empty() {
                self.settle_one(queue);
            }
        }
        recorder.ok(drain_call, Response::Empty);
        let call = recorder.invoke(70, Op::Letters(Letters { queue: queue.name.clone() }));
        recorder.ok(call, Response::Letters(DeadLettersResponse { letters: queue.dead_letters.clone() }));
    }

    /// Sends a delayed record.
    pub(super) fn send_delayed(&mut self, schedule: &mut Schedule) {
        let partition_index = self.rng.index(self.partitions.len());
        let (topic, part) = self.topic_partitions[partition_index].clone();
        let value = value(71, schedule.values);
        schedule.values += 1;
        let delay_ms = self.rng.below(40);
        let (acks, vals) = (AckLevel::All, vec![value]);
        let send = Send { topic, part, producer: 71, idem: true, acks, seq: schedule.values, vals };
        let call = self.recorder(71).invoke(71, Op::Delay(Delay { send, delay_ms }));
        let due = self.now.load(Ordering::Relaxed) + delay_ms * 1_000_000;
        schedule.waiting.push(DelayedRecord { call, partition_index, value, due, responded: false });
    }

    /// Completes the send of a random delayed record, or delivers the record if it is due.
    pub(super) fn schedule_step(&mut self, schedule: &mut Schedule) {
        if schedule.waiting.is_empty() {
            return;
        }
        let index = self.rng.index(schedule.waiting.len());
        let delayed = &mut schedule.waiting[index];
        if !delayed.responded {
            delayed.responded = true;
            match self.rng.below(10) {
                0 => {
                    self.recorder(71).fail(delayed.call, "NotEnoughReplicas");
                    schedule.waiting.remove(index);
                }
                1 => self.recorder(71).info(delayed.call, "RequestTimedOut"),
                _ => self.recorder(71).ok(delayed.call, Response::Delay),
            }
        } else if delayed.due <= self.now.load(Ordering::Relaxed) {
            let (partition_index, value) = (delayed.partition_index, delayed.value);
            let epoch = u32::try_from(self.partitions[partition_index].leaders.len()).unwrap();
            self.partitions[partition_index].log.push(StoredRecord::new(value, epoch));
            schedule.waiting.remove(index);
        }
    }

    /// Delivers all delayed records.
    pub(super) fn deliver_all_delayed(&mut self, schedule: &mut Schedule) {
        while !schedule.waiting.is_empty() {
            self.now.fetch_add(1_000_000, Ordering::Relaxed);
            self.schedule_step(schedule);
        }
        let recorder = self.recorder(71);
        let call = recorder.invoke(71, Op::Arrive(Arrive {}));
        recorder.ok(call, Response::Arrive);
    }
}
