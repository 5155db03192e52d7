//! What a segment's file holds after the segment's length, because of an [extension](crate::SegmentExtension).

/// The progress of a segment's extension. It outlives a failed transfer, but not the process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ExtensionProgress {
    #[default]
    NotStarted,
    DownloadedUpTo(u64),
    /// An installation may be about to rely on the bytes up to this position.
    VerifiedUpTo(u64),
    /// The result did not match the peer's segment, which must therefore be downloaded from its start.
    Failed,
}

impl ExtensionProgress {
    /// Returns true if the file can end with bytes that are not valid batches.
    pub(super) fn has_unverified_bytes(self) -> bool {
        matches!(self, Self::DownloadedUpTo(_) | Self::Failed)
    }
}
