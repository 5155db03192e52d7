//! The first step of broker startup: records the start in the identity file of the data directory.

use std::path::Path;

use disk::Disk;

use crate::node_identity::{FORMAT, IdentityError, NodeIdentity};
use crate::set_aside::set_aside;

impl NodeIdentity {
    /// Durably records a new broker start in the data directory whose stored identity is `existing`. Must be
    /// called before the broker contacts any peer or client. If there is no identity, a new one is created.
    /// If the directory is marked as an outdated copy, its contents are quarantined and a new identity is
    /// created. `random` is the source of random numbers.
    ///
    /// # Errors
    /// [`IdentityError::Disk`].
    pub fn begin(
        found: Option<Self>,
        (disk, root): (&dyn Disk, &Path),
        broker_id: u32,
        mut random: impl FnMut() -> u64,
    ) -> Result<Self, IdentityError> {
        let on_disk = found.clone().filter(|found| !found.outdated && found.format == FORMAT);
        let mut identity = match found {
            Some(old) if old.outdated => {
                let aside = set_aside(disk, root, &old)?;
                tracing::warn!(
                    aside = %aside.display(),
                    "quarantined an outdated copy of the data directory; remove it once this broker \
                         has recovered its replicas"
                );
                Self::create(broker_id, &mut random)
            }
            // Upgrade the format now: after the first write by this version, an older version would destroy
            // the data.
            Some(found) => Self { format: FORMAT, ..found },
            None => Self::create(broker_id, &mut random),
        };
        identity.starts.begin(random());
        match (identity.save(disk, root), on_disk) {
            // The broker must be able to start in order to free disk space. The next recorded start will
            // still detect copies that were made before this one.
            (Err(IdentityError::Disk(error)), Some(known)) if error.is_shortage() => {
                tracing::warn!(%error, "failed to record this start in meta.properties");
                Ok(known)
            }
            (saved, _) => saved.map(|()| identity),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_start_counts_and_an_old_copy_makes_a_new_broker() {
        let (disk, root) = (disk::faulty::FaultyDisk::quiet(), Path::new("/data"));
        disk.create_dir_all(root).unwrap();
        let numbers = std::cell::Cell::new(100);
        let begin = |found| {
            let random = || numbers.replace(numbers.get() + 1);
            NodeIdentity::begin(found, (&disk, root), 3, random).unwrap()
        };
        let first = begin(None);
        let second = begin(NodeIdentity::load(&disk, root).unwrap());
        assert_eq!((second.incarnation, second.starts.newest().unwrap().number), (first.incarnation, 2));
        assert!(first.starts.lack(second.starts.newest().unwrap()));
        let anew = begin(Some(NodeIdentity { outdated: true, ..second.clone() }));
        assert!(anew.incarnation != second.incarnation && anew.metadata_replica != second.metadata_replica);
        assert_eq!((anew.cluster_id, anew.starts.newest().unwrap().number, anew.outdated), (None, 1, false));
        assert_eq!(NodeIdentity::load(&disk, root).unwrap().as_ref(), Some(&anew));
        disk.set_hook(|op| match op.kind.changes() {
            true => disk::faulty::Verdict::Full,
            false => disk::faulty::Verdict::Proceed,
        });
        assert_eq!(begin(Some(anew.clone())), anew, "a full disk must not prevent the broker from starting");
    }
}
