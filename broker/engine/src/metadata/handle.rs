//! The [`Metadata`] handle, through which the rest of the broker reads and changes the cluster metadata.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use disk::locked;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use raft_store::{LogPosition, NodeIdentity, Wal, layout};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::classic::{self, table::ClassicGroups};
use super::command::{Command, CommandReply};
use super::core::{Core, MetadataConfig, SERVICE};
use super::era::EraError;
use super::founding::{FoundingError, Promises};
use super::group_changes::{self, WatchedGroups};
use super::heartbeats;
use super::image::MetadataImage;
use super::loads::Loads;
use super::machine::{MetadataMachine, MetadataSnapshots};
use super::pending::{Done, Heartbeat, Pending, no_quorum};
use super::proposer::{self, Lane};
use super::quorum::Quorum;
use super::recovery::{self, ClusterRecovery};
use super::service::Service;
use super::snapshot::{SnapshotError, SnapshotFiles};
use super::{bootstrap, controller, coordinator, era, flush, starts};
use crate::raft::{Barred, GroupError, GroupStatus, Groups, LocalIdentity, Machine, OpenGroup, Profile};
use crate::runtime::Seams;

mod classic_calls;
mod groups;

/// After this long without a metadata quorum, a new leader is not expected soon. This plus
/// [`QUORUM_CHECK_INTERVAL`] is shorter than the time that a producer waits for one broker.
const LOST_AFTER: Duration = Duration::from_millis(1_500);
/// Interval between two checks for a metadata quorum.
const LOST_LOOK: Duration = Duration::from_millis(100);
/// Maximum total size of pending offset commits: half of the maximum size of one RPC to the metadata leader.
const COMMIT_ROOM: usize = 8 << 20;

