//! Detects brokers that run on an old copy of their data directory or belong to an earlier recovery epoch.
//!
//! **Invariant (I4):** a broker whose data directory lacks a registered incarnation has lost votes or entries
//! that it acknowledged. No votes, appends or responses are exchanged with it.
//!
//! Two copies of one cluster may run side by side, each considering the other outdated. A broker therefore
//! accepts that its own data is outdated only from a [trusted peer](TrustedPeers). Any other peer that makes
//! this claim is simply rejected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use disk::locked;
use raft_store::{Era, Start};
use tokio::sync::watch;
use uuid::Uuid;
use wire::ids::BrokerId;

use super::identity::{Hello, KnownStart, LocalIdentity};

/// Why a connection is rejected over outdated data. An outdated broker must reset its state before it can
/// communicate again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Outdated {
    /// The broker runs on an old copy of its data directory.
    #[error(
        "broker {0} runs on an old copy of its data directory and has lost the votes and \
             acknowledgements made since that copy"
    )]
    Copy(BrokerId),
    /// The broker missed an unclean recovery of the cluster.
    #[error("broker {0} has metadata from before the cluster's recovery and must reset its metadata")]
    EarlierEra(BrokerId),
    /// The broker claims that its peer's data is outdated, but the peer does not trust it.
    #[error(
        "broker {0} reports that its peer's data is outdated, but is not in the peer's cluster.seeds: \
             it may belong to another copy of the cluster"
    )]
    Unproven(BrokerId),
}

impl Outdated {
    /// Returns true if `broker` is the one whose data is outdated.
    pub(crate) fn is_of(self, broker: BrokerId) -> bool {
        matches!(self, Self::Copy(outdated) | Self::EarlierEra(outdated) if outdated == broker)
    }
}

/// Addresses of brokers that are known to belong to this broker's cluster, and are therefore trusted to
/// report that its data is outdated. Trust applies only to outbound connections, because any process can
/// connect to this broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Witnesses {
    /// The configured seeds other than this broker.
    pub seeds: BTreeSet<String>,
    /// Addresses of the other brokers in the metadata. Empty if the metadata lists this broker at a different
    /// address, as it does when a copy of the cluster is started elsewhere.
    pub members: BTreeSet<String>,
}

impl Witnesses {
    /// Returns true if the broker at `dialed_addr` is trusted to report an old copy. Only seeds are trusted,
    /// or members if there are no other seeds.
    fn know_copies(&self, at: Option<&str>) -> bool {
        let these = if self.seeds.is_empty() { &self.members } else { &self.seeds };
        at.is_some_and(|at| these.contains(at))
    }

    /// Returns true if the broker at `dialed_addr` is trusted to report a later recovery epoch. Members are
    /// trusted too, because all seeds may have been lost in the recovery.
    fn know_eras(&self, at: Option<&str>) -> bool {
        at.is_some_and(|at| self.seeds.contains(at) || self.members.contains(at))
    }
}

/// The last registered incarnation of each data directory.
pub type RegisteredStarts = BTreeMap<(BrokerId, Uuid), Start>;

/// The registered incarnations that this broker knows about. Shared by all links.
#[derive(Default)]
pub(crate) struct Proofs {
    registered: Mutex<RegisteredStarts>,
    /// Data directories of brokers that were removed from the cluster.
    removed: Mutex<BTreeSet<Uuid>>,
    witnesses: Mutex<Witnesses>,
    /// Incremented whenever peers must be revalidated.
    version: AtomicU64,
    /// A registered incarnation that is missing from this broker's own data directory.
    outdated: watch::Sender<Option<Start>>,
    /// A recovery epoch that is later than this broker's own.
    later_era: watch::Sender<Option<Era>>,
}

