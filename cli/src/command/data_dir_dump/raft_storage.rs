//! Dumps the write-ahead log (WAL) and the checkpoints of a data directory.

use disk::DiskError;
use raft_store::inspect::{self, CheckpointFileSummary, FrameContent, InspectedWalFrame, WalFileSummary};
use raft_store::{LogPosition, WalError, data_dir_layout};
use serde_json::json;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::{DataDirDumper, local_io_failure};
use crate::exit_codes::CommandFailure;
use crate::value_syntax::format_size;

/// Frame statistics of one WAL file.
#[derive(Default)]
struct WalFileStats {
    frames: u64,
    entries: u64,
    next_lsn: u64,
}

impl DataDirDumper<'_> {
    pub(super) fn dump_wal(&mut self) -> Result<(), CommandFailure> {
        if !self.disk.exists(&data_dir_layout::wal_dir(self.root)) {
            return Ok(());
        }
        for file in inspect::wal_files(&**self.disk, self.root).map_err(|error| wal_failure(&error))? {
            self.dump_wal_file(&file)?;
        }
        Ok(())
    }

    fn dump_wal_file(&mut self, file: &WalFileSummary) -> Result<(), CommandFailure> {
        let mut stats = WalFileStats { next_lsn: file.first_lsn.unwrap_or(0), ..WalFileStats::default() };
        let mut listed = Vec::new();
        let (full, group) = (self.full, self.group);
        let end = inspect::visit_frames(&**self.disk, self.root, file.seq, |frame| {
            stats.frames += 1;
            stats.entries += u64::from(matches!(frame.content, FrameContent::Entry { .. }));
            stats.next_lsn = frame.lsn + 1;
            if full && group.is_none_or(|selected| selected == frame.group) {
                listed.push((frame.offset, frame.lsn, frame.group, frame.len, describe_frame(&frame)));
            }
            true
        })
        .map_err(|error| wal_failure(&error))?;
        let path = data_dir_layout::wal_file(self.root, file.seq);
        let json = json!({
            "bytes": file.len, "sequence": file.seq, "first_lsn": file.first_lsn, "next_lsn": stats.next_lsn,
            "frames": stats.frames, "entries": stats.entries, "direct": file.direct,
        });
        let note = match file.first_lsn {
            None => "no frames: the file header is corrupt or was never written".to_owned(),
            Some(lsn) => format!(
                "{} frames from LSN {lsn}, {} of them entries, {} used{}",
                stats.frames,
                stats.entries,
                format_size(end),
                if file.direct { ", direct" } else { "" }
            ),
        };
        self.push("wal", &path, json, [("NOTE", note)]);
        for (position, lsn, group, bytes, content) in listed {
            let json = json!({
                "position": position, "bytes": bytes, "lsn": lsn, "raft_group": group, "content": content,
            });
            let note = format!("LSN {lsn} at byte {position}, group {group}: {content}");
            self.push("frame", &path, json, [("NOTE", note)]);
        }
        Ok(())
    }

    pub(super) fn dump_checkpoints(&mut self) -> Result<(), CommandFailure> {
        if !self.disk.exists(&data_dir_layout::checkpoint_dir(self.root)) {
            return Ok(());
        }
        for checkpoint in
            inspect::checkpoints(&**self.disk, self.root).map_err(|error| wal_failure(&error))?
        {
            self.dump_checkpoint(&checkpoint);
        }
        Ok(())
    }

    fn dump_checkpoint(&mut self, dump_checkpoint: &CheckpointFileSummary) {
        let path = data_dir_layout::checkpoint_file(self.root, dump_checkpoint.id);
        let note = match dump_checkpoint.lsn {
            None => "corrupt".to_owned(),
            Some(lsn) => format!(
                "up to LSN {lsn}, {} groups, needs WAL files from {}",
                dump_checkpoint.groups.len(),
                dump_checkpoint.oldest_needed_file
            ),
        };
        let json = json!({
            "sequence": dump_checkpoint.id, "lsn": dump_checkpoint.lsn, "floor_file": dump_checkpoint.oldest_needed_file,
            "groups": dump_checkpoint.groups.len(),
        });
        self.push("checkpoint", &path, json, [("NOTE", note)]);
        for (group, replica, mark) in &dump_checkpoint.groups {
            let Some(mark) =
                mark.filter(|_| self.full && self.group.is_none_or(|selected| selected == *group))
            else {
                continue;
            };
            let json = json!({
                "raft_group": group, "replica": replica, "applied_term": mark.applied.term,
                "applied_index": mark.applied.index, "first_offset": mark.segment_base,
                "next_offset": mark.next_offset, "synced_bytes": mark.synced_len,
            });
            let note = format!(
                "group {group} replica {replica:x} applied {}, {} of its active segment synced",
                format_position(mark.applied),
                format_size(mark.synced_len)
            );
            self.push("mark", &path, json, [("NOTE", note)]);
        }
    }
}

