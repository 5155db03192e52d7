//! Confirms leadership for linearizable reads, as in Raft's ReadIndex: a majority of voters must acknowledge
//! the leader in response to a heartbeat that was sent after the read began.
//!
//! Unlike openraft's own check, this one first asks only as many voters as a majority needs.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use wire::ids::{BrokerId, RaftGroupId};

use super::error::RaftGroupError;
use super::group_manager::RaftGroups;
use super::transport::connection::TrafficClass;
use super::transport::frame::{Frame, FrameKind, RAFT_HEARTBEAT};
use super::transport::raft_message_codec::{AppendRequestBody, acknowledges_leader};

/// Time after which a confirmation also contacts the voters outside its preferred quorum.
const HEDGE_DELAY: Duration = Duration::from_millis(5);

impl RaftGroups {
    /// Confirms with a quorum that the local replica is still the leader of the group.
    ///
    /// # Errors
    /// [`RaftGroupError::NotRunning`], [`RaftGroupError::NotLeader`], or [`RaftGroupError::Timeout`] if no majority
    /// confirms in time.
    pub async fn confirm_leadership(
        &self,
        group: RaftGroupId,
        timeout: Duration,
    ) -> Result<(), RaftGroupError> {
        self.confirm_leadership_with(group, &BTreeSet::new(), timeout).await.map(drop)
    }

    /// Like [`RaftGroups::confirm_leadership`], and returns the replicas that confirmed. If `preferred` is a
    /// quorum, the other voters are contacted only when one of its members fails or is late.
    pub async fn confirm_leadership_with(
        &self,
        group: RaftGroupId,
        preferred: &BTreeSet<u64>,
        timeout: Duration,
    ) -> Result<BTreeSet<u64>, RaftGroupError> {
        let running = self.running_group(group)?;
        let claim = running.leader_claim().ok_or(RaftGroupError::NotLeader(group))?;
        let vote = claim.vote;
        let send_heartbeat = |(replica, broker): (u64, BrokerId)| async move {
            // An append without a previous log ID matches any log, so it only asserts leadership.
            let append =
                AppendRequestBody { vote, prev_log_id: None, leader_commit: None, entries: Vec::new() };
            let frame = Frame::to_replica(FrameKind::Append, group.0, replica, append.encode());
            let link = self.links().link(broker);
            let response = link.call(TrafficClass::Control, frame.with_flags(RAFT_HEARTBEAT), timeout).await;
            response.is_ok_and(|body| acknowledges_leader(&body)).then_some(replica)
        };
        let is_quorum = claim.is_confirmed_by(preferred);
        let (first, mut deferred): (Vec<_>, Vec<_>) = claim
            .voter_brokers
            .iter()
            .copied()
            .filter(|(replica, _)| *replica != running.replica_id())
            .partition(|(replica, _)| !is_quorum || preferred.contains(replica));
        let mut responses: FuturesUnordered<_> = first.into_iter().map(send_heartbeat).collect();
        let mut confirmed = BTreeSet::from([running.replica_id()]);
        let mut hedge = pin!(tokio::time::sleep(HEDGE_DELAY));
        while !claim.is_confirmed_by(&confirmed) {
            let follower = tokio::select! {
                biased;
                response = responses.next() => response.ok_or(RaftGroupError::Timeout(group))?,
                () = &mut hedge, if !deferred.is_empty() => None,
            };
            match follower {
                Some(follower) => _ = confirmed.insert(follower),
                None => responses.extend(deferred.drain(..).map(send_heartbeat)),
            }
        }
        Ok(confirmed)
    }
}
