//! Runs the move planner for the controller whenever one of the planner's inputs has changed.

use std::collections::BTreeSet;
use std::sync::Arc;

use wire::ids::BrokerId;

use super::broker_load::ClusterLoad;
use super::move_planner::{self, PlannerInput};
use crate::metadata::command::Command;
use crate::metadata::image::MetadataImage;
use crate::metadata::shared_context::SharedMetadataContext;

/// The controller's balancing state, kept between planning rounds.
#[derive(Default)]
pub(crate) struct BalancerState {
    last_idle_inputs: Option<BalancerInputs>,
    /// The loads that the brokers last reported.
    reported_loads: Arc<ClusterLoad>,
    /// The last two reports, minus the disk space reserved for moves planned since then. Brokers only account for
    /// copies that have started.
    loads: ClusterLoad,
}

struct BalancerInputs {
    image: Arc<MetadataImage>,
    loads: Arc<ClusterLoad>,
    failed_brokers: BTreeSet<BrokerId>,
    full_brokers: BTreeSet<BrokerId>,
}

impl BalancerState {
    /// Returns the next commands to propose. Planning is skipped if the last round produced no commands and
    /// its inputs are unchanged.
    pub(crate) fn next_commands(
        &mut self,
        core: &SharedMetadataContext,
        image: &Arc<MetadataImage>,
        failed_brokers: BTreeSet<BrokerId>,
    ) -> Vec<Command> {
        let (loads, full_brokers) = (core.loads.borrow().clone(), core.full_brokers());
        let inputs = BalancerInputs { image: image.clone(), loads, failed_brokers, full_brokers };
        self.plan(inputs, core.config.rebalance, core.now_ms())
    }

    fn plan(&mut self, inputs: BalancerInputs, auto_rebalance: bool, now_ms: i64) -> Vec<Command> {
        if self.last_idle_inputs.as_ref().is_some_and(|last| last.is_unchanged(&inputs)) {
            return Vec::new();
        }
        if !Arc::ptr_eq(&self.reported_loads, &inputs.loads) {
            self.loads = inputs.loads.merged_with(&self.reported_loads);
            self.reported_loads = inputs.loads.clone();
        }
        let mut commands = move_planner::finished_job_commands(&inputs.image, now_ms);
        commands.extend(move_planner::broker_removal_commands(&inputs.image, now_ms));
        // Wait for the first load report. Without it, a new leader would treat every partition as empty and
        // every broker as having enough space.
        if commands.is_empty() && self.loads.is_known() {
            commands = move_planner::plan_moves(&PlannerInput {
                image: &inputs.image,
                loads: &self.loads,
                full_brokers: &inputs.full_brokers,
                failed_brokers: &inputs.failed_brokers,
                auto_rebalance,
                limit_concurrency: true,
                now_ms,
            });
            for command in &commands {
                if let Command::ReplaceReplica { group, to, .. } | Command::AddReplica { group, to } = command
                {
                    self.loads.reserve_space(*group, *to);
                }
            }
        }
        self.last_idle_inputs = commands.is_empty().then_some(inputs);
        commands
    }
}

