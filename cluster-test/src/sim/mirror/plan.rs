//! The choices that the seed makes for a run with a mirror.

use std::time::Duration;

use engine::runtime::Random;

use crate::sim::random::pick;
use crate::sim::run_types::SimConfig;

/// Number of brokers in each cluster. Every broker has a replica of every partition.
pub(super) const BROKERS: u32 = 3;
/// The topic of the workload whose history goes to the history checker.
pub(super) const HISTORY_TOPIC: &str = "t";
pub(super) const TRANSACTIONAL_TOPIC: &str = "transactions";
pub(super) const COMPACTED_TOPIC: &str = "keyed";
/// The topic whose retention overtakes the mirror.
pub(super) const EXPIRING_TOPIC: &str = "expiring";
/// The consumer group that must resume exactly at its last commit after a switchover.
pub(super) const RESUMING_GROUP: &str = "resuming";

/// Shorter runs have a fifth of the load, so that an unoptimized build can run them.
const FULL_LOAD_DURATION: Duration = Duration::from_secs(10);

/// The events that lead to the promotion of the standby cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MirrorScenario {
    /// A switchover.
    Switchover,
    /// A switchover whose cancellation, sent at this step, races with the promotion; then another switchover.
    Cancel(SwitchoverStep),
    /// A failover while the link is cut, after which both clusters accept writes.
    Failover,
    /// Retention deletes records that were not copied; then a switchover.
    Retention,
}

/// The steps of a switchover, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SwitchoverStep {
    /// The target has committed the start of the switchover.
    Started,
    /// The source has committed the seal in its metadata.
    SealCommitted,
    /// One source partition is sealed.
    PartitionSealed,
    /// All source partitions are sealed, and their transactions have ended.
    AllSealed,
    /// The target has all records.
    RecordsCopied,
    /// The target also has the last group offsets.
    OffsetsCopied,
    /// The target has committed the promotion.
    Promoted,
    /// One target partition is writable.
    PartitionWritable,
    /// Instead of the promotion, the target has committed a cancellation.
    Cancelled,
    /// After a cancellation, the source has committed the release of the seal.
    Unsealed,
}

impl SwitchoverStep {
    /// The steps of a switchover that is not cancelled.
    pub(super) const TO_PROMOTION: [Self; 8] = [
        Self::Started,
        Self::SealCommitted,
        Self::PartitionSealed,
        Self::AllSealed,
        Self::RecordsCopied,
        Self::OffsetsCopied,
        Self::Promoted,
        Self::PartitionWritable,
    ];
}

/// One end of a mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MirrorSide {
    Source,
    Target,
}

/// A fault in a run with a mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MirrorFault {
    /// The link between the clusters drops all packets.
    CutLink,
    /// The link between the clusters holds all packets back and delivers them late.
    HoldLink,
    /// The metadata leader is killed or loses power.
    CrashController(MirrorSide),
    /// A random broker is killed or loses power.
    CrashBroker(MirrorSide),
    /// All brokers are killed or lose power.
    CrashCluster(MirrorSide),
    /// The metadata leader is partitioned from its cluster, but still reaches the other cluster and the clients.
    IsolateController(MirrorSide),
}

impl MirrorFault {
    /// All faults.
    pub(super) const ALL: [Self; 10] = [
        Self::CutLink,
        Self::CrashCluster(MirrorSide::Source),
        Self::CrashCluster(MirrorSide::Target),
        Self::CrashController(MirrorSide::Source),
        Self::CrashController(MirrorSide::Target),
        Self::HoldLink,
        Self::CrashBroker(MirrorSide::Source),
        Self::CrashBroker(MirrorSide::Target),
        Self::IsolateController(MirrorSide::Source),
        Self::IsolateController(MirrorSide::Target),
    ];
}

/// The mirror-specific choices of one seed.
#[derive(Debug, Clone)]
pub(super) struct MirrorPlan {
    pub(super) scenario: MirrorScenario,
    /// A step at which every switchover gets this fault. The other steps get random faults. `None` disables
    /// all faults.
    pub(super) required_fault: Option<(SwitchoverStep, MirrorFault)>,
    /// One-way delay of the link between the clusters.
    pub(super) link_delay: Duration,
    /// Duration of each of the two periods in which the mirror runs under random faults.
    pub(super) mirroring_duration: Duration,
    /// Multiplies the intervals between the requests of each client.
    pub(super) interval_factor: u64,
    /// The mirrored topics with their partition counts.
    pub(super) topics: Vec<(&'static str, u32)>,
}

impl MirrorPlan {
    /// Any 80 consecutive seeds cover every pair of a step and a fault, and any 7 cover every scenario.
    pub(super) fn generate(seed: u64, config: &SimConfig) -> Self {
        let random = Random::from_seed(seed ^ 0x0031_7707);
        let steps = SwitchoverStep::TO_PROMOTION;
        let scenario = match seed % 7 {
            0 | 4 => MirrorScenario::Switchover,
            1 | 5 => MirrorScenario::Cancel(pick(&random, &steps[..SwitchoverStep::Promoted as usize])),
            2 | 6 => MirrorScenario::Failover,
            _ => MirrorScenario::Retention,
        };
        let pair = usize::try_from(seed % (steps.len() * MirrorFault::ALL.len()) as u64).unwrap_or(0);
        let step = pair % steps.len();
        let fault = MirrorFault::ALL[(pair / steps.len() + step) % MirrorFault::ALL.len()];
        let mut topics =
            vec![(HISTORY_TOPIC, pick(&random, &[1, 2, 3])), (TRANSACTIONAL_TOPIC, 2), (COMPACTED_TOPIC, 1)];
        topics.extend((scenario == MirrorScenario::Retention).then_some((EXPIRING_TOPIC, 1)));
        Self {
            scenario,
            required_fault: config.random_faults.then_some((steps[step], fault)),
            link_delay: Duration::from_millis(pick(&random, &[1, 10, 50, 150])),
            mirroring_duration: config.duration / 2,
            interval_factor: if config.duration < FULL_LOAD_DURATION { 5 } else { 1 },
            topics,
        }
    }

    /// Returns the number of partitions of a mirrored topic.
    pub(super) fn partition_count(&self, topic: &str) -> u32 {
        self.topics.iter().find(|(name, _)| *name == topic).map_or(0, |(_, partitions)| *partitions)
    }
}
