//! The plan of a run: everything that the seed determines before the first tick, namely the cluster size and
//! settings, the timing of its components, and the faults.
//!
//! Each seed enables only some fault kinds (swarm testing). With all of them always enabled, a run would
//! never reach states that require a quiet period.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use broker::config::BrokerConfig;
use engine::config::StorageConfig;
use engine::runtime::Random;

use super::disk_latency::DiskSpeed;
use super::encrypted_brokers;
use super::fault_kinds::FaultKind;
use super::random::pick;
use super::remote_storage::RemoteStoragePlan;
use super::run_types::SimConfig;
use super::workload_kind::WorkloadKind;
use super::workload_plan::WorkloadPlan;
use crate::invariant::MAX_REPLICA_LAG;

/// The state of the partitions when the workload starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InitialPartitionState {
    /// The partitions are newly created and empty.
    New,
    /// Records were deleted so that the log start offset is in the middle of a batch.
    StartsMidBatch,
    /// Leadership changed while the partitions were still empty.
    LeaderChanged,
}

impl InitialPartitionState {
    /// Derives the state directly from the seed, without consuming random numbers, so that the seed's other
    /// choices are unaffected.
    pub(super) fn from_seed(seed: u64) -> Self {
        match seed % 6 {
            0 => Self::StartsMidBatch,
            2 => Self::LeaderChanged,
            _ => Self::New,
        }
    }
}

/// All choices derived from one seed.
#[derive(Debug, Clone)]
pub(super) struct SimPlan {
    /// The seed from which the plan was generated.
    pub(super) seed: u64,
    /// Number of brokers.
    pub(super) nodes: u32,
    /// Number of voters in the metadata Raft group.
    pub(super) metadata_voters: u32,
    /// Length of a tick: 1 ms for a quarter of the seeds, 5 ms for the rest.
    pub(super) tick: Duration,
    pub(super) disk_speed: DiskSpeed,
    /// Storage sizes and intervals for all brokers.
    pub(super) settings: StorageSettings,
    /// Retention of the workload topic. It is longer than the run, so no record may be deleted, and shorter
    /// than the largest clock jumps.
    pub(super) retention: Duration,
    /// How long a broker may be unreachable before its replicas are rebuilt on other brokers.
    pub(super) replace_after: Duration,
    /// How the cluster bootstraps.
    pub(super) bootstrap: BootstrapPlan,
    /// The state of the partitions when the workload starts.
    pub(super) initial_state: InitialPartitionState,
    /// The client workload.
    pub(super) workload: WorkloadPlan,
    /// True if the exactly-once transfer workload runs.
    pub(super) exactly_once: bool,
    /// The optional workloads that run.
    pub(super) optional_workloads: Vec<WorkloadKind>,
    /// The brokers that encrypt their data directories.
    pub(super) encrypted_brokers: BTreeSet<u32>,
    /// The settings of remote storage, if the run has tiered topics.
    pub(super) remote_storage: Option<RemoteStoragePlan>,
    /// The faults to inject.
    pub(super) faults: FaultPlan,
}

/// Storage settings for all brokers. They are far below the minimums allowed for users, so that file rolls,
/// snapshots and purges happen within seconds.
#[derive(Debug, Clone)]
pub(super) struct StorageSettings {
    wal_file_bytes: u64,
    wal_pool_files: u32,
    segment_bytes: u64,
    flush_interval_ms: u64,
    wal_outstanding_max: u64,
    write_once_bytes: u64,
    /// Whether every second start writes no batch once, and so converts the segments that the others wrote.
    converts_segments: bool,
    max_erasure_delay_ms: u64,
    /// Whether the settings that other runs leave at their defaults are near their minimums.
    pub(super) has_low_limits: bool,
}

/// How the cluster bootstraps. Bootstrap must always succeed eventually.
#[derive(Debug, Clone)]
pub(super) struct BootstrapPlan {
    /// Number of brokers that bootstrap the cluster together. The others join later.
    pub(super) initial_voters: u32,
    /// Number of seed brokers, counted from broker 1.
    pub(super) seed_count: u32,
    /// Delay before each broker's first start.
    pub(super) start_delays: Vec<Duration>,
    /// How long faults are injected during bootstrap.
    pub(super) fault_duration: Duration,
}

