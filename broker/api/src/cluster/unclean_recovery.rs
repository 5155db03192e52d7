//! Unclean recovery after the permanent loss of a majority of a partition's replicas or of the metadata
//! voters.
//!
//! Raft cannot recover from this on its own, so an operator must confirm that the lost brokers will not
//! return. The most up-to-date replica continues as the only voter. The metadata group commits this decision
//! exactly once.

use std::collections::BTreeSet;
use std::time::Duration;

use engine::metadata::command::{Command, RecoverPartition};
use engine::metadata::image::{LEVEL_TAG, MetadataImage, Partition, Topic};
use engine::metadata::{QuorumRecoveryReport, RecoveryLossEstimate, feature_level};
use engine::offset_gaps::{DEFAULT_GAP, MAX_GAP};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, LeaderEpoch, Offset, ReplicaId, TopicIdPartition, TopicPartition};

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::routing::replica_lookup;
use crate::{Api, DescribePartitionsRequest, Operation, ReplicaDescription, RequestContext};

/// Retry delay suggested to the client while a replica is still starting, in milliseconds.
const REPLICA_STARTING_RETRY_MS: u32 = 200;
/// How long a recovery waits for remote storage, without which it must also work.
const LISTING_TIMEOUT: Duration = Duration::from_secs(2);

/// A request to recover a partition that has lost a majority of its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoverPartitionRequest {
    /// The partition.
    pub topic_partition: TopicPartition,
    /// Confirms that the lost brokers are gone permanently and that acknowledged records may be lost.
    pub accepts_loss: bool,
    /// Validate the request without changing anything.
    pub dry_run: bool,
    /// Succeed without doing anything if the partition still has a majority.
    pub if_needed: bool,
    /// The number of offsets to skip. By default, there is a gap unless nothing is lost.
    pub gap: Option<u64>,
}

