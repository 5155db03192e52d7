//! Everything that a seed decides before the first tick: size and settings of the cluster, speed of its
//! parts, and its faults.
//!
//! Each seed uses only some kinds of faults (swarm testing): with all of them all the time, a run would never
//! reach states that need a quiet moment.

use std::collections::BTreeMap;
use std::time::Duration;

use broker::config::BrokerConfig;
use engine::runtime::Random;

use super::beginning::Beginning;
use super::fault::FaultKind;
use super::load::Load;
use super::options::SimConfig;
use crate::invariant::LAG_MAX;

/// One seed's choices.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    /// The seed itself.
    pub(super) seed: u64,
    /// Brokers: 3 or 5.
    pub(super) nodes: u32,
    /// Voters of the metadata group.
    pub(super) metadata_voters: u32,
    /// Length of a tick: 1 ms for a quarter of the seeds, 5 ms for the rest.
    pub(super) tick: Duration,
    /// Maximum duration of a disk job on a healthy device. Unit: ms.
    pub(super) device_ms: u64,
    /// Sizes and intervals of the brokers.
    pub(super) settings: Settings,
    /// Retention of the workload's topic: longer than the run, so that nothing may be removed, and shorter
    /// than the jumps of the clocks.
    pub(super) retention: Duration,
    /// Silence after which replicas are built anew on other brokers.
    pub(super) replace_after: Duration,
    /// How the cluster is founded.
    pub(super) founding: Founding,
    /// What the partitions have behind them when the workload begins.
    pub(super) beginning: Beginning,
    /// What the clients do.
    pub(super) load: Load,
    /// True if some of them move records exactly once.
    pub(super) transfers: bool,
    /// What happens to the cluster.
    pub(super) faults: FaultPlan,
}

/// Settings of all brokers; far below what a user may set, so that rolled files, snapshots and purges happen
/// within seconds.
#[derive(Debug, Clone)]
pub(super) struct Settings {
    wal_file_bytes: u64,
    wal_pool_files: u32,
    segment_bytes: u64,
    flush_interval_ms: u64,
    wal_outstanding_max: u64,
    write_once_bytes: u64,
}

/// How the cluster is founded. It must always succeed in the end.
#[derive(Debug, Clone)]
pub(super) struct Founding {
    /// Number of brokers that found it together; the others join.
    pub(super) expect: u32,
    /// Number of brokers, counted from the first, that are seeds.
    pub(super) seeds: u32,
    /// When each broker starts for the first time.
    pub(super) starts: Vec<Duration>,
    /// Duration of faults during the founding.
    pub(super) trouble: Duration,
}

/// The faults of a run.
#[derive(Debug, Clone)]
pub(super) struct FaultPlan {
    /// Kinds of faults with their weights; empty: none.
    pub(super) kinds: BTreeMap<FaultKind, u64>,
    /// Mean time between two faults.
    pub(super) mean_gap: Duration,
    /// The one broker whose durable bytes may be destroyed.
    pub(super) victim: u32,
}

/// Additional weight of kinds of faults that were requested.
const WITH_WEIGHT: u64 = 6;

/// Kinds of faults that came when the choices of seeds were made, each with what its own choices are derived from.
const LATER_KINDS: [(FaultKind, u64); 3] =
    [(FaultKind::Orders, 0x0DE5), (FaultKind::LateBeats, 0x1A7E), (FaultKind::Compact, 0x0C0C)];

/// Longer than all phases of a run without the one with faults.
const BESIDE_FAULTS: Duration = Duration::from_secs(600);

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

impl Settings {
    fn draw(random: &Random) -> Self {
        Self {
            // Half of the smallest size must still hold the largest entry that a broker makes.
            wal_file_bytes: pick(random, &[2 * MIB + 256 * KIB, 4 * MIB, 8 * MIB]),
            wal_pool_files: pick(random, &[1, 4, 8]),
            segment_bytes: pick(random, &[64 * KIB, 256 * KIB, MIB]),
            flush_interval_ms: pick(random, &[50, 200, 1_000]),
            // With the small value, leaders purge entries that absent followers still need, so that those get
            // snapshots.
            wal_outstanding_max: pick(random, &[32 * MIB, 128 * MIB]),
            // All batches, only larger ones, or none.
            write_once_bytes: pick(random, &[0, 0, 512, MIB]),
        }
    }

    /// Applies the settings to a configuration.
    pub(super) fn apply(&self, config: &mut BrokerConfig) {
        let storage = &mut config.storage;
        storage.wal_file_bytes = self.wal_file_bytes;
        storage.wal_pool_files = self.wal_pool_files;
        storage.segment_bytes = self.segment_bytes;
        storage.flush_interval_ms = self.flush_interval_ms;
        storage.wal_outstanding_max = self.wal_outstanding_max;
        storage.write_once_bytes = self.write_once_bytes;
        storage.reject_free_bytes = 8 * MIB;
        config.limits.tail_cache_bytes = 4 * MIB;
        // The default depends on the host, and would enter the metadata log.
        config.limits.replicas = Some(10_000);
        config.replica.lag_max_ms = u64::try_from(LAG_MAX.as_millis()).unwrap_or(u64::MAX);
        config.topics.default_partitions = 3;
        config.topics.default_rf = 3;
    }
}

