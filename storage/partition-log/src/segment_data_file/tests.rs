//! Tests of a log file whose bytes are partly in WAL files.

use disk::faulty::{FaultAction, FaultyDisk, OpKind};

use super::*;

#[test]
fn extent_matches_golden_bytes() {
    let extent = WalBackedExtent { position: 1, len: 0x0203, file: 4, offset: 0x0506, head: [7; HEAD_LEN] };
    let bytes = extent.encode();
    #[rustfmt::skip]
    let golden = [
        &[1, 0, 0, 0, 3, 2, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 6, 5, 0, 0, 0, 0, 0, 0][..], &[7; HEAD_LEN],
    ].concat();
    assert_eq!(bytes[..40], golden);
    assert_eq!(WalBackedExtent::decode(&bytes), Some(extent));
    for bit in 0..ENTRY_LEN * 8 {
        let mut corrupt = bytes;
        corrupt[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(WalBackedExtent::decode(&corrupt), None, "bit {bit}");
    }
}

/// Bytes 0..40 and 90..100 are in the log file, 40..90 in WAL file 1, and 100..150 in WAL file 2.
fn file_with_extents(disk: &Arc<dyn Disk>) -> (SegmentDataFile, Vec<u8>) {
    disk.create_dir_all(Path::new("/wal")).unwrap();
    disk.create_dir_all(Path::new("/log")).unwrap();
    let options = OpenOptions { create_new: true, write: true, ..OpenOptions::default() };
    let file = SegmentDataFile::open(disk, Path::new("/log"), 0, options).unwrap();
    let expected: Vec<u8> = (0..150).collect();
    for (number, range) in [(1, 40..90), (2, 100..150)] {
        let path = PathBuf::from(format!("/wal/{number}"));
        let wal = disk.open(&path, options).unwrap();
        // In the WAL, the batch starts with different bytes than in the segment.
        wal.write_at(
            &[[0; HEAD_LEN].as_slice(), &expected[range.start + HEAD_LEN..range.end]].concat(),
            1000,
        )
        .unwrap();
        let local = range.start - if number == 1 { 40 } else { 10 }..range.start;
        file.write_at(&expected[local.clone()], local.start as u64).unwrap();
        let head = *expected[range.clone()].first_chunk().unwrap();
        let location = WalBatchLocation { file: number, path: path.clone(), offset: 1000 };
        assert!(file.append_extent(range.start as u64, range.len(), head, &location).unwrap());
        disk.remove(&path).unwrap();
    }
    (file, expected)
}

fn assert_all_ranges_match(file: &SegmentDataFile, expected: &[u8]) {
    assert_eq!(file.len().unwrap(), expected.len() as u64);
    for from in 0..expected.len() {
        for end in from..=expected.len() {
            let mut read = vec![0; end - from];
            file.read_exact_at(&mut read, from as u64).unwrap();
            assert_eq!(read, expected[from..end], "{from}..{end}");
            assert!(file.read_nowait(&mut read, from as u64).unwrap());
        }
    }
    assert_eq!(file.read_at(&mut [0; 5], expected.len() as u64 - 2).unwrap(), 2);
}

#[test]
fn reads_are_identical_before_and_after_copying_from_wal() {
    let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
    let (file, expected) = file_with_extents(&disk);
    assert_all_ranges_match(&file, &expected);
    assert_eq!(file.wal_bytes(), [(1, 50), (2, 50)].into());
    let other = SegmentDataFile::open(&disk, Path::new("/log"), 0, OpenOptions::default()).unwrap();
    file.copy_from_wal(1).unwrap();
    file.copy_from_wal(2).unwrap();
    assert_eq!(
        disk.list(Path::new("/log/00000000000000000000.extents")).unwrap().len(),
        1,
        "only the table should remain"
    );
    for file in
        [file, other, SegmentDataFile::open(&disk, Path::new("/log"), 0, OpenOptions::default()).unwrap()]
    {
        assert_all_ranges_match(&file, &expected);
        assert!(file.wal_bytes().is_empty());
    }
}

#[test]
fn synced_extents_and_truncation_survive_power_failure() {
    for seed in 0..50 {
        let simulated = FaultyDisk::new(seed);
        let disk: Arc<dyn Disk> = Arc::new(simulated.clone());
        let (file, expected) = file_with_extents(&disk);
        // Syncing the log file also syncs the entries of its own directory.
        for dir in ["/wal", "/"] {
            disk.sync_dir(Path::new(dir)).unwrap();
        }
        file.sync_data().unwrap();
        simulated.crash();
        let write = OpenOptions { write: true, ..OpenOptions::default() };
        let file = SegmentDataFile::open(&disk, Path::new("/log"), 0, write).unwrap();
        // The WAL's bytes were not synced here, so only lengths are compared.
        assert_eq!((file.len().unwrap(), file.wal_bytes()), (150, [(1, 50), (2, 50)].into()));
        file.set_len(100).unwrap();
        simulated.crash();
        let file = SegmentDataFile::open(&disk, Path::new("/log"), 0, write).unwrap();
        assert_eq!(file.wal_bytes(), [(1, 50)].into());
        let mut local = [0; 40];
        file.read_exact_at(&mut local, 0).unwrap();
        assert_eq!(local, expected[..40]);
    }
}

/// Appends `bytes` as an extent in the WAL file with this number.
fn append_in_wal(
    disk: &Arc<dyn Disk>,
    file: &SegmentDataFile,
    number: u64,
    position: u64,
    bytes: &[u8],
) -> bool {
    let path = PathBuf::from(format!("/wal/{number}"));
    disk.open(&path, OpenOptions { create: true, write: true, ..OpenOptions::default() })
        .and_then(|wal| wal.write_at(bytes, 0).and_then(|()| wal.sync_data()))
        .unwrap();
    disk.sync_dir(Path::new("/wal")).unwrap();
    let location = WalBatchLocation { file: number, path, offset: 0 };
    file.append_extent(position, bytes.len(), *bytes.first_chunk().unwrap(), &location).unwrap()
}

#[test]
fn extent_with_lost_link_does_not_shadow_later_appends() {
    let mut lost = 0;
    for seed in 0..50 {
        let simulated = FaultyDisk::new(seed);
        let disk: Arc<dyn Disk> = Arc::new(simulated.clone());
        let (file, expected) = file_with_extents(&disk);
        for dir in ["/wal", "/log", "/"] {
            disk.sync_dir(Path::new(dir)).unwrap();
        }
        file.sync_data().unwrap();
        assert!(append_in_wal(&disk, &file, 3, 150, &[3; 30]));
        file.table().unwrap().sync_data().unwrap();
        simulated.crash();
        let write = OpenOptions { write: true, ..OpenOptions::default() };
        let file = SegmentDataFile::open(&disk, Path::new("/log"), 0, write).unwrap();
        lost += usize::from(file.len().unwrap() == 150);
        file.set_len(150).unwrap();
        // The WAL wrote the batch again, to a different file.
        assert!(append_in_wal(&disk, &file, 4, 150, &[3; 30]));
        let mut read = [0; 30];
        file.read_exact_at(&mut read, 150).unwrap();
        assert_eq!(read, [3; 30], "seed {seed}");
        assert_eq!(expected.len(), 150);
    }
    assert!(lost > 0, "at least one seed should lose the link");
}

#[test]
fn copied_wal_file_accepts_no_new_extents() {
    let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
    let (file, _) = file_with_extents(&disk);
    assert!(append_in_wal(&disk, &file, 3, 150, &[3; 30]));
    file.copy_from_wal(3).unwrap();
    assert!(
        !append_in_wal(&disk, &file, 3, 180, &[4; 30]),
        "the extent should be rejected because it would be lost with the link"
    );
    file.write_at(&[4; 30], 180).unwrap();
    assert!(append_in_wal(&disk, &file, 4, 210, &[5; 30]));
    let mut read = [0; 90];
    file.read_exact_at(&mut read, 150).unwrap();
    assert_eq!(read, *[[3; 30], [4; 30], [5; 30]].as_flattened());
}

#[test]
fn write_that_overlaps_a_sync_is_covered_by_the_next_sync() {
    let simulated = FaultyDisk::new(1);
    let (file, _) = file_with_extents(&(Arc::new(simulated.clone()) as Arc<dyn Disk>));
    let (file, syncs) = (Arc::new(file), Arc::new(Mutex::new(0)));
    let (hook_file, hook_syncs) = (Arc::downgrade(&file), syncs.clone());
    simulated.set_hook(move |op| {
        match op.kind {
            // This is the first step of a sync that overtakes the write.
            OpKind::Write => hook_file.upgrade().unwrap().lock().pending_sync = UnsyncedFiles::default(),
            OpKind::Sync => *hook_syncs.lock().unwrap() += 1,
            _ => {}
        }
        FaultAction::Proceed
    });
    file.write_at(b"late", 150).unwrap();
    file.sync_data().unwrap();
    assert_eq!(*syncs.lock().unwrap(), 1);
}

#[test]
fn copy_on_full_disk_keeps_the_wal_link() {
    let simulated = FaultyDisk::new(1);
    let disk: Arc<dyn Disk> = Arc::new(simulated.clone());
    let (file, expected) = file_with_extents(&disk);
    simulated.set_hook(|op| match op.kind {
        OpKind::Write => FaultAction::Full,
        _ => FaultAction::Proceed,
    });
    assert!(!file.copy_from_wal(1).unwrap());
    assert_all_ranges_match(&file, &expected);
    simulated.clear_hook();
    let file = SegmentDataFile::open(
        &disk,
        Path::new("/log"),
        0,
        OpenOptions { write: true, ..OpenOptions::default() },
    );
    let file = file.unwrap();
    assert_eq!(file.wal_bytes(), [(1, 50), (2, 50)].into());
    assert!(file.copy_from_wal(1).unwrap());
    assert_eq!(file.wal_bytes(), [(2, 50)].into());
    assert_all_ranges_match(&file, &expected);
}
