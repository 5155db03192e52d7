//! The cluster monitor: receives the probe events of every broker, checks them against the invariants, and
//! fires the traps of targeted faults.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use disk::faulty::{FaultAction, FaultyDisk};
use engine::runtime::{BrokerEventReporter, InternalBrokerEvent};
use raft_store::WalEvent;

use super::fault_kinds::FaultKind;
use super::fault_trigger_points::FaultTriggerPoint;
use super::raft_log_end_tracker::LogEndTracker;
use super::remote_storage::{RemoteLogState, SimBucket};
use super::sim_cluster::SimCluster;
use super::trace::{SimClock, Trace};
use super::transfer_meter::TransferMeter;
use crate::invariant::{InvariantChecker, ObservedEvent};

/// The fault applied to the broker that triggers a trap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TargetedFaultAction {
    /// The broker process is killed.
    Kill,
    /// The broker's machine loses power.
    PowerOff,
    /// The broker is partitioned from the other brokers. Clients can still reach it.
    Isolate,
    /// The broker and all clients are partitioned from the other brokers.
    IsolateWithClients,
}

/// A pending targeted fault, which fires when a broker reaches a trigger point.
#[derive(Debug, Clone)]
pub(super) struct PendingTargetedFault {
    pub(super) kind: FaultKind,
    pub(super) trigger_point: FaultTriggerPoint,
    /// Number of occurrences of the trigger point to skip before firing.
    pub(super) skips: u64,
    pub(super) action: TargetedFaultAction,
}

/// A trap that was triggered.
#[derive(Debug, Clone)]
pub(super) struct TriggeredTargetedFault {
    pub(super) broker: u32,
    pub(super) trap: PendingTargetedFault,
    /// The event that triggered the trap, formatted for display.
    pub(super) event: String,
}

/// Observes the probe events of all brokers in a cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct ProbeEventMonitor(Arc<MonitorInner>);

#[derive(Debug)]
struct MonitorInner {
    cluster: SimCluster,
    clock: SimClock,
    trace: Trace,
    bucket: SimBucket,
    state: Mutex<MonitorState>,
}

#[derive(Debug, Default)]
struct MonitorState {
    invariants: InvariantChecker,
    violation: Option<String>,
    /// True once the run breaks the invariants on purpose.
    is_stopped: bool,
    /// The number of new entries that each broker has made durable.
    stored_entries: BTreeMap<u32, u64>,
    /// Brokers whose durable data has been corrupted.
    corrupted_brokers: BTreeSet<u32>,
    /// The WAL file of the newest durable entry, by broker.
    wal_files: BTreeMap<u32, u64>,
    /// For each Raft group, the brokers that have led it or applied one of its entries.
    brokers_by_group: BTreeMap<u64, BTreeSet<u32>>,
    /// The number of elections that were won in each Raft group that has had a leader.
    elections: BTreeMap<u64, u64>,
    /// The broker that most recently became the leader of the metadata group.
    metadata_leader: Option<u32>,
    log_ends: LogEndTracker,
    traps: Vec<PendingTargetedFault>,
    triggered: Vec<TriggeredTargetedFault>,
}

impl ProbeEventMonitor {
    pub(super) fn new(cluster: SimCluster, clock: SimClock, trace: Trace) -> Self {
        let bucket = SimBucket::new(clock.clone(), trace.clone());
        Self(Arc::new(MonitorInner { cluster, clock, trace, bucket, state: Mutex::default() }))
    }

    /// Returns the cluster's bucket, which stays empty without tiered storage.
    pub(super) fn bucket(&self) -> &SimBucket {
        &self.0.bucket
    }

    fn state(&self) -> MutexGuard<'_, MonitorState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates the probe for one boot of a broker.
    pub(super) fn probe(&self, broker: u32, boot_number: u64, meter: TransferMeter) -> BrokerEventReporter {
        let monitor = self.clone();
        BrokerEventReporter::new(move |event| {
            meter.observe(event);
            monitor.on_event(broker, boot_number, meter.disk(), event);
        })
    }