impl Founding {
    /// Uses its own random numbers, so that all other choices of a seed stay the same.
    fn draw(seed: u64, nodes: u32, faults: bool) -> Self {
        let random = Random::from_seed(seed ^ 0xF0_04D1);
        let some = |most: u32| pick(&random, &[1, 3, 5].map(|count: u32| count.min(most)));
        let (expect, seeds) = (some(nodes), some(nodes));
        let latest = pick(&random, &[1, 300, 3_000]);
        let starts = (0..nodes).map(|_| Duration::from_millis(random.range(0..latest))).collect();
        let trouble = if faults { pick(&random, &[0, 1_000, 5_000]) } else { 0 };
        Self { expect, seeds, starts, trouble: Duration::from_millis(trouble) }
    }
}

impl FaultPlan {
    fn draw(random: &Random, nodes: u32, with: &[FaultKind]) -> Self {
        let mut kinds = BTreeMap::new();
        let is_apart = |kind: &FaultKind| {
            [FaultKind::OldCopy, FaultKind::CopyBeside].contains(kind)
                || LATER_KINDS.iter().any(|later| later.0 == *kind)
        };
        let kinds_at_first = FaultKind::ALL.iter().filter(|kind| !is_apart(kind));
        // Old copies came later than the others, and are drawn behind them, so that seeds stay the same.
        for kind in kinds_at_first.chain([&FaultKind::OldCopy]) {
            let (weight, is_drawn) = (random.range(1..6), random.range(0..100) < 40);
            let asked = with.contains(kind);
            if is_drawn || asked {
                // Requested kinds are frequent, or a short run might not have any.
                kinds.insert(*kind, weight + if asked { WITH_WEIGHT } else { 0 });
            }
        }
        Self {
            kinds,
            mean_gap: Duration::from_millis(pick(random, &[400, 1_000, 2_000, 4_000])),
            victim: u32::try_from(random.range(1..u64::from(nodes) + 1)).unwrap_or(1),
        }
    }
}

impl FaultPlan {
    /// Adds one of the later kinds to some seeds, or to this one in any case. Uses its own random numbers, so that all other choices
    /// of a seed stay the same.
    fn add(&mut self, (kind, salt): (FaultKind, u64), seed: u64, always: bool) {
        let random = Random::from_seed(seed ^ salt);
        if always || random.range(0..3) == 0 {
            self.kinds.insert(kind, random.range(1..6) + if always { WITH_WEIGHT } else { 0 });
        }
    }

    /// Puts a copy beside the cluster, only where that is asked for: it doubles the work. Brokers that lose their disks or leave are
    /// another story, since nobody remembers the starts of what they had before.
    fn add_copy(&mut self, with: &[FaultKind]) {
        use FaultKind::{BitRot, CopyBeside, OldCopy, Orders, WalRot, Wipe};
        if with.contains(&CopyBeside) {
            self.kinds.retain(|kind, _| ![BitRot, OldCopy, Orders, WalRot, Wipe].contains(kind));
            self.kinds.insert(CopyBeside, WITH_WEIGHT);
        }
    }

    /// True if the cluster has nothing to bear but orders.
    pub(super) fn is_orders_only(&self) -> bool {
        self.kinds.keys().eq([&FaultKind::Orders])
    }
}

impl Plan {
    /// Draws the choices of `seed` under `config`.
    pub(super) fn draw(seed: u64, config: &SimConfig) -> Self {
        let random = Random::from_seed(seed);
        let nodes = pick(&random, &config.nodes);
        let voters = if nodes >= 5 { pick(&random, &[3, 5]) } else { 3 };
        let mut faults = FaultPlan::draw(&random, nodes, &config.with);
        for later in LATER_KINDS {
            faults.add(later, seed, config.with.contains(&later.0));
        }
        faults.add_copy(&config.with);
        if !config.faults {
            faults.kinds.retain(|kind, _| config.with.contains(kind));
        }
        let tick = Duration::from_millis(if random.range(0..4) == 0 { 1 } else { 5 });
        let device_ms = random.range(0..3);
        let settings = Settings::draw(&random);
        let mut load = Load::draw(&random);
        load.add_queue(seed, config.queues);
        Self {
            seed,
            nodes,
            metadata_voters: voters,
            tick,
            device_ms,
            settings,
            retention: config.secs + BESIDE_FAULTS,
            replace_after: replace_after(seed),
            founding: Founding::draw(seed, nodes, config.faults),
            beginning: Beginning::of(seed),
            load,
            transfers: Random::from_seed(seed ^ 0x7AF).range(0..2) == 0,
            faults,
        }
    }

    /// Derives a seed for one part of the world.
    pub(super) fn derive(&self, part: u64, number: u64) -> u64 {
        Random::from_seed(self.seed ^ part.rotate_left(40) ^ number.rotate_left(20)).u64()
    }
}

/// Sometimes shorter than the stops of brokers.
fn replace_after(seed: u64) -> Duration {
    Duration::from_secs(pick(&Random::from_seed(seed ^ 0x6E9), &[1, 3, 600]))
}

/// One of `choices`, which must not be empty.
pub(super) fn pick<T: Copy>(random: &Random, choices: &[T]) -> T {
    let at = usize::try_from(random.range(0..choices.len() as u64)).unwrap_or(0);
    choices[at]
}