impl BalancerInputs {
    fn is_unchanged(&self, current: &Self) -> bool {
        let (before, image) = (&self.image, &current.image);
        Arc::ptr_eq(&self.loads, &current.loads)
            && (&self.failed_brokers, &self.full_brokers) == (&current.failed_brokers, &current.full_brokers)
            && before.feature_level == image.feature_level
            && before.brokers == image.brokers
            && before.metadata_voters == image.metadata_voters
            && Arc::ptr_eq(&before.jobs, &image.jobs)
            && image.groups_changed_since(before).is_empty()
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::ids::{LeaderEpoch, RaftGroupId};

    use super::*;
    use crate::metadata::command::{IsrReport, LeaderReport};
    use crate::metadata::controller::broker_load::PartitionLoad;
    use crate::metadata::feature_level;
    use crate::metadata::job::{JobSpec, StartJob};
    use crate::metadata::state::tests::{MetadataFixture, new_topic};

    /// Creates a two-broker cluster in which broker 1, with two partitions, is draining. Also returns the
    /// destination broker.
    fn draining_cluster() -> (MetadataFixture, BrokerId) {
        let mut cluster = MetadataFixture::with_brokers(2);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::NEWEST });
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 4, 1)));
        let image = cluster.state.image().clone();
        for partition in image.live_topics().flat_map(|topic| &topic.partitions) {
            let (group, replica, epoch) = (partition.group, partition.preferred, LeaderEpoch(1));
            cluster.apply_ok(Command::ReportLeaders(vec![LeaderReport { group, replica, epoch }]));
            let report = IsrReport { group, leader: replica, epoch, isr: vec![replica] };
            cluster.apply_ok(Command::ReportIsr(vec![report]));
        }
        let (id, order) = (Uuid::from_u128(9), JobSpec::Drain { broker: BrokerId(1) });
        cluster.apply_ok(Command::StartJob(StartJob {
            id,
            spec: order,
            started_by: String::new(),
            time_ms: 1,
        }));
        (cluster, BrokerId(2))
    }

    /// Builds a load report in which every partition has 10 bytes and `broker` has `free_bytes` of free
    /// space.
    fn load_report(free_bytes: u64, broker: BrokerId) -> Arc<ClusterLoad> {
        let partitions = (1..=4).map(|id| (RaftGroupId(id), PartitionLoad { bytes: 10, rate: 0 }));
        Arc::new(ClusterLoad {
            free_bytes: [(broker, free_bytes)].into_iter().collect(),
            partitions: partitions.collect(),
            ..ClusterLoad::default()
        })
    }

    fn plan(
        balancer: &mut BalancerState,
        cluster: &MetadataFixture,
        loads: &Arc<ClusterLoad>,
    ) -> Vec<Command> {
        let (image, loads) = (Arc::new(cluster.state.image().clone()), loads.clone());
        let inputs =
            BalancerInputs { image, loads, failed_brokers: BTreeSet::new(), full_brokers: BTreeSet::new() };
        balancer.plan(inputs, true, 7)
    }

    /// Creates three brokers with six preferred leaderships each.
    fn balanced_cluster() -> MetadataFixture {
        let mut cluster = MetadataFixture::with_brokers(3);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::NEWEST });
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 18, 3)));
        cluster
    }

    /// Builds a load report with busy partitions, except that those of broker 3 have `load`, or are missing.
    fn busy_report(cluster: &MetadataFixture, load: Option<PartitionLoad>) -> Arc<ClusterLoad> {
        let partitions = cluster.state.image().live_topics().flat_map(|topic| &topic.partitions);
        let partitions = partitions.filter_map(|partition| {
            let is_affected = partition.replica(partition.preferred)?.broker == BrokerId(3);
            Some((partition.group, if is_affected { load? } else { BUSY }))
        });
        Arc::new(ClusterLoad { partitions: partitions.collect(), ..ClusterLoad::default() })
    }

    const BUSY: PartitionLoad = PartitionLoad { bytes: 10, rate: 5 << 20 };
    const IDLE: PartitionLoad = PartitionLoad { bytes: 10, rate: 0 };

    #[test]
    fn leaders_move_only_after_two_reports_of_a_lower_rate() {
        // A new leader has not measured its partitions yet, and a slow one misses the report.
        for load in [Some(IDLE), None] {
            let (cluster, mut balancer) = (balanced_cluster(), BalancerState::default());
            for report in [Some(BUSY), load, Some(BUSY), load] {
                assert_eq!(plan(&mut balancer, &cluster, &busy_report(&cluster, report)), []);
            }
            assert_ne!(plan(&mut balancer, &cluster, &busy_report(&cluster, Some(IDLE))), []);
        }
    }

    #[test]
    fn new_controller_moves_no_leaders_before_its_second_report() {
        let (cluster, mut balancer) = (balanced_cluster(), BalancerState::default());
        assert_eq!(plan(&mut balancer, &cluster, &busy_report(&cluster, Some(IDLE))), []);
        assert_ne!(plan(&mut balancer, &cluster, &busy_report(&cluster, Some(IDLE))), []);
    }

    #[test]
    fn requested_rebalance_also_waits_for_the_second_report() {
        let (mut cluster, mut balancer) = (balanced_cluster(), BalancerState::default());
        let job =
            StartJob { id: Uuid::nil(), spec: JobSpec::Rebalance, started_by: String::new(), time_ms: 1 };
        cluster.apply_ok(Command::StartJob(job));
        assert_eq!(plan(&mut balancer, &cluster, &busy_report(&cluster, Some(IDLE))), []);
        let commands = plan(&mut balancer, &cluster, &busy_report(&cluster, Some(BUSY)));
        assert!(matches!(commands[..], [Command::EndJob { .. }]), "{commands:?}");
    }

    #[test]
    fn no_moves_are_planned_before_brokers_report_free_space() {
        let ((cluster, to), mut balancer) = (draining_cluster(), BalancerState::default());
        assert_eq!(plan(&mut balancer, &cluster, &Arc::default()), []);
        assert_eq!(plan(&mut balancer, &cluster, &load_report(9, to)), []);
        assert_eq!(plan(&mut balancer, &cluster, &load_report(20, to)).len(), 2);
    }

    #[test]
    fn planned_move_reserves_disk_space_only_once() {
        let ((mut cluster, to), mut balancer) = (draining_cluster(), BalancerState::default());
        let loads = load_report(10, to);
        let mut commands = plan(&mut balancer, &cluster, &loads);
        assert_eq!(commands.len(), 1);
        cluster.apply_ok(commands.remove(0));
        assert_eq!(
            plan(&mut balancer, &cluster, &loads),
            [],
            "the broker has not reported its remaining space yet"
        );
        assert_eq!(
            plan(&mut balancer, &cluster, &load_report(10, to)).len(),
            1,
            "the new report already accounts for the first move"
        );
    }
}
