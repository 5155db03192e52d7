//! The reasons why a remote read returns no records.

use std::ops::Range;
use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use wire::ids::Offset;

/// Why a remote read returned no records.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RemoteReadError {
    /// The read needs an object that is not cached yet. Repeat it once the download has finished.
    #[error("the records are still being downloaded")]
    Pending(PendingDownload),
    /// The store is unreachable or rejected the request.
    #[error("{0}")]
    Unavailable(String),
    /// An object is missing, is corrupt or cannot be decrypted.
    #[error("remote object {object} {problem}")]
    Unreadable {
        /// The name of the object.
        object: String,
        /// What is wrong with the object, such as `is missing`.
        problem: String,
        /// The offsets that cannot be read without the object.
        offsets: Range<Offset>,
    },
}

/// A reader's interest in a download. Dropping it does not cancel a download that has started.
#[derive(Debug, Clone, Default)]
pub struct PendingDownload(Arc<CancellationToken>);

impl PendingDownload {
    /// Waits until the download has succeeded or failed. Cancel safe.
    pub async fn finished(self) {
        self.0.cancelled().await;
    }

    pub(crate) fn finish(&self) {
        self.0.cancel();
    }

    /// True if another clone exists.
    pub(crate) fn has_waiters(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}