/// The fault injection plan of a run.
#[derive(Debug, Clone)]
pub(super) struct FaultPlan {
    /// The enabled fault kinds with their weights. If empty, no faults are injected.
    pub(super) kinds: BTreeMap<FaultKind, u64>,
    /// The enabled faults of remote storage. A kind that is listed twice is twice as likely.
    pub(super) store_kinds: Vec<FaultKind>,
    /// Mean interval between two faults.
    pub(super) mean_interval: Duration,
    /// The only broker whose durable data may be corrupted or wiped.
    pub(super) victim: u32,
}

/// Extra weight for fault kinds requested with `--with`.
const FORCED_FAULT_WEIGHT: u64 = 6;

/// Fault kinds that are selected with their own random generator, each with the salt for its seed. This keeps
/// them from changing the other choices of existing seeds.
const INDEPENDENT_KINDS: [(FaultKind, u64); 7] = [
    (FaultKind::LostFile, 0x1057),
    (FaultKind::DiskSnapshot, 0x54A9),
    (FaultKind::Orders, 0x0DE5),
    (FaultKind::LateBeats, 0x1A7E),
    (FaultKind::Compact, 0x0C0C),
    (FaultKind::RotateKeys, 0x4E75),
    (FaultKind::AtCleanup, 0xC1EA),
];

/// Upper bound on the total duration of all phases other than fault injection.
const MAX_OTHER_PHASES_DURATION: Duration = Duration::from_secs(600);

/// A cluster with more brokers than this is a large cluster; see `SimPlan::adapt_to_large_cluster`.
const MAX_SMALL_CLUSTER_NODES: u32 = 5;

/// The erasure delay of the seeds that test it, in simulated milliseconds.
pub(super) const MAX_ERASURE_DELAY_MS: u64 = 10_000;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
/// Half of a WAL file must fit the largest entry that a broker writes.
const MIN_WAL_FILE_BYTES: u64 = 2 * MIB + 256 * KIB;

impl StorageSettings {
    fn generate(random: &Random) -> Self {
        Self {
            wal_file_bytes: pick(random, &[MIN_WAL_FILE_BYTES, 4 * MIB, 8 * MIB]),
            wal_pool_files: pick(random, &[1, 4, 8]),
            segment_bytes: pick(random, &[64 * KIB, 256 * KIB, MIB]),
            flush_interval_ms: pick(random, &[50, 200, 1_000]),
            // With the smaller value, leaders purge entries that offline followers still need, which forces
            // snapshot transfers.
            wal_outstanding_max: pick(random, &[32 * MIB, 128 * MIB]),
            // Enables write-once storage for all batches, only for larger ones, or for none.
            write_once_bytes: pick(random, &[0, 0, 512, MIB]),
            converts_segments: false,
            max_erasure_delay_ms: StorageConfig::default().max_erasure_delay_ms,
            has_low_limits: false,
        }
    }

    /// Applies the settings to a broker configuration.
    pub(super) fn apply(&self, config: &mut BrokerConfig, boot_number: u64) {
        let storage = &mut config.storage;
        storage.wal_file_bytes = self.wal_file_bytes;
        storage.wal_pool_files = self.wal_pool_files;
        storage.segment_bytes = self.segment_bytes;
        storage.flush_interval_ms = self.flush_interval_ms;
        storage.wal_outstanding_max = self.wal_outstanding_max;
        let converts_segments = self.converts_segments && boot_number.is_multiple_of(2);
        storage.write_once_bytes = if converts_segments { u64::MAX } else { self.write_once_bytes };
        storage.max_erasure_delay_ms = self.max_erasure_delay_ms;
        // The key index makes a checkpoint after every fourth key, so a crash both keeps runs and loses changes.
        storage.key_index_cache_bytes = 1024;
        storage.reject_free_bytes = 8 * MIB;
        // Every replica is scrubbed several times during the faults.
        storage.scrub_interval_ms = Some(5_000);
        config.limits.tail_cache_bytes = 4 * MIB;
        // The default depends on the host and is written to the metadata log, which would make runs
        // host-dependent.
        config.limits.replicas = Some(10_000);
        config.replica.lag_max_ms = u64::try_from(MAX_REPLICA_LAG.as_millis()).unwrap_or(u64::MAX);
        config.topics.default_partitions = 3;
        config.topics.default_rf = 3;
        if self.has_low_limits {
            config.storage.page_cache_bytes = MIB;
            config.storage.reject_free_percent = 0;
            config.storage.scrub_bytes_per_second = Some(MIB);
            config.replica.lag_max_bytes = MIB;
        }
    }
}

