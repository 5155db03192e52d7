//! Unclean recovery after the permanent loss of a majority of a partition's replicas or of the metadata
//! voters.
//!
//! Raft cannot recover from this on its own, so an operator must confirm that the lost brokers will not
//! return. The most up-to-date replica continues as the only voter. The metadata group commits this decision
//! exactly once.

use std::collections::BTreeSet;

use engine::config::ReplicaConfig;
use engine::metadata::command::Command;
use engine::metadata::image::{LEVEL, MetadataImage, Partition};
use engine::metadata::{ClusterRecovery, Loss, level};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, LeaderEpoch, Offset, ReplicaId, TopicPartition};

use crate::access::rights::CLUSTER;
use crate::routes::route;
use crate::{Api, DescribePartitionsRequest, Operation, ReplicaDescription, RequestContext};

/// Retry delay suggested to the client while a replica is still starting, in milliseconds.
const BACK_SOON_MS: u32 = 200;

/// A request to recover a partition that has lost a majority of its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoverPartitionRequest {
    /// The partition.
    pub of: TopicPartition,
    /// Confirms that the lost brokers are gone permanently and that acknowledged records may be lost.
    pub accepts_loss: bool,
    /// Validate the request without changing anything.
    pub dry_run: bool,
    /// Succeed without doing anything if the partition still has a majority.
    pub if_needed: bool,
}

/// The outcome of a partition recovery, or the expected outcome of a dry run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionRecovery {
    /// The broker whose replica becomes the only voter.
    pub survivor: BrokerId,
    /// The brokers whose replicas are fenced and abandoned.
    pub given_up: Vec<BrokerId>,
    /// The offset after the last record that the survivor knows to be committed.
    pub end: Offset,
    /// Number of entries in the survivor's Raft log after `end`. Their records are kept as well.
    pub entries_behind: u64,
    /// The possible data loss.
    pub loss: Loss,
    /// The survivor's leader epoch; `None` if it has not become leader yet.
    pub epoch: Option<LeaderEpoch>,
}

/// A request to recover a cluster that has lost a majority of its metadata voters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoverClusterRequest {
    /// The brokers that the caller declares permanently lost. Must list every voter that does not respond.
    pub gone: BTreeSet<BrokerId>,
    /// Confirms that metadata changes may be lost.
    pub accepts_loss: bool,
    /// Validate the request without changing anything.
    pub dry_run: bool,
}

impl Api {
    /// Recovers a partition that has permanently lost its majority, using the most up-to-date surviving
    /// replica. Returns `None` if the partition still has a majority and `if_needed` is set.
    ///
    /// # Errors
    /// `UnknownTopic` or `UnknownPartition`; `Conflict` if the partition has a majority or no replica
    /// survives; `NotReady` if a missing replica is still starting; `InvalidRequest` if `accepts_loss` is not
    /// set.
    pub fn recover_partition(
        &self,
        context: &RequestContext,
        request: RecoverPartitionRequest,
    ) -> BoxFuture<'_, Result<Option<PartitionRecovery>, ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::RecoverPartition, &[CLUSTER]), async move {
            let RecoverPartitionRequest { of, accepts_loss, dry_run, if_needed } = request;
            let image = self.parts().metadata.image();
            let topic = self.topic(&image, &of.topic)?;
            let partition = route::partition(topic, of.partition)?;
            let asked = DescribePartitionsRequest {
                topic: Some(of.topic.clone()),
                partitions: vec![of.partition],
                local_only: false,
            };
            let replicas = self.ask_all(&vec![(&**topic, &**partition)], &asked, deadline).await;
            let plan = match plan(&image, partition, &replicas, &self.parts().config.replica) {
                Err(Refusal::Needless(_)) if if_needed => return Ok(None),
                plan => plan?,
            };
            if dry_run {
                return Ok(Some(plan.outcome));
            }
            if !accepts_loss {
                return Err(unaccepted(&of.to_string()));
            }
            let (group, survivor) = (partition.group, plan.survivor);
            let known = partition.all_replicas().map(|replica| replica.id).collect();
            self.change(Command::RecoverReplica { group, survivor, known }, deadline).await?;
            let epoch = self.wait_image(deadline, |image| {
                let (_, partition) = image.group(group)?;
                (partition.leader == Some(survivor)).then_some(partition.leader_epoch)
            });
            Ok(Some(PartitionRecovery { epoch: epoch.await, ..plan.outcome }))
        })
    }

    /// Recovers the cluster after a majority of the metadata voters was lost permanently. The surviving
    /// broker restarts shortly after this returns, followed by the other brokers.
    ///
    /// # Errors
    /// `Conflict` if a majority of the voters is reachable, if a live broker does not respond, or if the lost
    /// brokers differ from those in the request; `InvalidRequest` if `accepts_loss` is not set.
    pub fn recover_cluster(
        &self,
        context: &RequestContext,
        request: RecoverClusterRequest,
    ) -> BoxFuture<'_, Result<ClusterRecovery, ApiError>> {
        self.serve(self.admit(context, Operation::RecoverCluster, &[CLUSTER]), async move {
            let metadata = &self.parts().metadata;
            let plan = metadata.plan_recovery().await?;
            check_level(&metadata.image())?;
            if request.dry_run {
                return Ok(plan);
            }
            if !request.accepts_loss {
                return Err(unaccepted("the cluster"));
            }
            metadata.recover(&request.gone).await
        })
    }
}

