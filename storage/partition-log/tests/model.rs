//! Model-based test: after any sequence of appends, flushes, log start changes, tiering changes, crashes and
//! reopens, the log must have the same content as a vector of batches.

use disk::faulty::FaultyDisk;
use partition_log::{LogConfig, LogError, PartitionLog, ReadOutcome, TieringChange};
use proptest::prelude::*;
use wire::ids::{LeaderEpoch, Offset};

use crate::common::{
    BatchSpec, LogTestHarness, ReferenceLogModel, add_remote, append, read_all, remote_ranges, replay,
    small_config,
};

#[derive(Debug, Clone)]
enum Op {
    Append {
        records: usize,
        value_len: usize,
        time_step: i64,
        new_epoch: bool,
    },
    Flush,
    /// A power failure, then recovery from the newest state (or the previous one) and replay of the rest.
    Crash {
        use_previous_state: bool,
    },
    /// The process dies, but the page cache survives.
    Kill,
    SetLogStart(prop::sample::Index),
    /// A stale change names the previous revision.
    Tiering {
        kind: TieringOp,
        at: prop::sample::Index,
        is_stale: bool,
    },
    Read {
        from: prop::sample::Index,
        end_offset: prop::sample::Index,
        max_bytes: usize,
        nowait: bool,
        cold: bool,
    },
    OffsetForTime {
        timestamp: i64,
        end_offset: prop::sample::Index,
    },
}

#[derive(Debug, Clone, Copy)]
enum TieringOp {
    Add,
    SetLocalStart,
    Fence,
    Discard,
}

#[derive(Debug, Default)]
struct TieringModel {
    ranges: Vec<(u64, u64)>,
    revision: u64,
    local_start: u64,
    changes: Vec<TieringChange>,
    /// How many of the changes the newest state and the previous state include.
    flushed: (usize, usize),
}

fn op() -> impl Strategy<Value = Op> {
    let index = any::<prop::sample::Index>;
    let tiering_op = prop_oneof![
        5 => Just(TieringOp::Add), 5 => Just(TieringOp::SetLocalStart), 1 => Just(TieringOp::Fence), 1 => Just(TieringOp::Discard),
    ];
    prop_oneof![
        4 => (tiering_op, index(), prop::bool::weighted(0.2)).prop_map(|(kind, at, is_stale)| Op::Tiering { kind, at, is_stale }),
        8 => (1..5_usize, 0..200_usize, -20..60_i64, prop::bool::weighted(0.1))
            .prop_map(|(records, value_len, time_step, new_epoch)| Op::Append { records, value_len, time_step, new_epoch }),
        3 => Just(Op::Flush),
        1 => any::<bool>().prop_map(|use_previous_state| Op::Crash { use_previous_state }),
        1 => Just(Op::Kill),
        1 => index().prop_map(Op::SetLogStart),
        4 => (index(), index(), 0..4000_usize, any::<bool>(), prop::bool::weighted(0.3))
            .prop_map(|(from, end_offset, max_bytes, nowait, cold)| Op::Read { from, end_offset, max_bytes, nowait, cold }),
        1 => (-50..2000_i64, index()).prop_map(|(timestamp, end_offset)| Op::OffsetForTime { timestamp, end_offset }),
    ]
}

struct ModelTestRunner {
    host: LogTestHarness,
    log: PartitionLog,
    model: ReferenceLogModel,
    inputs: Vec<BatchSpec>,
    tiering: TieringModel,
    epoch: u32,
    time: i64,
}

impl ModelTestRunner {
    fn new(seed: u64, tail_cache_bytes: usize) -> Self {
        let host = LogTestHarness::new(FaultyDisk::new(seed), small_config(tail_cache_bytes));
        host.prepare().unwrap();
        let (log, _) = host.open().unwrap();
        Self {
            host,
            log,
            model: ReferenceLogModel::default(),
            inputs: Vec::new(),
            tiering: TieringModel::default(),
            epoch: 1,
            time: 0,
        }
    }

