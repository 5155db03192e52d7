//! Mutants: deliberately injected bugs that verify that the simulator detects each class of bug. At most one
//! mutant is active per process.
//!
//! A mutation point in production code checks `mutant::is_active(Mutant::X)`. Without the `mutants` feature,
//! which no release build enables, the check is a constant `false` and is optimised away. With the feature,
//! it is true in a process that called `activate` with the mutant's name before starting a broker. No file or
//! environment variable can enable a mutant.
//!
//! To add a mutant, add a row here, a mutation point, and the faults that are needed to trigger it (in
//! `cluster-test/src/bin/sim/mutation_testing.rs`). A surviving mutant shows that a fault, an invariant or a check is
//! missing. A change that no execution can distinguish from the correct code is not a valid mutant.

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

/// Generates [`Mutant`] and [`ALL`] from one table.
macro_rules! mutants {
    ($($variant:ident = $name:literal, violates $violates:literal: $description:literal;)+) => {
        /// A deliberate bug.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Mutant {
            $(#[doc = $description] $variant,)+
        }

        /// All mutants.
        pub const ALL: &[MutantInfo] = &[
            $(MutantInfo { mutant: Mutant::$variant, name: $name, description: $description, violates: $violates },)+
        ];
    };
}

mutants! {
    AckBeforeFsync = "ack-before-fsync", violates "I2 ack before fsync":
        "the write-ahead log acknowledges a write first and only syncs it before the next write";
    SkipFsync = "skip-fsync", violates "I2 ack before fsync":
        "every 64th write to the write-ahead log is acknowledged without an fsync";
    WalEndUnchecked = "wal-end-unchecked", violates "I15 missing data":
        "recovery takes the end of the last existing file for the end of the write-ahead log";
    RollbackNotWitnessed = "rollback-not-witnessed", violates "I15 missing data":
        "a broker is accepted although it recovered less of its write-ahead log than it had announced";
    RevertedLogIgnored = "reverted-log-ignored", violates "I15 missing data":
        "a follower keeps running although it lacks an entry that it has acknowledged to its leader";
    ConflictIgnored = "conflict-ignored", violates "I17 the last copy is overwritten":
        "a follower accepts a leader whose log lacks entries that the follower has committed";
    ReplicaDiverges = "replica-diverges", violates "I6 replicas differ":
        "one replica stores another timestamp, with a valid checksum, which only a scrub can detect";
    DamageNotReported = "damage-not-reported", violates "I15 missing data":
        "the cluster stays healthy although a segment is damaged on every replica";
    PurgeWaitsForFollower = "purge-waits-for-follower", violates "I18 a majority waits":
        "a leader keeps the entries that a stalled follower lacks, until its write-ahead log is full";
    RotationWithoutSync = "rotation-without-sync", violates "I2 a power failure damages older writes":
        "without fsync, the next WAL file is started before the previous one is durable";
    PowerFailureAsRollback = "power-failure-as-rollback", violates "I2 a power failure damages older writes":
        "without fsync, a partition's lost entries stop the broker or quarantine its data";
    ReplacementUnchecked = "replacement-unchecked", violates "I17 a last copy is declared lost":
        "an empty data directory replaces one that the cluster cannot do without";
    ReturningDiskWaits = "returning-disk-waits", violates "I4 a replaced disk does not rejoin":
        "a data directory that returns after a replacement waits for the leader to contact it";
    SlowLeaderStays = "slow-leader-stays", violates "I18 a majority waits":
        "a demoted broker keeps leading its partitions";
    SlowControllerStays = "slow-controller-stays", violates "I18 a majority waits":
        "a demoted broker keeps leading the metadata group";
    SlowByFixedThreshold = "slow-by-fixed-threshold", violates "I18 a majority is demoted":
        "a broker demotes itself although its peers are equally slow";
    ExcludedBrokerServes = "excluded-broker-serves", violates "I19 a broken link":
        "a broker keeps its clients although the connected majority excludes it";
    CutOffBrokerServes = "cut-off-broker-serves", violates "I19 a cut-off broker":
        "a broker keeps its clients although it cannot reach a majority of the voters";
    OneWayLinkIgnored = "one-way-link-ignored", violates "I19 a one-way link":
        "a peer counts as alive although only one of the two brokers can open connections";
    VotersIgnoreZones = "voters-ignore-zones", violates "I19 a lost zone":
        "the controller selects the metadata voters regardless of their zones";
    LateHeartbeatIgnored = "late-heartbeat-ignored", violates "I18 slow links":
        "a leader abandons a heartbeat after one heartbeat interval";
    VoteNotPersisted = "vote-not-persisted", violates "I2 two votes in one term":
        "a vote is granted without being written to the write-ahead log";
    TruncateNotPersisted = "truncate-not-persisted", violates "I2 truncated entries reappear":
        "neither a truncation nor the append after it removes entries when the log is replayed";
    CommittedTooFar = "committed-too-far", violates "I9 uncommitted entries applied":
        "after a restart, entries are applied up to the last entry of the log instead of the commit \
         index";
    BadCrcAccepted = "bad-crc-accepted", violates "I4 corruption accepted":
        "WAL recovery accepts frames whose body fails its checksum";
    CorruptionAsTornTail = "damage-as-torn-tail", violates "I4 durable entries lost":
        "corruption in the newest WAL file silently truncates the log";
    FsyncErrorRetried = "fsync-error-retried", violates "I3 fsync retried":
        "a failed WAL fsync is retried once and the result is trusted";
    PurgeOneTooFar = "purge-one-too-far", violates "I7 purge beyond the snapshot":
        "a purge removes the first entry that the persisted state does not cover";
    WalReleasedEarly = "wal-released-early", violates "I7 log released before it is covered":
        "the oldest WAL file that is still needed is released";
    ApplyBeforeCommit = "apply-before-commit", violates "I5 apply before commit":
        "a follower treats the last entry of each request as committed";
    HighWatermarkFromAppend = "high-watermark-from-append", violates "I1 commit without a quorum":
        "a leader counts entries as replicated when they are sent";
    ProducersNotInSnapshot = "producers-not-in-snapshot", violates "I7 producer state lost":
        "state files and snapshots omit the producer state";
    CheckpointBeforeSegmentSync = "checkpoint-before-segment-sync", violates "I7 checkpoint before data":
        "checkpoints reference segments that were not synced, and the Raft log is purged up to them";
    StaleLeaderReads = "stale-leader-reads", violates "I9 stale read":
        "a leader reports the end offset of its partition without confirming its leadership with a \
         quorum";
    IsrIgnoresLag = "isr-ignores-lag", violates "min.insync.replicas not enforced":
        "every voter counts as in sync, even if it is lagging or dead";
    ReplicaIdReused = "replica-id-reused", violates "I4 lost votes and entries":
        "a broker that restarts with an empty disk keeps its old replica ids";
    DuplicatesAfterFailover = "duplicates-after-failover", violates "C7 duplicate after failover":
        "the first entry of a new leader is not checked for duplicates";
    AppliedNotAtomic = "applied-not-atomic", violates "I7 entries applied twice":
        "the applied index in state files sometimes lags one entry behind the data";
    UnknownReportedAsFailure = "unknown-told-as-failure", violates "C16 unknown outcome reported as definite":
        "a produce request with an unknown outcome is reported as definitely not written";
    SequenceGapAccepted = "sequence-gap-accepted", violates "C7 reordered or duplicated batches":
        "a batch of a known producer is appended with any sequence number, unless it is a tracked \
         duplicate";
    ContentNotCompared = "content-not-compared", violates "I16 a different batch is acknowledged as a duplicate":
        "a batch with the sequence numbers of a tracked batch is a duplicate whatever its records are";
    EpochOfReplica = "epoch-of-replica", violates "I6 bytes differ between replicas":
        "batches are stamped with the epoch that the replica has published";
    InstallWithoutCheckpoint = "install-without-checkpoint", violates "I7 installed snapshot lost":
        "the Raft log is purged before a checkpoint references the installed snapshot";
    ProducerIdsReused = "producer-ids-reused", violates "C7 two producers with one id":
        "the producer id counter does not advance";
    OrphanDeleted = "orphan-deleted", violates "I11 deletion without a command":
        "a replica is deleted because its topic is not in the recovered metadata";
    LaggingOutOfRange = "lagging-out-of-range", violates "I5 high watermark appears to move backwards":
        "a replica that has not caught up reports an offset as out of range";
    GrantBeforeRelease = "grant-before-release", violates "I12 two owners":
        "a partition is assigned to the next group member before the current owner has released it";
    AssignedOneTooFar = "assigned-one-too-far", violates "C8 a record skipped":
        "a group member starts one record past the committed offset";
    CommitNotAwaited = "commit-not-awaited", violates "I12 committed offset lost":
        "an offset commit is acknowledged before Raft has committed it";
    PartitionLeftOut = "partition-left-out", violates "C9 a partition without a consumer":
        "a rebalance leaves the last partition unassigned";
    SessionsNeverEnd = "sessions-never-end", violates "C9 a partition without a consumer":
        "members that stop sending heartbeats keep their partitions forever";
    EvictedEarly = "expelled-early", violates "I12 two owners":
        "a member is evicted after a fifth of its session timeout without a heartbeat, regardless of \
         its lease";
    ExtentsNotSynced = "extents-not-synced", violates "I7 checkpoint before data":
        "a checkpoint references segments whose WAL extent tables were not synced";
    SharedFileRecycled = "shared-file-recycled", violates "I7 log released before it is covered":
        "the write-ahead log reuses a file while segments still reference batches in it";
    KeyOrderIgnored = "keys-overtake", violates "queues: per-key ordering":
        "a key-ordered queue delivers the next record of a key before the previous one is acknowledged";
    AckNotAwaited = "done-not-awaited", violates "queues: no redelivery after a confirmed acknowledgement":
        "an acknowledgement is confirmed to the worker before a majority has stored it";
    AckStateNotInSnapshot = "ledgers-not-in-snapshot", violates "queues: the ack state survives the loss of any broker":
        "state files and snapshots of a partition omit the ack state of its queues";
    AckOneTooFar = "done-one-too-far", violates "queues: no record is lost":
        "the ack state marks one more record as acknowledged than the worker requested";
    LeasesNeverEnd = "leases-never-end", violates "queues: no record is lost":
        "a record whose worker has disappeared is never redelivered";
    DispatchFromStaleAckState = "desk-from-old-ledger", violates "queues: no redelivery after a confirmed acknowledgement":
        "a new leader delivers records before it has applied the acknowledgements that the previous \
         leader confirmed";
    ReleaseAsAck = "put-back-as-done", violates "queues: no record is lost":
        "a record that its worker releases is treated as acknowledged";
    DeadLettersRepeat = "dead-letters-repeat", violates "queues: each dead letter is written once":
        "a leader that finds a record still pending writes its dead letter again";
    DisconnectedWorkersServed = "gone-workers-served", violates "queues: no delivery to disconnected workers":
        "a disconnected worker keeps receiving records until its wait time elapses";
    NewPartitionsFromLatest = "later-from-latest", violates "C8 a record skipped":
        "a group that starts from the latest offset also does so in partitions that are added later";
    LastBlockPlain = "last-block-plain", violates "encryption: no plaintext on disk":
        "the last, partial cipher block of an encrypted file is also stored as plaintext";
    KeyUsedBeforeSync = "key-used-before-sync", violates "encryption: no file outlives its key":
        "a rotation uses the new data key before the keyring is synced";
    WalBeforeKeyCheck = "wal-before-key-check", violates "encryption: a wrong key changes nothing":
        "a starting broker opens the write-ahead log before it checks the root key";
    TombstoneEarly = "tombstone-early", violates "I11 a deleted key reappears":
        "compaction removes a tombstone in the first round that sees it";
    OldestKept = "oldest-kept", violates "I11 the newest record of a key is lost":
        "compaction keeps the oldest record of each key";
    UnconfirmedLookup = "unconfirmed-lookup", violates "key lookup: stale read":
        "a leader serves key lookups without confirming its leadership with a quorum";
    UnindexedIgnored = "unindexed-ignored", violates "key lookup: stale read":
        "a key lookup ignores the records that have not been indexed yet";
    IndexChangesNotSaved = "index-changes-not-saved", violates "key lookup: stale read after a crash":
        "a checkpoint of the key index advances a table's offset, but keeps its changes only in memory";
    OldestRunFirst = "oldest-run-first", violates "key lookup: stale read after a crash":
        "a key that the key index has not cached is looked up in its oldest run first";
    AbortedLookedUp = "aborted-looked-up", violates "key lookup: an uncommitted record is visible":
        "a key lookup returns records of aborted transactions";
    ConditionNotRechecked = "condition-not-rechecked", violates "key lookup: lost update":
        "a conditional write is appended although its key changed after the evaluation";
    AppendAtUnconditional = "append-at-unconditional", violates "key lookup: lost update":
        "a conditional append takes effect wherever the log ends";
    KeyInFlightIgnored = "key-in-flight-ignored", violates "key lookup: lost update":
        "a conditional write is proposed while another write of its key is in flight";
    RetryFailsCondition = "retry-fails-condition", violates "C16 unknown outcome reported as definite":
        "the retry of an applied conditional write is reported as a failed condition";
    CopiedBatchDropped = "copied-batch-dropped", violates "mirrors: an offset holds the same record in both clusters":
        "a mirror replaces one of several fetched batches with a gap";
    CopiedOffsetUnclamped = "copied-offset-unclamped", violates "mirrors: no group offset exceeds the log end":
        "a mirror copies a group offset that is beyond the end of the copy";
    LastOffsetsNotCopied = "last-offsets-not-copied", violates "mirrors: consumers resume at their last commit":
        "a switchover does not copy the group offsets";
    UnsealedAtPromotion = "unsealed-at-promotion", violates "mirrors: at most one cluster accepts writes":
        "a switchover releases the seal of the source although it promotes the copies";
    DivergedTopicAdopted = "diverged-topic-adopted", violates "mirrors: an offset holds the same record in both clusters":
        "a failback continues a topic in place although it has records that the source lacks";
    LostRecordsUncounted = "lost-records-uncounted", violates "mirrors: no silent gap":
        "records that retention removed before a mirror copied them are not counted";
    AbortedSeen = "aborted-seen", violates "transactions: an uncommitted record is visible":
        "consumers receive records of aborted transactions";
    UncommittedSeen = "undecided-seen", violates "transactions: an uncommitted record is visible":
        "consumers receive records of transactions that are still open";
    LocalDeleteBeforeUpload = "local-delete-before-upload", violates "tiered storage: every offset is readable":
        "local retention deletes segments whose upload is not committed";
    CleanupDeletesActiveUpload = "cleanup-deletes-active-upload", violates "tiered storage: every listed object exists":
        "the cleanup removes the objects of an upload that can still be committed";
    StaleRemoteSegmentAccepted = "stale-remote-segment-accepted", violates "tiered storage: remote segments are contiguous":
        "a remote segment is added although it does not start at the remote end offset";
    AbandonedUploadKept = "abandoned-upload-kept", violates "tiered storage: only listed objects remain":
        "the cleanup removes expired segments, but not uploads that were never committed";
    UploadNotVerified = "upload-not-verified", violates "tiered storage: every listed object exists":
        "an upload is committed without checking that the store has its objects";
    LostSegmentDeleted = "lost-segment-deleted", violates "I17 the last copy is deleted":
        "a remote segment that ends beyond the leader's log is deleted as an abandoned upload";
    DivergedSegmentIgnored = "diverged-segment-ignored", violates "I17 the last copy is not reported":
        "an unlisted remote segment counts as a duplicate although the log has other records at its offsets";
    QuarantineIgnored = "quarantine-ignored", violates "I17 the last copy is deleted":
        "expired objects are deleted while remote storage has quarantined segments";
    RecoveryWithoutGap = "recovery-without-gap", violates "I6 an offset is reused":
        "an unclean recovery reports a gap, but leaves none";
    UnknownReplicaDeleted = "unknown-replica-deleted", violates "I17 the last copy is deleted":
        "a returning broker deletes the replicas that the recovered metadata does not know";
    CronTickRepeated = "cron-tick-repeated", violates "cron: one record per tick":
        "every attempt to write a tick has a new idempotency key";
}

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

    const NONE_ACTIVE: u8 = u8::MAX;
    /// Discriminant of the active mutant.
    static ACTIVE: AtomicU8 = AtomicU8::new(NONE_ACTIVE);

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
            .compare_exchange(NONE_ACTIVE, number, Ordering::Relaxed, Ordering::Relaxed)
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

/// Like [`is_active`], but true only for call number `nth` in the process, and therefore on only one broker.
#[inline]
#[must_use]
pub fn is_active_once(mutant: Mutant, nth: u64) -> bool {
    static CALLS: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(1);
    is_active(mutant) && CALLS.fetch_add(1, std::sync::atomic::Ordering::Relaxed) == nth
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_kebab_case() {
        let names: BTreeSet<&str> = ALL.iter().map(|info| info.name).collect();
        assert_eq!(names.len(), ALL.len());
        let is_kebab_case = |name: &&str| name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
        assert!(names.iter().all(is_kebab_case));
    }
}