/// The outcome of a partition recovery, or the expected outcome of a dry run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionRecoveryOutcome {
    /// The broker whose replica becomes the only voter.
    pub survivor: BrokerId,
    /// The brokers whose replicas are fenced and abandoned.
    pub fenced_brokers: Vec<BrokerId>,
    /// The offset after the last record that the survivor knows to be committed.
    pub end: Offset,
    /// Number of entries in the survivor's Raft log after `end`. Their records are kept as well.
    pub unapplied_entries: u64,
    /// The possible data loss.
    pub loss: RecoveryLossEstimate,
    /// The number of offsets between the survivor's records and new ones.
    pub gap: u64,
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
    /// set, or the gap is not possible.
    pub fn recover_partition(
        &self,
        context: &RequestContext,
        request: RecoverPartitionRequest,
    ) -> BoxFuture<'_, Result<Option<PartitionRecoveryOutcome>, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::RecoverPartition, &[CLUSTER_RESOURCE]).map(|audit| {
                audit.unless_dry_run(request.dry_run).with_detail(request.topic_partition.to_string())
            }),
            async move {
                let RecoverPartitionRequest { topic_partition, accepts_loss, dry_run, if_needed, gap } =
                    request;
                // The metadata on a returned volume does not show that its replicas were lost.
                if !dry_run || self.access.deps().metadata.quorum().lost_for.is_none() {
                    self.access.require_current_metadata(deadline).await?;
                }
                let image = self.access.deps().metadata.image();
                let topic = self.routing.topic(&image, &topic_partition.topic)?;
                let partition = replica_lookup::partition(topic, topic_partition.partition)?;
                let describe_request = DescribePartitionsRequest {
                    topic: Some(topic_partition.topic.clone()),
                    partitions: vec![topic_partition.partition],
                    local_only: false,
                };
                let replicas =
                    self.collect_replicas(&vec![(&**topic, &**partition)], &describe_request, deadline).await;
                let mut plan = match plan_partition_recovery(&image, partition, &replicas) {
                    Err(RecoveryRejection::NotNeeded(_)) if if_needed => return Ok(None),
                    plan => plan?,
                };
                self.check_registered_directory(&image, plan.outcome.survivor)?;
                let id = TopicIdPartition { topic: topic.id, partition: partition.index };
                let remote_end = if topic.is_tiered() { self.remote_end(id).await } else { None };
                let outcome = &mut plan.outcome;
                if outcome.loss == RecoveryLossEstimate::Nothing
                    && (remote_end > Some(outcome.end)
                        || self.access.deps().partitions.may_lack_acknowledged_entries())
                {
                    outcome.loss = RecoveryLossEstimate::Unknown;
                }
                let used = image.used_offsets_after(id, outcome.end, remote_end);
                outcome.gap = choose_gap(&image, topic, outcome, used, gap)?;
                if dry_run {
                    return Ok(Some(plan.outcome));
                }
                if !accepts_loss {
                    return Err(loss_not_accepted(&topic_partition.to_string()));
                }
                let (group, survivor) = (partition.group, plan.survivor);
                let known = partition.all_replicas().map(|replica| replica.id).collect();
                let command = if image.feature_level >= feature_level::OFFSET_GAPS {
                    let PartitionRecoveryOutcome { end, gap, .. } = plan.outcome;
                    Command::RecoverPartition(RecoverPartition { group, survivor, known, end, gap })
                } else {
                    Command::RecoverReplica { group, survivor, known }
                };
                self.access.propose_metadata(command, deadline).await?;
                // A repeated request does not change the gap of a recovery that is still in progress.
                if let Some(stored) = self.access.deps().metadata.image().recoveries.get(&group) {
                    plan.outcome.gap = stored.gap;
                }
                let epoch = self.routing.wait_for_image(deadline, |image| {
                    let (_, partition) = image.group(group)?;
                    (partition.leader == Some(survivor)).then_some(partition.leader_epoch)
                });
                Ok(Some(PartitionRecoveryOutcome { epoch: epoch.await, ..plan.outcome }))
            },
        )
    }

    /// Fails while a broker has not registered its data directory, because the registration will declare its replicas lost.
    fn check_registered_directory(&self, image: &MetadataImage, broker: BrokerId) -> Result<(), ApiError> {
        let peers = self.access.deps().groups.peers();
        let directory = if broker == self.access.broker_id {
            Some(peers.local_hello().directory_id)
        } else {
            peers.hello(broker).map(|hello| hello.directory_id)
        };
        if directory == image.broker(broker).map(|entry| entry.incarnation) {
            return Ok(());
        }
        let message = format!("broker {broker} has not joined with its current data directory yet");
        Err(ApiError::new(ErrorCode::NotReady, message).retry_after_ms(REPLICA_STARTING_RETRY_MS))
    }

    /// Returns the offset after the last uploaded record, if remote storage responds.
    async fn remote_end(&self, partition: TopicIdPartition) -> Option<Offset> {
        let listing = Box::pin(self.access.deps().partitions.remote_storage().stored_end(partition));
        tokio::time::timeout(LISTING_TIMEOUT, listing).await.ok()?.ok()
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
    ) -> BoxFuture<'_, Result<QuorumRecoveryReport, ApiError>> {
        self.access.run_admitted(
            self.access
                .admit(context, Operation::RecoverCluster, &[CLUSTER_RESOURCE])
                .map(|audit| audit.unless_dry_run(request.dry_run)),
            async move {
                let metadata = &self.access.deps().metadata;
                let plan = metadata.plan_recovery().await?;
                check_feature_level(&metadata.image())?;
                if request.dry_run {
                    return Ok(plan);
                }
                if !request.accepts_loss {
                    return Err(loss_not_accepted("the cluster"));
                }
                metadata.recover(&request.gone).await
            },
        )
    }
}

struct UncleanRecoveryPlan {
    survivor: ReplicaId,
    outcome: PartitionRecoveryOutcome,
}

/// Why a partition recovery was rejected.
#[derive(Debug)]
enum RecoveryRejection {
    /// The partition still has a majority.
    NotNeeded(ApiError),
    /// Recovery would be unsafe or is not possible yet.
    Other(ApiError),
}

impl From<ApiError> for RecoveryRejection {
    fn from(error: ApiError) -> Self {
        Self::Other(error)
    }
}

