//! Commands by which partitions gain and lose replicas, and brokers leave.

use std::sync::Arc;

use uuid::Uuid;
use wire::ids::{BrokerId, LeaderEpoch, RaftGroupId, ReplicaId};

use super::MetadataState;
use crate::metadata::command::CommandReply;
use crate::metadata::error::MetaError;
use crate::metadata::image::{Partition, Replica};
use crate::metadata::job::{JobEnd, Outcome};
use crate::metadata::topic_config::REPLICATION_FACTOR_MAX;

impl MetadataState {
    pub(super) fn place_replica(
        &mut self,
        group: RaftGroupId,
        to: BrokerId,
    ) -> Result<CommandReply, MetaError> {
        if !self.image.brokers.contains_key(&to) {
            return Err(MetaError::UnknownBroker { broker: to });
        }
        let (_, partition) = self.partition(group)?;
        if let (Some(adding), None) = (partition.adding, partition.removing)
            && adding.broker == to
        {
            return Ok(CommandReply::Replacing { new: adding.id });
        }
        let conflict = |rule: String| Err(MetaError::ReplaceConflict { group, rule });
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
        self.change_partition(group, |partition| partition.adding = Some(Replica { id: new, broker: to }))?;
        Ok(CommandReply::Replacing { new })
    }

    /// Sends a replica that is on its way in, and replaces none, to another broker under another id.
    pub(super) fn redirect(
        &mut self,
        group: RaftGroupId,
        (adding, old): (ReplicaId, ReplicaId),
        to: BrokerId,
    ) -> Result<CommandReply, MetaError> {
        let (_, partition) = self.partition(group)?;
        let taken = partition.replicas.iter().find(|replica| replica.broker == to);
        let rule = match taken {
            _ if adding != old => format!("replica {adding} is being added"),
            Some(other) => format!("broker {to} already hosts replica {}", other.id),
            None => {
                let new = self.new_replica_id();
                let adding = Some(Replica { id: new, broker: to });
                self.change_partition(group, |partition| partition.adding = adding)?;
                return Ok(CommandReply::Replacing { new });
            }
        };
        Err(MetaError::ReplaceConflict { group, rule })
    }

    /// Only whoever leads now knows that the replica does not vote.
    pub(super) fn cancel_arrival(
        &mut self,
        group: RaftGroupId,
        new: ReplicaId,
        epoch: LeaderEpoch,
    ) -> Result<CommandReply, MetaError> {
        let (_, partition) = self.partition(group)?;
        if partition.leader_epoch != epoch {
            let rule = format!("leader epoch {epoch} has ended, and replica {new} may already be a voter");
            return Err(MetaError::ReplaceConflict { group, rule });
        }
        self.cancel_replace(group, new)
    }

    pub(super) fn drop_replica(
        &mut self,
        group: RaftGroupId,
        replica: ReplicaId,
    ) -> Result<CommandReply, MetaError> {
        let (_, partition) = self.partition(group)?;
        if partition.adding.is_none() && partition.removing == Some(replica) {
            return Ok(CommandReply::Done);
        }
        let conflict = |rule: &str| Err(MetaError::ReplaceConflict { group, rule: rule.to_owned() });
        if partition.is_moving() {
            return conflict("another reassignment is in progress");
        }
        if !partition.replicas.iter().any(|known| known.id == replica) {
            return Err(MetaError::UnknownReplica { group, replica });
        }
        if partition.replicas.len() == 1 {
            return conflict("the only replica cannot be removed");
        }
        self.change_partition(group, |partition| {
            partition.removing = Some(replica);
            // Whoever leads gives way to another one before the group lets it go.
            if partition.preferred == replica {
                partition.preferred = successor(partition, replica);
            }
        })?;
        Ok(CommandReply::Done)
    }

    pub(super) fn complete_drop(
        &mut self,
        group: RaftGroupId,
        replica: ReplicaId,
    ) -> Result<CommandReply, MetaError> {
        let (_, partition) = self.partition(group)?;
        if partition.replica(replica).is_none() {
            return Ok(CommandReply::Done);
        }
        if partition.adding.is_some() || partition.removing != Some(replica) {
            let rule = "the replica is not being removed".to_owned();
            return Err(MetaError::ReplaceConflict { group, rule });
        }
        self.change_partition(group, |partition| forget(partition, replica))?;
        Ok(CommandReply::Done)
    }

