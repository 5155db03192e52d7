//! The [`Metadata`] handle, through which the rest of the broker reads and changes the cluster metadata.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use disk::locked;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use raft_store::{LogPosition, NodeIdentity, Wal, data_dir_layout};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::bootstrap::paxos::{AcceptorState, AcceptorStateError};
use super::bootstrap::quorum_recovery;
use super::bootstrap::quorum_recovery::QuorumRecoveryReport;
use super::bootstrap::recovery_epoch::RecoveryEpochError;
use super::bootstrap::{recovery_epoch, stale_data_dir_check};
use super::command::{Command, CommandReply};
use super::controller::broker_load::ClusterLoad;
use super::coordinator::classic;
use super::coordinator::classic::group_table::SharedClassicGroupTable;
use super::coordinator::group_change_watchers;
use super::coordinator::group_change_watchers::WatchedGroups;
use super::coordinator::heartbeat_forwarding;
use super::feature_level::MIRROR_FENCING;
use super::image::MetadataImage;
use super::mirror::MirrorFence;
use super::quorum_reachability::QuorumReachability;
use super::replication::forwarded_batches;
use super::replication::pending_leader_requests::{
    AppliedCommandReply, ForwardedBatch, PendingCommand, PendingHeartbeat, no_quorum,
};
use super::replication::proposer;
use super::replication::proposer::ProposalLimits;
use super::replication::rpc_service::MetadataRpcService;
use super::replication::snapshot_transfer::MetadataSnapshotTransfer;
use super::replication::state_machine::MetadataRaftStateMachine;
use super::shared_context::{METADATA_SERVICE, MetadataConfig, SharedMetadataContext};
use super::state::purge_plan::adds_replicas;
use super::storage::log_compaction;
use super::storage::snapshot_store::{SnapshotLoadError, SnapshotStore};
use super::{bootstrap, controller, coordinator};
use crate::raft::{
    BoxedStateMachine, DiskStatus, FencedReplicas, LocalIdentity, OpenGroupSpec, RaftGroupError,
    RaftGroupStatus, RaftGroups, RaftTimingProfile,
};
use crate::runtime::Env;

mod classic_requests;
mod consumer_group_requests;
mod file_repair;
mod replica_reclaim;

/// After this long without a metadata quorum, a new leader is not expected soon. This plus
/// [`QUORUM_CHECK_INTERVAL`] is shorter than the time that a producer waits for one broker.
const QUORUM_LOSS_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Interval between two checks for a metadata quorum.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum total size of pending offset commits: half of the maximum size of one RPC to the metadata leader.
const MAX_PENDING_COMMIT_BYTES: usize = 8 << 20;

/// The dependencies and configuration needed to start [`Metadata`].
pub struct MetadataDeps {
    /// Injected dependencies, such as the disk, the random number generator and the task spawner.
    pub env: Env,
    /// The broker's WAL, for checkpoints.
    pub wal: Wal,
    /// The Raft groups and peer links.
    pub groups: RaftGroups,
    /// The metadata settings.
    pub config: MetadataConfig,
    /// The data directory.
    pub root: PathBuf,
    /// The identity stored in the data directory.
    pub node: NodeIdentity,
    /// The identity that this broker announces on peer links. The cluster id is filled in once it is known.
    pub identity: watch::Sender<Arc<LocalIdentity>>,
}

