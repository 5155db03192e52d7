//! The cluster monitor: receives the probe events of every broker, checks them against the invariants, and
//! fires the traps of targeted faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use disk::faulty::FaultyDisk;
use engine::runtime::{Probe, ProbeEvent};
use raft_store::WalEvent;

use super::fault::FaultKind;
use super::moment::Moment;
use super::tails::Tails;
use super::trace::{SimClock, Trace};
use crate::invariant::{Invariants, Sighting};

/// The fault applied to the broker that triggers a trap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Strike {
    /// The broker process is killed.
    Kill,
    /// The broker's machine loses power.
    Power,
    /// The broker is partitioned from the other brokers. Clients can still reach it.
    Cut,
    /// The broker and all clients are partitioned from the other brokers.
    CutWithClients,
}

/// A pending targeted fault, which fires when a broker reaches a trigger point.
#[derive(Debug, Clone)]
pub(super) struct Trap {
    pub(super) kind: FaultKind,
    pub(super) moment: Moment,
    /// Number of occurrences of the trigger point to skip before firing.
    pub(super) passes: u64,
    pub(super) strike: Strike,
}

/// A trap that was triggered.
#[derive(Debug, Clone)]
pub(super) struct TriggeredTrap {
    pub(super) broker: u32,
    pub(super) trap: Trap,
    /// The event that triggered the trap, formatted for display.
    pub(super) event: String,
}

/// Observes the probe events of all brokers in a cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Watch(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    clock: SimClock,
    trace: Trace,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    invariants: Invariants,
    broken: Option<String>,
    /// Brokers whose durable data has been corrupted.
    rotten: BTreeSet<u32>,
    /// The WAL file of the newest durable entry, by broker.
    wal_files: BTreeMap<u32, u64>,
    /// For each Raft group, the brokers that have led it or applied one of its entries.
    knows: BTreeMap<u64, BTreeSet<u32>>,
    /// Raft groups that have had a leader.
    led: BTreeSet<u64>,
    tails: Tails,
    traps: Vec<Trap>,
    triggered: Vec<TriggeredTrap>,
}

