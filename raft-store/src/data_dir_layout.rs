//! Paths and file names inside a data directory. This module does no I/O.
//!
//! ```text
//! <root>/
//!   meta.properties                        identity of the broker that owns this directory
//!   LOCK                                   locked by the running broker
//!   keyring, keyring.copy                  the data keys of an encrypted directory, sealed with a root key
//!   converting                             empty marker: the directory is the incomplete copy of a conversion
//!   founding                               bootstrap (Paxos) promises; removed once the broker has a cluster
//!   last-time                              the last time at which the broker trusted its clock
//!   scrub-progress                         the position of the background scrub, and its results
//!   audit-trail                            audit entries that could not be written before shutdown
//!   wal/<file_seq, 20 digits>.wal          the shared write-ahead log
//!   wal/recycle-<number, 6 digits>.wal     spare WAL files, either zeroed or recycled
//!   wal-end                                how far the WAL is known to be durable
//!   conflict                               the broker has committed entries that its cluster lost, and must not start
//!   skip-offsets                           empty marker: partitions may have lost acknowledged records
//!   checkpoint/<id, 16 digits>.ckpt        WAL checkpoints; the newest two are kept
//!   groups/<shard>/<group>-<replica>/      one directory per replica; shard = low byte of the group ID, all in hex
//!   groups/<shard>/<group>-<replica>.<topic>.retired   empty marker: the replica is retired and its files must be removed
//!   metadata/<index>.snap                  snapshots of the metadata group
//!   key-index/                             the disposable key index; exists only while a replica is indexed
//!   keyed/                                 legacy second copy of the metadata, written by earlier versions
//!   lost+quarantine/                       files quarantined by recovery; never deleted by the broker
//! ```

use std::path::{Path, PathBuf};

use uuid::Uuid;

/// Returns the directory that contains the WAL files.
#[must_use]
pub fn wal_dir(root: &Path) -> PathBuf {
    root.join("wal")
}

/// Returns the path of the WAL file with this sequence number.
#[must_use]
pub fn wal_file(root: &Path, seq: u64) -> PathBuf {
    wal_dir(root).join(format!("{seq:020}.wal"))
}

/// Returns the path of a spare WAL file, which is preallocated or recycled and not yet in use.
#[must_use]
pub fn recycle_file(root: &Path, number: u64) -> PathBuf {
    wal_dir(root).join(format!("recycle-{number:06}.wal"))
}

/// Returns the path of the file that records how far the WAL is durable. It is outside the WAL's directory, so
/// that it survives the loss of that directory.
#[must_use]
pub fn wal_end_marker(root: &Path) -> PathBuf {
    root.join("wal-end")
}

/// Returns the path of the file that records a conflict between a leader and this broker's committed entries.
#[must_use]
pub fn conflict_marker(root: &Path) -> PathBuf {
    root.join("conflict")
}

/// Parses the sequence number from the name of a WAL file. Returns `None` for any other name.
#[must_use]
pub fn parse_wal_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".wal")?;
    if digits.len() == 20 && digits.bytes().all(|b| b.is_ascii_digit()) { digits.parse().ok() } else { None }
}

/// Parses the number from the name of a spare WAL file. Returns `None` for any other name.
#[must_use]
pub fn parse_recycle_name(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("recycle-")?.strip_suffix(".wal")?;
    if digits.len() >= 6 && digits.bytes().all(|b| b.is_ascii_digit()) { digits.parse().ok() } else { None }
}

/// Returns the directory that contains the checkpoints.
#[must_use]
pub fn checkpoint_dir(root: &Path) -> PathBuf {
    root.join("checkpoint")
}

/// Returns the path of the checkpoint with this ID.
#[must_use]
pub fn checkpoint_file(root: &Path, id: u64) -> PathBuf {
    checkpoint_dir(root).join(format!("{id:016}.ckpt"))
}

/// Parses the ID from the name of a checkpoint file. Returns `None` for any other name.
#[must_use]
pub fn parse_checkpoint_name(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".ckpt")?;
    if digits.len() == 16 && digits.bytes().all(|b| b.is_ascii_digit()) { digits.parse().ok() } else { None }
}

/// Returns the directory that contains all replica directories, grouped into shard subdirectories.
#[must_use]
pub fn groups_dir(root: &Path) -> PathBuf {
    root.join("groups")
}

/// Returns the directory of one replica.
#[must_use]
pub fn group_dir(root: &Path, group: u64, replica: u64) -> PathBuf {
    groups_dir(root).join(format!("{:02x}", group & 0xff)).join(format!("{group:016x}-{replica:016x}"))
}

/// Parses the group ID and replica ID from the name of a replica directory. Returns `None` for any other
/// name.
#[must_use]
pub fn parse_group_name(name: &str) -> Option<(u64, u64)> {
    let (group, replica) = name.split_once('-')?;
    let parse_hex = |text: &str| {
        let is_canonical =
            text.len() == 16 && text.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
        if is_canonical { u64::from_str_radix(text, 16).ok() } else { None }
    };
    Some((parse_hex(group)?, parse_hex(replica)?))
}

