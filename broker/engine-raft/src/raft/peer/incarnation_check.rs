//! Detects brokers that run on an old copy of their data directory or belong to an earlier recovery epoch.
//!
//! **Invariant (I4):** a broker whose data directory lacks a registered incarnation has lost votes or entries
//! that it acknowledged. No votes, appends or responses are exchanged with it.
//!
//! Two copies of one cluster may run side by side, each considering the other outdated. A broker therefore
//! accepts that its own data is outdated only from a [trusted peer](TrustedPeerAddresses). Any other peer that makes
//! this claim is simply rejected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use disk::locked;
use raft_store::{BrokerStart, RecoveryEpoch};
use tokio::sync::watch;
use uuid::Uuid;
use wire::ids::BrokerId;

use super::handshake::{Hello, LocalIdentity, RegisteredIncarnation};

/// Why a connection is rejected over outdated data. An outdated broker must reset its state before it can
/// communicate again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OutdatedDataDirReason {
    /// The broker runs on an old copy of its data directory.
    #[error(
        "broker {0} runs on an old copy of its data directory and has lost the votes and \
             acknowledgements made since that copy"
    )]
    OldCopy(BrokerId),
    /// The broker missed an unclean recovery of the cluster.
    #[error("broker {0} has metadata from before the cluster's recovery and must reset its metadata")]
    EarlierEpoch(BrokerId),
    /// The broker claims that its peer's data is outdated, but the peer does not trust it.
    #[error(
        "broker {0} reports that another broker's data directory is outdated, but the report is not \
         trusted: broker {0} is not in the other broker's cluster.seeds and may belong to a copy of the \
         cluster"
    )]
    UntrustedClaim(BrokerId),
}

impl OutdatedDataDirReason {
    /// Returns true if `broker` is the one whose data is outdated.
    pub(crate) fn applies_to(self, broker: BrokerId) -> bool {
        matches!(self, Self::OldCopy(outdated) | Self::EarlierEpoch(outdated) if outdated == broker)
    }
}

/// Addresses of brokers that are known to belong to this broker's cluster, and are therefore trusted to
/// report that its data is outdated. Trust applies only to outbound connections, because any process can
/// connect to this broker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrustedPeerAddresses {
    /// The configured seeds other than this broker.
    pub seeds: BTreeSet<String>,
    /// Addresses of the other brokers in the metadata. Empty if the metadata lists this broker at a different
    /// address, as it does when a copy of the cluster is started elsewhere.
    pub members: BTreeSet<String>,
}

impl TrustedPeerAddresses {
    /// Returns true if the broker at `dialed_addr` is trusted to report an old copy. Only seeds are trusted,
    /// or members if there are no other seeds.
    fn can_report_old_copy(&self, dialed_addr: Option<&str>) -> bool {
        let addrs = if self.seeds.is_empty() { &self.members } else { &self.seeds };
        dialed_addr.is_some_and(|dialed_addr| addrs.contains(dialed_addr))
    }

    /// Returns true if the broker at `dialed_addr` is trusted to report a later recovery epoch. Members are
    /// trusted too, because all seeds may have been lost in the recovery.
    fn can_report_later_epoch(&self, dialed_addr: Option<&str>) -> bool {
        dialed_addr
            .is_some_and(|dialed_addr| self.seeds.contains(dialed_addr) || self.members.contains(dialed_addr))
    }
}

/// The proof that this broker runs on an old copy of its data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldCopyEvidence {
    /// The directory lacks this registered incarnation.
    MissingStart(BrokerStart),
    /// The WAL lacks writes that the broker has announced or acknowledged to a peer.
    LostWrites,
}

/// The last registered incarnation of each data directory.
pub type RegisteredIncarnations = BTreeMap<(BrokerId, Uuid), BrokerStart>;

/// The registered incarnations that this broker knows about. Shared by all links.
#[derive(Default)]
pub struct KnownIncarnations {
    registered: Mutex<RegisteredIncarnations>,
    /// Data directories of brokers that were removed from the cluster.
    removed: Mutex<BTreeSet<Uuid>>,
    trusted_peers: Mutex<TrustedPeerAddresses>,
    /// Incremented whenever peers must be revalidated.
    version: AtomicU64,
    /// Set once this broker's own data directory is known to be an old copy.
    old_copy: watch::Sender<Option<OldCopyEvidence>>,
    /// A recovery epoch that is later than this broker's own.
    later_epoch: watch::Sender<Option<RecoveryEpoch>>,
}

