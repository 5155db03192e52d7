//! The metadata group's state machine, which applies commands to the metadata image.
//!
//! It is deterministic: it uses no clock, randomness or I/O (I8). A rejected command changes nothing.
//!
//! Invariants are asserted where the state is modified, so that a replica that diverges from the others stops
//! before it spreads the error.

pub mod claims;
mod cluster_membership;
mod crons;
mod groups;
mod jobs;
mod mirror_fence;
mod mirrors;
pub(crate) mod purge_plan;
mod queues;
mod reassignments;
mod recoveries;
pub mod remote_storage;
mod replica_state;
mod security;
mod topic_roles;
pub mod topics;
mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;

use mutant::Mutant;
use wire::ids::{BrokerId, GroupId, ProducerId, RaftGroupId, ReplicaId, TopicId};

use super::claim::ClaimKind;
use super::command::{ChangeTopic, Command, CommandReply};
use super::command_error::MetadataCommandError;
use super::image::{MetadataGroupMember, MetadataImage, Partition, Topic};
use super::limits::{queue_bytes, security_entry_bytes};
use super::placement::hosted_counts::HostedCountsCache;
use super::storage::tagged_fields::TaggedFields;
use super::topic::attributes::{TopicAttributes, TopicAttributesChange};
use crate::group::{PendingRebalance, TopicCatalog as _};
use crate::schema::{SchemaCommand, VersionOrigin};

/// Maximum number of producer ids that one command can allocate.
pub const MAX_PRODUCER_ID_BLOCK: u32 = 10_000;

/// Counters for ids that are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct IdCounters {
    /// The next Raft group id. Id 0 is the metadata group.
    pub next_group: u64,
    /// Next replica id.
    pub next_replica: u64,
    /// Next producer id.
    pub next_producer: u64,
}

/// The state machine's state: the mutable metadata image and the id counters.
#[derive(Debug, Clone)]
pub struct MetadataState {
    image: MetadataImage,
    next_group: u64,
    /// Consumer groups that need a rebalance because their membership changed in the entry being applied.
    /// Empty between entries.
    pending_rebalances: BTreeMap<GroupId, PendingRebalance>,
    hosted_counts: HostedCountsCache,
}

impl Default for MetadataState {
    fn default() -> Self {
        let (next_replica, next_producer) = (ReplicaId(1), ProducerId(1));
        let image = MetadataImage { next_replica, next_producer, ..MetadataImage::default() };
        Self {
            image,
            next_group: 1,
            pending_rebalances: BTreeMap::new(),
            hosted_counts: HostedCountsCache::default(),
        }
    }
}

impl MetadataState {
    /// Creates the state from an image and counters that were read from a snapshot.
    pub fn from_image(image: MetadataImage, counters: IdCounters) -> Self {
        let mut state = Self { image, next_group: counters.next_group, ..Self::default() };
        state.image.next_replica = ReplicaId(counters.next_replica);
        state.image.next_producer = ProducerId(counters.next_producer);
        state.image.update_cluster_limits();
        state.image.queue_bytes = state.image.queues.values().map(|queue| queue_bytes(queue)).sum();
        state.image.security_bytes =
            state.image.security_entries.iter().map(|(key, text)| security_entry_bytes(key, text)).sum();
        state
    }

    /// Returns the current metadata image.
    pub fn image(&self) -> &MetadataImage {
        &self.image
    }

    /// Returns the next ids to be allocated.
    pub fn counters(&self) -> IdCounters {
        IdCounters {
            next_group: self.next_group,
            next_replica: self.image.next_replica.0,
            next_producer: self.image.next_producer.0,
        }
    }

    /// Records that the log has been applied up to `index`, regardless of the entry's type.
    pub fn advance_version(&mut self, index: u64) {
        self.image.version = self.image.version.max(index);
    }

    /// Stores the metadata group's Raft membership in the image.
    pub fn set_membership(&mut self, voters: Vec<MetadataGroupMember>, learners: Vec<MetadataGroupMember>) {
        self.image.metadata_voters = voters;
        self.image.metadata_learners = learners;
    }