    pub(super) fn prefer_replica(
        &mut self,
        group: RaftGroupId,
        replica: ReplicaId,
    ) -> Result<CommandReply, MetaError> {
        let (_, partition) = self.partition(group)?;
        if !partition.replicas.iter().any(|known| known.id == replica) || partition.removing == Some(replica)
        {
            return Err(MetaError::UnknownReplica { group, replica });
        }
        if partition.preferred != replica {
            self.change_partition(group, |partition| partition.preferred = replica)?;
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn remove_broker(
        &mut self,
        broker: BrokerId,
        incarnation: Uuid,
        time_ms: i64,
    ) -> Result<CommandReply, MetaError> {
        if self.image.removed.contains_key(&incarnation) {
            return Ok(CommandReply::Done);
        }
        let known = self.image.brokers.get(&broker).ok_or(MetaError::UnknownBroker { broker })?;
        if known.incarnation != incarnation {
            return Err(MetaError::StaleIncarnation { broker });
        }
        let carries = |partition: &&Arc<Partition>| partition.replica_on(broker).is_some();
        if let Some(partition) = self.image.live_topics().flat_map(|topic| &topic.partitions).find(carries) {
            let rule = format!("broker {broker} still hosts a replica of this partition");
            return Err(MetaError::ReplaceConflict { group: partition.group, rule });
        }
        self.leave_deleted(broker);
        let left = self.image.brokers.remove(&broker);
        assert!(
            left.is_some_and(|left| left.incarnation == incarnation),
            "the removed broker was looked up above"
        );
        Arc::make_mut(&mut self.image.starts).remove(&broker);
        Arc::make_mut(&mut self.image.removed).insert(incarnation, broker);
        // At once: a new broker may get the same number.
        self.emptied(broker, &JobEnd { time_ms, outcome: Outcome::Done });
        Ok(CommandReply::Done)
    }

    /// Takes a broker out of deleted topics. Those that come back find their other replicas; a topic that has no other one of some
    /// partition goes for good.
    fn leave_deleted(&mut self, broker: BrokerId) {
        let deleted = self.image.topics.values().filter(|topic| topic.deleted_ms.is_some());
        let (mut lost, mut touched) = (Vec::new(), Vec::new());
        for topic in deleted {
            let here = |partition: &&Arc<Partition>| partition.replica_on(broker).is_some();
            for partition in topic.partitions.iter().filter(here) {
                let others = partition.replicas.iter().any(|replica| replica.broker != broker);
                if others { touched.push(partition.group) } else { lost.push(topic.id) }
            }
        }
        let index = self.image.version;
        for id in lost {
            // It is there and deleted, which is all that it takes.
            let _: Result<CommandReply, MetaError> = self.purge_topic(index, id);
        }
        for group in touched {
            let left = self.change_partition(group, |partition| {
                if partition.adding.is_some_and(|adding| adding.broker == broker) {
                    (partition.adding, partition.removing) = (None, None);
                }
                let here = partition.replicas.iter().find(|replica| replica.broker == broker)?.id;
                if 2 * (partition.replicas.len() - 1) > partition.replicas.len() {
                    forget(partition, here);
                    return None;
                }
                let known: Vec<ReplicaId> = partition.all_replicas().map(|replica| replica.id).collect();
                Some((successor(partition, here), known))
            });
            if let Ok(Some((survivor, known))) = left {
                // The rest has no majority of the group, and would never elect a leader. The survivor is one of them, and they were
                // just read.
                let _: Result<CommandReply, MetaError> = self.recover_replica(group, survivor, &known);
            }
        }
    }
}

/// Takes a replica out of a partition that has others.
fn forget(partition: &mut Partition, replica: ReplicaId) {
    let next = successor(partition, replica);
    partition.replicas.retain(|known| known.id != replica);
    partition.succeed(replica, next);
    partition.removing = partition.removing.filter(|removing| *removing != replica);
}

/// The replica that takes the part of one that goes: one in sync, if there is any.
fn successor(partition: &Partition, gone: ReplicaId) -> ReplicaId {
    let others = || partition.replicas.iter().map(|replica| replica.id).filter(|id| *id != gone);
    others().find(|id| partition.isr.contains(id)).or_else(|| others().next()).unwrap_or(gone)
}
