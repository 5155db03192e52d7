//! Runs the move planner for the controller whenever one of the planner's inputs has changed.

use std::collections::BTreeSet;
use std::sync::Arc;

use wire::ids::BrokerId;

use super::balance::{self, Ground};
use super::command::Command;
use super::core::Core;
use super::image::MetadataImage;
use super::loads::Loads;

/// The controller's balancing state, kept between planning rounds.
#[derive(Default)]
pub(crate) struct Balancer {
    settled: Option<Basis>,
    /// The loads that the brokers last reported.
    told: Arc<Loads>,
    /// The reported loads, minus the disk space reserved for moves planned since the report. Brokers only
    /// account for copies that have started.
    loads: Loads,
}

struct Basis {
    image: Arc<MetadataImage>,
    loads: Arc<Loads>,
    gone: BTreeSet<BrokerId>,
    full: BTreeSet<BrokerId>,
}

impl Balancer {
    /// Returns the next commands to propose. Planning is skipped if the last round produced no commands and
    /// its inputs are unchanged.
    pub(crate) fn next(
        &mut self,
        core: &Core,
        image: &Arc<MetadataImage>,
        gone: BTreeSet<BrokerId>,
    ) -> Vec<Command> {
        let (loads, full) = (core.loads.borrow().clone(), core.full());
        let basis = Basis { image: image.clone(), loads, gone, full };
        self.plan(basis, core.config.rebalance, core.now_ms())
    }

    fn plan(&mut self, basis: Basis, evens: bool, now_ms: i64) -> Vec<Command> {
        if self.settled.as_ref().is_some_and(|settled| settled.is_still(&basis)) {
            return Vec::new();
        }
        if !Arc::ptr_eq(&self.told, &basis.loads) {
            (self.told, self.loads) = (basis.loads.clone(), Loads::clone(&basis.loads));
        }
        let mut commands = balance::ended(&basis.image, now_ms);
        commands.extend(balance::leavers(&basis.image, now_ms));
        // Wait for the first load report. Without it, a new leader would treat every partition as empty and
        // every broker as having enough space.
        if commands.is_empty() && self.loads.are_known() {
            commands = balance::next(&Ground {
                image: &basis.image,
                loads: &self.loads,
                full: &basis.full,
                gone: &basis.gone,
                evens,
                bounded: true,
                now_ms,
            });
            for command in &commands {
                if let Command::ReplaceReplica { group, to, .. } | Command::PlaceReplica { group, to } =
                    command
                {
                    self.loads.take_room(*group, *to);
                }
            }
        }
        self.settled = commands.is_empty().then_some(basis);
        commands
    }
}

impl Basis {
    fn is_still(&self, now: &Self) -> bool {
        let (before, image) = (&self.image, &now.image);
        Arc::ptr_eq(&self.loads, &now.loads)
            && (&self.gone, &self.full) == (&now.gone, &now.full)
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
    use crate::metadata::job::{Order, StartJob};
    use crate::metadata::level;
    use crate::metadata::loads::PartitionLoad;
    use crate::metadata::state::tests::{Cluster, create};

    /// Creates a two-broker cluster in which broker 1, with two partitions, is draining. Also returns the
    /// destination broker.
    fn drained() -> (Cluster, BrokerId) {
        let mut cluster = Cluster::of(2);
        cluster.fine(Command::RaiseLevel { level: level::NEWEST });
        cluster.fine(Command::CreateTopic(create(1, "t", 4, 1)));
        let image = cluster.state.image().clone();
        for partition in image.live_topics().flat_map(|topic| &topic.partitions) {
            let (group, replica, epoch) = (partition.group, partition.preferred, LeaderEpoch(1));
            cluster.fine(Command::ReportLeaders(vec![LeaderReport { group, replica, epoch }]));
            let report = IsrReport { group, leader: replica, epoch, isr: vec![replica] };
            cluster.fine(Command::ReportIsr(vec![report]));
        }
        let (id, order) = (Uuid::from_u128(9), Order::Drain { broker: BrokerId(1) });
        cluster.fine(Command::StartJob(StartJob { id, order, by: String::new(), time_ms: 1 }));
        (cluster, BrokerId(2))
    }

    /// Builds a load report in which every partition has 10 bytes and `broker` has `free_bytes` of free
    /// space.
    fn told(room: u64, on: BrokerId) -> Arc<Loads> {
        let partitions = (1..=4).map(|id| (RaftGroupId(id), PartitionLoad { bytes: 10, rate: 0 }));
        Arc::new(Loads {
            room: [(on, room)].into_iter().collect(),
            partitions: partitions.collect(),
            ..Loads::default()
        })
    }

    fn plan(balancer: &mut Balancer, cluster: &Cluster, loads: &Arc<Loads>) -> Vec<Command> {
        let (image, loads) = (Arc::new(cluster.state.image().clone()), loads.clone());
        let basis = Basis { image, loads, gone: BTreeSet::new(), full: BTreeSet::new() };
        balancer.plan(basis, true, 7)
    }

    #[test]
    fn nothing_is_sent_anywhere_before_the_brokers_told_what_they_have_room_for() {
        let ((cluster, to), mut balancer) = (drained(), Balancer::default());
        assert_eq!(plan(&mut balancer, &cluster, &Arc::default()), []);
        assert_eq!(plan(&mut balancer, &cluster, &told(9, to)), []);
        assert_eq!(plan(&mut balancer, &cluster, &told(20, to)).len(), 2);
    }

    #[test]
    fn what_was_sent_to_a_broker_takes_its_room_once() {
        let ((mut cluster, to), mut balancer) = (drained(), Balancer::default());
        let loads = told(10, to);
        let mut sent = plan(&mut balancer, &cluster, &loads);
        assert_eq!(sent.len(), 1);
        cluster.fine(sent.remove(0));
        assert_eq!(
            plan(&mut balancer, &cluster, &loads),
            [],
            "the broker has not reported its remaining space yet"
        );
        assert_eq!(
            plan(&mut balancer, &cluster, &told(10, to)).len(),
            1,
            "the new report already accounts for the first move"
        );
    }
}