/// The dependencies and configuration needed to start [`Metadata`].
pub struct MetadataParts {
    /// Injected dependencies, such as the disk, the random number generator and the task spawner.
    pub seams: Seams,
    /// The broker's WAL, for checkpoints.
    pub wal: Wal,
    /// The Raft groups and peer links.
    pub groups: Groups,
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
pub enum MetadataError {
    /// The snapshots on disk cannot be used.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The metadata in the data directory belongs to a different cluster than the directory itself.
    #[error(
        "the data directory belongs to cluster {directory}, but the metadata in it belongs to cluster \
             {state}; it contains files from different clusters"
    )]
    WrongCluster {
        /// The cluster id in `meta.properties`.
        directory: Uuid,
        /// The cluster id in the metadata.
        state: Uuid,
    },
    /// The metadata group could not be opened.
    #[error("failed to open the metadata group")]
    Group(#[from] GroupError),
    /// The acceptor state for cluster bootstrap could not be read.
    #[error(transparent)]
    Founding(#[from] FoundingError),
    /// The broker could not enter its cluster's recovery epoch.
    #[error(transparent)]
    Era(#[from] EraError),
}

/// A handle to the cluster metadata. Cheap to clone.
#[derive(Clone)]
pub struct Metadata {
    pub(super) core: Arc<Core>,
}

impl Metadata {
    /// Restores the state, opens the metadata group, and starts to bootstrap, join or rejoin a cluster in the
    /// background. Use [`Metadata::wait_until_joined`] to wait until the broker is a cluster member.
    ///
    /// # Errors
    /// [`MetadataError`] if the data directory cannot be used. Problems that are only detected later, such as
    /// a wrong cluster or a duplicate broker id, stop the broker through its [`crate::runtime::Fatal`].
    pub fn start(parts: MetadataParts) -> BoxFuture<'static, Result<Self, MetadataError>> {
        // Boxed, like all engine futures that the binary calls, so that it is compiled in this crate and not
        // again whenever the binary changes.
        Self::open(parts).boxed()
    }

    async fn open(parts: MetadataParts) -> Result<Self, MetadataError> {
        let MetadataParts { seams, wal, groups, config, root, mut node, identity } = parts;
        era::forget_earlier(&seams, &wal, (&root, &node)).await?;
        let files = SnapshotFiles::new(seams.disk.clone(), seams.io.clone(), &root);
        remove_keyed(&seams, &root).await;
        let probe = seams.probe.of_replica(RaftGroupId::METADATA.0, node.metadata_replica);
        let (machine, shared) = MetadataMachine::open(files, seams.fatal.clone(), probe)?;
        let image = shared.image.subscribe();
        let state = image.borrow().cluster_id;
        if let Some(directory) = node.cluster_id.filter(|id| !state.is_nil() && *id != state) {
            return Err(MetadataError::WrongCluster { directory, state });
        }
        let known = LogPosition { term: shared.applied_term(), index: image.borrow().version };
        era::settle(&seams, &wal, (&root, &mut node), known).await?;
        let promises = open_promises(&seams, &root, node.cluster_id.is_some()).await?;
        let open = OpenGroup {
            group: RaftGroupId::METADATA,
            replica: ReplicaId(node.metadata_replica),
            profile: Profile::Metadata,
            topic: Uuid::nil(),
            partition: 0,
            barred: Barred::default(),
        };
        // Load the registered starts before the group can vote, because a peer may return with an old copy of
        // its data directory.
        groups.peers().proofs().know(starts::registered(&image.borrow()));
        groups.peers().proofs().know(starts::in_log(&wal, open.replica).await);
        let group =
            groups.open(open, Machine::new(machine), Arc::new(MetadataSnapshots(shared.clone()))).await?;
        let (queue, commands) = mpsc::channel(proposer::QUEUE);
        let (commits, committed) = mpsc::channel(proposer::QUEUE);
        let (heartbeats, heard) = mpsc::channel(heartbeats::QUEUE);
        let core = Arc::new(Core {
            seams,
            wal,
            groups,
            group,
            shared,
            image,
            config,
            queue,
            commits,
            commit_room: Arc::new(Semaphore::new(COMMIT_ROOM)),
            heartbeats,
            watched_groups: Arc::new(WatchedGroups::default()),
            sessions: std::sync::Mutex::default(),
            classic: ClassicGroups::default(),
            root,
            identity,
            node: tokio::sync::Mutex::new(node),
            promises: tokio::sync::Mutex::new(promises),
            met: std::sync::Mutex::default(),
            arrived: watch::Sender::new(false),
            waits_for: std::sync::Mutex::default(),
            loads: watch::Sender::default(),
        });
        core.publish_directory();
        core.groups.peers().serve(SERVICE, Arc::new(Service(core.clone())));
        spawn(&core, Queues { commands, commits: committed, heartbeats: heard });
        Ok(Self { core })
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

    /// Subscribes to images that change topics or consumer groups, ignoring offset commits.
    pub fn watch_groups(&self) -> watch::Receiver<Arc<MetadataImage>> {
        self.core.shared.groups.subscribe()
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
    /// includes it.
    ///
    /// # Errors
    /// The state machine's rejection (definite), `NoQuorum` if no leader was found in time (definite), or
    /// `OutcomeUnknown` if the command may have been applied.
    ///
    /// # Cancel safety
    /// Dropping the future does not withdraw the command.
    pub async fn propose(&self, command: Command, deadline: Duration) -> Result<CommandReply, ApiError> {
        let until = Instant::now() + deadline;
        Ok(self.send(&self.core.queue, command, until, None).await?.reply)
    }

    /// Queues a command for proposal and waits until the local image includes its effect.
    async fn send(
        &self,
        queue: &mpsc::Sender<Pending>,
        command: Command,
        until: Instant,
        room: Option<OwnedSemaphorePermit>,
    ) -> Result<Done, ApiError> {
        let (mut pending, reply) = Pending::new(command, until);
        if let Some(room) = room {
            pending = pending.holding(room);
        }
        match tokio::time::timeout_at(until, queue.send(pending)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(stopping(ErrorCode::ShuttingDown)),
            Err(_) => return Err(no_quorum()),
        }
        // No timeout is needed here: the proposer responds at the deadline with whatever it knows about the
        // outcome.
        let done = reply.await.map_err(|_| stopping(ErrorCode::OutcomeUnknown))??;
        // A timeout here is not an error. The command was applied, and only the local image is lagging.
        let _ = self.shows(done.index, until).await;
        Ok(done)
    }

    /// Returns the local Raft status of the metadata group.
    pub fn status(&self) -> Option<GroupStatus> {
        self.core.status()
    }

    /// Returns the broker that leads the metadata group, if known.
    pub fn controller(&self) -> Option<BrokerId> {
        self.core.leader()
    }

    /// Updates the broker and partition loads, which the balancer uses while this broker is the metadata
    /// leader.
    pub fn set_loads(&self, loads: Loads) {
        self.core.loads.send_replace(Arc::new(loads));
    }

    /// True if this broker leads the metadata group.
    pub fn leads(&self) -> bool {
        self.core.leads()
    }

    /// Returns the brokers that report low disk space.
    pub fn short_of_room(&self) -> BTreeSet<BrokerId> {
        self.core.saying(|broker| broker.short_of_room)
    }

    /// The maximum number of replicas on this broker, as determined at startup.
    pub fn replica_limit(&self) -> u32 {
        self.core.config.replica_limit
    }

    /// Returns the brokers that must not receive replicas because they are low on disk space or reject writes
    /// for another reason.
    pub fn full(&self) -> BTreeSet<BrokerId> {
        self.core.full()
    }

    /// Reports to the other brokers whether this one is low on disk space. If so, deleted topics with
    /// replicas on it are purged immediately.
    pub fn say_short_of_room(&self, short: bool) {
        self.core.say(|identity| identity.short_of_room = short);
    }

    /// Reports to the other brokers whether this one rejects writes because it is out of disk space or file
    /// descriptors. If so, they do not transfer leaderships to it.
    pub fn say_refuses_records(&self, refuses: bool) {
        self.core.say(|identity| identity.refuses_records = refuses);
    }

    /// Returns the state of the metadata quorum as seen by this broker. Without a quorum, the local image may
    /// be stale.
    pub fn quorum(&self) -> Quorum {
        self.core.quorum()
    }

    /// Waits until a majority of the metadata voters has been unreachable for `QUORUM_LOSS_TIMEOUT`, and
    /// returns a `NoQuorum` error. Callers that wait for a metadata change use it to fail early, because the
    /// outage may outlast their deadline.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn lost_quorum(&self) -> ApiError {
        while self.quorum().lost_for.is_none_or(|silence| silence < LOST_AFTER) {
            tokio::time::sleep(LOST_LOOK).await;
        }
        no_quorum()
    }

    /// Returns the brokers that are known but not registered yet: initial voters of the cluster, and recently
    /// discovered fresh brokers.
    pub fn joining(&self) -> BTreeSet<BrokerId> {
        let (image, greeted) = (self.image(), self.core.fresh_seen());
        let founders = image.metadata_voters.iter().map(|member| member.broker);
        let here = greeted.into_iter().map(|broker| broker.id).chain(founders);
        here.filter(|broker| image.broker(*broker).is_none()).collect()
    }

    /// Returns what this broker is waiting for before it can join the cluster. Empty if unknown.
    pub fn waits_for(&self) -> String {
        locked(&self.core.waits_for).clone()
    }

    /// Returns this broker's id.
    pub fn me(&self) -> BrokerId {
        self.core.me()
    }

    /// Returns the highest feature level that each live broker reports.
    pub fn levels(&self) -> std::collections::BTreeMap<BrokerId, u32> {
        self.core.levels()
    }

    /// Returns true if `image` has this broker's current incarnation (data directory) registered. An older
    /// image may assign this broker replicas that were on an earlier disk. A broker that starts with an empty
    /// disk replays the whole log and passes through such images.
    pub fn knows_own_disk(&self, image: &MetadataImage) -> bool {
        let identity = self.core.identity.borrow();
        image.broker(identity.broker_id).is_some_and(|known| known.incarnation == identity.incarnation)
    }

    /// Returns true once the broker has joined its cluster since it started: the metadata leader has
    /// registered it, and the local image includes that registration. An image that was only loaded from disk
    /// does not count.
    pub fn is_joined(&self) -> bool {
        *self.core.arrived.borrow()
    }

    /// Waits until [`Metadata::is_joined`] is true.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn joined(&self) {
        let mut arrived = self.core.arrived.subscribe();
        if arrived.wait_for(|arrived| *arrived).await.is_err() {
            // Unreachable while this handle holds the sender.
            std::future::pending::<()>().await;
        }
    }

    /// Plans an unclean recovery from a lost metadata quorum, without performing it.
    ///
    /// # Errors
    /// `Conflict`, with the reason why recovery is not allowed or not yet possible.
    pub async fn plan_recovery(&self) -> Result<ClusterRecovery, ApiError> {
        recovery::plan_recovery(&self.core).await
    }

    /// Performs an unclean recovery from a lost metadata quorum. `lost_brokers` are the brokers that the
    /// operator declares permanently lost.
    ///
    /// # Errors
    /// The errors of [`Metadata::plan_recovery`]. It also fails if the missing brokers differ from
    /// `lost_brokers`.
    pub async fn recover(&self, gone: &BTreeSet<BrokerId>) -> Result<ClusterRecovery, ApiError> {
        recovery::recover(&self.core, gone).await
    }

    /// If this broker leads the metadata group, transfers leadership to another voter that is alive and
    /// caught up.
    pub fn hand_over(&self, deadline: Duration) -> BoxFuture<'_, ()> {
        controller::hand_over(&self.core, deadline).boxed()
    }
}