impl From<RecoveryRejection> for ApiError {
    fn from(rejection: RecoveryRejection) -> Self {
        let (RecoveryRejection::NotNeeded(error) | RecoveryRejection::Other(error)) = rejection;
        error
    }
}

/// Chooses the surviving replica and estimates the data loss, based on the state that the replicas report.
/// The leader and the ISR in the metadata prove nothing, because the lost brokers may have failed to report a change.
fn plan_partition_recovery(
    image: &MetadataImage,
    partition: &Partition,
    replicas: &[ReplicaDescription],
) -> Result<UncleanRecoveryPlan, RecoveryRejection> {
    let name = replicas.first().map_or_else(String::new, |replica| replica.topic_partition.to_string());
    let conflict = |message: String| ApiError::new(ErrorCode::Conflict, message);
    let is_lost = |replica: &ReplicaDescription| {
        replica.lost
            || partition.replica(replica.id).is_some_and(|replica_entry| image.is_lost(replica_entry))
    };
    let (alive, unavailable): (Vec<_>, Vec<_>) =
        replicas.iter().partition(|replica| replica.error.is_empty() && !is_lost(replica));
    let has_returned = |replica: &&ReplicaDescription| {
        let can_reinstate =
            partition.replica(replica.id).is_some_and(|voter| image.can_reinstate(partition, voter));
        can_reinstate && !replica.lost && replica.raft.last_log_index > 0
    };
    let returned: Vec<_> = replicas.iter().filter(has_returned).collect();
    // The log with the highest last term, and among those the longest, contains every entry that any survivor
    // knows to be committed.
    let rank = |replica: &&&ReplicaDescription| {
        let is_voter = partition.replicas.iter().any(|replica_entry| replica_entry.id == replica.id);
        (replica.raft.last_term, replica.raft.last_log_index, is_voter, std::cmp::Reverse(replica.broker))
    };
    let starting = unavailable.iter().find(|replica| {
        // The replacement of a returned replica does not start.
        replica.broker_responded
            && !is_lost(replica)
            && returned.iter().all(|old| old.broker != replica.broker)
    });
    let starting = starting.map(|starting| {
        // The error is retriable, so clients retry automatically while the replica starts.
        let message =
            format!("broker {} is reachable, so its replica of {name} is not lost", starting.broker);
        ApiError::new(ErrorCode::NotReady, message)
            .reason(starting.error.clone())
            .hint("wait for the replica to start")
            .retry_after_ms(REPLICA_STARTING_RETRY_MS)
    });
    let newest = alive.iter().chain(&returned).max_by_key(rank);
    let Some(newest) = newest else {
        return Err(starting.unwrap_or_else(|| no_survivor_error(image, partition, &name)).into());
    };
    let newest_running = alive.iter().max_by_key(rank).unwrap_or(newest);
    let listed_voters: BTreeSet<ReplicaId> = partition.replicas.iter().map(|replica| replica.id).collect();
    let voters = match newest_running.voters.as_slice() {
        [] => listed_voters.clone(),
        voters => voters.iter().copied().collect(),
    };
    let majority = voters.len() / 2 + 1;
    let live_voters = alive.iter().filter(|replica| voters.contains(&replica.id)).count();
    if live_voters >= majority {
        let error =
            conflict(format!("{name} still has a majority of its replicas and does not need recovery"))
                .reason(format!(
                    "replicas are running on {}",
                    format_brokers(alive.iter().map(|replica| replica.broker))
                ))
                .hint("describe the partition to check its replicas");
        return Err(RecoveryRejection::NotNeeded(error));
    }
    if let Some(starting) = starting {
        return Err(starting.into());
    }
    check_feature_level(image)?;
    // Every acknowledged record is on a majority of the voters, unless their set was changing.
    let is_shrinking = partition.removing.is_some() && partition.adding.is_none();
    let is_complete = voters.len() - live_voters < majority && voters == listed_voters && !is_shrinking;
    // A returned volume can be an outdated copy.
    let survivor = if is_complete { newest_running } else { newest };
    let loss = if is_complete { RecoveryLossEstimate::Nothing } else { known_loss(survivor) };
    let abandoned = partition.all_replicas().filter(|replica| replica.id != survivor.id);
    let abandoned =
        abandoned.filter(|replica| !(has_returned(survivor) && replica.broker == survivor.broker));
    let outcome = PartitionRecoveryOutcome {
        survivor: survivor.broker,
        fenced_brokers: abandoned
            .map(|replica| replica.broker)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect(),
        end: survivor.last_stable_offset,
        unapplied_entries: survivor.raft.last_log_index.saturating_sub(survivor.raft.applied),
        loss,
        gap: 0,
        epoch: None,
    };
    Ok(UncleanRecoveryPlan { survivor: survivor.id, outcome })
}

