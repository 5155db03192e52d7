//! The behavior that every `Disk` implementation must have. The `encryption` crate runs this suite too.

#![expect(clippy::unwrap_used, reason = "a failed step should fail the test")]

use std::path::PathBuf;
use std::sync::Arc;

use disk::faulty::FaultyDisk;
use disk::framed_file::{FramedFileError, read_framed, write_framed};
use disk::{AlignedBuf, DIRECT_ALIGN, Disk, DiskError, DiskFile, OpenOptions, OsDisk};

/// A directory that exists for the duration of a test.
pub(crate) struct TestDir {
    pub(crate) disk: Arc<dyn Disk>,
    root: PathBuf,
    _temporary: Option<tempfile::TempDir>,
}

impl TestDir {
    pub(crate) fn os() -> Self {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().to_path_buf();
        Self { disk: Arc::new(OsDisk::new()), root, _temporary: Some(temporary) }
    }

    pub(crate) fn simulated(disk: FaultyDisk) -> Self {
        let root = PathBuf::from("/data/broker-1");
        disk.create_dir_all(&root).unwrap();
        Self { disk: Arc::new(disk), root, _temporary: None }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    fn create(&self, name: &str) -> Arc<dyn DiskFile> {
        let options = OpenOptions { create_new: true, write: true, ..OpenOptions::default() };
        self.disk.open(&self.path(name), options).unwrap()
    }
}

/// Defines a module that runs every test of the suite in the `TestDir` that the expression creates.
macro_rules! conformance_tests {
    ($module:ident, $dir:expr) => {
        conformance_tests! {
            @tests $module, $dir,
            written_bytes_are_read_back,
            reads_stop_at_end_of_file,
            nonblocking_read_past_the_end_would_block,
            vectored_writes_are_contiguous,
            gaps_and_growth_read_as_zeros,
            truncation_discards_data,
            zeroed_ranges_are_zero,
            holes_read_as_zeros_and_keep_the_other_bytes,
            preallocation_adds_zeros_and_keeps_existing_data,
            open_respects_options,
            rename_and_remove_update_directory_entries,
            unlinked_file_stays_readable_while_open,
            hard_link_keeps_file_alive,
            listing_is_sorted_and_not_recursive,
            remove_dir_all_is_recursive_and_idempotent,
            hard_link_probe_leaves_no_files,
            lock_is_exclusive,
            space_is_reported,
            direct_io_accepts_aligned_blocks,
            framed_files_are_replaced_atomically,
            corrupt_framed_file_is_rejected,
        }
    };
    (@tests $module:ident, $dir:expr, $($test:ident,)*) => {
        mod $module {
            use super::*;
            $(#[test] fn $test() { suite::$test(&$dir); })*
        }
    };
}

pub(crate) fn written_bytes_are_read_back(dir: &TestDir) {
    let file = dir.create("a");
    let bytes: Vec<u8> = (0..20_000_u32).flat_map(u32::to_le_bytes).collect();
    file.write_at(&bytes, 3).unwrap();
    file.start_writeback(3, bytes.len() as u64).unwrap();
    file.start_writeback(0, 0).unwrap();
    file.release_cache(3, bytes.len() as u64).unwrap();
    file.sync_data().unwrap();
    let mut read = vec![0; bytes.len()];
    file.read_exact_at(&mut read, 3).unwrap();
    assert_eq!(read, bytes);
    assert_eq!(file.len().unwrap(), 3 + bytes.len() as u64);
    let mut cached = vec![0; bytes.len()];
    // Not every filesystem supports non-blocking reads. If this one does, the data must be correct.
    if file.read_nowait(&mut cached, 3).unwrap() {
        assert_eq!(cached, bytes);
    }
}

pub(crate) fn nonblocking_read_past_the_end_would_block(dir: &TestDir) {
    // Some kernels report end-of-file for uncached pages, so only a blocking read can reliably detect the
    // end.
    let file = dir.create("a");
    file.write_at(b"abcdef", 0).unwrap();
    for offset in [0, 3, 6, 600] {
        assert!(!file.read_nowait(&mut [0; 10], offset).unwrap());
    }
}

pub(crate) fn reads_stop_at_end_of_file(dir: &TestDir) {
    let file = dir.create("a");
    assert!(file.is_empty().unwrap());
    file.write_at(b"abcdef", 0).unwrap();
    let mut buf = [0; 10];
    assert_eq!(file.read_at(&mut buf, 4).unwrap(), 2);
    assert_eq!(&buf[..2], b"ef");
    assert_eq!(file.read_at(&mut buf, 6).unwrap(), 0);
    assert_eq!(file.read_at(&mut buf, 600).unwrap(), 0);
    match file.read_exact_at(&mut buf, 4) {
        Err(DiskError::ShortRead { offset: 4, requested: 10, len: 6, .. }) => {}
        other => panic!("{other:?}"),
    }
}

pub(crate) fn vectored_writes_are_contiguous(dir: &TestDir) {
    // More buffers than one system call accepts, with empty ones among them.
    let file = dir.create("a");
    let chunks: Vec<Vec<u8>> = (0..3000_usize).map(|i| vec![u8::try_from(i % 251).unwrap(); i % 7]).collect();
    let mut slices: Vec<&[u8]> = chunks.iter().map(Vec::as_slice).collect();
    slices.push(b"");
    file.write_vectored_at(&slices, 11).unwrap();
    file.write_vectored_at(&[], 0).unwrap();
    file.write_vectored_at(&[b"", b""], 0).unwrap();
    let expected = chunks.concat();
    let mut read = vec![0; expected.len()];
    file.read_exact_at(&mut read, 11).unwrap();
    assert_eq!(read, expected);
    assert_eq!(file.len().unwrap(), 11 + expected.len() as u64);
}

pub(crate) fn gaps_and_growth_read_as_zeros(dir: &TestDir) {
    let file = dir.create("a");
    file.write_at(b"x", 10_000).unwrap();
    file.set_len(30_000).unwrap();
    let mut read = vec![1; 30_000];
    file.read_exact_at(&mut read, 0).unwrap();
    assert_eq!(read.iter().filter(|&&byte| byte != 0).count(), 1);
    assert_eq!(read[10_000], b'x');
}

pub(crate) fn truncation_discards_data(dir: &TestDir) {
    let file = dir.create("a");
    file.write_at(&[7; 9000], 0).unwrap();
    file.set_len(5000).unwrap();
    file.set_len(9000).unwrap();
    let mut read = vec![1; 9000];
    file.read_exact_at(&mut read, 0).unwrap();
    assert!(read[..5000].iter().all(|&byte| byte == 7));
    assert!(read[5000..].iter().all(|&byte| byte == 0));
}

pub(crate) fn holes_read_as_zeros_and_keep_the_other_bytes(dir: &TestDir) {
    let (file, mut expected) = (dir.create("a"), vec![7; 20_000]);
    file.write_at(&expected, 0).unwrap();
    for hole in [1_008..13_008, 15_008..15_040, 19_008..30_000] {
        file.punch_hole(hole.start as u64, hole.len() as u64).unwrap();
        expected[hole.start..hole.end.min(20_000)].fill(0);
    }
    // An encrypted file may keep the ends of this hole.
    file.punch_hole(16_001, 100).unwrap();
    let mut read = vec![1; 20_001];
    assert_eq!(file.read_at(&mut read, 0).unwrap(), 20_000);
    assert_eq!((&read[..16_001], &read[16_101..20_000]), (&expected[..16_001], &expected[16_101..]));
    assert_eq!(read[16_016..16_096], [0; 80]);
}

pub(crate) fn zeroed_ranges_are_zero(dir: &TestDir) {
    let file = dir.create("a");
    file.write_at(&[7; 100], 0).unwrap();
    file.zero_range(50, 200_000).unwrap();
    file.zero_range(0, 0).unwrap();
    assert_eq!(file.len().unwrap(), 200_050);
    let mut read = vec![1; 200_050];
    file.read_exact_at(&mut read, 0).unwrap();
    assert!(read[..50].iter().all(|&byte| byte == 7));
    assert!(read[50..].iter().all(|&byte| byte == 0));
}

pub(crate) fn preallocation_adds_zeros_and_keeps_existing_data(dir: &TestDir) {
    let file = dir.create("a");
    file.write_at(&[7; 100], 0).unwrap();
    file.preallocate(200_000).unwrap();
    file.preallocate(50).unwrap();
    assert_eq!(file.len().unwrap(), 200_000);
    let mut read = vec![1; 200_000];
    file.read_exact_at(&mut read, 0).unwrap();
    assert!(read[..100].iter().all(|&byte| byte == 7));
    assert!(read[100..].iter().all(|&byte| byte == 0));
}

pub(crate) fn open_respects_options(dir: &TestDir) {
    let (disk, path) = (&dir.disk, dir.path("a"));
    let missing = disk.open(&path, OpenOptions::default());
    assert!(matches!(missing, Err(DiskError::NotFound { .. })), "{missing:?}");
    let write = OpenOptions { write: true, ..OpenOptions::default() };
    assert!(matches!(disk.open(&path, write), Err(DiskError::NotFound { .. })));
    let create = OpenOptions { create: true, ..write };
    disk.open(&path, create).unwrap().write_at(b"abc", 0).unwrap();
    // `create` opens an existing file without truncating it.
    assert_eq!(disk.open(&path, create).unwrap().len().unwrap(), 3);
    let create_new = OpenOptions { create_new: true, ..write };
    assert!(matches!(disk.open(&path, create_new), Err(DiskError::AlreadyExists { .. })));
    let read_only = disk.open(&path, OpenOptions::default()).unwrap();
    assert!(matches!(read_only.write_at(b"x", 0), Err(DiskError::Io { .. })));
    assert_eq!(read_only.path(), path);
    let orphan = disk.open(&dir.path("no-such-directory/a"), create);
    assert!(matches!(orphan, Err(DiskError::NotFound { .. })), "{orphan:?}");
}

pub(crate) fn rename_and_remove_update_directory_entries(dir: &TestDir) {
    let (disk, a, b) = (&dir.disk, dir.path("a"), dir.path("b"));
    dir.create("a").write_at(b"new", 0).unwrap();
    dir.create("b").write_at(b"older", 0).unwrap();
    disk.rename(&a, &b).unwrap();
    disk.sync_dir(&dir.root).unwrap();
    assert!(!disk.exists(&a) && disk.exists(&b));
    assert_eq!(disk.open(&b, OpenOptions::default()).unwrap().len().unwrap(), 3);
    assert!(matches!(disk.rename(&a, &b), Err(DiskError::NotFound { .. })));
    disk.remove(&b).unwrap();
    assert!(matches!(disk.remove(&b), Err(DiskError::NotFound { .. })));
    assert!(!disk.exists(&b));
    disk.create_dir_all(&dir.path("old/deep")).unwrap();
    disk.rename(&dir.path("old"), &dir.path("new")).unwrap();
    assert!(disk.exists(&dir.path("new/deep")) && !disk.exists(&dir.path("old")));
}

pub(crate) fn hard_link_keeps_file_alive(dir: &TestDir) {
    let (disk, a, b) = (&dir.disk, dir.path("a"), dir.path("b"));
    let file = dir.create("a");
    file.write_at(b"abc", 0).unwrap();
    disk.hard_link(&a, &b).unwrap();
    assert_eq!((disk.link_count(&a).unwrap(), disk.link_count(&b).unwrap()), (2, 2));
    dir.create("other");
    assert_eq!(disk.file_id(&a).unwrap(), disk.file_id(&b).unwrap());
    assert_ne!(disk.file_id(&a).unwrap(), disk.file_id(&dir.path("other")).unwrap());
    assert!(matches!(disk.hard_link(&a, &b), Err(DiskError::AlreadyExists { .. })));
    disk.remove(&a).unwrap();
    assert_eq!(disk.link_count(&b).unwrap(), 1);
    file.write_at(b"x", 1).unwrap();
    let mut read = [0; 3];
    disk.open(&b, OpenOptions::default()).unwrap().read_exact_at(&mut read, 0).unwrap();
    assert_eq!(&read, b"axc");
    assert!(matches!(disk.hard_link(&a, &dir.path("c")), Err(DiskError::NotFound { .. })));
    assert!(matches!(disk.link_count(&a), Err(DiskError::NotFound { .. })));
}

pub(crate) fn unlinked_file_stays_readable_while_open(dir: &TestDir) {
    let file = dir.create("a");
    file.write_at(b"abc", 0).unwrap();
    dir.disk.remove(&dir.path("a")).unwrap();
    dir.disk.sync_dir(&dir.root).unwrap();
    let mut read = [0; 3];
    file.read_exact_at(&mut read, 0).unwrap();
    assert_eq!(&read, b"abc");
}

pub(crate) fn listing_is_sorted_and_not_recursive(dir: &TestDir) {
    let disk = &dir.disk;
    disk.create_dir_all(&dir.path("m/inner")).unwrap();
    disk.create_dir_all(&dir.path("m/inner")).unwrap();
    dir.create("z").write_at(b"12", 0).unwrap();
    dir.create("a");
    let entries = disk.list(&dir.root).unwrap();
    let summary: Vec<_> =
        entries.iter().map(|entry| (entry.name.as_str(), entry.is_dir, entry.len)).collect();
    assert_eq!(summary, [("a", false, 0), ("m", true, 0), ("z", false, 2)]);
    assert!(matches!(disk.list(&dir.path("nothing")), Err(DiskError::NotFound { .. })));
    assert!(matches!(disk.sync_dir(&dir.path("nothing")), Err(DiskError::NotFound { .. })));
}

pub(crate) fn remove_dir_all_is_recursive_and_idempotent(dir: &TestDir) {
    let disk = &dir.disk;
    disk.create_dir_all(&dir.path("m/inner")).unwrap();
    dir.create("m/inner/a");
    dir.create("m-sibling");
    disk.remove_dir_all(&dir.path("m")).unwrap();
    disk.remove_dir_all(&dir.path("m")).unwrap();
    let names: Vec<_> = disk.list(&dir.root).unwrap().into_iter().map(|entry| entry.name).collect();
    assert_eq!(names, ["m-sibling"]);
}

pub(crate) fn hard_link_probe_leaves_no_files(dir: &TestDir) {
    dir.create("links-2.tmp");
    assert!(disk::supports_links_and_holes(&*dir.disk, &dir.root).unwrap());
    assert!(dir.disk.list(&dir.root).unwrap().is_empty());
}

pub(crate) fn lock_is_exclusive(dir: &TestDir) {
    let path = dir.path("LOCK");
    let guard = dir.disk.lock(&path).unwrap();
    assert!(matches!(dir.disk.lock(&path), Err(DiskError::Locked { .. })));
    drop(guard);
    drop(dir.disk.lock(&path).unwrap());
    assert!(dir.disk.exists(&path));
}

pub(crate) fn space_is_reported(dir: &TestDir) {
    let space = dir.disk.space(&dir.root).unwrap();
    assert!(space.free > 0 && space.free <= space.total, "{space:?}");
}

pub(crate) fn direct_io_accepts_aligned_blocks(dir: &TestDir) {
    let options = OpenOptions { create: true, write: true, direct: true, ..OpenOptions::default() };
    let path = dir.path("direct");
    let mut block = AlignedBuf::with_capacity(DIRECT_ALIGN);
    block.extend_from_slice(b"block");
    block.pad_to(DIRECT_ALIGN);
    // A filesystem may reject direct I/O at open or at the first write. The error is the same in both cases.
    let written = dir.disk.open(&path, options).and_then(|file| {
        file.write_at(block.as_slice(), DIRECT_ALIGN as u64)?;
        Ok(file)
    });
    let file = match written {
        Ok(file) => file,
        Err(DiskError::DirectIoUnsupported { .. }) => return,
        Err(other) => panic!("{other:?}"),
    };
    file.zero_range(0, DIRECT_ALIGN as u64).unwrap();
    file.sync_data().unwrap();
    let mut read = AlignedBuf::zeroed(4 * DIRECT_ALIGN);
    assert_eq!(file.read_at(read.as_mut_slice(), 0).unwrap(), 2 * DIRECT_ALIGN);
    assert!(read.as_slice()[..DIRECT_ALIGN].iter().all(|&byte| byte == 0));
    assert_eq!(&read.as_slice()[DIRECT_ALIGN..2 * DIRECT_ALIGN], block.as_slice());
}

pub(crate) fn framed_files_are_replaced_atomically(dir: &TestDir) {
    let (disk, path) = (dir.disk.as_ref(), dir.path("state"));
    assert!(matches!(read_framed(disk, &path, *b"ALTRTEST"), Err(FramedFileError::Missing { .. })));
    write_framed(disk, &path, *b"ALTRTEST", 1, &[9; 10_000]).unwrap();
    write_framed(disk, &path, *b"ALTRTEST", 2, b"short").unwrap();
    assert_eq!(read_framed(disk, &path, *b"ALTRTEST").unwrap(), (2, b"short".to_vec()));
    assert_eq!(disk.list(&dir.root).unwrap().len(), 1, "the temporary file should have been removed");
}

pub(crate) fn corrupt_framed_file_is_rejected(dir: &TestDir) {
    let (disk, path) = (dir.disk.as_ref(), dir.path("state"));
    write_framed(disk, &path, *b"ALTRTEST", 1, b"payload").unwrap();
    assert!(matches!(read_framed(disk, &path, *b"ALTRELSE"), Err(FramedFileError::Corrupt { .. })));
    let write = OpenOptions { write: true, ..OpenOptions::default() };
    disk.open(&path, write).unwrap().write_at(b"q", 26).unwrap();
    assert!(matches!(read_framed(disk, &path, *b"ALTRTEST"), Err(FramedFileError::Corrupt { .. })));
}
