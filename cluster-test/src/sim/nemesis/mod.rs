//! The nemesis, which injects random faults derived from the seed. A fault starts between two ticks and is
//! reverted when its duration has elapsed.
//!
//! The outcome of every fault is recorded in the history. **Rules:** durable data is destroyed on only one
//! broker, the plan's victim; other faults may affect any number of brokers. [`Nemesis::heal`] reverts
//! everything, including added latency and scheduled disk errors, and starts every broker.

mod aimed;
mod copies;
mod machine;
mod network;
mod storage;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use copies::{Copied, Copy};
use engine::runtime::Random;
use verify::history::{FaultOutcome, Recorder};

use super::fault::FaultKind;
use super::machine::{Exit, Machine, Phase};
use super::operator::{Job, Operator};
use super::orders::Wish;
use super::plan::{FaultPlan, pick};
use super::world::{Crash, LATENCY_MAX, World};

/// The faults injected during cluster bootstrap. Their mean interval is short, because bootstrap takes only
/// tens of milliseconds.
const FOUNDERS: &[FaultKind] = &[
    FaultKind::Kill,
    FaultKind::PowerOne,
    FaultKind::Isolate,
    FaultKind::Split,
    FaultKind::Hold,
    FaultKind::SlowLink,
    FaultKind::SlowDisk,
];
const FOUNDERS_GAP: Duration = Duration::from_millis(100);

/// The outcome of an attempt to inject a fault, as recorded in the history.
#[derive(Debug)]
struct Answer {
    outcome: FaultOutcome,
    target: String,
    detail: String,
}

/// The result of injecting a fault. The error is the reason why the fault was skipped.
type StrikeResult = Result<Answer, String>;

impl Answer {
    fn installed(target: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { outcome: FaultOutcome::Installed, target: target.into(), detail: detail.into() }
    }

    fn skipped(why: impl Into<String>) -> Self {
        Self { outcome: FaultOutcome::Skipped, target: String::new(), detail: why.into() }
    }
}

/// A scheduled action that reverts a fault or continues it with its next step.
#[derive(Debug)]
enum Undo {
    /// Starts a broker that is down.
    Start(u32),
    /// Restores these directed links.
    Mend(Vec<(String, String)>),
    /// Delivers the packets that were held on these links.
    Release(Vec<(String, String)>),
    /// Restores the normal latency of these links.
    Quicken(Vec<(String, String)>),
    /// Restores the normal latency of a broker's disk.
    FastDisk(u32),
    /// Frees space on a broker's disk.
    FreeDisk(u32),
    /// Cuts the power of a machine that had a disk fault scheduled for a future operation, whether or not
    /// that operation was reached.
    PowerCycle(u32),
    /// Replaces a broker's disk with its saved copy.
    PutBack(u32),
    /// Starts a cloned cluster from the saved copies of all disks.
    PutBeside,
}

/// Injects and reverts faults.
#[derive(Debug)]
pub(super) struct Nemesis {
    random: Random,
    plan: FaultPlan,
    recorder: Recorder,
    operator: Arc<Operator>,
    next: Duration,
    undo: BTreeMap<(Duration, u64), Undo>,
    undos: u64,
    /// True while links are cut or held. Only one such fault is active at a time.
    network_busy: bool,
    /// When the last fault that cut or held links ended.
    whole_since: Duration,
    /// True while links are slow.
    links_slow: bool,
    /// Brokers whose restart is already scheduled.
    starting: BTreeSet<u32>,
    /// True once the victim's disk has been corrupted. The victim may then need an empty disk to start again.
    rotten: bool,
    /// The state of the saved copy of the victim's disk.
    copied: Copied,
    /// Saved copies of all disks for a cloned cluster, ordered by broker ID.
    beside: Vec<Copy>,
    installed: u64,
    /// Violations found by the nemesis, such as a broker that exited although its disk was intact.
    pub(super) violations: Vec<String>,
}

impl Nemesis {
    /// Creates a nemesis that follows the fault plan of `world`.
    pub(super) fn new(world: &World, recorder: Recorder, operator: Arc<Operator>) -> Self {
        Self {
            random: Random::from_seed(world.plan.derive(0xBAD, 0)),
            plan: world.plan.faults.clone(),
            recorder,
            operator,
            next: Duration::ZERO,
            undo: BTreeMap::new(),
            undos: 0,
            network_busy: false,
            whole_since: Duration::ZERO,
            links_slow: false,
            starting: BTreeSet::new(),
            rotten: false,
            copied: Copied::Not,
            beside: Vec::new(),
            installed: 0,
            violations: Vec::new(),
        }
    }

    /// Returns the number of faults that have taken effect so far.
    pub(super) fn installed(&self) -> u64 {
        self.installed + self.operator.installed.load(Ordering::Relaxed)
    }

    /// Performs all work that is due: reverts expired faults, restarts brokers that exited, and injects the
    /// next fault.
    pub(super) fn poll(&mut self, world: &mut World) {
        let mean_gap = self.plan.mean_gap;
        self.strike(world, mean_gap, Self::choose);
    }

