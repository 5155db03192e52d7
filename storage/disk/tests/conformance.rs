//! A conformance suite that runs against every `Disk` implementation: the simulated disk must behave like the
//! operating system's.

#[macro_use]
mod suite;

use std::path::Path;

use disk::Disk;
use disk::faulty::FaultyDisk;
use disk::framed_file::write_framed;
use suite::TestDir;

conformance_tests!(os, TestDir::os());
conformance_tests!(faulty, TestDir::simulated(FaultyDisk::new(1)));
conformance_tests!(quiet, TestDir::simulated(FaultyDisk::without_crashes()));

#[test]
fn relative_paths_work_on_the_simulated_disk() {
    let disk = FaultyDisk::without_crashes();
    disk.create_dir_all(Path::new("data/wal")).unwrap();
    write_framed(&disk, Path::new("data/x"), *b"ALTRTEST", 1, b"x").unwrap();
    write_framed(&disk, Path::new("x"), *b"ALTRTEST", 1, b"x").unwrap();
    assert_eq!(disk.list(Path::new("data")).unwrap().len(), 2);
}