    fn step(&mut self, op: &Op) {
        match op {
            Op::Append { records, value_len, time_step, new_epoch } => {
                self.epoch += u32::from(*new_epoch);
                self.time += time_step;
                let timestamps = (0..*records).map(|n| self.time + i64::try_from(n).unwrap()).collect();
                let input = BatchSpec { epoch: self.epoch, timestamps, value_len: *value_len };
                append(&mut self.log, &input).unwrap();
                self.model.push(&input);
                self.inputs.push(input);
            }
            Op::Flush => {
                self.host.flush(&mut self.log).unwrap();
                self.tiering.flushed = (self.tiering.changes.len(), self.tiering.flushed.0);
            }
            Op::Tiering { kind, at, is_stale } => self.change_tiering(*kind, *at, *is_stale),
            Op::Crash { use_previous_state } => {
                self.host.disk.crash();
                if *use_previous_state {
                    self.host.revert_to_previous_state().unwrap();
                    self.tiering.flushed = (self.tiering.flushed.1, 0);
                }
                self.recover();
            }
            Op::Kill => {
                self.host.disk.kill();
                self.recover();
            }
            Op::SetLogStart(at) => {
                let to = at.index(usize::try_from(self.model.next_offset()).unwrap() + 1) as u64;
                self.log.set_log_start(Offset(to)).unwrap();
                self.model.log_start = self.model.log_start.max(to);
                self.tiering.local_start = self.tiering.local_start.max(to);
                self.tiering.ranges.retain(|(_, next)| *next > to);
            }
            Op::Read { from, end_offset, max_bytes, nowait, cold } => {
                let end = usize::try_from(self.model.next_offset()).unwrap() + 2;
                self.read((from.index(end) as u64, end_offset.index(end) as u64), *max_bytes, *nowait, *cold);
            }
            Op::OffsetForTime { timestamp, end_offset } => {
                let end_offset =
                    end_offset.index(usize::try_from(self.model.next_offset()).unwrap() + 1) as u64;
                let found =
                    self.log.reader().offset_for_time(*timestamp, Offset(end_offset), &|_| false).unwrap();
                assert_eq!(
                    found.map(|(at, time)| (at.0, time)),
                    ReferenceLogModel { log_start: self.tiering.local_start, ..self.model.clone() }
                        .offset_for_time(*timestamp, end_offset)
                );
            }
        }
    }

    fn change_tiering(&mut self, kind: TieringOp, at: prop::sample::Index, is_stale: bool) {
        let (model, tiering) = (&mut self.model, &mut self.tiering);
        if model.batches.is_empty() {
            return;
        }
        let offset = at.get(&model.batches).next;
        let remote_end = tiering.ranges.last().map_or(model.log_start, |(_, next)| *next);
        let revision = tiering.revision.wrapping_sub(u64::from(is_stale));
        let change = match kind {
            TieringOp::Add => add_remote(revision, remote_end..offset, 100),
            TieringOp::SetLocalStart => TieringChange::SetLocalStart(Offset(offset)),
            TieringOp::Fence => TieringChange::FenceUploads,
            // The proposer has not seen the latest local start.
            TieringOp::Discard => TieringChange::DiscardRemoteSegments { revision, log_start: Offset(0) },
        };
        match kind {
            TieringOp::Add | TieringOp::Discard if is_stale => {}
            TieringOp::Add => {
                tiering.revision += 1;
                tiering.ranges.extend((offset > remote_end).then_some((remote_end, offset)));
            }
            TieringOp::SetLocalStart => tiering.local_start = tiering.local_start.max(offset.min(remote_end)),
            TieringOp::Fence => tiering.revision += 1,
            TieringOp::Discard => {
                tiering.revision += 1;
                tiering.ranges.clear();
                model.log_start = tiering.local_start;
            }
        }
        tiering.changes.push(change);
        self.log.apply_tiering_change(change).unwrap();
    }

