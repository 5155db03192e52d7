//! Unclean recovery of the metadata group after a majority of its voters is permanently lost.
//!
//! Without a majority the group cannot commit anything, so an operator has to confirm that the lost voters
//! will not return. The broker with the most up-to-date metadata log (the survivor) then becomes the only
//! voter, and the cluster starts a new recovery epoch ([`raft_store::RecoveryEpoch`]):
//!
//! 1. The broker that receives the operator's request queries the status of the others and chooses the
//!    survivor ([`choose_survivor`]).
//! 2. The survivor repeats the query itself, records the new recovery epoch in `meta.properties`, and
//!    restarts.
//! 3. Before it opens its metadata group, the survivor makes itself the only member
//!    (`recovery_epoch::complete_recovery`).
//! 4. Its handshake carries the recovery epoch. A broker with an earlier epoch, whether it kept running or
//!    returns later, quarantines its metadata, keeps its records, and joins like a new broker
//!    ([`super::recovery_epoch::follow_later_epoch`]).
//!
//! If the old majority returns together, it therefore dissolves as soon as it contacts the recovered cluster.
//! While it is partitioned from that cluster, it cannot detect the recovery.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use raft_store::LogPosition;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, RaftGroupId};

use super::recovery_epoch::start_recovery_epoch;
use crate::metadata::replication::rpc_message::{MetaRequest, MetaResponse, VoterRecoveryStatus};
use crate::metadata::shared_context::{METADATA_SERVICE, SharedMetadataContext};
use crate::raft::{PeerRpcError, RaftRole};

/// Timeout for a live broker to report its voter status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of the recovery request to the survivor, which has to query the other brokers itself.
const RECOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// How much acknowledged data an unclean recovery may lose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryLossEstimate {
    /// No acknowledged data is lost.
    Nothing,
    /// The survivor is known to be missing this many entries, and may be missing more.
    AtLeast {
        /// Number of Raft entries. Each holds one or more changes or records.
        entries: u64,
    },
    /// The loss cannot be determined.
    Unknown,
}

impl RecoveryLossEstimate {
    /// The machine-readable name of this kind of loss.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::AtLeast { .. } => "entries",
            Self::Unknown => "unknown",
        }
    }
}

/// The plan or the result of an unclean recovery of the metadata group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumRecoveryReport {
    /// The broker whose metadata the cluster continues with.
    pub survivor: BrokerId,
    /// Brokers that are removed as voters.
    pub gone: BTreeSet<BrokerId>,
    /// Brokers that responded, including the survivor.
    pub reachable: BTreeSet<BrokerId>,
    /// Index of the last entry in the survivor's metadata log.
    pub version: u64,
    /// How much acknowledged metadata may be lost.
    pub loss: RecoveryLossEstimate,
}

/// Runs an unclean recovery. `gone` lists the brokers that the operator confirmed as permanently lost.
pub(crate) async fn recover(
    core: &SharedMetadataContext,
    gone: &BTreeSet<BrokerId>,
) -> Result<QuorumRecoveryReport, ApiError> {
    let recovery = plan_recovery(core).await?;
    check_lost_brokers(&recovery, gone)?;
    if recovery.survivor == core.broker_id() {
        start_recovery_epoch(core).await?;
        return Ok(recovery);
    }
    let body = MetaRequest::RecoverUnclean(gone.clone()).encode();
    let body = body.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?;
    let result = core.groups.peers().call(recovery.survivor, METADATA_SERVICE, body, RECOVER_TIMEOUT).await;
    let rejected = |reason: String| {
        conflict(format!("broker {} did not start the recovery", recovery.survivor)).reason(reason)
    };
    match result.map(|response| MetaResponse::decode(&response)) {
        Ok(Ok(MetaResponse::Accepted)) => Ok(recovery),
        Ok(Ok(MetaResponse::Rejected { reason, .. })) => Err(rejected(reason)),
        Ok(response) => Err(rejected(format!("unexpected response: {response:?}"))),
        Err(PeerRpcError::Timeout(reason)) => Err(ApiError::new(
            ErrorCode::OutcomeUnknown,
            "timed out waiting for the surviving broker to respond",
        )
        .reason(reason)
        .hint("wait a moment, then check whether the surviving broker has become the metadata leader")),
        Err(error) => Err(rejected(error.to_string())),
    }
}

/// Handles the request of a broker that chose this broker as the survivor.
pub(crate) async fn handle_recover_request(
    core: &SharedMetadataContext,
    gone: &BTreeSet<BrokerId>,
) -> MetaResponse {
    let start_recovery = async {
        let recovery = plan_recovery(core).await?;
        check_lost_brokers(&recovery, gone)?;
        if recovery.survivor != core.broker_id() {
            let message = format!(
                "according to broker {}, broker {} has more recent metadata",
                core.broker_id(),
                recovery.survivor
            );
            return Err(conflict(message));
        }
        start_recovery_epoch(core).await
    };
    match start_recovery.await {
        Ok(()) => MetaResponse::Accepted,
        Err(error) => MetaResponse::Rejected { retriable: true, reason: error.to_string() },
    }
}

