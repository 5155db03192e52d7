//! A test harness that steps the WAL writer manually on the simulated disk, and compares the recovered state
//! with a model of what must survive a crash.
#![allow(
    unreachable_pub,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "test helpers panic on unexpected errors"
)]

use std::collections::BTreeMap;
use std::future::Future;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use disk::faulty::FaultyDisk;
use futures::FutureExt;
use openraft::RaftLogReader;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use raft_store::{
    GroupLogSpec, LogPosition, Payload, ReplicaFlushPosition, Vote, Wal, WalConfig, WalError,
    WalRecoveryResult, WalWriter, WriterStepOutcome, WriterStepWaitMode,
};

use crate::common::{TestLog, TestTypeConfig, entry, leader_entry, open, seeded_rng};

pub const ROOT: &str = "/data";
const GROUP_COUNT: u64 = 4;

/// The logical state of a group's log: its replica ID, entries, vote and purge position.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ExpectedGroupLogState {
    pub replica: Option<u64>,
    pub entries: Vec<(u64, u64, Vec<u8>)>,
    pub vote: Option<Vote>,
    pub purged: Option<LogPosition>,
}

impl ExpectedGroupLogState {
    fn next_index(&self) -> u64 {
        let after_purged = self.purged.map_or(0, |purged| purged.index + 1);
        self.entries.last().map_or(after_purged, |(index, ..)| index + 1)
    }

    fn last(&self) -> Option<LogPosition> {
        self.entries.last().map(|(index, term, _)| LogPosition { term: *term, index: *index }).or(self.purged)
    }
}

/// The history of states of one group, and the index of the latest state that is known to be durable.
#[derive(Debug, Clone, Default)]
pub struct GroupLogStateHistory {
    pub states: Vec<ExpectedGroupLogState>,
    pub acked: usize,
}

impl GroupLogStateHistory {
    fn new() -> Self {
        Self { states: vec![ExpectedGroupLogState::default()], acked: 0 }
    }

    pub fn current(&self) -> &ExpectedGroupLogState {
        self.states.last().unwrap()
    }

    fn push(&mut self, state: ExpectedGroupLogState) -> usize {
        self.states.push(state);
        self.states.len() - 1
    }
}

type Receiver = <<openraft::type_config::alias::AsyncRuntimeOf<TestTypeConfig> as openraft::AsyncRuntime>::Oneshot as openraft::async_runtime::Oneshot>::Receiver<std::io::Result<()>>;

/// A manually stepped WAL together with a model of each group's expected state.
pub struct WalHarness {
    pub disk: FaultyDisk,
    pub wal: Wal,
    pub writer: WalWriter,
    pub models: BTreeMap<u64, GroupLogStateHistory>,
    pending_appends: Vec<(u64, usize, Receiver)>,
    random: Box<dyn FnMut() -> u64 + Send>,
    next_replica: u64,
}

pub fn sim_config() -> WalConfig {
    WalConfig {
        file_bytes: 64 << 10,
        pool_files: 3,
        max_outstanding_bytes: 64 << 20,
        reserved_bytes: 1 << 20,
        relocate_after_files: 3,
        tail_cache_bytes: 32 << 10,
        ..WalConfig::default()
    }
}

impl WalHarness {
    pub fn open(disk: &FaultyDisk, seed: u64) -> Result<(Self, WalRecoveryResult), WalError> {
        let (wal, writer, recovery) = open(Arc::new(disk.clone()), Path::new(ROOT), sim_config(), seed)?;
        if seed.is_multiple_of(2) {
            wal.enable_markers();
        }
        let sim = Self {
            disk: disk.clone(),
            wal,
            writer,
            models: (0..GROUP_COUNT).map(|group| (group, GroupLogStateHistory::new())).collect(),
            pending_appends: Vec::new(),
            random: Box::new(seeded_rng(seed ^ 0x5eed)),
            next_replica: 1000 + seed * 100_000,
        };
        Ok((sim, recovery))
    }

    /// Polls a future and steps the writer until the future completes. Returns `None` if the future returns
    /// an error.
    pub fn drive<T>(&mut self, future: impl Future<Output = Result<T, WalError>>) -> Option<T> {
        let mut future = pin!(future);
        let mut context = Context::from_waker(std::task::Waker::noop());
        for _ in 0..1000 {
            if let Poll::Ready(result) = future.as_mut().poll(&mut context) {
                return result.ok();
            }
            self.writer.step(WriterStepWaitMode::NonBlocking);
        }
        panic!("the WAL request did not complete within 1000 steps");
    }

    pub fn step(&mut self, wait: WriterStepWaitMode) -> WriterStepOutcome {
        let step = self.writer.step(wait);
        self.collect_acks();
        step
    }

