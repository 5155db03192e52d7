//! Applies the commands that add and remove replicas of a partition, and that remove brokers from the
//! cluster.

use std::sync::Arc;

use uuid::Uuid;
use wire::ids::{BrokerId, LeaderEpoch, RaftGroupId, ReplicaId};

use super::MetadataState;
use crate::metadata::command::CommandReply;
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::image::{Partition, Replica};
use crate::metadata::job::{JobEndRecord, JobOutcome};
use crate::metadata::topic::config::REPLICATION_FACTOR_MAX;

impl MetadataState {
    pub(super) fn add_replica(
        &mut self,
        group: RaftGroupId,
        to: BrokerId,
    ) -> Result<CommandReply, MetadataCommandError> {
        if !self.image.brokers.contains_key(&to) {
            return Err(MetadataCommandError::UnknownBroker { broker: to });
        }
        let (_, partition) = self.partition(group)?;
        if let (Some(adding), None) = (partition.adding, partition.removing)
            && adding.broker == to
        {
            return Ok(CommandReply::Replacing { new: adding.id });
        }
        let conflict = |reason: String| Err(MetadataCommandError::ReplaceConflict { group, rule: reason });
        if partition.is_moving() {
            return conflict("another reassignment is in progress".to_owned());
        }
        if partition.replicas.len() >= usize::try_from(REPLICATION_FACTOR_MAX).unwrap_or(usize::MAX) {
            return conflict(format!("the partition already has {} replicas", partition.replicas.len()));
        }
        if let Some(other) = partition.replica_on(to) {
            return conflict(format!("broker {to} already hosts replica {}", other.id));
        }
        let new = self.new_replica_id();
        self.update_partition(group, |partition| partition.adding = Some(Replica { id: new, broker: to }))?;
        Ok(CommandReply::Replacing { new })
    }

    /// Moves a replica that is being added, and is not replacing another one, to a different broker under a
    /// new replica id.
    pub(super) fn retarget_new_replica(
        &mut self,
        group: RaftGroupId,
        adding: ReplicaId,
        old: ReplicaId,
        to: BrokerId,
    ) -> Result<CommandReply, MetadataCommandError> {
        let (_, partition) = self.partition(group)?;
        let existing = partition.replicas.iter().find(|replica| replica.broker == to);
        let reason = match existing {
            _ if adding != old => format!("replica {adding} is being added"),
            Some(other) => format!("broker {to} already hosts replica {}", other.id),
            None => {
                let new = self.new_replica_id();
                let adding = Some(Replica { id: new, broker: to });
                self.update_partition(group, |partition| partition.adding = adding)?;
                return Ok(CommandReply::Replacing { new });
            }
        };
        Err(MetadataCommandError::ReplaceConflict { group, rule: reason })
    }

    /// Cancels the addition of a replica. `epoch` must be the current leader epoch, because only the current
    /// leader knows that the replica is not a voter yet.
    pub(super) fn cancel_add_replica(
        &mut self,
        group: RaftGroupId,
        new: ReplicaId,
        epoch: LeaderEpoch,
    ) -> Result<CommandReply, MetadataCommandError> {
        let (_, partition) = self.partition(group)?;
        if partition.leader_epoch != epoch {
            let reason = format!("leader epoch {epoch} has ended, and replica {new} may already be a voter");
            return Err(MetadataCommandError::ReplaceConflict { group, rule: reason });
        }
        self.cancel_replace(group, new)
    }

    pub(super) fn drop_replica(
        &mut self,
        group: RaftGroupId,
        replica: ReplicaId,
    ) -> Result<CommandReply, MetadataCommandError> {
        let (_, partition) = self.partition(group)?;
        if partition.adding.is_none() && partition.removing == Some(replica) {
            return Ok(CommandReply::Done);
        }
        let conflict =
            |reason: &str| Err(MetadataCommandError::ReplaceConflict { group, rule: reason.to_owned() });
        if partition.is_moving() {
            return conflict("another reassignment is in progress");
        }
        if !partition.replicas.iter().any(|existing| existing.id == replica) {
            return Err(MetadataCommandError::UnknownReplica { group, replica });
        }
        if partition.replicas.len() == 1 {
            return conflict("the only replica cannot be removed");
        }
        self.update_partition(group, |partition| {
            partition.removing = Some(replica);
            // Choose another preferred leader, so that leadership moves away before the replica leaves the
            // Raft group.
            if partition.preferred == replica {
                partition.preferred = choose_successor(partition, replica);
            }
        })?;
        Ok(CommandReply::Done)
    }

    pub(super) fn complete_drop(
        &mut self,
        group: RaftGroupId,
        replica: ReplicaId,
    ) -> Result<CommandReply, MetadataCommandError> {
        let (_, partition) = self.partition(group)?;
        if partition.replica(replica).is_none() {
            return Ok(CommandReply::Done);
        }
        if partition.adding.is_some() || partition.removing != Some(replica) {
            let reason = "the replica is not being removed".to_owned();
            return Err(MetadataCommandError::ReplaceConflict { group, rule: reason });
        }
        self.update_partition(group, |partition| remove_replica(partition, replica))?;
        Ok(CommandReply::Done)
    }

