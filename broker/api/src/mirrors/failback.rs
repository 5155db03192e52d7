//! Compares the topics that a failback takes over with those of the source.

use engine::metadata::mirror::TopicRole;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicId;

use super::MirrorLayer;
use super::partition_states::{PartitionStates, partitions_of};
use super::runner_interface::SourceTopicSummary;

/// A local topic, and the source's topic of the same name.
pub(super) struct FailbackTopic {
    pub(super) name: String,
    pub(super) local: TopicId,
    pub(super) source: SourceTopicSummary,
}

impl MirrorLayer {
    /// Returns a warning for each topic that the failback renames.
    ///
    /// # Errors
    /// `MirrorConflict` if a sealed topic would replace a topic that accepts writes or has other records.
    pub(super) async fn check_failback(
        &self,
        topics: &[FailbackTopic],
        deadline: Instant,
    ) -> Result<Vec<String>, ApiError> {
        let states = self.partition_states(topics.iter().map(|topic| topic.local).collect(), deadline).await;
        let mut warnings = Vec::new();
        for topic in topics {
            let role = self.image().mirrors.role(topic.local);
            let warning = self.rename_warning(topic, &states).filter(|_| role != TopicRole::Copy);
            if topic.source.is_sealed && (role == TopicRole::Writable || warning.is_some()) {
                let message = format!(
                    "cannot fail back: topic {:?} is sealed (read-only) in the source cluster",
                    topic.name
                );
                return Err(ApiError::new(ErrorCode::MirrorConflict, message)
                    .reason("the outdated topic would replace this cluster's topic, and neither would accept writes")
                    .hint("create the mirror in the other cluster, with this cluster as its source"));
            }
            warnings.extend(warning);
        }
        Ok(warnings)
    }

    /// Returns `None` if the source's topic is a promoted copy that received all local records.
    fn rename_warning(&self, topic: &FailbackTopic, states: &PartitionStates) -> Option<String> {
        let (FailbackTopic { name, local, source }, image) = (topic, self.image());
        let origin = image.mirrors.topic(*local).and_then(|state| state.origin.as_ref());
        let was_copied_from_source = origin.is_some_and(|origin| origin.topic.to_string() == source.id);
        let was_copied_to_source = source.origin_topic_id == local.to_string();
        let (mut total, mut local_only, mut is_kept) = (0_u64, 0_u64, true);
        for id in partitions_of(&image, &[*local]) {
            let has_copy = was_copied_to_source && (id.partition.0 as usize) < source.partitions;
            let sent = if has_copy { source.copied_ends.get(&id.partition.0).copied() } else { Some(0) };
            let (Some(state), Some(sent)) = (states.get(&id), sent) else {
                return Some(format!(
                    "the failback may rename topic {name:?}; the number of records that exist only in this \
                     cluster is unknown, because a leader of partition {} did not respond",
                    id.partition
                ));
            };
            let received = if was_copied_from_source { state.copied_end.0 } else { 0 };
            total = total.saturating_add(state.records_from(0, image.offset_gaps(id)));
            local_only =
                local_only.saturating_add(state.records_from(sent.max(received), image.offset_gaps(id)));
            is_kept &= has_copy && sent == state.end.0;
        }
        (!is_kept).then(|| {
            format!(
                "the failback renames topic {name:?} to {name}.diverged-TIME and replaces it with the source \
                 cluster's topic; records that exist only in this cluster: {local_only} of {total}"
            )
        })
    }
}
