//! The consensus protocol for cluster bootstrap. It ensures that the seeds form exactly one cluster, in
//! whatever order they start.
//!
//! This is single-decree Paxos, and the value is the [`BootstrapProposal`]. A proposer asks the seeds to
//! promise its ballot, adopts any record that they have already accepted, and bootstraps the cluster once a
//! majority of the seeds has accepted its record. All brokers of a cluster are configured with the same
//! seeds, so any two majorities overlap and no second record can be chosen. If a proposer crashes at any
//! point, the next ballot (its own or another broker's) completes the attempt.
//!
//! A broker keeps its acceptor state in the file `founding` in its data directory until it belongs to a
//! formed cluster. That state does not bind the broker to a cluster: it still joins a cluster that was formed
//! without it.
//!
//! **Invariant:** a promise is durable before it is sent.

use std::path::{Path, PathBuf};

use disk::framed_file::{self, FramedFileError};
use disk::{Disk, DiskError};
use raft_store::data_dir_layout::bootstrap_file;
use raft_store::envelope_codec::CodecError;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::metadata::command::BrokerRegistration;
use crate::metadata::storage::codec;

const MAGIC: [u8; 8] = *b"ALTFOUND";
const VERSION: u16 = 1;

/// A Paxos ballot, which identifies one bootstrap attempt. A higher ballot supersedes a lower one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub(crate) round: u64,
    /// The proposer's incarnation (data directory id), which makes the ballot unique.
    pub(crate) proposer: Uuid,
}

/// The value that bootstrap agrees on: the new cluster's id and initial voters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootstrapProposal {
    pub(crate) cluster_id: Uuid,
    /// The initial voters of the metadata group.
    pub(crate) initial_voters: Vec<BrokerRegistration>,
}

impl BootstrapProposal {
    /// Returns true if `is_included` holds for a majority of the initial voters. Those voters can elect a
    /// leader, and the remaining ones cannot.
    pub(crate) fn has_majority(&self, is_included: impl Fn(&BrokerRegistration) -> bool) -> bool {
        self.initial_voters.iter().filter(|voter| is_included(voter)).count() > self.initial_voters.len() / 2
    }
}

/// This broker's durable Paxos acceptor state for cluster bootstrap.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AcceptorState {
    /// The highest promised ballot. Lower ballots are rejected.
    promised: Ballot,
    /// The last accepted record and its ballot.
    accepted: Option<(Ballot, BootstrapProposal)>,
}

/// The error for a ballot that is too low. Contains the higher ballot that was already promised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BallotRejected(pub(crate) Ballot);

impl AcceptorState {
    /// Returns a ballot that is higher than any that this broker has seen.
    pub(crate) fn next_ballot(&self, proposer: Uuid) -> Ballot {
        Ballot { round: self.promised.round.saturating_add(1), proposer }
    }

    pub(crate) fn accepted(&self) -> Option<&(Ballot, BootstrapProposal)> {
        self.accepted.as_ref()
    }

    /// Promises to reject all lower ballots, and returns the previously accepted record, if any.
    pub(crate) fn promise(
        &mut self,
        ballot: Ballot,
    ) -> Result<Option<(Ballot, BootstrapProposal)>, BallotRejected> {
        if ballot < self.promised {
            return Err(BallotRejected(self.promised));
        }
        self.promised = ballot;
        Ok(self.accepted.clone())
    }

    /// Accepts `record` unless a higher ballot has been promised.
    pub(crate) fn accept(&mut self, ballot: Ballot, record: BootstrapProposal) -> Result<(), BallotRejected> {
        if ballot < self.promised {
            return Err(BallotRejected(self.promised));
        }
        self.promised = ballot;
        self.accepted = Some((ballot, record));
        Ok(())
    }
}

