//! The `log dump` command: lists the contents of a stopped broker's data directory. It never writes, and it
//! holds the same directory lock as a running broker while it reads.
//!
//! This is the only module in the crate that opens a broker's files.

pub(crate) mod args;
mod raft_storage;
mod records;
mod segment_scanner;
mod unflushed_batches;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, DiskError, DiskLock, OsDisk};
use encryption::{EncryptionError, KeySource, read_data_dir};
use partition_log::PartitionName;
use raft_store::{NodeIdentity, data_dir_layout};
use serde_json::{Value, json};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::Offset;
use wire::record::BatchHeader;

use self::args::DataDirDumpCommand;
use self::segment_scanner::{SegmentScanner, segment_base};
use super::format_helpers;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row, kind};
use crate::value_syntax::time_text;

kind! {
    FILES = "files" [
        kind "KIND", path "FILE", bytes "SIZE" Size, first_offset "FROM" Number, next_offset "TO" Number,
        batches "BATCHES" Number, records "RECORDS" Number, "NOTE"
    ]
    kind: "string", "identity, wal, frame, checkpoint, mark, metadata, segment, batch, state or quarantine";
    path: "string", "path relative to the data directory";
    bytes: "number", "size of the file or batch in bytes";
    identity: "object", "identity: broker_id, cluster_id, incarnation, metadata_replica, format";
    sequence: "number", "sequence number in the name of a WAL, checkpoint or state file";
    raft_group: "number", "segment, state, batch, mark, frame: Raft group ID";
    replica: "number", "segment, state, batch, mark: replica ID";
    topic: "string", "segment: topic name; omitted if no broker of this version has opened the replica";
    partition: "number", "segment: partition index; omitted like topic";
    first_offset: "number", "segment, batch: first offset; mark: first offset of the active segment";
    next_offset: "number", "segment, batch, mark: offset after the last record";
    batches: "number", "segment: number of batches";
    records: "number", "segment, batch: number of records";
    sealed: "boolean", "segment: true if it is closed for appends";
    leader_epoch: "number", "batch: leader epoch in which it was written";
    compression: "string", "batch: compression codec";
    producer_id: "number", "batch: ID of the idempotent producer, or -1";
    max_timestamp: "string", "segment, batch: largest record timestamp";
    position: "number", "batch, frame: byte position in the file";
    first_lsn: "number or null", "wal: log sequence number (LSN) of the first frame; null if the file header is corrupt";
    next_lsn: "number", "wal: LSN after the last complete frame";
    frames: "number", "wal: number of complete frames";
    entries: "number", "wal: number of frames that are Raft entries";
    direct: "boolean", "wal: true if written with direct I/O";
    lsn: "number or null",
        "frame: its LSN; checkpoint: LSN of the last frame that it covers, null if it is corrupt";
    content: "string", "frame: human-readable description";
    floor_file: "number", "checkpoint: oldest WAL file still required";
    groups: "number", "checkpoint: number of Raft groups";
    applied_term: "number", "mark: term of the last entry in the replica's fsynced files";
    applied_index: "number", "mark: index of the last entry in the replica's fsynced files";
    synced_bytes: "number", "mark: number of fsynced bytes in the active segment";
    damage: "string", "segment: description and byte position of the corruption; all earlier data is intact";
}

pub(crate) fn run(context: &CommandContext, command: DataDirDumpCommand) -> Result<(), CommandFailure> {
    let DataDirDumpCommand::Dump { directory, keys_file, full, records, topic, group } = command;
    context.out.exit_if_field_help(if records { &super::consume::RECORDS } else { &FILES })?;
    let _lock = lock(&OsDisk::new(), &directory, records)?;
    let disk = open_disk(&directory, keys_file)?;
    let mut dump = DataDirDumper { disk: &disk, root: &directory, full, group, rows: Vec::new() };
    if records {
        return dump.print_records(topic.as_deref(), context.chosen_format());
    }
    dump.dump_identity()?;
    dump.dump_wal()?;
    dump.dump_checkpoints()?;
    dump.dump_opaque_files("metadata", &data_dir_layout::metadata_dir(&directory), parse_snapshot_number)?;
    dump.dump_opaque_files("quarantine", &data_dir_layout::quarantine_dir(&directory), |_| Some(0))?;
    dump.dump_groups()?;
    context.out.show(CommandOutput::list(&FILES, dump.rows))
}

