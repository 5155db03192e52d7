//! The consensus protocol for cluster bootstrap. It ensures that the seeds form exactly one cluster, in
//! whatever order they start.
//!
//! This is single-decree Paxos, and the value is the [`BootstrapRecord`]. A proposer asks the seeds to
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

use disk::frame::{self, FrameError};
use disk::{Disk, DiskError};
use raft_store::codec::CodecError;
use raft_store::layout::founding_file;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::codec;
use super::command::BrokerRegistration;

const MAGIC: [u8; 8] = *b"ALTFOUND";
const VERSION: u16 = 1;

/// A Paxos ballot, which identifies one bootstrap attempt. A higher ballot supersedes a lower one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub(crate) round: u64,
    /// The proposer's incarnation (data directory id), which makes the ballot unique.
    pub(crate) by: Uuid,
}

/// The value that bootstrap agrees on: the new cluster's id and initial voters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Birth {
    pub(crate) cluster_id: Uuid,
    /// The initial voters of the metadata group.
    pub(crate) founders: Vec<BrokerRegistration>,
}

impl Birth {
    /// Returns true if `is_included` holds for a majority of the initial voters. Those voters can elect a
    /// leader, and the remaining ones cannot.
    pub(crate) fn has_majority(&self, among: impl Fn(&BrokerRegistration) -> bool) -> bool {
        self.founders.iter().filter(|founder| among(founder)).count() > self.founders.len() / 2
    }
}

/// This broker's durable Paxos acceptor state for cluster bootstrap.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Promises {
    /// The highest promised ballot. Lower ballots are rejected.
    promised: Ballot,
    /// The last accepted record and its ballot.
    accepted: Option<(Ballot, Birth)>,
}

/// The error for a ballot that is too low. Contains the higher ballot that was already promised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Outbid(pub(crate) Ballot);

impl Promises {
    /// Returns a ballot that is higher than any that this broker has seen.
    pub(crate) fn next(&self, by: Uuid) -> Ballot {
        Ballot { round: self.promised.round.saturating_add(1), by }
    }

    pub(crate) fn accepted(&self) -> Option<&(Ballot, Birth)> {
        self.accepted.as_ref()
    }

    /// Promises to reject all lower ballots, and returns the previously accepted record, if any.
    pub(crate) fn promise(&mut self, ballot: Ballot) -> Result<Option<(Ballot, Birth)>, Outbid> {
        if ballot < self.promised {
            return Err(Outbid(self.promised));
        }
        self.promised = ballot;
        Ok(self.accepted.clone())
    }

    /// Accepts `record` unless a higher ballot has been promised.
    pub(crate) fn accept(&mut self, ballot: Ballot, birth: Birth) -> Result<(), Outbid> {
        if ballot < self.promised {
            return Err(Outbid(self.promised));
        }
        self.promised = ballot;
        self.accepted = Some((ballot, birth));
        Ok(())
    }
}