    fn recover(&mut self) {
        // Before the first flush there is no state, and the log starts empty.
        let expected = self.host.load("state").map_or(0, |state| state.next_offset.0);
        let (log, _) = self.host.open().unwrap();
        self.log = log;
        assert_eq!(self.log.next_offset().0, expected);
        let restored = ReferenceLogModel { log_start: self.log.local_start().0, ..self.model.clone() };
        assert_eq!(
            read_all(&self.log).unwrap(),
            restored.read(restored.log_start, expected, usize::MAX).unwrap()
        );
        replay(&mut self.log, &self.model, &self.inputs).unwrap();
        // The log start is ahead of these changes, as it can be on a real replica. The result must not differ.
        for change in &self.tiering.changes[self.tiering.flushed.0..] {
            self.log.apply_tiering_change(*change).unwrap();
        }
    }

    fn read(&self, (from, end_offset): (u64, u64), max_bytes: usize, nowait: bool, cold: bool) {
        self.host.disk.set_cold_cache(cold);
        let found = self.log.reader().read(Offset(from), Offset(end_offset), max_bytes, nowait);
        self.host.disk.set_cold_cache(false);
        if (self.model.log_start..self.tiering.local_start).contains(&from) {
            assert!(matches!(found, Err(LogError::BelowLocalStart { .. })), "{found:?}");
            return;
        }
        match (found, self.model.read(from, end_offset, max_bytes)) {
            (Ok(ReadOutcome::Data(found)), Some(expected)) if nowait => {
                // A partial result is fine, but it must not be empty if there is data to read.
                assert!(expected.starts_with(&found));
                assert!(expected.is_empty() || !found.is_empty());
            }
            (Ok(ReadOutcome::Data(found)), Some(expected)) => {
                assert_eq!(found.to_contiguous(), expected.concat());
                assert_eq!(found.to_vec(), expected);
            }
            (Ok(ReadOutcome::WouldBlock), Some(_)) => assert!(nowait),
            (Err(LogError::OffsetOutOfRange { .. }), None) => {}
            other => panic!("{other:?}"),
        }
    }

    fn check(&self) {
        let model = &self.model;
        assert_eq!(self.log.next_offset().0, model.next_offset());
        assert_eq!(self.log.log_start().0, model.log_start);
        assert_eq!(self.log.local_start().0, self.tiering.local_start);
        assert_eq!(remote_ranges(&self.log), self.tiering.ranges);
        let list = self.log.remote_segments();
        assert_eq!((list.revision(), list.size_bytes()), (self.tiering.revision, 100 * list.len() as u64));
        let all = model.read(self.tiering.local_start, model.next_offset(), usize::MAX).unwrap();
        assert_eq!(read_all(&self.log).unwrap(), all);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn log_matches_the_vector_model(
        seed in any::<u64>(),
        is_tiered in any::<bool>(),
        tail_cache_bytes in prop_oneof![Just(0), Just(700), Just(1 << 20)],
        ops in prop::collection::vec(op(), 1..80),
    ) {
        let mut run = ModelTestRunner::new(seed, tail_cache_bytes);
        for op in ops.iter().filter(|op| is_tiered || !matches!(op, Op::Tiering { .. })) {
            run.step(op);
            run.check();
        }
    }
}

#[test]
fn batches_from_cache_or_segment_are_joined_without_copying() {
    for tail_cache_bytes in [0, 1 << 20] {
        let config = LogConfig { tail_cache_bytes, ..LogConfig::default() };
        let disk = std::sync::Arc::new(FaultyDisk::new(1));
        let (mut log, _) = PartitionLog::open(disk, "/log".as_ref(), config, None, None).unwrap();
        for _ in 0..2_000 {
            let mut batch = wire::record::RecordBatchBuilder::new(wire::record::Compression::None);
            batch.push(1, None, Some(&[7; 100]), &[]);
            log.append(batch.build().unwrap(), LeaderEpoch(1), 1).unwrap();
        }
        // Start between two index entries, and stop before the log end.
        let read = log.reader().read(Offset(10), log.next_offset(), 100 << 10, false);
        let Ok(ReadOutcome::Data(batches)) = read else { panic!("{read:?}") };
        assert_eq!(batches.len(), (100 << 10) / batches[0].len());
        assert_eq!(batches.to_contiguous().as_ptr(), batches[0].as_ptr());
    }
}
