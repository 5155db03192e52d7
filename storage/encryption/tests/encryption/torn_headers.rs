//! A power loss can tear one copy of a new file's header. A scrub must not report that as damage to the disk.

use std::path::PathBuf;
use std::sync::Arc;

use disk::Disk as _;
use partition_log::{LogConfig, PartitionLog};
use wire::ids::LeaderEpoch;
use wire::record::{Compression, RecordBatchBuilder};

use crate::support::{new_disk, open, path, unlock, write};

#[test]
fn recovery_restores_the_headers_of_a_segment_that_needs_no_truncation() {
    let raw = new_disk(1);
    let disk = Arc::new(unlock(&raw, &[1]));
    disk.enable_second_header_block();
    let open_log =
        |state| PartitionLog::open(disk.clone(), &path("log"), LogConfig::default(), state, None).unwrap().0;
    let (mut log, mut batch) = (open_log(None), RecordBatchBuilder::new(Compression::None));
    batch.push(1, None, Some(b"value"), &[]);
    log.append(batch.build().unwrap(), LeaderEpoch(1), 1).unwrap();
    log.flush().unwrap();
    let state = log.state();
    drop(log);
    // The only entry of the extent table was never synced, and is torn too.
    write(&*disk, "log/00000000000000000000.extents/table", &[7; 44]);
    for file in ["log", "extents/table"] {
        open(&raw, &format!("log/00000000000000000000.{file}")).write_at(&[0; 4096], 0).unwrap();
    }
    open_log(Some(state));
    assert_eq!(disk.repair_key_material().unwrap(), Vec::<PathBuf>::new());
}

#[test]
fn repair_leaves_quarantined_files_alone() {
    let raw = new_disk(1);
    let disk = unlock(&raw, &[1]);
    disk.enable_second_header_block();
    for name in ["groups/file", "lost+quarantine/groups/file"] {
        write(&disk, name, &[7; 100]);
        open(&raw, name).write_at(&[0; 4096], 0).unwrap();
    }
    assert_eq!(disk.repair_key_material().unwrap(), [path("groups/file")]);
}
