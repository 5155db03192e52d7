//! Tests behaviour near the file descriptor limit. This is a separate test binary because the limit applies
//! to the entire process.

use disk::{Disk, DiskError, OpenOptions, OsDisk};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[test]
fn long_lived_files_leave_descriptor_headroom() {
    let temp_dir = tempfile::tempdir().unwrap();
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: Some(64), maximum }).unwrap();
    let open = |number: usize, long_lived| {
        let options = OpenOptions { create: true, write: true, long_lived, ..OpenOptions::default() };
        OsDisk::new().open(&temp_dir.path().join(number.to_string()), options)
    };
    let mut open_files = Vec::new();
    let rejection = loop {
        match open(open_files.len(), true) {
            Ok(file) => open_files.push(file),
            Err(error) => break error,
        }
    };
    assert!((30..=48).contains(&open_files.len()), "{} long-lived files", open_files.len());
    assert!(
        rejection.is_resource_exhausted() && rejection.to_string().contains("the limit is 64"),
        "{rejection}"
    );
    assert!(
        !temp_dir.path().join(open_files.len().to_string()).exists(),
        "a rejected open should not create the file"
    );
    // Short-lived files and connections still get a descriptor.
    for number in 0..10 {
        open_files.push(open(100 + number, false).unwrap());
    }
    let rejection =
        (200..).find_map(|number| open(number, false).map(|file| open_files.push(file)).err()).unwrap();
    assert!(matches!(rejection, DiskError::TooManyOpenFiles { limit: 64, .. }), "{rejection}");
    open_files.clear();
    open(0, true).unwrap();
}
