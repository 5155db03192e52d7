//! Tests behaviour near the file descriptor limit. This is a separate test binary because the limit applies
//! to the entire process.

use disk::{Disk, DiskError, OpenOptions, OsDisk};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[test]
fn lasting_files_leave_descriptors_for_everything_else() {
    let place = tempfile::tempdir().unwrap();
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: Some(64), maximum }).unwrap();
    let open = |number: usize, lasting| {
        let options = OpenOptions { create: true, write: true, lasting, ..OpenOptions::default() };
        OsDisk::new().open(&place.path().join(number.to_string()), options)
    };
    let mut kept = Vec::new();
    let refused = loop {
        match open(kept.len(), true) {
            Ok(file) => kept.push(file),
            Err(error) => break error,
        }
    };
    assert!((30..=48).contains(&kept.len()), "{} long-lived files", kept.len());
    assert!(refused.is_shortage() && refused.to_string().contains("the limit is 64"), "{refused}");
    assert!(
        !place.path().join(kept.len().to_string()).exists(),
        "a rejected open should not create the file"
    );
    // Short-lived files and connections still get a descriptor.
    for number in 0..10 {
        kept.push(open(100 + number, false).unwrap());
    }
    let refused = (200..).find_map(|number| open(number, false).map(|file| kept.push(file)).err()).unwrap();
    assert!(matches!(refused, DiskError::TooManyOpen { limit: 64, .. }), "{refused}");
    kept.clear();
    open(0, true).unwrap();
}
