//! Model-based test: after any sequence of appends, flushes, log start changes, crashes and reopens, the log
//! must have the same content as a vector of batches.

use disk::faulty::FaultyDisk;
use partition_log::{LogConfig, LogError, PartitionLog, ReadOutcome};
use proptest::prelude::*;
use wire::ids::{LeaderEpoch, Offset};

use crate::common::{BatchSpec, LogTestHarness, ReferenceLogModel, append, read_all, replay, small_config};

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

fn op() -> impl Strategy<Value = Op> {
    let index = any::<prop::sample::Index>;
    prop_oneof![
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
    epoch: u32,
    time: i64,
}

impl ModelTestRunner {
    fn new(seed: u64, tail_cache_bytes: usize) -> Self {
        let host = LogTestHarness::new(FaultyDisk::new(seed), small_config(tail_cache_bytes));
        host.prepare().unwrap();
        let (log, _) = host.open().unwrap();
        Self { host, log, model: ReferenceLogModel::default(), inputs: Vec::new(), epoch: 1, time: 0 }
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
            Op::Flush => self.host.flush(&mut self.log).unwrap(),
            Op::Crash { use_previous_state } => {
                self.host.disk.crash();
                if *use_previous_state {
                    self.host.revert_to_previous_state().unwrap();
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
                    self.model.offset_for_time(*timestamp, end_offset)
                );
            }
        }
    }

    fn recover(&mut self) {
        // Before the first flush there is no state, and the log starts empty.
        let expected = self.host.load("state").map_or(0, |state| state.next_offset.0);
        let (log, _) = self.host.open().unwrap();
        self.log = log;
        assert_eq!(self.log.next_offset().0, expected);
        let restored = ReferenceLogModel { log_start: self.log.log_start().0, ..self.model.clone() };
        assert_eq!(
            read_all(&self.log).unwrap(),
            restored.read(restored.log_start, expected, usize::MAX).unwrap()
        );
        replay(&mut self.log, &self.model, &self.inputs).unwrap();
    }

    fn read(&self, (from, end_offset): (u64, u64), max_bytes: usize, nowait: bool, cold: bool) {
        self.host.disk.set_cold_cache(cold);
        let found = self.log.reader().read(Offset(from), Offset(end_offset), max_bytes, nowait);
        self.host.disk.set_cold_cache(false);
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
        let all = model.read(model.log_start, model.next_offset(), usize::MAX).unwrap();
        assert_eq!(read_all(&self.log).unwrap(), all);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn log_matches_the_vector_model(
        seed in any::<u64>(),
        tail_cache_bytes in prop_oneof![Just(0), Just(700), Just(1 << 20)],
        ops in prop::collection::vec(op(), 1..80),
    ) {
        let mut run = ModelTestRunner::new(seed, tail_cache_bytes);
        for op in &ops {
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