impl Watch {
    pub(super) fn new(clock: SimClock, trace: Trace) -> Self {
        Self(Arc::new(Inner { clock, trace, state: Mutex::default() }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates the probe for one boot of a broker.
    pub(super) fn probe(&self, broker: u32, life: u64, disk: FaultyDisk) -> Probe {
        let watch = self.clone();
        Probe::new(move |event| watch.hear(broker, life, &disk, event))
    }

    fn hear(&self, broker: u32, life: u64, disk: &FaultyDisk, event: &ProbeEvent) {
        let at = Duration::from_nanos(self.0.clock.now_ns());
        let mut state = self.state();
        let sound = !state.rotten.contains(&broker);
        let judged = state.invariants.see(&Sighting { broker, life, at, sound, event });
        if let (Err(what), None) = (judged, &state.broken) {
            state.broken = Some(what);
        }
        if let ProbeEvent::Wal(WalEvent::EntryDurable { file, .. }) = event {
            state.wal_files.insert(broker, *file);
        }
        if let ProbeEvent::Leads { of, .. } | ProbeEvent::Applied { of, .. } = event {
            state.knows.entry(of.group).or_default().insert(broker);
        }
        if let ProbeEvent::Leads { of, .. } = event {
            state.led.insert(of.group);
        }
        if is_rare(event) {
            self.0.trace.note(format_args!("broker-{broker} {event:?}"));
        }
        let Some(triggered) = state.trigger(broker, event) else { return };
        if matches!(triggered.trap.strike, Strike::Kill | Strike::Power) {
            // Power off the disk immediately, so that none of the broker's later writes take effect.
            disk.power_off();
        }
        state.triggered.push(triggered);
    }

    /// Returns the number of Raft groups that have had a leader.
    pub(super) fn groups_led(&self) -> usize {
        self.state().led.len()
    }

    /// Returns the first invariant violation, if any.
    pub(super) fn broken(&self) -> Option<String> {
        self.state().broken.clone()
    }

    /// Arms a trap.
    pub(super) fn set(&self, trap: Trap) {
        self.state().traps.push(trap);
    }

    /// Returns the number of armed traps.
    pub(super) fn traps(&self) -> usize {
        self.state().traps.len()
    }

    /// Removes every trap.
    pub(super) fn disarm(&self) {
        self.state().traps.clear();
    }

    /// Removes and returns the traps triggered since the last call.
    pub(super) fn take_triggered(&self) -> Vec<TriggeredTrap> {
        std::mem::take(&mut self.state().triggered)
    }

    /// Returns the number of the WAL file that contains a broker's newest durable entry.
    pub(super) fn wal_file(&self, broker: u32) -> Option<u64> {
        self.state().wal_files.get(&broker).copied()
    }

    /// Records that a broker's durable data was corrupted.
    pub(super) fn rotted(&self, broker: u32) {
        self.state().rotten.insert(broker);
    }

    /// Returns true if some Raft group has state only on this broker.
    pub(super) fn is_alone(&self, broker: u32) -> bool {
        self.state().knows.values().any(|brokers| brokers.len() == 1 && brokers.contains(&broker))
    }

    /// Records that a broker's disk was wiped. The empty disk counts as intact again.
    pub(super) fn wiped(&self, broker: u32) {
        let mut state = self.state();
        state.knows.values_mut().for_each(|brokers| _ = brokers.remove(&broker));
        state.rotten.remove(&broker);
        state.invariants.wiped(broker);
    }
}

impl State {
    fn trigger(&mut self, broker: u32, event: &ProbeEvent) -> Option<TriggeredTrap> {
        let of_log = self.tails.moment(event);
        let overwritten = of_log.filter(|moment| *moment == Moment::Shortened).map(|_| Moment::Overwritten);
        let moments = [Moment::of(event), of_log, overwritten];
        // Fire only one trap at a time, because the next trigger point may be a consequence of the first
        // fault.
        if !self.triggered.is_empty() {
            return None;
        }
        let mut ripe = None;
        for (at, trap) in self.traps.iter_mut().enumerate() {
            if !moments.contains(&Some(trap.moment)) {
                continue;
            }
            match trap.passes.checked_sub(1) {
                Some(left) => trap.passes = left,
                None => ripe = ripe.or(Some(at)),
            }
        }
        let trap = self.traps.remove(ripe?);
        Some(TriggeredTrap { broker, trap, event: format!("{event:?}") })
    }
}

/// Returns true if the event is infrequent enough to be recorded in the trace.
fn is_rare(event: &ProbeEvent) -> bool {
    matches!(
        event,
        ProbeEvent::Leads { .. }
            | ProbeEvent::Opened { .. }
            | ProbeEvent::Unfit { .. }
            | ProbeEvent::Installing { .. }
            | ProbeEvent::Installed { .. }
            | ProbeEvent::TransferBegun { .. }
            | ProbeEvent::TransferDone { .. }
    )
}

#[cfg(test)]
mod tests {
    use raft_store::GroupReplica;

    use super::*;

    #[test]
    fn a_trap_lets_moments_pass_and_strikes_once() {
        let clock = SimClock::default();
        let watch = Watch::new(clock.clone(), Trace::new(clock, false));
        let disk = FaultyDisk::quiet();
        watch.set(Trap { kind: FaultKind::AtVote, moment: Moment::Elected, passes: 1, strike: Strike::Cut });
        let leads = |term| ProbeEvent::Leads { of: GroupReplica { group: 1, replica: 1 }, term };
        let probe = |term| watch.hear(1, 1, &disk, &leads(term));
        probe(1);
        assert!(watch.take_triggered().is_empty());
        probe(2);
        probe(3);
        assert_eq!(watch.take_triggered().iter().map(|triggered| triggered.broker).collect::<Vec<_>>(), [1]);
        assert_eq!(watch.traps(), 0);
    }

    #[test]
    fn the_first_broken_invariant_is_kept() {
        let clock = SimClock::default();
        let watch = Watch::new(clock.clone(), Trace::new(clock, false));
        let disk = FaultyDisk::quiet();
        for replica in [1, 2, 3] {
            let of = GroupReplica { group: 1, replica };
            watch.hear(1, 1, &disk, &ProbeEvent::Leads { of, term: 2 });
        }
        let broken = watch.broken().expect("two leaders in one term should be a violation");
        assert!(broken.contains("election-safety: broker 1: replicas 1 and 2"), "{broken}");
    }
}
