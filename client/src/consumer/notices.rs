//! Consumer notices that report offset gaps, recreated topics and unavailable remote storage.

use std::fmt;

use wire::api_error::ApiError;
use wire::ids::TopicPartition;

use crate::non_poisoning_locks::Mutex;

/// A discontinuity or an interruption in the records of a partition; see
/// [`Consumer::on_notice`](crate::Consumer::on_notice).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// The records at offsets `from..to` were skipped, either because they were deleted before being read or
    /// because `OffsetReset::Latest` then moved past them.
    Missed {
        /// The partition.
        at: TopicPartition,
        /// The expected offset.
        from: u64,
        /// The offset of the next record.
        to: u64,
    },
    /// The topic was deleted and recreated. Reading continues from the first record of the new topic.
    Recreated {
        /// The partition.
        at: TopicPartition,
        /// The position reached in the old topic. Offsets restart in the new topic.
        reached: u64,
    },
    /// The next records are in remote storage, which the broker cannot read. The consumer keeps retrying and
    /// skips nothing. Reported once until the partition returns records again.
    RemoteStorageUnavailable {
        /// The partition.
        at: TopicPartition,
        /// The broker's error.
        error: Box<ApiError>,
    },
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missed { at, from, to } => {
                let count = to.saturating_sub(*from);
                write!(f, "{count} records of {at} are missing: skipped from offset {from} to {to}")
            }
            Self::Recreated { at, .. } => {
                write!(f, "the topic was recreated: reading {at} from its first record")
            }
            Self::RemoteStorageUnavailable { at, error } => write!(f, "waiting to read {at}: {error:#}"),
        }
    }
}

type NoticeCallback = Box<dyn FnMut(Notice) + Send>;

/// The application's listener, if there is one; otherwise notices are logged.
// The mutex is never locked. It only makes the consumer `Sync` even if the callback is not.
#[derive(Default)]
pub(super) struct NoticeListener(Mutex<Option<NoticeCallback>>);

impl NoticeListener {
    pub(super) fn set(&mut self, callback: NoticeCallback) {
        *self.0.get_mut() = Some(callback);
    }

    pub(super) fn notify(&mut self, notice: Notice) {
        match self.0.get_mut() {
            Some(callback) => callback(notice),
            None => tracing::warn!("{notice}"),
        }
    }
}

impl fmt::Debug for NoticeListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NoticeListener")
    }
}
