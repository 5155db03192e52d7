//! The model's queues (one keyed, one unordered) and delayed records. Workers crash, nack records and lose
//! responses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use verify::history::*;

use super::model::{At, Delayed, Queue, Schedule};
use super::{Stored, World, place};

/// Number of attempts after which a failed record is dead-lettered.
const ATTEMPTS_MAX: u32 = 3;
/// Number of keys.
const KEYS: u64 = 4;
/// Number of records past the floor that a queue considers for delivery in each partition.
const AHEAD: u64 = 40;

impl Queue {
    /// Advances the partition's floor and returns it: the offset of the first unsettled record.
    fn floor(&mut self, at: usize, start: u64) -> u64 {
        let floor = self.floors.entry(at).or_default();
        *floor = start.max(*floor);
        while self.done.remove(&(at, *floor)) {
            *floor += 1;
        }
        *floor
    }
}

fn key(value: u64) -> Arc<str> {
    format!("key-{}", value % KEYS).into()
}

impl World {
    pub(super) fn queues(&mut self) -> Vec<Queue> {
        let made = [false, true].map(|keyed| {
            let queue: Arc<str> = if keyed { "q-keyed" } else { "q" }.into();
            let letters = Some("q.dlq".into());
            let open = OpenQueue { queue: queue.clone(), topics: self.topics(), keyed, letters };
            let recorder = self.recorder(60);
            let call = recorder.invoke(60, Op::OpenQueue(open));
            recorder.ok(call, Answer::OpenQueue);
            let (floors, done, attempts, leased, letters) = Default::default();
            Queue { name: queue, keyed, floors, done, attempts, leased, letters }
        });
        made.into()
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
    fn receive(&mut self, queue: &mut Queue, most: usize) {
        let worker = 61 + u32::try_from(self.rng.below(3)).unwrap();
        let recorder = self.recorder(worker).clone();
        let op = Op::Receive(Receive { queue: queue.name.clone(), in_order: false });
        let call = recorder.invoke(worker, op);
        self.nap();
        let (mut parts, mut taken) = (Vec::new(), 0);
        for (at, partition) in self.partitions.iter().enumerate() {
            let (mut recs, mut busy) = (Vec::new(), BTreeSet::new());
            let floor = queue.floor(at, partition.start);
            for off in floor..partition.end().min(floor + AHEAD) {
                let val = partition.log[place(off)].value;
                let is_done = queue.done.contains(&(at, off));
                if is_done || taken == most || queue.keyed && !busy.insert(key(val)) {
                    continue;
                }
                if !queue.leased.contains(&(at, off)) {
                    let attempt = queue.attempts.entry((at, off)).or_default();
                    *attempt += 1;
                    recs.push(Received { off, val, attempt: *attempt, key: Some(key(val)) });
                    queue.leased.push((at, off));
                    taken += 1;
                }
            }
            let (topic, part) = self.names[at].clone();
            parts.push(ReceivedPartition { topic, part, recs });
        }
        if self.rng.chance(90) {
            recorder.ok(call, Answer::Receive(ReceiveAnswer { parts }));
        } else {
            recorder.info(call, "RequestTimedOut");
        }
    }

    /// A worker settles one leased record.
    fn settle_one(&mut self, queue: &mut Queue) {
        if queue.leased.is_empty() {
            return;
        }
        let (at, off) = queue.leased.remove(self.rng.index(queue.leased.len()));
        let word = match self.rng.below(20) {
            0 => Word::Reject,
            1..3 => Word::Fail,
            3 => Word::GiveBack,
            _ => Word::Done,
        };
        let (is_taken, is_told) = (self.rng.chance(90), self.rng.chance(90));
        let worker = 61 + u32::try_from(self.rng.below(3)).unwrap();
        let recorder = self.recorder(worker).clone();
        let (topic, part) = self.names[at].clone();
        let settle = Settle { queue: queue.name.clone(), topic, part, off, last: off, word };
        let call = recorder.invoke(worker, Op::Settle(settle));
        self.nap();
        if is_taken {
            let tried = queue.attempts.get(&(at, off)).copied().unwrap_or(0);
            match word {
                Word::Reject => self.give_up(queue, (at, off), "rejected"),
                Word::Fail if tried >= ATTEMPTS_MAX => self.give_up(queue, (at, off), "attempts"),
                Word::Done => drop(queue.done.insert((at, off))),
                Word::Fail | Word::GiveBack => {}
            }
        }
        match (is_taken, is_told) {
            (true, true) => recorder.ok(call, Answer::Settle),
            (false, true) => recorder.fail(call, "LeaseLost"),
            (_, false) => recorder.info(call, "OutcomeUnknown"),
        }
    }

    fn give_up(&self, queue: &mut Queue, (at, off): At, reason: &str) {
        queue.done.insert((at, off));
        let (topic, part) = self.names[at].clone();
        let val = self.partitions[at].log[place(off)].value;
        queue.letters.push(Letter { topic, part, off, val, reason: reason.into() });
    }

    /// Settles all remaining records, then reads the dead letters.
    pub(super) fn empty_queue(&mut self, queue: &mut Queue) {
        let recorder = self.recorder(70).clone();
        for (at, (topic, part)) in self.names.clone().into_iter().enumerate() {
            let ask = ListOffsets { topic, part, what: OffsetKind::Start, linearizable: false };
            let call = recorder.invoke(70, Op::ListOffsets(ask));
            recorder.ok(call, Answer::ListOffsets(ListOffsetsAnswer { off: self.partitions[at].start }));
        }
        let empty = recorder.invoke(70, Op::Empty(Empty { queue: queue.name.clone() }));
        let ends: Vec<(u64, u64)> =
            self.partitions.iter().map(|partition| (partition.start, partition.end())).collect();
        while ends.iter().enumerate().any(|(at, (start, end))| queue.floor(at, *start) < *end) {
            self.receive(queue, usize::MAX);
            while !queue.leased.is_empty() {
                self.settle_one(queue);
            }
        }
        recorder.ok(empty, Answer::Empty);
        let call = recorder.invoke(70, Op::Letters(Letters { queue: queue.name.clone() }));
        recorder.ok(call, Answer::Letters(LettersAnswer { letters: queue.letters.clone() }));
    }

    /// Sends a delayed record.
    pub(super) fn delay(&mut self, schedule: &mut Schedule) {
        let at = self.rng.index(self.partitions.len());
        let (topic, part) = self.names[at].clone();
        let value = value(71, schedule.values);
        schedule.values += 1;
        let delay_ms = self.rng.below(40);
        let (acks, vals) = (AckLevel::All, vec![value]);
        let send = Send { topic, part, producer: 71, idem: true, acks, seq: schedule.values, vals };
        let call = self.recorder(71).invoke(71, Op::Delay(Delay { send, delay_ms }));
        let due = self.now.load(Ordering::Relaxed) + delay_ms * 1_000_000;
        schedule.waiting.push(Delayed { call, at, value, due, told: false });
    }

    /// Completes the send of a random delayed record, or delivers the record if it is due.
    pub(super) fn schedule_step(&mut self, schedule: &mut Schedule) {
        if schedule.waiting.is_empty() {
            return;
        }
        let index = self.rng.index(schedule.waiting.len());
        let delayed = &mut schedule.waiting[index];
        if !delayed.told {
            delayed.told = true;
            match self.rng.below(10) {
                0 => {
                    self.recorder(71).fail(delayed.call, "NotEnoughReplicas");
                    schedule.waiting.remove(index);
                }
                1 => self.recorder(71).info(delayed.call, "RequestTimedOut"),
                _ => self.recorder(71).ok(delayed.call, Answer::Delay),
            }
        } else if delayed.due <= self.now.load(Ordering::Relaxed) {
            let (at, value) = (delayed.at, delayed.value);
            let epoch = u32::try_from(self.partitions[at].leaders.len()).unwrap();
            self.partitions[at].log.push(Stored::new(value, epoch));
            schedule.waiting.remove(index);
        }
    }

    /// Delivers all delayed records.
    pub(super) fn arrive(&mut self, schedule: &mut Schedule) {
        while !schedule.waiting.is_empty() {
            self.now.fetch_add(1_000_000, Ordering::Relaxed);
            self.schedule_step(schedule);
        }
        let recorder = self.recorder(71);
        let call = recorder.invoke(71, Op::Arrive(Arrive {}));
        recorder.ok(call, Answer::Arrive);
    }
}
