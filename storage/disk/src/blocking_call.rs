//! Marks the calls that block for as long as a file system stalls, so that an async runtime can work around them.

use std::sync::{Mutex, MutexGuard, OnceLock};

use crate::locked::locked;

/// Runs a call that may block, exactly once and on the current thread.
pub type BlockingCallWrapper = Box<dyn Fn(&mut dyn FnMut()) + Send + Sync>;

static WRAPPER: OnceLock<BlockingCallWrapper> = OnceLock::new();

/// Sets the wrapper for all blocking calls of this process. Only the first call has an effect.
pub fn wrap_blocking_calls(wrapper: BlockingCallWrapper) {
    drop(WRAPPER.set(wrapper));
}

/// Like [`locked`], for a mutex that another thread may hold during file I/O.
pub fn locked_for_io<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.try_lock().ok().unwrap_or_else(|| may_block(|| locked(mutex)))
}

#[expect(clippy::expect_used, reason = "a wrapper must run the call")]
pub(crate) fn may_block<T>(mut call: impl FnMut() -> T) -> T {
    let Some(wrapper) = WRAPPER.get() else { return call() };
    let mut result = None;
    wrapper(&mut || result = Some(call()));
    result.expect("the wrapper should have run the call")
}
