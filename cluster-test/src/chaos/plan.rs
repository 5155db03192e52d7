//! Derives the plan of a chaos run from a seed: the faults, disks and broker settings of each round.
//!
//! Faults are taken in order from a shuffled list that contains each fault family once. When the list is
//! exhausted, it is shuffled again, so a long enough run covers every family. A round can be replayed on its
//! own, because its position in this sequence is known.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::runtime::Random;

use super::fabric::{Ability, LinkState, Shape};
use super::fault::{Act, Cut, Fault, Victim};

/// Time allotted to one fault, including the quiet period before it. With less time, the cluster would not
/// recover from one fault before the next.
const SLOT: Duration = Duration::from_secs(5);
/// Size of a disk image that supports disk-full and power-cut faults. The image is sparse, so only written
/// blocks use memory.
const DISK_BYTES: u64 = 768 << 20;
const MIB: u64 = 1 << 20;
/// The fault family that can delay heartbeats by seconds, and the salt of the seed that decides when it does.
const SLOW_LINK: &str = "slow-link";
const LATE_BEATS: u64 = 0x1A7E;

/// A fault family: its name, whether it targets a single broker (otherwise all), and a function that
/// generates a random action.
type Family = (&'static str, bool, fn(&Draw<'_>) -> Act);

/// The fault families that are injected by default. A new fault only needs a row here and a match arm in
/// `nemesis`.
const FAMILIES: &[Family] = &[
    ("kill", true, |_| Act::Kill),
    ("kill-all", false, |_| Act::Kill),
    ("pause", true, |_| Act::Pause),
    ("isolate", true, |draw| Act::Links(Cut::Off, draw.cut())),
    ("isolate-from-brokers", true, |draw| Act::Links(Cut::OffBrokers, draw.cut())),
    ("minority", true, |draw| Act::Links(Cut::Minority, draw.cut())),
    ("one-way-in", true, |draw| Act::Links(Cut::Inward, draw.cut())),
    ("one-way-out", true, |draw| Act::Links(Cut::Outward, draw.cut())),
    ("bridge", true, |draw| Act::Links(Cut::Bridge, draw.cut())),
    (SLOW_LINK, true, |draw| Act::Links(Cut::Off, LinkState::Shaped(draw.slow()))),
    ("loss", true, |draw| Act::Links(Cut::Off, LinkState::Shaped(draw.lossy()))),
    ("hold", true, |_| Act::Links(Cut::Inward, LinkState::Held)),
    ("unplug", true, |_| Act::Unplug),
    ("no-clients", true, |draw| Act::Links(Cut::Clients, draw.cut())),
    ("sync-error", true, |_| Act::SyncError),
    ("slow-sync", true, |draw| Act::SlowSync(draw.one_of(&[20, 100, 400]))),
    ("disk-full", true, |draw| Act::DiskFull(draw.one_of(&[0, 8 * MIB, 45 * MIB]))),
    ("clock-jump", true, |draw| Act::ClockJump(draw.one_of(&[-3_600, -60, 60, 3_600, 86_400]))),
    ("rolling-restart", false, |_| Act::RollingRestart),
    ("power-cut", true, |_| Act::PowerCut),
    ("power-cut-all", false, |_| Act::PowerCut),
    ("bit-flip", true, |_| Act::BitFlip),
    ("bit-flip-live", true, |_| Act::BitFlipLive),
];

/// Faults that no cluster can survive, which verify that the harness detects violations. They are injected
/// only when requested by name.
const PLANTED: &[Family] = &[("roll-back", false, |_| Act::RollBack)];

/// Returns the names of all fault families, in no particular order.
pub fn families() -> impl Iterator<Item = &'static str> {
    FAMILIES.iter().chain(PLANTED).map(|(name, ..)| *name)
}

/// One step of a round: a quiet period followed by a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// Time before the fault during which no fault is injected.
    pub calm: Duration,
    /// The fault to inject after the quiet period.
    pub fault: Fault,
    /// How long the fault stays active.
    pub lasts: Duration,
}

/// The plan of one round, which runs on its own cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoundPlan {
    /// The round number, starting at 1.
    pub number: u32,
    /// Seed of every random choice during the round.
    pub seed: u64,
    /// Number of brokers.
    pub brokers: u32,
    /// Size of each broker's disk image in bytes, or `None` to store the data in a plain directory.
    pub disk_bytes: Option<u64>,
    /// Configuration settings that apply to all brokers.
    pub settings: BTreeMap<String, String>,
    /// Whether the brokers run with adjustable wall clocks.
    pub clocks: bool,
    /// Number of partitions of the workload's topic.
    pub partitions: u32,
    /// Replication factor of the workload's topic.
    pub replicas: u32,
    /// Minimum number of in-sync replicas that a write with `acks=all` requires.
    pub min_in_sync: u32,
    /// Size of each record value in bytes.
    pub value_bytes: u32,
    /// The faults, in the order in which they are injected.
    pub steps: Vec<Step>,
}