    /// Applies an entry that contains a single command.
    ///
    /// # Errors
    /// The reason why the command was rejected. Nothing was changed.
    pub fn apply(&mut self, index: u64, command: &Command) -> Result<CommandReply, MetadataCommandError> {
        let reply = self.apply_all(index, std::slice::from_ref(command)).pop();
        reply.unwrap_or_else(|| unreachable!("every command has a reply"))
    }

    /// Applies the commands of the entry at `index` in order. Returns each command's reply, or the reason why
    /// it was rejected.
    pub fn apply_all(
        &mut self,
        index: u64,
        commands: &[Command],
    ) -> Vec<Result<CommandReply, MetadataCommandError>> {
        assert!(
            self.pending_rebalances.is_empty(),
            "the previous entry must have completed its pending rebalances"
        );
        self.advance_version(index);
        let mut replies: Vec<_> = commands.iter().map(|command| self.apply_command(index, command)).collect();
        self.run_pending_rebalances(commands, &mut replies);
        replies
    }

    fn apply_command(&mut self, index: u64, command: &Command) -> Result<CommandReply, MetadataCommandError> {
        if !self.image.is_formed() && !matches!(command, Command::FormCluster { .. }) {
            return Err(MetadataCommandError::NotFormed);
        }
        match command {
            Command::FormCluster { cluster_id, name } => self.form_cluster(*cluster_id, name),
            Command::RegisterBroker { broker, time_ms } => {
                self.register_broker(broker, &TaggedFields::default(), *time_ms)
            }
            Command::RegisterBrokerWithFields { broker, tagged_fields, time_ms } => {
                self.register_broker(broker, tagged_fields, *time_ms)
            }
            Command::FenceBroker { broker, incarnation, time_ms } => {
                self.set_fenced(*broker, *incarnation, true, *time_ms)
            }
            Command::UnfenceBroker { broker, incarnation, time_ms } => {
                self.set_fenced(*broker, *incarnation, false, *time_ms)
            }
            Command::SetDraining { broker, draining, time_ms } => {
                self.set_draining(*broker, *draining, *time_ms)
            }
            Command::CreateTopic(_)
            | Command::CreateTopicWithAttributes { .. }
            | Command::DeleteTopic { .. }
            | Command::PurgeTopic { .. }
            | Command::UndeleteTopic { .. }
            | Command::UndeleteTopicAs { .. }
            | Command::AddPartitions { .. } => self.apply_topic_command(index, command, &[]),
            Command::WithReplicaAssignment(assignment, command) => {
                self.apply_topic_command(index, command, assignment)
            }
            Command::AlterTopic { id, set, reset } => {
                let (set, reset, attributes) = (set.clone(), reset.clone(), TopicAttributesChange::default());
                self.alter_topic(&ChangeTopic { id: *id, set, reset, attributes })
            }
            Command::ChangeTopic(change) => self.alter_topic(change),
            Command::ReportLeaders(reports) => Ok(self.report_leaders(reports)),
            Command::ReportIsr(reports) => Ok(self.report_isr(reports)),
            Command::ReplaceReplica { group, old, to } => self.replace_replica(*group, *old, *to),
            Command::CompleteReplace { group, new } => self.complete_replace(*group, *new),
            Command::CancelReplace { group, new } => self.cancel_replace(*group, *new),
            Command::SetInitializer { group, replica } => self.set_initializer(*group, *replica),
            Command::AllocateProducerIds { count } => self.allocate_producer_ids(*count),
            Command::Group { id, command } => self.apply_group_command(id, command),
            Command::RaiseLevel { level } => self.raise_feature_level(*level),
            Command::RegisterStart { broker, incarnation, first, tokens } => {
                self.register_start(*broker, *incarnation, *first, tokens)
            }
            Command::Cron(command) => self.apply_cron_command(command),
            Command::PutQueue(queue) => self.put_queue(queue),
            Command::PutGroupConfig(change) => self.put_group_config(change),
            Command::ClaimResources(batch) => self.claim_resources(batch),
            Command::ReleaseResources(batch) => Ok(self.release_resources(batch)),
            Command::RemoteStorage(command) => self.apply_remote_storage_command(command),
            Command::DropQueue { name, id } => Ok(self.drop_queue(name, *id)),
            Command::UpdateSecurity(changes) => self.update_security_entries(changes),
            Command::RecoverReplica { group, survivor, known } => {
                self.recover_replica(*group, *survivor, known)
            }
            Command::RecoverPartition(command) => self.recover_partition(command),
            Command::ReportOffsetGaps(reports) => Ok(self.report_offset_gaps(reports)),
            Command::BackdateDeletion { id, time_ms } => self.backdate_deletion(*id, *time_ms),
            Command::AddReplica { group, to } => self.add_replica(*group, *to),
            Command::DropReplica { group, replica } => self.drop_replica(*group, *replica),
            Command::CompleteDrop { group, replica } => self.complete_drop(*group, *replica),
            Command::CancelAddReplica { group, new, epoch } => self.cancel_add_replica(*group, *new, *epoch),
            Command::SetPreferredLeader { group, replica } => self.set_preferred_leader(*group, *replica),
            Command::StartJob(start) => self.start_job(start),
            Command::EndJob { number, end } => self.end_job(*number, end),
            Command::RemoveBroker { broker, incarnation, time_ms } => {
                self.remove_broker(*broker, *incarnation, *time_ms)
            }
            Command::SkipIds { count } => Ok(self.skip_ids(*count)),
            Command::Transaction { id, command } => self.apply_transaction_command(id, command),
            Command::Schema(command) => self.apply_schema_command(index, command),
            Command::Mirror { command, time_ms } => self.apply_mirror_command(command, *time_ms),
            Command::Fenced(fence, command) => self.apply_fenced(index, *fence, command),
            Command::EvictTransactionalIds(victims) => Ok(self.evict_transactional_ids(victims)),
            Command::ReportLogStart(partition, report) => Ok(self.report_log_start(*partition, *report)),
            Command::RecordMarkers(written_markers) => Ok(self.record_written_markers(written_markers)),
        }
    }

