//! Quarantines the contents of a data directory so that the broker can start with an empty one. Nothing is
//! deleted.

use std::path::{Path, PathBuf};

use disk::{Disk, DiskError};

use crate::layout;
use crate::node_identity::NodeIdentity;

/// Moves the broker's data into a new directory under `lost+quarantine` and returns that directory. The lock
/// file stays in place.
///
/// `meta.properties` is moved last. After a crash, the next start still finds it with
/// [`NodeIdentity::outdated`] set and resumes the interrupted move.
///
/// # Errors
/// [`DiskError`] if a disk operation fails.
pub fn set_aside(disk: &dyn Disk, root: &Path, identity: &NodeIdentity) -> Result<PathBuf, DiskError> {
    let start = identity.starts.newest().map_or(0, |start| start.token);
    let quarantine = layout::quarantine_dir(root);
    let aside = quarantine.join(format!("old-copy-{}-{start:016x}", identity.incarnation));
    disk::create_dir_durably(disk, &aside, 2)?;
    let moved = [
        layout::wal_dir,
        layout::checkpoint_dir,
        layout::groups_dir,
        layout::metadata_dir,
        layout::keyed_dir,
        layout::founding_file,
        layout::last_time_file,
    ];
    for from in moved.map(|path| path(root)).into_iter().filter(|from| disk.exists(from)) {
        put(disk, &from, &aside)?;
    }
    disk.sync_dir(&aside)?;
    disk.sync_dir(root)?;
    put(disk, &layout::meta_properties(root), &aside)?;
    disk.sync_dir(&aside)?;
    disk.sync_dir(root)?;
    Ok(aside)
}

/// Moves the metadata group's state into a directory under `lost+quarantine` and returns that directory.
/// `replica` is the ID of the metadata replica that the state belonged to. Calling this again resumes an
/// interrupted move.
///
/// # Errors
/// [`DiskError`] if a disk operation fails.
pub fn set_metadata_aside(disk: &dyn Disk, root: &Path, replica: u64) -> Result<PathBuf, DiskError> {
    let aside = layout::quarantine_dir(root).join(format!("metadata-{replica:016x}"));
    disk::create_dir_durably(disk, &aside, 2)?;
    for from in [layout::metadata_dir(root), layout::keyed_dir(root)] {
        if disk.exists(&from) {
            put(disk, &from, &aside)?;
        }
    }
    disk.sync_dir(&aside)?;
    disk.sync_dir(root)?;
    Ok(aside)
}

fn put(disk: &dyn Disk, from: &Path, into: &Path) -> Result<(), DiskError> {
    let Some(name) = from.file_name() else { return Ok(()) };
    disk.rename(from, &into.join(name))
}

#[cfg(test)]
mod tests {
    use disk::OpenOptions;
    use disk::faulty::FaultyDisk;

    use super::*;

    #[test]
    fn an_interrupted_move_goes_on_and_leaves_nothing_behind_and_deletes_nothing() {
        let (disk, root) = (FaultyDisk::quiet(), Path::new("/data"));
        let mut identity = NodeIdentity::create(1, || 7);
        identity.starts.begin(5);
        let files = [
            layout::wal_file(root, 1),
            layout::group_dir(root, 1, 2).join("x.log"),
            layout::founding_file(root),
            layout::last_time_file(root),
        ];
        for file in &files {
            disk.create_dir_all(file.parent().unwrap()).unwrap();
            disk.open(file, OpenOptions { create: true, write: true, ..OpenOptions::default() }).unwrap();
        }
        identity.save(&disk, root).unwrap();
        // Simulate an interrupted move by moving some of the files back.
        let aside = set_aside(&disk, root, &identity).unwrap();
        disk.rename(&layout::meta_properties(&aside), &layout::meta_properties(root)).unwrap();
        disk.rename(&layout::groups_dir(&aside), &layout::groups_dir(root)).unwrap();

        assert_eq!(set_aside(&disk, root, &identity).unwrap(), aside);
        assert_eq!(disk.list(root).unwrap().len(), 1, "only lost+quarantine must remain");
        for file in &files {
            assert!(disk.exists(&aside.join(file.strip_prefix(root).unwrap())));
        }
        assert_eq!(NodeIdentity::load(&disk, &aside).unwrap(), Some(identity));
    }
}
