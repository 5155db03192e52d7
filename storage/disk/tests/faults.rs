//! Tests fault injection in the simulated disk: crashes, failed operations and a full filesystem.

#![expect(clippy::unwrap_used, reason = "a failed step should fail the test")]

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use disk::faulty::{FaultAction, FaultyDisk, OpKind};
use disk::framed_file::{read_framed, write_framed};
use disk::{AlignedBuf, DIRECT_ALIGN, Disk, DiskError, DiskFile, OpenOptions, create_dir_durably};

const CREATE: OpenOptions = OpenOptions {
    create: true,
    create_new: false,
    write: true,
    direct: false,
    long_lived: false,
    without_read_ahead: false,
};

fn disk(seed: u64) -> FaultyDisk {
    let disk = FaultyDisk::new(seed);
    disk.create_dir_all(Path::new("/d")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    disk
}

fn open(disk: &FaultyDisk, name: &str) -> Arc<dyn DiskFile> {
    disk.open(&Path::new("/d").join(name), CREATE).unwrap()
}

fn content(disk: &FaultyDisk, name: &str) -> Vec<u8> {
    let file = disk.open(&Path::new("/d").join(name), OpenOptions::default()).unwrap();
    let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

#[test]
fn synced_data_in_synced_directory_survives_every_crash() {
    for seed in 0..200 {
        let disk = disk(seed);
        let file = open(&disk, "a");
        file.write_at(&[7; 5000], 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();
        file.write_at(&[9; 5000], 5000).unwrap();
        disk.crash();
        let bytes = content(&disk, "a");
        assert!(bytes.len() >= 5000 && bytes[..5000].iter().all(|&byte| byte == 7), "seed {seed}");
        assert!(bytes[5000..].iter().all(|&byte| byte == 9 || byte == 0), "seed {seed}");
    }
}

#[test]
fn unsynced_sectors_and_lengths_are_kept_lost_or_torn() {
    let (mut kept, mut lost, mut torn, mut lengths) = (false, false, false, BTreeSet::new());
    for seed in 0..300 {
        let disk = disk(seed);
        let file = open(&disk, "a");
        file.write_at(&[1; 4096], 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();
        file.write_at(&[2; 4096], 0).unwrap();
        file.write_at(&[3; 100], 6000).unwrap();
        disk.crash();
        let bytes = content(&disk, "a");
        lengths.insert(bytes.len());
        for sector in bytes[..4096].chunks(512) {
            match sector.iter().filter(|&&byte| byte == 2).count() {
                0 => lost = true,
                512 => kept = true,
                _ => torn = true,
            }
            assert!(sector.iter().all(|&byte| byte == 1 || byte == 2));
        }
    }
    assert!(kept && lost && torn);
    assert!(lengths.contains(&4096) && lengths.contains(&6100) && lengths.len() > 2, "{lengths:?}");
}

#[test]
fn unsynced_directory_changes_are_kept_or_lost() {
    let (mut created, mut renamed, mut removed) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for seed in 0..100 {
        let disk = disk(seed);
        for name in ["old", "gone"] {
            open(&disk, name).sync_data().unwrap();
        }
        disk.sync_dir(Path::new("/d")).unwrap();
        open(&disk, "new");
        disk.rename(Path::new("/d/old"), Path::new("/d/moved")).unwrap();
        disk.remove(Path::new("/d/gone")).unwrap();
        disk.crash();
        created.insert(disk.exists(Path::new("/d/new")));
        renamed.insert(disk.exists(Path::new("/d/moved")));
        // A rename is atomic: exactly one of the two paths exists.
        assert_ne!(disk.exists(Path::new("/d/moved")), disk.exists(Path::new("/d/old")));
        removed.insert(disk.exists(Path::new("/d/gone")));
    }
    assert!([created, renamed, removed].iter().all(|seen| seen.len() == 2));
}

#[test]
fn durably_removed_directory_frees_its_files_permanently() {
    for seed in 0..20 {
        let disk = disk(seed);
        let (parent, directory) = (Path::new("/d"), Path::new("/d/sub"));
        disk.create_dir_all(directory).unwrap();
        open(&disk, "sub/synced").write_at(&[1; 5000], 0).unwrap();
        disk.sync_dir(directory).unwrap();
        disk.sync_dir(parent).unwrap();
        open(&disk, "sub/unsynced").write_at(&[2; 5000], 0).unwrap();
        disk.remove_dir_all(directory).unwrap();
        assert!(disk.bytes_used() > 0, "the files should be kept while a crash can still undo the removal");
        disk.sync_dir(parent).unwrap();
        assert_eq!(disk.bytes_used(), 0);
        disk.create_dir_all(directory).unwrap();
        disk.sync_dir(parent).unwrap();
        disk.crash();
        assert!(disk.list(directory).unwrap().is_empty(), "seed {seed}");
    }
}

#[test]
fn crash_is_deterministic_for_a_seed() {
    let run = |seed| {
        let disk = disk(seed);
        let file = open(&disk, "a");
        disk.sync_dir(Path::new("/d")).unwrap();
        file.write_at(&(0..=255).cycle().take(20_000).collect::<Vec<u8>>(), 0).unwrap();
        disk.crash();
        content(&disk, "a")
    };
    assert_eq!(run(5), run(5));
    assert!((0..20).map(run).collect::<BTreeSet<_>>().len() > 5);
}

#[test]
fn failed_sync_loses_data_even_if_retry_succeeds() {
    let disk = disk(1);
    let file = open(&disk, "a");
    disk.sync_dir(Path::new("/d")).unwrap();
    file.write_at(b"lost", 0).unwrap();
    disk.fail_sync(1);
    assert!(matches!(file.sync_data(), Err(DiskError::Io { .. })));
    file.sync_data().unwrap();
    disk.crash();
    assert!(content(&disk, "a").iter().all(|&byte| byte == 0));
}

#[test]
fn scheduled_sync_failure_applies_only_under_its_directory() {
    let disk = disk(1);
    let file = open(&disk, "a");
    disk.fail_sync_under(Path::new("/e"), 1);
    file.sync_data().unwrap();
    disk.fail_sync_under(Path::new("/d"), 2);
    file.sync_data().unwrap();
    assert!(matches!(file.sync_data(), Err(DiskError::Io { .. })));
}

#[test]
fn kill_invalidates_handles_and_locks() {
    let disk = disk(1);
    let file = open(&disk, "a");
    file.write_at(b"cached", 0).unwrap();
    let old_lock = disk.lock(Path::new("/d/LOCK")).unwrap();
    disk.kill();
    assert!(file.write_at(b"x", 0).is_err() && file.sync_data().is_err());
    let new_lock = disk.lock(Path::new("/d/LOCK")).unwrap();
    drop(old_lock);
    assert!(matches!(disk.lock(Path::new("/d/LOCK")), Err(DiskError::Locked { .. })));
    drop(new_lock);
    // The page cache survives the process.
    assert_eq!(content(&disk, "a"), b"cached");
}

#[test]
fn framed_write_is_atomic_under_power_failure() {
    let path = Path::new("/d/state");
    let mut seen = BTreeSet::new();
    for fail_at in 1..8 {
        for seed in 0..40 {
            let disk = disk(seed);
            write_framed(&disk, path, *b"ALTRTEST", 1, &[1; 3000]).unwrap();
            disk.power_off_at(fail_at);
            let written = write_framed(&disk, path, *b"ALTRTEST", 2, &[2; 2000]);
            disk.crash();
            let (version, payload) = read_framed(&disk, path, *b"ALTRTEST").unwrap();
            assert_eq!(payload, if version == 1 { vec![1; 3000] } else { vec![2; 2000] });
            assert!(written.is_err() || version == 2, "a durable write was lost");
            seen.insert((written.is_ok(), version));
        }
    }
    assert_eq!(seen, BTreeSet::from([(false, 1), (false, 2), (true, 2)]));
}

#[test]
fn full_disk_rejects_writes_until_space_is_freed() {
    let disk = disk(1);
    disk.set_capacity(3 * 4096);
    let file = open(&disk, "a");
    file.write_at(&[1; 2 * 4096], 0).unwrap();
    assert!(matches!(file.write_at(&[1; 2 * 4096], 2 * 4096), Err(DiskError::Full { .. })));
    assert_eq!(disk.space(Path::new("/d")).unwrap().free, 4096);
    disk.remove(Path::new("/d/a")).unwrap();
    disk.sync_dir(Path::new("/d")).unwrap();
    open(&disk, "b").write_at(&[1; 3 * 4096], 0).unwrap();
}

#[test]
fn scheduled_faults_and_hooks_fail_the_targeted_operation() {
    let disk = disk(1);
    let file = open(&disk, "a");
    disk.fail_write(2);
    file.write_at(b"1", 0).unwrap();
    assert!(file.write_at(b"2", 0).is_err());
    file.write_at(b"3", 0).unwrap();
    disk.fail_read(1);
    assert!(file.read_at(&mut [0], 0).is_err());
    file.read_at(&mut [0], 0).unwrap();
    disk.set_cold_cache(true);
    assert!(!file.read_nowait(&mut [0], 0).unwrap());
    disk.set_hook(|op| match op.kind {
        OpKind::Rename => FaultAction::Fail,
        OpKind::Write => FaultAction::Full,
        OpKind::Remove => FaultAction::PowerOff,
        _ => FaultAction::Proceed,
    });
    assert!(disk.rename(Path::new("/d/a"), Path::new("/d/b")).is_err());
    assert!(matches!(file.write_at(b"4", 0), Err(DiskError::Full { .. })));
    assert!(disk.remove(Path::new("/d/a")).is_err());
    disk.clear_hook();
    assert!(file.sync_data().is_err(), "the sync should fail while the power is off");
    disk.crash();
    open(&disk, "a").sync_data().unwrap();
}

#[test]
fn misaligned_direct_io_is_rejected() {
    let disk = disk(1);
    let direct = OpenOptions { direct: true, ..CREATE };
    let file = disk.open(Path::new("/d/a"), direct).unwrap();
    let block = AlignedBuf::zeroed(2 * DIRECT_ALIGN);
    file.write_at(block.as_slice(), 0).unwrap();
    assert!(file.write_at(&block.as_slice()[..512], 0).is_err());
    assert!(file.write_at(&block.as_slice()[1..=DIRECT_ALIGN], 0).is_err());
    assert!(file.write_at(block.as_slice(), 512).is_err());
    disk.set_direct_io_unsupported(true);
    assert!(matches!(disk.open(Path::new("/d/a"), direct), Err(DiskError::DirectIoUnsupported { .. })));
}

#[test]
fn disk_without_crashes_stores_only_current_content() {
    let disk = FaultyDisk::without_crashes();
    let file = disk.open(Path::new("a"), CREATE).unwrap();
    for round in 0..50 {
        file.write_at(&[round; 40_960], 0).unwrap();
        file.sync_data().unwrap();
    }
    assert_eq!(disk.bytes_used(), 40_960);
    file.set_len(4096).unwrap();
    assert_eq!(disk.bytes_used(), 4096);
    drop(file);
    disk.remove(Path::new("a")).unwrap();
    assert_eq!(disk.bytes_used(), 0);
}

#[test]
fn durably_created_directory_keeps_synced_files() {
    let path = Path::new("/var/lib/altair");
    for seed in 0..50 {
        let disk = FaultyDisk::new(seed);
        // For half of the seeds, an earlier process created the directories and died before syncing them.
        if seed % 2 == 0 {
            disk.create_dir_all(path).unwrap();
            disk.kill();
        }
        create_dir_durably(&disk, path, 3).unwrap();
        let file = disk.open(&path.join("a"), CREATE).unwrap();
        file.write_at(b"kept", 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir(path).unwrap();
        disk.crash();
        assert!(disk.exists(&path.join("a")), "seed {seed}");
    }
}

#[test]
fn page_of_failed_sync_is_lost_unless_rewritten() {
    for (rewrite, expected) in [(false, 0), (true, 7)] {
        let disk = disk(1);
        let file = open(&disk, "a");
        file.write_at(&[0; 1024], 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();
        file.write_at(&[7; 1024], 0).unwrap();
        disk.fail_sync(1);
        file.sync_data().unwrap_err();
        if rewrite {
            // Writing one sector dirties the page, and a sync writes the entire page.
            file.write_at(&[7; 512], 0).unwrap();
        }
        file.sync_data().unwrap();
        disk.crash();
        assert_eq!(content(&disk, "a"), [expected; 1024]);
    }
}
