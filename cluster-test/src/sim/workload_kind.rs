//! The optional workloads, their names, and their selection by the seed.

use engine::runtime::Random;

/// One in this many seeds selects a workload.
const SELECTED_ONE_IN: u64 = 4;

/// A workload that only some seeds run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkloadKind {
    /// Clients register and delete schemas, and write to a topic that validates its records.
    Schemas,
    /// Kafka share consumers accept, release and reject records.
    ShareGroups,
    /// A topic gains partitions while a consumer group reads it.
    PartitionGrowth,
    /// Clients read and delete remote records. Only tiered runs have this workload.
    TieredStorage,
    /// Cron schedules tick while clients update them.
    Crons,
    /// Clients delete records, whose bytes must leave the disks.
    Erasure,
}

impl WorkloadKind {
    /// The workloads that a seed can select.
    pub const ALL: [Self; 5] =
        [Self::Schemas, Self::ShareGroups, Self::PartitionGrowth, Self::Crons, Self::Erasure];

    /// Returns the name used in reports and on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Schemas => "schemas",
            Self::ShareGroups => "share_groups",
            Self::PartitionGrowth => "partition_growth",
            Self::TieredStorage => "tiered_storage",
            Self::Crons => "crons",
            Self::Erasure => "erasure",
        }
    }

    /// Uses a separate random generator so that the seed's other choices are unaffected.
    pub(super) fn select(seed: u64, forced: &[Self]) -> Vec<Self> {
        let random = Random::from_seed(seed ^ 0x0F7_10AD);
        Self::ALL
            .into_iter()
            .filter(|kind| random.range(0..SELECTED_ONE_IN) == 0 || forced.contains(kind))
            .collect()
    }
}
