//! Quarantines data that the broker must no longer use, but that may be the last copy of acknowledged writes
//! (I17). Nothing is deleted.

use std::path::{Path, PathBuf};

use disk::{Disk, DiskError};

use crate::data_dir_layout;
use crate::node_identity::NodeIdentity;

/// Moves the broker's data into a new directory under `lost+quarantine` and returns that directory. The lock
/// file stays in place.
///
/// `meta.properties` is moved last. After a crash, the next start still finds it with
/// [`NodeIdentity::outdated`] set and resumes the interrupted move.
///
/// # Errors
/// [`DiskError`] if a disk operation fails.
pub fn quarantine_data_dir(
    disk: &dyn Disk,
    root: &Path,
    identity: &NodeIdentity,
) -> Result<PathBuf, DiskError> {
    let start_token = identity.starts.newest().map_or(0, |start_token| start_token.token);
    let quarantine_root = data_dir_layout::quarantine_dir(root);
    let destination = quarantine_root.join(format!("old-copy-{}-{start_token:016x}", identity.incarnation));
    disk::create_dir_durably(disk, &destination, 2)?;
    let paths_to_move = [
        data_dir_layout::wal_dir,
        data_dir_layout::wal_end_marker,
        data_dir_layout::conflict_marker,
        data_dir_layout::checkpoint_dir,
        data_dir_layout::groups_dir,
        data_dir_layout::metadata_dir,
        data_dir_layout::legacy_metadata_dir,
        data_dir_layout::bootstrap_file,
        data_dir_layout::last_time_file,
    ];
    for source in paths_to_move.map(|path| path(root)).into_iter().filter(|source| disk.exists(source)) {
        move_into(disk, &source, &destination)?;
    }
    disk.sync_dir(&destination)?;
    disk.sync_dir(root)?;
    move_into(disk, &data_dir_layout::meta_properties(root), &destination)?;
    disk.sync_dir(&destination)?;
    disk.sync_dir(root)?;
    Ok(destination)
}

/// Moves the metadata group's state into a directory under `lost+quarantine` and returns that directory.
/// `replica` is the ID of the metadata replica that the state belonged to. Calling this again resumes an
/// interrupted move.
///
/// # Errors
/// [`DiskError`] if a disk operation fails.
pub fn quarantine_metadata(disk: &dyn Disk, root: &Path, replica: u64) -> Result<PathBuf, DiskError> {
    let destination = data_dir_layout::quarantine_dir(root).join(format!("metadata-{replica:016x}"));
    disk::create_dir_durably(disk, &destination, 2)?;
    for source in [data_dir_layout::metadata_dir(root), data_dir_layout::legacy_metadata_dir(root)] {
        if disk.exists(&source) {
            move_into(disk, &source, &destination)?;
        }
    }
    disk.sync_dir(&destination)?;
    disk.sync_dir(root)?;
    Ok(destination)
}

/// Moves a replica's directory under `lost+quarantine`, and returns the directory that `log dump` can read it from.
///
/// # Errors
/// [`DiskError`] if a disk operation fails.
pub fn quarantine_replica(
    disk: &dyn Disk,
    root: &Path,
    group: u64,
    replica: u64,
) -> Result<PathBuf, DiskError> {
    let destination = data_dir_layout::quarantine_dir(root).join("fenced-replicas");
    let mut shard = data_dir_layout::group_dir(&destination, group, replica);
    shard.pop();
    disk::create_dir_durably(disk, &shard, 4)?;
    move_into(disk, &data_dir_layout::group_dir(root, group, replica), &shard)?;
    disk.sync_dir(&shard)?;
    Ok(destination)
}

fn move_into(disk: &dyn Disk, source: &Path, directory: &Path) -> Result<(), DiskError> {
    let Some(name) = source.file_name() else { return Ok(()) };
    disk.rename(source, &directory.join(name))
}

#[cfg(test)]
mod tests {
    use disk::OpenOptions;
    use disk::faulty::FaultyDisk;

    use super::*;

    #[test]
    fn interrupted_quarantine_resumes_and_moves_every_file() {
        let (disk, root) = (FaultyDisk::without_crashes(), Path::new("/data"));
        let mut identity = NodeIdentity::create(1, || 7);
        identity.starts.record(5);
        let files = [
            data_dir_layout::wal_file(root, 1),
            data_dir_layout::group_dir(root, 1, 2).join("x.log"),
            data_dir_layout::bootstrap_file(root),
            data_dir_layout::last_time_file(root),
        ];
        for file in &files {
            disk.create_dir_all(file.parent().unwrap()).unwrap();
            disk.open(file, OpenOptions { create: true, write: true, ..OpenOptions::default() }).unwrap();
        }
        identity.save(&disk, root).unwrap();
        // Simulate an interrupted move by moving some of the files back.
        let destination = quarantine_data_dir(&disk, root, &identity).unwrap();
        disk.rename(&data_dir_layout::meta_properties(&destination), &data_dir_layout::meta_properties(root))
            .unwrap();
        disk.rename(&data_dir_layout::groups_dir(&destination), &data_dir_layout::groups_dir(root)).unwrap();

        assert_eq!(quarantine_data_dir(&disk, root, &identity).unwrap(), destination);
        assert_eq!(disk.list(root).unwrap().len(), 1, "only lost+quarantine must remain");
        for file in &files {
            assert!(disk.exists(&destination.join(file.strip_prefix(root).unwrap())));
        }
        assert_eq!(NodeIdentity::load(&disk, &destination).unwrap(), Some(identity));
    }
}
