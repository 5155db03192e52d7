//! A pool of transactional ids that the broker uses for atomic produce requests.

use std::sync::{Mutex, PoisonError};

use engine::transaction::INTERNAL_ID_PREFIX;

/// The broker's internal transactional ids: the number created so far, and those that are free. Each id
/// serves one request at a time.
#[derive(Debug, Default)]
pub(crate) struct InternalTxnIdPool(Mutex<(u32, Vec<String>)>);

impl InternalTxnIdPool {
    pub(crate) fn acquire(&self, broker: u32) -> String {
        let mut ids = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        ids.1.pop().unwrap_or_else(|| {
            ids.0 += 1;
            format!("{INTERNAL_ID_PREFIX}broker/{broker}/{}", ids.0)
        })
    }

    pub(crate) fn release(&self, id: String) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).1.push(id);
    }
}