    fn collect_acks(&mut self) {
        let mut still_pending = Vec::new();
        for (group, state_index, mut receiver) in std::mem::take(&mut self.pending_appends) {
            match (&mut receiver).now_or_never() {
                Some(Ok(Ok(()))) => {
                    let model = self.models.get_mut(&group).unwrap();
                    model.acked = model.acked.max(state_index);
                }
                Some(_) => {}
                None => still_pending.push((group, state_index, receiver)),
            }
        }
        self.pending_appends = still_pending;
    }

    pub fn random_below(&mut self, bound: u64) -> u64 {
        (self.random)() % bound
    }

    fn log(&self, group: u64) -> Option<TestLog> {
        self.wal.log(group, self.models[&group].current().replica?).ok()
    }

    /// Performs one random operation. Returns `false` if the WAL has failed.
    pub fn run_random_op(&mut self) -> bool {
        let group = self.random_below(GROUP_COUNT);
        let Some(log) = self.log(group) else { return self.create(group) };
        match self.random_below(20) {
            0..=8 => self.append(group, log),
            9 | 10 => self.vote(group, log),
            11 => self.truncate(group, log),
            12 | 13 => self.purge(group, log),
            14 => self.checkpoint(),
            15 if self.random_below(4) == 0 => self.delete(group),
            16 => self.commit(group, log),
            17 => self.step(WriterStepWaitMode::WriteMarker) != WriterStepOutcome::Failed,
            _ => self.step(WriterStepWaitMode::NonBlocking) != WriterStepOutcome::Failed,
        }
    }

    fn create(&mut self, group: u64) -> bool {
        self.next_replica += 1;
        let spec = GroupLogSpec {
            group,
            replica: self.next_replica,
            topic: uuid::Uuid::from_u128(group.into()),
            partition: 3,
        };
        let replica = Some(spec.replica);
        let state_index = self
            .models
            .get_mut(&group)
            .unwrap()
            .push(ExpectedGroupLogState { replica, ..ExpectedGroupLogState::default() });
        let wal = self.wal.clone();
        self.drive_and_ack(group, state_index, async move { wal.create_group(spec).await })
    }

    fn delete(&mut self, group: u64) -> bool {
        let Some(replica) = self.models[&group].current().replica else { return true };
        let state_index = self.models.get_mut(&group).unwrap().push(ExpectedGroupLogState::default());
        let wal = self.wal.clone();
        self.drive_and_ack(group, state_index, async move { wal.delete_group(group, replica).await })
    }

    fn drive_and_ack(
        &mut self,
        group: u64,
        state_index: usize,
        future: impl Future<Output = Result<(), WalError>>,
    ) -> bool {
        let succeeded = self.drive(future).is_some();
        self.collect_acks();
        if succeeded {
            let model = self.models.get_mut(&group).unwrap();
            model.acked = model.acked.max(state_index);
        }
        succeeded
    }

    pub fn append(&mut self, group: u64, mut log: TestLog) -> bool {
        let mut state = self.models[&group].current().clone();
        let term =
            state.last().map_or(1, |last| last.term).max(state.vote.map_or(1, |vote| vote.leader_id.term));
        let mut entries = Vec::new();
        for _ in 0..=self.random_below(3) {
            let len = if self.random_below(12) == 0 { 20_000 } else { self.random_below(600) };
            let fill = (self.random)().to_le_bytes();
            let body: Vec<u8> = fill.iter().copied().cycle().take(usize::try_from(len).unwrap()).collect();
            let index = state.next_index();
            entries.push(if fill[0] < 128 {
                entry(term, index, &body)
            } else {
                leader_entry(term, index, &body)
            });
            state.entries.push((index, term, body));
            // A large append may span several writes, and a crash may preserve only the first ones.
            self.models.get_mut(&group).unwrap().push(state.clone());
        }
        let state_index = self.models[&group].states.len() - 1;
        let (sender, receiver) = TestTypeConfig::oneshot();
        let appended = log.append(entries, IOFlushed::signal(sender)).now_or_never().unwrap();
        self.pending_appends.push((group, state_index, receiver));
        appended.is_ok()
    }

    fn vote(&mut self, group: u64, mut log: TestLog) -> bool {
        let mut state = self.models[&group].current().clone();
        let term = state.vote.map_or(1, |vote| vote.leader_id.term + 1);
        // Never vote for the replica itself. Another test covers the recovery of a replica's own committed
        // vote.
        let vote = if self.random_below(2) == 0 { Vote::new(term, 1) } else { Vote::new_committed(term, 2) };
        state.vote = Some(vote);
        let state_index = self.models.get_mut(&group).unwrap().push(state);
        self.drive_and_ack(group, state_index, async move {
            log.save_vote(&vote).await.map_err(|_| WalError::Closed)
        })
    }