fn known_loss(survivor: &ReplicaDescription) -> RecoveryLossEstimate {
    match survivor.raft.leader_commit_index.saturating_sub(survivor.raft.last_log_index) {
        0 => RecoveryLossEstimate::Unknown,
        entries => RecoveryLossEstimate::AtLeast { entries },
    }
}

fn no_survivor_error(image: &MetadataImage, partition: &Partition, name: &str) -> ApiError {
    ApiError::new(ErrorCode::Conflict, format!("{name} has no surviving replica"))
        .reason(format!("its replicas were on {}", format_brokers(partition.brokers())))
        .hint(format!(
            "start one of these brokers with its data directory; if all of them are permanently lost, {}",
            image.lost_partition_remedy(partition.group)
        ))
}

/// Returns the number of offsets that the survivor will skip. `used` offsets after its end are known to have had records.
fn choose_gap(
    image: &MetadataImage,
    topic: &Topic,
    outcome: &PartitionRecoveryOutcome,
    used: u64,
    requested: Option<u64>,
) -> Result<u64, ApiError> {
    let (possible, reason) = if image.feature_level < feature_level::OFFSET_GAPS {
        let supported = image.broker(outcome.survivor).and_then(|broker| broker.tagged_fields.get(LEVEL_TAG));
        let leaves_gap = image.allows_gaps(topic) && supported >= Some(feature_level::OFFSET_GAPS);
        let gap = if leaves_gap { DEFAULT_GAP } else { 0 };
        (gap..=gap, format!("the gap is {gap} until the upgrade of the cluster is finalized"))
    } else if image.allows_gaps(topic) {
        (0..=MAX_GAP, format!("the maximum is {MAX_GAP}"))
    } else {
        (0..=0, "a mirror or a restore determines the offsets of this topic".to_owned())
    };
    match requested {
        Some(gap) if possible.contains(&gap) => Ok(gap),
        Some(gap) => {
            let message = format!("cannot skip {gap} offsets in topic {}", topic.name);
            Err(ApiError::new(ErrorCode::InvalidRequest, message).reason(reason))
        }
        None if outcome.loss == RecoveryLossEstimate::Nothing || possible.start() == possible.end() => {
            Ok(*possible.start())
        }
        None => Ok(used + DEFAULT_GAP),
    }
}

/// Checks that all brokers support the recovery command. It requires a feature level that a cluster with
/// missing brokers may be unable to reach, so it is also enough that every broker has reported support for
/// that level.
fn check_feature_level(image: &MetadataImage) -> Result<(), ApiError> {
    let supports_recovery =
        |max_level: Option<u32>| max_level.is_some_and(|max_level| max_level >= feature_level::REPLICA_MOVES);
    let outdated =
        image.brokers.values().filter(|broker| !supports_recovery(broker.tagged_fields.get(LEVEL_TAG)));
    let outdated: Vec<BrokerId> = outdated.map(|broker| broker.id).collect();
    if image.feature_level >= feature_level::REPLICA_MOVES || outdated.is_empty() {
        return Ok(());
    }
    let message =
        "unclean recovery is not possible while a broker may run an older version that does not support it";
    Err(ApiError::new(ErrorCode::Conflict, message)
        .reason(format!("the older version last ran on {}", format_brokers(outdated)))
        .hint("upgrade these brokers and start them"))
}

