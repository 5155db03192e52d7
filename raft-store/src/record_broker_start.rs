//! The first step of broker startup: records the start in the identity file of the data directory.

use std::path::Path;

use disk::Disk;

use crate::node_identity::{IdentityFileError, NodeIdentity};
use crate::quarantine::quarantine_data_dir;

impl NodeIdentity {
    /// Durably records a new broker start in the data directory whose stored identity is `existing`. Must be
    /// called before the broker contacts any peer or client. If there is no identity, a new one is created.
    /// If the directory is marked as an outdated copy, its contents are quarantined and a new identity is
    /// created. `random` is the source of random numbers.
    ///
    /// # Errors
    /// [`IdentityFileError::Disk`].
    pub fn record_start(
        existing: Option<Self>,
        disk: &dyn Disk,
        root: &Path,
        broker_id: u32,
        mut random: impl FnMut() -> u64,
    ) -> Result<Self, IdentityFileError> {
        let format = Self::format_for(disk);
        let on_disk = existing.clone().filter(|existing| !existing.outdated && existing.format == format);
        let mut identity = match existing {
            Some(old) if old.outdated => {
                let quarantine_path = quarantine_data_dir(disk, root, &old)?;
                tracing::warn!(
                    quarantine_dir = %quarantine_path.display(),
                    "quarantined an outdated copy of the data directory; remove it once this broker \
                         has recovered its replicas"
                );
                Self::create(broker_id, &mut random)
            }
            Some(existing) => existing,
            None => Self::create(broker_id, &mut random),
        };
        // Upgrade the format now: after the first write by this version, an older version would destroy the
        // data.
        identity.format = format;
        identity.starts.record(random());
        match (identity.save(disk, root), on_disk) {
            // The broker must be able to start in order to free disk space. The next recorded start will
            // still detect copies that were made before this one.
            (Err(IdentityFileError::Disk(error)), Some(previous)) if error.is_resource_exhausted() => {
                tracing::warn!(%error, "failed to record this broker startup in meta.properties");
                Ok(previous)
            }
            (saved, _) => saved.map(|()| identity),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_start_is_recorded_and_outdated_copy_gets_new_identity() {
        let (disk, root) = (disk::faulty::FaultyDisk::without_crashes(), Path::new("/data"));
        disk.create_dir_all(root).unwrap();
        let numbers = std::cell::Cell::new(100);
        let start = |existing| {
            let random = || numbers.replace(numbers.get() + 1);
            NodeIdentity::record_start(existing, &disk, root, 3, random).unwrap()
        };
        let first = start(None);
        let second = start(NodeIdentity::load(&disk, root).unwrap());
        assert_eq!((second.incarnation, second.starts.newest().unwrap().number), (first.incarnation, 2));
        assert!(first.starts.is_missing(second.starts.newest().unwrap()));
        let replacement = start(Some(NodeIdentity { outdated: true, ..second.clone() }));
        assert!(
            replacement.incarnation != second.incarnation
                && replacement.metadata_replica != second.metadata_replica
        );
        assert_eq!(
            (replacement.cluster_id, replacement.starts.newest().unwrap().number, replacement.outdated),
            (None, 1, false)
        );
        assert_eq!(NodeIdentity::load(&disk, root).unwrap().as_ref(), Some(&replacement));
        disk.set_hook(|op| match op.kind.is_mutating() {
            true => disk::faulty::FaultAction::Full,
            false => disk::faulty::FaultAction::Proceed,
        });
        assert_eq!(
            start(Some(replacement.clone())),
            replacement,
            "a full disk must not prevent the broker from starting"
        );
    }
}