    /// Like [`Nemesis::poll`], but for the bootstrap phase. Injects only faults that bootstrap must survive.
    pub(super) fn trouble_founders(&mut self, world: &mut World) {
        self.strike(world, FOUNDERS_GAP, |nemesis| Some(pick(&nemesis.random, FOUNDERS)));
    }

    fn strike(&mut self, world: &mut World, mean_gap: Duration, choose: fn(&Self) -> Option<FaultKind>) {
        self.tend(world);
        if world.elapsed() < self.next {
            return;
        }
        let mean = u64::try_from(mean_gap.as_millis()).unwrap_or(u64::MAX);
        self.next = world.elapsed() + Duration::from_millis(self.random.range(mean / 4..mean * 2));
        let Some(kind) = choose(self) else { return };
        let answer = self.install(world, kind);
        self.record(world, kind.name(), answer);
    }

    /// Like [`Nemesis::poll`], but does not inject new faults.
    pub(super) fn tend(&mut self, world: &mut World) {
        self.finish_strikes(world);
        while let Some(entry) = self.undo.first_entry() {
            if entry.key().0 > world.elapsed() {
                break;
            }
            let undo = entry.remove();
            self.end(world, undo);
        }
        for machine in world.machines.clone() {
            if let Phase::Ended(exit) = machine.phase() {
                self.bury(world, &machine, &exit);
            }
        }
        self.watch_copies(world);
    }

    /// Reverts all faults and starts every broker.
    pub(super) fn heal(&mut self, world: &mut World) {
        world.watch.disarm();
        if matches!(self.copied, Copied::Kept(_)) {
            self.copied = Copied::Not;
        }
        self.beside.clear();
        self.finish_strikes(world);
        while let Some(((_, _), undo)) = self.undo.pop_first() {
            self.end(world, undo);
        }
        for machine in world.machines.clone() {
            storage::mend(&machine);
            if matches!(machine.phase(), Phase::Down | Phase::Ended(_)) {
                self.end(world, Undo::Start(machine.id));
            }
        }
        self.record(world, "heal", Answer::installed("all", ""));
    }

    fn choose(&self) -> Option<FaultKind> {
        let total: u64 = self.plan.kinds.values().sum();
        if total == 0 {
            return None;
        }
        let mut at = self.random.range(0..total);
        for (kind, weight) in &self.plan.kinds {
            if at < *weight {
                return Some(*kind);
            }
            at -= weight;
        }
        None
    }

    fn install(&mut self, world: &mut World, kind: FaultKind) -> Answer {
        match kind {
            FaultKind::Kill => self.down(world, Crash::Kill),
            FaultKind::KillMany => self.kill_many(world),
            FaultKind::PowerOne => self.down(world, Crash::Power),
            FaultKind::PowerAll => self.power_all(world),
            FaultKind::PowerMidWrite => self.power_mid_write(world),
            FaultKind::Restart => self.restart(world),
            FaultKind::Isolate => self.isolate(world),
            FaultKind::Split => self.split(world),
            FaultKind::CutPair => self.cut_pair(world),
            FaultKind::OneWay => self.one_way(world),
            FaultKind::Hold => self.hold(world),
            FaultKind::SlowLink => self.slow_link(world),
            FaultKind::LateBeats => self.late_beats(world),
            FaultKind::SlowDisk => self.slow_disk(world),
            FaultKind::ClockJump => self.clock_jump(world),
            FaultKind::FsyncError => self.fsync_error(world),
            FaultKind::WriteError => self.write_error(world),
            FaultKind::DiskFull => self.disk_full(world),
            FaultKind::BitRot => self.bit_rot(world),
            FaultKind::WalRot => self.wal_rot(world),
            FaultKind::Wipe => self.wipe(world),
            FaultKind::OldCopy => self.old_copy(world),
            FaultKind::CopyBeside => self.copy_beside(world),
            FaultKind::Transfer => {
                let to = u32::try_from(self.random.range(1..u64::from(world.plan.nodes) + 1)).unwrap_or(1);
                let partitions = u64::from(world.plan.load.partitions);
                let partition = u32::try_from(self.random.range(0..partitions)).unwrap_or(0);
                self.operator.ask(Job::Transfer { partition, to })
            }
            FaultKind::CreateTopic => self.operator.ask(Job::CreateTopic),
            FaultKind::Compact => self.operator.ask(Job::Compact),
            FaultKind::Orders => {
                let mut answer = self.operator.ask(Job::Order(Wish::draw(&self.random, &world.plan)));
                for _ in 0..self.random.range(0..4) {
                    answer = self.operator.ask(Job::Order(Wish::draw(&self.random, &world.plan)));
                }
                answer
            }
            FaultKind::AtVote
            | FaultKind::AtWrite
            | FaultKind::AtRelease
            | FaultKind::AtInstall
            | FaultKind::AtTransfer
            | FaultKind::AtCreate => self.aim(world, kind),
            FaultKind::AtTruncate => self.strand(world),
        }
        .unwrap_or_else(Answer::skipped)
    }