/// An error from loading or saving the acceptor state.
#[derive(Debug, thiserror::Error)]
pub enum AcceptorStateError {
    /// The file is corrupt.
    #[error(
        "{} is corrupt ({reason}); this data directory has not joined a cluster yet, so clear it and \
             restart the broker",
        path.display()
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
    /// The acceptor state could not be encoded.
    #[error("failed to encode the bootstrap state")]
    Encode(#[from] CodecError),
    /// A disk operation failed.
    #[error("failed to access the bootstrap state on disk")]
    Disk(#[from] DiskError),
}

impl AcceptorState {
    /// Loads the acceptor state from the data directory. Returns the empty state if the file does not exist.
    pub(crate) fn load(disk: &dyn Disk, root: &Path) -> Result<Self, AcceptorStateError> {
        let path = bootstrap_file(root);
        let corrupt = |reason: String| AcceptorStateError::Corrupt { path: path.clone(), reason };
        let (version, bytes) = match framed_file::read_framed(disk, &path, MAGIC) {
            Ok(read) => read,
            Err(FramedFileError::Missing { .. }) => return Ok(Self::default()),
            Err(FramedFileError::Disk(error)) => return Err(error.into()),
            Err(error @ FramedFileError::Corrupt { .. }) => return Err(corrupt(error.to_string())),
        };
        if version != VERSION {
            return Err(corrupt(format!("unsupported version {version}")));
        }
        codec::decode(codec::ACCEPTOR_STATE, &bytes).map_err(|error| corrupt(error.to_string()))
    }

    /// Durably replaces the acceptor state on disk.
    pub(crate) fn save(&self, disk: &dyn Disk, root: &Path) -> Result<(), AcceptorStateError> {
        let bytes = codec::encode(codec::ACCEPTOR_STATE, self)?;
        Ok(framed_file::write_framed(disk, &bootstrap_file(root), MAGIC, VERSION, &bytes)?)
    }

    /// Deletes the acceptor state, which is not needed once the broker belongs to a cluster.
    pub(crate) fn remove(disk: &dyn Disk, root: &Path) -> Result<(), DiskError> {
        match disk.remove(&bootstrap_file(root)) {
            Err(DiskError::NotFound { .. }) => Ok(()),
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use disk::faulty::FaultyDisk;
    use proptest::prelude::*;

    use super::*;
    use crate::metadata::state::tests::registration;

    fn ballot(round: u64, proposer: u128) -> Ballot {
        Ballot { round, proposer: Uuid::from_u128(proposer) }
    }

    fn record(cluster: u128) -> BootstrapProposal {
        BootstrapProposal {
            cluster_id: Uuid::from_u128(cluster),
            initial_voters: vec![registration(1, 1), registration(2, 2)],
        }
    }

    #[test]
    fn acceptor_state_round_trips_and_matches_golden_bytes() {
        let disk = FaultyDisk::without_crashes();
        let root = Path::new("/data");
        disk.create_dir_all(root).unwrap();
        assert_eq!(AcceptorState::load(&disk, root).unwrap(), AcceptorState::default());
        let mut acceptor = AcceptorState::default();
        acceptor.accept(ballot(3, 7), BootstrapProposal { initial_voters: Vec::new(), ..record(9) }).unwrap();
        acceptor.promise(ballot(300, 8)).unwrap();
        acceptor.save(&disk, root).unwrap();
        assert_eq!(AcceptorState::load(&disk, root).unwrap(), acceptor);

        let uuid = |low: u8| [&[16][..], &[0; 15], &[low]].concat();
        let golden = [&[251, 44, 1][..], &uuid(8), &[1, 3], &uuid(7), &uuid(9), &[0]].concat();
        assert_eq!(codec::encode(codec::ACCEPTOR_STATE, &acceptor).unwrap()[12..], golden);
        AcceptorState::remove(&disk, root).unwrap();
        AcceptorState::remove(&disk, root).unwrap();
        assert_eq!(AcceptorState::load(&disk, root).unwrap(), AcceptorState::default());
    }

    #[test]
    fn lower_ballot_is_rejected_and_higher_ballot_gets_the_accepted_record() {
        let mut acceptor = AcceptorState::default();
        assert_eq!(acceptor.promise(ballot(2, 1)), Ok(None));
        assert_eq!(acceptor.promise(ballot(1, 9)), Err(BallotRejected(ballot(2, 1))));
        assert_eq!(acceptor.accept(ballot(1, 9), record(1)), Err(BallotRejected(ballot(2, 1))));
        assert_eq!(acceptor.accept(ballot(2, 1), record(2)), Ok(()));
        assert_eq!(acceptor.promise(ballot(2, 5)), Ok(Some((ballot(2, 1), record(2)))));
        assert!(acceptor.next_ballot(Uuid::nil()) > ballot(2, 5));
    }

    proptest! {
        /// With proposer steps interleaved in any order and arbitrary message loss, no other record is chosen
        /// once a majority of three seeds has accepted one.
        #[test]
        fn at_most_one_record_is_chosen(steps in prop::collection::vec((0..3_usize, 0..8_u8, any::<bool>()), 1..60)) {
            let mut seeds = [AcceptorState::default(), AcceptorState::default(), AcceptorState::default()];
            let mut ready: [Option<(Ballot, BootstrapProposal)>; 3] = [None, None, None];
            let mut acceptances: BTreeMap<Ballot, (Uuid, BTreeSet<usize>)> = BTreeMap::new();
            for (proposer, reached, restarts) in steps {
                let reached = (0..3).filter(|at| *at == proposer || reached & (1 << at) != 0);
                if let Some((ballot, value)) = ready[proposer].clone().filter(|_| !restarts) {
                    let accepted_by = reached.filter(|at| seeds[*at].accept(ballot, value.clone()).is_ok());
                    acceptances.entry(ballot).or_insert((value.cluster_id, BTreeSet::new())).1.extend(accepted_by);
                    continue;
                }
                let ballot = seeds[proposer].next_ballot(Uuid::from_u128(proposer as u128));
                let promised: Vec<_> = reached.filter_map(|at| seeds[at].promise(ballot).ok()).collect();
                let earlier = promised.iter().flatten().max_by_key(|(at, _)| *at).map(|(_, value)| value.clone());
                let own = record(u128::from(ballot.round) * 10 + proposer as u128);
                ready[proposer] = (promised.len() >= 2).then(|| (ballot, earlier.unwrap_or(own)));
            }
            let chosen: BTreeSet<Uuid> = acceptances.values().filter(|(_, acceptors)| acceptors.len() >= 2).map(|(id, _)| *id).collect();
            prop_assert!(chosen.len() <= 1, "{chosen:?}");
        }
    }
}
