//! Applies leader reports, ISR reports, and the commands that replace replicas.

use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::MetadataState;
use crate::metadata::command::{CommandReply, IsrReport, LeaderReport};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::image::{Partition, Replica};

impl MetadataState {
    pub(super) fn report_leaders(&mut self, reports: &[LeaderReport]) -> CommandReply {
        apply_reports(reports, |report| self.report_leader(report))
    }

    /// Records a partition leader that Raft elected. A report with an older leader epoch is stale and is
    /// ignored. Returns true if the report was accepted.
    fn report_leader(&mut self, report: &LeaderReport) -> bool {
        let Ok((_, partition)) = self.partition(report.group) else { return false };
        let is_newer_epoch = report.epoch > partition.leader_epoch;
        let is_repeat =
            report.epoch == partition.leader_epoch && partition.leader.is_none_or(|l| l == report.replica);
        if partition.replica(report.replica).is_none() || !(is_newer_epoch || is_repeat) {
            return false;
        }
        if partition.leader == Some(report.replica) && !is_newer_epoch {
            return true;
        }
        let result = self.update_partition(report.group, |partition| {
            partition.leader = Some(report.replica);
            partition.leader_epoch = report.epoch;
            if !partition.isr.contains(&report.replica) {
                partition.isr.push(report.replica);
            }
        });
        result.is_ok()
    }

    pub(super) fn report_isr(&mut self, reports: &[IsrReport]) -> CommandReply {
        apply_reports(reports, |report| self.report_one_isr(report))
    }

    fn report_one_isr(&mut self, report: &IsrReport) -> bool {
        let Ok((_, partition)) = self.partition(report.group) else { return false };
        if partition.leader != Some(report.leader) || partition.leader_epoch != report.epoch {
            return false;
        }
        let is_replica = |id: &ReplicaId| partition.replica(*id).is_some();
        if !report.isr.contains(&report.leader) || !report.isr.iter().all(is_replica) {
            return false;
        }
        let mut isr = report.isr.clone();
        isr.sort_unstable();
        isr.dedup();
        isr == partition.isr || self.update_partition(report.group, |partition| partition.isr = isr).is_ok()
    }

    pub(super) fn replace_replica(
        &mut self,
        group: RaftGroupId,
        old: ReplicaId,
        to: BrokerId,
    ) -> Result<CommandReply, MetadataCommandError> {
        if !self.image.brokers.contains_key(&to) {
            return Err(MetadataCommandError::UnknownBroker { broker: to });
        }
        let (_, partition) = self.partition(group)?;
        // The replica being added may itself be lost or corrupt. In that case a new replica takes its place.
        let conflicting = partition.adding.filter(|adding| adding.id != old && !self.image.is_lost(*adding));
        if let (Some(adding), Some(removing)) = (conflicting, partition.removing) {
            if removing == old && adding.broker == to {
                return Ok(CommandReply::Replacing { new: adding.id });
            }
            let reason = format!("replica {removing} is being replaced by {}", adding.id);
            return Err(MetadataCommandError::ReplaceConflict { group, rule: reason });
        }
        match (partition.adding, partition.removing) {
            (Some(adding), None) => return self.retarget_new_replica(group, adding.id, old, to),
            (None, Some(removing)) => {
                let reason = format!("replica {removing} is being removed");
                return Err(MetadataCommandError::ReplaceConflict { group, rule: reason });
            }
            _ => {}
        }
        let old = match (partition.adding, partition.removing) {
            (Some(adding), Some(removing)) if adding.id == old => removing,
            _ => old,
        };
        let leaving = partition.replicas.iter().find(|replica| replica.id == old);
        let leaving = *leaving.ok_or(MetadataCommandError::UnknownReplica { group, replica: old })?;
        let is_on_target = |replica: &&Replica| replica.broker == to && replica.id != leaving.id;
        if let Some(other) = partition.replicas.iter().find(is_on_target) {
            let reason = format!("broker {to} already hosts replica {}", other.id);
            return Err(MetadataCommandError::ReplaceConflict { group, rule: reason });
        }
        let new = self.new_replica_id();
        self.update_partition(group, |partition| {
            (partition.adding, partition.removing) = (Some(Replica { id: new, broker: to }), Some(old));
        })?;
        Ok(CommandReply::Replacing { new })
    }

    pub(super) fn complete_replace(
        &mut self,
        group: RaftGroupId,
        new: ReplicaId,
    ) -> Result<CommandReply, MetadataCommandError> {
        let (_, partition) = self.partition(group)?;
        if partition.adding.is_none() && partition.replicas.iter().any(|replica| replica.id == new) {
            return Ok(CommandReply::Done);
        }
        let adding = self.replica_being_added(group, new)?;
        self.update_partition(group, |partition| {
            partition.adding = None;
            let Some(removing) = partition.removing.take() else { return partition.replicas.push(adding) };
            for replica in partition.replicas.iter_mut().filter(|replica| replica.id == removing) {
                *replica = adding;
            }
            partition.transfer_roles(removing, adding.id);
        })?;
        Ok(CommandReply::Done)
    }

    pub(super) fn cancel_replace(
        &mut self,
        group: RaftGroupId,
        new: ReplicaId,
    ) -> Result<CommandReply, MetadataCommandError> {
        self.replica_being_added(group, new)?;
        self.update_partition(group, |partition| {
            (partition.adding, partition.removing) = (None, None);
            partition.isr.retain(|id| *id != new);
            if partition.isr.is_empty() {
                partition.isr = partition.replicas.iter().map(|replica| replica.id).collect();
            }
            partition.leader = partition.leader.filter(|leader| *leader != new);
        })?;
        Ok(CommandReply::Done)
    }

    pub(super) fn set_initializer(
        &mut self,
        group: RaftGroupId,
        replica: ReplicaId,
    ) -> Result<CommandReply, MetadataCommandError> {
        let (_, partition) = self.partition(group)?;
        if !partition.initial_members.iter().any(|member| member.id == replica) {
            return Err(MetadataCommandError::UnknownReplica { group, replica });
        }
        if partition.initializer != replica {
            self.update_partition(group, |partition| partition.initializer = replica)?;
        }
        Ok(CommandReply::Done)
    }

    /// Returns the replica that is being added, if its id is `new`.
    fn replica_being_added(
        &self,
        group: RaftGroupId,
        new: ReplicaId,
    ) -> Result<Replica, MetadataCommandError> {
        let (_, partition) = self.partition(group)?;
        let adding = partition.adding.filter(|adding| adding.id == new);
        adding.ok_or(MetadataCommandError::UnknownReplica { group, replica: new })
    }
}

impl Partition {
    /// Transfers the roles of a removed replica to `next`.
    pub(super) fn transfer_roles(&mut self, removed: ReplicaId, next: ReplicaId) {
        self.isr.retain(|id| *id != removed);
        if self.isr.is_empty() {
            self.isr.push(next);
        }
        for role in [&mut self.preferred, &mut self.initializer] {
            if *role == removed {
                *role = next;
            }
        }
        self.leader = self.leader.filter(|leader| *leader != removed);
    }
}

fn apply_reports<T>(reports: &[T], apply: impl FnMut(&T) -> bool) -> CommandReply {
    let accepted = reports.iter().map(apply).filter(|accepted| *accepted).count();
    let count = |reports: usize| u32::try_from(reports).unwrap_or(u32::MAX);
    CommandReply::Reported { accepted: count(accepted), stale: count(reports.len() - accepted) }
}