/// An error from starting the metadata subsystem.
#[derive(Debug, thiserror::Error)]
pub enum MetadataStartError {
    /// The snapshots on disk cannot be used.
    #[error(transparent)]
    Snapshot(#[from] SnapshotLoadError),
    /// The newest usable snapshot ends before the start of the metadata log.
    #[error(
        "the metadata snapshot that covers the log up to index {purged} is missing or corrupt; nothing was \
         deleted: restore it, or see \"Replace a disk or a machine\" in docs/recovery.md"
    )]
    MissingSnapshot {
        /// The index of the last entry that was purged from the log.
        purged: u64,
    },
    /// The metadata in the data directory belongs to a different cluster than the directory itself.
    #[error(
        "the data directory contains files from different clusters: meta.properties belongs to cluster \
         {directory}, but the stored metadata belongs to cluster {state}"
    )]
    WrongCluster {
        /// The cluster id in `meta.properties`.
        directory: Uuid,
        /// The cluster id in the metadata.
        state: Uuid,
    },
    /// The metadata group could not be opened.
    #[error("failed to open the metadata group")]
    Group(#[from] RaftGroupError),
    /// The acceptor state for cluster bootstrap could not be read.
    #[error(transparent)]
    AcceptorState(#[from] AcceptorStateError),
    /// The broker could not enter its cluster's recovery epoch.
    #[error(transparent)]
    RecoveryEpoch(#[from] RecoveryEpochError),
}

/// Fails if entries are missing between the snapshot and the metadata log (I15).
fn require_contiguous_log(wal: &Wal, snapshot: LogPosition) -> Result<(), MetadataStartError> {
    match wal.group_state(RaftGroupId::METADATA.0).and_then(|log| log.purged) {
        Some(purged) if purged.index > snapshot.index => {
            Err(MetadataStartError::MissingSnapshot { purged: purged.index })
        }
        _ => Ok(()),
    }
}

/// A handle to the cluster metadata. Cheap to clone.
#[derive(Clone)]
pub struct Metadata {
    pub(crate) core: Arc<SharedMetadataContext>,
}

impl Metadata {
    /// Restores the state, opens the metadata group, and starts to bootstrap, join or rejoin a cluster in the
    /// background. Use [`Metadata::wait_until_joined`] to wait until the broker is a cluster member.
    ///
    /// # Errors
    /// [`MetadataStartError`] if the data directory cannot be used. Problems that are only detected later, such as
    /// a wrong cluster or a duplicate broker id, stop the broker through its [`crate::runtime::FatalShutdown`].
    pub fn start(deps: MetadataDeps) -> BoxFuture<'static, Result<Self, MetadataStartError>> {
        // Boxed, like all engine futures that the binary calls, so that it is compiled in this crate and not
        // again whenever the binary changes.
        Self::open(deps).boxed()
    }

    async fn open(deps: MetadataDeps) -> Result<Self, MetadataStartError> {
        let MetadataDeps { env, wal, groups, config, root, mut node, identity } = deps;
        recovery_epoch::quarantine_old_metadata(&env, &wal, &root, &node).await?;
        let files = SnapshotStore::new(env.disk.clone(), env.io.clone(), &root);
        remove_legacy_state(&env, &root).await;
        let probe = env.probe.for_replica(RaftGroupId::METADATA.0, node.metadata_replica);
        let (machine, shared) = MetadataRaftStateMachine::open(files, env.fatal.clone(), probe)?;
        let image = shared.image.subscribe();
        let state = image.borrow().cluster_id;
        if let Some(directory) = node.cluster_id.filter(|id| !state.is_nil() && *id != state) {
            return Err(MetadataStartError::WrongCluster { directory, state });
        }
        let applied = LogPosition { term: shared.applied_term(), index: image.borrow().version };
        require_contiguous_log(&wal, shared.snapshot_position().unwrap_or_default())?;
        recovery_epoch::complete_recovery(&env, &wal, &root, &mut node, applied).await?;
        let acceptor = open_acceptor_state(&env, &root, node.cluster_id.is_some()).await?;
        let open = OpenGroupSpec {
            group: RaftGroupId::METADATA,
            replica: ReplicaId(node.metadata_replica),
            profile: RaftTimingProfile::Metadata,
            topic: Uuid::nil(),
            partition: 0,
            fenced: FencedReplicas::default(),
        };
        // Load the registered starts before the group can vote, because a peer may return with an old copy of
        // its data directory.
        groups
            .peers()
            .incarnations()
            .add_registered(stale_data_dir_check::registered_starts(&image.borrow()));
        groups
            .peers()
            .incarnations()
            .add_registered(stale_data_dir_check::starts_in_log(&wal, open.replica).await);
        let snapshots = Arc::new(MetadataSnapshotTransfer::new(env.io.clone()));
        let group = groups.open(open, BoxedStateMachine::new(machine), snapshots).await?;
        let (queue, commands) = mpsc::channel(proposer::PROPOSAL_QUEUE_CAPACITY);
        let (commits, commit_rx) = mpsc::channel(proposer::PROPOSAL_QUEUE_CAPACITY);
        let (heartbeats, heartbeat_rx) = mpsc::channel(heartbeat_forwarding::QUEUE_CAPACITY);
        let (forwarded, forwarded_rx) = mpsc::channel(forwarded_batches::QUEUE_CAPACITY);
        let core = Arc::new(SharedMetadataContext {
            env,
            wal,
            groups,
            group,
            shared,
            image,
            config,
            queue,
            commits,
            forwarded,
            commit_budget: Arc::new(Semaphore::new(MAX_PENDING_COMMIT_BYTES)),
            heartbeats,
            watched_groups: Arc::new(WatchedGroups::default()),
            sessions: std::sync::Mutex::default(),
            classic: SharedClassicGroupTable::default(),
            root,
            identity,
            node: tokio::sync::Mutex::new(node),
            acceptor: tokio::sync::Mutex::new(acceptor),
            discovered: std::sync::Mutex::default(),
            joined: watch::Sender::new(false),
            wait_reason: std::sync::Mutex::default(),
            disk_replacement: tokio::sync::Mutex::default(),
            replica_reclaim: tokio::sync::Mutex::default(),
            loads: watch::Sender::default(),
        });
        core.publish_directory();
        core.groups.peers().register_service(METADATA_SERVICE, Arc::new(MetadataRpcService(core.clone())));
        spawn_tasks(
            &core,
            TaskQueueReceivers {
                commands,
                commits: commit_rx,
                forwarded: forwarded_rx,
                heartbeats: heartbeat_rx,
            },
        );
        Ok(Self { core })
    }

    #[cfg(test)]
    pub(crate) fn core(&self) -> &SharedMetadataContext {
        &self.core
    }

    /// Returns the current metadata image.
    pub fn image(&self) -> Arc<MetadataImage> {
        self.core.image()
    }

    /// Subscribes to images that change something other than consumer groups. Images may be skipped but are
    /// never reordered.
    pub fn watch_topology(&self) -> watch::Receiver<Arc<MetadataImage>> {
        self.core.shared.topology.subscribe()
    }

    /// Subscribes to all new images, including offset commits. Images may be skipped but are never reordered.
    pub fn watch(&self) -> watch::Receiver<Arc<MetadataImage>> {
        let mut images = self.core.image.clone();
        // A cloned receiver inherits the original's last seen version, so `changed` would otherwise return
        // immediately.
        images.mark_unchanged();
        images
    }

    /// Proposes a command, forwarding it to the metadata leader if necessary, and waits until the local image
    /// includes it. If the command needs replicas that deleted topics hold, the oldest of them are purged.
    ///
    /// # Errors
    /// The state machine's rejection (definite), `NoQuorum` if no leader was found in time (definite), or
    /// `OutcomeUnknown` if the command may have been applied.
    ///
    /// # Cancel safety
    /// Dropping the future does not withdraw the command.
    pub async fn propose(&self, command: Command, timeout: Duration) -> Result<CommandReply, ApiError> {
        let deadline = Instant::now() + timeout;
        if adds_replicas(&command) {
            return self.propose_with_purges(command, deadline).boxed().await;
        }
        Ok(self.send(&self.core.queue, command, deadline, None).await?.reply)
    }

    /// Queues a command for proposal and waits until the local image includes its effect.
    async fn send(
        &self,
        queue: &mpsc::Sender<PendingCommand>,
        command: Command,
        deadline: Instant,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<AppliedCommandReply, ApiError> {
        super::limits::check_command(&self.image(), &command)?;
        let command = match MirrorFence::current() {
            Some(fence) if self.image().feature_level >= MIRROR_FENCING => {
                Command::Fenced(fence, Box::new(command))
            }
            _ => command,
        };
        let (mut pending, reply) = PendingCommand::new(command, deadline);
        if let Some(permit) = permit {
            pending = pending.with_permit(permit);
        }
        match tokio::time::timeout_at(deadline, queue.send(pending)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(shutdown_error(ErrorCode::ShuttingDown)),
            Err(_) => return Err(no_quorum()),
        }
        // No timeout is needed here: the proposer responds at the deadline with whatever it knows about the
        // outcome.
        let applied = reply.await.map_err(|_| shutdown_error(ErrorCode::OutcomeUnknown))??;
        // A timeout here is not an error. The command was applied, and only the local image is lagging.
        let _ = self.wait_for_version(applied.index, deadline).await;
        Ok(applied)
    }

    /// Returns the local Raft status of the metadata group.
    pub fn status(&self) -> Option<RaftGroupStatus> {
        self.core.status()
    }

    /// Returns the broker that leads the metadata group, if known.
    pub fn controller(&self) -> Option<BrokerId> {
        self.core.leader()
    }

    /// Updates the broker and partition loads, which the balancer uses while this broker is the metadata
    /// leader.
    pub fn set_loads(&self, loads: ClusterLoad) {
        self.core.loads.send_replace(Arc::new(loads));
    }

    /// True if this broker leads the metadata group.
    pub fn is_leader(&self) -> bool {
        self.core.is_leader()
    }

    /// Returns the brokers that report low disk space.
    pub fn low_disk_brokers(&self) -> BTreeSet<BrokerId> {
        self.core.brokers_reporting(|broker| broker.low_on_disk)
    }

    /// The maximum number of replicas on this broker, as determined at startup.
    pub fn replica_limit(&self) -> u32 {
        self.core.config.replica_limit
    }

    /// Returns the brokers that must not receive replicas because they are low on disk space or reject writes
    /// for another reason.
    pub fn full_brokers(&self) -> BTreeSet<BrokerId> {
        self.core.full_brokers()
    }

    /// Reports to the other brokers whether this one is low on disk space. If so, deleted topics with
    /// replicas on it are purged immediately, unless a recovery may have lost their undelete.
    pub fn report_low_disk(&self, is_low: bool) {
        self.core.update_identity(|identity| identity.low_on_disk = is_low);
    }

    /// Reports to the other brokers whether this one rejects writes because it is out of disk space or file
    /// descriptors. If so, they do not transfer leaderships to it.
    pub fn report_rejecting_writes(&self, is_rejecting: bool) {
        self.core.update_identity(|identity| identity.rejects_writes = is_rejecting);
    }

    /// Announces the state of this broker's disk to the other brokers.
    pub fn report_disk_status(&self, status: DiskStatus) {
        self.core.update_identity(|identity| identity.disk_status = status);
    }

    /// Returns the state of the metadata quorum as seen by this broker. Without a quorum, the local image may
    /// be stale.
    pub fn quorum(&self) -> QuorumReachability {
        self.core.quorum()
    }

    /// Waits until a majority of the metadata voters has been unreachable for `QUORUM_LOSS_TIMEOUT`, and
    /// returns a `NoQuorum` error. Callers that wait for a metadata change use it to fail early, because the
    /// outage may outlast their deadline.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_for_quorum_loss(&self) -> ApiError {
        while self.quorum().lost_for.is_none_or(|outage| outage < QUORUM_LOSS_TIMEOUT) {
            tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
        }
        no_quorum()
    }

    /// Returns the brokers that are known but not registered yet: initial voters of the cluster, and recently
    /// discovered fresh brokers.
    pub fn joining_brokers(&self) -> BTreeSet<BrokerId> {
        let (image, discovered) = (self.image(), self.core.fresh_brokers());
        let voters = image.metadata_voters.iter().map(|member| member.broker);
        let candidates = discovered.into_iter().map(|broker| broker.id).chain(voters);
        candidates.filter(|broker| image.broker(*broker).is_none()).collect()
    }

    /// Returns what this broker is waiting for before it can join the cluster. Empty if unknown.
    pub fn wait_reason(&self) -> String {
        locked(&self.core.wait_reason).clone()
    }

    /// Returns the identity that this broker announces to its peers.
    pub fn local_identity(&self) -> Arc<LocalIdentity> {
        self.core.identity.borrow().clone()
    }

    /// Returns this broker's id.
    pub fn broker_id(&self) -> BrokerId {
        self.core.broker_id()
    }

    /// Returns the highest feature level that each live broker reports.
    pub fn supported_levels(&self) -> std::collections::BTreeMap<BrokerId, u32> {
        self.core.supported_levels()
    }

    /// Returns true if `image` has this broker's current incarnation (data directory) registered. An older
    /// image may assign this broker replicas that were on an earlier disk. A broker that starts with an empty
    /// disk replays the whole log and passes through such images.
    pub fn has_own_incarnation(&self, image: &MetadataImage) -> bool {
        let identity = self.core.identity.borrow();
        image.broker(identity.broker_id).is_some_and(|entry| entry.incarnation == identity.directory_id)
    }

    /// Returns true once the broker has joined its cluster since it started: the metadata leader has
    /// registered it, and the local image includes that registration. An image that was only loaded from disk
    /// does not count.
    pub fn is_joined(&self) -> bool {
        *self.core.joined.borrow()
    }

    /// Waits until [`Metadata::is_joined`] is true.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn wait_until_joined(&self) {
        let mut joined = self.core.joined.subscribe();
        if joined.wait_for(|joined| *joined).await.is_err() {
            // Unreachable while this handle holds the sender.
            std::future::pending::<()>().await;
        }
    }

    /// Plans an unclean recovery from a lost metadata quorum, without performing it.
    ///
    /// # Errors
    /// `Conflict`, with the reason why recovery is not allowed or not yet possible.
    pub async fn plan_recovery(&self) -> Result<QuorumRecoveryReport, ApiError> {
        quorum_recovery::plan_recovery(&self.core).await
    }

    /// Performs an unclean recovery from a lost metadata quorum. `lost_brokers` are the brokers that the
    /// operator declares permanently lost.
    ///
    /// # Errors
    /// The errors of [`Metadata::plan_recovery`]. It also fails if the missing brokers differ from
    /// `lost_brokers`.
    pub async fn recover(&self, lost_brokers: &BTreeSet<BrokerId>) -> Result<QuorumRecoveryReport, ApiError> {
        quorum_recovery::recover(&self.core, lost_brokers).await
    }

    /// If this broker leads the metadata group, transfers leadership to another voter that is alive and
    /// caught up.
    pub fn transfer_leadership(&self, timeout: Duration) -> BoxFuture<'_, ()> {
        controller::transfer_leadership(&self.core, timeout).boxed()
    }
}

