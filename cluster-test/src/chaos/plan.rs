//! Derives the plan of a chaos run from a seed: the faults, disks and broker settings of each round.
//!
//! Faults are taken in order from a shuffled list that contains each fault family once. When the list is
//! exhausted, it is shuffled again, so a long enough run covers every family. A round can be replayed on its
//! own, because its position in this sequence is known.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use encryption::{RandomBytes, generate_key_line};
use engine::runtime::Random;

use super::degradation::{Degradation, DutyCycle};
use super::fabric::{FaultInjectionCapability, LinkShaping, LinkState};
use super::fault::{Fault, FaultAction, NetworkPartitionShape, TargetBrokerRole};

/// The name that selects all of `DEGRADED_FAMILIES`.
const DEGRADED: &str = "degraded";
const FROZEN_DISK: &str = "frozen-disk";
/// Size of a disk image that supports disk-full and power-cut faults. The image is sparse, so only written
/// blocks use memory.
const DISK_BYTES: u64 = 768 << 20;
const MIB: u64 = 1 << 20;
/// The fault family that can delay heartbeats by seconds, and the salt of the seed that decides when it does.
const SLOW_LINK: &str = "slow-link";
const LATE_HEARTBEATS_SALT: u64 = 0x1A7E;

/// A fault family: its name, whether it targets a single broker (otherwise all), and a function that
/// generates a random action.
type FaultFamily = (&'static str, bool, fn(&FaultParameterSampler<'_>) -> FaultAction);

/// The fault families that are injected by default. A new fault only needs a row here and a match arm in
/// `nemesis`.
const FAMILIES: &[FaultFamily] = &[
    ("kill", true, |_| FaultAction::Kill),
    ("kill-all", false, |_| FaultAction::Kill),
    ("pause", true, |_| FaultAction::Pause),
    ("isolate", true, |sampler| {
        FaultAction::Links(NetworkPartitionShape::Isolate, sampler.broken_link_state())
    }),
    ("isolate-from-brokers", true, |sampler| {
        FaultAction::Links(NetworkPartitionShape::IsolateFromBrokers, sampler.broken_link_state())
    }),
    ("minority", true, |sampler| {
        FaultAction::Links(NetworkPartitionShape::Minority, sampler.broken_link_state())
    }),
    ("one-way-in", true, |sampler| {
        FaultAction::Links(NetworkPartitionShape::Inbound, sampler.broken_link_state())
    }),
    ("one-way-out", true, |sampler| {
        FaultAction::Links(NetworkPartitionShape::Outbound, sampler.broken_link_state())
    }),
    ("bridge", true, |sampler| {
        FaultAction::Links(NetworkPartitionShape::Bridge, sampler.broken_link_state())
    }),
    (SLOW_LINK, true, |sampler| {
        FaultAction::Links(NetworkPartitionShape::Isolate, LinkState::Shaped(sampler.slow_link()))
    }),
    ("narrow-link", true, |sampler| {
        let bytes_per_second = Some(sampler.one_of(&[375_000, 3_000_000]));
        let shape = LinkShaping { bytes_per_second, ..LinkShaping::default() };
        FaultAction::Links(NetworkPartitionShape::IsolateFromBrokers, LinkState::Shaped(shape))
    }),
    ("loss", true, |sampler| {
        FaultAction::Links(NetworkPartitionShape::Isolate, LinkState::Shaped(sampler.lossy_link()))
    }),
    ("hold", true, |_| FaultAction::Links(NetworkPartitionShape::Inbound, LinkState::Held)),
    ("unplug", true, |_| FaultAction::Unplug),
    ("no-clients", true, |sampler| {
        FaultAction::Links(NetworkPartitionShape::Clients, sampler.broken_link_state())
    }),
    ("sync-error", true, |_| FaultAction::SyncError),
    ("slow-sync", true, |sampler| FaultAction::SlowSync(sampler.one_of(&[20, 100, 400]))),
    ("disk-full", true, |sampler| FaultAction::DiskFull(sampler.one_of(&[0, 8 * MIB, 45 * MIB]))),
    ("clock-jump", true, |sampler| FaultAction::ClockJump(sampler.one_of(&[-3_600, -60, 60, 3_600, 86_400]))),
    ("rolling-restart", false, |_| FaultAction::RollingRestart),
    ("power-cut", true, |_| FaultAction::PowerCut),
    ("power-cut-all", false, |_| FaultAction::PowerCut),
    ("bit-flip", true, |_| FaultAction::BitFlip),
    ("bit-flip-live", true, |_| FaultAction::BitFlipLive),
];

