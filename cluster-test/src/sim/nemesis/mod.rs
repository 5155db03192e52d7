//! The nemesis, which injects random faults derived from the seed. A fault starts between two ticks and is
//! reverted when its duration has elapsed.
//!
//! The outcome of every fault is recorded in the history. **Rules:** durable data is destroyed on only one
//! broker, the plan's victim; other faults may affect any number of brokers. [`Nemesis::heal`] reverts
//! everything, including added latency and scheduled disk errors, and starts every broker.

mod damage_scenario;
mod disk_copy_faults;
mod disk_faults;
mod disk_helpers;
mod machine_faults;
mod network;
mod rollback_scenarios;
mod snapshot_rollback;
mod store_faults;
mod trigger_point_faults;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(super) use damage_scenario::run_damage_scenario;
use disk_helpers::{DiskCopyState, SnapshotRollback};
pub(super) use disk_helpers::{DiskImage, free_disk_space, wipe_disk};
use engine::runtime::Random;
pub(super) use rollback_scenarios::run_rollback_scenario;
use verify::history::{FaultOutcome, HistoryRecorder};

use super::broker_machine::{BrokerPhase, ExitReason, SimBrokerMachine};
use super::fault_kinds::FaultKind;
use super::plan::FaultPlan;
use super::random::pick;
use super::reassignments::ReassignmentAction;
use super::simulated_operator::{SimulatedAdminOperation, SimulatedOperator};
use super::world::{CrashKind, LATENCY_MAX, World};

/// The faults injected during cluster bootstrap. Their mean interval is short, because bootstrap takes only
/// tens of milliseconds.
const BOOTSTRAP_FAULTS: &[FaultKind] = &[
    FaultKind::Kill,
    FaultKind::PowerOne,
    FaultKind::Isolate,
    FaultKind::Split,
    FaultKind::Hold,
    FaultKind::SlowLink,
    FaultKind::SlowDisk,
];
const BOOTSTRAP_FAULT_INTERVAL: Duration = Duration::from_millis(100);

/// The outcome of an attempt to inject a fault, as recorded in the history.
#[derive(Debug)]
struct FaultInjectionOutcome {
    outcome: FaultOutcome,
    target: String,
    detail: String,
}

/// The result of injecting a fault. The error is the reason why the fault was skipped.
type InjectResult = Result<FaultInjectionOutcome, String>;

impl FaultInjectionOutcome {
    fn injected(target: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { outcome: FaultOutcome::Installed, target: target.into(), detail: detail.into() }
    }

    fn skipped(reason: impl Into<String>) -> Self {
        Self { outcome: FaultOutcome::Skipped, target: String::new(), detail: reason.into() }
    }
}

/// A scheduled action that reverts a fault or continues it with its next step.
#[derive(Debug)]
enum FaultFollowUpAction {
    /// Starts a broker that is down.
    StartBroker(u32),
    /// Restores these directed links.
    RepairLinks(Vec<(String, String)>),
    /// Delivers the packets that were held on these links.
    ReleasePackets(Vec<(String, String)>),
    /// Restores the normal latency of these links.
    RestoreLinkLatency(Vec<(String, String)>),
    /// Restores the normal latency of a broker's disk.
    RestoreDiskLatency(u32),
    /// Frees space on a broker's disk.
    FreeDiskSpace(u32),
    /// Cuts the power of a machine that had a disk fault scheduled for a future operation, whether or not
    /// that operation was reached.
    PowerCycle(u32),
    /// Replaces a broker's disk with its saved copy.
    RollBackDisk(u32),
    /// Starts a cloned cluster from the saved copies of all disks.
    StartClone,
}