impl std::fmt::Debug for Metadata {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Metadata(image {})", self.core.image.borrow().version)
    }
}

fn shutdown_error(code: ErrorCode) -> ApiError {
    ApiError::new(code, "the broker is shutting down").reason("the broker no longer accepts metadata changes")
}

/// Loads the acceptor state for cluster bootstrap. A broker that belongs to a cluster does not need it, and
/// deletes any file that a crash left behind.
async fn open_acceptor_state(
    env: &Env,
    root: &Path,
    has_cluster: bool,
) -> Result<AcceptorState, AcceptorStateError> {
    let (disk, root) = (env.disk.clone(), root.to_path_buf());
    let opened = env.io.run(move || {
        if has_cluster {
            AcceptorState::remove(disk.as_ref(), &root)?;
            return Ok(AcceptorState::default());
        }
        AcceptorState::load(disk.as_ref(), &root)
    });
    opened.await
}

/// Deletes the second copy of the metadata that earlier versions kept for faster startup. Those versions also
/// work without it.
async fn remove_legacy_state(env: &Env, root: &Path) {
    let (disk, dir) = (env.disk.clone(), data_dir_layout::legacy_metadata_dir(root));
    if let Err(error) = env.io.run(move || disk.remove_dir_all(&dir)).await {
        tracing::debug!(%error, "failed to delete legacy metadata files, will retry at the next start");
    }
}