/// Returns this broker's status in the metadata group.
pub(crate) fn local_voter_status(core: &SharedMetadataContext) -> VoterRecoveryStatus {
    let (image, quorum, identity) = (core.image(), core.quorum(), core.identity.borrow().clone());
    let status = core.status();
    let log = core.wal.group_state(RaftGroupId::METADATA.0);
    let last = log.as_ref().and_then(|log| log.last).unwrap_or_default();
    let applied = LogPosition { term: core.shared.applied_term(), index: image.version };
    let last = last.max(applied);
    let me = identity.metadata_replica;
    // A replica that voted for itself in a term, and whose last entry is of that term, won that election.
    let vote = log.and_then(|log| log.vote).map(|vote| vote.leader_id);
    let was_leader = vote.is_some_and(|vote| vote.term == last.term && vote.voted_for == me.0);
    let members = status.iter().flat_map(|status| &status.members);
    let voters: Vec<_> = members.filter(|member| member.is_voter).collect();
    VoterRecoveryStatus {
        last_entry: (last.term, last.index),
        reported_commit: status.as_ref().and_then(|status| status.leader_committed).unwrap_or_default(),
        was_leader: was_leader || status.as_ref().is_some_and(|status| status.role == RaftRole::Leader),
        is_voter: voters.iter().any(|voter| voter.replica == me),
        formed: image.is_formed(),
        voters: u32::try_from(voters.len()).unwrap_or(u32::MAX),
        has_majority: quorum.lost_for.is_none(),
        unreachable: quorum.unreachable,
        recovery_epoch: (identity.recovery_epoch.number, identity.recovery_epoch.token),
    }
}

/// Queries all other brokers and chooses the survivor.
pub(crate) async fn plan_recovery(core: &SharedMetadataContext) -> Result<QuorumRecoveryReport, ApiError> {
    let (image, me) = (core.image(), core.broker_id());
    let members = core.status().map(|status| status.members).unwrap_or_default();
    let known = image.brokers.keys().copied().chain(members.iter().map(|member| member.broker));
    let others: BTreeSet<BrokerId> = known.filter(|broker| *broker != me).collect();
    let body = MetaRequest::VoterStatus.encode();
    let body = &body.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?;
    let requests = others.into_iter().map(|broker| async move {
        (broker, core.groups.peers().call(broker, METADATA_SERVICE, body.clone(), STATUS_TIMEOUT).await)
    });
    let mut statuses = BTreeMap::from([(me, local_voter_status(core))]);
    for (broker, response) in join_all(requests).await {
        let reason = match response.map(|response| MetaResponse::decode(&response)) {
            Ok(Ok(MetaResponse::VoterStatus(status))) => {
                statuses.insert(broker, status);
                continue;
            }
            Err(PeerRpcError::Unreachable(_) | PeerRpcError::Timeout(_))
                if core.groups.peers().is_gone(broker) =>
            {
                continue;
            }
            Ok(_) => "the broker runs a different version".to_owned(),
            Err(error) => error.to_string(),
        };
        return Err(conflict(format!(
            "broker {broker} is still running but did not report its metadata status"
        ))
        .reason(reason)
        .hint("retry in a moment; if the error persists, restart or stop that broker"));
    }
    choose_survivor(&statuses)
}

/// Chooses the survivor from the statuses that the reachable brokers reported.
fn choose_survivor(
    statuses: &BTreeMap<BrokerId, VoterRecoveryStatus>,
) -> Result<QuorumRecoveryReport, ApiError> {
    if let Some((broker, _)) = statuses.iter().find(|(_, status)| status.has_majority) {
        return Err(conflict("the metadata group has a majority and does not need recovery".to_owned())
            .reason(format!("broker {broker} can reach a majority of the voters"))
            .hint("check the cluster status"));
    }
    let newest_epoch = statuses.values().map(|status| status.recovery_epoch).max();
    let candidates =
        statuses.iter().filter(|(_, status)| status.formed && Some(status.recovery_epoch) == newest_epoch);
    let rank = |(id, status): &(&BrokerId, &VoterRecoveryStatus)| {
        (status.last_entry, status.is_voter, Reverse(**id))
    };
    let Some((survivor, best)) = candidates.max_by_key(rank) else {
        return Err(conflict("no reachable broker has the cluster's metadata".to_owned())
            .hint("start a broker with the data directory that it used in this cluster"));
    };
    // Of two voters, each has every acknowledged entry. Otherwise even a former leader can lack entries, because the
    // majority may have continued without it. Four voters can be two overlapping sets of three.
    let loss = if best.is_voter && best.voters <= 2 {
        RecoveryLossEstimate::Nothing
    } else if best.reported_commit > best.last_entry.1 {
        RecoveryLossEstimate::AtLeast { entries: best.reported_commit - best.last_entry.1 }
    } else {
        RecoveryLossEstimate::Unknown
    };
    Ok(QuorumRecoveryReport {
        survivor: *survivor,
        gone: best.unreachable.clone(),
        reachable: statuses.keys().copied().collect(),
        version: best.last_entry.1,
        loss,
    })
}