    fn record(&mut self, world: &World, kind: &str, answer: Answer) {
        let Answer { outcome, target, detail } = answer;
        if outcome == FaultOutcome::Installed && kind != "heal" {
            self.installed += 1;
        }
        world.trace.note(format_args!("fault {kind} {outcome:?} {target} {detail}"));
        self.recorder.fault(kind, target, outcome, detail);
    }

    /// Schedules `action` after a random delay from the range `delay_ms`. Returns the delay formatted for the
    /// fault's description.
    fn later(&mut self, world: &World, ms: std::ops::Range<u64>, undo: Undo) -> String {
        let after = Duration::from_millis(self.random.range(ms));
        if let Undo::Start(id) = undo {
            self.starting.insert(id);
        }
        self.undos += 1;
        self.undo.insert((world.elapsed() + after, self.undos), undo);
        format!("for {after:?}")
    }

    fn end(&mut self, world: &mut World, undo: Undo) {
        match undo {
            Undo::Start(id) => {
                self.starting.remove(&id);
                let machine = world.machine(id);
                if matches!(machine.phase(), Phase::Down | Phase::Ended(_)) {
                    world.start(&machine);
                }
            }
            Undo::Mend(links) => {
                links.iter().for_each(|(from, to)| world.sim.repair_oneway(from.as_str(), to.as_str()));
                (self.network_busy, self.whole_since) = (false, world.elapsed());
                world.trace.note(format_args!("network links restored"));
            }
            Undo::Release(links) => {
                links.iter().for_each(|(a, b)| world.sim.release(a.as_str(), b.as_str()));
                (self.network_busy, self.whole_since) = (false, world.elapsed());
                world.trace.note(format_args!("held packets released"));
            }
            Undo::Quicken(links) => {
                links.iter().for_each(|(a, b)| {
                    world.sim.set_link_max_message_latency(a.as_str(), b.as_str(), LATENCY_MAX)
                });
                self.links_slow = false;
                world.trace.note(format_args!("link latency restored"));
            }
            Undo::FastDisk(id) => world.machine(id).disk.set_slow(Duration::ZERO),
            Undo::PutBack(id) => {
                let machine = world.machine(id);
                self.put_back(world, &machine);
            }
            Undo::PutBeside => self.put_beside(world),
            Undo::FreeDisk(id) => storage::free(&world.machine(id)),
            Undo::PowerCycle(id) => {
                let machine = world.machine(id);
                if machine.phase() != Phase::Down {
                    world.crash(&machine, Crash::Power);
                    self.later(world, 100..3_000, Undo::Start(id));
                }
            }
        }
    }

    /// Handles a broker that exited without being killed: reports a violation if the exit was unexpected, and
    /// schedules a restart.
    fn bury(&mut self, world: &mut World, machine: &Arc<Machine>, exit: &Exit) {
        let removed = self.was_removed(exit);
        let expected = removed
            || self.gave_copy_up(world, machine, exit)
            || machine.is_broken()
            || (self.rotten && machine.id == self.plan.victim);
        match exit {
            Exit::Fatal(why) | Exit::Refused(why) if !expected => {
                let text = format!("{} exited although its disk was intact: {why}", machine.name);
                world.trace.note(format_args!("violation: {text}"));
                self.violations.push(text);
            }
            _ => {}
        }
        // Sometimes the machine also loses power, which discards the page cache.
        let how = if self.random.range(0..3) == 0 { Crash::Power } else { Crash::Kill };
        world.crash(machine, how);
        if removed {
            storage::empty(world, machine);
            world.trace.note(format_args!("{} was removed and rejoins as a new broker", machine.name));
        } else if matches!(exit, Exit::Refused(_)) && self.rotten && machine.id == self.plan.victim {
            // Replace the disk of a broker that cannot start from its files, as an operator would.
            storage::empty(world, machine);
            world.trace.note(format_args!("{} had its disk replaced with an empty one", machine.name));
        }
        if !self.starting.contains(&machine.id) {
            self.later(world, 100..2_000, Undo::Start(machine.id));
        }
    }

    /// Returns true if a broker exited because the operator removed it from the cluster.
    fn was_removed(&self, exit: &Exit) -> bool {
        self.plan.kinds.contains_key(&FaultKind::Orders)
            && matches!(exit, Exit::Fatal(why) | Exit::Refused(why) if why.contains("was removed from the cluster"))
    }

    /// Picks a random running broker. Fails if none is running.
    fn any(&self, world: &World) -> Result<Arc<Machine>, String> {
        let running: Vec<&Arc<Machine>> =
            world.machines.iter().filter(|machine| machine.phase() == Phase::Running).collect();
        let at = usize::try_from(self.random.range(0..running.len() as u64)).unwrap_or(0);
        running.get(at).map(|machine| Arc::clone(machine)).ok_or_else(|| "no broker is running".to_owned())
    }
}