    pub(super) fn set_preferred_leader(
        &mut self,
        group: RaftGroupId,
        replica: ReplicaId,
    ) -> Result<CommandReply, MetadataCommandError> {
        let (_, partition) = self.partition(group)?;
        if !partition.replicas.iter().any(|existing| existing.id == replica)
            || partition.removing == Some(replica)
        {
            return Err(MetadataCommandError::UnknownReplica { group, replica });
        }
        if partition.preferred != replica {
            self.update_partition(group, |partition| partition.preferred = replica)?;
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn remove_broker(
        &mut self,
        broker: BrokerId,
        incarnation: Uuid,
        time_ms: i64,
    ) -> Result<CommandReply, MetadataCommandError> {
        if self.image.removed_brokers.contains_key(&incarnation) {
            return Ok(CommandReply::Done);
        }
        let registered =
            self.image.brokers.get(&broker).ok_or(MetadataCommandError::UnknownBroker { broker })?;
        if registered.incarnation != incarnation {
            return Err(MetadataCommandError::StaleIncarnation { broker });
        }
        let is_hosted = |partition: &&Arc<Partition>| partition.replica_on(broker).is_some();
        if let Some(partition) = self.image.live_topics().flat_map(|topic| &topic.partitions).find(is_hosted)
        {
            let reason = format!("broker {broker} still hosts a replica of this partition");
            return Err(MetadataCommandError::ReplaceConflict { group: partition.group, rule: reason });
        }
        self.remove_from_deleted_topics(broker);
        let removed = self.image.brokers.remove(&broker);
        self.image.update_cluster_limits();
        assert!(
            removed.is_some_and(|removed| removed.incarnation == incarnation),
            "the removed broker was looked up above"
        );
        Arc::make_mut(&mut self.image.starts).remove(&broker);
        Arc::make_mut(&mut self.image.removed_brokers).insert(incarnation, broker);
        // End the jobs immediately, because a new broker may reuse the same id.
        self.end_drain_jobs(broker, &JobEndRecord { time_ms, outcome: JobOutcome::Done });
        Ok(CommandReply::Done)
    }

    /// Removes a broker's replicas from deleted topics. A topic that is undeleted later uses its other
    /// replicas. A topic is purged if one of its partitions has no other replica.
    fn remove_from_deleted_topics(&mut self, broker: BrokerId) {
        let deleted = self.image.topics.values().filter(|topic| topic.deleted_ms.is_some());
        let (mut lost, mut affected) = (Vec::new(), Vec::new());
        for topic in deleted {
            let is_hosted = |partition: &&Arc<Partition>| partition.replica_on(broker).is_some();
            for partition in topic.partitions.iter().filter(is_hosted) {
                let has_others = partition.replicas.iter().any(|replica| replica.broker != broker);
                if has_others { affected.push(partition.group) } else { lost.push(topic.id) }
            }
        }
        let index = self.image.version;
        for id in lost {
            // This cannot fail, because the topic exists and is deleted.
            let _: Result<CommandReply, MetadataCommandError> = self.purge_topic(index, id);
        }
        for group in affected {
            let needs_recovery = self.update_partition(group, |partition| {
                if partition.adding.is_some_and(|adding| adding.broker == broker) {
                    (partition.adding, partition.removing) = (None, None);
                }
                let removed_id = partition.replicas.iter().find(|replica| replica.broker == broker)?.id;
                if 2 * (partition.replicas.len() - 1) > partition.replicas.len() {
                    remove_replica(partition, removed_id);
                    return None;
                }
                let replica_ids: Vec<ReplicaId> =
                    partition.all_replicas().map(|replica| replica.id).collect();
                Some((choose_successor(partition, removed_id), replica_ids))
            });
            if let Ok(Some((survivor, replica_ids))) = needs_recovery {
                // The remaining replicas are not a majority of the group and could never elect a leader. This
                // cannot fail, because the survivor is one of the replicas that were just read.
                let _: Result<CommandReply, MetadataCommandError> =
                    self.recover_replica(group, survivor, &replica_ids);
            }
        }
    }
}

/// Removes a replica from a partition that has other replicas.
fn remove_replica(partition: &mut Partition, replica: ReplicaId) {
    let next = choose_successor(partition, replica);
    partition.replicas.retain(|existing| existing.id != replica);
    partition.transfer_roles(replica, next);
    partition.removing = partition.removing.filter(|removing| *removing != replica);
}

/// Chooses the replica that takes over the roles of a removed replica, preferring one in the ISR.
fn choose_successor(partition: &Partition, removed: ReplicaId) -> ReplicaId {
    let others = || partition.replicas.iter().map(|replica| replica.id).filter(|id| *id != removed);
    others().find(|id| partition.isr.contains(id)).or_else(|| others().next()).unwrap_or(removed)
}
