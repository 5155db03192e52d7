//! Spreads the encryption of one large write over several cores, so that the cipher does not limit the WAL thread.

use std::sync::{LazyLock, Mutex};
use std::thread;

use disk::locked;

static CORES: LazyLock<usize> = LazyLock::new(|| thread::available_parallelism().map_or(1, usize::from));

/// Runs `work` for every part, on the calling thread and on temporary threads.
pub(crate) fn for_each_in_parallel<T: Send>(parts: Vec<T>, work: impl Fn(T) + Sync) {
    let threads = parts.len().min(*CORES);
    let parts = Mutex::new(parts);
    let drain = || std::iter::from_fn(|| locked(&parts).pop()).for_each(&work);
    thread::scope(|scope| {
        for _ in 1..threads {
            // If a thread cannot start, the others take its parts.
            drop(thread::Builder::new().name("encryption".to_owned()).spawn_scoped(scope, drain));
        }
        drain();
    });
}