/// Gives a broker a WAL that the load of the liveness phase fills several times.
pub(super) fn apply_liveness_settings(config: &mut BrokerConfig) {
    config.storage.wal_outstanding_max = 64 * MIB;
    config.storage.wal_file_bytes = 4 * MIB;
    config.storage.scrub_interval_ms = Some(30_000);
    config.storage.max_erasure_delay_ms = config.storage.max_erasure_delay_ms.max(60_000);
    config.storage.flush_interval_ms = 1_000;
    config.storage.wal_pool_files = 8;
}

impl BootstrapPlan {
    /// Uses a separate random generator so that the seed's other choices are unaffected.
    fn generate(seed: u64, nodes: u32, faults: bool) -> Self {
        let random = Random::from_seed(seed ^ 0xF0_04D1);
        let pick_count = |max: u32| pick(&random, &[1, 3, 5].map(|count: u32| count.min(max)));
        let (initial_voters, seed_count) = (pick_count(nodes), pick_count(nodes));
        let max_delay_ms = pick(&random, &[1, 300, 3_000]);
        let start_delays = (0..nodes).map(|_| Duration::from_millis(random.range(0..max_delay_ms))).collect();
        let fault_duration = if faults { pick(&random, &[0, 1_000, 5_000]) } else { 0 };
        Self {
            initial_voters,
            seed_count,
            start_delays,
            fault_duration: Duration::from_millis(fault_duration),
        }
    }
}

impl FaultPlan {
    fn generate(random: &Random, nodes: u32, forced: &[FaultKind]) -> Self {
        let mut kinds = BTreeMap::new();
        let is_selected_separately = |kind: &FaultKind| {
            [FaultKind::OldCopy, FaultKind::CopyBeside].contains(kind)
                || FaultKind::TIERED.contains(kind)
                || INDEPENDENT_KINDS.iter().any(|independent| independent.0 == *kind)
        };
        let base_kinds = FaultKind::ALL.iter().filter(|kind| !is_selected_separately(kind));
        // `OldCopy` is selected after all other kinds, so that it does not change their selection for
        // existing seeds.
        for kind in base_kinds.chain([&FaultKind::OldCopy]) {
            let (weight, is_selected) = (random.range(1..6), random.range(0..100) < 40);
            let is_forced = forced.contains(kind);
            if is_selected || is_forced {
                // Give requested kinds a high weight. Otherwise a short run might not inject them at all.
                kinds.insert(*kind, weight + if is_forced { FORCED_FAULT_WEIGHT } else { 0 });
            }
        }
        Self {
            kinds,
            store_kinds: Vec::new(),
            mean_interval: Duration::from_millis(pick(random, &[400, 1_000, 2_000, 4_000])),
            victim: u32::try_from(random.range(1..u64::from(nodes) + 1)).unwrap_or(1),
        }
    }
}

impl FaultPlan {
    /// Enables one of `INDEPENDENT_KINDS` for a third of the seeds, or unconditionally if `always` is set.
    /// Uses a separate random generator so that the seed's other choices are unaffected.
    fn maybe_enable(&mut self, (kind, salt): (FaultKind, u64), seed: u64, always: bool) {
        let random = Random::from_seed(seed ^ salt);
        if always || random.range(0..3) == 0 {
            self.kinds.insert(kind, random.range(1..6) + if always { FORCED_FAULT_WEIGHT } else { 0 });
        }
    }

    /// Enables the cluster clone fault only if it was requested, because it doubles the work. Disables the
    /// faults in which brokers lose their disks or leave the cluster, because the cluster then forgets their
    /// earlier incarnations.
    fn maybe_enable_clone(&mut self, forced: &[FaultKind]) {
        use FaultKind::{BitRot, CopyBeside, DiskSnapshot, LostFile, OldCopy, Orders, WalRot, Wipe};
        if forced.contains(&CopyBeside) {
            self.kinds.retain(|kind, _| {
                ![BitRot, DiskSnapshot, LostFile, OldCopy, Orders, WalRot, Wipe].contains(kind)
            });
            self.kinds.insert(CopyBeside, FORCED_FAULT_WEIGHT);
        }
    }

    /// Returns true if reassignments are the only enabled fault kind that can delay writes.
    pub(super) fn is_reassignments_only(&self) -> bool {
        self.kinds.keys().eq([&FaultKind::Orders]) && !self.store_kinds.contains(&FaultKind::AtUpload)
    }
}