    fn on_event(&self, broker: u32, boot_number: u64, disk: &FaultyDisk, event: &InternalBrokerEvent) {
        if self.state().is_stopped {
            return;
        }
        if let InternalBrokerEvent::RemoteLogApplied { replica, index, log_start, local_start, remote } =
            event
        {
            let state = RemoteLogState::new(*log_start, *local_start, remote.segments());
            let Some(point) = self.bucket().state().checker.on_applied(replica.group, *index, &state) else {
                return;
            };
            let change = format!("{replica}: {state}");
            self.0.trace.record(format_args!("{} {change}", self.0.cluster.host_name(broker)));
            return self.on_trigger_point(broker, disk, point, &change);
        }
        let time = Duration::from_nanos(self.0.clock.now_ns());
        let mut state = self.state();
        if let InternalBrokerEvent::Wal(WalEvent::Deleted { owner }) = event
            && self.bucket().state().checker.is_group_deleted(owner.group)
        {
            state.invariants.on_topic_deleted(owner.group);
        }
        let disk_intact = !state.corrupted_brokers.contains(&broker);
        let result =
            state.invariants.observe(&ObservedEvent { broker, boot_number, time, disk_intact, event });
        if let (Err(message), None) = (result, &state.violation) {
            state.violation = Some(message);
        }
        if let InternalBrokerEvent::Wal(WalEvent::EntryDurable { file, relocated, .. }) = event {
            *state.stored_entries.entry(broker).or_default() += u64::from(!relocated);
            state.wal_files.insert(broker, *file);
        }
        if let InternalBrokerEvent::BecameLeader { replica, .. }
        | InternalBrokerEvent::Applied { replica, .. } = event
        {
            state.brokers_by_group.entry(replica.group).or_default().insert(broker);
        }
        if let InternalBrokerEvent::BecameLeader { replica, .. } = event {
            *state.elections.entry(replica.group).or_default() += 1;
            if replica.group == 0 {
                state.metadata_leader = Some(broker);
            }
        }
        if is_traced(event) {
            self.0.trace.record(format_args!("{} {event:?}", self.0.cluster.host_name(broker)));
        }
        let trigger_points = state.trigger_points(event);
        state.fire_trap(broker, disk, &trigger_points, format_args!("{event:?}"));
    }

    /// Fires a trap that waits for a trigger point of tiered storage.
    pub(super) fn on_trigger_point(
        &self,
        broker: u32,
        disk: &FaultyDisk,
        point: FaultTriggerPoint,
        detail: &str,
    ) {
        self.state().fire_trap(broker, disk, &[Some(point)], format_args!("{point:?} {detail}"));
    }

    /// Makes the operations of a broker's disk fire the traps that wait for them. While no process `is_running`, the
    /// operations are those of a fault or of the operator.
    pub(super) fn watch_disk(&self, broker: u32, disk: &FaultyDisk, is_running: Arc<AtomicBool>) {
        let monitor = self.clone();
        disk.set_hook(move |operation| {
            let point = FaultTriggerPoint::from_disk_operation(operation);
            let Some(point) = point.filter(|_| is_running.load(Ordering::Relaxed)) else {
                return FaultAction::Proceed;
            };
            let event = format_args!("{point:?} {:?} {}", operation.kind, operation.path.display());
            match monitor.state().take_due_trap(broker, &[Some(point)], event) {
                Some(TargetedFaultAction::Kill | TargetedFaultAction::PowerOff) => FaultAction::PowerOff,
                _ => FaultAction::Proceed,
            }
        });
    }

    /// Returns the number of Raft groups that have had a leader.
    pub(super) fn groups_with_leader_count(&self) -> usize {
        self.state().elections.len()
    }

    /// Returns the broker that most recently became the leader of the metadata group.
    pub(super) fn metadata_leader(&self) -> Option<u32> {
        self.state().metadata_leader
    }

    /// Returns the number of elections that were won in each Raft group.
    pub(super) fn elections(&self) -> BTreeMap<u64, u64> {
        self.state().elections.clone()
    }

    /// Returns the first invariant violation, if any.
    pub(super) fn violation(&self) -> Option<String> {
        self.state().violation.clone().or_else(|| self.bucket().state().checker.violation.clone())
    }

    /// Ignores all further events.
    pub(super) fn stop_checking(&self) {
        self.state().is_stopped = true;
    }

    /// Returns the number of new entries that a broker has made durable during the run.
    pub(super) fn stored_entries(&self, broker: u32) -> u64 {
        self.state().stored_entries.get(&broker).copied().unwrap_or(0)
    }

    /// Arms a trap.
    pub(super) fn arm(&self, trap: PendingTargetedFault) {
        self.state().traps.push(trap);
    }

    /// Returns the number of armed traps.
    pub(super) fn trap_count(&self) -> usize {
        self.state().traps.len()
    }

    /// Removes every trap.
    pub(super) fn disarm(&self) {
        self.state().traps.clear();
    }

    /// Removes and returns the traps triggered since the last call.
    pub(super) fn take_triggered(&self) -> Vec<TriggeredTargetedFault> {
        std::mem::take(&mut self.state().triggered)
    }

    /// Returns the number of the WAL file that contains a broker's newest durable entry.
    pub(super) fn newest_wal_file(&self, broker: u32) -> Option<u64> {
        self.state().wal_files.get(&broker).copied()
    }

    /// Records that a broker's durable data was corrupted.
    pub(super) fn on_disk_corrupted(&self, broker: u32) {
        self.state().corrupted_brokers.insert(broker);
    }

    /// Returns true if some Raft group has state only on this broker.
    pub(super) fn has_only_replica(&self, broker: u32) -> bool {
        self.state().brokers_by_group.values().any(|brokers| brokers.len() == 1 && brokers.contains(&broker))
    }