/// The parameters of a chaos run, from which the plan of each round is derived.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Seed that determines every random choice.
    pub seed: u64,
    /// Number of brokers in each cluster.
    pub brokers: u32,
    /// Duration of the fault injection phase of each round.
    pub length: Duration,
    /// Names of the fault families to inject. If empty, all default families are used.
    pub only: Vec<String>,
}

impl Plan {
    /// Returns the plan of the round with this number, starting at 1.
    pub fn round(&self, number: u32) -> RoundPlan {
        let seed = mix(self.seed, u64::from(number));
        let random = Random::from_seed(seed);
        let draw = Draw { random: &random, partitions: 3 + 3 * u32::from(self.brokers > 3) };
        let steps = self.steps(number, &draw);
        let needs: Vec<Ability> = steps.iter().filter_map(|step| step.fault.needs()).collect();
        RoundPlan {
            number,
            seed,
            brokers: self.brokers,
            // If no fault needs a disk image, half of the rounds use the machine's own disk.
            disk_bytes: (!draw.one_of(&[true, false]) || needs.contains(&Ability::Disk))
                .then_some(DISK_BYTES),
            settings: settings(self.brokers, &draw).into_iter().chain(security(seed)).collect(),
            clocks: needs.contains(&Ability::Clock),
            partitions: draw.partitions,
            replicas: if self.brokers > 3 { draw.one_of(&[3, 5]) } else { 3 },
            min_in_sync: draw.one_of(&[1, 2]),
            value_bytes: draw.one_of(&[16, 64, 1_000, 8_000]),
            steps,
        }
    }

    fn steps(&self, number: u32, draw: &Draw<'_>) -> Vec<Step> {
        let count = self.length.as_secs().div_euclid(SLOT.as_secs()).max(1);
        let slot = self.length / u32::try_from(count).unwrap_or(1);
        let first = u64::from(number.saturating_sub(1)) * count;
        let step = |place| {
            let calm = slot * u32::try_from(draw.random.range(20..45)).unwrap_or(30) / 100;
            let (kind, hits_one, act) = self.card(place);
            let victim = hits_one.then(|| draw.victim());
            let act = with_late_beats(kind, act(draw), mix(self.seed ^ LATE_BEATS, place));
            let fault = Fault { kind, victim, act };
            Step { calm, fault, lasts: slot.saturating_sub(calm) }
        };
        (first..first + count).map(step).collect()
    }

    /// Returns the fault family at this position in the endless sequence of shuffled family lists.
    fn card(&self, place: u64) -> Family {
        let asked = |(name, ..): &&Family| self.only.iter().any(|only| only == name);
        let mut deck: Vec<Family> = match self.only.is_empty() {
            true => FAMILIES.to_vec(),
            false => FAMILIES.iter().chain(PLANTED).filter(asked).copied().collect(),
        };
        let cards = deck.len().max(1) as u64;
        let random = Random::from_seed(mix(self.seed, u64::MAX - place / cards));
        for last in (1..deck.len()).rev() {
            deck.swap(last, usize::try_from(random.range(0..last as u64 + 1)).unwrap_or(0));
        }
        deck.get(usize::try_from(place % cards).unwrap_or(0)).copied().unwrap_or(FAMILIES[0])
    }
}

/// Makes one in three `slow-link` faults so slow that the broker receives heartbeats seconds late. The
/// decision uses a separate seed, so that it does not affect any other random choice.
fn with_late_beats(kind: &str, act: Act, seed: u64) -> Act {
    if kind != SLOW_LINK || !seed.is_multiple_of(3) {
        return act;
    }
    Act::Links(Cut::Off, LinkState::Shaped(Shape { delay_ms: 1_500, jitter_ms: 1_400, loss_permille: 0 }))
}

/// Password of the initial admin user in rounds that enable authentication.
pub const PASSWORD: &str = "chaos";

/// Returns the settings that enable authentication in half of the rounds.
fn security(seed: u64) -> Vec<(String, String)> {
    if !seed.is_multiple_of(2) {
        return Vec::new();
    }
    let settings = [("security.enabled", "true"), ("security.admin.password", PASSWORD)];
    settings.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

/// Returns broker settings with small sizes and short intervals, so that files roll over and snapshots are
/// taken within seconds.
fn settings(brokers: u32, draw: &Draw<'_>) -> BTreeMap<String, String> {
    let voters = if brokers > 3 { draw.one_of(&["3", "5"]) } else { "3" };
    [
        ("cluster.metadata_voters", voters),
        ("storage.wal_file_bytes", "32MiB"),
        ("storage.wal_pool_files", "2"),
        ("storage.segment_bytes", draw.one_of(&["64KiB", "1MiB", "64MiB"])),
        ("storage.flush_interval_ms", draw.one_of(&["50ms", "200ms", "1s"])),
        ("storage.write_once_bytes", draw.one_of(&["0", "0", "16KiB"])),
        ("limits.tail_cache_bytes", "8MiB"),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()))
    .into()
}