    /// Applies a topic command that may change the partitions that consumer groups have to assign.
    fn apply_topic_command(
        &mut self,
        index: u64,
        command: &Command,
        assignment: &[Vec<BrokerId>],
    ) -> Result<CommandReply, MetadataCommandError> {
        match command {
            Command::CreateTopic(topic) => {
                self.change_topic_and_notify(topic.id, Some(topic.time_ms), |state| {
                    state.create_writable_topic(topic, TopicAttributes::default(), assignment)
                })
            }
            Command::CreateTopicWithAttributes { topic, tagged_fields } => {
                self.change_topic_and_notify(topic.id, Some(topic.time_ms), |state| {
                    state.create_writable_topic(
                        topic,
                        TopicAttributes::from_fields(tagged_fields.clone()),
                        assignment,
                    )
                })
            }
            Command::DeleteTopic { id, time_ms } => {
                self.change_topic_and_notify(*id, Some(*time_ms), |state| state.delete_topic(*id, *time_ms))
            }
            Command::UndeleteTopic { id, time_ms } => {
                self.change_topic_and_notify(*id, Some(*time_ms), |state| state.undelete_topic(*id, None))
            }
            Command::UndeleteTopicAs { id, name, time_ms } => {
                self.change_topic_and_notify(*id, Some(*time_ms), |state| {
                    state.undelete_topic(*id, Some(name))
                })
            }
            Command::AddPartitions { id, total } => {
                self.change_topic_and_notify(*id, None, |state| state.add_partitions(*id, *total, assignment))
            }
            Command::PurgeTopic { id } => self.purge_topic(index, *id),
            _ => Ok(CommandReply::Done),
        }
    }

    /// Changes a topic, and notifies the consumer groups if the topic was created, expanded or deleted.
    fn change_topic_and_notify(
        &mut self,
        id: TopicId,
        time_ms: Option<i64>,
        change: impl FnOnce(&mut Self) -> Result<CommandReply, MetadataCommandError>,
    ) -> Result<CommandReply, MetadataCommandError> {
        let before = self.image.by_id(id);
        let reply = change(self)?;
        if self.image.by_id(id) != before {
            self.notify_groups_of_topic_change(id, time_ms);
        }
        Ok(reply)
    }

    fn apply_schema_command(
        &mut self,
        index: u64,
        command: &SchemaCommand,
    ) -> Result<CommandReply, MetadataCommandError> {
        if let SchemaCommand::Register(register) = command
            && matches!(register.origin, VersionOrigin::Client { .. })
            && self.image.schemas.already_registered(register).is_none()
        {
            self.image.mirrors.check_schemas_writable().map_err(MetadataCommandError::Schema)?;
        }
        let reply = self.image.schemas.apply(index, command).map_err(MetadataCommandError::Schema)?;
        if let SchemaCommand::Delete(deletion) = command {
            self.remove_claim_if_deleted(&ClaimKind::Subject.named(&deletion.subject));
        }
        Ok(CommandReply::Schema(reply))
    }

