//! Targeted faults: traps that fire on the first broker to reach a chosen trigger point.

use super::super::machine::Phase;
use super::super::moment::Moment;
use super::super::plan::pick;
use super::super::watch::{Strike, Trap, TriggeredTrap};
use super::super::world::{Crash, World};
use super::network::both_ways;
use super::{Answer, Nemesis, StrikeResult, Undo};
use crate::sim::FaultKind;

/// The actions that a trap can take. Power loss is listed twice to make it twice as likely.
const STRIKES: &[Strike] = &[Strike::Kill, Strike::Power, Strike::Power, Strike::Cut, Strike::CutWithClients];

/// Maximum number of armed traps. The limit applies to the total rather than per kind, because some trigger
/// points are never reached.
const TRAPS_MAX: usize = 6;
/// Upper bounds on the number of occurrences that a trap skips: one for rare trigger points, and one for
/// per-entry trigger points, which occur hundreds of times per second.
const PASSES_MAX: u64 = 4;
const PASSES_OF_ENTRIES_MAX: u64 = 120;

impl Nemesis {
    /// Arms a trap for one of the trigger points of `kind`. Always returns `Err`, because the fault is only
    /// recorded as injected when the trap fires.
    pub(super) fn aim(&mut self, world: &World, kind: FaultKind) -> StrikeResult {
        if world.watch.traps() >= TRAPS_MAX {
            return Err("too many traps are already armed".to_owned());
        }
        let (moments, passes): (&[Moment], u64) = match kind {
            FaultKind::AtVote => (&[Moment::Voted, Moment::Voting, Moment::Elected], PASSES_MAX),
            FaultKind::AtWrite => {
                (&[Moment::Written, Moment::Committed, Moment::Applied], PASSES_OF_ENTRIES_MAX)
            }
            FaultKind::AtRelease => {
                (&[Moment::Checkpointed, Moment::Purged, Moment::Truncated, Moment::Overwritten], PASSES_MAX)
            }
            FaultKind::AtCreate => (&[Moment::Created], PASSES_MAX),
            FaultKind::AtInstall => (&[Moment::Installing, Moment::Installed], 1),
            _ => (&[Moment::HandingOver, Moment::HandedOver], 1),
        };
        let moment = pick(&self.random, moments);
        let strike = pick(&self.random, STRIKES);
        let passes = self.random.range(0..passes);
        world.watch.set(Trap { kind, moment, passes, strike });
        Err(format!("trap armed at {moment:?}, skipping {passes} occurrences, action {strike:?}"))
    }

    /// Partitions one broker and all clients from the other brokers, and arms a trap for when that broker
    /// truncates the entries it wrote during the partition. No client writes to the other brokers meanwhile,
    /// so its log ends up shorter than before.
    pub(super) fn strand(&mut self, world: &World) -> StrikeResult {
        self.free_network()?;
        if world.watch.traps() >= TRAPS_MAX {
            return Err("too many traps are already armed".to_owned());
        }
        let machine = self.any(world)?;
        let strike = pick(&self.random, &[Strike::Kill, Strike::Power]);
        world.watch.set(Trap { kind: FaultKind::AtTruncate, moment: Moment::Shortened, passes: 0, strike });
        let mut side = vec![machine.name.clone()];
        side.extend(world.clients.iter().cloned());
        let detail = self.cut(world, both_ways(&side, &Self::others(world, &machine.name, false)));
        Ok(Answer::installed(&machine.name, format!("isolated with the clients {detail}, then {strike:?}")))
    }

    /// Applies the faults of all traps that have fired since the last call.
    pub(super) fn finish_strikes(&mut self, world: &mut World) {
        for TriggeredTrap { broker, trap, event } in world.watch.take_triggered() {
            let machine = world.machine(broker);
            let how = match trap.strike {
                Strike::Kill => Crash::Kill,
                Strike::Power => Crash::Power,
                Strike::Cut | Strike::CutWithClients => {
                    let answer = self.cut_off(world, &machine.name, &trap, &event);
                    self.record(world, trap.kind.name(), answer);
                    continue;
                }
            };
            if machine.phase() == Phase::Down {
                continue;
            }
            world.crash(&machine, how);
            let detail = self.later(world, 20..3_000, Undo::Start(broker));
            let answer = Answer::installed(&machine.name, format!("{how:?} {detail} at {event}"));
            self.record(world, trap.kind.name(), answer);
        }
    }

    /// Temporarily partitions a broker from the other brokers after it triggered a trap.
    fn cut_off(&mut self, world: &World, name: &str, trap: &Trap, event: &str) -> Answer {
        if let Err(why) = self.free_network() {
            return Answer::skipped(why);
        }
        let others = Self::others(world, name, false);
        let mut side = vec![name.to_owned()];
        if trap.strike == Strike::CutWithClients {
            side.extend(world.clients.iter().cloned());
        }
        let detail = self.cut(world, both_ways(&side, &others));
        Answer::installed(name, format!("isolated from brokers {detail} at {event}"))
    }
}
