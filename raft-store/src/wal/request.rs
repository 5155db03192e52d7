//! The requests to the WAL writer, and how their submitters learn the results.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::error::WalError;
use super::file_format::{self, FRAME_HEADER_LEN};
use super::group_state::WalGroup;
use crate::checkpoint_format::WalCheckpoint;
use crate::raft_type_codec::KIND_NORMAL;
use crate::types::{LocalDurabilityNotifier, LogPosition, Vote};

pub(super) const METADATA_GROUP: u64 = 0;

/// An operation for the WAL writer: either a frame to write or an action to perform between writes.
pub(crate) enum WalOp {
    Entry {
        group: Arc<WalGroup>,
        index: u64,
        term: u64,
        kind: u8,
        append_id: u64,
        body: Bytes,
        crc: u32,
        relocated: bool,
        /// Whether this broker proposed the entry, in which case its consumers are likely to read it.
        proposed_locally: bool,
    },
    Vote {
        group: Arc<WalGroup>,
        vote: Vote,
    },
    Truncate {
        group: Arc<WalGroup>,
        from: u64,
    },
    Purge {
        group: Arc<WalGroup>,
        upto: LogPosition,
    },
    Create {
        group: Arc<WalGroup>,
    },
    Delete {
        group: Arc<WalGroup>,
    },
    /// Completes once all previously submitted requests are durable. Writes no frame.
    Barrier,
    /// Like `Barrier`, for the requests of one group.
    GroupBarrier {
        group: u64,
    },
    /// Captures the state of all groups at the current LSN for a checkpoint. Writes no frame.
    CaptureCheckpoint {
        id: u64,
        reply: oneshot::Sender<WalCheckpoint>,
    },
}

impl WalOp {
    /// Returns the ID of the group whose frame the operation writes, if any.
    pub(crate) fn group(&self) -> Option<u64> {
        match self {
            Self::Entry { group, .. }
            | Self::Vote { group, .. }
            | Self::Truncate { group, .. }
            | Self::Purge { group, .. }
            | Self::Create { group }
            | Self::Delete { group } => Some(group.group),
            Self::Barrier | Self::GroupBarrier { .. } | Self::CaptureCheckpoint { .. } => None,
        }
    }

    /// Returns `false` for the operations that a WAL without fsync may lose in a power failure: new data entries of
    /// partitions, and purges. Losing any other would let a replica vote twice, or roll back the metadata.
    pub(crate) fn must_be_durable(&self) -> bool {
        match self {
            Self::Entry { group, kind, .. } => group.group == METADATA_GROUP || *kind != KIND_NORMAL,
            Self::Purge { .. } => false,
            _ => true,
        }
    }

    /// Returns `false` for operations that write no frame and only wait for earlier writes.
    pub(crate) fn writes_frame(&self) -> bool {
        self.group().is_some()
    }

    /// Estimates how many bytes the operation adds to a write, including its frame header and a preceding
    /// commit hint.
    pub(crate) fn estimated_bytes(&self) -> u64 {
        let body = match self {
            Self::Entry { body, .. } => file_format::frame_len(body.len()) + FRAME_HEADER_LEN,
            _ if !self.writes_frame() => 0,
            _ => 2 * FRAME_HEADER_LEN,
        };
        body as u64
    }
}

/// Called with the result of an append.
pub(crate) type AppendCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// How the submitter is notified when a request is durable.
pub(crate) enum CompletionNotifier {
    Ignore,
    Append {
        group: u64,
        coalesce: bool,
        callback: AppendCallback,
        tokens: Vec<(LogPosition, Arc<LocalDurabilityNotifier>)>,
    },
    Signal(oneshot::Sender<Result<(), WalError>>),
}

/// A queued WAL operation and its completion handler.
pub(crate) struct WalRequest {
    pub(crate) op: WalOp,
    pub(crate) completion: CompletionNotifier,
}

impl CompletionNotifier {
    pub(crate) fn complete(self, outcome: Result<(), &WalError>) {
        match self {
            Self::Ignore => {}
            Self::Append { callback, tokens, .. } => {
                if outcome.is_ok() {
                    for (position, token) in tokens {
                        token.fire(position);
                    }
                }
                callback(outcome.map_err(|error| io::Error::from(error.duplicate())));
            }
            Self::Signal(sender) => {
                let _ = sender.send(outcome.map_err(WalError::duplicate));
            }
        }
    }
}

impl WalError {
    /// Creates an equivalent error for another waiter. Variants other than `Closed` become `Failed`.
    pub(crate) fn duplicate(&self) -> Self {
        match self {
            Self::Closed => Self::Closed,
            Self::Failed { reason } => Self::Failed { reason: reason.clone() },
            other => Self::Failed { reason: other.to_string() },
        }
    }
}
