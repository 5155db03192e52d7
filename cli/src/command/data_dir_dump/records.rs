//! `log dump --records`: prints the stored records of a data directory, one partition after another.

use std::cmp::Reverse;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client::ConsumedRecord;
use partition_log::PartitionName;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, PartitionIndex};
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{BatchHeader, OwnedRecord, decode_records, stamp};

use super::segment_scanner::{SegmentScanner, segment_base};
use super::unflushed_batches::UnflushedBatches;
use super::{DataDirDumper, ReplicaDirectoryId, local_io_failure};
use crate::command::record_format::{format_bytes, record_json};
use crate::exit_codes::CommandFailure;
use crate::output::{OutputFormat, sanitize_for_stdout};
use crate::value_syntax::time_text;
use crate::{stderr_messages, terminal_escaping};

impl DataDirDumper<'_> {
    /// Prints the records of `topic`, or of all topics. Records are streamed, because a log can be much larger
    /// than memory.
    pub(super) fn print_records(
        &self,
        topic: Option<&str>,
        format: Option<OutputFormat>,
    ) -> Result<(), CommandFailure> {
        let is_json = match format {
            None | Some(OutputFormat::Table | OutputFormat::Wide) => false,
            Some(OutputFormat::Json | OutputFormat::Ndjson) => true,
            Some(_) => {
                let message = "--records does not support this output format";
                return Err(CommandFailure::usage(message, "use -o table or -o json"));
            }
        };
        let partitions = self.partitions(topic)?;
        let width = partitions.iter().map(|(name, ..)| name.topic.len()).fold("TOPIC".len(), usize::max);
        let row = |[topic, partition, offset, time, key, value]: [&str; 6]| {
            format!("{topic:<width$}  {partition:>9} {offset:>12}  {time:<24}  {key:<20}  {value}")
        };
        let mut out = BufWriter::new(io::stdout().lock());
        if !is_json {
            writeln!(out, "{}", row(["TOPIC", "PARTITION", "OFFSET", "TIME", "KEY", "VALUE"]))?;
        }
        let mut logs = self.unflushed_entries(partitions.iter().map(|(_, owner, _)| owner.group));
        for (name, owner, dir) in &partitions {
            self.visit_records(name, dir, self.unflushed_batches(*owner, dir, &mut logs)?, &mut |record| {
                if is_json {
                    let json = record_json(record, None).to_string();
                    return writeln!(out, "{}", sanitize_for_stdout(&json, terminal_escaping::escape_json));
                }
                let topic = terminal_escaping::escape_line(&record.topic);
                let (partition, offset) = (record.partition.to_string(), record.offset.to_string());
                let (key, value) = (format_bytes(record.key.as_ref()), format_bytes(record.value.as_ref()));
                let time = time_text(record.timestamp_ms);
                writeln!(out, "{}", row([&topic, &partition, &offset, &time, &key, &value]))
            })?;
        }
        Ok(out.flush()?)
    }

    /// Returns the selected partitions with their directories, sorted by name. A replica that no broker of
    /// this version has opened yet is named after its Raft group.
    fn partitions(
        &self,
        topic: Option<&str>,
    ) -> Result<Vec<(PartitionName, ReplicaDirectoryId, PathBuf)>, CommandFailure> {
        let mut partitions = Vec::new();
        for (owner, dir) in self.replica_dirs()? {
            let name = PartitionName::load(&**self.disk, &dir).unwrap_or_else(|| PartitionName {
                topic: format!("(group {})", owner.group),
                partition: PartitionIndex(0),
            });
            if topic.is_none_or(|topic| topic == name.topic) {
                partitions.push((name, owner, dir));
            }
        }
        if let Some(topic) = topic.filter(|_| partitions.is_empty()) {
            let message = format!("this data directory has no replica of topic {topic:?}");
            let error = ApiError::new(ErrorCode::UnknownTopic, message);
            return Err(error.hint("omit --records and --topic to list the stored partitions").into());
        }
        partitions.sort();
        Ok(partitions)
    }

    /// Calls `visit` once for each offset that has a record. Corruption ends only its own segment.
    fn visit_records(
        &self,
        name: &PartitionName,
        dir: &Path,
        mut unflushed: UnflushedBatches,
        visit: &mut dyn FnMut(&ConsumedRecord) -> io::Result<()>,
    ) -> Result<(), CommandFailure> {
        let (topic, partition) = (Arc::<str>::from(name.topic.as_str()), name.partition.0);
        let mut visit_batch = |header: &BatchHeader, batch: &[u8], from: u64| {
            if header.next_offset().0 <= from || header.is_control() {
                return Ok(());
            }
            let records = decode_records(batch, INFLATED_BYTES_MAX).unwrap_or_else(|error| {
                let offset = header.base_offset;
                stderr_messages::warn(&[format!(
                    "{topic}/{partition}: skipped the batch at offset {offset}: {error}"
                )]);
                Vec::new()
            });
            records.into_iter().filter(|record| record.offset.0 >= from).try_for_each(|record| {
                let OwnedRecord { offset: Offset(offset), timestamp_ms, key, value, headers } = record;
                visit(&ConsumedRecord {
                    topic: topic.clone(),
                    partition,
                    offset,
                    timestamp_ms,
                    key,
                    value,
                    headers,
                })
            })
        };
        let mut next_offset = 0;
        for (base, _, dir) in self.segments(dir)? {
            let file = partition_log::open_segment(self.disk, &dir, Offset(base))
                .map_err(|error| local_io_failure(&error))?;
            let mut scan =
                SegmentScanner::new(file.as_ref(), base).map_err(|error| local_io_failure(&error))?;
            while let Some((_, header)) = scan.next_batch().map_err(|error| local_io_failure(&error))? {
                unflushed.remove_through(&header);
                visit_batch(&header, scan.batch(), next_offset)?;
                next_offset = next_offset.max(header.next_offset().0);
            }
            if let Some(corruption) = &scan.corruption {
                stderr_messages::warn(&[format!("{}: {corruption}", file.path().display())]);
            }
        }
        next_offset = next_offset.max(unflushed.flushed_end);
        if !unflushed.batches.is_empty() {
            stderr_messages::warn(&[format!(
                "{topic}/{partition}: the records from offset {next_offset} on come from the write-ahead log. Their \
                 offsets are estimates, and they can include retries and writes that were never acknowledged"
            )]);
        }
        for (header, batch) in unflushed.batches {
            let (header, mut batch) = (BatchHeader { base_offset: next_offset, ..header }, batch.to_vec());
            stamp(&mut batch, Offset(next_offset), LeaderEpoch(0));
            visit_batch(&header, &batch, next_offset)?;
            next_offset = header.next_offset().0;
        }
        Ok(())
    }

    /// Returns the base offset, compaction generation and directory of each segment. The segments that
    /// compaction has replaced remain on disk for a while, and are sorted after their replacement.
    fn segments(&self, replica_dir: &Path) -> Result<Vec<(u64, Reverse<u32>, PathBuf)>, CommandFailure> {
        let compacted = self.list(replica_dir)?.into_iter().filter_map(|entry| {
            Some((entry.name.strip_prefix("compacted-")?.parse().ok()?, replica_dir.join(&entry.name)))
        });
        let mut segments = Vec::new();
        for (generation, dir) in compacted.chain([(0, replica_dir.to_owned())]) {
            let bases = self.list(&dir)?.into_iter().filter_map(|entry| segment_base(&entry.name));
            segments.extend(bases.map(|base| (base, Reverse(generation), dir.clone())));
        }
        segments.sort();
        Ok(segments)
    }
}