impl std::fmt::Debug for Metadata {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Metadata(image {})", self.core.image.borrow().version)
    }
}

fn stopping(code: ErrorCode) -> ApiError {
    ApiError::new(code, "the broker is shutting down").reason("it no longer accepts metadata changes")
}

/// Loads the acceptor state for cluster bootstrap. A broker that belongs to a cluster does not need it, and
/// deletes any file that a crash left behind.
async fn open_promises(seams: &Seams, root: &Path, has_cluster: bool) -> Result<Promises, FoundingError> {
    let (disk, root) = (seams.disk.clone(), root.to_path_buf());
    let opened = seams.io.run(move || {
        if has_cluster {
            Promises::remove(disk.as_ref(), &root)?;
            return Ok(Promises::default());
        }
        Promises::load(disk.as_ref(), &root)
    });
    opened.await
}

/// Deletes the second copy of the metadata that earlier versions kept for faster startup. Those versions also
/// work without it.
async fn remove_keyed(seams: &Seams, root: &Path) {
    let (disk, dir) = (seams.disk.clone(), layout::keyed_dir(root));
    if let Err(error) = seams.io.run(move || disk.remove_dir_all(&dir)).await {
        tracing::debug!(%error, "failed to delete legacy metadata files, will retry at the next start");
    }
}

