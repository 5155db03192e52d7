//! Tracks peers whose handshake was rejected. Such peers keep reconnecting, so this module rate-limits the
//! log messages about them. It also detects when brokers of another cluster are connecting to this broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;
use uuid::Uuid;
use wire::ids::BrokerId;

use crate::raft::peer::handshake::{Hello, LocalIdentity};

/// Minimum interval between log messages about the same rejection.
const LOG_INTERVAL: Duration = Duration::from_secs(600);
/// A peer that has not reconnected for this long is assumed to have stopped trying. Links retry about once
/// per second or faster.
const RECONNECT_WINDOW: Duration = Duration::from_secs(10);
/// Maximum number of rejected peers that are tracked.
const MAX_TRACKED_PEERS: usize = 1_000;

/// The rejected peers, by data directory ID.
#[derive(Debug, Default)]
pub(super) struct RejectedPeers(Mutex<BTreeMap<Uuid, RejectedPeer>>);

#[derive(Debug)]
struct RejectedPeer {
    broker: BrokerId,
    cluster: Option<Uuid>,
    /// The peer's `cluster.name`, if it has dialed a registered broker instead of a seed.
    expects_member_of: Option<String>,
    reason: String,
    logged_at: Instant,
    last_attempt: Instant,
}

impl RejectedPeers {
    /// Records a rejection. Returns true if it should be logged.
    pub(super) fn record(&self, hello: &Hello, reason: &str) -> bool {
        let now = Instant::now();
        let expects_member_of = hello.receiver_incarnation.map(|_| hello.cluster_name.clone());
        let mut peers = locked(&self.0);
        if let Some(peer) = peers.get_mut(&hello.directory_id)
            && peer.reason == reason
            && peer.logged_at + LOG_INTERVAL > now
        {
            peer.last_attempt = now;
            peer.expects_member_of = peer.expects_member_of.take().or(expects_member_of);
            return false;
        }
        peers.retain(|_, peer| peer.logged_at + LOG_INTERVAL > now);
        if peers.len() >= MAX_TRACKED_PEERS {
            peers.pop_first();
        }
        let (broker, cluster, reason) = (hello.broker_id, hello.cluster_id, reason.to_owned());
        peers.insert(
            hello.directory_id,
            RejectedPeer { broker, cluster, expects_member_of, reason, logged_at: now, last_attempt: now },
        );
        true
    }

    /// Returns true if another cluster with this broker's `cluster.name` has recently looked for a member at its address.
    pub(super) fn is_expected_by_another_cluster(&self, local: &LocalIdentity) -> bool {
        locked(&self.0).values().any(|peer| {
            peer.last_attempt.elapsed() < RECONNECT_WINDOW
                && peer.cluster.zip(local.cluster_id).is_some_and(|(other, own)| other != own)
                && peer.expects_member_of.as_ref() == Some(&local.cluster_name)
                && peer.broker != local.broker_id
        })
    }

    /// Returns the brokers of other clusters that tried to connect recently.
    pub(super) fn foreign_peers(&self, local_cluster: Uuid) -> BTreeSet<BrokerId> {
        let peers = locked(&self.0);
        let recent = peers.values().filter(|peer| peer.last_attempt.elapsed() < RECONNECT_WINDOW);
        recent
            .filter(|peer| peer.cluster.is_some_and(|cluster| cluster != local_cluster))
            .map(|peer| peer.broker)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn rejection_is_logged_immediately_and_then_rate_limited() {
        let (rejections, hello) = (RejectedPeers::default(), crate::raft::test_hello());
        let [local_cluster, other_cluster] = [hello.cluster_id.unwrap(), Uuid::nil()];
        let mut logged = 0;
        for _ in 0..3_600 {
            logged += u32::from(rejections.record(&hello, "wrong cluster"));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(logged, 6);
        assert!(rejections.record(&hello, "another reason"));
        assert_eq!(rejections.foreign_peers(other_cluster), [hello.broker_id].into());
        assert_eq!(
            rejections.foreign_peers(local_cluster),
            [].into(),
            "a rejected member of the same cluster is not foreign"
        );
        tokio::time::advance(RECONNECT_WINDOW).await;
        assert_eq!(rejections.foreign_peers(other_cluster), [].into(), "the peer has stopped connecting");
    }
}
