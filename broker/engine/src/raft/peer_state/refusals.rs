//! Tracks peers whose handshake was rejected. Such peers keep reconnecting, so this module rate-limits the
//! log messages about them. It also detects when brokers of another cluster are connecting to this broker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;
use uuid::Uuid;
use wire::ids::BrokerId;

use crate::raft::identity::Hello;

/// Minimum interval between log messages about the same rejection.
const TOLD_EVERY: Duration = Duration::from_secs(600);
/// A peer that has not reconnected for this long is assumed to have stopped trying. Links retry about once
/// per second or faster.
const COMES_WITHIN: Duration = Duration::from_secs(10);
/// Maximum number of rejected peers that are tracked.
const KNOWN_MAX: usize = 1_000;

/// The rejected peers, by data directory ID.
#[derive(Debug, Default)]
pub(super) struct Refusals(Mutex<BTreeMap<Uuid, Refused>>);

#[derive(Debug)]
struct Refused {
    broker: BrokerId,
    cluster: Option<Uuid>,
    why: String,
    told: Instant,
    came: Instant,
}

impl Refusals {
    /// Records a rejection. Returns true if it should be logged.
    pub(super) fn note(&self, theirs: &Hello, why: &str) -> bool {
        let now = Instant::now();
        let mut known = locked(&self.0);
        if let Some(refused) = known.get_mut(&theirs.incarnation)
            && refused.why == why
            && refused.told + TOLD_EVERY > now
        {
            refused.came = now;
            return false;
        }
        known.retain(|_, refused| refused.told + TOLD_EVERY > now);
        if known.len() >= KNOWN_MAX {
            known.pop_first();
        }
        let (broker, cluster, why) = (theirs.broker_id, theirs.cluster_id, why.to_owned());
        known.insert(theirs.incarnation, Refused { broker, cluster, why, told: now, came: now });
        true
    }

    /// Returns the brokers of other clusters that tried to connect recently.
    pub(super) fn strangers(&self, own: Uuid) -> BTreeSet<BrokerId> {
        let known = locked(&self.0);
        let calls = known.values().filter(|refused| refused.came.elapsed() < COMES_WITHIN);
        calls
            .filter(|refused| refused.cluster.is_some_and(|cluster| cluster != own))
            .map(|one| one.broker)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_told_at_once_and_then_seldom() {
        let (refusals, hello) = (Refusals::default(), crate::raft::hello());
        let [own, other] = [hello.cluster_id.unwrap(), Uuid::nil()];
        let mut told = 0;
        for _ in 0..3_600 {
            told += u32::from(refusals.note(&hello, "wrong cluster"));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(told, 6);
        assert!(refusals.note(&hello, "another reason"));
        assert_eq!(refusals.strangers(other), [hello.broker_id].into());
        assert_eq!(
            refusals.strangers(own),
            [].into(),
            "a rejected member of the same cluster is not foreign"
        );
        tokio::time::advance(COMES_WITHIN).await;
        assert_eq!(refusals.strangers(other), [].into(), "the peer has stopped connecting");
    }
}