fn wal_failure(error: &WalError) -> CommandFailure {
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        if let Some(disk) = cause.downcast_ref::<DiskError>() {
            return local_io_failure(disk);
        }
        source = cause.source();
    }
    CommandFailure::Api(ApiError::new(ErrorCode::LocalIo, error.to_string()))
}

/// Formats a log position as `term.index`.
fn format_position(position: LogPosition) -> String {
    format!("{}.{}", position.term, position.index)
}

fn describe_frame(frame: &InspectedWalFrame) -> String {
    match &frame.content {
        FrameContent::WriteStart { durable_lsn } => {
            format!("start of group commit, durable up to LSN {durable_lsn}")
        }
        FrameContent::Entry { position, kind, body, relocated } => {
            let relocated_suffix = if *relocated { ", relocated" } else { "" };
            format!(
                "entry {} {kind}, {}{relocated_suffix}",
                format_position(*position),
                format_size(body.len() as u64)
            )
        }
        FrameContent::Vote(Some(vote)) => format!("vote {vote}"),
        FrameContent::Vote(None) => "unreadable vote".to_owned(),
        FrameContent::Truncate { from } => format!("log truncated from index {from}"),
        FrameContent::Purge(position) => format!("log purged up to {}", format_position(*position)),
        FrameContent::Committed(position) => format!("committed up to {}", format_position(*position)),
        FrameContent::GroupCreate { replica } => format!("group created, replica {replica:x}"),
        FrameContent::GroupDelete => "group deleted".to_owned(),
        FrameContent::Pad => "padding".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use disk::{BlockingIoRunner, OsDisk};
    use raft_store::{GroupLogSpec, NodeIdentity, ReplicaFlushPosition, Wal, WalConfig, drive_in_thread};
    use serde_json::Value;

    use super::*;

    #[tokio::test]
    async fn dump_lists_frames_and_checkpoint_marks_of_a_real_wal() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Arc::new(OsDisk::new());
        NodeIdentity::create(2, || 7).save(disk.as_ref(), dir.path()).unwrap();
        let config = WalConfig {
            file_bytes: 128 << 10,
            pool_files: 3,
            max_outstanding_bytes: 64 << 20,
            reserved_bytes: 1 << 20,
            ..WalConfig::default()
        };
        let mut salt = 0;
        let random = move || {
            salt += 1;
            salt
        };
        let (wal, writer, _) =
            Wal::open(disk.clone(), BlockingIoRunner::inline(), dir.path(), config, random).unwrap();
        let thread = drive_in_thread(writer).unwrap();
        for group in [5, 6] {
            let topic = uuid::Uuid::from_u128(1);
            wal.create_group(GroupLogSpec { group, replica: group + 100, topic, partition: 0 })
                .await
                .unwrap();
        }
        let mark = ReplicaFlushPosition {
            group: 5,
            replica: 105,
            applied: LogPosition { term: 2, index: 9 },
            next_offset: 40,
            segment_base: 30,
            synced_len: 4_096,
            state_index: 9,
        };
        wal.checkpoint(vec![mark]).await.unwrap();
        wal.close();
        thread.close();

        let disk: Arc<dyn disk::Disk> = Arc::new(OsDisk::new());
        let dumped = |full, group| {
            let mut dump = DataDirDumper { disk: &disk, root: dir.path(), full, group, rows: Vec::new() };
            dump.dump_wal().unwrap();
            dump.dump_checkpoints().unwrap();
            dump.rows.into_iter().map(|row| row.json).collect::<Vec<Value>>()
        };
        let all = dumped(true, None);
        let rows_of_kind = |kind: &str| all.iter().filter(|row| row["kind"] == kind).collect::<Vec<_>>();
        assert!(rows_of_kind("frame").iter().any(|frame| frame["content"] == "group created, replica 69"));
        let frame_count: u64 = rows_of_kind("wal").iter().filter_map(|file| file["frames"].as_u64()).sum();
        assert_eq!(frame_count, rows_of_kind("frame").len() as u64);
        let marks = rows_of_kind("mark");
        assert_eq!((&marks[0]["applied_index"], &marks[0]["next_offset"]), (&json!(9), &json!(40)));
        assert!(dumped(true, Some(6)).iter().all(|row| row["raft_group"] != 5));
        assert!(dumped(false, None).iter().all(|row| row["kind"] == "wal" || row["kind"] == "checkpoint"));
        let keys = all.iter().filter_map(Value::as_object).flat_map(serde_json::Map::keys);
        assert!(keys.into_iter().all(|key| super::super::FILES.fields.iter().any(|(name, ..)| name == key)));
    }
}
