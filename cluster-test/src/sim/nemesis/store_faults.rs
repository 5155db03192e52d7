//! Faults of remote storage. They have their own schedule, so they overlap with the other faults instead of
//! replacing them.

use std::time::Duration;

use super::super::random::pick;
use super::super::remote_storage::ActiveStoreFault;
use super::super::world::World;
use super::{FaultInjectionOutcome, InjectResult, Nemesis};
use crate::sim::FaultKind;

impl Nemesis {
    /// Injects the next fault of remote storage if it is due.
    pub(super) fn poll_store_faults(&mut self, world: &mut World) {
        if self.plan.store_kinds.is_empty() || world.elapsed() < self.next_store_fault_at {
            return;
        }
        self.next_store_fault_at = world.elapsed() + Duration::from_millis(self.random.range(500..3_000));
        let kind = pick(&self.random, &self.plan.store_kinds);
        let report = self.inject(world, kind);
        self.record(world, kind.name(), report);
    }

    /// Applies a fault to the requests of one broker or of all brokers.
    pub(super) fn degrade_store(&self, world: &World, kind: FaultKind) -> InjectResult {
        let machine = (self.random.range(0..2) == 0).then(|| self.pick_running_broker(world)).transpose()?;
        let duration = Duration::from_millis(self.random.range(200..3_000));
        let broker = machine.as_ref().map(|machine| machine.id);
        let fault = ActiveStoreFault { kind, broker, ends_at: world.elapsed() + duration };
        world.monitor.bucket().state().faults.push(fault);
        let target = machine.as_ref().map_or("all", |machine| machine.name.as_str());
        Ok(FaultInjectionOutcome::injected(target, format!("for {duration:?}")))
    }
}