    /// Records that a broker's disk was wiped. The empty disk counts as intact again.
    pub(super) fn on_disk_wiped(&self, broker: u32) {
        let mut state = self.state();
        state.brokers_by_group.values_mut().for_each(|brokers| _ = brokers.remove(&broker));
        state.corrupted_brokers.remove(&broker);
        state.invariants.on_disk_wiped(broker);
    }
}

impl MonitorState {
    fn trigger_points(&mut self, event: &InternalBrokerEvent) -> [Option<FaultTriggerPoint>; 3] {
        let log_end_point = self.log_ends.observe(event);
        let overwritten = log_end_point
            .filter(|trigger_point| *trigger_point == FaultTriggerPoint::Shortened)
            .map(|_| FaultTriggerPoint::Overwritten);
        [FaultTriggerPoint::from_event(event), log_end_point, overwritten]
    }

    fn fire_trap(
        &mut self,
        broker: u32,
        disk: &FaultyDisk,
        trigger_points: &[Option<FaultTriggerPoint>],
        event: fmt::Arguments<'_>,
    ) {
        if let Some(TargetedFaultAction::Kill | TargetedFaultAction::PowerOff) =
            self.take_due_trap(broker, trigger_points, event)
        {
            // Power off the disk immediately, so that none of the broker's later writes take effect.
            disk.power_off();
        }
    }

    /// Marks the first trap that is due as triggered, and returns its action.
    fn take_due_trap(
        &mut self,
        broker: u32,
        trigger_points: &[Option<FaultTriggerPoint>],
        event: fmt::Arguments<'_>,
    ) -> Option<TargetedFaultAction> {
        // Fire only one trap at a time, because the next trigger point may be a consequence of the first
        // fault.
        if !self.triggered.is_empty() {
            return None;
        }
        let mut due_index = None;
        for (index, trap) in self.traps.iter_mut().enumerate() {
            if !trigger_points.contains(&Some(trap.trigger_point)) {
                continue;
            }
            match trap.skips.checked_sub(1) {
                Some(remaining) => trap.skips = remaining,
                None => due_index = due_index.or(Some(index)),
            }
        }
        let trap = self.traps.remove(due_index?);
        let action = trap.action;
        self.triggered.push(TriggeredTargetedFault { broker, trap, event: event.to_string() });
        Some(action)
    }
}

/// Returns true if the event is infrequent enough to be recorded in the trace.
fn is_traced(event: &InternalBrokerEvent) -> bool {
    matches!(
        event,
        InternalBrokerEvent::BecameLeader { .. }
            | InternalBrokerEvent::Opened { .. }
            | InternalBrokerEvent::DataLost { .. }
            | InternalBrokerEvent::DamageFound { .. }
            | InternalBrokerEvent::Installing { .. }
            | InternalBrokerEvent::Installed { .. }
            | InternalBrokerEvent::TransferStarted { .. }
            | InternalBrokerEvent::TransferDone { .. }
    )
}

#[cfg(test)]
mod tests {
    use raft_store::GroupReplicaId;

    use super::*;

    #[test]
    fn trap_skips_configured_occurrences_and_fires_once() {
        let clock = SimClock::default();
        let monitor = ProbeEventMonitor::new(SimCluster::Original, clock.clone(), Trace::new(clock, false));
        let disk = FaultyDisk::without_crashes();
        monitor.arm(PendingTargetedFault {
            kind: FaultKind::AtVote,
            trigger_point: FaultTriggerPoint::Elected,
            skips: 1,
            action: TargetedFaultAction::Isolate,
        });
        let became_leader = |term| InternalBrokerEvent::BecameLeader {
            replica: GroupReplicaId { group: 1, replica: 1 },
            term,
        };
        let probe = |term| monitor.on_event(1, 1, &disk, &became_leader(term));
        probe(1);
        assert!(monitor.take_triggered().is_empty());
        probe(2);
        probe(3);
        assert_eq!(
            monitor.take_triggered().iter().map(|triggered| triggered.broker).collect::<Vec<_>>(),
            [1]
        );
        assert_eq!(monitor.trap_count(), 0);
    }

    #[test]
    fn first_invariant_violation_is_retained() {
        let clock = SimClock::default();
        let monitor = ProbeEventMonitor::new(SimCluster::Original, clock.clone(), Trace::new(clock, false));
        let disk = FaultyDisk::without_crashes();
        for replica in [1, 2, 3] {
            let group_replica = GroupReplicaId { group: 1, replica };
            monitor.on_event(
                1,
                1,
                &disk,
                &InternalBrokerEvent::BecameLeader { replica: group_replica, term: 2 },
            );
        }
        let violation = monitor.violation().expect("two leaders in one term should be a violation");
        assert!(violation.contains("election-safety: broker 1: replicas 1 and 2"), "{violation}");
    }
}