impl Proofs {
    /// Adds registered incarnations. Newer ones that are already known are kept, because a metadata image may
    /// be older than the log.
    pub(crate) fn know(&self, starts: RegisteredStarts) {
        let mut news = false;
        let mut registered = locked(&self.registered);
        for (directory, start) in starts {
            let known = registered.entry(directory).or_insert(Start { number: 0, token: 0 });
            if known.number < start.number {
                *known = start;
                news = true;
            }
        }
        drop(registered);
        if news {
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Adds data directories of brokers that were removed from the cluster.
    pub(crate) fn know_removed(&self, directories: impl Iterator<Item = Uuid>) {
        let mut removed = locked(&self.removed);
        let before = removed.len();
        removed.extend(directories);
        if removed.len() > before {
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Sets the peers that are trusted to report that this broker's data is outdated.
    pub(crate) fn trust(&self, witnesses: Witnesses) {
        *locked(&self.witnesses) = witnesses;
    }

    fn is_told(&self, by: impl Fn(&Witnesses) -> bool) -> bool {
        by(&locked(&self.witnesses))
    }

    /// True if the cluster has removed the broker with this data directory.
    pub(crate) fn is_removed(&self, incarnation: Uuid) -> bool {
        locked(&self.removed).contains(&incarnation)
    }

    /// Returns a counter that changes whenever peers must be revalidated.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns the last known registered incarnation of a data directory.
    pub(crate) fn last_start(&self, broker: BrokerId, incarnation: Uuid) -> Option<KnownStart> {
        let registered = locked(&self.registered);
        registered.get(&(broker, incarnation)).map(|start| KnownStart { incarnation, start: *start })
    }

    /// Records that this broker's own directory is an old copy.
    pub(crate) fn note_outdated(&self, lacking: Start) {
        if self.outdated.send_if_modified(|known| known.replace(lacking).is_none()) {
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Subscribes to the discovery that this broker's own data directory is an old copy.
    pub(crate) fn outdated(&self) -> watch::Receiver<Option<Start>> {
        self.outdated.subscribe()
    }

    /// Subscribes to the discovery that the cluster is in a later recovery epoch than this broker.
    pub(crate) fn later_era(&self) -> watch::Receiver<Option<Era>> {
        self.later_era.subscribe()
    }

    /// Checks that both brokers are in the same recovery epoch. A broker that has not joined a cluster has no
    /// epoch and always passes.
    fn judge_era(&self, ours: &LocalIdentity, theirs: &Hello, at: Option<&str>) -> Result<(), Outdated> {
        if ours.cluster_id.is_none() || ours.cluster_id != theirs.cluster_id || ours.era == theirs.era {
            return Ok(());
        }
        if ours.era > theirs.era {
            return Err(Outdated::EarlierEra(theirs.broker_id));
        }
        if !self.is_told(|witnesses| witnesses.know_eras(at)) {
            return Err(Outdated::Unproven(theirs.broker_id));
        }
        self.later_era.send_if_modified(|known| {
            let is_news = *known < Some(theirs.era);
            *known = (*known).max(Some(theirs.era));
            is_news
        });
        Err(Outdated::EarlierEra(ours.broker_id))
    }

    /// Checks that neither this broker nor the peer has an outdated data directory. A trusted peer's
    /// handshake can also prove that this broker itself runs on an old copy. `dialed_addr` is the address
    /// that this broker connected to, or `None` for an inbound connection.
    pub(crate) fn judge(
        &self,
        ours: &LocalIdentity,
        theirs: &Hello,
        at: Option<&str>,
    ) -> Result<(), Outdated> {
        self.judge_era(ours, theirs, at)?;
        let mine = theirs.your_start.filter(|known| known.incarnation == ours.incarnation);
        if let Some(known) = mine.filter(|known| ours.starts.lack(known.start)) {
            if !self.is_told(|witnesses| witnesses.know_copies(at)) {
                return Err(Outdated::Unproven(theirs.broker_id));
            }
            self.note_outdated(known.start);
        }
        if self.outdated.borrow().is_some() {
            return Err(Outdated::Copy(ours.broker_id));
        }
        let last = self.last_start(theirs.broker_id, theirs.incarnation);
        if last.is_some_and(|last| theirs.starts.lack(last.start)) {
            return Err(Outdated::Copy(theirs.broker_id));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raft_store::Starts;

    use super::*;
    use crate::raft::identity::tests::hello;

    const SEED: Option<&str> = Some("seed:1");
    const MEMBER: Option<&str> = Some("member:1");

    fn witnesses(seeds: &[Option<&str>], members: &[Option<&str>]) -> Witnesses {
        let set = |these: &[Option<&str>]| these.iter().flatten().map(|at| (*at).to_owned()).collect();
        Witnesses { seeds: set(seeds), members: set(members) }
    }

    fn with_seed() -> Proofs {
        let proofs = Proofs::default();
        proofs.trust(witnesses(&[SEED], &[]));
        proofs
    }

    fn with_starts(tokens: &[u64]) -> Hello {
        let mut hello = hello();
        hello.identity.starts = Starts::new(4, tokens.iter().copied()).unwrap();
        hello
    }

    fn registered(hello: &Hello, start: Start) -> RegisteredStarts {
        BTreeMap::from([((hello.broker_id, hello.incarnation), start)])
    }

    #[test]
    fn a_directory_that_lacks_the_last_registered_start_is_refused() {
        let (proofs, copy, used) = (Proofs::default(), with_starts(&[40, 99]), with_starts(&[40, 50]));
        let ours = LocalIdentity { broker_id: BrokerId(1), ..copy.identity.clone() };
        assert_eq!(proofs.judge(&ours, &copy, SEED), Ok(()), "no incarnation is registered yet");
        let before = proofs.version();
        proofs.know(registered(&used, Start { number: 5, token: 50 }));
        assert_ne!(proofs.version(), before);
        assert!(proofs.judge(&ours, &copy, SEED).is_err());
        assert_eq!(proofs.judge(&ours, &used, SEED), Ok(()));
        proofs.know(registered(&used, Start { number: 4, token: 40 }));
        assert!(proofs.judge(&ours, &copy, SEED).is_err(), "an older image does not undo a registration");
        let mut fresh_disk = copy;
        fresh_disk.identity.incarnation = Uuid::from_u128(0xF);
        assert_eq!(proofs.judge(&ours, &fresh_disk, SEED), Ok(()));
    }

    #[test]
    fn a_broker_of_an_earlier_era_learns_of_the_later_one_and_both_refuse_each_other() {
        let (proofs, theirs) = (with_seed(), hello());
        let ours = |number| {
            let era = Era { number, ..theirs.era };
            LocalIdentity { broker_id: BrokerId(9), era, ..theirs.identity.clone() }
        };
        assert_eq!(proofs.judge(&ours(theirs.era.number), &theirs, SEED), Ok(()));
        assert_eq!(proofs.judge(&ours(3), &theirs, SEED), Err(Outdated::EarlierEra(theirs.broker_id)));
        assert_eq!(*proofs.later_era().borrow(), None);
        let fresh = LocalIdentity { cluster_id: None, ..ours(0) };
        assert_eq!(proofs.judge(&fresh, &theirs, SEED), Ok(()), "the broker has not joined a cluster yet");
        assert_eq!(proofs.judge(&ours(1), &theirs, SEED), Err(Outdated::EarlierEra(BrokerId(9))));
        assert_eq!(*proofs.later_era().borrow(), Some(theirs.era));
    }

    #[test]
    fn a_broker_on_an_old_copy_learns_it_from_a_greeting_and_then_talks_to_nobody() {
        let (proofs, ours) = (with_seed(), with_starts(&[40, 99]).identity);
        let mut peer = hello();
        peer.identity.broker_id = BrokerId(9);
        let known = |start| Some(KnownStart { incarnation: ours.incarnation, start });
        peer.your_start = known(Start { number: 3, token: 1 });
        assert_eq!(proofs.judge(&ours, &peer, SEED), Ok(()), "the peer only knows an earlier incarnation");
        let lacking = Start { number: 5, token: 50 };
        peer.your_start = Some(KnownStart { incarnation: Uuid::from_u128(0xF), start: lacking });
        assert_eq!(
            proofs.judge(&ours, &peer, SEED),
            Ok(()),
            "the incarnation belongs to a previous data directory"
        );
        peer.your_start = known(lacking);
        assert!(proofs.judge(&ours, &peer, SEED).is_err());
        assert_eq!(*proofs.outdated().borrow(), Some(lacking));
        peer.your_start = None;
        assert!(proofs.judge(&ours, &peer, SEED).is_err());
    }

    #[test]
    fn only_whoever_answers_at_a_seed_makes_a_broker_give_its_data_up() {
        let ours = LocalIdentity { broker_id: BrokerId(9), ..with_starts(&[40, 99]).identity };
        let mut old = hello();
        let start = Start { number: 5, token: 50 };
        old.your_start = Some(KnownStart { incarnation: ours.incarnation, start });
        let mut recovered = hello();
        recovered.identity.era.number += 1;
        let refused = Err(Outdated::Unproven(old.broker_id));
        let judged = |seeds: &[_], members: &[_], at| {
            let proofs = Proofs::default();
            proofs.trust(witnesses(seeds, members));
            let believes = |theirs| proofs.judge(&ours, theirs, at) != refused;
            let verdict = (believes(&old), believes(&recovered));
            assert_eq!(
                (proofs.outdated().borrow().is_some(), proofs.later_era().borrow().is_some()),
                verdict
            );
            verdict
        };
        assert_eq!(judged(&[SEED], &[], SEED), (true, true));
        assert_eq!(judged(&[SEED], &[MEMBER], None), (false, false), "inbound connections are not trusted");
        assert_eq!(judged(&[SEED], &[], MEMBER), (false, false));
        assert_eq!(judged(&[SEED], &[MEMBER], MEMBER), (false, true), "the seeds may be permanently lost");
        assert_eq!(
            judged(&[], &[MEMBER], MEMBER),
            (true, true),
            "members are trusted if there are no other seeds"
        );
    }
}