/// The receiving ends of the background tasks' queues.
struct TaskQueueReceivers {
    commands: mpsc::Receiver<PendingCommand>,
    commits: mpsc::Receiver<PendingCommand>,
    forwarded: mpsc::Receiver<ForwardedBatch>,
    heartbeats: mpsc::Receiver<PendingHeartbeat>,
}

/// Spawns the metadata background tasks.
fn spawn_tasks(core: &Arc<SharedMetadataContext>, receivers: TaskQueueReceivers) {
    let tasks = core.env.tasks.child("metadata");
    let token = tasks.token();
    let TaskQueueReceivers { commands, commits, forwarded, heartbeats } = receivers;
    tasks.spawn(
        "metadata-proposer",
        proposer::run(core.clone(), ProposalLimits::CHANGES, commands, token.clone()),
    );
    tasks.spawn(
        "metadata-commits",
        proposer::run(core.clone(), ProposalLimits::OFFSET_COMMITS, commits, token.clone()),
    );
    tasks.spawn("metadata-forwarded", forwarded_batches::run(core.clone(), forwarded, token.clone()));
    tasks.spawn("metadata-heartbeats", heartbeat_forwarding::run(core.clone(), heartbeats, token.clone()));
    tasks.spawn("metadata-coordinator", coordinator::run(core.clone(), token.clone()));
    coordinator::transactional_id_evictor::spawn(core.clone(), &tasks);
    tasks.spawn("metadata-classic-groups", classic::run(core.clone(), token.clone()));
    let (watched, images) = (core.watched_groups.clone(), core.shared.groups.subscribe());
    tasks.spawn("metadata-group-changes", group_change_watchers::run(watched, images, token.clone()));
    tasks.spawn("metadata-bootstrap", bootstrap::run(core.clone(), token.clone()));
    tasks.spawn("metadata-controller", controller::run(core.clone(), token.clone()));
    log_compaction::spawn(core.clone(), &tasks);
    tasks.spawn("metadata-starts", stale_data_dir_check::run(core.clone(), token.clone()));
    tasks.spawn("metadata-later-era", recovery_epoch::follow_later_epoch(core.clone(), token.clone()));
    let core = core.clone();
    tasks.spawn("metadata-directory", async move {
        let mut image = core.shared.topology.subscribe();
        loop {
            tokio::select! {
                biased;
                () = token.cancelled() => return,
                changed = image.changed() => if changed.is_err() { return },
            }
            core.publish_directory();
        }
    });
}