    fn allocate_producer_ids(&mut self, count: u32) -> Result<CommandReply, MetadataCommandError> {
        if !(1..=MAX_PRODUCER_ID_BLOCK).contains(&count) {
            let what = "the number of producer ids".to_owned();
            return Err(MetadataCommandError::OutOfBounds { what, given: count, max: MAX_PRODUCER_ID_BLOCK });
        }
        let first = self.image.next_producer;
        if !mutant::is_active(Mutant::ProducerIdsReused) {
            self.image.next_producer = ProducerId(first.0 + u64::from(count));
        }
        Ok(CommandReply::ProducerIds { first, count })
    }

    fn new_replica_id(&mut self) -> ReplicaId {
        let id = self.image.next_replica;
        self.image.next_replica = ReplicaId(id.0 + 1);
        id
    }

    fn new_group_id(&mut self) -> RaftGroupId {
        let id = RaftGroupId(self.next_group);
        self.next_group += 1;
        id
    }

    fn topic_mut(&mut self, id: TopicId) -> Result<&mut Topic, MetadataCommandError> {
        let topics = Arc::make_mut(&mut self.image.topics);
        let topic = topics.get_mut(&id).ok_or(MetadataCommandError::UnknownTopic { id })?;
        Ok(Arc::make_mut(topic))
    }

    /// Modifies the partition of a Raft group. The topic is copied on write, so older images are not
    /// affected.
    fn update_partition<T>(
        &mut self,
        group: RaftGroupId,
        change: impl FnOnce(&mut Partition) -> T,
    ) -> Result<T, MetadataCommandError> {
        let unknown = || MetadataCommandError::UnknownGroup { group };
        let (topic, index) = *self.image.groups.get(&group).ok_or_else(unknown)?;
        let topics = Arc::make_mut(&mut self.image.topics);
        let topic = Arc::make_mut(topics.get_mut(&topic).ok_or_else(unknown)?);
        let position = usize::try_from(index.0).map_err(|_| unknown())?;
        let partition = Arc::make_mut(topic.partitions.get_mut(position).ok_or_else(unknown)?);
        let epoch = partition.leader_epoch;
        let result = change(partition);
        assert_eq!(
            (partition.group, partition.index),
            (group, index),
            "a partition's Raft group and index must not change"
        );
        assert!(epoch <= partition.leader_epoch, "a partition's leader epoch must not decrease");
        assert_partition_invariants(partition);
        Ok(result)
    }

    fn partition(&self, group: RaftGroupId) -> Result<(&Arc<Topic>, &Arc<Partition>), MetadataCommandError> {
        self.image.group(group).ok_or(MetadataCommandError::UnknownGroup { group })
    }
}

/// Asserts the invariants that hold for a partition after every command. The leader and the ISR are only the
/// last reported values, and may name replicas that no longer exist.
fn assert_partition_invariants(partition: &Partition) {
    let Partition { replicas, adding, removing, preferred, isr, .. } = partition;
    let is_voter = |id: ReplicaId| replicas.iter().any(|replica| replica.id == id);
    assert!(
        !isr.is_empty(),
        "the ISR must keep its last replica, so that operators can see which replica has the data"
    );
    assert!(is_voter(*preferred), "the preferred leader must be a replica of the partition");
    assert!(removing.is_none_or(is_voter), "the replica being removed must still be in the replica set");
    assert!(
        adding.is_none_or(|adding| !is_voter(adding.id)),
        "the replica being added must not be in the replica set yet"
    );
    let count_on = |broker: BrokerId| replicas.iter().filter(|replica| replica.broker == broker).count();
    assert!(
        replicas.iter().all(|replica| count_on(replica.broker) == 1),
        "a broker must host at most one replica of a partition"
    );
}

#[cfg(test)]
mod mirror_tests;
#[cfg(any(test, feature = "testing"))]
pub mod test_fixture;
#[cfg(test)]
pub(crate) mod tests;