impl SimPlan {
    /// Generates the plan for `seed` with the options in `config`.
    pub(super) fn generate(seed: u64, config: &SimConfig) -> Self {
        let random = Random::from_seed(seed);
        let nodes = pick(&random, &config.cluster_sizes);
        let voters = if nodes >= 5 { pick(&random, &[3, 5]) } else { 3 };
        let mut faults = FaultPlan::generate(&random, nodes, &config.forced_faults);
        for independent in INDEPENDENT_KINDS {
            faults.maybe_enable(independent, seed, config.forced_faults.contains(&independent.0));
        }
        faults.maybe_enable_clone(&config.forced_faults);
        let encrypted_brokers = encrypted_brokers::select(seed, nodes, config.force_encryption);
        if encrypted_brokers.is_empty() {
            faults.kinds.remove(&FaultKind::RotateKeys);
        }
        if !config.random_faults {
            faults.kinds.retain(|kind, _| config.forced_faults.contains(kind));
        }
        let tick = Duration::from_millis(if random.range(0..4) == 0 { 1 } else { 5 });
        let max_latency_ms = random.range(0..3);
        let settings = StorageSettings::generate(&random);
        let mut workload = WorkloadPlan::generate(&random);
        workload.maybe_add_queue(seed, config.force_queue);
        let mut plan = Self {
            seed,
            nodes,
            metadata_voters: voters,
            tick,
            disk_speed: DiskSpeed { max_latency_ms, bytes_per_second: pick_disk_bandwidth(seed) },
            settings,
            retention: config.duration + MAX_OTHER_PHASES_DURATION,
            replace_after: pick_replace_after(seed),
            bootstrap: BootstrapPlan::generate(seed, nodes, config.random_faults),
            initial_state: InitialPartitionState::from_seed(seed),
            workload,
            exactly_once: Random::from_seed(seed ^ 0x7AF).range(0..2) == 0,
            optional_workloads: WorkloadKind::select(seed, &config.forced_workloads),
            encrypted_brokers,
            remote_storage: None,
            faults,
        };
        plan.vary_cleanups();
        if plan.is_large_cluster() {
            plan.adapt_to_large_cluster();
        }
        if config.tiered || config.forced_faults.iter().any(|kind| FaultKind::TIERED.contains(kind)) {
            plan.add_tiered_storage(config);
        }
        plan
    }

    /// Makes erasures and conversions frequent in the seeds that test them. Uses a separate random generator so that
    /// the seed's other choices are unaffected.
    fn vary_cleanups(&mut self) {
        let crashes_cleanups = self.faults.kinds.contains_key(&FaultKind::AtCleanup);
        if crashes_cleanups || self.optional_workloads.contains(&WorkloadKind::Erasure) {
            self.settings.max_erasure_delay_ms = MAX_ERASURE_DELAY_MS;
            self.settings.converts_segments = Random::from_seed(self.seed ^ 0xC0_4BE7).range(0..2) == 0;
        }
    }

    /// Adds remote storage with its workload and faults. To pay for them, uses the longer tick and drops the
    /// workloads that never read old records.
    fn add_tiered_storage(&mut self, config: &SimConfig) {
        self.remote_storage = Some(RemoteStoragePlan::generate(self.seed, self.workload.max_value_bytes()));
        self.tick = Duration::from_millis(5);
        self.optional_workloads
            .retain(|kind| *kind == WorkloadKind::ShareGroups || config.forced_workloads.contains(kind));
        self.optional_workloads.push(WorkloadKind::TieredStorage);
        let random = Random::from_seed(self.seed ^ 0x0005_702E);
        let selected = FaultKind::TIERED
            .iter()
            .chain([&FaultKind::AtUpload])
            .filter(|_| config.random_faults && random.range(0..3) > 0);
        let forced = config.forced_faults.iter().filter(|kind| FaultKind::TIERED.contains(kind));
        self.faults.store_kinds = selected.chain(forced).copied().collect();
    }

    /// Returns true if the run ends with a rollback that only one guard can detect. That needs exactly three metadata
    /// voters, and a bucket's checker would report the lost entries.
    pub(super) fn ends_with_rollback_scenario(&self) -> bool {
        let has_fault = |kind| self.faults.kinds.contains_key(&kind);
        has_fault(FaultKind::DiskSnapshot)
            && self.nodes == 3
            && !has_fault(FaultKind::Orders)
            && self.remote_storage.is_none()
    }

