//! What clients can ask for, in one table: the place for whatever holds for all requests.

use engine::security::{ResourceKind, Right};

macro_rules! operations {
    ($($(#[$doc:meta])* $name:ident: $right:ident $resource:ident,)+) => {
        /// A request by its kind. Each public method of [`Api`](crate::Api) that answers clients names its own.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum Operation {
            $($(#[$doc])* $name,)+
        }

        impl Operation {
            /// What it is about.
            #[must_use]
            pub const fn resource(self) -> ResourceKind {
                match self {
                    $(Self::$name => ResourceKind::$resource,)+
                }
            }

            /// What one has to be allowed to do to it.
            #[must_use]
            pub const fn right(self) -> Right {
                match self {
                    $(Self::$name => Right::$right,)+
                }
            }

            /// All of them.
            pub const EVERY: &[Self] = &[$(Self::$name,)+];
        }
    };
}

operations! {
    /// Append records.
    Produce: Write Topic,
    /// Append records to several partitions, all or none.
    ProduceAtomically: Write Topic,
    /// Read records.
    Fetch: Read Topic,
    /// Begin to read a topic from wherever.
    BeginReading: Read Topic,
    /// Ask for the first, the last or the next offset at a time.
    ListOffsets: Describe Topic,
    /// Ask where the records of a leader's epoch end.
    FindEpochEnd: Describe Topic,
    /// Ask for the record with the latest time.
    FindNewestRecord: Describe Topic,
    /// Look at who writes to a partition.
    DescribeProducers: Read Topic,
    /// Go on in the middle of a producer's numbers.
    AdoptProducer: Write Topic,
    /// Remove the oldest records of a partition.
    DeleteRecords: Delete Topic,
    /// Find the names of topics by their ids.
    NameTopics: Describe Topic,
    /// Get a producer id.
    InitProducer: Describe Cluster,
    /// Find topics, leaders and brokers.
    GetMetadata: Describe Topic,
    /// Create a topic.
    CreateTopic: Create Topic,
    /// Delete a topic.
    DeleteTopic: Delete Topic,
    /// Give a deleted topic its name back.
    UndeleteTopic: Create Topic,
    /// Look at deleted topics.
    ListDeletedTopics: Describe Topic,
    /// Change the settings of a topic, or let it grow.
    UpdateTopic: Alter Topic,
    /// Compact a topic at once.
    CompactTopic: Alter Topic,
    /// Look at topics.
    DescribeTopics: Describe Topic,
    /// Look at replicas.
    DescribePartitions: Describe Topic,
    /// Give the leadership of a partition to another broker.
    TransferLeader: Alter Cluster,
    /// Let a partition go on without its majority.
    RecoverPartition: Alter Cluster,
    /// Let the cluster go on without most of the brokers that vote.
    RecoverCluster: Alter Cluster,
    /// Look at all brokers.
    ListBrokers: Describe Cluster,
    /// Look at one broker.
    DescribeBroker: Describe Cluster,
    /// Look at the components of one broker.
    BrokerHealth: Describe Cluster,
    /// Look into one broker: its settings, metrics and log.
    InspectBroker: Alter Cluster,
    /// Read the settings of one broker.
    DescribeBrokerSettings: DescribeConfigs Cluster,
    /// Look at the state of the cluster.
    ClusterStatus: Describe Cluster,
    /// Look at what went through the cluster lately.
    ClusterTraffic: Describe Cluster,
    /// Ask what is wrong with something, and why.
    Explain: Describe Topic,
    /// Ask with which things something is wrong.
    ExplainAll: Describe Topic,
    /// Look at the counts of the last hour.
    LastHour: Describe Topic,
    /// Look at how far a rolling upgrade is.
    UpgradeStatus: Describe Cluster,
    /// End a rolling upgrade.
    FinalizeUpgrade: Alter Cluster,
    /// Empty or remove a broker, move partitions, or give a topic another number of replicas.
    StartJob: Alter Cluster,
    /// Look at what the brokers move.
    ListJobs: Describe Cluster,
    /// Take back an order.
    CancelJob: Alter Cluster,
    /// Take a drained broker back into service.
    UndrainBroker: Alter Cluster,
    /// Become a member.
    JoinGroup: Read Group,
    /// Stay a member.
    Heartbeat: Read Group,
    /// Be no member any more.
    LeaveGroup: Read Group,
    /// Become a member of a group of Kafka's classic protocol, or come to its next meeting.
    JoinClassic: Read Group,
    /// Learn what to do in such a group.
    SyncClassic: Read Group,
    /// Stay a member of such a group.
    HeartbeatClassic: Read Group,
    /// Be no member of such a group any more.
    LeaveClassic: Read Group,
    /// Become, be or end being a member to which the broker assigns, as Kafka's clients do.
    HeartbeatAssigned: Read Group,
    /// Commit offsets as Kafka's clients do.
    CommitAsKafka: Read Group,
    /// Ask which broker coordinates a group.
    FindCoordinator: Describe Group,
    /// Begin to write under a transactional id.
    BeginProducer: Write TransactionalId,
    /// Let partitions belong to a transaction.
    JoinTransaction: Write TransactionalId,
    /// Let offsets of a group belong to a transaction.
    CommitInTransaction: Write TransactionalId,
    /// End a transaction.
    EndTransaction: Write TransactionalId,
    /// Ask which broker coordinates a transaction.
    FindTransactionCoordinator: Describe TransactionalId,
    /// Abort somebody's transaction.
    AbortTransaction: Write TransactionalId,
    /// Look at transactions.
    DescribeTransactions: Describe TransactionalId,
    /// Look at all groups as Kafka's tools do.
    ListKafkaGroups: Describe Group,
    /// Look at a group as Kafka's tools do.
    DescribeKafkaGroup: Describe Group,
    /// Commit offsets.
    CommitOffsets: Read Group,
    /// Commit offsets that do not lie behind the end of a partition.
    CommitOffsetsUpToEnd: Read Group,
    /// Read committed offsets.
    FetchOffsets: Describe Group,
    /// Forget committed offsets.
    DeleteOffsets: Delete Group,
    /// Move committed offsets.
    ResetOffsets: Read Group,
    /// Look at all groups.
    ListGroups: Describe Group,
    /// Look at groups.
    DescribeGroups: Describe Group,
    /// Remove a group.
    DeleteGroup: Delete Group,
    /// Let the members of a group stop reading, or go on.
    PauseGroup: Alter Group,
    /// Create a queue.
    CreateQueue: Create Group,
    /// Change a queue.
    UpdateQueue: Alter Group,
    /// Let a queue hand out nothing, or go on.
    PauseQueue: Alter Group,
    /// Sign requests to an endpoint with another secret.
    RotateSecret: Alter Subscription,
    /// Send a made-up record to an endpoint.
    TestEndpoint: Alter Subscription,
    /// Remove a queue.
    DeleteQueue: Delete Group,
    /// Look at all queues.
    ListQueues: Describe Group,
    /// Look at one queue.
    DescribeQueue: Describe Group,
    /// Move a queue to another place.
    SeekQueue: Alter Group,
    /// Lease records.
    Receive: Read Group,
    /// Say what became of records.
    Settle: Read Group,
    /// Look at records that were given up.
    ListDeadLetters: Read Topic,
    /// Send records that were given up again, or drop them.
    SettleDeadLetters: Delete Topic,
    /// Look at records that wait for their time.
    ListScheduled: Read Topic,
    /// Take back a record that waits for its time.
    CancelScheduled: Write Topic,
    /// Look at what became of a record.
    TraceRecord: Read Topic,
    /// Make a user, or change its roles.
    PutUser: Alter Cluster,
    /// Give a user another password.
    ChangePassword: Alter Cluster,
    /// Give a user passwords that come salted.
    SaltPassword: Alter Cluster,
    /// Remove a user.
    DeleteUser: Alter Cluster,
    /// Look at all users.
    ListUsers: Describe Cluster,
    /// Add rules, or remove them.
    ChangeRules: Alter Cluster,
    /// Look at the rules.
    ListRules: Describe Cluster,
    /// Ask what the rules say of somebody.
    CheckRight: Describe Cluster,
    /// Give a user, a client or a topic a quota.
    SetQuota: Alter Cluster,
    /// Change some rates of a quota.
    ChangeRates: Alter Cluster,
    /// Remove a quota.
    DeleteQuota: Alter Cluster,
    /// Look at all quotas.
    ListQuotas: Describe Cluster,
    /// Make a key for a user.
    CreateKey: Alter Cluster,
    /// Remove a key.
    DeleteKey: Alter Cluster,
    /// Look at all keys.
    ListKeys: Describe Cluster,
    /// Read the metrics of a broker.
    ReadMetrics: Describe Cluster,
    /// Let an empty partition begin at another offset than 0.
    BeginPartition: Alter Topic,
    /// Append records to a topic that is being restored.
    RestoreRecords: Write Topic,
    /// Read a partition with its markers and open transactions, for a backup.
    ReadPartition: Read Topic,
    /// Read which transactions are decided, and the group offsets at the same point, for a backup.
    SnapshotTransactions: Describe Topic,
    /// Look at which records are done for a queue.
    QueueProgress: Describe Group,
    /// Create a queue that waits until it is let go on.
    CreatePausedQueue: Create Group,
    /// Say which records are done for a queue.
    SetQueueProgress: Alter Group,
    /// Ask who one is.
    WhoAmI: Describe Cluster,
    /// Ask what one may do.
    ListOwnRights: Describe Cluster,
}

impl Operation {
    /// True if the audit trail has it: it changes what others see or may do.
    pub(crate) fn is_change(self) -> bool {
        let changes = matches!(self.right(), Right::Create | Right::Delete | Right::Alter);
        changes || matches!(self, Self::ResetOffsets | Self::CancelScheduled)
    }

    /// True if the audit trail shows what it changes, so that nothing happened where that is the same as before.
    pub(crate) const fn changes_state(self) -> bool {
        matches!(
            self,
            Self::CreateTopic
                | Self::DeleteTopic
                | Self::UndeleteTopic
                | Self::UpdateTopic
                | Self::CreateQueue
                | Self::CreatePausedQueue
                | Self::UpdateQueue
        )
    }

    /// True if quotas of requests do not hold for it: whoever is at a limit shall not lose its partitions as well, and limits can
    /// always be changed.
    pub(crate) const fn is_uncounted(self) -> bool {
        let keeps_membership = matches!(
            self,
            Self::Heartbeat
                | Self::LeaveGroup
                | Self::HeartbeatClassic
                | Self::HeartbeatAssigned
                | Self::SyncClassic
                | Self::LeaveClassic
                | Self::Settle
        );
        // Asked by doors on the way to the request that counts.
        let is_part_of_another = matches!(self, Self::NameTopics);
        keeps_membership
            || is_part_of_another
            || self.is_about_oneself()
            || matches!(self, Self::SetQuota | Self::ChangeRates | Self::DeleteQuota | Self::ListQuotas)
    }

    /// True if everybody may ask it.
    pub(crate) const fn is_about_oneself(self) -> bool {
        matches!(self, Self::WhoAmI | Self::ListOwnRights)
    }

    /// The word for it in the audit trail, such as `create_topic`.
    pub(crate) fn name(self) -> String {
        let mut name = String::new();
        for letter in format!("{self:?}").chars() {
            if letter.is_uppercase() && !name.is_empty() {
                name.push('_');
            }
            name.push(letter.to_ascii_lowercase());
        }
        name
    }
}