#[cfg(test)]
mod tests {
    use disk::{Disk, OsDisk};
    use raft_store::data_dir_layout;
    use wire::ids::ProducerId;
    use wire::record::{Compression, RecordBatchBuilder, marker};

    use super::*;

    fn at_offset(batch: &[u8], offset: u64) -> Vec<u8> {
        let mut bytes = batch.to_vec();
        stamp(&mut bytes, Offset(offset), LeaderEpoch(1));
        bytes
    }

    fn batch(offset: u64, values: &[&str]) -> Vec<u8> {
        let mut builder = RecordBatchBuilder::new(Compression::Lz4);
        for value in values {
            builder.push(1, None, Some(value.as_bytes()), &[]);
        }
        at_offset(&builder.build().unwrap(), offset)
    }

    #[test]
    fn each_offset_is_printed_once_without_markers_and_past_corruption() {
        let root = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(OsDisk::new());
        let dir = data_dir_layout::group_dir(root.path(), 17, 9);
        let commit = at_offset(&marker(ProducerId(1), 0, true, 1).unwrap(), 3);
        for (subdir, base, bytes) in [
            ("", 0, batch(0, &["replaced"])),
            ("", 1, batch(1, &["replaced"])),
            ("compacted-1", 0, batch(0, &["a", "b"])),
            ("", 2, [batch(2, &["c"]), commit, vec![0xff; 100]].concat()),
            ("", 9, batch(9, &["d"])),
        ] {
            std::fs::create_dir_all(dir.join(subdir)).unwrap();
            std::fs::write(dir.join(subdir).join(format!("{base:020}.log")), bytes).unwrap();
        }
        let dump =
            DataDirDumper { disk: &disk, root: root.path(), full: false, group: None, rows: Vec::new() };
        let [(name, _, dir)] = &dump.partitions(None).unwrap()[..] else { panic!("expected one partition") };
        assert_eq!(name.topic, "(group 17)");
        let mut printed = Vec::new();
        let mut collect = |record: &ConsumedRecord| {
            printed.push(format!("{}={}", record.offset, format_bytes(record.value.as_ref())));
            Ok(())
        };
        dump.visit_records(name, dir, UnflushedBatches::default(), &mut collect).unwrap();
        assert_eq!(printed, ["0=a", "1=b", "2=c", "9=d"]);
    }
}