/// Samples the random parameters of faults.
struct Draw<'a> {
    random: &'a Random,
    partitions: u32,
}

impl Draw<'_> {
    fn one_of<T: Copy>(&self, choices: &[T]) -> T {
        let at = usize::try_from(self.random.range(0..choices.len() as u64)).unwrap_or(0);
        choices[at]
    }

    fn number(&self, least: u32, most: u32) -> u32 {
        let drawn = self.random.range(u64::from(least)..u64::from(most) + 1);
        u32::try_from(drawn).unwrap_or(least)
    }

    /// Picks the target of a fault. Leaders are picked more often, because their failure exercises more code
    /// paths.
    fn victim(&self) -> Victim {
        let part = self.number(0, self.partitions - 1);
        match self.number(0, 3) {
            0 => Victim::Follower(part),
            1 => Victim::MetadataLeader,
            _ => Victim::Leader(part),
        }
    }

    fn cut(&self) -> LinkState {
        self.one_of(&[LinkState::BlackHole, LinkState::BlackHole, LinkState::Reset])
    }

    fn slow(&self) -> Shape {
        let delay_ms = self.one_of(&[5, 20, 80, 250]);
        Shape { delay_ms, jitter_ms: self.number(0, delay_ms / 2), loss_permille: 0 }
    }

    fn lossy(&self) -> Shape {
        Shape {
            delay_ms: self.number(1, 10),
            jitter_ms: self.number(0, 8),
            loss_permille: self.one_of(&[10, 50, 200]),
        }
    }
}

/// Derives the seed for one part of a run from the run's seed.
fn mix(seed: u64, part: u64) -> u64 {
    Random::from_seed(seed ^ part.rotate_left(32)).u64()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn plan(seed: u64, only: &[&str]) -> Plan {
        let only = only.iter().map(|name| (*name).to_owned()).collect();
        Plan { seed, brokers: 3, length: Duration::from_secs(30), only }
    }

    fn kinds(plan: &Plan, rounds: u32) -> Vec<&'static str> {
        (1..=rounds).flat_map(|number| plan.round(number).steps).map(|step| step.fault.kind).collect()
    }

    #[test]
    fn one_run_meets_every_family_before_any_twice() {
        let all = FAMILIES.len();
        let met = kinds(&plan(7, &[]), 10);
        let first: BTreeSet<_> = met.iter().take(all).collect();
        assert_eq!(first.len(), all);
        assert_ne!(met[..all], met[all..2 * all]);
    }

    #[test]
    fn some_slow_brokers_hear_beats_seconds_late() {
        let steps = (1..20).flat_map(|number| plan(7, &["slow-link"]).round(number).steps);
        let delays: BTreeSet<u32> = steps
            .filter_map(|step| match step.fault.act {
                Act::Links(_, LinkState::Shaped(shape)) => Some(shape.delay_ms),
                _ => None,
            })
            .collect();
        assert!(delays.contains(&1_500) && delays.contains(&250), "{delays:?}");
    }

    #[test]
    fn what_no_cluster_survives_is_drawn_by_name_only() {
        assert!(!kinds(&plan(7, &[]), 20).contains(&"roll-back"));
        assert_eq!(kinds(&plan(7, &["roll-back"]), 1), ["roll-back"; 6]);
        assert!(families().any(|name| name == "roll-back"));
    }

    #[test]
    fn a_round_is_the_same_whoever_asks_and_other_seeds_have_others() {
        assert_eq!(plan(7, &[]).round(4), plan(7, &[]).round(4));
        assert_ne!(plan(7, &[]).round(4), plan(8, &[]).round(4));
        assert_ne!(plan(7, &[]).round(4), plan(7, &[]).round(5));
    }

    #[test]
    fn a_round_lasts_as_long_as_was_asked_for() {
        for secs in [1, 5, 15, 30, 61] {
            let length = Duration::from_secs(secs);
            let round = Plan { length, ..plan(3, &[]) }.round(2);
            let sum: Duration = round.steps.iter().map(|step| step.calm + step.lasts).sum();
            assert!(sum <= length && sum + Duration::from_millis(10) > length, "{sum:?} of {length:?}");
        }
    }

    #[test]
    fn only_what_was_asked_for_is_drawn_and_its_disks_are_there() {
        let plan = plan(5, &["power-cut", "kill"]);
        assert!(kinds(&plan, 5).iter().all(|kind| ["power-cut", "kill"].contains(kind)));
        assert!((1..20).all(|number| plan.round(number).disk_bytes == Some(DISK_BYTES)));
    }
}
