//! Detects brokers that run on old copies of their data directories, and those of an earlier era of the cluster.
//!
//! **Invariant (I4):** a broker whose directory lacks a registered start has lost votes or entries that it
//! acknowledged. Nothing is exchanged with it: no votes, no appends, no replies to either.
//!
//! Two copies of one cluster may run side by side, and each finds the other outdated. So a broker believes that its own data
//! is outdated only if a [witness](Witnesses) says so; anybody else is merely refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use disk::locked;
use raft_store::{Era, Start};
use tokio::sync::watch;
use uuid::Uuid;
use wire::ids::BrokerId;

use super::identity::{Hello, KnownStart, LocalIdentity};

/// A broker that may not talk to anyone until it has begun anew.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Outdated {
    /// It runs on an old copy.
    #[error(
        "broker {0} runs on an old copy of its data directory and has lost the votes and \
             acknowledgements made since that copy"
    )]
    Copy(BrokerId),
    /// The cluster went on without the majority that it belonged to.
    #[error("broker {0} has metadata from before the cluster's recovery and must reset its metadata")]
    EarlierEra(BrokerId),
    /// It says so of its peer, which has no reason to believe it.
    #[error(
        "broker {0} reports that its peer's data is outdated, but is not in the peer's cluster.seeds: \
             it may belong to another copy of the cluster"
    )]
    Unproven(BrokerId),
}

impl Outdated {
    /// True if the data of this broker is outdated.
    pub(crate) fn is_of(self, broker: BrokerId) -> bool {
        matches!(self, Self::Copy(outdated) | Self::EarlierEra(outdated) if outdated == broker)
    }
}

/// Addresses of brokers that are certainly of this broker's own cluster: what they say of its data counts. It counts only where
/// this broker reached them itself, since anybody may connect.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Witnesses {
    /// The configured seeds other than this broker.
    pub seeds: BTreeSet<String>,
    /// Where the metadata has the other brokers; empty if it has this one elsewhere, as in a copy that was put up in another place.
    pub members: BTreeSet<String>,
}

impl Witnesses {
    /// True if the broker at an address can tell an old copy. Without other seeds, members can: there is nobody else to ask.
    fn know_copies(&self, at: Option<&str>) -> bool {
        let these = if self.seeds.is_empty() { &self.members } else { &self.seeds };
        at.is_some_and(|at| these.contains(at))
    }

    /// True if the broker at an address can tell a later era. All seeds may be among those without which the cluster went on.
    fn know_eras(&self, at: Option<&str>) -> bool {
        at.is_some_and(|at| self.seeds.contains(at) || self.members.contains(at))
    }
}

/// Last registered start of each data directory.
pub type RegisteredStarts = BTreeMap<(BrokerId, Uuid), Start>;

/// Known registered starts; shared by all links.
#[derive(Default)]
pub(crate) struct Proofs {
    registered: Mutex<RegisteredStarts>,
    /// Data directories of brokers that were removed from the cluster.
    removed: Mutex<BTreeSet<Uuid>>,
    witnesses: Mutex<Witnesses>,
    /// Increases with every new piece of information.
    version: AtomicU64,
    /// A registered start that is missing in this broker's own directory.
    outdated: watch::Sender<Option<Start>>,
    /// A later era than this broker's own.
    later_era: watch::Sender<Option<Era>>,
}

impl Proofs {
    /// Adds registered starts. Newer ones that are already known stay, because an image may be older than the
    /// log.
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

    /// Sets whose word about this broker's own data counts.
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

    /// A number that changes whenever peers should be checked again.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The last registered start of a directory, as far as this broker knows.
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

    /// Notifies if this broker's own directory turns out to be an old copy.
    pub(crate) fn outdated(&self) -> watch::Receiver<Option<Start>> {
        self.outdated.subscribe()
    }

    /// Notifies if the cluster turns out to be in a later era than this broker.
    pub(crate) fn later_era(&self) -> watch::Receiver<Option<Era>> {
        self.later_era.subscribe()
    }

    /// Whoever has no cluster yet belongs to no era either.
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

    /// Whether this broker and a peer may talk, judged by their data directories. The greeting of a witness may
    /// also prove that this broker itself runs on an old copy. `at` is the address where the peer answered; `None`
    /// if it connected by itself.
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