fn loss_not_accepted(subject: &str) -> ApiError {
    ApiError::new(
        ErrorCode::InvalidRequest,
        format!("recovering {subject} requires accepting possible data loss"),
    )
    .reason(
        "the lost brokers may hold acknowledged writes that no other broker has, and recovery permanently \
         excludes the replicas on the lost brokers",
    )
    .hint("do a dry run to see what may be lost, then repeat the request and accept the loss")
}

/// Formats broker ids as "broker 1" or "brokers 1 and 2".
fn format_brokers(ids: impl IntoIterator<Item = BrokerId>) -> String {
    let ids: BTreeSet<BrokerId> = ids.into_iter().collect();
    let mut names: Vec<String> = ids.iter().map(BrokerId::to_string).collect();
    match (names.pop(), names.as_slice()) {
        (None, _) => "no broker".to_owned(),
        (Some(only), []) => format!("broker {only}"),
        (Some(last), others) => format!("brokers {} and {last}", others.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use wire::ids::PartitionIndex;

    use super::*;
    use crate::{RaftTermAndIndexes, ReplicaRole};
    use engine::metadata::command::LeaderReport;
    use engine::metadata::state::test_fixture::{MetadataFixture, new_topic};

    /// Creates a three-broker cluster with one partition whose replicas have the ids 1, 2 and 3.
    fn cluster() -> MetadataFixture {
        let mut cluster = MetadataFixture::with_brokers(3);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::REPLICA_MOVES });
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
        cluster
    }

    /// Describes a running replica with the given last log entry.
    fn running_replica(
        cluster: &MetadataFixture,
        id: u64,
        last_term: u64,
        last_log: u64,
    ) -> ReplicaDescription {
        let partition = &cluster.state.image().topic("t").unwrap().partitions[0];
        ReplicaDescription {
            topic_partition: TopicPartition { topic: "t".into(), partition: PartitionIndex(0) },
            broker: partition.replica(ReplicaId(id)).unwrap().broker,
            id: ReplicaId(id),
            role: ReplicaRole::Follower,
            raft: RaftTermAndIndexes {
                last_term,
                last_log_index: last_log,
                applied: last_log,
                ..RaftTermAndIndexes::default()
            },
            voters: [1, 2, 3].map(ReplicaId).to_vec(),
            log_start: Offset(0),
            last_stable_offset: Offset(10),
            size_bytes: 0,
            local_start: Offset(0),
            remote_end: None,
            remote_bytes: 0,
            compacted_to: Offset(0),
            dirty_bytes: 0,
            segments: 1,
            error: String::new(),
            lost: false,
            broker_responded: true,
        }
    }

    fn unreachable_replica(cluster: &MetadataFixture, id: u64) -> ReplicaDescription {
        ReplicaDescription {
            broker_responded: false,
            error: "no response".into(),
            ..running_replica(cluster, id, 0, 0)
        }
    }

    fn plan_for(
        cluster: &MetadataFixture,
        replicas: &[ReplicaDescription],
    ) -> Result<UncleanRecoveryPlan, RecoveryRejection> {
        let image = cluster.state.image();
        plan_partition_recovery(image, &image.topic("t").unwrap().partitions[0], replicas)
    }

    #[test]
    fn recovery_is_rejected_with_a_majority_or_a_starting_replica() {
        let cluster = cluster();
        let two_running = [
            running_replica(&cluster, 1, 1, 5),
            running_replica(&cluster, 2, 1, 4),
            unreachable_replica(&cluster, 3),
        ];
        assert!(matches!(plan_for(&cluster, &two_running), Err(RecoveryRejection::NotNeeded(_))));
        let starting = ReplicaDescription { broker_responded: true, ..unreachable_replica(&cluster, 2) };
        for replicas in [
            vec![running_replica(&cluster, 1, 1, 5), starting.clone(), unreachable_replica(&cluster, 3)],
            vec![starting.clone()],
        ] {
            let Err(RecoveryRejection::Other(error)) = plan_for(&cluster, &replicas) else {
                panic!("expected a rejection because a replica is starting")
            };
            assert!(error.code == ErrorCode::NotReady && error.retriable(), "{error}");
        }
        let corrupt = ReplicaDescription { lost: true, ..starting };
        assert!(
            plan_for(
                &cluster,
                &[running_replica(&cluster, 1, 1, 5), corrupt, unreachable_replica(&cluster, 3)]
            )
            .is_ok()
        );
        let Err(RecoveryRejection::Other(error)) = plan_for(&cluster, &[unreachable_replica(&cluster, 1)])
        else {
            panic!("expected a rejection because no replica survives")
        };
        assert_eq!(error.code, ErrorCode::Conflict);
    }

    #[test]
    fn loss_estimate_depends_on_the_survivor() {
        let mut cluster = cluster();
        let group = cluster.state.image().topic("t").unwrap().partitions[0].group;
        let report = |replica, epoch| {
            let (replica, epoch) = (ReplicaId(replica), LeaderEpoch(epoch));
            Command::ReportLeaders(vec![LeaderReport { group, replica, epoch }])
        };
        cluster.apply_ok(report(1, 4));
        let loss = |cluster: &MetadataFixture, survivor: ReplicaDescription| {
            let others = [1, 2, 3].into_iter().filter(|id| ReplicaId(*id) != survivor.id);
            let mut replicas: Vec<_> = others.map(|id| unreachable_replica(cluster, id)).collect();
            replicas.push(survivor);
            plan_for(cluster, &replicas).unwrap().outcome.loss
        };
        assert_eq!(
            loss(&cluster, running_replica(&cluster, 1, 4, 9)),
            RecoveryLossEstimate::Unknown,
            "a former leader cannot know of its successors"
        );
        let mut lagging = running_replica(&cluster, 2, 4, 9);
        lagging.raft.leader_commit_index = 12;
        assert_eq!(loss(&cluster, lagging), RecoveryLossEstimate::AtLeast { entries: 3 });
    }

    #[test]
    fn half_of_a_joint_membership_does_not_prove_that_nothing_was_lost() {
        let mut cluster = MetadataFixture::with_brokers(4);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::REPLICA_MOVES });
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
        let partition = cluster.state.image().topic("t").unwrap().partitions[0].clone();
        let to = (1..=4).map(BrokerId).find(|broker| partition.replica_on(*broker).is_none()).unwrap();
        cluster.apply_ok(Command::ReplaceReplica { group: partition.group, old: ReplicaId(3), to });
        let running = [3, 4].map(|id| ReplicaDescription {
            voters: (1..=4).map(ReplicaId).collect(),
            ..running_replica(&cluster, id, 1, 5)
        });
        let replicas = [[1, 2].map(|id| unreachable_replica(&cluster, id)), running].concat();
        assert_eq!(plan_for(&cluster, &replicas).unwrap().outcome.loss, RecoveryLossEstimate::Unknown);
    }

    #[test]
    fn survivor_is_chosen_by_term_then_log_length() {
        let mut cluster = MetadataFixture::with_brokers(5);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::REPLICA_MOVES });
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 5)));
        let survivor = |first: (u64, u64), second: (u64, u64)| {
            let mut replicas: Vec<_> = [3, 4, 5].map(|id| unreachable_replica(&cluster, id)).into();
            replicas.extend([(1, first), (2, second)].map(|(id, (term, last))| ReplicaDescription {
                voters: (1..=5).map(ReplicaId).collect(),
                ..running_replica(&cluster, id, term, last)
            }));
            plan_for(&cluster, &replicas).unwrap().survivor
        };
        assert_eq!(survivor((4, 900), (5, 3)), ReplicaId(2));
        assert_eq!(survivor((5, 4), (5, 3)), ReplicaId(1));
    }

    #[test]
    fn brokers_on_an_older_version_block_recovery() {
        let mut cluster = MetadataFixture::with_brokers(3);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
        let replicas = [
            running_replica(&cluster, 1, 1, 5),
            unreachable_replica(&cluster, 2),
            unreachable_replica(&cluster, 3),
        ];
        let Err(RecoveryRejection::Other(error)) = plan_for(&cluster, &replicas) else {
            panic!("expected a rejection because no broker reported its feature level")
        };
        assert!(error.to_string().contains("brokers 1, 2 and 3"), "{error}");
    }
}
