//! Notices for readers: gaps in a partition, and topics that were created again.

use std::fmt;

use wire::ids::TopicPartition;

use crate::sync::Mutex;

/// Why the next record of a partition does not follow the last one: see
/// [`Consumer::on_notice`](crate::Consumer::on_notice).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// Records with the offsets `from..to` are not returned, either because they were removed before they
    /// were read, or because `OffsetReset::Latest` then skipped them.
    Missed {
        /// The partition.
        at: TopicPartition,
        /// The expected offset.
        from: u64,
        /// The offset of the next record.
        to: u64,
    },
    /// The topic was deleted and created again. The next records are those of the new topic, from its first
    /// one on.
    Recreated {
        /// The partition.
        at: TopicPartition,
        /// The position in the old topic; offsets start again in the new one.
        reached: u64,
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
        }
    }
}

type Listen = Box<dyn FnMut(Notice) + Send>;

/// The application's listener, if there is one; otherwise notices are logged.
// The mutex is never locked. It only makes the consumer `Sync`, whatever the listener is.
#[derive(Default)]
pub(super) struct Listener(Mutex<Option<Listen>>);

impl Listener {
    pub(super) fn set(&mut self, listen: Listen) {
        *self.0.get_mut() = Some(listen);
    }

    pub(super) fn tell(&mut self, notice: Notice) {
        match self.0.get_mut() {
            Some(listen) => listen(notice),
            None => tracing::warn!("{notice}"),
        }
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NoticeListener")
    }
}