/// The receiving ends of the background tasks' queues.
struct Queues {
    commands: mpsc::Receiver<Pending>,
    commits: mpsc::Receiver<Pending>,
    heartbeats: mpsc::Receiver<Heartbeat>,
}

/// Spawns the metadata background tasks.
fn spawn(core: &Arc<Core>, queues: Queues) {
    let tasks = core.seams.tasks.child("metadata");
    let token = tasks.token();
    let Queues { commands, commits, heartbeats } = queues;
    tasks.spawn("metadata-proposer", 0, proposer::run(core.clone(), Lane::CHANGES, commands, token.clone()));
    tasks.spawn("metadata-commits", 0, proposer::run(core.clone(), Lane::COMMITS, commits, token.clone()));
    tasks.spawn("metadata-heartbeats", 0, heartbeats::run(core.clone(), heartbeats, token.clone()));
    tasks.spawn("metadata-coordinator", 0, coordinator::run(core.clone(), token.clone()));
    tasks.spawn("metadata-classic-groups", 0, classic::run(core.clone(), token.clone()));
    let (watched, images) = (core.watched_groups.clone(), core.shared.groups.subscribe());
    tasks.spawn("metadata-group-changes", 0, group_changes::run(watched, images, token.clone()));
    tasks.spawn("metadata-bootstrap", 0, bootstrap::run(core.clone(), token.clone()));
    tasks.spawn("metadata-controller", 0, controller::run(core.clone(), token.clone()));
    tasks.spawn("metadata-flush", 0, flush::run(core.clone(), token.clone()));
    tasks.spawn("metadata-starts", 0, starts::run(core.clone(), token.clone()));
    tasks.spawn("metadata-later-era", 0, era::fall_in(core.clone(), token.clone()));
    let core = core.clone();
    tasks.spawn("metadata-directory", 0, async move {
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