/// Faults that degrade a running broker. They are injected only on request, because a step of the default length
/// ends before the broker is demoted.
const DEGRADED_FAMILIES: &[FaultFamily] = &[
    ("fsync-100ms", true, |_| FaultAction::Degrade(Degradation::SlowFsync(100), DutyCycle::Constant)),
    ("fsync-1s", true, |_| FaultAction::Degrade(Degradation::SlowFsync(1_000), DutyCycle::Constant)),
    ("fsync-hang", true, |_| FaultAction::Degrade(Degradation::HungFsync, DutyCycle::Constant)),
    ("flaky-fsync", true, |_| FaultAction::Degrade(Degradation::SlowFsync(1_000), DutyCycle::Intermittent)),
    (FROZEN_DISK, true, |_| FaultAction::Degrade(Degradation::FrozenFileSystem, DutyCycle::Constant)),
    ("starve", true, |_| FaultAction::Degrade(Degradation::Stopped, DutyCycle::Starvation)),
    ("slow-peers", true, |_| FaultAction::Degrade(Degradation::SlowLinks, DutyCycle::Constant)),
    ("flaky-peers", true, |_| FaultAction::Degrade(Degradation::SlowLinks, DutyCycle::Intermittent)),
    ("read-error", true, |_| FaultAction::ReadError),
];

/// Faults that no cluster can survive, which verify that the harness detects violations. They are injected
/// only when requested by name.
const SELF_TEST_FAMILIES: &[FaultFamily] = &[("roll-back", false, |_| FaultAction::RollBack)];

/// Returns the names of all fault families and of their group `degraded`, in no particular order.
pub fn fault_family_names() -> impl Iterator<Item = &'static str> {
    all_families().map(|(name, ..)| *name).chain([DEGRADED])
}

/// Returns whether a run that requests these families may freeze a file system.
pub fn may_freeze_disks(requested: &[String]) -> bool {
    is_requested(FROZEN_DISK, requested)
}

fn all_families() -> impl Iterator<Item = &'static FaultFamily> {
    FAMILIES.iter().chain(DEGRADED_FAMILIES).chain(SELF_TEST_FAMILIES)
}

fn is_requested(family: &str, requested: &[String]) -> bool {
    let is_degraded = DEGRADED_FAMILIES.iter().any(|(name, ..)| *name == family);
    requested.iter().any(|name| name == family || (is_degraded && name == DEGRADED))
}

/// One step of a round: a quiet period followed by a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultStep {
    /// Time before the fault during which no fault is injected.
    pub quiet_period: Duration,
    /// The fault to inject after the quiet period.
    pub fault: Fault,
    /// How long the fault stays active.
    pub duration: Duration,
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
    pub adjustable_clocks: bool,
    /// Whether the brokers preload the library that can delay their fsyncs.
    pub adjustable_fsyncs: bool,
    /// Number of partitions of the workload's topic.
    pub partitions: u32,
    /// Replication factor of the workload's topic.
    pub replicas: u32,
    /// Minimum number of in-sync replicas that a write with `acks=all` requires.
    pub min_in_sync: u32,
    /// Size of each record value in bytes.
    pub value_bytes: u32,
    /// The faults, in the order in which they are injected.
    pub steps: Vec<FaultStep>,
}