/// Injects and reverts faults.
#[derive(Debug)]
pub(super) struct Nemesis {
    random: Random,
    plan: FaultPlan,
    recorder: HistoryRecorder,
    operator: Arc<SimulatedOperator>,
    next_fault_at: Duration,
    next_store_fault_at: Duration,
    scheduled: BTreeMap<(Duration, u64), FaultFollowUpAction>,
    undo_sequence: u64,
    /// True while links are cut or held. Only one such fault is active at a time.
    network_fault_active: bool,
    /// When the last fault that cut or held links ended.
    network_healed_at: Duration,
    /// True while links are slow.
    links_slow: bool,
    /// Brokers whose restart is already scheduled.
    pending_starts: BTreeSet<u32>,
    /// True once the victim's disk has been corrupted. The victim may then need an empty disk to start again.
    victim_corrupted: bool,
    /// The state of the saved copy of the victim's disk.
    victim_copy: DiskCopyState,
    /// The rollback to a recent snapshot that is in progress.
    snapshot_rollback: Option<SnapshotRollback>,
    /// Saved copies of all disks for a cloned cluster, ordered by broker ID.
    clone_images: Vec<DiskImage>,
    injected_count: u64,
    /// Violations found by the nemesis, such as a broker that exited although its disk was intact.
    pub(super) violations: Vec<String>,
}

impl Nemesis {
    /// Creates a nemesis that follows the fault plan of `world`.
    pub(super) fn new(world: &World, recorder: HistoryRecorder, operator: Arc<SimulatedOperator>) -> Self {
        Self {
            random: Random::from_seed(world.plan.derive_seed(0xBAD, 0)),
            plan: world.plan.faults.clone(),
            recorder,
            operator,
            next_fault_at: Duration::ZERO,
            next_store_fault_at: Duration::ZERO,
            scheduled: BTreeMap::new(),
            undo_sequence: 0,
            network_fault_active: false,
            network_healed_at: Duration::ZERO,
            links_slow: false,
            pending_starts: BTreeSet::new(),
            victim_corrupted: false,
            victim_copy: DiskCopyState::Absent,
            snapshot_rollback: None,
            clone_images: Vec::new(),
            injected_count: 0,
            violations: Vec::new(),
        }
    }

    /// Returns the number of faults that have taken effect so far.
    pub(super) fn injected_count(&self) -> u64 {
        self.injected_count + self.operator.succeeded.load(Ordering::Relaxed)
    }

    /// Performs all work that is due: reverts expired faults, restarts brokers that exited, and injects the
    /// next fault.
    pub(super) fn poll(&mut self, world: &mut World) {
        if self.snapshot_rollback.is_some() {
            return self.poll_active_faults(world);
        }
        let mean_interval = self.plan.mean_interval;
        self.poll_with(world, mean_interval, Self::choose_fault);
        self.poll_store_faults(world);
    }

    /// Like [`Nemesis::poll`], but for the bootstrap phase. Injects only faults that bootstrap must survive.
    pub(super) fn poll_during_bootstrap(&mut self, world: &mut World) {
        self.poll_with(world, BOOTSTRAP_FAULT_INTERVAL, |nemesis| {
            Some(pick(&nemesis.random, BOOTSTRAP_FAULTS))
        });
    }

    fn poll_with(
        &mut self,
        world: &mut World,
        mean_interval: Duration,
        choose_fault: fn(&Self) -> Option<FaultKind>,
    ) {
        self.poll_active_faults(world);
        if world.elapsed() < self.next_fault_at {
            return;
        }
        let mean_ms = u64::try_from(mean_interval.as_millis()).unwrap_or(u64::MAX);
        self.next_fault_at =
            world.elapsed() + Duration::from_millis(self.random.range(mean_ms / 4..mean_ms * 2));
        let Some(kind) = choose_fault(self) else { return };
        let report = self.inject(world, kind);
        self.record(world, kind.name(), report);
    }

