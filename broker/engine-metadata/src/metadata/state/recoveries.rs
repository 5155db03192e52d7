//! Applies the commands of unclean recoveries.

use std::sync::Arc;

use wire::ids::{ProducerId, RaftGroupId, ReplicaId, TopicIdPartition};

use super::MetadataState;
use crate::metadata::command::{CommandReply, RecoverPartition};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::feature_level;
use crate::metadata::image::{Partition, PartitionRecovery};
use crate::offset_gaps::OffsetGaps;
use crate::raft::FencedReplicas;

impl MetadataState {
    /// The first command after a recovery of the metadata group.
    pub(super) fn skip_ids(&mut self, count: u64) -> CommandReply {
        self.next_group = self.next_group.saturating_add(count);
        let (replica, producer) = (self.image.next_replica.0, self.image.next_producer.0);
        self.image.next_replica = ReplicaId(replica.saturating_add(count));
        self.image.next_producer = ProducerId(producer.saturating_add(count));
        if self.image.feature_level >= feature_level::SCHEMAS {
            self.image.schemas.skip_ids();
        }
        if self.image.feature_level >= feature_level::OFFSET_GAPS {
            self.image.transactions.fence_all_producers(&mut self.image.next_producer.0);
            self.postpone_purges();
        }
        CommandReply::Done
    }

    /// Restarts the retention of deleted topics, and keeps them even on a disk that is low on space, because an operator
    /// may have to repeat a lost undelete. The controller replaces a deletion time in the future with the current one.
    pub(super) fn postpone_purges(&mut self) {
        const CENTURY_MS: i64 = 100 * 365 * 86_400_000;
        let deleted = self.image.topics.values().filter(|topic| topic.deleted_ms.is_some());
        for id in deleted.map(|topic| topic.id).collect::<Vec<_>>() {
            if let Ok(topic) = self.topic_mut(id) {
                topic.deleted_ms = topic.deleted_ms.map(|time_ms| time_ms.saturating_add(CENTURY_MS));
                Arc::make_mut(&mut topic.attributes).may_have_lost_undelete = true;
            }
        }
    }

    /// Makes `survivor` the only replica of a partition, for an unclean recovery. The metadata group
    /// serializes this decision, so a second recovery with another survivor is rejected.
    pub(super) fn recover_replica(
        &mut self,
        group: RaftGroupId,
        survivor: ReplicaId,
        expected_replicas: &[ReplicaId],
    ) -> Result<CommandReply, MetadataCommandError> {
        let (_, partition) = self.partition(group)?;
        if self.is_recovered_from(partition, survivor) {
            return Ok(CommandReply::Done);
        }
        let surviving_replica = partition
            .replica(survivor)
            .ok_or(MetadataCommandError::UnknownReplica { group, replica: survivor })?;
        if !partition.all_replicas().map(|replica| replica.id).eq(expected_replicas.iter().copied()) {
            let reason = "the partition's replicas were changed concurrently".to_owned();
            return Err(MetadataCommandError::ReplaceConflict { group, rule: reason });
        }
        let fenced = FencedReplicas { below: self.image.next_replica, except: survivor };
        Arc::make_mut(&mut self.image.fenced_replicas).insert(group, fenced);
        self.update_partition(group, |partition| {
            (partition.adding, partition.removing, partition.leader) = (None, None, None);
            // A Raft group that never had a leader is initialized with the survivor as its only member.
            (partition.replicas, partition.initial_members) =
                (vec![surviving_replica], vec![surviving_replica]);
            (partition.preferred, partition.initializer) = (survivor, survivor);
            partition.isr = vec![survivor];
        })?;
        Ok(CommandReply::Done)
    }

    fn is_recovered_from(&self, partition: &Partition, survivor: ReplicaId) -> bool {
        partition.all_replicas().map(|replica| replica.id).eq([survivor])
            && self.image.fenced_replicas(partition.group).except == survivor
    }

    pub(super) fn recover_partition(
        &mut self,
        command: &RecoverPartition,
    ) -> Result<CommandReply, MetadataCommandError> {
        let &RecoverPartition { group, survivor, ref known, end, gap } = command;
        let (topic, partition) = self.partition(group)?;
        let id = TopicIdPartition { topic: topic.id, partition: partition.index };
        let returned = partition.replica(survivor).filter(|replica| self.image.is_lost(*replica));
        if returned.is_none() && self.is_recovered_from(partition, survivor) {
            return Ok(CommandReply::Done);
        }
        let recovery = PartitionRecovery { gap, previous_epoch: partition.leader_epoch };
        let previous_survivor = self.image.fenced_replicas(group).except;
        self.recover_replica(group, survivor, known)?;
        let image = &mut self.image;
        image.recoveries.insert(group, recovery);
        if previous_survivor != survivor {
            image.reinstated_replicas.remove(&previous_survivor);
        }
        if let Some(broker) = returned.and_then(|replica| image.brokers.get(&replica.broker)) {
            image.reinstated_replicas.insert(survivor, broker.incarnation);
        }
        // New records can get the offsets of a gap that the survivor lacks.
        if let Some(gaps) = image.offset_gaps.get_mut(&id) {
            gaps.truncate(end);
        }
        image.transactions.abort_open_in(id, &mut image.next_producer.0);
        Ok(CommandReply::Done)
    }

    /// Ignores excluded replicas, whose gaps may be in a part of the log that the partition has lost.
    pub(super) fn report_offset_gaps(
        &mut self,
        reports: &[(RaftGroupId, ReplicaId, OffsetGaps)],
    ) -> CommandReply {
        for (group, reporter, reported) in reports {
            if let Some((topic, partition)) = self.image.group(*group)
                && partition.replica(*reporter).is_some_and(|replica| !self.image.is_lost(replica))
            {
                let id = TopicIdPartition { topic: topic.id, partition: partition.index };
                let mut gaps = self.image.offset_gaps(id).clone();
                reported.ranges().iter().for_each(|gap| gaps.insert(gap.clone()));
                self.image.offset_gaps.insert(id, gaps);
            }
        }
        CommandReply::Done
    }
}