/// Locks the data directory so that no broker can start on it during the dump. Fails if the directory is in
/// use. If `only_records` is set, replica directories suffice, as in a quarantine directory.
fn lock(disk: &OsDisk, root: &Path, only_records: bool) -> Result<Option<Box<dyn DiskLock>>, CommandFailure> {
    let root_display = root.display();
    let has_records = only_records && disk.exists(&data_dir_layout::groups_dir(root));
    if !has_records && !disk.exists(&data_dir_layout::meta_properties(root)) {
        let message = format!("{root_display} is not a broker data directory");
        return Err(CommandFailure::Api(
            ApiError::new(ErrorCode::InvalidDataDirectory, message)
                .reason("meta.properties is missing")
                .hint("pass the directory that is configured as the broker's storage.data_dir"),
        ));
    }
    // A copied directory may have no lock file. Do not create one: the dump is read-only.
    let path = data_dir_layout::lock_file(root);
    if !disk.exists(&path) {
        return Ok(None);
    }
    match disk.lock(&path) {
        Ok(lock) => Ok(Some(lock)),
        Err(DiskError::Locked { .. }) => Err(CommandFailure::Api(
            ApiError::new(
                ErrorCode::DirectoryLocked,
                format!("{root_display} is in use by a running broker"),
            )
            .reason("the files would change during the dump")
            .hint("stop the broker, or copy the directory and dump the copy"),
        )),
        Err(error) => Err(local_io_failure(&error)),
    }
}

/// Returns the disk that reads the plaintext of the data directory.
fn open_disk(root: &Path, keys_file: Option<PathBuf>) -> Result<Arc<dyn Disk>, CommandFailure> {
    // A quarantine entry uses the keyring of its broker, unless it has its own copy.
    let needs_keyring = keys_file.is_some()
        && !data_dir_layout::keyring_files(root).iter().any(|file| OsDisk::new().exists(file));
    let is_owner =
        |dir: &&Path| needs_keyring && root.parent() == Some(&data_dir_layout::quarantine_dir(dir));
    let root = root.ancestors().find(is_owner).unwrap_or(root);
    let keys = keys_file.map(|file| KeySource::File(file).load()).transpose();
    keys.and_then(|keys| read_data_dir(Arc::new(OsDisk::new()), root, keys.as_ref())).map_err(|error| match error {
        EncryptionError::Key(message) => CommandFailure::Api(
            ApiError::new(ErrorCode::EncryptionKey, message)
                .hint("pass the broker's root keys with --keys-file if, and only if, the directory is encrypted"),
        ),
        EncryptionError::InvalidDirectory(message) => CommandFailure::new(ErrorCode::InvalidDataDirectory, message),
        EncryptionError::Disk(error) => local_io_failure(&error),
    })
}

fn local_io_failure(error: &DiskError) -> CommandFailure {
    let reason = std::error::Error::source(error).map(ToString::to_string).unwrap_or_default();
    CommandFailure::Api(ApiError::new(ErrorCode::LocalIo, error.to_string()).reason(reason))
}

fn parse_snapshot_number(name: &str) -> Option<u64> {
    name.strip_suffix(".snap")?.parse().ok()
}

struct DataDirDumper<'a> {
    disk: &'a Arc<dyn Disk>,
    root: &'a Path,
    full: bool,
    group: Option<u64>,
    rows: Vec<Row>,
}

/// Identifies the replica that a directory belongs to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ReplicaDirectoryId {
    group: u64,
    replica: u64,
}

