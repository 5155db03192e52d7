//! Generates valid histories from a model of a correct cluster and of everything its clients may experience.
//!
//! The model covers idempotent and non-idempotent writers at every `acks` level, several sends in flight,
//! lost requests and responses, late writes, duplicates from retries where they are allowed, seeks,
//! retention, leader changes, added partitions, a consumer group, queues, delayed records, and several
//! recorders that share one clock. The history is determined by the seed.

mod groups;
mod model;
mod queues;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use verify::history::*;

use self::model::{Queue, Schedule};

/// A deterministic SplitMix64 random number generator.
pub(super) struct Rng(pub(super) u64);

impl Rng {
    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a random number below `bound`, or 0 if `bound` is 0.
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound.max(1)
    }

    pub(super) fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).unwrap()
    }

    pub(super) fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

pub(super) const REPLICAS: u32 = 3;

/// Converts an offset to an index into the model's log, which starts at offset 0.
fn log_index(offset: u64) -> usize {
    usize::try_from(offset).unwrap()
}

/// A consumer group member.
struct Member {
    worker: u32,
    consumer: u64,
    /// The next offset of each partition that the member owns.
    positions: BTreeMap<usize, u64>,
}

/// A consumer group that consumes all partitions.
struct Group {
    name: Arc<str>,
    epoch: u64,
    members: Vec<Member>,
    committed: BTreeMap<usize, u64>,
}

struct StoredRecord {
    value: u64,
    epoch: u32,
    checksum: u32,
}

impl StoredRecord {
    fn new(value: u64, epoch: u32) -> Self {
        let checksum = u32::try_from(value.wrapping_mul(0x9e37_79b9) >> 32 & 0x7fff_ffff).unwrap() | 1;
        Self { value, epoch, checksum }
    }
}

#[derive(Default)]
struct Partition {
    log: Vec<StoredRecord>,
    start: u64,
    /// The leader of each epoch, starting at epoch 1.
    leaders: Vec<u32>,
}

