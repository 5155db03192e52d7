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

fn open(disk: &Arc<dyn Disk>, options: OpenOptions) -> SegmentDataFile {
    SegmentDataFile::open(disk, &Arc::default(), Path::new("/log"), 0, options).unwrap()
}

fn link_and_append(file: &SegmentDataFile, position: u64, bytes: &[u8], location: &WalBatchLocation) -> bool {
    let (position, len) = (u32::try_from(position).unwrap(), u32::try_from(bytes.len()).unwrap());
    let head = *bytes.first_chunk().unwrap();
    let extent = WalBackedExtent { position, len, file: location.file, offset: location.offset, head };
    file.link_wal_file(location.file, &location.path).unwrap() && file.append_extent(extent).is_ok()
}

/// Bytes 0..40 and 90..100 are in the log file, 40..90 in WAL file 1, and 100..150 in WAL file 2.
fn file_with_extents(disk: &Arc<dyn Disk>) -> (SegmentDataFile, Vec<u8>) {
    disk.create_dir_all(Path::new("/wal")).unwrap();
    disk.create_dir_all(Path::new("/log")).unwrap();
    let options = OpenOptions { create_new: true, write: true, ..OpenOptions::default() };
    let file = open(disk, options);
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
        let location = WalBatchLocation { file: number, path: path.clone(), offset: 1000 };
        assert!(link_and_append(&file, range.start as u64, &expected[range], &location));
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
fn reader_with_open_links_does_not_see_the_holes_after_a_copy() {
    let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
    let (file, expected) = file_with_extents(&disk);
    assert_all_ranges_match(&file, &expected);
    let write = OpenOptions { write: true, ..OpenOptions::default() };
    open(&disk, write).local_file().write_at(&expected, 0).unwrap();
    let links = [1, 2].map(|number| extent_table::link_path(&file.dir, number));
    let wal_files = links.each_ref().map(|link| disk.open(link, write).unwrap());
    links.iter().for_each(|link| disk.remove(link).unwrap());
    file.open_links.invalidate();
    wal_files.iter().for_each(|wal_file| wal_file.punch_hole(0, 2000).unwrap());
    assert_all_ranges_match(&file, &expected);
    assert_all_ranges_match(&open(&disk, OpenOptions::default()), &expected);
}

#[test]
fn table_grows_at_its_end_after_extents_were_forgotten() {
    let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new(1));
    let (file, _) = file_with_extents(&disk);
    file.forget_links([1]);
    assert!(append_in_wal(&disk, &file, 3, 150, &[3; 30]));
    file.set_len(180).unwrap();
    let files =
        |file: &SegmentDataFile| Vec::from_iter(file.extents_and_links().0.iter().map(|extent| extent.file));
    assert_eq!((files(&file), files(&open(&disk, OpenOptions::default()))), (vec![2, 3], vec![1, 2, 3]));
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
        let file = open(&disk, write);
        // The WAL's bytes were not synced here, so only lengths are compared.
        assert_eq!((file.len().unwrap(), file.extents_and_links().1), (150, [1, 2].into()));
        file.set_len(100).unwrap();
        simulated.crash();
        let file = open(&disk, write);
        assert_eq!(file.extents_and_links().0.len(), 1);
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
    link_and_append(file, position, bytes, &location)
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
        let file = open(&disk, write);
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