impl DataDirDumper<'_> {
    fn push<const N: usize>(
        &mut self,
        kind: &str,
        path: &Path,
        mut json: Value,
        cell_overrides: [(&str, String); N],
    ) {
        let path = path.strip_prefix(self.root).unwrap_or(path).display().to_string();
        json["kind"] = json!(kind);
        json["path"] = json!(path);
        self.rows.push(Row { name: path, ..Row::from_json_with_cells(&FILES, json, cell_overrides) });
    }

    fn dump_identity(&mut self) -> Result<(), CommandFailure> {
        let identity = NodeIdentity::load(&**self.disk, self.root).map_err(|error| {
            CommandFailure::Api(
                ApiError::new(ErrorCode::InvalidDataDirectory, error.to_string())
                    .reason(std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default()),
            )
        })?;
        let Some(identity) = identity else { return Ok(()) };
        let cluster = identity.cluster_id.map(|id| id.to_string());
        let note = format!(
            "broker {} of cluster {}, data directory ID {}, metadata replica ID {:016x}, format {}",
            identity.broker_id,
            cluster.as_deref().unwrap_or("(none yet)"),
            identity.incarnation,
            identity.metadata_replica,
            identity.format
        );
        let value = json!({
            "broker_id": identity.broker_id, "cluster_id": cluster, "incarnation": identity.incarnation.to_string(),
            "metadata_replica": identity.metadata_replica, "format": identity.format,
        });
        let path = data_dir_layout::meta_properties(self.root);
        self.push("identity", &path, json!({ "identity": value }), [("NOTE", note)]);
        Ok(())
    }

    /// Lists a directory. A missing directory is treated as empty.
    fn list(&self, dir: &Path) -> Result<Vec<disk::DirEntry>, CommandFailure> {
        match self.disk.list(dir) {
            Ok(entries) => Ok(entries),
            Err(DiskError::NotFound { .. }) => Ok(Vec::new()),
            Err(error) => Err(local_io_failure(&error)),
        }
    }

    /// Lists the files in `dir` without decoding their contents, which only the broker can interpret.
    fn dump_opaque_files(
        &mut self,
        kind: &str,
        dir: &Path,
        parse_sequence: fn(&str) -> Option<u64>,
    ) -> Result<(), CommandFailure> {
        for entry in self.list(dir)? {
            let found = parse_sequence(&entry.name);
            let note = if found.is_some() { "" } else { "incomplete or leftover file" };
            let mut json = json!({ "bytes": entry.len });
            if let Some(sequence) = found {
                json["sequence"] = json!(sequence);
            }
            let cell_overrides = [("FROM", format_helpers::or_dash(found)), ("NOTE", note.to_owned())];
            self.push(kind, &dir.join(&entry.name), json, cell_overrides);
        }
        Ok(())
    }

    fn dump_groups(&mut self) -> Result<(), CommandFailure> {
        self.replica_dirs()?.into_iter().try_for_each(|(owner, dir)| self.dump_replica(owner, &dir))
    }

    /// Returns the directories of the selected replicas.
    fn replica_dirs(&self) -> Result<Vec<(ReplicaDirectoryId, PathBuf)>, CommandFailure> {
        let (root, mut dirs) = (data_dir_layout::groups_dir(self.root), Vec::new());
        for shard in self.list(&root)? {
            let shard = root.join(shard.name);
            for entry in self.list(&shard)? {
                let Some((group, replica)) = data_dir_layout::parse_group_name(&entry.name) else { continue };
                if self.group.is_none_or(|selected| selected == group) {
                    dirs.push((ReplicaDirectoryId { group, replica }, shard.join(entry.name)));
                }
            }
        }
        Ok(dirs)
    }

    fn dump_replica(&mut self, owner: ReplicaDirectoryId, dir: &Path) -> Result<(), CommandFailure> {
        let entries = self.list(dir)?;
        for entry in &entries {
            let path = dir.join(&entry.name);
            if entry.is_dir && entry.name.starts_with("compacted-") {
                self.dump_replica(owner, &path)?;
            } else if let Some(base) = segment_base(&entry.name) {
                let sealed = entries.iter().any(|other| other.name == format!("{base:020}.sealed"));
                self.dump_segment(owner, dir, base, sealed)?;
            } else if let Some(index) = entry.name.strip_prefix("state-").and_then(parse_snapshot_number) {
                let json = json!({
                    "raft_group": owner.group, "replica": owner.replica, "bytes": entry.len, "sequence": index,
                });
                let note = format!("state of group {} after raft index {index}", owner.group);
                self.push("state", &path, json, [("NOTE", note)]);
            }
        }
        Ok(())
    }

    fn dump_segment(
        &mut self,
        owner: ReplicaDirectoryId,
        dir: &Path,
        base: u64,
        sealed: bool,
    ) -> Result<(), CommandFailure> {
        let file = partition_log::open_segment(self.disk, dir, Offset(base))
            .map_err(|error| local_io_failure(&error))?;
        let path = &file.path().to_path_buf();
        let mut scan = SegmentScanner::new(file.as_ref(), base).map_err(|error| local_io_failure(&error))?;
        let mut batches = Vec::new();
        while let Some((position, header)) = scan.next_batch().map_err(|error| local_io_failure(&error))? {
            if self.full {
                batches.push((position, header));
            }
        }
        let mut json = json!({
            "raft_group": owner.group, "replica": owner.replica, "bytes": scan.length, "first_offset": base,
            "next_offset": scan.next_offset.unwrap_or(base), "batches": scan.batches, "records": scan.records,
            "sealed": sealed,
        });
        let mut note = format!("group {} replica {:x}", owner.group, owner.replica);
        let replica_dir = data_dir_layout::group_dir(self.root, owner.group, owner.replica);
        if let Some(PartitionName { topic, partition }) = PartitionName::load(&**self.disk, &replica_dir) {
            note.insert_str(0, &format!("{topic}/{partition}, "));
            (json["topic"], json["partition"]) = (json!(topic), json!(partition.0));
        }
        note.push_str(if sealed { ", sealed" } else { ", active" });
        if let Some(latest) = scan.max_timestamp {
            json["max_timestamp"] = json!(time_text(latest));
            note.push_str(&format!(", latest {}", time_text(latest)));
        }
        if let Some(damage) = &scan.corruption {
            json["damage"] = json!(damage);
            note.push_str(&format!(", {damage}"));
        }
        self.push("segment", path, json, [("NOTE", note)]);
        for (position, header) in batches {
            self.dump_batch(owner, path, position, &header);
        }
        Ok(())
    }

    fn dump_batch(&mut self, owner: ReplicaDirectoryId, path: &Path, position: u64, header: &BatchHeader) {
        let codec = header.compression().map_or_else(|_| "unknown".to_owned(), |codec| codec.to_string());
        let latest = time_text(header.max_timestamp);
        let json = json!({
            "raft_group": owner.group, "replica": owner.replica, "position": position, "bytes": header.total_len(),
            "first_offset": header.base_offset, "next_offset": header.next_offset().0,
            "records": header.record_count, "leader_epoch": header.leader_epoch, "compression": codec,
            "producer_id": header.producer_id, "max_timestamp": latest,
        });
        let (epoch, producer) = (header.leader_epoch, header.producer_id);
        let note =
            format!("at byte {position}, epoch {epoch}, {codec}, producer {producer}, latest {latest}");
        self.push("batch", path, json, [("BATCHES", "1".to_owned()), ("NOTE", note)]);
    }
}

