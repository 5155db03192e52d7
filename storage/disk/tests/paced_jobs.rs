//! What real files send to the device during a paced job.

#![cfg(test)]

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use disk::{DeviceRequest, Disk, DiskFile, JobPacing, OpenOptions, OsDisk, locked, run_paced};

const REQUEST_BYTES: usize = 256 << 10;

#[derive(Default)]
struct RecordedRequests {
    sizes: Mutex<Vec<usize>>,
    /// How often the job has asked for the size of its next request.
    started: AtomicUsize,
}

impl JobPacing for RecordedRequests {
    fn max_request_bytes(&self) -> u64 {
        self.started.fetch_add(1, Ordering::Relaxed);
        REQUEST_BYTES as u64
    }

    fn record(&self, request: DeviceRequest) {
        locked(&self.sizes).push(disk::saturating_usize(request.bytes));
    }
}

/// Returns the sizes of the job's requests.
fn requests_of(job: impl FnOnce()) -> Vec<usize> {
    let recorded = Arc::new(RecordedRequests::default());
    run_paced(recorded.clone(), job);
    locked(&recorded.sizes).clone()
}

/// The build directory is on a real disk even where the temporary directory is in memory.
fn create_file() -> (tempfile::TempDir, Arc<dyn DiskFile>) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let options = OpenOptions { create: true, without_read_ahead: true, ..OpenOptions::default() };
    let file = OsDisk::new().open(&dir.path().join("file"), options).unwrap();
    (dir, file)
}

#[test]
fn sync_writes_earlier_appends_in_requests_of_the_schedulers_size() {
    let (_dir, file) = create_file();
    (0..100).for_each(|number| file.write_at(&[7; 10_000], number * 10_000).unwrap());
    let rest = 1_000_000 - 3 * REQUEST_BYTES;
    assert_eq!(
        requests_of(|| file.sync_data().unwrap()),
        [REQUEST_BYTES, REQUEST_BYTES, REQUEST_BYTES, rest, 0]
    );
    assert_eq!(requests_of(|| file.sync_data().unwrap()), [0]);
}

#[test]
fn job_writes_back_whole_requests_when_it_ends() {
    let (_dir, file) = create_file();
    let write = |offset: usize, len| requests_of(|| file.write_at(&vec![7; len], offset as u64).unwrap());
    assert_eq!(write(0, REQUEST_BYTES / 2), []);
    assert_eq!(write(REQUEST_BYTES / 2, 2 * REQUEST_BYTES), [REQUEST_BYTES; 2]);
    assert_eq!(requests_of(|| file.start_writeback(0, 1).unwrap()), [REQUEST_BYTES / 2]);
}

#[test]
fn cold_read_is_split_and_returns_the_same_bytes() {
    let (_dir, file) = create_file();
    let content: Vec<u8> = (0..=250).cycle().take(4 * REQUEST_BYTES + 123).collect();
    file.write_at(&content, 0).and_then(|()| file.sync_data()).unwrap();
    file.release_cache(0, 2 * content.len() as u64).unwrap();
    let mut buffer = vec![0; 8 * REQUEST_BYTES];
    assert!(!file.read_nowait(&mut buffer[..content.len()], 0).unwrap());
    let recorded = Arc::new(RecordedRequests::default());
    assert_eq!(run_paced(recorded.clone(), || file.read_at(&mut buffer, 5).unwrap()), content.len() - 5);
    assert_eq!(buffer[..content.len() - 5], content[5..]);
    assert_eq!(recorded.started.load(Ordering::Relaxed), 5);
    // A fast device can answer before the read has to wait. Its bytes then count toward a later request.
    let requests = locked(&recorded.sizes).clone();
    assert!(requests.len() <= 5 && requests.iter().sum::<usize>() < 5 * REQUEST_BYTES, "{requests:?}");
    if file.read_nowait(&mut buffer[..content.len()], 0).unwrap() {
        assert_eq!(requests_of(|| file.read_exact_at(&mut buffer[..content.len()], 0).unwrap()), []);
    }
}

/// Returns 0 without the kernel's I/O accounting.
fn bytes_read_from_devices() -> usize {
    let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
    counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok()).unwrap_or(0)
}

#[test]
fn sequential_reads_report_what_the_kernel_reads_ahead() {
    const FILE_BYTES: usize = 32 << 20;
    let (dir, file) = create_file();
    file.write_at(&vec![7; FILE_BYTES], 0).and_then(|()| file.sync_data()).unwrap();
    file.release_cache(0, FILE_BYTES as u64).unwrap();
    let (file, mut buffer) =
        (OsDisk::new().open(&dir.path().join("file"), OpenOptions::default()).unwrap(), vec![0; 16 << 10]);
    let before = bytes_read_from_devices();
    let requests = requests_of(|| {
        (0..FILE_BYTES as u64)
            .step_by(buffer.len())
            .for_each(|at| file.read_exact_at(&mut buffer, at).unwrap());
    });
    let (reported, read) = (requests.iter().sum::<usize>(), bytes_read_from_devices() - before);
    assert!(read <= reported + (2 << 20) && reported <= FILE_BYTES * 5 / 4, "{reported} of {read} bytes");
}