impl KnownIncarnations {
    /// Adds registered incarnations. Newer ones that are already known are kept, because a metadata image may
    /// be older than the log.
    pub fn add_registered(&self, incarnations: RegisteredIncarnations) {
        let mut changed = false;
        let mut registered = locked(&self.registered);
        for (directory, start) in incarnations {
            let known = registered.entry(directory).or_insert(BrokerStart { number: 0, token: 0 });
            if known.number < start.number {
                *known = start;
                changed = true;
            }
        }
        drop(registered);
        if changed {
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Adds data directories of brokers that were removed from the cluster.
    pub fn add_removed(&self, directories: impl Iterator<Item = Uuid>) {
        let mut removed = locked(&self.removed);
        let before = removed.len();
        removed.extend(directories);
        if removed.len() > before {
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Sets the peers that are trusted to report that this broker's data is outdated.
    pub fn set_trusted_peers(&self, trusted_peers: TrustedPeerAddresses) {
        *locked(&self.trusted_peers) = trusted_peers;
    }

    fn is_trusted(&self, predicate: impl Fn(&TrustedPeerAddresses) -> bool) -> bool {
        predicate(&locked(&self.trusted_peers))
    }

    /// True if the cluster has removed the broker with this data directory.
    pub(crate) fn is_removed(&self, directory_id: Uuid) -> bool {
        locked(&self.removed).contains(&directory_id)
    }

    /// Returns a counter that changes whenever peers must be revalidated.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns the last known registered incarnation of a data directory.
    pub(crate) fn last_incarnation(
        &self,
        broker: BrokerId,
        directory_id: Uuid,
    ) -> Option<RegisteredIncarnation> {
        let registered = locked(&self.registered);
        registered
            .get(&(broker, directory_id))
            .map(|start| RegisteredIncarnation { directory_id, start: *start })
    }

    /// Records that this broker's own directory is an old copy.
    pub fn mark_old_copy(&self, evidence: OldCopyEvidence) {
        if self.old_copy.send_if_modified(|known| known.is_none() && known.replace(evidence).is_none()) {
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Records that this broker's own directory is an old copy, or fails if the reporting peer is not trusted.
    pub(crate) fn accept_old_copy_report(
        &self,
        evidence: OldCopyEvidence,
        reporter: &Hello,
        dialed_addr: Option<&str>,
    ) -> Result<(), OutdatedDataDirReason> {
        if !self.is_trusted(|trusted_peers| trusted_peers.can_report_old_copy(dialed_addr)) {
            return Err(OutdatedDataDirReason::UntrustedClaim(reporter.broker_id));
        }
        self.mark_old_copy(evidence);
        Ok(())
    }

    /// Subscribes to the discovery that this broker's own data directory is an old copy.
    pub fn subscribe_old_copy(&self) -> watch::Receiver<Option<OldCopyEvidence>> {
        self.old_copy.subscribe()
    }

    /// Subscribes to the discovery that the cluster is in a later recovery epoch than this broker.
    pub fn subscribe_later_epoch(&self) -> watch::Receiver<Option<RecoveryEpoch>> {
        self.later_epoch.subscribe()
    }

    /// Checks that both brokers are in the same recovery epoch. A broker that has not joined a cluster has no
    /// epoch and always passes.
    fn validate_epoch(
        &self,
        local: &LocalIdentity,
        remote: &Hello,
        dialed_addr: Option<&str>,
    ) -> Result<(), OutdatedDataDirReason> {
        if local.cluster_id.is_none()
            || local.cluster_id != remote.cluster_id
            || local.recovery_epoch == remote.recovery_epoch
        {
            return Ok(());
        }
        if local.recovery_epoch > remote.recovery_epoch {
            return Err(OutdatedDataDirReason::EarlierEpoch(remote.broker_id));
        }
        if !self.is_trusted(|trusted_peers| trusted_peers.can_report_later_epoch(dialed_addr)) {
            return Err(OutdatedDataDirReason::UntrustedClaim(remote.broker_id));
        }
        self.later_epoch.send_if_modified(|known| {
            let is_newer = *known < Some(remote.recovery_epoch);
            *known = (*known).max(Some(remote.recovery_epoch));
            is_newer
        });
        Err(OutdatedDataDirReason::EarlierEpoch(local.broker_id))
    }

    /// Checks that neither this broker nor the peer has an outdated data directory. A trusted peer's
    /// handshake can also prove that this broker itself runs on an old copy. `dialed_addr` is the address
    /// that this broker connected to, or `None` for an inbound connection.
    pub(crate) fn validate(
        &self,
        local: &LocalIdentity,
        remote: &Hello,
        dialed_addr: Option<&str>,
    ) -> Result<(), OutdatedDataDirReason> {
        self.validate_epoch(local, remote, dialed_addr)?;
        let reported = remote.receiver_incarnation.filter(|known| known.directory_id == local.directory_id);
        if let Some(known) = reported.filter(|known| local.incarnations.is_missing(known.start)) {
            self.accept_old_copy_report(OldCopyEvidence::MissingStart(known.start), remote, dialed_addr)?;
        }
        if self.old_copy.borrow().is_some() {
            return Err(OutdatedDataDirReason::OldCopy(local.broker_id));
        }
        let last = self.last_incarnation(remote.broker_id, remote.directory_id);
        if last.is_some_and(|last| remote.incarnations.is_missing(last.start)) {
            return Err(OutdatedDataDirReason::OldCopy(remote.broker_id));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use raft_store::StartHistory;

    use super::*;
    use crate::raft::test_hello;

    const SEED: Option<&str> = Some("seed:1");
    const MEMBER: Option<&str> = Some("member:1");

    fn trusted_peers(seeds: &[Option<&str>], members: &[Option<&str>]) -> TrustedPeerAddresses {
        let set = |addrs: &[Option<&str>]| addrs.iter().flatten().map(|addr| (*addr).to_owned()).collect();
        TrustedPeerAddresses { seeds: set(seeds), members: set(members) }
    }

    fn with_seed() -> KnownIncarnations {
        let incarnations = KnownIncarnations::default();
        incarnations.set_trusted_peers(trusted_peers(&[SEED], &[]));
        incarnations
    }

    fn hello_with_incarnations(tokens: &[u64]) -> Hello {
        let mut hello = test_hello();
        hello.identity.incarnations = StartHistory::new(4, tokens.iter().copied()).unwrap();
        hello
    }

    fn registered(hello: &Hello, start: BrokerStart) -> RegisteredIncarnations {
        BTreeMap::from([((hello.broker_id, hello.directory_id), start)])
    }

    #[test]
    fn directory_without_the_last_registered_incarnation_is_rejected() {
        let (incarnations, copy, current) = (
            KnownIncarnations::default(),
            hello_with_incarnations(&[40, 99]),
            hello_with_incarnations(&[40, 50]),
        );
        let local = LocalIdentity { broker_id: BrokerId(1), ..copy.identity.clone() };
        assert_eq!(incarnations.validate(&local, &copy, SEED), Ok(()), "no incarnation is registered yet");
        let before = incarnations.version();
        incarnations.add_registered(registered(&current, BrokerStart { number: 5, token: 50 }));
        assert_ne!(incarnations.version(), before);
        assert!(incarnations.validate(&local, &copy, SEED).is_err());
        assert_eq!(incarnations.validate(&local, &current, SEED), Ok(()));
        incarnations.add_registered(registered(&current, BrokerStart { number: 4, token: 40 }));
        assert!(
            incarnations.validate(&local, &copy, SEED).is_err(),
            "an older image does not undo a registration"
        );
        let mut fresh_disk = copy;
        fresh_disk.identity.directory_id = Uuid::from_u128(0xF);
        assert_eq!(incarnations.validate(&local, &fresh_disk, SEED), Ok(()));
    }

    #[test]
    fn epoch_mismatch_is_rejected_by_both_sides_and_reveals_the_later_epoch() {
        let (incarnations, remote) = (with_seed(), test_hello());
        let local = |number| {
            let epoch = RecoveryEpoch { number, ..remote.recovery_epoch };
            LocalIdentity { broker_id: BrokerId(9), recovery_epoch: epoch, ..remote.identity.clone() }
        };
        assert_eq!(incarnations.validate(&local(remote.recovery_epoch.number), &remote, SEED), Ok(()));
        assert_eq!(
            incarnations.validate(&local(3), &remote, SEED),
            Err(OutdatedDataDirReason::EarlierEpoch(remote.broker_id))
        );
        assert_eq!(*incarnations.subscribe_later_epoch().borrow(), None);
        let fresh = LocalIdentity { cluster_id: None, ..local(0) };
        assert_eq!(
            incarnations.validate(&fresh, &remote, SEED),
            Ok(()),
            "the broker has not joined a cluster yet"
        );
        assert_eq!(
            incarnations.validate(&local(1), &remote, SEED),
            Err(OutdatedDataDirReason::EarlierEpoch(BrokerId(9)))
        );
        assert_eq!(*incarnations.subscribe_later_epoch().borrow(), Some(remote.recovery_epoch));
    }

    #[test]
    fn broker_detects_its_old_copy_in_a_handshake_and_rejects_all_peers() {
        let (incarnations, local) = (with_seed(), hello_with_incarnations(&[40, 99]).identity);
        let mut peer = test_hello();
        peer.identity.broker_id = BrokerId(9);
        let known = |start| Some(RegisteredIncarnation { directory_id: local.directory_id, start });
        peer.receiver_incarnation = known(BrokerStart { number: 3, token: 1 });
        assert_eq!(
            incarnations.validate(&local, &peer, SEED),
            Ok(()),
            "the peer only knows an earlier incarnation"
        );
        let missing = BrokerStart { number: 5, token: 50 };
        peer.receiver_incarnation =
            Some(RegisteredIncarnation { directory_id: Uuid::from_u128(0xF), start: missing });
        assert_eq!(
            incarnations.validate(&local, &peer, SEED),
            Ok(()),
            "the incarnation belongs to a previous data directory"
        );
        peer.receiver_incarnation = known(missing);
        assert!(incarnations.validate(&local, &peer, SEED).is_err());
        assert_eq!(*incarnations.subscribe_old_copy().borrow(), Some(OldCopyEvidence::MissingStart(missing)));
        peer.receiver_incarnation = None;
        assert!(incarnations.validate(&local, &peer, SEED).is_err());
    }

    #[test]
    fn only_trusted_peers_can_declare_local_data_outdated() {
        let local = LocalIdentity { broker_id: BrokerId(9), ..hello_with_incarnations(&[40, 99]).identity };
        let mut old = test_hello();
        let start = BrokerStart { number: 5, token: 50 };
        old.receiver_incarnation = Some(RegisteredIncarnation { directory_id: local.directory_id, start });
        let mut recovered = test_hello();
        recovered.identity.recovery_epoch.number += 1;
        let untrusted = Err(OutdatedDataDirReason::UntrustedClaim(old.broker_id));
        let evaluate = |seeds: &[_], members: &[_], dialed_addr| {
            let incarnations = KnownIncarnations::default();
            incarnations.set_trusted_peers(trusted_peers(seeds, members));
            let trusts = |remote| incarnations.validate(&local, remote, dialed_addr) != untrusted;
            let outcome = (trusts(&old), trusts(&recovered));
            assert_eq!(
                (
                    incarnations.subscribe_old_copy().borrow().is_some(),
                    incarnations.subscribe_later_epoch().borrow().is_some()
                ),
                outcome
            );
            outcome
        };
        assert_eq!(evaluate(&[SEED], &[], SEED), (true, true));
        assert_eq!(evaluate(&[SEED], &[MEMBER], None), (false, false), "inbound connections are not trusted");
        assert_eq!(evaluate(&[SEED], &[], MEMBER), (false, false));
        assert_eq!(evaluate(&[SEED], &[MEMBER], MEMBER), (false, true), "the seeds may be permanently lost");
        assert_eq!(
            evaluate(&[], &[MEMBER], MEMBER),
            (true, true),
            "members are trusted if there are no other seeds"
        );
    }
}