/// The parameters of a chaos run, from which the plan of each round is derived.
#[derive(Debug, Clone)]
pub struct RunPlan {
    /// Seed that determines every random choice.
    pub seed: u64,
    /// Number of brokers in each cluster.
    pub brokers: u32,
    /// Duration of the fault injection phase of each round.
    pub round_duration: Duration,
    /// Time allotted to one fault, including the quiet period before it. With less than 5 s, the cluster would not
    /// recover from one fault before the next.
    pub step_duration: Duration,
    /// Names of the fault families to inject. If empty, all default families are used.
    pub families: Vec<String>,
    /// If true, the brokers encrypt their data directories in every round, and not only in a third.
    pub force_encryption: bool,
}

impl RunPlan {
    /// Returns the plan of the round with this number, starting at 1.
    pub fn round(&self, number: u32) -> RoundPlan {
        let seed = derive_seed(self.seed, u64::from(number));
        let random = Random::from_seed(seed);
        let sampler =
            FaultParameterSampler { random: &random, partitions: 3 + 3 * u32::from(self.brokers > 3) };
        let steps = self.steps(number, &sampler);
        let capabilities: Vec<FaultInjectionCapability> =
            steps.iter().filter_map(|step| step.fault.required_capability()).collect();
        RoundPlan {
            number,
            seed,
            brokers: self.brokers,
            // If no fault needs a disk image, half of the rounds use the machine's own disk.
            disk_bytes: (!sampler.one_of(&[true, false])
                || capabilities.contains(&FaultInjectionCapability::Disk))
            .then_some(DISK_BYTES),
            settings: broker_settings(self.brokers, &sampler)
                .into_iter()
                .chain(security_settings(seed))
                .chain((self.force_encryption || seed.is_multiple_of(3)).then(|| encryption_setting(seed)))
                .collect(),
            adjustable_clocks: capabilities.contains(&FaultInjectionCapability::Clock),
            adjustable_fsyncs: capabilities.contains(&FaultInjectionCapability::FsyncDelay),
            partitions: sampler.partitions,
            replicas: if self.brokers > 3 { sampler.one_of(&[3, 5]) } else { 3 },
            min_in_sync: sampler.one_of(&[1, 2]),
            value_bytes: sampler.one_of(&[16, 64, 1_000, 8_000]),
            steps,
        }
    }

    fn steps(&self, number: u32, sampler: &FaultParameterSampler<'_>) -> Vec<FaultStep> {
        let count = self.round_duration.as_secs().div_euclid(self.step_duration.as_secs()).max(1);
        let step_duration = self.round_duration / u32::try_from(count).unwrap_or(1);
        let first = u64::from(number.saturating_sub(1)) * count;
        let step = |position| {
            let quiet_period =
                step_duration * u32::try_from(sampler.random.range(20..45)).unwrap_or(30) / 100;
            let (kind, single_target, action) = self.family_at(position);
            let target = single_target.then(|| sampler.fault_target());
            let action = maybe_delay_heartbeats(
                kind,
                action(sampler),
                derive_seed(self.seed ^ LATE_HEARTBEATS_SALT, position),
            );
            let fault = Fault { kind, target, action };
            FaultStep { quiet_period, fault, duration: step_duration.saturating_sub(quiet_period) }
        };
        (first..first + count).map(step).collect()
    }

    /// Returns the fault family at this position in the endless sequence of shuffled family lists.
    fn family_at(&self, position: u64) -> FaultFamily {
        let mut shuffled: Vec<FaultFamily> = match self.families.is_empty() {
            true => FAMILIES.to_vec(),
            false => {
                all_families().filter(|family| is_requested(family.0, &self.families)).copied().collect()
            }
        };
        let family_count = shuffled.len().max(1) as u64;
        let random = Random::from_seed(derive_seed(self.seed, u64::MAX - position / family_count));
        for last in (1..shuffled.len()).rev() {
            shuffled.swap(last, usize::try_from(random.range(0..last as u64 + 1)).unwrap_or(0));
        }
        shuffled.get(usize::try_from(position % family_count).unwrap_or(0)).copied().unwrap_or(FAMILIES[0])
    }
}