    /// Like [`Nemesis::poll`], but does not inject new faults.
    pub(super) fn poll_active_faults(&mut self, world: &mut World) {
        self.apply_triggered_traps(world);
        while let Some(entry) = self.scheduled.first_entry() {
            if entry.key().0 > world.elapsed() {
                break;
            }
            let action = entry.remove();
            self.run_undo(world, action);
        }
        for machine in world.machines.clone() {
            if let BrokerPhase::Exited(exit) = machine.phase() {
                self.handle_exit(world, &machine, &exit);
            }
        }
        self.poll_snapshot_rollback(world);
        self.check_clones(world);
    }

    /// Reverts all faults and starts every broker.
    pub(super) fn heal(&mut self, world: &mut World) {
        world.monitor.disarm();
        world.monitor.bucket().state().faults.clear();
        if matches!(self.victim_copy, DiskCopyState::Saved(_)) {
            self.victim_copy = DiskCopyState::Absent;
        }
        self.snapshot_rollback.take_if(|step| !matches!(step, SnapshotRollback::RolledBack { .. }));
        self.clone_images.clear();
        self.apply_triggered_traps(world);
        while let Some(((_, _), action)) = self.scheduled.pop_first() {
            self.run_undo(world, action);
        }
        for machine in world.machines.clone() {
            disk_helpers::clear_disk_faults(&machine);
            machine.set_skew(0);
            if matches!(machine.phase(), BrokerPhase::Down | BrokerPhase::Exited(_)) {
                self.run_undo(world, FaultFollowUpAction::StartBroker(machine.id));
            }
        }
        self.record(world, "heal", FaultInjectionOutcome::injected("all", ""));
    }

    fn choose_fault(&self) -> Option<FaultKind> {
        let total: u64 = self.plan.kinds.values().sum();
        if total == 0 {
            return None;
        }
        let mut roll = self.random.range(0..total);
        for (kind, weight) in &self.plan.kinds {
            if roll < *weight {
                return Some(*kind);
            }
            roll -= weight;
        }
        None
    }

    fn inject(&mut self, world: &mut World, kind: FaultKind) -> FaultInjectionOutcome {
        match kind {
            FaultKind::Kill => self.crash_one(world, CrashKind::Kill),
            FaultKind::KillMany => self.kill_many(world),
            FaultKind::PowerOne => self.crash_one(world, CrashKind::PowerLoss),
            FaultKind::PowerAll => self.power_off_all(world),
            FaultKind::PowerMidWrite => self.power_off_mid_write(world),
            FaultKind::Restart => self.restart(world),
            FaultKind::Isolate => self.isolate(world),
            FaultKind::Split => self.split(world),
            FaultKind::CutPair => self.cut_pair(world),
            FaultKind::OneWay => self.cut_one_way(world),
            FaultKind::Hold => self.hold_packets(world),
            FaultKind::SlowLink => self.slow_link(world),
            FaultKind::LateBeats => self.delay_heartbeats(world),
            FaultKind::SlowDisk => self.slow_disk(world),
            FaultKind::ClockJump => self.clock_jump(world),
            FaultKind::FsyncError => self.fsync_error(world),
            FaultKind::WriteError => self.write_error(world),
            FaultKind::DiskFull => self.disk_full(world),
            FaultKind::BitRot => self.bit_rot(world),
            FaultKind::WalRot => self.wal_rot(world),
            FaultKind::LostFile => self.lose_file(world),
            FaultKind::DiskSnapshot => self.take_disk_snapshot(world),
            FaultKind::Wipe => self.wipe(world),
            FaultKind::OldCopy => self.save_disk_for_rollback(world),
            FaultKind::CopyBeside => self.save_disks_for_clone(world),
            FaultKind::Transfer => {
                let to = u32::try_from(self.random.range(1..u64::from(world.plan.nodes) + 1)).unwrap_or(1);
                let partitions = u64::from(world.plan.workload.partitions);
                let partition = u32::try_from(self.random.range(0..partitions)).unwrap_or(0);
                self.operator.submit(SimulatedAdminOperation::TransferLeader { partition, to })
            }
            FaultKind::CreateTopic => self.operator.submit(SimulatedAdminOperation::CreateTopic),
            FaultKind::Compact => self.operator.submit(SimulatedAdminOperation::Compact),
            FaultKind::RotateKeys => self.operator.submit(SimulatedAdminOperation::RotateKeys),
            FaultKind::Orders => {
                let mut report = self.operator.submit(SimulatedAdminOperation::Reassign(
                    ReassignmentAction::generate(&self.random, &world.plan),
                ));
                for _ in 0..self.random.range(0..4) {
                    report = self.operator.submit(SimulatedAdminOperation::Reassign(
                        ReassignmentAction::generate(&self.random, &world.plan),
                    ));
                }
                report
            }
            FaultKind::AtVote
            | FaultKind::AtWrite
            | FaultKind::AtRelease
            | FaultKind::AtInstall
            | FaultKind::AtTransfer
            | FaultKind::AtUpload
            | FaultKind::AtCleanup
            | FaultKind::AtCreate => self.arm_trap(world, kind),
            FaultKind::StoreSlow
            | FaultKind::StoreHang
            | FaultKind::StoreOutage
            | FaultKind::StoreErrors
            | FaultKind::StoreLostWrites
            | FaultKind::StoreCorruption => self.degrade_store(world, kind),
            FaultKind::UncleanRecovery => Err("it follows the final checks".to_owned()),
            FaultKind::AtTruncate => self.isolate_until_truncation(world),
        }
        .unwrap_or_else(FaultInjectionOutcome::skipped)
    }

