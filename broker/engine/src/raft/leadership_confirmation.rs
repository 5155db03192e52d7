//! Confirms leadership for linearizable reads, as in Raft's ReadIndex: a majority of voters must acknowledge
//! the leader in response to a heartbeat that was sent after the read began.
//!
//! openraft's own record of the last acknowledgement is not sufficient. It also counts the response to an
//! append for later requests that end at the same entry, so the acknowledgement may be older than it appears.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use wire::ids::RaftGroupId;

use super::error::RaftGroupError;
use super::group_manager::RaftGroups;
use super::transport::connection::TrafficClass;
use super::transport::frame::{Frame, FrameKind, RAFT_HEARTBEAT};
use super::transport::raft_message_codec::{AppendRequestBody, acknowledges_leader};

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
        let running = self.running_group(group)?;
        let claim = running.leader_claim().ok_or(RaftGroupError::NotLeader(group))?;
        let mut confirmed = BTreeSet::from([running.replica_id()]);
        let others = claim.voter_brokers.iter().filter(|(replica, _)| *replica != running.replica_id());
        let mut responses: FuturesUnordered<_> = others
            .map(|(replica, broker)| async {
                // An append without a previous log ID matches any log, so it only asserts leadership.
                let append = AppendRequestBody {
                    vote: claim.vote,
                    prev_log_id: None,
                    leader_commit: None,
                    entries: Vec::new(),
                };
                let frame = Frame::to_replica(FrameKind::Append, group.0, *replica, append.encode());
                let link = self.links().link(*broker);
                let response =
                    link.call(TrafficClass::Control, frame.with_flags(RAFT_HEARTBEAT), timeout).await;
                response.is_ok_and(|body| acknowledges_leader(&body)).then_some(*replica)
            })
            .collect();
        while !claim.is_confirmed_by(&confirmed) {
            match responses.next().await {
                Some(follower) => confirmed.extend(follower),
                None => return Err(RaftGroupError::Timeout(group)),
            }
        }
        Ok(())
    }
}
