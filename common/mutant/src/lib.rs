//! Mutants: deliberately injected bugs that verify that the simulator detects each class of bug. At most one
//! mutant is active per process.
//!
//! A mutation point in production code checks `mutant::is_active(Mutant::X)`. Without the `mutants` feature,
//! which no release build enables, the check is a constant `false` and is optimised away. With the feature,
//! it is true in a process that called `activate` with the mutant's name before starting a broker. No file or
//! environment variable can enable a mutant.
//!
//! To add a mutant, add a variant here, a mutation point, and the faults that are needed to trigger it (in
//! `cluster-test/src/bin/sim/mutation_testing.rs`). A surviving mutant shows that a fault, an invariant or a check is
//! missing. A change that no execution can distinguish from the correct code is not a valid mutant.

/// A deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Mutant {
    /// The write-ahead log acknowledges a write first and only syncs it before the next write.
    AckBeforeFsync = 1,
    /// Every 64th write of the write-ahead log is not synced.
    SkipFsync,
    /// A vote is only kept in memory.
    VoteNotPersisted,
    /// A truncation is not written to the write-ahead log.
    TruncateNotPersisted,
    /// The persisted commit index is that of the last entry, whether or not it is committed.
    CommittedTooFar,
    /// Recovery accepts a frame whose body fails its checksum.
    BadCrcAccepted,
    /// Recovery treats corruption as a torn tail.
    CorruptionAsTornTail,
    /// A failed fsync is retried.
    FsyncErrorRetried,
    /// A purge removes one more entry than the persisted state covers.
    PurgeOneTooFar,
    /// A WAL file is released while some of its entries are still needed.
    WalReleasedEarly,
    /// A restarted leader continues to lead without an election.
    ResumeAsLeader,
    /// A follower applies entries when it receives them.
    ApplyBeforeCommit,
    /// The leader counts an entry as replicated when it is sent.
    HighWatermarkFromAppend,
    /// Snapshots and state files omit the producer state.
    ProducersNotInSnapshot,
    /// A checkpoint references segments that were not synced.
    CheckpointBeforeSegmentSync,
    /// The leader reports the end offset of a partition without confirming its leadership with a quorum.
    StaleLeaderReads,
    /// Every voter counts as in sync.
    IsrIgnoresLag,
    /// A broker that lost its disk keeps its replica ids.
    ReplicaIdReused,
    /// The first batches after an election are not checked for duplicates.
    DuplicatesAfterFailover,
    /// The persisted applied index is older than the data persisted with it.
    AppliedNotAtomic,
    /// An unknown outcome is reported as a definite failure.
    UnknownReportedAsFailure,
    /// A gap in a producer's sequence numbers is accepted.
    SequenceGapAccepted,
    /// Batches are stamped with the replica's current epoch instead of the epoch of their Raft entry.
    EpochOfReplica,
    /// No checkpoint references an installed snapshot.
    InstallWithoutCheckpoint,
    /// The same block of producer ids is allocated repeatedly.
    ProducerIdsReused,
    /// A replica that is missing from the metadata is deleted.
    OrphanDeleted,
    /// A replica that has not caught up reports an offset as out of range.
    LaggingOutOfRange,
    /// A partition is assigned to the next group member before the current owner has released it.
    GrantBeforeRelease,
    /// A group member is assigned a start offset one past the committed offset.
    AssignedOneTooFar,
    /// An offset commit is acknowledged before Raft has committed it.
    CommitNotAwaited,
    /// A rebalance leaves the last partition unassigned.
    PartitionLeftOut,
    /// Sessions of members that stop sending heartbeats never expire.
    SessionsNeverEnd,
    /// A member is evicted after a fifth of its session timeout.
    EvictedEarly,
    /// A segment is synced without its table of WAL extents.
    ExtentsNotSynced,
    /// A WAL file is overwritten while segments still reference batches in it.
    SharedFileRecycled,
    /// A key-ordered queue ignores keys when it delivers records.
    KeyOrderIgnored,
    /// An acknowledgement is confirmed to the worker before it is committed to the ack state.
    AckNotAwaited,
    /// Snapshots and state files omit the ack state of queues.
    AckStateNotInSnapshot,
    /// Acknowledging a range of records also acknowledges the next record.
    AckOneTooFar,
    /// Expired leases are not detected.
    LeasesNeverEnd,
    /// A new leader delivers records before it has applied the acknowledgements that the previous leader
    /// confirmed.
    DispatchFromStaleAckState,
    /// A record that its worker releases is treated as acknowledged.
    ReleaseAsAck,
    /// Each leader that finds the record writes its dead letter again.
    DeadLettersRepeat,
    /// A disconnected worker keeps receiving records until its wait time elapses.
    DisconnectedWorkersServed,
    /// A group that starts from the latest offset also does so in partitions that are added later.
    NewPartitionsFromLatest,
    /// The plaintext of an encrypted file's last, partial cipher block reaches the disk.
    LastBlockPlain,
    /// A new data key is used before the keyring that holds it is synced.
    KeyUsedBeforeSync,
    /// The write-ahead log is opened before the root key is checked.
    WalBeforeKeyCheck,
    /// Compaction removes tombstones that another replica may not have applied yet.
    TombstoneEarly,
    /// Compaction keeps the oldest record of a key.
    OldestKept,
    /// A leader serves key lookups without confirming its leadership with a quorum.
    UnconfirmedLookup,
    /// A key lookup ignores the records that have not been indexed yet.
    UnindexedIgnored,
    /// A key lookup returns records of aborted transactions.
    AbortedLookedUp,
    /// A conditional write is appended although its key was written after the condition was evaluated.
    ConditionNotRechecked,
    /// `AppendAt` appends wherever the log ends.
    AppendAtUnconditional,
    /// The retry of a conditional write that was applied is evaluated against its own record.
    RetryFailsCondition,
    /// A mirror replaces one of several fetched batches with a gap.
    CopiedBatchDropped,
    /// A mirror copies a group offset that is beyond the end of the copy.
    CopiedOffsetUnclamped,
    /// A switchover does not copy the group offsets.
    LastOffsetsNotCopied,
    /// A switchover releases the seal of the source although it promotes the copies.
    UnsealedAtPromotion,
    /// A failback continues a topic in place although it has records that the source lacks.
    DivergedTopicAdopted,
    /// Records that retention removed before a mirror copied them are not counted.
    LostRecordsUncounted,
    /// Consumers receive records of aborted transactions.
    AbortedSeen,
    /// Consumers receive records of transactions that are still open.
    UncommittedSeen,
}