    fn record(&mut self, world: &World, kind: &str, report: FaultInjectionOutcome) {
        let FaultInjectionOutcome { outcome, target, detail } = report;
        if outcome == FaultOutcome::Installed && kind != "heal" {
            self.injected_count += 1;
        }
        world.trace.record(format_args!("fault {kind} {outcome:?} {target} {detail}"));
        self.recorder.fault(kind, target, outcome, detail);
    }

    /// Schedules `action` after a random delay from the range `delay_ms`. Returns the delay formatted for the
    /// fault's description.
    fn schedule_undo(
        &mut self,
        world: &World,
        delay_ms: std::ops::Range<u64>,
        action: FaultFollowUpAction,
    ) -> String {
        let delay = Duration::from_millis(self.random.range(delay_ms));
        if let FaultFollowUpAction::StartBroker(id) = action {
            self.pending_starts.insert(id);
        }
        self.undo_sequence += 1;
        self.scheduled.insert((world.elapsed() + delay, self.undo_sequence), action);
        format!("for {delay:?}")
    }

    fn run_undo(&mut self, world: &mut World, action: FaultFollowUpAction) {
        match action {
            FaultFollowUpAction::StartBroker(id) => {
                self.pending_starts.remove(&id);
                let machine = world.machine(id);
                if matches!(machine.phase(), BrokerPhase::Down | BrokerPhase::Exited(_)) {
                    world.start(&machine);
                }
            }
            FaultFollowUpAction::RepairLinks(links) => {
                links.iter().for_each(|(from, to)| world.sim.repair_oneway(from.as_str(), to.as_str()));
                (self.network_fault_active, self.network_healed_at) = (false, world.elapsed());
                world.trace.record(format_args!("network links restored"));
            }
            FaultFollowUpAction::ReleasePackets(links) => {
                links.iter().for_each(|(a, b)| world.sim.release(a.as_str(), b.as_str()));
                (self.network_fault_active, self.network_healed_at) = (false, world.elapsed());
                world.trace.record(format_args!("held packets released"));
            }
            FaultFollowUpAction::RestoreLinkLatency(links) => {
                links.iter().for_each(|(a, b)| {
                    world.sim.set_link_max_message_latency(a.as_str(), b.as_str(), LATENCY_MAX)
                });
                self.links_slow = false;
                world.trace.record(format_args!("link latency restored"));
            }
            FaultFollowUpAction::RestoreDiskLatency(id) => {
                world.machine(id).disk.set_sync_latency(Duration::ZERO)
            }
            FaultFollowUpAction::RollBackDisk(id) => {
                let machine = world.machine(id);
                self.roll_back_disk(world, &machine);
            }
            FaultFollowUpAction::StartClone => self.start_clone(world),
            FaultFollowUpAction::FreeDiskSpace(id) => disk_helpers::free_disk_space(&world.machine(id)),
            FaultFollowUpAction::PowerCycle(id) => {
                let machine = world.machine(id);
                if machine.phase() != BrokerPhase::Down {
                    world.crash(&machine, CrashKind::PowerLoss);
                    self.schedule_undo(world, 100..3_000, FaultFollowUpAction::StartBroker(id));
                }
            }
        }
    }

