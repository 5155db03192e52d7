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

use super::error::GroupError;
use super::groups::Groups;
use super::transport::connection::TrafficClass;
use super::transport::frame::{Frame, HEARTBEAT, Kind};
use super::transport::message::{Append, is_followed};

impl Groups {
    /// Confirms with a quorum that the local replica is still the leader of the group.
    ///
    /// # Errors
    /// [`GroupError::NotRunning`], [`GroupError::NotLeader`], or [`GroupError::Timeout`] if no majority
    /// confirms in time.
    pub async fn prove_leading(&self, group: RaftGroupId, within: Duration) -> Result<(), GroupError> {
        let port = self.port(group)?;
        let claim = port.claim().ok_or(GroupError::NotLeader(group))?;
        let mut by = BTreeSet::from([port.me()]);
        let others = claim.places.iter().filter(|(replica, _)| *replica != port.me());
        let mut answers: FuturesUnordered<_> = others
            .map(|(replica, broker)| async {
                // An append without a previous log ID matches any log, so it only asserts leadership.
                let append = Append { vote: claim.vote, prev: None, commit: None, entries: Vec::new() };
                let frame = Frame::to_replica(Kind::Append, group.0, *replica, append.encode());
                let link = self.links().link(*broker);
                let answer = link.call(TrafficClass::Control, frame.with_flags(HEARTBEAT), within).await;
                answer.is_ok_and(|body| is_followed(&body)).then_some(*replica)
            })
            .collect();
        while !claim.is_proven(&by) {
            match answers.next().await {
                Some(follower) => by.extend(follower),
                None => return Err(GroupError::Timeout(group)),
            }
        }
        Ok(())
    }
}