/// Returns the path of the file in which a quarantined replica keeps the record batches of its Raft entries after its
/// last flush. `flushed_end` is the log end offset at that flush.
#[must_use]
pub fn unflushed_batches_file(replica_dir: &Path, flushed_end: u64) -> PathBuf {
    replica_dir.join(format!("{flushed_end:020}.unflushed"))
}

/// Returns the offset in the name of an [`unflushed_batches_file`].
#[must_use]
pub fn parse_unflushed_batches_name(name: &str) -> Option<u64> {
    name.strip_suffix(".unflushed")?.parse().ok()
}

/// Returns the path of the marker file that records that a replica is retired and must never run again.
#[must_use]
pub fn retired_marker(root: &Path, group: u64, replica: u64, topic: Uuid) -> PathBuf {
    let mut path = group_dir(root, group, replica).into_os_string();
    path.push(format!(".{}.retired", topic.simple()));
    path.into()
}

/// Parses the group ID, replica ID and topic ID from the name of a retired marker. Returns `None` for any
/// other name.
#[must_use]
pub fn parse_retired_name(name: &str) -> Option<(u64, u64, Uuid)> {
    let (ids, topic) = name.strip_suffix(".retired")?.split_once('.')?;
    let (group, replica) = parse_group_name(ids)?;
    Some((group, replica, Uuid::parse_str(topic).ok()?))
}

/// Returns the directory that contains the metadata group's snapshots.
#[must_use]
pub fn metadata_dir(root: &Path) -> PathBuf {
    root.join("metadata")
}

/// Returns the directory of the key index.
#[must_use]
pub fn key_index_dir(root: &Path) -> PathBuf {
    root.join("key-index")
}

/// Returns the legacy directory in which earlier versions stored a second copy of the metadata.
#[must_use]
pub fn legacy_metadata_dir(root: &Path) -> PathBuf {
    root.join("keyed")
}

/// Returns the directory into which recovery moves quarantined files.
#[must_use]
pub fn quarantine_dir(root: &Path) -> PathBuf {
    root.join("lost+quarantine")
}

/// Returns the path of the file that identifies the broker that owns this directory.
#[must_use]
pub fn meta_properties(root: &Path) -> PathBuf {
    root.join("meta.properties")
}

/// Returns the paths of the two copies of an encrypted directory's keyring, in the order of writing.
#[must_use]
pub fn keyring_files(root: &Path) -> [PathBuf; 2] {
    [root.join("keyring"), root.join("keyring.copy")]
}

/// Returns the path of the marker file that exists until a conversion has completely written the directory.
#[must_use]
pub fn conversion_marker(root: &Path) -> PathBuf {
    root.join("converting")
}

/// Returns the path of the file that stores this broker's promises during cluster bootstrap.
#[must_use]
pub fn bootstrap_file(root: &Path) -> PathBuf {
    root.join("founding")
}

/// Returns the path of the file that stores the last time at which the broker trusted its clock.
#[must_use]
pub fn last_time_file(root: &Path) -> PathBuf {
    root.join("last-time")
}

/// Returns the path of the file that holds unwritten audit log entries until the next start writes them.
#[must_use]
pub fn audit_spool_file(root: &Path) -> PathBuf {
    root.join("audit-trail")
}

/// Returns the path of the file that stores the progress of the background scrub.
#[must_use]
pub fn scrub_progress_file(root: &Path) -> PathBuf {
    root.join("scrub-progress")
}

/// Returns the path of the lock file that a running broker holds.
#[must_use]
pub fn lock_file(root: &Path) -> PathBuf {
    root.join("LOCK")
}

/// Returns the marker that makes the next start leave a gap in the offsets of the partitions.
#[must_use]
pub fn skip_offsets_marker(root: &Path) -> PathBuf {
    root.join("skip-offsets")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_round_trip() {
        let root = Path::new("/d");
        let name = |path: PathBuf| path.file_name().unwrap().to_str().unwrap().to_owned();
        assert_eq!(parse_wal_name(&name(wal_file(root, 17))), Some(17));
        assert_eq!(parse_recycle_name(&name(recycle_file(root, 3))), Some(3));
        assert_eq!(parse_checkpoint_name(&name(checkpoint_file(root, 42))), Some(42));
        assert_eq!(parse_group_name(&name(group_dir(root, 0x1234, 9))), Some((0x1234, 9)));
        let topic = Uuid::from_u128(0x70);
        assert_eq!(
            parse_retired_name(&name(retired_marker(root, 0x1234, 9, topic))),
            Some((0x1234, 9, topic))
        );
        assert_eq!(retired_marker(root, 0x1234, 9, topic).parent(), group_dir(root, 0x1234, 9).parent());
        assert_eq!(group_dir(root, 0x1234, 9), Path::new("/d/groups/34/0000000000001234-0000000000000009"));
    }

    #[test]
    fn unrelated_file_names_do_not_parse() {
        for name in
            ["", ".wal", "17.wal", "0000000000000000017x.wal", "recycle-.wal", "recycle-1.tmp", "x.ckpt", "é"]
        {
            assert_eq!(parse_wal_name(name), None, "{name}");
            assert_eq!(parse_recycle_name(name), None, "{name}");
            assert_eq!(parse_checkpoint_name(name), None, "{name}");
            assert_eq!(parse_group_name(name), None, "{name}");
            assert_eq!(parse_retired_name(name), None, "{name}");
        }
    }
}
