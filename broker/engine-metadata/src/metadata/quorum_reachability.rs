//! Determines whether this broker can reach a majority of the metadata voters. If it cannot, its metadata may
//! be stale by as long as the majority has been unreachable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use wire::ids::BrokerId;

use crate::raft::{PeerHealth, PeerLiveness, RaftMember};

/// The reachability of the metadata voters, as seen by one broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QuorumReachability {
    /// Voters that are unreachable.
    pub unreachable: BTreeSet<BrokerId>,
    /// How long a majority has been unreachable, or `None` if a majority is reachable.
    pub lost_for: Option<Duration>,
}

impl QuorumReachability {
    /// Computes the status as seen by broker `me`, from the group's members and the health of its peers.
    pub(crate) fn from_peer_health(
        me: BrokerId,
        members: &[RaftMember],
        health: &BTreeMap<BrokerId, PeerHealth>,
    ) -> Self {
        let mut unreachable = BTreeSet::new();
        let mut downtimes = Vec::new();
        for voter in members.iter().filter(|member| member.is_voter) {
            let peer = health.get(&voter.broker);
            // A broker that lost its disk comes back with a new replica id, so the voter that was on that
            // disk is still missing.
            let is_reachable = voter.broker == me
                || peer.is_some_and(|peer| {
                    let advertised_replica = peer.hello.as_ref().map(|hello| hello.metadata_replica);
                    peer.liveness != PeerLiveness::Dead && advertised_replica == Some(voter.replica)
                });
            if is_reachable {
                downtimes.push(Some(Duration::ZERO));
            } else {
                unreachable.insert(voter.broker);
                // If the broker came back without its voter, it is unknown how long the voter has been
                // missing.
                downtimes
                    .push(peer.filter(|peer| peer.liveness == PeerLiveness::Dead).map(|peer| peer.silence));
            }
        }
        let majority = downtimes.len() / 2 + 1;
        if downtimes.len() - unreachable.len() >= majority {
            return Self { unreachable, lost_for: None };
        }
        let longest = downtimes.iter().flatten().max().copied().unwrap_or_default();
        let mut downtimes: Vec<Duration> =
            downtimes.into_iter().map(|downtime| downtime.unwrap_or(longest)).collect();
        downtimes.sort_unstable();
        // The majority was lost when the last voter needed for it became unreachable.
        Self { unreachable, lost_for: Some(downtimes.get(majority - 1).copied().unwrap_or_default()) }
    }

    /// Describes which voters are missing, or returns `None` if a majority is reachable.
    #[must_use]
    pub fn describe_problem(&self) -> Option<String> {
        self.lost_for?;
        let unreachable: Vec<String> = self.unreachable.iter().map(BrokerId::to_string).collect();
        Some(match unreachable.as_slice() {
            [] => "no metadata voters are known".to_owned(),
            [broker] => {
                format!("the metadata group has no majority without broker {broker}, which is unreachable")
            }
            all => format!(
                "the metadata group has no majority without brokers {}, which are unreachable",
                all.join(" and ")
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use wire::ids::ReplicaId;

    use super::*;

    fn voters(ids: &[u32]) -> Vec<RaftMember> {
        let voter = |id: &u32| RaftMember {
            replica: ReplicaId(u64::from(*id)),
            broker: BrokerId(*id),
            is_voter: true,
        };
        ids.iter().map(voter).collect()
    }

    fn peer_health(id: u32, verdict: PeerLiveness, silent_secs: u64) -> (BrokerId, PeerHealth) {
        let mut hello = crate::raft::test_hello();
        hello.identity.metadata_replica = ReplicaId(u64::from(id));
        let health = PeerHealth {
            liveness: verdict,
            hello: Some(Arc::new(hello)),
            connected: true,
            silence: Duration::from_secs(silent_secs),
            process_count: 1,
            link_count: 1,
        };
        (BrokerId(id), health)
    }

    fn quorum_status(
        ids: &[u32],
        peers: impl IntoIterator<Item = (BrokerId, PeerHealth)>,
    ) -> QuorumReachability {
        QuorumReachability::from_peer_health(BrokerId(1), &voters(ids), &peers.into_iter().collect())
    }

    #[test]
    fn quorum_loss_is_measured_from_the_last_needed_voter() {
        let single_voter = quorum_status(&[1], []);
        assert_eq!((single_voter.lost_for, single_voter.describe_problem()), (None, None));
        let one_down = quorum_status(
            &[1, 2, 3],
            [peer_health(2, PeerLiveness::Alive, 0), peer_health(3, PeerLiveness::Dead, 90)],
        );
        assert_eq!((one_down.lost_for, one_down.unreachable), (None, BTreeSet::from([BrokerId(3)])));
        let lost = quorum_status(
            &[1, 2, 3],
            [peer_health(2, PeerLiveness::Dead, 30), peer_health(3, PeerLiveness::Dead, 90)],
        );
        assert_eq!(lost.lost_for, Some(Duration::from_secs(30)));
        assert!(lost.describe_problem().is_some_and(|problem| problem.contains("brokers 2 and 3")));
    }

    #[test]
    fn voter_without_handshake_or_with_new_disk_is_unreachable() {
        let (broker, mut no_handshake) = peer_health(2, PeerLiveness::Suspect, 1);
        no_handshake.hello = None;
        let (other, mut new_disk) = peer_health(3, PeerLiveness::Alive, 0);
        new_disk.hello = peer_health(7, PeerLiveness::Alive, 0).1.hello;
        let quorum = quorum_status(&[1, 2, 3], [(broker, no_handshake), (other, new_disk)]);
        assert_eq!(quorum.unreachable, BTreeSet::from([BrokerId(2), BrokerId(3)]));
        assert!(quorum.lost_for.is_some());
    }
}