/// An error from loading or saving the acceptor state.
#[derive(Debug, thiserror::Error)]
pub enum FoundingError {
    /// The file is corrupt.
    #[error(
        "{} is corrupt ({reason}); this data directory has not joined a cluster yet, so clear it and \
             restart the broker",
        path.display()
    )]
    Damaged {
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

impl Promises {
    /// Loads the acceptor state from the data directory. Returns the empty state if the file does not exist.
    pub(crate) fn load(disk: &dyn Disk, root: &Path) -> Result<Self, FoundingError> {
        let path = founding_file(root);
        let damaged = |reason: String| FoundingError::Damaged { path: path.clone(), reason };
        let (version, bytes) = match frame::read_framed(disk, &path, MAGIC) {
            Ok(read) => read,
            Err(FrameError::Missing { .. }) => return Ok(Self::default()),
            Err(FrameError::Disk(error)) => return Err(error.into()),
            Err(error @ FrameError::Damaged { .. }) => return Err(damaged(error.to_string())),
        };
        if version != VERSION {
            return Err(damaged(format!("unsupported version {version}")));
        }
        codec::decode(codec::PROMISES, &bytes).map_err(|error| damaged(error.to_string()))
    }

    /// Durably replaces the acceptor state on disk.
    pub(crate) fn save(&self, disk: &dyn Disk, root: &Path) -> Result<(), FoundingError> {
        let bytes = codec::encode(codec::PROMISES, self)?;
        Ok(frame::write_framed(disk, &founding_file(root), MAGIC, VERSION, &bytes)?)
    }

    /// Deletes the acceptor state, which is not needed once the broker belongs to a cluster.
    pub(crate) fn remove(disk: &dyn Disk, root: &Path) -> Result<(), DiskError> {
        match disk.remove(&founding_file(root)) {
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

    fn ballot(round: u64, by: u128) -> Ballot {
        Ballot { round, by: Uuid::from_u128(by) }
    }

    fn birth(cluster: u128) -> Birth {
        Birth { cluster_id: Uuid::from_u128(cluster), founders: vec![registration(1, 1), registration(2, 2)] }
    }

    #[test]
    fn promises_read_back_and_have_these_bytes() {
        let disk = FaultyDisk::quiet();
        let root = Path::new("/data");
        disk.create_dir_all(root).unwrap();
        assert_eq!(Promises::load(&disk, root).unwrap(), Promises::default());
        let mut promises = Promises::default();
        promises.accept(ballot(3, 7), Birth { founders: Vec::new(), ..birth(9) }).unwrap();
        promises.promise(ballot(300, 8)).unwrap();
        promises.save(&disk, root).unwrap();
        assert_eq!(Promises::load(&disk, root).unwrap(), promises);

        let uuid = |low: u8| [&[16][..], &[0; 15], &[low]].concat();
        let golden = [&[251, 44, 1][..], &uuid(8), &[1, 3], &uuid(7), &uuid(9), &[0]].concat();
        assert_eq!(codec::encode(codec::PROMISES, &promises).unwrap()[12..], golden);
        Promises::remove(&disk, root).unwrap();
        Promises::remove(&disk, root).unwrap();
        assert_eq!(Promises::load(&disk, root).unwrap(), Promises::default());
    }

    #[test]
    fn a_lower_ballot_is_outbid_and_a_higher_one_hears_what_was_accepted() {
        let mut promises = Promises::default();
        assert_eq!(promises.promise(ballot(2, 1)), Ok(None));
        assert_eq!(promises.promise(ballot(1, 9)), Err(Outbid(ballot(2, 1))));
        assert_eq!(promises.accept(ballot(1, 9), birth(1)), Err(Outbid(ballot(2, 1))));
        assert_eq!(promises.accept(ballot(2, 1), birth(2)), Ok(()));
        assert_eq!(promises.promise(ballot(2, 5)), Ok(Some((ballot(2, 1), birth(2)))));
        assert!(promises.next(Uuid::nil()) > ballot(2, 5));
    }

    proptest! {
        /// With proposer steps interleaved in any order and arbitrary message loss, no other record is chosen
        /// once a majority of three seeds has accepted one.
        #[test]
        fn no_second_birth_wins(steps in prop::collection::vec((0..3_usize, 0..8_u8, any::<bool>()), 1..60)) {
            let mut seeds = [Promises::default(), Promises::default(), Promises::default()];
            let mut ready: [Option<(Ballot, Birth)>; 3] = [None, None, None];
            let mut takers: BTreeMap<Ballot, (Uuid, BTreeSet<usize>)> = BTreeMap::new();
            for (founder, reached, asks_anew) in steps {
                let reached = (0..3).filter(|at| *at == founder || reached & (1 << at) != 0);
                if let Some((ballot, value)) = ready[founder].clone().filter(|_| !asks_anew) {
                    let taken = reached.filter(|at| seeds[*at].accept(ballot, value.clone()).is_ok());
                    takers.entry(ballot).or_insert((value.cluster_id, BTreeSet::new())).1.extend(taken);
                    continue;
                }
                let ballot = seeds[founder].next(Uuid::from_u128(founder as u128));
                let promised: Vec<_> = reached.filter_map(|at| seeds[at].promise(ballot).ok()).collect();
                let earlier = promised.iter().flatten().max_by_key(|(at, _)| *at).map(|(_, value)| value.clone());
                let own = birth(u128::from(ballot.round) * 10 + founder as u128);
                ready[founder] = (promised.len() >= 2).then(|| (ballot, earlier.unwrap_or(own)));
            }
            let won: BTreeSet<Uuid> = takers.values().filter(|(_, by)| by.len() >= 2).map(|(id, _)| *id).collect();
            prop_assert!(won.len() <= 1, "{won:?}");
        }
    }
}