/// The command-line name and human-readable description of a mutant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MutantInfo {
    /// The mutant.
    pub mutant: Mutant,
    /// The mutant's name on the command line.
    pub name: &'static str,
    /// A description of the bug.
    pub description: &'static str,
    /// The architecture invariant (I) that the mutant violates, or the bug class (C) that it represents.
    pub violates: &'static str,
}

const fn mutant_info(
    mutant: Mutant,
    name: &'static str,
    description: &'static str,
    violates: &'static str,
) -> MutantInfo {
    MutantInfo { mutant, name, description, violates }
}

/// All mutants.
pub const ALL: &[MutantInfo] = &[
    mutant_info(
        Mutant::AckBeforeFsync,
        "ack-before-fsync",
        "the write-ahead log acknowledges a write first and only syncs it before the next write",
        "I2 ack before fsync",
    ),
    mutant_info(
        Mutant::SkipFsync,
        "skip-fsync",
        "every 64th write to the write-ahead log is acknowledged without an fsync",
        "I2 ack before fsync",
    ),
    mutant_info(
        Mutant::VoteNotPersisted,
        "vote-not-persisted",
        "a vote is granted without being written to the write-ahead log",
        "I2 two votes in one term",
    ),
    mutant_info(
        Mutant::TruncateNotPersisted,
        "truncate-not-persisted",
        "neither a truncation nor the append after it removes entries when the log is replayed",
        "I2 truncated entries reappear",
    ),
    mutant_info(
        Mutant::CommittedTooFar,
        "committed-too-far",
        "after a restart, entries are applied up to the last entry of the log instead of the commit \
             index",
        "I9 uncommitted entries applied",
    ),
    mutant_info(
        Mutant::BadCrcAccepted,
        "bad-crc-accepted",
        "WAL recovery accepts frames whose body fails its checksum",
        "I4 corruption accepted",
    ),
    mutant_info(
        Mutant::CorruptionAsTornTail,
        "damage-as-torn-tail",
        "corruption in the newest WAL file silently truncates the log",
        "I4 durable entries lost",
    ),
    mutant_info(
        Mutant::FsyncErrorRetried,
        "fsync-error-retried",
        "a failed WAL fsync is retried once and the result is trusted",
        "I3 fsync retried",
    ),
    mutant_info(
        Mutant::PurgeOneTooFar,
        "purge-one-too-far",
        "a purge removes the first entry that the persisted state does not cover",
        "I7 purge beyond the snapshot",
    ),
    mutant_info(
        Mutant::WalReleasedEarly,
        "wal-released-early",
        "the oldest WAL file that is still needed is released",
        "I7 log released before it is covered",
    ),
    mutant_info(
        Mutant::ResumeAsLeader,
        "resume-as-leader",
        "a restarted leader continues to lead in its old term",
        "I9 no election after a restart",
    ),
    mutant_info(
        Mutant::ApplyBeforeCommit,
        "apply-before-commit",
        "a follower treats the last entry of each request as committed",
        "I5 apply before commit",
    ),
    mutant_info(
        Mutant::HighWatermarkFromAppend,
        "high-watermark-from-append",
        "a leader counts entries as replicated when they are sent",
        "I1 commit without a quorum",
    ),
    mutant_info(
        Mutant::ProducersNotInSnapshot,
        "producers-not-in-snapshot",
        "state files and snapshots omit the producer state",
        "I7 producer state lost",
    ),
    mutant_info(
        Mutant::CheckpointBeforeSegmentSync,
        "checkpoint-before-segment-sync",
        "checkpoints reference segments that were not synced, and the Raft log is purged up to them",
        "I7 checkpoint before data",
    ),
    mutant_info(
        Mutant::StaleLeaderReads,
        "stale-leader-reads",
        "a leader reports the end offset of its partition without confirming its leadership with a \
             quorum",
        "I9 stale read",
    ),
    mutant_info(
        Mutant::IsrIgnoresLag,
        "isr-ignores-lag",
        "every voter counts as in sync, even if it is lagging or dead",
        "min.insync.replicas not enforced",
    ),
    mutant_info(
        Mutant::ReplicaIdReused,
        "replica-id-reused",
        "a broker that restarts with an empty disk keeps its old replica ids",
        "I4 lost votes and entries",
    ),
    mutant_info(
        Mutant::DuplicatesAfterFailover,
        "duplicates-after-failover",
        "the first entry of a new leader is not checked for duplicates",
        "C7 duplicate after failover",
    ),
    mutant_info(
        Mutant::AppliedNotAtomic,
        "applied-not-atomic",
        "the applied index in state files sometimes lags one entry behind the data",
        "I7 entries applied twice",
    ),
    mutant_info(
        Mutant::UnknownReportedAsFailure,
        "unknown-told-as-failure",
        "a produce request with an unknown outcome is reported as definitely not written",
        "C16 unknown outcome reported as definite",
    ),
    mutant_info(
        Mutant::SequenceGapAccepted,
        "sequence-gap-accepted",
        "a batch of a known producer is appended with any sequence number, unless it is a tracked \
             duplicate",
        "C7 reordered or duplicated batches",
    ),
    mutant_info(
        Mutant::EpochOfReplica,
        "epoch-of-replica",
        "batches are stamped with the epoch that the replica has published",
        "I6 bytes differ between replicas",
    ),
    mutant_info(
        Mutant::InstallWithoutCheckpoint,
        "install-without-checkpoint",
        "the Raft log is purged before a checkpoint references the installed snapshot",
        "I7 installed snapshot lost",
    ),
    mutant_info(
        Mutant::ProducerIdsReused,
        "producer-ids-reused",
        "the producer id counter does not advance",
        "C7 two producers with one id",
    ),
    mutant_info(
        Mutant::OrphanDeleted,
        "orphan-deleted",
        "a replica is deleted because its topic is not in the metadata yet",
        "I11 deletion without a command",
    ),
    mutant_info(
        Mutant::LaggingOutOfRange,
        "lagging-out-of-range",
        "a replica that has not caught up reports an offset as out of range",
        "I5 high watermark appears to move backwards",
    ),
    mutant_info(
        Mutant::GrantBeforeRelease,
        "grant-before-release",
        "a partition is assigned to the next group member before the current owner has released it",
        "I12 two owners",
    ),
    mutant_info(
        Mutant::AssignedOneTooFar,
        "assigned-one-too-far",
        "a group member starts one record past the committed offset",
        "C8 a record skipped",
    ),
    mutant_info(
        Mutant::CommitNotAwaited,
        "commit-not-awaited",
        "an offset commit is acknowledged before Raft has committed it",
        "I12 committed offset lost",
    ),
    mutant_info(
        Mutant::PartitionLeftOut,
        "partition-left-out",
        "a rebalance leaves the last partition unassigned",
        "C9 a partition without a consumer",
    ),
    mutant_info(
        Mutant::SessionsNeverEnd,
        "sessions-never-end",
        "members that stop sending heartbeats keep their partitions forever",
        "C9 a partition without a consumer",
    ),
    mutant_info(
        Mutant::EvictedEarly,
        "expelled-early",
        "a member is evicted after a fifth of its session timeout without a heartbeat, regardless of \
             its lease",
        "I12 two owners",
    ),
    mutant_info(
        Mutant::ExtentsNotSynced,
        "extents-not-synced",
        "a checkpoint references segments whose WAL extent tables were not synced",
        "I7 checkpoint before data",
    ),
    mutant_info(
        Mutant::SharedFileRecycled,
        "shared-file-recycled",
        "the write-ahead log reuses a file while segments still reference batches in it",
        "I7 log released before it is covered",
    ),
    mutant_info(
        Mutant::KeyOrderIgnored,
        "keys-overtake",
        "a key-ordered queue delivers the next record of a key before the previous one is acknowledged",
        "queues: per-key ordering",
    ),
    mutant_info(
        Mutant::AckNotAwaited,
        "done-not-awaited",
        "an acknowledgement is confirmed to the worker before a majority has stored it",
        "queues: no redelivery after a confirmed acknowledgement",
    ),
    mutant_info(
        Mutant::AckStateNotInSnapshot,
        "ledgers-not-in-snapshot",
        "state files and snapshots of a partition omit the ack state of its queues",
        "queues: the ack state survives the loss of any broker",
    ),
    mutant_info(
        Mutant::AckOneTooFar,
        "done-one-too-far",
        "the ack state marks one more record as acknowledged than the worker requested",
        "queues: no record is lost",
    ),
    mutant_info(
        Mutant::LeasesNeverEnd,
        "leases-never-end",
        "a record whose worker has disappeared is never redelivered",
        "queues: no record is lost",
    ),
    mutant_info(
        Mutant::DispatchFromStaleAckState,
        "desk-from-old-ledger",
        "a new leader delivers records before it has applied the acknowledgements that the previous \
             leader confirmed",
        "queues: no redelivery after a confirmed acknowledgement",
    ),
    mutant_info(
        Mutant::ReleaseAsAck,
        "put-back-as-done",
        "a record that its worker releases is treated as acknowledged",
        "queues: no record is lost",
    ),
    mutant_info(
        Mutant::DeadLettersRepeat,
        "dead-letters-repeat",
        "a leader that finds a record still pending writes its dead letter again",
        "queues: each dead letter is written once",
    ),
    mutant_info(
        Mutant::DisconnectedWorkersServed,
        "gone-workers-served",
        "a disconnected worker keeps receiving records until its wait time elapses",
        "queues: no delivery to disconnected workers",
    ),
    mutant_info(
        Mutant::NewPartitionsFromLatest,
        "later-from-latest",
        "a group that starts from the latest offset also does so in partitions that are added later",
        "C8 a record skipped",
    ),
    mutant_info(
        Mutant::LastBlockPlain,
        "last-block-plain",
        "the last, partial cipher block of an encrypted file is also stored as plaintext",
        "encryption: no plaintext on disk",
    ),
    mutant_info(
        Mutant::KeyUsedBeforeSync,
        "key-used-before-sync",
        "a rotation uses the new data key before the keyring is synced",
        "encryption: no file outlives its key",
    ),
    mutant_info(
        Mutant::WalBeforeKeyCheck,
        "wal-before-key-check",
        "a starting broker opens the write-ahead log before it checks the root key",
        "encryption: a wrong key changes nothing",
    ),
    mutant_info(
        Mutant::TombstoneEarly,
        "tombstone-early",
        "compaction removes a tombstone in the first round that sees it",
        "I11 a deleted key reappears",
    ),
    mutant_info(
        Mutant::OldestKept,
        "oldest-kept",
        "compaction keeps the oldest record of each key",
        "I11 the newest record of a key is lost",
    ),
    mutant_info(
        Mutant::UnconfirmedLookup,
        "unconfirmed-lookup",
        "a leader serves key lookups without confirming its leadership with a quorum",
        "key lookup: stale read",
    ),
    mutant_info(
        Mutant::UnindexedIgnored,
        "unindexed-ignored",
        "a key lookup ignores the records that have not been indexed yet",
        "key lookup: stale read",
    ),
    mutant_info(
        Mutant::AbortedLookedUp,
        "aborted-looked-up",
        "a key lookup returns records of aborted transactions",
        "key lookup: an uncommitted record is visible",
    ),
    mutant_info(
        Mutant::ConditionNotRechecked,
        "condition-not-rechecked",
        "a conditional write is appended although its key changed after the evaluation",
        "key lookup: lost update",
    ),
    mutant_info(
        Mutant::AppendAtUnconditional,
        "append-at-unconditional",
        "a conditional append takes effect wherever the log ends",
        "key lookup: lost update",
    ),
    mutant_info(
        Mutant::RetryFailsCondition,
        "retry-fails-condition",
        "the retry of an applied conditional write is reported as a failed condition",
        "C16 unknown outcome reported as definite",
    ),
    mutant_info(
        Mutant::CopiedBatchDropped,
        "copied-batch-dropped",
        "a mirror replaces one of several fetched batches with a gap",
        "mirrors: an offset holds the same record in both clusters",
    ),
    mutant_info(
        Mutant::CopiedOffsetUnclamped,
        "copied-offset-unclamped",
        "a mirror copies a group offset that is beyond the end of the copy",
        "mirrors: no group offset exceeds the log end",
    ),
    mutant_info(
        Mutant::LastOffsetsNotCopied,
        "last-offsets-not-copied",
        "a switchover does not copy the group offsets",
        "mirrors: consumers resume at their last commit",
    ),
    mutant_info(
        Mutant::UnsealedAtPromotion,
        "unsealed-at-promotion",
        "a switchover releases the seal of the source although it promotes the copies",
        "mirrors: at most one cluster accepts writes",
    ),
    mutant_info(
        Mutant::DivergedTopicAdopted,
        "diverged-topic-adopted",
        "a failback continues a topic in place although it has records that the source lacks",
        "mirrors: an offset holds the same record in both clusters",
    ),
    mutant_info(
        Mutant::LostRecordsUncounted,
        "lost-records-uncounted",
        "records that retention removed before a mirror copied them are not counted",
        "mirrors: no silent gap",
    ),
    mutant_info(
        Mutant::AbortedSeen,
        "aborted-seen",
        "consumers receive records of aborted transactions",
        "transactions: an uncommitted record is visible",
    ),
    mutant_info(
        Mutant::UncommittedSeen,
        "undecided-seen",
        "consumers receive records of transactions that are still open",
        "transactions: an uncommitted record is visible",
    ),
];

