//! Determines whether this broker can reach a majority of the metadata voters. If it cannot, its metadata may
//! be stale by as long as the majority has been unreachable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use wire::ids::BrokerId;

use crate::raft::{Member, PeerHealth, Verdict};

/// The reachability of the metadata voters, as seen by one broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quorum {
    /// Voters that are unreachable.
    pub silent: BTreeSet<BrokerId>,
    /// How long a majority has been unreachable, or `None` if a majority is reachable.
    pub lost_for: Option<Duration>,
}

impl Quorum {
    /// Computes the status as seen by broker `me`, from the group's members and the health of its peers.
    pub(crate) fn heard(me: BrokerId, members: &[Member], health: &BTreeMap<BrokerId, PeerHealth>) -> Self {
        let mut silent = BTreeSet::new();
        let mut silences = Vec::new();
        for voter in members.iter().filter(|member| member.votes) {
            let seen = health.get(&voter.broker);
            // A broker that lost its disk comes back with a new replica id, so the voter that was on that
            // disk is still missing.
            let is_heard = voter.broker == me
                || seen.is_some_and(|seen| {
                    let greeted = seen.hello.as_ref().map(|hello| hello.metadata_replica);
                    seen.verdict != Verdict::Dead && greeted == Some(voter.replica)
                });
            if is_heard {
                silences.push(Some(Duration::ZERO));
            } else {
                silent.insert(voter.broker);
                // If the broker came back without its voter, it is unknown how long the voter has been
                // missing.
                silences.push(seen.filter(|seen| seen.verdict == Verdict::Dead).map(|seen| seen.silent));
            }
        }
        let majority = silences.len() / 2 + 1;
        if silences.len() - silent.len() >= majority {
            return Self { silent, lost_for: None };
        }
        let longest = silences.iter().flatten().max().copied().unwrap_or_default();
        let mut silences: Vec<Duration> =
            silences.into_iter().map(|silence| silence.unwrap_or(longest)).collect();
        silences.sort_unstable();
        // The majority was lost when the last voter needed for it became unreachable.
        Self { silent, lost_for: Some(silences.get(majority - 1).copied().unwrap_or_default()) }
    }

    /// Describes which voters are missing, or returns `None` if a majority is reachable.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        self.lost_for?;
        let silent: Vec<String> = self.silent.iter().map(BrokerId::to_string).collect();
        Some(match silent.as_slice() {
            [] => "no metadata voters are known".to_owned(),
            [one] => format!("the metadata group has no majority without broker {one}, which is unreachable"),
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

    fn voters(ids: &[u32]) -> Vec<Member> {
        let voter =
            |id: &u32| Member { replica: ReplicaId(u64::from(*id)), broker: BrokerId(*id), votes: true };
        ids.iter().map(voter).collect()
    }

    fn seen(id: u32, verdict: Verdict, silent_s: u64) -> (BrokerId, PeerHealth) {
        let mut hello = crate::raft::hello();
        hello.identity.metadata_replica = ReplicaId(u64::from(id));
        let health = PeerHealth {
            verdict,
            hello: Some(Arc::new(hello)),
            connected: true,
            silent: Duration::from_secs(silent_s),
            starts: 1,
            links: 1,
        };
        (BrokerId(id), health)
    }

    fn heard(ids: &[u32], seen: impl IntoIterator<Item = (BrokerId, PeerHealth)>) -> Quorum {
        Quorum::heard(BrokerId(1), &voters(ids), &seen.into_iter().collect())
    }

    #[test]
    fn a_majority_is_lost_for_as_long_as_the_last_of_it_is_silent() {
        let alone = heard(&[1], []);
        assert_eq!((alone.lost_for, alone.trouble()), (None, None));
        let one_is_away = heard(&[1, 2, 3], [seen(2, Verdict::Alive, 0), seen(3, Verdict::Dead, 90)]);
        assert_eq!((one_is_away.lost_for, one_is_away.silent), (None, BTreeSet::from([BrokerId(3)])));
        let lost = heard(&[1, 2, 3], [seen(2, Verdict::Dead, 30), seen(3, Verdict::Dead, 90)]);
        assert_eq!(lost.lost_for, Some(Duration::from_secs(30)));
        assert!(lost.trouble().is_some_and(|why| why.contains("brokers 2 and 3")));
    }

    #[test]
    fn a_voter_that_never_greeted_or_is_back_on_another_disk_is_not_heard() {
        let (broker, mut unknown) = seen(2, Verdict::Suspect, 1);
        unknown.hello = None;
        let (other, mut emptied) = seen(3, Verdict::Alive, 0);
        emptied.hello = seen(7, Verdict::Alive, 0).1.hello;
        let quorum = heard(&[1, 2, 3], [(broker, unknown), (other, emptied)]);
        assert_eq!(quorum.silent, BTreeSet::from([BrokerId(2), BrokerId(3)]));
        assert!(quorum.lost_for.is_some());
    }
}