#[cfg(test)]
mod tests {
    use partition_log::{LogConfig, PartitionLog, WalBatchLocation};
    use wire::ids::LeaderEpoch;
    use wire::record::{Compression, RecordBatchBuilder, stamp};

    use super::*;

    fn batch(offset: u64, records: usize) -> Vec<u8> {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        for i in 0..records {
            builder.push(1_000 + i as i64, None, Some(b"value"), &[]);
        }
        let mut bytes = builder.build().unwrap().to_vec();
        stamp(&mut bytes, Offset(offset), LeaderEpoch(3));
        bytes
    }

    fn data_dir() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let disk = OsDisk::new();
        NodeIdentity::create(2, || 7).save(&disk, dir.path()).unwrap();
        let replica = data_dir_layout::group_dir(dir.path(), 17, 9);
        disk.create_dir_all(&replica).unwrap();
        (dir, replica)
    }

    fn write(path: &Path, bytes: &[u8]) {
        std::fs::write(path, bytes).unwrap();
    }

    fn dump(root: &Path, full: bool, group: Option<u64>) -> Vec<Value> {
        let disk: Arc<dyn Disk> = Arc::new(OsDisk::new());
        let mut dump = DataDirDumper { disk: &disk, root, full, group, rows: Vec::new() };
        dump.dump_identity().unwrap();
        dump.dump_wal().unwrap();
        dump.dump_checkpoints().unwrap();
        dump.dump_groups().unwrap();
        dump.rows.into_iter().map(|row| row.json).collect()
    }

    #[test]
    fn dump_counts_complete_batches_and_reports_torn_tail() {
        let (dir, replica) = data_dir();
        write(&replica.join(format!("{:020}.log", 5)), &[batch(5, 3), batch(8, 2)].concat());
        write(&replica.join(format!("{:020}.sealed", 5)), b"x");
        let mut torn = [batch(10, 1), batch(11, 4)].concat();
        torn.truncate(torn.len() - 3);
        write(&replica.join(format!("{:020}.log", 10)), &torn);
        write(&replica.join("state-40.snap"), b"x");
        let rows = dump(dir.path(), false, None);
        assert_eq!(rows[0]["identity"]["broker_id"], 2);
        assert_eq!(
            (&rows[1]["next_offset"], &rows[1]["records"], &rows[1]["sealed"]),
            (&json!(10), &json!(5), &json!(true))
        );
        assert!(rows[1].get("damage").is_none());
        assert_eq!((&rows[2]["next_offset"], &rows[2]["batches"]), (&json!(11), &json!(1)));
        assert!(rows[2]["damage"].as_str().unwrap().contains("truncated"));
        assert_eq!((&rows[3]["kind"], &rows[3]["sequence"]), (&json!("state"), &json!(40)));
        let keys = rows.iter().filter_map(Value::as_object).flat_map(serde_json::Map::keys);
        assert!(keys.into_iter().all(|key| FILES.fields.iter().any(|(name, ..)| name == key)));
    }

    #[test]
    fn batch_stored_in_wal_extent_is_read_from_extent() {
        let (dir, replica) = data_dir();
        let config = LogConfig { segment_bytes: 1_000, write_once_bytes: 0, ..LogConfig::default() };
        let (mut log, _) = PartitionLog::open(Arc::new(OsDisk::new()), &replica, config, None, None).unwrap();
        log.append(batch(0, 3).into(), LeaderEpoch(3), 1_000).unwrap();
        // After the first append and flush, the log counts as busy.
        log.flush_plan().unwrap().run().unwrap();
        let durable = WalBatchLocation { file: 7, path: dir.path().join("7.wal"), offset: 0 };
        write(&durable.path, &batch(0, 2));
        let header = wire::record::BatchHeader::parse(&batch(0, 2)).unwrap();
        log.append_parsed(header, batch(0, 2).into(), LeaderEpoch(3), 1_000, Some(&durable)).unwrap();
        log.flush_plan().unwrap().run().unwrap();
        drop(log);
        std::fs::remove_file(&durable.path).unwrap();
        assert!(replica.join(format!("{:020}.extents", 0)).is_dir());
        let rows = dump(dir.path(), true, None);
        assert!(rows[1].get("damage").is_none(), "{}", rows[1]);
        assert_eq!((&rows[1]["next_offset"], &rows[1]["batches"]), (&json!(5), &json!(2)));
    }

    #[test]
    fn full_dump_lists_every_batch_of_the_selected_group_only() {
        let (dir, replica) = data_dir();
        write(&replica.join(format!("{:020}.log", 0)), &[batch(0, 3), batch(3, 2)].concat());
        let rows = dump(dir.path(), true, Some(17));
        assert_eq!(rows.iter().filter(|row| row["kind"] == "batch").count(), 2);
        assert_eq!(rows[3]["leader_epoch"], 3);
        assert_eq!(dump(dir.path(), true, Some(18)).len(), 1);
    }

    #[test]
    fn garbage_in_segment_is_reported_as_corruption() {
        let (dir, replica) = data_dir();
        let mut flipped = batch(0, 3);
        flipped[70] ^= 1;
        let mut huge = batch(0, 1);
        huge[8..12].copy_from_slice(&i32::MAX.to_be_bytes());
        for (base, bytes) in
            [(0, flipped), (100, vec![0; 500]), (200, vec![0xff; 500]), (300, huge), (400, vec![1; 7])]
        {
            write(&replica.join(format!("{base:020}.log")), &bytes);
        }
        for row in dump(dir.path(), true, None).iter().skip(1) {
            assert!(row["damage"].is_string(), "{row}");
            assert_eq!(row["batches"], 0);
        }
    }

    #[test]
    fn lock_rejects_directory_in_use_and_invalid_directory() {
        let (dir, _) = data_dir();
        let disk = OsDisk::new();
        let lock_error_code = |root: &Path| match lock(&disk, root, false) {
            Err(CommandFailure::Api(error)) => error.code,
            _ => panic!("expected the lock to be rejected"),
        };
        let held = disk.lock(&data_dir_layout::lock_file(dir.path())).unwrap();
        assert_eq!(lock_error_code(dir.path()), ErrorCode::DirectoryLocked);
        drop(held);
        assert!(lock(&disk, dir.path(), false).unwrap().is_some());
        assert_eq!(lock_error_code(&dir.path().join("none")), ErrorCode::InvalidDataDirectory);
    }
}