const _: () =
    assert!(ALL.len() == Mutant::UncommittedSeen as usize, "every mutant must have an entry in ALL");

/// Returns true if the mutant is active in this process.
#[cfg(not(feature = "mutants"))]
#[must_use]
#[inline(always)]
pub const fn is_active(_mutant: Mutant) -> bool {
    false
}

#[cfg(feature = "mutants")]
pub use chosen::{MutantActivationError, activate, is_active};

#[cfg(feature = "mutants")]
mod chosen {
    //! Stores which mutant is active in this process.

    use std::sync::atomic::{AtomicU8, Ordering};

    use super::{ALL, Mutant, MutantInfo};

    /// Discriminant of the active mutant, or 0 if none is active.
    static ACTIVE: AtomicU8 = AtomicU8::new(0);

    /// An error from activating a mutant.
    #[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
    pub enum MutantActivationError {
        /// There is no mutant with that name.
        #[error("unknown mutant {0:?}")]
        Unknown(String),
        /// A mutant is already active in this process.
        #[error("a mutant is already active in this process")]
        AlreadyActive,
    }

    /// Activates the mutant with this name for the lifetime of the process.
    ///
    /// # Errors
    /// Returns an [`MutantActivationError`] and changes nothing if the name is unknown or a mutant is already
    /// active.
    pub fn activate(name: &str) -> Result<&'static MutantInfo, MutantActivationError> {
        let found = ALL.iter().find(|info| info.name == name);
        let found = found.ok_or_else(|| MutantActivationError::Unknown(name.to_owned()))?;
        let number = found.mutant as u8;
        ACTIVE
            .compare_exchange(0, number, Ordering::Relaxed, Ordering::Relaxed)
            .map_err(|_| MutantActivationError::AlreadyActive)?;
        Ok(found)
    }

    /// Returns true if the mutant is active in this process.
    #[must_use]
    pub fn is_active(mutant: Mutant) -> bool {
        ACTIVE.load(Ordering::Relaxed) == mutant as u8
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn only_the_first_activated_mutant_is_active() {
            assert!(!ALL.iter().any(|info| is_active(info.mutant)));
            assert_eq!(activate("no-such"), Err(MutantActivationError::Unknown("no-such".to_owned())));
            assert_eq!(activate("skip-fsync").map(|found| found.mutant), Ok(Mutant::SkipFsync));
            assert_eq!(activate("ack-before-fsync"), Err(MutantActivationError::AlreadyActive));
            let active: Vec<_> = ALL.iter().filter(|info| is_active(info.mutant)).collect();
            assert_eq!(active.len(), 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_kebab_case() {
        let names: BTreeSet<&str> = ALL.iter().map(|info| info.name).collect();
        let mutants: BTreeSet<Mutant> = ALL.iter().map(|info| info.mutant).collect();
        assert_eq!((names.len(), mutants.len()), (ALL.len(), ALL.len()));
        let is_kebab_case = |name: &&str| name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
        assert!(names.iter().all(is_kebab_case));
    }
}