/// Makes one in three `slow-link` faults so slow that the broker receives heartbeats seconds late. The
/// decision uses a separate seed, so that it does not affect any other random choice.
fn maybe_delay_heartbeats(kind: &str, action: FaultAction, seed: u64) -> FaultAction {
    if kind != SLOW_LINK || !seed.is_multiple_of(3) {
        return action;
    }
    FaultAction::Links(
        NetworkPartitionShape::Isolate,
        LinkState::Shaped(LinkShaping { delay_ms: 1_500, jitter_ms: 1_400, ..LinkShaping::default() }),
    )
}

/// Password of the initial admin user in rounds that enable authentication.
pub const ADMIN_PASSWORD: &str = "chaos";

/// Returns the settings that enable authentication in half of the rounds.
fn security_settings(seed: u64) -> Vec<(String, String)> {
    if !seed.is_multiple_of(2) {
        return Vec::new();
    }
    let settings = [("security.enabled", "true"), ("security.admin.password", ADMIN_PASSWORD)];
    settings.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

/// Returns the setting that enables encryption at rest. The key follows from the seed, so that the data of a
/// failed round can be inspected.
fn encryption_setting(seed: u64) -> (String, String) {
    let random: RandomBytes = Arc::new(move || Random::from_seed(seed).bytes());
    ("encryption.keys".to_owned(), generate_key_line(&random))
}

/// Returns broker settings with small sizes and short intervals, so that files roll over and snapshots are
/// taken within seconds.
fn broker_settings(brokers: u32, sampler: &FaultParameterSampler<'_>) -> BTreeMap<String, String> {
    let voters = if brokers > 3 { sampler.one_of(&["3", "5"]) } else { "3" };
    [
        ("cluster.metadata_voters", voters),
        ("storage.wal_file_bytes", "32MiB"),
        ("storage.wal_pool_files", "2"),
        ("storage.segment_bytes", sampler.one_of(&["64KiB", "1MiB", "64MiB"])),
        ("storage.flush_interval_ms", sampler.one_of(&["50ms", "200ms", "1s"])),
        ("storage.write_once_bytes", sampler.one_of(&["0", "0", "16KiB"])),
        ("storage.max_erasure_delay_ms", "30s"),
        ("limits.tail_cache_bytes", "8MiB"),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()))
    .into()
}

/// Samples the random parameters of faults.
struct FaultParameterSampler<'a> {
    random: &'a Random,
    partitions: u32,
}

impl FaultParameterSampler<'_> {
    fn one_of<T: Copy>(&self, choices: &[T]) -> T {
        let index = usize::try_from(self.random.range(0..choices.len() as u64)).unwrap_or(0);
        choices[index]
    }

    fn in_range(&self, min: u32, max: u32) -> u32 {
        let value = self.random.range(u64::from(min)..u64::from(max) + 1);
        u32::try_from(value).unwrap_or(min)
    }

    /// Picks the target of a fault. Leaders are picked more often, because their failure exercises more code
    /// paths.
    fn fault_target(&self) -> TargetBrokerRole {
        let partition = self.in_range(0, self.partitions - 1);
        match self.in_range(0, 3) {
            0 => TargetBrokerRole::Follower(partition),
            1 => TargetBrokerRole::MetadataLeader,
            _ => TargetBrokerRole::Leader(partition),
        }
    }

    fn broken_link_state(&self) -> LinkState {
        self.one_of(&[LinkState::BlackHole, LinkState::BlackHole, LinkState::Reset])
    }

    fn slow_link(&self) -> LinkShaping {
        let delay_ms = self.one_of(&[5, 20, 80, 250]);
        LinkShaping { delay_ms, jitter_ms: self.in_range(0, delay_ms / 2), ..LinkShaping::default() }
    }

    fn lossy_link(&self) -> LinkShaping {
        LinkShaping {
            delay_ms: self.in_range(1, 10),
            jitter_ms: self.in_range(0, 8),
            loss_permille: self.one_of(&[10, 50, 200]),
            bytes_per_second: None,
        }
    }
}

