//! Applies the commands that form the cluster, raise its feature level, and register, fence and drain
//! brokers.

use std::sync::Arc;

use disk::mutant::{self, Mutant};
use raft_store::Starts;
use uuid::Uuid;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::MetadataState;
use crate::metadata::command::{BrokerRegistration, CommandReply};
use crate::metadata::error::MetaError;
use crate::metadata::fields::Fields;
use crate::metadata::image::{BrokerEntry, LEVEL, StartEntry};
use crate::metadata::level;

impl MetadataState {
    pub(super) fn form(&mut self, cluster_id: Uuid, name: &str) -> Result<CommandReply, MetaError> {
        if cluster_id.is_nil() {
            return Err(MetaError::WrongCluster { actual: self.image.cluster_id, given: cluster_id });
        }
        if self.image.is_formed() && self.image.cluster_id != cluster_id {
            return Err(MetaError::WrongCluster { actual: self.image.cluster_id, given: cluster_id });
        }
        if !self.image.is_formed() {
            assert!(self.image.brokers.is_empty(), "no broker can register before the cluster is formed");
            self.image.cluster_id = cluster_id;
            self.image.cluster_name = name.to_owned();
            self.image.feature_level = level::FIRST;
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn raise_level(&mut self, level: u32) -> Result<CommandReply, MetaError> {
        // Brokers only register their maximum supported level once the cluster is at a level where every
        // broker performs this check.
        let brokers = self.image.brokers.values();
        let mut known = brokers.filter_map(|broker| Some((broker.id, broker.gained.get::<u32>(LEVEL)?)));
        if let Some((broker, known)) = known.find(|(_, known)| *known < level) {
            return Err(MetaError::LevelUnknown { broker, known, level });
        }
        if level > self.image.feature_level {
            self.image.feature_level = level;
            self.date_groups();
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn register(
        &mut self,
        broker: &BrokerRegistration,
        gained: &Fields,
        time_ms: i64,
    ) -> Result<CommandReply, MetaError> {
        if self.image.removed.contains_key(&broker.incarnation) {
            return Err(MetaError::Removed { broker: broker.id });
        }
        let known = self.image.brokers.get(&broker.id);
        let reused = mutant::on(Mutant::ReplicaIdReused);
        let same_disk = known.is_some_and(|known| known.incarnation == broker.incarnation || reused);
        if let Some(known) = known.filter(|known| !known.fenced && !same_disk) {
            return Err(MetaError::DuplicateBroker { broker: broker.id, peer: known.peer.clone() });
        }
        let lost_below = match known {
            // When a broker's disk is replaced, all replicas that were placed on the old disk are lost.
            Some(_) if !same_disk => self.image.next_replica,
            Some(known) => known.lost_below,
            None => ReplicaId(0),
        };
        let was_alive = known.is_some_and(|known| !known.fenced);
        assert!(
            known.is_none_or(|known| known.lost_below <= lost_below),
            "a replica that was lost with its disk must never vote again"
        );
        assert!(lost_below <= self.image.next_replica, "future replicas must not be marked as lost");
        let entry = BrokerEntry {
            registration: broker.clone(),
            fenced: false,
            draining: known.is_some_and(|known| known.draining && same_disk),
            since_ms: known.filter(|_| was_alive).map_or(time_ms, |known| known.since_ms),
            lost_below,
            gained: Fields::default(),
        };
        let entry = entry.with_gained(gained.clone());
        if known.is_none_or(|known| **known != entry) {
            self.image.brokers.insert(broker.id, Arc::new(entry));
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn register_start(
        &mut self,
        (broker, incarnation): (BrokerId, Uuid),
        first: u64,
        tokens: &[u64],
    ) -> Result<CommandReply, MetaError> {
        let known = self.image.brokers.get(&broker).ok_or(MetaError::UnknownBroker { broker })?;
        let starts = Starts::new(first, tokens.iter().copied()).unwrap_or_default();
        let last = self.image.starts.get(&broker).filter(|last| last.incarnation == incarnation);
        let is_old = last.is_some_and(|last| starts.lack(last.start()));
        let Some(newest) = starts.newest().filter(|_| known.incarnation == incarnation && !is_old) else {
            return Err(MetaError::StaleIncarnation { broker });
        };
        assert!(
            last.is_none_or(|last| last.number <= newest.number),
            "start numbers of a data directory must not decrease"
        );
        let entry = StartEntry { broker, incarnation, number: newest.number, token: newest.token };
        if self.image.starts.get(&broker) != Some(&entry) {
            Arc::make_mut(&mut self.image.starts).insert(broker, entry);
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn fence(
        &mut self,
        broker: BrokerId,
        incarnation: Uuid,
        fenced: bool,
        time_ms: i64,
    ) -> Result<CommandReply, MetaError> {
        let entry = self.image.brokers.get_mut(&broker).ok_or(MetaError::UnknownBroker { broker })?;
        if entry.incarnation != incarnation {
            return Err(MetaError::StaleIncarnation { broker });
        }
        if entry.fenced != fenced {
            let entry = Arc::make_mut(entry);
            entry.fenced = fenced;
            entry.since_ms = time_ms;
            if fenced {
                self.retire_replicas_on(broker);
            }
        }
        Ok(CommandReply::Done)
    }

    pub(super) fn set_draining(
        &mut self,
        broker: BrokerId,
        draining: bool,
        time_ms: i64,
    ) -> Result<CommandReply, MetaError> {
        let entry = self.image.brokers.get_mut(&broker).ok_or(MetaError::UnknownBroker { broker })?;
        if entry.draining != draining {
            let entry = Arc::make_mut(entry);
            entry.draining = draining;
            entry.since_ms = time_ms;
        }
        if !draining {
            self.undrained(broker, time_ms);
        }
        Ok(CommandReply::Done)
    }

    /// Removes a fenced broker's replicas from their ISRs and clears their leadership. The last member of an
    /// ISR is kept, so that operators can see which replica has the data.
    fn retire_replicas_on(&mut self, broker: BrokerId) {
        let partitions = self.image.topics.values().flat_map(|topic| &topic.partitions);
        let touched = partitions.filter(|one| one.replicas.iter().any(|replica| replica.broker == broker));
        let groups: Vec<RaftGroupId> = touched.map(|partition| partition.group).collect();
        for group in groups {
            let retired = self.change_partition(group, |partition| {
                let here: Vec<ReplicaId> =
                    partition.all_replicas().filter(|r| r.broker == broker).map(|r| r.id).collect();
                let left: Vec<ReplicaId> =
                    partition.isr.iter().copied().filter(|id| !here.contains(id)).collect();
                if !left.is_empty() {
                    partition.isr = left;
                }
                partition.leader = partition.leader.filter(|leader| !here.contains(leader));
            });
            assert!(retired.is_ok(), "every partition must be indexed by its Raft group");
        }
    }
}