#[cfg(test)]
mod tests {
    use wire::ids::{BrokerId, Offset};

    use super::*;
    use crate::metadata::command::Command;
    use crate::metadata::recovery::SKIPPED_IDS;
    use crate::metadata::state::test_fixture::{MetadataFixture, new_topic};
    use crate::metadata::state::tests::registration;
    use crate::metadata::storage::snapshot_format::AppliedMetadataState;
    use crate::transaction::{ProducerIdentity, TransactionCommand, TxnOutcome};

    /// Returns a broker with one partition.
    fn cluster() -> (MetadataFixture, TopicIdPartition, Partition) {
        let mut cluster = MetadataFixture::with_brokers(1);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::OFFSET_GAPS });
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 1)));
        let topic = cluster.state.image().topic("t").unwrap().clone();
        let partition = Partition::clone(&topic.partitions[0]);
        (cluster, TopicIdPartition { topic: topic.id, partition: partition.index }, partition)
    }

    fn recover(partition: &Partition, end: u64) -> Command {
        let (group, survivor) = (partition.group, partition.preferred);
        Command::RecoverPartition(RecoverPartition {
            group,
            survivor,
            known: vec![survivor],
            end: Offset(end),
            gap: 7,
        })
    }

    fn replace_disk(cluster: &mut MetadataFixture, disk: u128) {
        let incarnation = cluster.state.image().brokers[&BrokerId(1)].incarnation;
        cluster.apply_ok(Command::FenceBroker { broker: BrokerId(1), incarnation, time_ms: 1 });
        cluster.apply_ok(Command::RegisterBroker { broker: registration(1, disk), time_ms: 1 });
    }

    #[test]
    fn reinstated_replica_reports_gaps_until_its_disk_is_replaced_again() {
        let (mut cluster, id, partition) = cluster();
        let report = |cluster: &mut MetadataFixture, start| {
            let mut gaps = OffsetGaps::default();
            gaps.insert(Offset(start)..Offset(start + 7));
            cluster.apply_ok(Command::ReportOffsetGaps(vec![(partition.group, partition.preferred, gaps)]));
            cluster.state.image().offset_gaps(id).ranges().iter().map(|gap| gap.start.0).collect::<Vec<_>>()
        };
        report(&mut cluster, 10);
        report(&mut cluster, 50);
        replace_disk(&mut cluster, 77);
        assert_eq!(report(&mut cluster, 70), [10, 50]);
        cluster.apply_ok(recover(&partition, 30));
        assert_eq!(report(&mut cluster, 30), [10, 30]);
        let applied =
            AppliedMetadataState { state: cluster.state.clone(), ..AppliedMetadataState::default() };
        cluster.state =
            AppliedMetadataState::decode_snapshot(&applied.encode_snapshot().unwrap()).unwrap().state;
        assert_eq!(report(&mut cluster, 40), [10, 30, 40]);
        assert_eq!(cluster.state.image().recoveries.get(&partition.group).unwrap().gap, 7);
        replace_disk(&mut cluster, 78);
        assert!(cluster.state.image().is_lost(partition.replicas[0]));
    }

    #[test]
    fn transaction_cannot_commit_across_a_recovery() {
        let (mut cluster, id, partition) = cluster();
        let transaction = |command| Command::Transaction { id: "x".into(), command };
        let producer_of = |state: &MetadataState| -> ProducerIdentity {
            state.image().transactions.get("x").unwrap().producer
        };
        let init = TransactionCommand::InitProducer {
            previous: None,
            timeout_ms: 9,
            request_checksum: None,
            time_ms: 1,
        };
        cluster.apply_ok(transaction(init));
        let (producer, last_ended, time_ms) = (producer_of(&cluster.state), 0, 1);
        cluster.apply_ok(transaction(TransactionCommand::AddPartitions {
            producer,
            last_ended,
            partitions: vec![id],
            time_ms,
        }));
        let commit = transaction(TransactionCommand::End {
            producer,
            last_ended,
            outcome: TxnOutcome::Commit,
            bump_epoch: false,
            time_ms,
        });
        for (recovery, keeps_id) in
            [(recover(&partition, 0), true), (Command::SkipIds { count: SKIPPED_IDS }, false)]
        {
            let mut state = cluster.state.clone();
            state.apply(100, &recovery).unwrap();
            assert!(state.apply(101, &commit).is_err(), "{recovery:?}");
            assert_eq!(producer_of(&state).id == producer.id, keeps_id);
        }
        cluster.apply_ok(commit);
    }

    #[test]
    fn finalizing_an_upgrade_postpones_purges_only_after_a_recovery() {
        for is_recovered in [false, true] {
            let mut cluster = MetadataFixture::with_brokers(1);
            cluster.apply_ok(Command::RaiseLevel { level: feature_level::OFFSET_GAPS - 1 });
            cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 1)));
            let id = cluster.state.image().topic("t").unwrap().id;
            cluster.apply_ok(Command::DeleteTopic { id, time_ms: 5 });
            if is_recovered {
                cluster.apply_ok(Command::SkipIds { count: SKIPPED_IDS });
            }
            cluster.apply_ok(Command::RaiseLevel { level: feature_level::OFFSET_GAPS });
            let topic = &cluster.state.image().topics[&id];
            assert_eq!(topic.deleted_ms > Some(5), is_recovered);
            assert_eq!(topic.attributes.may_have_lost_undelete, is_recovered);
        }
    }
}