struct Plan {
    survivor: ReplicaId,
    outcome: PartitionRecovery,
}

/// Why a partition recovery was rejected.
#[derive(Debug)]
enum Refusal {
    /// The partition still has a majority.
    Needless(ApiError),
    /// Recovery would be unsafe or is not possible yet.
    Other(ApiError),
}

impl From<ApiError> for Refusal {
    fn from(error: ApiError) -> Self {
        Self::Other(error)
    }
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        let (Refusal::Needless(error) | Refusal::Other(error)) = refusal;
        error
    }
}

/// Chooses the surviving replica and estimates the data loss, based on the state that the replicas report.
fn plan(
    image: &MetadataImage,
    partition: &Partition,
    replicas: &[ReplicaDescription],
    limits: &ReplicaConfig,
) -> Result<Plan, Refusal> {
    let name = replicas.first().map_or_else(String::new, |replica| replica.of.to_string());
    let conflict = |message: String| ApiError::new(ErrorCode::Conflict, message);
    let is_lost = |replica: &ReplicaDescription| {
        replica.lost || partition.replica(replica.id).is_some_and(|known| image.is_lost(known))
    };
    let (alive, away): (Vec<_>, Vec<_>) =
        replicas.iter().partition(|replica| replica.error.is_empty() && !is_lost(replica));
    // The log with the highest last term, and among those the longest, contains every entry that any survivor
    // knows to be committed.
    let rank = |replica: &&&ReplicaDescription| {
        let votes = partition.replicas.iter().any(|known| known.id == replica.id);
        (replica.raft.last_term, replica.raft.last_log, votes, std::cmp::Reverse(replica.broker))
    };
    let back = away.iter().find(|replica| replica.answers && !is_lost(replica));
    let back = back.map(|back| {
        // The error is retriable, so clients retry automatically while the replica starts.
        let message = format!("broker {} is reachable, so its replica of {name} is not lost", back.broker);
        ApiError::new(ErrorCode::NotReady, message)
            .reason(back.error.clone())
            .hint("wait for the replica to start")
            .retry_after_ms(BACK_SOON_MS)
    });
    let Some(survivor) = alive.iter().max_by_key(rank) else {
        if let Some(back) = back {
            return Err(back.into());
        }
        return Err(conflict(format!("{name} has no surviving replica"))
            .reason(format!(
                "its replicas were on {}",
                brokers(replicas.iter().map(|replica| replica.broker))
            ))
            .hint(
                "start one of these brokers with its data directory; if all of them are permanently lost, \
                 delete the topic",
            )
            .into());
    };
    let voters: BTreeSet<ReplicaId> = match survivor.voters.as_slice() {
        [] => partition.replicas.iter().map(|replica| replica.id).collect(),
        voters => voters.iter().copied().collect(),
    };
    let majority = voters.len() / 2 + 1;
    let living = alive.iter().filter(|replica| voters.contains(&replica.id)).count();
    if living >= majority {
        let error =
            conflict(format!("{name} still has a majority of its replicas and does not need recovery"))
                .reason(format!(
                    "replicas are running on {}",
                    brokers(alive.iter().map(|replica| replica.broker))
                ))
                .hint("describe the partition to check its replicas");
        return Err(Refusal::Needless(error));
    }
    if let Some(back) = back {
        return Err(back.into());
    }
    check_level(image)?;
    let loss = if voters.len() - living < majority {
        // Every acknowledged record is on a majority of the replicas, so at least one survivor has it.
        Loss::Nothing
    } else if partition.leader == Some(survivor.id)
        && survivor.raft.last_term >= u64::from(partition.leader_epoch.0)
    {
        Loss::Nothing
    } else if survivor.raft.told_committed > survivor.raft.last_log {
        Loss::AtLeast { entries: survivor.raft.told_committed - survivor.raft.last_log }
    } else if partition.isr.contains(&survivor.id) {
        Loss::Recent { ms: limits.lag_max_ms }
    } else {
        Loss::Unknown
    };
    let given_up = partition.all_replicas().filter(|replica| replica.id != survivor.id);
    let outcome = PartitionRecovery {
        survivor: survivor.broker,
        given_up: given_up.map(|replica| replica.broker).collect(),
        end: survivor.high_watermark,
        entries_behind: survivor.raft.last_log.saturating_sub(survivor.raft.applied),
        loss,
        epoch: None,
    };
    Ok(Plan { survivor: survivor.id, outcome })
}