    fn truncate(&mut self, group: u64, mut log: TestLog) -> bool {
        let mut state = self.models[&group].current().clone();
        if state.entries.is_empty() {
            return true;
        }
        let keep = usize::try_from(self.random_below(state.entries.len() as u64)).unwrap();
        state.entries.truncate(keep);
        // Later entries have a higher term, as in Raft.
        let term = state.vote.map_or(1, |vote| vote.leader_id.term + 1);
        let vote = Vote::new_committed(term, 3);
        let last = state.last().map(LogPosition::log_id);
        let model = self.models.get_mut(&group).unwrap();
        model.push(state.clone());
        if log.truncate_after(last).now_or_never().unwrap().is_err() {
            return false;
        }
        state.vote = Some(vote);
        let state_index = self.models.get_mut(&group).unwrap().push(state);
        self.drive_and_ack(group, state_index, async move {
            log.save_vote(&vote).await.map_err(|_| WalError::Closed)
        })
    }

    fn purge(&mut self, group: u64, mut log: TestLog) -> bool {
        let mut state = self.models[&group].current().clone();
        if state.entries.is_empty() {
            return true;
        }
        let count = usize::try_from(self.random_below(state.entries.len() as u64 + 1)).unwrap();
        let Some((index, term, _)) = state.entries.drain(..count).next_back() else { return true };
        let upto = LogPosition { term, index };
        state.purged = Some(upto);
        self.models.get_mut(&group).unwrap().push(state);
        log.purge(upto.log_id()).now_or_never().unwrap().is_ok()
    }

    fn commit(&mut self, group: u64, mut log: TestLog) -> bool {
        let last = self.models[&group].current().last().map(LogPosition::log_id);
        log.save_committed(last).now_or_never().unwrap().is_ok()
    }

    pub fn checkpoint(&mut self) -> bool {
        self.checkpoint_with(Vec::new())
    }

    pub fn checkpoint_with(&mut self, marks: Vec<ReplicaFlushPosition>) -> bool {
        let wal = self.wal.clone();
        let succeeded = self.drive(async move { wal.checkpoint(marks).await }).is_some();
        self.collect_acks();
        if succeeded {
            // All requests submitted before a checkpoint are durable once it completes.
            for model in self.models.values_mut() {
                model.acked = model.states.len() - 1;
            }
        }
        succeeded
    }

    /// Reads the actual state of a group from the WAL.
    pub fn read_state(wal: &Wal, recovery: &WalRecoveryResult, group: u64) -> ExpectedGroupLogState {
        let Some(recovered) = recovery.groups.get(&group) else { return ExpectedGroupLogState::default() };
        let mut log: TestLog = wal.log(group, recovered.replica).unwrap();
        let state = log.get_log_state().now_or_never().unwrap().unwrap();
        let entries = log.try_get_log_entries(0..).now_or_never().unwrap().unwrap();
        let entries = entries.into_iter().map(|entry| {
            let Payload::Normal(data) = entry.payload else { panic!("expected only normal entries") };
            (entry.log_id.index, entry.log_id.leader_id.term, data.body.to_vec())
        });
        ExpectedGroupLogState {
            replica: Some(recovered.replica),
            entries: entries.collect(),
            vote: log.read_vote().now_or_never().unwrap().unwrap(),
            purged: state.last_purged_log_id.as_ref().map(LogPosition::from_log_id),
        }
    }

    /// Simulates a power failure and reopens the WAL. Each group must recover to its last acknowledged state
    /// or a later one.
    pub fn crash(self, seed: u64) -> Self {
        self.restart_and_verify(seed, FaultyDisk::crash)
    }

    /// Simulates killing the process, which preserves the page cache, and checks the same guarantees as
    /// [`WalHarness::crash`].
    pub fn kill(self, seed: u64) -> Self {
        self.restart_and_verify(seed, FaultyDisk::kill)
    }

    fn restart_and_verify(self, seed: u64, inject_failure: fn(&FaultyDisk)) -> Self {
        let Self { disk, wal, writer, mut models, next_replica, .. } = self;
        drop((wal, writer));
        inject_failure(&disk);
        let (mut sim, recovery) = Self::open(&disk, seed).unwrap();
        assert!(
            recovery.report.corrupt_groups.is_empty(),
            "recovery falsely reported corrupt groups: {:?}",
            recovery.report
        );
        assert!(
            recovery.report.lost_ranges.is_empty(),
            "recovery falsely reported lost frames: {:?}",
            recovery.report
        );
        for (group, model) in &mut models {
            let recovered = Self::read_state(&sim.wal, &recovery, *group);
            let matching = model.states[model.acked..].iter().position(|state| *state == recovered);
            assert!(
                matching.is_some(),
                "group {group} recovered as {}, expected one of {:?}",
                summarize_state(&recovered),
                model.states[model.acked..].iter().map(summarize_state).collect::<Vec<_>>()
            );
            *model = GroupLogStateHistory { states: vec![recovered], acked: 0 };
        }
        sim.models = models;
        sim.next_replica = next_replica;
        sim
    }
}

fn summarize_state(state: &ExpectedGroupLogState) -> String {
    let entries: Vec<_> = state.entries.iter().map(|(index, term, body)| (index, term, body.len())).collect();
    format!("{:?} purged {:?} vote {:?} {entries:?}", state.replica, state.purged, state.vote)
}
