//! The table of all client operations, with the permission and resource type that each requires.

use engine::security::{AclOperation, ResourceKind};

macro_rules! operations {
    ($($(#[$doc:meta])* $name:ident: $permission:ident $resource:ident,)+) => {
        /// The type of a request. Each public method of [`Api`](crate::Api) that serves clients has its own
        /// variant.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Operation {
            $($(#[$doc])* $name,)+
        }

        impl Operation {
            /// The type of resource that the operation accesses.
            #[must_use]
            pub const fn resource(self) -> ResourceKind {
                match self {
                    $(Self::$name => ResourceKind::$resource,)+
                }
            }

            /// The permission that the operation requires on its resource.
            #[must_use]
            pub const fn permission(self) -> AclOperation {
                match self {
                    $(Self::$name => AclOperation::$permission,)+
                }
            }

            /// All operations.
            pub const ALL: &[Self] = &[$(Self::$name,)+];
        }
    };
}

operations! {
    /// Append records.
    Produce: Write Topic,
    /// Append records to several partitions atomically.
    ProduceAtomically: Write Topic,
    /// Append records that each succeed or fail on their own.
    ProduceIndependently: Write Topic,
    /// Read records.
    Fetch: Read Topic,
    /// Read records from partitions whose state the caller keeps between fetches.
    PollPartitions: Read Topic,
    /// Look up the newest record of a key.
    GetKey: Read Topic,
    /// List the keys of a topic with their newest records.
    ListTopicKeys: Read Topic,
    /// Write or delete one key, optionally under a condition.
    PutKey: Write Topic,
    /// Resolve the position at which to start reading a topic.
    BeginReading: Read Topic,
    /// Look up the earliest offset, the latest offset, or the offset for a timestamp.
    ListOffsets: Describe Topic,
    /// Look up the end offset of a leader epoch.
    FindEpochEnd: Describe Topic,
    /// Look up the record with the highest timestamp.
    FindNewestRecord: Describe Topic,
    /// Describe the active producers of a partition.
    DescribeProducers: Read Topic,
    /// Accept a producer that continues from the middle of its sequence numbers.
    AdoptProducer: Write Topic,
    /// Delete the oldest records of a partition.
    DeleteRecords: Delete Topic,
    /// Resolve topic IDs to names.
    NameTopics: Describe Topic,
    /// Allocate a producer ID.
    InitProducer: Describe Cluster,
    /// Fetch metadata about topics, leaders and brokers.
    GetMetadata: Describe Topic,
    /// Fetch metadata about brokers only.
    GetBrokerMetadata: Describe Topic,
    /// Create a topic.
    CreateTopic: Create Topic,
    /// Delete a topic.
    DeleteTopic: Delete Topic,
    /// Restore a deleted topic.
    UndeleteTopic: Create Topic,
    /// Permanently remove a deleted topic.
    PurgeTopic: Delete Topic,
    /// List deleted topics.
    ListDeletedTopics: Describe Topic,
    /// Change a topic's settings or add partitions.
    UpdateTopic: Alter Topic,
    /// Compact a topic immediately.
    CompactTopic: Alter Topic,
    /// Describe topics.
    DescribeTopics: Describe Topic,
    /// Describe partitions and their replicas.
    DescribePartitions: Describe Topic,
    /// Transfer the leadership of a partition to another broker.
    TransferLeader: Alter Cluster,
    /// Force the recovery of a partition that has lost its majority.
    RecoverPartition: Alter Cluster,
    /// Force the recovery of a cluster that has lost the majority of its metadata voters.
    RecoverCluster: Alter Cluster,
    /// Leave a gap in the offsets of a partition.
    SkipOffsets: Alter Cluster,
    /// List the quarantined segments in remote storage.
    ListQuarantinedSegments: Describe Cluster,
    /// Read a quarantined segment. If its topic exists, this also requires the permission to read the topic.
    ReadQuarantinedSegment: Alter Cluster,
    /// Delete a quarantined segment.
    DiscardQuarantinedSegment: Alter Cluster,
    /// Start a scrub. Skipping offsets or trusting a broker also requires the permission to delete the topic's records.
    StartScrub: Alter Cluster,
    /// Get the progress and the findings of a scrub.
    DescribeScrub: Describe Cluster,
    /// Stop a scrub.
    CancelScrub: Alter Cluster,
    /// List all brokers.
    ListBrokers: Describe Cluster,
    /// Describe one broker.
    DescribeBroker: Describe Cluster,
    /// Get the health of a broker's components.
    BrokerHealth: Describe Cluster,
    /// Collect a broker's settings, metrics and log.
    InspectBroker: Alter Cluster,
    /// Read the settings of one broker.
    DescribeBrokerSettings: DescribeConfigs Cluster,
    /// List the resources that have settings.
    ListConfigResources: DescribeConfigs Cluster,
    /// Get the cluster's status.
    ClusterStatus: Describe Cluster,
    /// Describe the metadata Raft group.
    DescribeQuorum: Describe Cluster,
    /// Get the cluster's recent throughput.
    ClusterTraffic: Describe Cluster,
    /// Diagnose problems with one resource.
    Explain: Describe Topic,
    /// List the resources that have problems.
    ExplainAll: Describe Topic,
    /// Get the time series of the last hour.
    LastHour: Describe Topic,
    /// Get the status of a rolling upgrade.
    UpgradeStatus: Describe Cluster,
    /// Finalize a rolling upgrade.
    FinalizeUpgrade: Alter Cluster,
    /// Get the state of encryption at rest on every broker.
    EncryptionStatus: Describe Cluster,
    /// Rotate the keys with which brokers encrypt their data directories.
    RotateEncryptionKeys: Alter Cluster,
    /// Drain or remove a broker, reassign partitions, or change a topic's replication factor.
    StartJob: Alter Cluster,
    /// List reassignment jobs.
    ListJobs: Describe Cluster,
    /// Cancel a reassignment job.
    CancelJob: Alter Cluster,
    /// Return a drained broker to service.
    UndrainBroker: Alter Cluster,
    /// Check whether a broker can be stopped or erased.
    CheckBrokerStop: Describe Cluster,
    /// Confirm that no copy of the cluster needs the objects in remote storage.
    ConfirmRemoteOwnership: Alter Cluster,
    /// Join a consumer group.
    JoinGroup: Read Group,
    /// Send a consumer group heartbeat.
    Heartbeat: Read Group,
    /// Leave a consumer group.
    LeaveGroup: Read Group,
    /// Join or rejoin a group with Kafka's classic protocol (`JoinGroup`).
    JoinClassic: Read Group,
    /// Get the member's assignment in a classic group (`SyncGroup`).
    SyncClassic: Read Group,
    /// Send a heartbeat to a classic group.
    HeartbeatClassic: Read Group,
    /// Leave a classic group.
    LeaveClassic: Read Group,
    /// Join, stay in or leave a group with Kafka's consumer protocol (KIP-848).
    HeartbeatAssigned: Read Group,
    /// Commit offsets with Kafka semantics.
    CommitAsKafka: Read Group,
    /// Find the broker that coordinates a group.
    FindCoordinator: Describe Group,
    /// Initialize a producer with a transactional ID.
    BeginProducer: Write TransactionalId,
    /// Add partitions to a transaction.
    JoinTransaction: Write TransactionalId,
    /// Commit a group's offsets as part of a transaction.
    CommitInTransaction: Write TransactionalId,
    /// Commit or abort a transaction.
    EndTransaction: Write TransactionalId,
    /// Find the broker that coordinates a transaction.
    FindTransactionCoordinator: Describe TransactionalId,
    /// Abort another producer's transaction.
    AbortTransaction: Write TransactionalId,
    /// Describe transactions.
    DescribeTransactions: Describe TransactionalId,
    /// List all groups in Kafka's format.
    ListKafkaGroups: Describe Group,
    /// Describe a group in Kafka's format.
    DescribeKafkaGroup: Describe Group,
    /// Commit offsets.
    CommitOffsets: Read Group,
    /// Commit offsets that are not beyond the end of their partition.
    CommitOffsetsUpToEnd: Read Group,
    /// Read committed offsets.
    FetchOffsets: Describe Group,
    /// Delete committed offsets.
    DeleteOffsets: Delete Group,
    /// Reset committed offsets.
    ResetOffsets: Read Group,
    /// List all groups.
    ListGroups: Describe Group,
    /// Describe groups.
    DescribeGroups: Describe Group,
    /// Delete a group.
    DeleteGroup: Delete Group,
    /// Pause or resume a group.
    PauseGroup: Alter Group,
    /// Create a queue.
    CreateQueue: Create Group,
    /// Update a queue's settings.
    UpdateQueue: Alter Group,
    /// Pause or resume delivery from a queue.
    PauseQueue: Alter Group,
    /// Rotate a webhook's signing secret.
    RotateSecret: Alter Subscription,
    /// Compare a signing secret and headers with those of a webhook.
    CheckWebhook: Alter Subscription,
    /// Send a test record to a webhook endpoint.
    TestEndpoint: Alter Subscription,
    /// Delete a queue.
    DeleteQueue: Delete Group,
    /// List all queues.
    ListQueues: Describe Group,
    /// List who set the topics or destination of queues and cron schedules.
    ListResourceDetails: Describe Group,
    /// Describe one queue.
    DescribeQueue: Describe Group,
    /// Reset a queue's position.
    SeekQueue: Alter Group,
    /// End the backoff of jobs, or deliver finished jobs again.
    RetryJobs: Alter Group,
    /// Acknowledge jobs without a lease.
    CancelJobs: Alter Group,
    /// Lease records.
    Receive: Read Group,
    /// Settle leased records, for example by acknowledging them.
    Settle: Read Group,
    /// Join, stay in or leave a Kafka share group (KIP-932).
    HeartbeatShareGroup: Read Group,
    /// Open a share session.
    OpenShareSession: Read Group,
    /// Acquire records in a share session.
    ShareFetch: Read Group,
    /// Acknowledge records in a share session.
    ShareAcknowledge: Read Group,
    /// List all share groups.
    ListShareGroups: Describe Group,
    /// List the share consumers of a queue.
    ListQueueMembers: Describe Group,
    /// List the running and retrying records of a queue.
    ListQueueJobs: Describe Group,
    /// Read the settings of a share group.
    DescribeShareGroupConfig: DescribeConfigs Group,
    /// Change the settings of a share group.
    AlterShareGroupConfig: AlterConfigs Group,
    /// Set the start offsets of a share group.
    AlterShareGroupOffsets: Read Group,
    /// Remove topics from a share group.
    DeleteShareGroupOffsets: Delete Group,
    /// List dead letters.
    ListDeadLetters: Read Topic,
    /// Redrive or discard dead letters.
    SettleDeadLetters: Delete Topic,
    /// List delayed records.
    ListScheduled: Read Topic,
    /// Cancel a delayed record.
    CancelScheduled: Write Topic,
    /// Create a cron schedule.
    CreateCron: Write Topic,
    /// Change a cron schedule. A new topic also requires the permission to write to it.
    UpdateCron: Write Topic,
    /// Pause or resume a cron schedule.
    PauseCron: Write Topic,
    /// Delete a cron schedule.
    DeleteCron: Write Topic,
    /// Write one extra record of a cron schedule.
    TriggerCron: Write Topic,
    /// Describe a cron schedule.
    DescribeCron: Read Topic,
    /// List cron schedules.
    ListCrons: Read Topic,
    /// Validate the definition of a cron schedule.
    ValidateCron: Describe Topic,
    /// Trace the delivery of a record.
    TraceRecord: Read Topic,
    /// Register a schema under a subject.
    RegisterSchema: Write Subject,
    /// Import schemas with their IDs.
    ImportSchemas: Alter Cluster,
    /// Find the version of a subject that has a schema.
    LookupSchema: Read Subject,
    /// Check a schema against a subject's compatibility level.
    CheckCompatibility: Read Subject,
    /// Get a schema by its ID or GUID.
    GetSchema: Read Subject,
    /// Get the schema with which a record is decoded.
    DecodeRecord: Read Subject,
    /// Get the schema with which a record is encoded.
    EncodeRecord: Read Subject,
    /// List the versions that have a schema.
    ListSchemaUsage: Read Subject,
    /// Get one version of a subject.
    GetSchemaVersion: Read Subject,
    /// List the schemas that reference a version.
    ListReferencingSchemas: Read Subject,
    /// List the versions of a subject.
    DescribeSubject: Describe Subject,
    /// List all subjects.
    ListSubjects: Describe Subject,
    /// List all versions with their schemas.
    ListSchemas: Read Subject,
    /// Delete a subject or one of its versions.
    DeleteSubject: Delete Subject,
    /// Get the compatibility level and mode of a subject or of the registry.
    GetSchemaSettings: Describe Subject,
    /// Change the compatibility level or mode of a subject or of the registry.
    AlterSchemaSettings: Alter Subject,
    /// Create a user or change their roles.
    PutUser: Alter Cluster,
    /// Change a user's password.
    ChangePassword: Alter Cluster,
    /// Compare a password with a user's credentials.
    CheckPassword: Alter Cluster,
    /// Set a user's pre-salted SCRAM credentials.
    SaltPassword: Alter Cluster,
    /// Delete a user.
    DeleteUser: Alter Cluster,
    /// List all users.
    ListUsers: Describe Cluster,
    /// Add or remove ACLs.
    ChangeRules: Alter Cluster,
    /// List ACLs.
    ListRules: Describe Cluster,
    /// Check whether the ACLs grant a user a permission.
    CheckRight: Describe Cluster,
    /// List what a changed or deleted user's name can still use.
    ListRemainingAccess: Describe Cluster,
    /// List the ACLs that allow the same as removed ones.
    ListRemainingGrants: Describe Cluster,
    /// Set the quota of a user, client or topic.
    SetQuota: Alter Cluster,
    /// Change individual rates of a quota.
    ChangeRates: Alter Cluster,
    /// Delete a quota.
    DeleteQuota: Alter Cluster,
    /// List all quotas.
    ListQuotas: Describe Cluster,
    /// Create an API key for a user.
    CreateKey: Alter Cluster,
    /// Delete an API key.
    DeleteKey: Alter Cluster,
    /// List all API keys.
    ListKeys: Describe Cluster,
    /// Read the metrics of a broker.
    ReadMetrics: Describe Cluster,
    /// Set a non-zero start offset for an empty partition.
    BeginPartition: Alter Topic,
    /// Append records to a topic that is being restored.
    RestoreRecords: Write Topic,
    /// Read a partition with its markers and open transactions, for a backup.
    ReadPartition: Read Topic,
    /// Read which transactions are decided, and the group offsets at the same point, for a backup.
    SnapshotTransactions: Describe Topic,
    /// Find out whether ACLs make a backup, an export or a mirror incomplete.
    FindHiddenResources: Describe Topic,
    /// Read the users with their hashed credentials, the ACLs and the quotas.
    ExportUsers: Alter Cluster,
    /// Restore users, API keys, ACLs and quotas.
    ImportUsers: Alter Cluster,
    /// Get the records that a queue has acknowledged.
    QueueProgress: Describe Group,
    /// Create a queue in the paused state.
    CreatePausedQueue: Create Group,
    /// Set the records that a queue has acknowledged.
    SetQueueProgress: Alter Group,
    /// Create a mirror of another cluster.
    CreateMirror: Alter Cluster,
    /// Check a new mirror against its source without creating it.
    PreviewMirror: Alter Cluster,
    /// List all mirrors.
    ListMirrors: Describe Cluster,
    /// Get the status of a mirror.
    MirrorStatus: Describe Cluster,
    /// Change the topics, addresses or credentials of a mirror.
    UpdateMirror: Alter Cluster,
    /// Pause a mirror.
    PauseMirror: Alter Cluster,
    /// Resume a mirror.
    ResumeMirror: Alter Cluster,
    /// Copy stopped topics of a mirror again.
    ResyncMirror: Alter Cluster,
    /// Delete a mirror.
    DeleteMirror: Alter Cluster,
    /// Seal the source of a mirror, copy the rest and promote the mirror.
    SwitchoverMirror: Alter Cluster,
    /// Cancel a switchover.
    CancelSwitchover: Alter Cluster,
    /// Promote a mirror without its source.
    FailoverMirror: Alter Cluster,
    /// Describe topics for a mirror in another cluster.
    DescribeMirrorSource: Read Topic,
    /// Make topics read-only for a switchover.
    SealTopics: Alter Topic,
    /// Release the seal of a cancelled switchover.
    UnsealTopics: Alter Topic,
    /// Make sealed or detached topics writable.
    ReleaseTopics: Alter Cluster,
    /// Record the owner of resources. Topics, queues and subjects require their delete permission instead.
    ClaimResources: Alter Cluster,
    /// Remove the owner of resources, with the same permissions.
    ReleaseResources: Alter Cluster,
    /// List the owners of resources.
    ListClaims: Describe Topic,
    /// Name the owners that can undo a change of resources.
    CheckOwners: Describe Topic,
    /// Validate declarations of resources.
    ValidateResources: Describe Topic,
    /// Get the caller's identity.
    WhoAmI: Describe Cluster,
    /// List the caller's permissions.
    ListOwnRights: Describe Cluster,
}

impl Operation {
    /// True if the operation is recorded in the audit log, because it changes what other clients see or may
    /// do.
    pub(crate) fn is_audited(self) -> bool {
        let modifies =
            matches!(self.permission(), AclOperation::Create | AclOperation::Delete | AclOperation::Alter);
        modifies
            || self.is_cron_write()
            || matches!(
                self,
                Self::ResetOffsets
                    | Self::AlterShareGroupConfig
                    | Self::AlterShareGroupOffsets
                    | Self::CancelScheduled
                    | Self::RegisterSchema
            )
    }

    /// True if the operation changes or triggers a cron schedule. Its audit entry names the schedule.
    pub(crate) const fn is_cron_write(self) -> bool {
        matches!(
            self,
            Self::CreateCron | Self::UpdateCron | Self::PauseCron | Self::DeleteCron | Self::TriggerCron
        )
    }

    /// True if the audit entry captures all state that the operation changes, so that equal states before and
    /// after mean a no-op.
    pub(crate) const fn has_audited_state(self) -> bool {
        matches!(
            self,
            Self::CreateTopic
                | Self::DeleteTopic
                | Self::UndeleteTopic
                | Self::PurgeTopic
                | Self::UpdateTopic
                | Self::CreateQueue
                | Self::CreatePausedQueue
                | Self::UpdateQueue
                | Self::RegisterSchema
                | Self::ImportSchemas
                | Self::CreateCron
                | Self::UpdateCron
                | Self::PauseCron
                | Self::DeleteCron
        )
    }

    /// True if the operation derives its change from the local metadata image, and does not refresh the image
    /// itself. With a stale image, it could skip all or part of the change and still report success.
    pub(crate) const fn needs_current_metadata(self) -> bool {
        self.is_cron_write()
            || matches!(
                self,
                Self::PutUser
                    | Self::ChangePassword
                    | Self::SaltPassword
                    | Self::DeleteUser
                    | Self::CreateKey
                    | Self::ChangeRules
                    | Self::SetQuota
                    | Self::ChangeRates
                    | Self::CheckPassword
                    | Self::CheckWebhook
                    | Self::ClaimResources
                    | Self::ReleaseResources
                    | Self::ListClaims
                    | Self::ValidateResources
                    | Self::UpdateTopic
                    | Self::DeleteTopic
                    | Self::PurgeTopic
                    | Self::DeleteOffsets
                    | Self::ResetOffsets
                    | Self::UpdateQueue
                    | Self::PauseQueue
                    | Self::DeleteQueue
                    | Self::AlterShareGroupConfig
                    | Self::AlterShareGroupOffsets
                    | Self::DeleteShareGroupOffsets
            )
    }

    /// True if request quotas do not apply. A throttled consumer must not also lose its partitions, and
    /// quotas must always remain changeable.
    pub(crate) const fn is_quota_exempt(self) -> bool {
        let keeps_membership = matches!(
            self,
            Self::Heartbeat
                | Self::LeaveGroup
                | Self::HeartbeatClassic
                | Self::HeartbeatAssigned
                | Self::SyncClassic
                | Self::LeaveClassic
                | Self::Settle
                | Self::HeartbeatShareGroup
                | Self::ShareAcknowledge
        );
        // Frontends call this while preparing another request, which is the one that is counted.
        let is_part_of_another = matches!(
            self,
            Self::NameTopics
                | Self::OpenShareSession
                | Self::ListShareGroups
                | Self::DecodeRecord
                | Self::EncodeRecord
        );
        keeps_membership
            || is_part_of_another
            || self.is_self_query()
            || matches!(self, Self::SetQuota | Self::ChangeRates | Self::DeleteQuota | Self::ListQuotas)
    }

    /// True if the operation only concerns the caller, and so requires no permission.
    pub(crate) const fn is_self_query(self) -> bool {
        matches!(self, Self::WhoAmI | Self::ListOwnRights)
    }

    /// The operation's name in the audit log, such as `create_topic`.
    pub(crate) fn name(self) -> String {
        let mut name = String::new();
        for character in format!("{self:?}").chars() {
            if character.is_uppercase() && !name.is_empty() {
                name.push('_');
            }
            name.push(character.to_ascii_lowercase());
        }
        name
    }
}