/// Checks that all brokers support the recovery command. It requires a feature level that a cluster with
/// missing brokers may be unable to reach, so it is also enough that every broker has reported support for
/// that level.
fn check_level(image: &MetadataImage) -> Result<(), ApiError> {
    let knows = |known: Option<u32>| known.is_some_and(|known| known >= level::MOVES);
    let old = image.brokers.values().filter(|broker| !knows(broker.gained.get(LEVEL)));
    let old: Vec<BrokerId> = old.map(|broker| broker.id).collect();
    if image.feature_level >= level::MOVES || old.is_empty() {
        return Ok(());
    }
    let message = "recovery is not supported by an older broker version that may still be in use";
    Err(ApiError::new(ErrorCode::Conflict, message)
        .reason(format!("the older version last ran on {}", brokers(old)))
        .hint("upgrade these brokers and start them"))
}

fn unaccepted(what: &str) -> ApiError {
    ApiError::new(
        ErrorCode::InvalidRequest,
        format!("recovering {what} requires accepting possible data loss"),
    )
    .reason(
        "the lost brokers may hold acknowledged writes that no other broker has, and they are fenced \
             permanently",
    )
    .hint("do a dry run to see what may be lost, then repeat the request and accept the loss")
}

/// Formats broker ids as "broker 1" or "brokers 1 and 2".
fn brokers(ids: impl IntoIterator<Item = BrokerId>) -> String {
    let ids: BTreeSet<BrokerId> = ids.into_iter().collect();
    let mut names: Vec<String> = ids.iter().map(BrokerId::to_string).collect();
    match (names.pop(), names.as_slice()) {
        (None, _) => "no broker".to_owned(),
        (Some(one), []) => format!("broker {one}"),
        (Some(last), others) => format!("brokers {} and {last}", others.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use wire::ids::PartitionIndex;

    use super::*;
    use crate::{RaftPosition, ReplicaRole};
    use engine::metadata::command::LeaderReport;
    use engine::metadata::state::testing::{Cluster, create};

    /// Creates a three-broker cluster with one partition whose replicas have the ids 1, 2 and 3.
    fn cluster() -> Cluster {
        let mut cluster = Cluster::of(3);
        cluster.fine(Command::RaiseLevel { level: level::MOVES });
        cluster.fine(Command::CreateTopic(create(1, "t", 1, 3)));
        cluster
    }

    /// Describes a running replica with the given last log entry.
    fn running(cluster: &Cluster, id: u64, last_term: u64, last_log: u64) -> ReplicaDescription {
        let partition = &cluster.state.image().topic("t").unwrap().partitions[0];
        ReplicaDescription {
            of: TopicPartition { topic: "t".into(), partition: PartitionIndex(0) },
            broker: partition.replica(ReplicaId(id)).unwrap().broker,
            id: ReplicaId(id),
            role: ReplicaRole::Follower,
            raft: RaftPosition { last_term, last_log, applied: last_log, ..RaftPosition::default() },
            voters: [1, 2, 3].map(ReplicaId).to_vec(),
            log_start: Offset(0),
            high_watermark: Offset(10),
            size_bytes: 0,
            compacted_to: Offset(0),
            dirty_bytes: 0,
            segments: 1,
            error: String::new(),
            lost: false,
            answers: true,
        }
    }

    fn away(cluster: &Cluster, id: u64) -> ReplicaDescription {
        ReplicaDescription { answers: false, error: "no response".into(), ..running(cluster, id, 0, 0) }
    }

    fn planned(cluster: &Cluster, replicas: &[ReplicaDescription]) -> Result<Plan, Refusal> {
        let image = cluster.state.image();
        plan(image, &image.topic("t").unwrap().partitions[0], replicas, &ReplicaConfig::default())
    }

    #[test]
    fn a_majority_needs_no_recovery_and_a_replica_that_starts_is_waited_for() {
        let cluster = cluster();
        let two = [running(&cluster, 1, 1, 5), running(&cluster, 2, 1, 4), away(&cluster, 3)];
        assert!(matches!(planned(&cluster, &two), Err(Refusal::Needless(_))));
        let starts = ReplicaDescription { answers: true, ..away(&cluster, 2) };
        for replicas in
            [vec![running(&cluster, 1, 1, 5), starts.clone(), away(&cluster, 3)], vec![starts.clone()]]
        {
            let Err(Refusal::Other(error)) = planned(&cluster, &replicas) else {
                panic!("expected a rejection because a replica is starting")
            };
            assert!(error.code == ErrorCode::NotReady && error.retriable(), "{error}");
        }
        let damaged = ReplicaDescription { lost: true, ..starts };
        assert!(planned(&cluster, &[running(&cluster, 1, 1, 5), damaged, away(&cluster, 3)]).is_ok());
        let Err(Refusal::Other(error)) = planned(&cluster, &[away(&cluster, 1)]) else {
            panic!("expected a rejection because no replica survives")
        };
        assert_eq!(error.code, ErrorCode::Conflict);
    }

    #[test]
    fn what_may_be_missing_follows_from_who_is_left() {
        let mut cluster = cluster();
        let group = cluster.state.image().topic("t").unwrap().partitions[0].group;
        let report = |replica, epoch| {
            let (replica, epoch) = (ReplicaId(replica), LeaderEpoch(epoch));
            Command::ReportLeaders(vec![LeaderReport { group, replica, epoch }])
        };
        cluster.fine(report(1, 4));
        let loss = |cluster: &Cluster, survivor: ReplicaDescription| {
            let others = [1, 2, 3].into_iter().filter(|id| ReplicaId(*id) != survivor.id);
            let mut replicas: Vec<_> = others.map(|id| away(cluster, id)).collect();
            replicas.push(survivor);
            planned(cluster, &replicas).unwrap().outcome.loss
        };
        assert_eq!(loss(&cluster, running(&cluster, 1, 4, 9)), Loss::Nothing, "the survivor was the leader");
        assert!(matches!(loss(&cluster, running(&cluster, 2, 4, 9)), Loss::Recent { .. }));
        let mut told = running(&cluster, 2, 4, 9);
        told.raft.told_committed = 12;
        assert_eq!(loss(&cluster, told), Loss::AtLeast { entries: 3 });
        let isr = [1, 2].map(ReplicaId).to_vec();
        let report =
            engine::metadata::command::IsrReport { group, leader: ReplicaId(1), epoch: LeaderEpoch(4), isr };
        cluster.fine(Command::ReportIsr(vec![report]));
        assert_eq!(
            loss(&cluster, running(&cluster, 3, 4, 9)),
            Loss::Unknown,
            "the survivor was not in the ISR"
        );
    }

    #[test]
    fn the_latest_term_goes_on_and_then_the_longest_log() {
        let mut cluster = Cluster::of(5);
        cluster.fine(Command::RaiseLevel { level: level::MOVES });
        cluster.fine(Command::CreateTopic(create(1, "t", 1, 5)));
        let survivor = |one: (u64, u64), other: (u64, u64)| {
            let mut replicas: Vec<_> = [3, 4, 5].map(|id| away(&cluster, id)).into();
            replicas.extend([(1, one), (2, other)].map(|(id, (term, last))| ReplicaDescription {
                voters: (1..=5).map(ReplicaId).collect(),
                ..running(&cluster, id, term, last)
            }));
            planned(&cluster, &replicas).unwrap().survivor
        };
        assert_eq!(survivor((4, 900), (5, 3)), ReplicaId(2));
        assert_eq!(survivor((5, 4), (5, 3)), ReplicaId(1));
    }

    #[test]
    fn brokers_that_ran_an_older_version_last_are_in_the_way() {
        let mut cluster = Cluster::of(3);
        cluster.fine(Command::CreateTopic(create(1, "t", 1, 3)));
        let replicas = [running(&cluster, 1, 1, 5), away(&cluster, 2), away(&cluster, 3)];
        let Err(Refusal::Other(error)) = planned(&cluster, &replicas) else {
            panic!("expected a rejection because no broker reported its feature level")
        };
        assert!(error.to_string().contains("brokers 1, 2 and 3"), "{error}");
    }
}