    /// Handles a broker that exited without being killed: reports a violation if the exit was unexpected, and
    /// schedules a restart.
    fn handle_exit(&mut self, world: &mut World, machine: &Arc<SimBrokerMachine>, exit: &ExitReason) {
        let removed = self.was_removed(exit);
        let expected = removed
            || self.handle_rollback_exit(world, machine, exit)
            || machine.has_disk_fault()
            || (self.victim_corrupted && machine.id == self.plan.victim);
        match exit {
            ExitReason::Fatal(reason) | ExitReason::StartFailed(reason) if !expected => {
                let message = format!("{} exited although its disk was intact: {reason}", machine.name);
                world.trace.record(format_args!("violation: {message}"));
                self.violations.push(message);
            }
            _ => {}
        }
        // Sometimes the machine also loses power, which discards the page cache.
        let crash_kind = if self.random.range(0..3) == 0 { CrashKind::PowerLoss } else { CrashKind::Kill };
        world.crash(machine, crash_kind);
        if removed {
            disk_helpers::wipe_disk(world, machine);
            if machine.id == self.plan.victim && matches!(self.victim_copy, DiskCopyState::InUse) {
                self.victim_copy = DiskCopyState::Absent;
            }
            world.trace.record(format_args!("{} was removed and rejoins as a new broker", machine.name));
        } else if matches!(exit, ExitReason::StartFailed(_))
            && self.victim_corrupted
            && machine.id == self.plan.victim
        {
            // Replace the disk of a broker that cannot start from its files, as an operator would.
            disk_helpers::wipe_disk(world, machine);
            world.trace.record(format_args!("{} had its disk replaced with an empty one", machine.name));
        }
        if !self.pending_starts.contains(&machine.id) {
            self.schedule_undo(world, 100..2_000, FaultFollowUpAction::StartBroker(machine.id));
        }
    }

    /// Returns true if a broker exited because the operator removed it from the cluster.
    fn was_removed(&self, exit: &ExitReason) -> bool {
        self.plan.kinds.contains_key(&FaultKind::Orders)
            && matches!(exit, ExitReason::Fatal(reason) | ExitReason::StartFailed(reason) if reason.contains("was removed from the cluster"))
    }

    /// Picks a random running broker. Fails if none is running. In a large cluster, a uniform choice would
    /// almost never hit the metadata leader, so it gets a quarter of the faults.
    fn pick_running_broker(&self, world: &World) -> Result<Arc<SimBrokerMachine>, String> {
        if world.plan.is_large_cluster()
            && self.random.range(0..4) == 0
            && let Some(leader) = world.monitor.metadata_leader().map(|id| world.machine(id))
            && leader.phase() == BrokerPhase::Running
        {
            return Ok(leader);
        }
        let running: Vec<&Arc<SimBrokerMachine>> =
            world.machines.iter().filter(|machine| machine.phase() == BrokerPhase::Running).collect();
        let index = usize::try_from(self.random.range(0..running.len() as u64)).unwrap_or(0);
        running.get(index).map(|machine| Arc::clone(machine)).ok_or_else(|| "no broker is running".to_owned())
    }
}
