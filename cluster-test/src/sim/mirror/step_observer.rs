//! Observes the steps of a switchover in the metadata and the partitions of the running brokers. It looks
//! between two ticks, so a fault lands before any message that follows from the step is delivered.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::{MirrorState, PartitionCopyState, TopicRole};
use engine::metadata::image::MetadataImage;
use wire::ids::{GroupId, PartitionIndex, TopicIdPartition};

use super::plan::{HISTORY_TOPIC, MirrorPlan, RESUMING_GROUP, SwitchoverStep};
use super::run_context::{MIRROR_NAME, SwitchoverProgress};
use crate::sim::broker_machine::SimBrokerMachine;

/// The combined state of the running brokers of one cluster.
#[derive(Default)]
pub(super) struct ClusterView {
    /// The newest metadata image of any broker.
    image: Option<Arc<MetadataImage>>,
    /// The role and the state of each mirrored partition that has a leader, as that leader sees them.
    partitions: BTreeMap<(&'static str, u32), (TopicRole, PartitionCopyState)>,
}

impl ClusterView {
    pub(super) fn new(machines: &[Arc<SimBrokerMachine>], plan: &MirrorPlan) -> Self {
        let mut view = Self::default();
        for mirrors in machines.iter().filter_map(|machine| machine.mirror_layer()) {
            let image = mirrors.watch().borrow().clone();
            for (name, partitions) in &plan.topics {
                let Some(topic) = image.topic(name).map(|topic| topic.id) else { continue };
                for index in 0..*partitions {
                    let state =
                        mirrors.local_partition(TopicIdPartition { topic, partition: PartitionIndex(index) });
                    view.partitions
                        .extend(state.map(|state| ((*name, index), (image.mirrors.role(topic), state))));
                }
            }
            if view.image.as_ref().is_none_or(|newest| newest.version < image.version) {
                view.image = Some(image);
            }
        }
        view
    }

    fn role(&self) -> Option<TopicRole> {
        let image = self.image.as_ref()?;
        Some(image.mirrors.role(image.topic(HISTORY_TOPIC)?.id))
    }

    fn committed_offset(&self) -> Option<u64> {
        let image = self.image.as_ref()?;
        let partition =
            TopicIdPartition { topic: image.topic(HISTORY_TOPIC)?.id, partition: PartitionIndex(0) };
        let group = image.consumer_groups.get(&GroupId(RESUMING_GROUP.to_owned()))?;
        Some(group.committed(partition)?.offset.0)
    }
}

/// Returns the steps that the switchover has reached for the first time, in order.
pub(super) fn observe_steps(
    progress: &mut SwitchoverProgress,
    [source, target]: [ClusterView; 2],
    plan: &MirrorPlan,
) -> Vec<SwitchoverStep> {
    let Some(mirror) = target.image.as_ref().and_then(|image| image.mirrors.get(MIRROR_NAME)) else {
        return Vec::new();
    };
    let is_writable =
        |(role, state): &(TopicRole, PartitionCopyState)| *role == TopicRole::Writable && state.is_current;
    let up_to = |last: SwitchoverStep| SwitchoverStep::TO_PROMOTION[..=last as usize].to_vec();
    let mut steps = match mirror.state {
        MirrorState::Switching { .. } => up_to(step_while_switching(progress, &source, &target, plan)),
        MirrorState::Promoted if target.partitions.values().any(is_writable) => {
            up_to(SwitchoverStep::PartitionWritable)
        }
        MirrorState::Promoted => up_to(SwitchoverStep::Promoted),
        _ if mirror.pending_unseal.is_none() => Vec::new(),
        _ if source.role() == Some(TopicRole::Writable) => {
            vec![SwitchoverStep::Cancelled, SwitchoverStep::Unsealed]
        }
        _ => vec![SwitchoverStep::Cancelled],
    };
    steps.retain(|step| progress.reached.insert(*step));
    steps
}

fn step_while_switching(
    progress: &SwitchoverProgress,
    source: &ClusterView,
    target: &ClusterView,
    plan: &MirrorPlan,
) -> SwitchoverStep {
    let partition_count: u32 = plan.topics.iter().map(|(_, partitions)| partitions).sum();
    let sealed_count = source.partitions.values().filter(|(_, state)| state.is_final).count();
    let are_records_copied = source.partitions.iter().all(|(partition, (_, sealed))| {
        target.partitions.get(partition).is_some_and(|(_, copy)| copy.end == sealed.end)
    });
    if source.role() != Some(TopicRole::Sealed) {
        SwitchoverStep::Started
    } else if sealed_count == 0 {
        SwitchoverStep::SealCommitted
    } else if sealed_count < partition_count as usize {
        SwitchoverStep::PartitionSealed
    } else if !are_records_copied {
        SwitchoverStep::AllSealed
    } else if target.committed_offset() != Some(progress.committed_offset) {
        SwitchoverStep::RecordsCopied
    } else {
        SwitchoverStep::OffsetsCopied
    }
}