impl Partition {
    fn end(&self) -> u64 {
        self.log.len() as u64
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteState {
    Waiting,
    Applied(u64),
    Dropped,
}

struct PendingSend {
    call: CallId,
    writer: usize,
    partition_index: usize,
    vals: Vec<u64>,
    state: WriteState,
    /// True if the caller has received an outcome.
    responded: bool,
}

struct Writer {
    worker: u32,
    producer: u64,
    idem: bool,
    acks: AckLevel,
    seq: u64,
    values: u64,
}

struct Reader {
    worker: u32,
    consumer: u64,
    /// The next offset and the high watermark of each partition.
    positions: BTreeMap<usize, (u64, u64)>,
    polling: Option<CallId>,
}

/// An offset query that is awaiting its response.
struct PendingQuery {
    call: CallId,
    worker: u32,
    partition_index: usize,
    kind: OffsetKind,
    linearizable: bool,
    end_at_invoke: u64,
}

pub(super) struct ClusterModel {
    rng: Rng,
    now: Arc<AtomicU64>,
    recorders: Vec<Recorder>,
    topic_partitions: Vec<(Arc<str>, u32)>,
    partitions: Vec<Partition>,
    writers: Vec<Writer>,
    readers: Vec<Reader>,
    pending: Vec<PendingSend>,
    queries: VecDeque<PendingQuery>,
    next_producer: u64,
    retention: bool,
    grows: bool,
    /// The number of partitions in each broker's last metadata response.
    known_partitions: BTreeMap<u32, usize>,
}

/// Generates a history of about `steps` steps, with its expectations.
pub(super) fn history(seed: u64, steps: u64) -> (History, Expectations) {
    let mut model = ClusterModel::new(seed);
    let (mut group, mut queues, mut schedule) =
        (model.new_group(), model.create_queues(), Schedule::default());
    for _ in 0..steps {
        match model.rng.below(100) {
            0..10 => {
                model.advance_clock();
                model.group_step(&mut group);
            }
            10..20 => {
                model.advance_clock();
                let queue = model.rng.index(queues.len());
                model.queue_step(&mut queues[queue]);
            }
            20 => model.send_delayed(&mut schedule),
            21..24 => model.schedule_step(&mut schedule),
            _ => model.step(),
        }
    }
    model.finish(group, queues, schedule)
}

impl ClusterModel {
    fn new(seed: u64) -> Self {
        let mut rng = Rng(seed);
        let now = Arc::new(AtomicU64::new(0));
        let recorders = (0..=rng.below(3))
            .map(|_| {
                let now = Arc::clone(&now);
                Recorder::memory(Arc::new(move || now.load(Ordering::Relaxed)))
            })
            .collect();
        let mut topic_partitions = Vec::new();
        for topic in 0..=rng.below(2) {
            let topic: Arc<str> = format!("t{topic}").into();
            topic_partitions
                .extend((0..=u32::try_from(rng.below(3)).unwrap()).map(|part| (Arc::clone(&topic), part)));
        }
        let partitions =
            topic_partitions.iter().map(|_| Partition { leaders: vec![1], ..Partition::default() }).collect();
        let retention = rng.chance(50);
        let grows = rng.chance(30);
        let mut model = Self {
            rng,
            now,
            recorders,
            topic_partitions,
            partitions,
            writers: Vec::new(),
            readers: Vec::new(),
            pending: Vec::new(),
            queries: VecDeque::new(),
            next_producer: 1,
            retention,
            grows,
            known_partitions: BTreeMap::new(),
        };
        for worker in 1..=1 + u32::try_from(model.rng.below(4)).unwrap() {
            let writer = model.new_writer(worker, 0);
            model.writers.push(writer);
        }
        for worker in 11..=11 + u32::try_from(model.rng.below(3)).unwrap() {
            model.next_producer += 1;
            let reader =
                Reader { worker, consumer: model.next_producer, positions: BTreeMap::new(), polling: None };
            model.readers.push(reader);
        }
        model
    }

    fn new_writer(&mut self, worker: u32, values: u64) -> Writer {
        self.next_producer += 1;
        let acks = match self.rng.below(10) {
            0 => AckLevel::None,
            1 | 2 => AckLevel::Leader,
            _ => AckLevel::All,
        };
        let idem = acks == AckLevel::All && self.rng.chance(80);
        Writer { worker, producer: self.next_producer, idem, acks, seq: 0, values }
    }

    fn recorder(&self, worker: u32) -> &Recorder {
        &self.recorders[worker as usize % self.recorders.len()]
    }

    /// Advances the clock by a random amount. Half of the steps take no time, to model limited clock
    /// resolution.
    fn advance_clock(&mut self) {
        let elapsed_ns = if self.rng.chance(50) { 0 } else { self.rng.below(2_000_000) };
        self.now.fetch_add(elapsed_ns, Ordering::Relaxed);
    }

    fn step(&mut self) {
        self.advance_clock();
        match self.rng.below(100) {
            0..25 => self.send(),
            25..50 => self.apply(),
            50..70 => self.complete_send(),
            70..85 => self.poll(),
            85..88 => self.seek(),
            88..91 => self.begin_offset_query(),
            91..94 => self.complete_offset_query(),
            94..95 => self.apply_retention(),
            95..96 => self.elect_leader(),
            96..98 => self.metadata(),
            98 => self.fault(),
            _ => self.restart_client(),
        }
    }

    fn send(&mut self) {
        let writer = self.rng.index(self.writers.len());
        let partition_index = self.rng.index(self.partitions.len());
        if self.pending.len() > 64 {
            return;
        }
        let count = if self.rng.chance(80) { 1 } else { 1 + self.rng.below(3) };
        let (topic, part) = self.topic_partitions[partition_index].clone();
        let sender = &mut self.writers[writer];
        let vals: Vec<u64> = (0..count).map(|n| value(sender.worker, sender.values + n)).collect();
        sender.values += count;
        let seq = sender.seq;
        sender.seq += 1 + seq % 2;
        let (producer, idem, acks, worker) = (sender.producer, sender.idem, sender.acks, sender.worker);
        let op = Op::Send(Send { topic, part, producer, idem, acks, seq, vals: vals.clone() });
        let call = self.recorder(worker).invoke(worker, op);
        self.pending.push(PendingSend {
            call,
            writer,
            partition_index,
            vals,
            state: WriteState::Waiting,
            responded: false,
        });
    }

    /// Either writes a pending send to the log or drops it permanently.
    fn apply(&mut self) {
        if self.pending.is_empty() {
            return;
        }
        let index = self.rng.index(self.pending.len());
        let (writer, partition_index, responded) = {
            let pending = &self.pending[index];
            (pending.writer, pending.partition_index, pending.responded)
        };
        if self.pending[index].state != WriteState::Waiting {
            return;
        }
        // Records of an idempotent producer wait for earlier ones, unless the producer has stopped waiting
        // for those.
        let would_reorder = self.writers[writer].idem
            && self.pending[..index].iter().any(|other| {
                (other.writer, other.partition_index, other.state, other.responded)
                    == (writer, partition_index, WriteState::Waiting, false)
            });
        if would_reorder {
            return;
        }
        if self.rng.chance(10) {
            self.pending[index].state = WriteState::Dropped;
        } else {
            let offset = self.append(index);
            // Model a spurious retry that writes a duplicate.
            if !self.writers[writer].idem && self.rng.chance(5) {
                self.append(index);
            }
            self.pending[index].state = WriteState::Applied(offset);
        }
        if responded {
            self.pending.remove(index);
        }
    }

    fn append(&mut self, index: usize) -> u64 {
        let pending = &self.pending[index];
        let partition = &mut self.partitions[pending.partition_index];
        let offset = partition.end();
        let epoch = u32::try_from(partition.leaders.len()).unwrap();
        let stored = pending.vals.iter().map(|value| StoredRecord::new(*value, epoch));
        partition.log.extend(stored);
        offset
    }

    /// Completes a pending send with a response or a timeout.
    fn complete_send(&mut self) {
        if self.pending.is_empty() {
            return;
        }
        let index = self.rng.index(self.pending.len());
        let response_lost = self.rng.chance(15);
        let pending = &self.pending[index];
        if pending.responded {
            return;
        }
        let writer = &self.writers[pending.writer];
        let recorder = self.recorder(writer.worker);
        let count = pending.vals.len() as u64;
        let receipt = |offset: Option<u64>| {
            let off = offset.map_or_else(Vec::new, |offset| (offset..offset + count).collect());
            Response::Send(SendResponse { off, epoch: 1, index: 0, dup: false })
        };
        match (pending.state, writer.acks) {
            (_, AckLevel::None) => recorder.ok(pending.call, receipt(None)),
            _ if response_lost => recorder.info(pending.call, "RequestTimedOut"),
            (WriteState::Applied(offset), AckLevel::All) => recorder.ok(pending.call, receipt(Some(offset))),
            (WriteState::Waiting, AckLevel::All) => return,
            // The record is on the leader's disk but may still be lost.
            (_, AckLevel::Leader) => recorder.ok(pending.call, receipt(None)),
            (WriteState::Dropped, AckLevel::All) => recorder.fail(pending.call, "NotEnoughReplicas"),
        }
        if pending.state == WriteState::Waiting {
            self.pending[index].responded = true;
        } else {
            self.pending.remove(index);
        }
    }

    fn poll(&mut self) {
        let index = self.rng.index(self.readers.len());
        let reader = &self.readers[index];
        let recorder = self.recorder(reader.worker).clone();
        let Some(call) = reader.polling else {
            let call = recorder.invoke(reader.worker, Op::Poll(Poll { consumer: reader.consumer }));
            self.readers[index].polling = Some(call);
            return;
        };
        self.readers[index].polling = None;
        if self.rng.chance(5) {
            recorder.fail(call, "OffsetOutOfRange");
            return;
        }
        let unknown = self.rng.chance(3);
        let mut parts = Vec::new();
        for partition_index in 0..self.partitions.len() {
            if self.rng.chance(50) {
                parts.push(self.fetch_partition(index, partition_index));
            }
        }
        if unknown {
            recorder.info(call, "cancelled");
        } else {
            recorder.ok(call, Response::Poll(PollResponse { parts }));
        }
    }

    /// Returns a consumer's next records from one partition. The results may lag, but never move backwards.
    fn fetch_partition(&mut self, reader: usize, partition_index: usize) -> PolledPartition {
        let partition = &self.partitions[partition_index];
        let (next, watermark) = self.readers[reader]
            .positions
            .get(&partition_index)
            .copied()
            .unwrap_or((partition.start, partition.start));
        let next = next.max(partition.start);
        let low = watermark.max(next).min(partition.end());
        let hw = low + self.rng.below(partition.end() - low + 1);
        let until = hw.min(next + self.rng.below(20)).max(next);
        let recs = (next..until).map(|offset| (offset, partition.log[log_index(offset)].value)).collect();
        let has_offsets = self.rng.chance(80);
        let (topic, part) = self.topic_partitions[partition_index].clone();
        let start = has_offsets.then_some(partition.start);
        self.readers[reader].positions.insert(partition_index, (until, hw));
        PolledPartition { topic, part, recs, hw: has_offsets.then_some(hw), start }
    }

    fn seek(&mut self) {
        let index = self.rng.index(self.readers.len());
        let partition_index = self.rng.index(self.partitions.len());
        if self.readers[index].polling.is_some() {
            return;
        }
        let (start, end) = (self.partitions[partition_index].start, self.partitions[partition_index].end());
        let random_offset = start + self.rng.below(end - start + 1);
        let (to, next) = match self.rng.below(3) {
            0 => (SeekTo::Earliest, start),
            1 => (SeekTo::Latest, end),
            _ => (SeekTo::Offset(random_offset), random_offset),
        };
        let reader = &mut self.readers[index];
        let watermark = reader.positions.get(&partition_index).map_or(0, |(_, watermark)| *watermark);
        reader.positions.insert(partition_index, (next, watermark));
        let (worker, consumer) = (reader.worker, reader.consumer);
        let (topic, part) = self.topic_partitions[partition_index].clone();
        let recorder = self.recorder(worker);
        let call = recorder.invoke(worker, Op::Seek(Seek { consumer, topic, part, to }));
        recorder.ok(call, Response::Seek);
    }

    fn begin_offset_query(&mut self) {
        let worker = 21 + u32::try_from(self.rng.below(3)).unwrap();
        let partition_index = self.rng.index(self.partitions.len());
        let kind = if self.rng.chance(70) { OffsetKind::End } else { OffsetKind::Start };
        let linearizable = self.rng.chance(70);
        let (topic, part) = self.topic_partitions[partition_index].clone();
        let op = Op::ListOffsets(ListOffsets { topic, part, kind, linearizable });
        let call = self.recorder(worker).invoke(worker, op);
        let end_at_invoke = self.partitions[partition_index].end();
        self.queries.push_back(PendingQuery {
            call,
            worker,
            partition_index,
            kind,
            linearizable,
            end_at_invoke,
        });
    }

    fn complete_offset_query(&mut self) {
        let Some(query) = self.queries.pop_front() else { return };
        let partition = &self.partitions[query.partition_index];
        let span = partition.end() - query.end_at_invoke;
        let off = match (query.kind, query.linearizable) {
            (OffsetKind::Start, _) => partition.start,
            (OffsetKind::End, true) => query.end_at_invoke + self.rng.below(span + 1),
            (OffsetKind::End, false) => self.rng.below(partition.end() + 1),
        };
        // Two calls of one worker may complete in any order. The model completes them in order, and never
        // returns a lower offset for the later one.
        let off =
            if query.linearizable && query.kind == OffsetKind::End { off.max(partition.end()) } else { off };
        let response_lost = self.rng.chance(10);
        let recorder = self.recorder(query.worker);
        if response_lost {
            recorder.info(query.call, "RequestTimedOut");
        } else {
            recorder.ok(query.call, Response::ListOffsets(ListOffsetsResponse { off }));
        }
    }

    fn apply_retention(&mut self) {
        let partition_index = self.rng.index(self.partitions.len());
        if self.retention {
            let retained = self.partitions[partition_index].end() - self.partitions[partition_index].start;
            self.partitions[partition_index].start += self.rng.below(retained / 2 + 1);
        }
    }

    fn elect_leader(&mut self) {
        let partition_index = self.rng.index(self.partitions.len());
        let leader = 1 + u32::try_from(self.rng.below(3)).unwrap();
        self.partitions[partition_index].leaders.push(leader);
        if self.grows && self.partitions.len() < 10 && self.rng.chance(20) {
            let (topic, part) = self.topic_partitions[self.topic_partitions.len() - 1].clone();
            self.topic_partitions.push((topic, part + 1));
            self.partitions.push(Partition { leaders: vec![2], ..Partition::default() });
        }
    }

    /// A broker returns its metadata, which may be stale.
    fn metadata(&mut self) {
        let broker = u32::try_from(self.rng.below(4)).unwrap();
        let mut known = self.known_partitions.get(&broker).copied().unwrap_or(0);
        known = known.max(if self.rng.chance(50) || !self.grows {
            self.topic_partitions.len()
        } else {
            known.max(1)
        });
        if !self.grows || broker == 0 {
            known = self.topic_partitions.len();
        }
        self.known_partitions.insert(broker, known);
        let mut topics: Vec<TopicView> = Vec::new();
        for partition_index in 0..known {
            let topic = Arc::clone(&self.topic_partitions[partition_index].0);
            let leaders = &self.partitions[partition_index].leaders;
            let epoch = 1 + self.rng.index(leaders.len());
            let leader = self.rng.chance(90).then(|| leaders[epoch - 1]);
            let view = PartitionLeader { leader, epoch: u32::try_from(epoch).unwrap() };
            match topics.last_mut() {
                Some(last) if last.topic == topic => last.parts.push(view),
                _ => topics.push(TopicView { id: format!("id-{topic}"), topic, parts: vec![view] }),
            }
        }
        // Unless topics can grow, a broker knows either all partitions of a topic or not the topic at all.
        if !self.grows && self.rng.chance(10) {
            topics.pop();
        }
        let recorder = self.recorder(31);
        let call = recorder.invoke(31, Op::Metadata(Metadata { broker }));
        recorder.ok(call, Response::Metadata(MetadataResponse { topics }));
    }

    fn fault(&mut self) {
        let outcome =
            [FaultOutcome::Installed, FaultOutcome::Skipped, FaultOutcome::Indeterminate][self.rng.index(3)];
        let kind = ["kill", "cut", "heal"][self.rng.index(3)];
        self.recorder(0).fault(kind, "broker 2", outcome, "");
    }

    /// Replaces a client with a new one.
    fn restart_client(&mut self) {
        if self.rng.chance(50) {
            let index = self.rng.index(self.writers.len());
            // A writer is replaced only if it has no pending sends, whose records could still be written.
            let in_flight: Vec<usize> = (0..self.pending.len())
                .filter(|pending_index| self.pending[*pending_index].writer == index)
                .collect();
            if in_flight.is_empty() {
                let (worker, values) = (self.writers[index].worker, self.writers[index].values);
                self.writers[index] = self.new_writer(worker, values);
            }
        } else {
            let index = self.rng.index(self.readers.len());
            self.next_producer += 1;
            let (consumer, worker) = (self.next_producer, self.readers[index].worker);
            self.readers[index] = Reader { worker, consumer, positions: BTreeMap::new(), polling: None };
        }
    }

    /// Completes pending work and reads every replica.
    fn finish(
        mut self,
        mut group: Group,
        queues: Vec<Queue>,
        mut schedule: Schedule,
    ) -> (History, Expectations) {
        for _ in 0..200 {
            self.now.fetch_add(1_000, Ordering::Relaxed);
            if self.rng.chance(50) { self.apply() } else { self.complete_send() }
        }
        self.deliver_all_delayed(&mut schedule);
        self.drain_group(&mut group);
        for mut queue in queues {
            self.drain_queue(&mut queue);
        }
        self.now.fetch_add(1_000_000_000, Ordering::Relaxed);
        for partition_index in 0..self.partitions.len() {
            for replica in 1..=REPLICAS {
                let fails_first = self.rng.chance(10);
                let worker = 40 + replica;
                let (topic, part) = self.topic_partitions[partition_index].clone();
                let recorder = self.recorder(worker).clone();
                let op = Op::FinalRead(FinalRead { topic, part, replica });
                if fails_first {
                    let call = recorder.invoke(worker, op.clone());
                    recorder.fail(call, "NotReady");
                }
                let call = recorder.invoke(worker, op);
                self.now.fetch_add(1_000, Ordering::Relaxed);
                let partition = &self.partitions[partition_index];
                // Replicas apply retention at different times.
                let start = partition.start - if self.rng.chance(30) { partition.start / 2 } else { 0 };
                let recs = (start..)
                    .zip(&partition.log[log_index(start)..])
                    .map(|(off, stored)| {
                        let known = !self.rng.chance(5);
                        let (epoch, checksum) = if known { (stored.epoch, stored.checksum) } else { (0, 0) };
                        FinalRecord { off, val: stored.value, epoch, sum: checksum }
                    })
                    .collect();
                let response = FinalReadResponse { start, hw: partition.end(), recs };
                recorder.ok(call, Response::FinalRead(response));
            }
        }
        let events = (0_u32..)
            .zip(&self.recorders)
            .map(|(file, recorder)| {
                recorder.finish().unwrap();
                (format!("w{file}.jsonl"), recorder.take_events())
            })
            .collect();
        let expectations =
            Expectations { retention: self.retention, replicas: REPLICAS, dense: true, grows: self.grows };
        (History::from_events(events).unwrap(), expectations)
    }
}