/// Derives the seed for one part of a run from the run's seed.
fn derive_seed(seed: u64, salt: u64) -> u64 {
    Random::from_seed(seed ^ salt.rotate_left(32)).u64()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn plan(seed: u64, families: &[&str]) -> RunPlan {
        let families = families.iter().map(|name| (*name).to_owned()).collect();
        RunPlan {
            seed,
            brokers: 3,
            round_duration: Duration::from_secs(30),
            step_duration: Duration::from_secs(5),
            families,
            force_encryption: false,
        }
    }

    fn fault_kinds(plan: &RunPlan, rounds: u32) -> Vec<&'static str> {
        (1..=rounds).flat_map(|number| plan.round(number).steps).map(|step| step.fault.kind).collect()
    }

    #[test]
    fn every_family_is_injected_before_any_repeats() {
        let family_count = FAMILIES.len();
        let injected = fault_kinds(&plan(7, &[]), 10);
        let first: BTreeSet<_> = injected.iter().take(family_count).collect();
        assert_eq!(first.len(), family_count);
        assert_ne!(injected[..family_count], injected[family_count..2 * family_count]);
    }

    #[test]
    fn some_slow_links_delay_heartbeats_by_seconds() {
        let steps = (1..20).flat_map(|number| plan(7, &["slow-link"]).round(number).steps);
        let delays: BTreeSet<u32> = steps
            .filter_map(|step| match step.fault.action {
                FaultAction::Links(_, LinkState::Shaped(shape)) => Some(shape.delay_ms),
                _ => None,
            })
            .collect();
        assert!(delays.contains(&1_500) && delays.contains(&250), "{delays:?}");
    }

    #[test]
    fn degraded_group_injects_each_of_its_families_for_a_long_step() {
        let duration = Duration::from_secs(40);
        let plan = RunPlan { round_duration: duration, step_duration: duration, ..plan(7, &[DEGRADED]) };
        let expected: BTreeSet<&str> = DEGRADED_FAMILIES.iter().map(|family| family.0).collect();
        assert_eq!(fault_kinds(&plan, 9).into_iter().collect::<BTreeSet<_>>(), expected);
        assert!((1..=9).all(|number| plan.round(number).steps[0].duration > duration / 2));
        assert!(may_freeze_disks(&plan.families) && !may_freeze_disks(&[]));
    }

    #[test]
    fn self_test_faults_are_injected_only_on_request() {
        assert!(!fault_kinds(&plan(7, &[]), 20).contains(&"roll-back"));
        assert_eq!(fault_kinds(&plan(7, &["roll-back"]), 1), ["roll-back"; 6]);
        assert!(fault_family_names().any(|name| name == "roll-back"));
    }

    #[test]
    fn round_plan_is_determined_by_seed_and_round_number() {
        assert_eq!(plan(7, &[]).round(4), plan(7, &[]).round(4));
        assert_ne!(plan(7, &[]).round(4), plan(8, &[]).round(4));
        assert_ne!(plan(7, &[]).round(4), plan(7, &[]).round(5));
    }

    #[test]
    fn steps_add_up_to_the_round_duration() {
        for secs in [1, 5, 15, 30, 61] {
            let round_duration = Duration::from_secs(secs);
            let round = RunPlan { round_duration, ..plan(3, &[]) }.round(2);
            let sum: Duration = round.steps.iter().map(|step| step.quiet_period + step.duration).sum();
            assert!(
                sum <= round_duration && sum + Duration::from_millis(10) > round_duration,
                "{sum:?} of {round_duration:?}"
            );
        }
    }

    #[test]
    fn only_requested_families_are_injected_and_get_disk_images() {
        let plan = plan(5, &["power-cut", "kill"]);
        assert!(fault_kinds(&plan, 5).iter().all(|kind| ["power-cut", "kill"].contains(kind)));
        assert!((1..20).all(|number| plan.round(number).disk_bytes == Some(DISK_BYTES)));
    }
}
