//! Which cluster is founded: an agreement among the seeds, so that there is one, whatever the order of starts.
//!
//! This is Paxos for a single value, the [`Birth`]. Whoever wants to found asks the seeds for a promise under a ballot of
//! its own, takes over the birth that any of them accepted before, and founds once a majority of the seeds accepted its
//! birth. All brokers of a cluster name the same seeds, so any two majorities share one, and no second birth can win.
//! A founder that dies at any point leaves what it began to the next ballot, its own or another's.
//!
//! What a broker promised stands in the file `founding` of its data directory until it belongs to a formed cluster. It binds
//! that broker to no cluster: one that was formed without it is joined.
//!
//! **Invariant:** a promise is on disk before anyone hears of it.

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

/// Names an attempt to found a cluster; the higher one counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub(crate) round: u64,
    /// The data directory that makes the attempt: no two ballots are the same.
    pub(crate) by: Uuid,
}

/// What is agreed upon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Birth {
    pub(crate) cluster_id: Uuid,
    /// The first voters of the metadata group.
    pub(crate) founders: Vec<BrokerRegistration>,
}

impl Birth {
    /// True if more than half of the founders are among these: they can elect a leader, and no other half can.
    pub(crate) fn has_majority(&self, among: impl Fn(&BrokerRegistration) -> bool) -> bool {
        self.founders.iter().filter(|founder| among(founder)).count() > self.founders.len() / 2
    }
}

/// What this broker promised to those who want to found a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Promises {
    /// Nothing below this ballot is accepted any more.
    promised: Ballot,
    /// The birth that was accepted last, and its ballot.
    accepted: Option<(Ballot, Birth)>,
}

/// A higher ballot than the one that asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Outbid(pub(crate) Ballot);

impl Promises {
    /// A ballot above all that this broker knows.
    pub(crate) fn next(&self, by: Uuid) -> Ballot {
        Ballot { round: self.promised.round.saturating_add(1), by }
    }

    pub(crate) fn accepted(&self) -> Option<&(Ballot, Birth)> {
        self.accepted.as_ref()
    }

    /// Promises to accept nothing below the ballot, and tells what was accepted before.
    pub(crate) fn promise(&mut self, ballot: Ballot) -> Result<Option<(Ballot, Birth)>, Outbid> {
        if ballot < self.promised {
            return Err(Outbid(self.promised));
        }
        self.promised = ballot;
        Ok(self.accepted.clone())
    }

    /// Accepts a birth unless a higher ballot was promised.
    pub(crate) fn accept(&mut self, ballot: Ballot, birth: Birth) -> Result<(), Outbid> {
        if ballot < self.promised {
            return Err(Outbid(self.promised));
        }
        self.promised = ballot;
        self.accepted = Some((ballot, birth));
        Ok(())
    }
}

/// Why the promises in a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FoundingError {
    /// The file is not what was written.
    #[error(
        "{} is corrupt ({reason}); this data directory has not joined a cluster yet, so clear it and \
             restart the broker",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The promises cannot be encoded.
    #[error("failed to encode the bootstrap state")]
    Encode(#[from] CodecError),
    /// The disk failed.
    #[error("failed to access the bootstrap state on disk")]
    Disk(#[from] DiskError),
}

impl Promises {
    /// What the data directory has; none were made if it has nothing.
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

    /// Puts them on disk, durably, in place of the earlier ones.
    pub(crate) fn save(&self, disk: &dyn Disk, root: &Path) -> Result<(), FoundingError> {
        let bytes = codec::encode(codec::PROMISES, self)?;
        Ok(frame::write_framed(disk, &founding_file(root), MAGIC, VERSION, &bytes)?)
    }

    /// Removes them: the broker has its cluster.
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
        /// Founders whose steps mix in any order, any message lost: once a majority of three seeds accepted a birth, no
        /// other one wins.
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
