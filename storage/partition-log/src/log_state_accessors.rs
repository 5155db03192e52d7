//! The accessors that the writer and the readers of a log have in common.

/// Defines the accessors in the `impl` block of a type whose `shared` field is the log's `SharedLog`. The writer
/// does not call a `LogReader` instead, because that would clone an `Arc` for every call.
macro_rules! log_state_accessors {
    () => {
        /// Returns the leader epoch history.
        #[must_use]
        pub fn epochs(&self) -> Arc<LeaderEpochs> {
            self.shared.view().epochs.clone()
        }

        /// Returns the log start offset: the first readable offset.
        #[must_use]
        pub fn log_start(&self) -> Offset {
            Offset(self.shared.view().log_start)
        }

        /// Returns the local start offset: the first offset that is readable without remote storage.
        #[must_use]
        pub fn local_start(&self) -> Offset {
            Offset(self.shared.view().local_start)
        }

        /// Returns the remote segments, without copying them.
        #[must_use]
        pub fn remote_segments(&self) -> Arc<RemoteSegmentList> {
            self.shared.view().remote.clone()
        }

        /// Returns the log end offset: the offset that the next record will get.
        #[must_use]
        pub fn next_offset(&self) -> Offset {
            Offset(self.shared.view().next_offset)
        }
    };
}

pub(crate) use log_state_accessors;
