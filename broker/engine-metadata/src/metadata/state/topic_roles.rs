//! Changes the roles of topics: seals them for a switchover, and makes them writable again.

use std::collections::BTreeSet;

use wire::ids::{GroupId, TopicId};

use super::MetadataState;
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::feature_level;
use crate::metadata::mirror::{MirrorError, SEALED_PAUSE_REASON, SealToken, TopicRole};
use crate::queue::{PauseInfo, QueueDefinition};
use crate::transaction::{TransactionCommand, TxnState};

pub(super) fn conflict(message: String, hint: &str) -> MetadataCommandError {
    MetadataCommandError::Mirror(MirrorError::Conflict { message, hint: hint.to_owned() })
}

impl MetadataState {
    pub(super) fn seal_for_switchover(
        &mut self,
        token: SealToken,
        topics: &[TopicId],
        time_ms: i64,
    ) -> Result<(), MetadataCommandError> {
        for id in topics {
            let name = self.live_topic(*id)?.name.clone();
            let state = self.image.mirrors.topic_mut(*id);
            let problem = match (state.role, state.seal) {
                (TopicRole::Writable, Some(released)) if released.supersedes(token) => {
                    "was already made writable again, because this switchover was cancelled"
                }
                (TopicRole::Writable, _) => "",
                (TopicRole::Sealed, Some(holder)) if token.supersedes(holder) => "",
                (TopicRole::Sealed, _) => "is sealed (read-only) for another switchover",
                (TopicRole::Copy | TopicRole::Detached, _) => "is itself a read-only copy",
            };
            if !problem.is_empty() {
                let message = format!("topic {name:?} in the source cluster {problem}");
                return Err(conflict(
                    message,
                    "make the topic writable in the source cluster, then repeat the switchover",
                ));
            }
            state.seal = Some(token);
        }
        self.seal(topics, time_ms)
    }

    /// Seals topics and pauses their queues. Their open transactions are aborted in the same step, so none can
    /// commit with only a part of its records.
    pub(super) fn seal(&mut self, topics: &[TopicId], time_ms: i64) -> Result<(), MetadataCommandError> {
        topics.iter().for_each(|id| self.set_role(*id, TopicRole::Sealed));
        for queue in
            self.image.queues_reading(topics).into_iter().filter(|queue| queue.settings.paused.is_none())
        {
            let pause = PauseInfo { reason: SEALED_PAUSE_REASON.to_owned(), since_ms: time_ms };
            self.set_queue_pause(&queue.name, Some(pause));
        }
        let topics: BTreeSet<&TopicId> = topics.iter().collect();
        let has_offsets = |state: &TxnState| match state {
            TxnState::Open { offsets, .. }
                if self.image.feature_level >= feature_level::SEAL_PENDING_OFFSETS =>
            {
                offsets
                    .values()
                    .flat_map(|pending| pending.offsets.keys())
                    .any(|id| topics.contains(&id.topic))
            }
            _ => false,
        };
        let open: Vec<(String, u64)> = (self.image.transactions.open())
            .filter(|(_, open)| {
                has_offsets(&open.state)
                    || open.state.partitions().any(|partition| topics.contains(&partition.topic))
            })
            .filter_map(|(id, open)| Some((id.clone(), open.state.number()?)))
            .collect();
        for (id, number) in open {
            self.apply_transaction_command(&id, &TransactionCommand::TimeOut { number, time_ms })?;
        }
        Ok(())
    }

    pub(super) fn unseal(&mut self, token: SealToken, topics: &[TopicId]) {
        for id in topics {
            if self.image.topic_by_id(*id).is_none() {
                continue;
            }
            let state = self.image.mirrors.topic_mut(*id);
            let is_released = match (state.role, state.seal) {
                (TopicRole::Sealed, Some(holder)) => token.supersedes(holder),
                (TopicRole::Writable, released) => {
                    released.is_none_or(|released| !released.supersedes(token))
                }
                _ => false,
            };
            if is_released {
                state.seal = Some(token);
                self.set_role(*id, TopicRole::Writable);
            }
        }
        self.resume_sealed_queues(topics, |_| false);
    }

    pub(super) fn release_topics(&mut self, topics: &[TopicId]) -> Result<(), MetadataCommandError> {
        for id in topics {
            self.check_unowned(*id, &self.live_topic(*id)?.name)?;
            self.set_role(*id, TopicRole::Writable);
        }
        self.resume_sealed_queues(topics, |_| false);
        Ok(())
    }

    pub(super) fn check_unowned(&self, id: TopicId, name: &str) -> Result<(), MetadataCommandError> {
        self.image.mirrors.owner(id).map_or(Ok(()), |owner| {
            let message = format!("topic {name:?} belongs to mirror {:?}", owner.name);
            Err(conflict(message, "switch over or fail over that mirror, or remove the topic from it"))
        })
    }

    /// Fails if the topic has one of the `rejected` roles.
    pub(super) fn check_role(&self, id: TopicId, rejected: &[TopicRole]) -> Result<(), MetadataCommandError> {
        let role = self.image.mirrors.role(id);
        match self.image.topic_by_id(id).filter(|_| rejected.contains(&role)) {
            Some(topic) => role.check_writable(&topic.name).map_err(MetadataCommandError::Mirror),
            None => Ok(()),
        }
    }

    pub(super) fn set_role(&mut self, id: TopicId, role: TopicRole) {
        let previous = self.image.mirrors.role(id);
        if previous != role {
            let state = self.image.mirrors.topic_mut(id);
            // One log entry can change a role twice, so its index alone would not always increase.
            (state.role, state.generation) = (role, self.image.version.max(state.generation + 1));
            if previous == TopicRole::Copy
                && self.image.feature_level >= feature_level::PROMOTED_COPY_EPOCHS
                && let Ok(topic) = self.topic_mut(id)
            {
                std::sync::Arc::make_mut(&mut topic.attributes).is_translated_copy = true;
            }
            if [previous, role].contains(&TopicRole::Detached)
                && self.image.feature_level >= feature_level::DETACHED_TOPICS
            {
                self.notify_groups_of_topic_change(id, None);
            }
        }
    }

    /// Resumes the queues that a seal of `topics` paused, unless they read a topic that is still read-only.
    pub(super) fn resume_sealed_queues(
        &mut self,
        topics: &[TopicId],
        is_excluded: impl Fn(&GroupId) -> bool,
    ) {
        for queue in self.image.queues_reading(topics) {
            let is_sealed =
                queue.settings.paused.as_ref().is_some_and(|pause| pause.reason == SEALED_PAUSE_REASON);
            let is_blocked = (self.image.covered_topics(&queue.settings.topics).iter()).any(|topic| {
                matches!(self.image.mirrors.role(topic.id), TopicRole::Sealed | TopicRole::Copy)
            });
            if is_sealed && !is_blocked && !is_excluded(&queue.name) {
                self.set_queue_pause(&queue.name, None);
            }
        }
    }

    pub(super) fn set_queue_pause(&mut self, name: &GroupId, paused: Option<PauseInfo>) {
        let Some(queue) = self.image.queues.get(name).filter(|queue| queue.settings.paused != paused) else {
            return;
        };
        let mut queue = QueueDefinition::clone(queue);
        (queue.settings.paused, queue.version) = (paused, queue.version + 1);
        self.store_queue(queue);
    }
}