    /// Returns true if the run ends by deleting the segments of a partition.
    pub(super) fn ends_with_damage_scenario(&self) -> bool {
        self.seed.is_multiple_of(2)
            && self.nodes <= 5
            && self.remote_storage.is_none()
            && !self.faults.kinds.contains_key(&FaultKind::Orders)
            && !self.ends_with_rollback_scenario()
    }

    /// Returns true if most brokers are neither metadata voters nor replicas of any given partition.
    pub(super) fn is_large_cluster(&self) -> bool {
        self.nodes > MAX_SMALL_CLUSTER_NODES
    }

    /// Gives every broker work and enough faults, and bounds the cost of the run.
    fn adapt_to_large_cluster(&mut self) {
        self.workload.spread_over(self.nodes);
        self.faults.mean_interval /= 2;
        // The other states are prepared one partition at a time, which would exceed the bootstrap timeout.
        self.initial_state = InitialPartitionState::New;
        // The simulated network visits every link in every tick, and the simulated disks are in memory.
        self.tick = Duration::from_millis(5);
        self.settings.wal_file_bytes = MIN_WAL_FILE_BYTES;
        self.settings.wal_pool_files = 1;
    }

    /// Derives the random seed for one component of the simulation.
    pub(super) fn derive_seed(&self, component: u64, number: u64) -> u64 {
        Random::from_seed(self.seed ^ component.rotate_left(40) ^ number.rotate_left(20)).u64()
    }
}

/// Picks the replica replacement delay, which is sometimes shorter than a broker's downtime.
fn pick_replace_after(seed: u64) -> Duration {
    Duration::from_secs(pick(&Random::from_seed(seed ^ 0x6E9), &[1, 3, 600]))
}

/// At the lowest bandwidth, the zeros of the largest WAL file occupy the device for half a second.
fn pick_disk_bandwidth(seed: u64) -> Option<u64> {
    pick(&Random::from_seed(seed ^ 0xD15C), &[None, Some(125 * MIB), Some(32 * MIB), Some(16 * MIB)])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plans(forced_workloads: &[WorkloadKind], tiered: bool) -> Vec<SimPlan> {
        let config = SimConfig {
            duration: Duration::from_secs(30),
            cluster_sizes: vec![3, 5],
            forced_faults: Vec::new(),
            forced_workloads: forced_workloads.to_vec(),
            force_queue: false,
            force_encryption: false,
            tiered,
            random_faults: true,
            liveness_faults: Vec::new(),
            keep_trace: false,
            log_filter: None,
        };
        (0..40).map(|seed| SimPlan::generate(seed, &config)).collect()
    }

    #[test]
    fn forty_seeds_run_with_and_without_every_feature() {
        let plans = plans(&[], false);
        let assert_varies = |name: &str, has_feature: &dyn Fn(&SimPlan) -> bool| {
            assert!(plans.iter().any(has_feature) && !plans.iter().all(has_feature), "{name}");
        };
        assert_varies("encryption", &|plan| !plan.encrypted_brokers.is_empty());
        assert_varies("queue", &|plan| plan.workload.queue.is_some());
        assert_varies("delayed records", &|plan| plan.workload.has_delayed_records);
        assert_varies("exactly-once", &|plan| plan.exactly_once);
        for kind in WorkloadKind::ALL {
            assert_varies(kind.name(), &|plan| plan.optional_workloads.contains(&kind));
        }
        // `Compact` also enables the key lookups.
        for kind in FaultKind::ALL
            .iter()
            .filter(|kind| **kind != FaultKind::CopyBeside && !FaultKind::TIERED.contains(kind))
        {
            assert_varies(kind.name(), &|plan| plan.faults.kinds.contains_key(kind));
        }
    }

    #[test]
    fn tiered_seeds_add_store_faults_to_their_other_faults() {
        let tiered = plans(&[], true);
        for (plain, tiered) in plans(&[], false).iter().zip(&tiered) {
            assert!(plain.remote_storage.is_none() && plain.faults.store_kinds.is_empty());
            assert_eq!(plain.faults.kinds, tiered.faults.kinds);
        }
        for kind in FaultKind::TIERED {
            assert!(tiered.iter().any(|plan| plan.faults.store_kinds.contains(&kind)), "{kind:?}");
        }
    }

    #[test]
    fn every_seed_runs_a_forced_workload() {
        assert!(
            plans(&WorkloadKind::ALL, false).iter().all(|plan| plan.optional_workloads == WorkloadKind::ALL)
        );
    }
}
