//! Injects the fault of the liveness phase.

use std::fmt;
use std::time::Duration;

use disk::faulty::{FaultAction, OpKind};
use engine::raft::MAX_ROUND_TRIP;
use engine::runtime::Random;

use super::fault::LastingFault;
use crate::sim::broker_machine::SimBrokerMachine;
use crate::sim::nemesis::free_disk_space;
use crate::sim::random::pick;
use crate::sim::world::{LATENCY_MAX, LATENCY_MIN, World};

/// An intermittent fault is active for this long, and then absent for as long.
const INTERMITTENT_MS: u64 = 2_000;
/// The minimum retransmission timeout of TCP on Linux.
const RETRANSMISSION_MS: u64 = 200;

/// One lasting fault and the brokers that have it.
pub(super) struct LastingFaultNemesis {
    pub(super) fault: LastingFault,
    pub(super) is_intermittent: bool,
    victims: Vec<u32>,
    /// Selects the higher latency of a slow disk or link, and the inbound direction of a one-way link.
    is_second_variant: bool,
    is_active: bool,
    random: Random,
    /// When the current stall of a lossy link ends and when the next one begins, in milliseconds of the fault.
    stall_ms: (u64, u64),
}

impl LastingFaultNemesis {
    /// Selects one of `faults` for the largest minority, which includes the metadata leader in half of the seeds.
    pub(super) fn new(world: &World, faults: &[LastingFault]) -> Self {
        let (random, nodes) = (Random::from_seed(world.plan.derive_seed(0x11FE, 0)), world.plan.nodes);
        let first = world.monitor.metadata_leader().unwrap_or(1) + pick(&random, &[0, 1]);
        let (is_intermittent, is_second_variant) = (random.range(0..3) == 0, random.range(0..2) == 0);
        let fault = pick(&random, faults);
        let count = if fault.hits_all_brokers() { nodes } else { nodes / 2 };
        let victims = (first..first + count).map(|id| (id - 1) % nodes + 1).collect();
        Self {
            fault,
            is_intermittent,
            victims,
            is_second_variant,
            is_active: false,
            random,
            stall_ms: (0, 0),
        }
    }

    /// Brings the fault into the state that it has `elapsed` after its start.
    pub(super) fn poll(&mut self, world: &World, elapsed: Duration) {
        let ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let is_due = match self.fault {
            LastingFault::Starved => ms % 450 < 400,
            LastingFault::LossyLinks => {
                if ms >= self.stall_ms.1 {
                    let end = ms + RETRANSMISSION_MS * pick(&self.random, &[1, 1, 1, 3]);
                    self.stall_ms = (end, end + self.random.range(10..100));
                }
                ms < self.stall_ms.0
            }
            _ => true,
        };
        self.set_active(world, is_due && (!self.is_intermittent || (ms / INTERMITTENT_MS).is_multiple_of(2)));
    }

    /// Ends the fault. A broker distrusts a disk with read errors for minutes, so an operator restarts it.
    pub(super) fn heal(mut self, world: &mut World) {
        self.set_active(world, false);
        if self.fault == LastingFault::UnreadableDisk {
            self.victims.iter().for_each(|id| world.start(&world.machine(*id)));
        }
    }

    fn set_active(&mut self, world: &World, is_active: bool) {
        let has_changed = std::mem::replace(&mut self.is_active, is_active) != is_active;
        for victim in self.victims.iter().map(|id| world.machine(*id)) {
            if (is_active || has_changed) && self.fault == LastingFault::UnreadableDisk {
                // The broker may report damage, and may exit after each restart, including one in the fault's last step.
                victim.state().disk_faulted = true;
                world.monitor.on_disk_corrupted(victim.id);
            }
            if has_changed {
                self.update_machine(&victim);
                for peer in world.machines.iter().filter(|peer| peer.id != victim.id) {
                    self.update_link(world, &victim.name, &peer.name);
                }
            }
        }
    }

    fn update_machine(&self, machine: &SimBrokerMachine) {
        let disk = &machine.disk;
        match (self.fault, self.is_active) {
            (LastingFault::SlowDisk, true) if self.is_second_variant => {
                disk.set_sync_latency(Duration::from_secs(1))
            }
            (LastingFault::SlowDisk | LastingFault::AllDisksSlow, is_active) => {
                disk.set_sync_latency(Duration::from_millis(100) * u32::from(is_active))
            }
            (LastingFault::HungDisk, is_active) => machine.disk_pause.set_paused(is_active),
            (LastingFault::Starved, is_active) => machine.process_pause.set_paused(is_active),
            (LastingFault::FullDisk, true) => {
                machine.set_disk_full(true);
                disk.set_capacity(disk.bytes_used());
            }
            (LastingFault::FullDisk, false) => free_disk_space(machine),
            (LastingFault::UnreadableDisk, true) => {
                disk.set_hook(
                    |op| if op.kind == OpKind::Read { FaultAction::Fail } else { FaultAction::Proceed },
                )
            }
            (LastingFault::UnreadableDisk, false) => disk.clear_hook(),
            _ => {}
        }
    }

    fn update_link(&self, world: &World, victim: &str, peer: &str) {
        let (from, to) = if self.is_second_variant { (peer, victim) } else { (victim, peer) };
        let sim = &world.sim;
        match (self.fault, self.is_active) {
            (LastingFault::SlowLinks, true) => sim.set_link_latency(
                from,
                to,
                Duration::from_millis(if self.is_second_variant { 300 } else { 100 }),
            ),
            (LastingFault::AllLinksSlow, true) => sim.set_link_latency(from, to, MAX_ROUND_TRIP / 2),
            (LastingFault::SlowLinks | LastingFault::AllLinksSlow, false) => {
                sim.set_link_latency(from, to, LATENCY_MIN);
                sim.set_link_max_message_latency(from, to, LATENCY_MAX);
            }
            (LastingFault::LossyLinks, true) => sim.hold(from, to),
            (LastingFault::LossyLinks, false) => sim.release(from, to),
            (LastingFault::OneWayLinks, true) => sim.partition_oneway(from, to),
            (LastingFault::OneWayLinks, false) => sim.repair_oneway(from, to),
            _ => {}
        }
    }
}

impl fmt::Display for LastingFaultNemesis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pattern = if self.is_intermittent { "intermittent" } else { "permanent" };
        let variant = 1 + u8::from(self.is_second_variant);
        write!(f, "{pattern} {} (variant {variant}) on brokers {:?}", self.fault.name(), self.victims)
    }
}
