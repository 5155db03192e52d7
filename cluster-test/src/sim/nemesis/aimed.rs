//! Aimed faults: traps that strike the first broker that reaches a chosen moment of its work.

use super::super::machine::Phase;
use super::super::moment::Moment;
use super::super::plan::pick;
use super::super::watch::{Strike, Trap, TriggeredTrap};
use super::super::world::{Crash, World};
use super::network::both_ways;
use super::{Answer, Nemesis, StrikeResult, Undo};
use crate::sim::FaultKind;

/// The possible strikes; power cuts are twice as likely as the others.
const STRIKES: &[Strike] = &[Strike::Kill, Strike::Power, Strike::Power, Strike::Cut, Strike::CutWithClients];

/// Maximum number of waiting traps; limited by number, not by kind, because some moments never come.
const TRAPS_MAX: usize = 6;
/// Maximum number of moments that a trap lets pass, for the rarer kinds; the others occur some hundred times
/// per second.
const PASSES_MAX: u64 = 4;
const PASSES_OF_ENTRIES_MAX: u64 = 120;

impl Nemesis {
    /// Sets a trap for one of the moments of a kind.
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

    /// Cuts a broker off together with all clients, and sets a trap for the moment when it removes what it
    /// wrote alone. Nobody writes to the other brokers, so its log is then shorter than before.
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

    /// Completes the strikes that traps have begun.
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

    /// Cuts a broker off from the others for a while.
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