fn check_lost_brokers(recovery: &QuorumRecoveryReport, gone: &BTreeSet<BrokerId>) -> Result<(), ApiError> {
    if recovery.gone == *gone {
        return Ok(());
    }
    Err(conflict("the brokers declared permanently lost do not match the missing brokers".to_owned())
        .reason(format!(
            "missing: {}; declared lost: {}",
            format_broker_ids(&recovery.gone),
            format_broker_ids(gone)
        ))
        .hint("check which brokers are missing and list exactly those"))
}

fn format_broker_ids(brokers: &BTreeSet<BrokerId>) -> String {
    let ids: Vec<String> = brokers.iter().map(BrokerId::to_string).collect();
    if ids.is_empty() { "none".to_owned() } else { ids.join(", ") }
}

fn conflict(message: String) -> ApiError {
    ApiError::new(ErrorCode::Conflict, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voter_status(last: (u64, u64), silent: &[u32]) -> VoterRecoveryStatus {
        let silent: BTreeSet<BrokerId> = silent.iter().copied().map(BrokerId).collect();
        let has_majority = silent.len() <= 2;
        VoterRecoveryStatus {
            last_entry: last,
            is_voter: true,
            formed: true,
            voters: 5,
            unreachable: silent,
            has_majority,
            ..VoterRecoveryStatus::default()
        }
    }

    fn plan_for(statuses: &[(u32, VoterRecoveryStatus)]) -> Result<QuorumRecoveryReport, ApiError> {
        choose_survivor(&statuses.iter().map(|(id, status)| (BrokerId(*id), status.clone())).collect())
    }

    #[test]
    fn higher_term_wins_over_longer_log() {
        let gone = [1, 2, 3];
        let longer_log = (4, voter_status((7, 900), &gone));
        let higher_term = (5, voter_status((8, 300), &gone));
        let recovery = plan_for(&[longer_log.clone(), higher_term.clone()]).unwrap();
        assert_eq!((recovery.survivor, recovery.version), (BrokerId(5), 300));
        assert_eq!(recovery.gone, gone.map(BrokerId).into());
        assert_eq!(recovery.loss, RecoveryLossEstimate::Unknown);
        let lagging = (5, VoterRecoveryStatus { reported_commit: 302, ..higher_term.1.clone() });
        assert_eq!(
            plan_for(&[longer_log.clone(), lagging]).unwrap().loss,
            RecoveryLossEstimate::AtLeast { entries: 2 }
        );
        let leader = (5, VoterRecoveryStatus { was_leader: true, ..higher_term.1 });
        assert_eq!(plan_for(&[longer_log, leader]).unwrap().loss, RecoveryLossEstimate::Unknown);
    }

    #[test]
    fn recovery_is_rejected_with_a_majority_or_without_metadata() {
        let isolated = (4, voter_status((7, 900), &[1, 2, 3]));
        let with_majority = (5, voter_status((7, 900), &[1, 2]));
        assert!(plan_for(&[isolated.clone(), with_majority]).unwrap_err().message.contains("has a majority"));
        let fresh = (4, VoterRecoveryStatus { formed: false, ..isolated.1 });
        assert!(plan_for(&[fresh]).unwrap_err().message.contains("no reachable broker"));
    }

    #[test]
    fn broker_with_earlier_recovery_epoch_is_not_chosen() {
        let gone = [1, 2, 3];
        let old = (4, voter_status((900, 900), &gone));
        let new = (5, VoterRecoveryStatus { recovery_epoch: (1, 7), ..voter_status((8, 300), &gone) });
        assert_eq!(plan_for(&[old, new]).unwrap().survivor, BrokerId(5));
    }

    #[test]
    fn only_one_of_two_voters_provably_has_every_change() {
        let half = VoterRecoveryStatus { voters: 2, has_majority: false, ..voter_status((1, 1), &[1]) };
        assert_eq!(plan_for(&[(2, half.clone())]).unwrap().loss, RecoveryLossEstimate::Nothing);
        let replacing = VoterRecoveryStatus { voters: 4, unreachable: [1, 3].map(BrokerId).into(), ..half };
        assert_eq!(plan_for(&[(2, replacing)]).unwrap().loss, RecoveryLossEstimate::Unknown);
    }

    #[test]
    fn declared_lost_brokers_must_match_missing_brokers() {
        let recovery = plan_for(&[(4, voter_status((7, 900), &[1, 2, 3]))]).unwrap();
        assert!(check_lost_brokers(&recovery, &[1, 2, 3].map(BrokerId).into()).is_ok());
        for wrong in [vec![], vec![1, 2], vec![1, 2, 3, 5]] {
            let wrong = wrong.into_iter().map(BrokerId).collect();
            assert!(
                check_lost_brokers(&recovery, &wrong).unwrap_err().to_string().contains("missing: 1, 2, 3")
            );
        }
    }
}
