//! Targeted faults: traps that fire on the first broker to reach a chosen trigger point.

use super::super::broker_machine::BrokerPhase;
use super::super::fault_trigger_points::FaultTriggerPoint;
use super::super::probe_event_monitor::{PendingTargetedFault, TargetedFaultAction, TriggeredTargetedFault};
use super::super::random::pick;
use super::super::world::{CrashKind, World};
use super::network::links_between;
use super::{FaultFollowUpAction, FaultInjectionOutcome, InjectResult, Nemesis};
use crate::sim::FaultKind;

/// The actions that a trap can take. Power loss is listed twice to make it twice as likely.
const TRAP_ACTIONS: &[TargetedFaultAction] = &[
    TargetedFaultAction::Kill,
    TargetedFaultAction::PowerOff,
    TargetedFaultAction::PowerOff,
    TargetedFaultAction::Isolate,
    TargetedFaultAction::IsolateWithClients,
];

/// Maximum number of armed traps. The limit applies to the total rather than per kind, because some trigger
/// points are never reached.
const MAX_TRAPS: usize = 6;
/// Upper bounds on the number of occurrences that a trap skips: one for rare trigger points, and one for
/// per-entry trigger points, which occur hundreds of times per second.
const MAX_SKIPS: u64 = 4;
const MAX_ENTRY_SKIPS: u64 = 120;
/// A step of a cleanup has about this many disk operations.
const MAX_CLEANUP_SKIPS: u64 = 16;

impl Nemesis {
    /// Arms a trap for one of the trigger points of `kind`. Always returns `Err`, because the fault is only
    /// recorded as injected when the trap fires.
    pub(super) fn arm_trap(&mut self, world: &World, kind: FaultKind) -> InjectResult {
        if world.monitor.trap_count() >= MAX_TRAPS {
            return Err("too many traps are already armed".to_owned());
        }
        let (trigger_points, skips): (&[FaultTriggerPoint], u64) = match kind {
            FaultKind::AtVote => (
                &[FaultTriggerPoint::Voted, FaultTriggerPoint::PersistingVote, FaultTriggerPoint::Elected],
                MAX_SKIPS,
            ),
            FaultKind::AtWrite => (
                &[FaultTriggerPoint::EntryDurable, FaultTriggerPoint::Committed, FaultTriggerPoint::Applied],
                MAX_ENTRY_SKIPS,
            ),
            FaultKind::AtRelease => (
                &[
                    FaultTriggerPoint::Checkpointed,
                    FaultTriggerPoint::Purged,
                    FaultTriggerPoint::Truncated,
                    FaultTriggerPoint::Overwritten,
                ],
                MAX_SKIPS,
            ),
            FaultKind::AtUpload => (&FaultTriggerPoint::TIERED, MAX_SKIPS),
            FaultKind::AtCleanup => (&FaultTriggerPoint::CLEANUP, MAX_CLEANUP_SKIPS),
            FaultKind::AtCreate => (&[FaultTriggerPoint::ReplicaCreated], MAX_SKIPS),
            FaultKind::AtInstall => (
                &[
                    FaultTriggerPoint::RangeDownloaded,
                    FaultTriggerPoint::SegmentDownloaded,
                    FaultTriggerPoint::InstallingSnapshot,
                    FaultTriggerPoint::SnapshotInstalled,
                ],
                1,
            ),
            _ => (&[FaultTriggerPoint::TransferStarted, FaultTriggerPoint::TransferCompleted], 1),
        };
        let trigger_point = pick(&self.random, trigger_points);
        let action = pick(&self.random, TRAP_ACTIONS);
        let skips = self.random.range(0..skips);
        world.monitor.arm(PendingTargetedFault { kind, trigger_point, skips, action });
        Err(format!("trap armed at {trigger_point:?}, skipping {skips} occurrences, action {action:?}"))
    }

    /// Partitions one broker and all clients from the other brokers, and arms a trap for when that broker
    /// truncates the entries it wrote during the partition. No client writes to the other brokers meanwhile,
    /// so its log ends up shorter than before.
    pub(super) fn isolate_until_truncation(&mut self, world: &World) -> InjectResult {
        self.ensure_no_network_fault()?;
        if world.monitor.trap_count() >= MAX_TRAPS {
            return Err("too many traps are already armed".to_owned());
        }
        let machine = self.pick_running_broker(world)?;
        let action = pick(&self.random, &[TargetedFaultAction::Kill, TargetedFaultAction::PowerOff]);
        world.monitor.arm(PendingTargetedFault {
            kind: FaultKind::AtTruncate,
            trigger_point: FaultTriggerPoint::Shortened,
            skips: 0,
            action,
        });
        let mut side = vec![machine.name.clone()];
        side.extend(world.clients.iter().cloned());
        let detail =
            self.cut_links(world, links_between(&side, &Self::other_hosts(world, &machine.name, false)));
        Ok(FaultInjectionOutcome::injected(
            &machine.name,
            format!("isolated with the clients {detail}, then {action:?}"),
        ))
    }

    /// Applies the faults of all traps that have fired since the last call.
    pub(super) fn apply_triggered_traps(&mut self, world: &mut World) {
        for TriggeredTargetedFault { broker, trap, event } in world.monitor.take_triggered() {
            let machine = world.machine(broker);
            let crash_kind = match trap.action {
                TargetedFaultAction::Kill => CrashKind::Kill,
                TargetedFaultAction::PowerOff => CrashKind::PowerLoss,
                TargetedFaultAction::Isolate | TargetedFaultAction::IsolateWithClients => {
                    let report = self.isolate_for_trap(world, &machine.name, &trap, &event);
                    self.record(world, trap.kind.name(), report);
                    continue;
                }
            };
            if machine.phase() == BrokerPhase::Down {
                continue;
            }
            world.crash(&machine, crash_kind);
            let detail = self.schedule_undo(world, 20..3_000, FaultFollowUpAction::StartBroker(broker));
            let report =
                FaultInjectionOutcome::injected(&machine.name, format!("{crash_kind:?} {detail} at {event}"));
            self.record(world, trap.kind.name(), report);
        }
    }

    /// Temporarily partitions a broker from the other brokers after it triggered a trap.
    fn isolate_for_trap(
        &mut self,
        world: &World,
        name: &str,
        trap: &PendingTargetedFault,
        event: &str,
    ) -> FaultInjectionOutcome {
        if let Err(reason) = self.ensure_no_network_fault() {
            return FaultInjectionOutcome::skipped(reason);
        }
        let others = Self::other_hosts(world, name, false);
        let mut side = vec![name.to_owned()];
        if trap.action == TargetedFaultAction::IsolateWithClients {
            side.extend(world.clients.iter().cloned());
        }
        let detail = self.cut_links(world, links_between(&side, &others));
        FaultInjectionOutcome::injected(name, format!("isolated from brokers {detail} at {event}"))
    }
}
