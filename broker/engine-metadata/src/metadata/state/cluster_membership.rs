//! Applies the commands that form the cluster, raise its feature level, and register, fence and drain
//! brokers.

use std::sync::Arc;

use mutant::Mutant;
use raft_store::StartHistory;
use uuid::Uuid;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::MetadataState;
use crate::metadata::command::{BrokerRegistration, CommandReply};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::feature_level;
use crate::metadata::image::{BrokerEntry, CLUSTER_LIMITS_TAG, LEVEL_TAG, RegisteredBrokerStart};
use crate::metadata::storage::tagged_fields::TaggedFields;

impl MetadataState {
    pub(super) fn form_cluster(
        &mut self,
        cluster_id: Uuid,
        name: &str,
    ) -> Result<CommandReply, MetadataCommandError> {
        if cluster_id.is_nil() {
            return Err(MetadataCommandError::WrongCluster {
                actual: self.image.cluster_id,
                given: cluster_id,
            });
        }
        if self.image.is_formed() && self.image.cluster_id != cluster_id {
            return Err(MetadataCommandError::WrongCluster {
                actual: self.image.cluster_id,
                given: cluster_id,
            });
        }
        if !self.image.is_formed() {
            assert!(self.image.brokers.is_empty(), "no broker can register before the cluster is formed");
            self.image.cluster_id = cluster_id;
            self.image.cluster_name = name.to_owned();
            self.image.feature_level = feature_level::FIRST;
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn raise_feature_level(&mut self, level: u32) -> Result<CommandReply, MetadataCommandError> {
        // Brokers only register their maximum supported level once the cluster is at a level where every
        // broker performs this check.
        let brokers = self.image.brokers.values();
        let mut supported =
            brokers.filter_map(|broker| Some((broker.id, broker.tagged_fields.get::<u32>(LEVEL_TAG)?)));
        if let Some((broker, supported)) = supported.find(|(_, supported)| *supported < level) {
            return Err(MetadataCommandError::UnsupportedLevel { broker, supported, level });
        }
        if level > self.image.feature_level {
            // The controller stops waiting for a lost undelete at this level.
            let restarts_retention =
                self.image.feature_level < feature_level::OFFSET_GAPS && level >= feature_level::OFFSET_GAPS;
            if restarts_retention && self.image.is_recovered() {
                self.postpone_purges();
            }
            self.image.feature_level = level;
            self.backfill_creation_markers();
            self.image.update_cluster_limits();
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn register_broker(
        &mut self,
        broker: &BrokerRegistration,
        tagged_fields: &TaggedFields,
        time_ms: i64,
    ) -> Result<CommandReply, MetadataCommandError> {
        if self.image.removed_brokers.contains_key(&broker.incarnation) {
            return Err(MetadataCommandError::Removed { broker: broker.id });
        }
        let existing = self.image.brokers.get(&broker.id);
        let reused = mutant::is_active(Mutant::ReplicaIdReused);
        let same_disk = existing.is_some_and(|existing| existing.incarnation == broker.incarnation || reused);
        if let Some(existing) = existing.filter(|existing| !existing.fenced && !same_disk) {
            return Err(MetadataCommandError::DuplicateBroker {
                broker: broker.id,
                peer: existing.peer.clone(),
            });
        }
        let lost_below = match existing {
            // When a broker's disk is replaced, all replicas that were placed on the old disk are lost.
            Some(_) if !same_disk => self.image.next_replica,
            Some(existing) => existing.lost_below,
            None => ReplicaId(0),
        };
        if let Some(replaced) = existing.filter(|_| !same_disk) {
            // If that disk returns once more, it may again be an outdated copy.
            let reinstated =
                self.image.reinstated_replicas.iter().filter(|(_, disk)| **disk != replaced.incarnation);
            self.image.reinstated_replicas = reinstated.map(|(replica, disk)| (*replica, *disk)).collect();
        }
        let was_alive = existing.is_some_and(|existing| !existing.fenced);
        assert!(
            existing.is_none_or(|existing| existing.lost_below <= lost_below),
            "a replica that was lost with its disk must never vote again"
        );
        assert!(lost_below <= self.image.next_replica, "future replicas must not be marked as lost");
        let entry = BrokerEntry {
            registration: broker.clone(),
            fenced: false,
            draining: existing.is_some_and(|existing| existing.draining && same_disk),
            since_ms: existing.filter(|_| was_alive).map_or(time_ms, |existing| existing.since_ms),
            lost_below,
            tagged_fields: TaggedFields::default(),
        };
        let mut entry = entry.with_tagged_fields(tagged_fields.clone());
        // A broker with an empty disk registers before it knows the feature level. Falling back to the default
        // limits until it has caught up could evict transactional IDs.
        if let Some(existing) = existing {
            entry.tagged_fields.inherit(CLUSTER_LIMITS_TAG, &existing.tagged_fields);
        }
        if existing.is_none_or(|existing| **existing != entry) {
            self.image.brokers.insert(broker.id, Arc::new(entry));
            self.image.update_cluster_limits();
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn register_start(
        &mut self,
        broker: BrokerId,
        incarnation: Uuid,
        first: u64,
        tokens: &[u64],
    ) -> Result<CommandReply, MetadataCommandError> {
        let registered =
            self.image.brokers.get(&broker).ok_or(MetadataCommandError::UnknownBroker { broker })?;
        let starts = StartHistory::new(first, tokens.iter().copied()).unwrap_or_default();
        let last = self.image.starts.get(&broker).filter(|last| last.incarnation == incarnation);
        let is_old_copy = last.is_some_and(|last| starts.is_missing(last.start()));
        let Some(newest) = starts.newest().filter(|_| registered.incarnation == incarnation && !is_old_copy)
        else {
            return Err(MetadataCommandError::StaleIncarnation { broker });
        };
        assert!(
            last.is_none_or(|last| last.number <= newest.number),
            "start numbers of a data directory must not decrease"
        );
        let entry = RegisteredBrokerStart { broker, incarnation, number: newest.number, token: newest.token };
        if self.image.starts.get(&broker) != Some(&entry) {
            Arc::make_mut(&mut self.image.starts).insert(broker, entry);
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn set_fenced(
        &mut self,
        broker: BrokerId,
        incarnation: Uuid,
        fenced: bool,
        time_ms: i64,
    ) -> Result<CommandReply, MetadataCommandError> {
        let entry =
            self.image.brokers.get_mut(&broker).ok_or(MetadataCommandError::UnknownBroker { broker })?;
        if entry.incarnation != incarnation {
            return Err(MetadataCommandError::StaleIncarnation { broker });
        }
        if entry.fenced != fenced {
            let entry = Arc::make_mut(entry);
            entry.fenced = fenced;
            entry.since_ms = time_ms;
            if fenced {
                self.demote_replicas_on(broker);
            }
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn set_draining(
        &mut self,
        broker: BrokerId,
        draining: bool,
        time_ms: i64,
    ) -> Result<CommandReply, MetadataCommandError> {
        let entry =
            self.image.brokers.get_mut(&broker).ok_or(MetadataCommandError::UnknownBroker { broker })?;
        if entry.draining != draining {
            let entry = Arc::make_mut(entry);
            entry.draining = draining;
            entry.since_ms = time_ms;
        }
        if !draining {
            self.cancel_drain_jobs(broker, time_ms);
        }
        Ok(CommandReply::Done)
    }

    /// Removes a fenced broker's replicas from their ISRs and clears their leadership. The last member of an
    /// ISR is kept, so that operators can see which replica has the data.
    fn demote_replicas_on(&mut self, broker: BrokerId) {
        let partitions = self.image.topics.values().flat_map(|topic| &topic.partitions);
        let affected =
            partitions.filter(|partition| partition.replicas.iter().any(|replica| replica.broker == broker));
        let groups: Vec<RaftGroupId> = affected.map(|partition| partition.group).collect();
        for group in groups {
            let result = self.update_partition(group, |partition| {
                let on_broker: Vec<ReplicaId> =
                    partition.all_replicas().filter(|r| r.broker == broker).map(|r| r.id).collect();
                let remaining: Vec<ReplicaId> =
                    partition.isr.iter().copied().filter(|id| !on_broker.contains(id)).collect();
                if !remaining.is_empty() {
                    partition.isr = remaining;
                }
                partition.leader = partition.leader.filter(|leader| !on_broker.contains(leader));
            });
            assert!(result.is_ok(), "every partition must be indexed by its Raft group");
        }
    }
}
